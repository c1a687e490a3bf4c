//! Generates a client for browsers and Node.js: JavaScript modules that need no build step, with types for TypeScript.

use std::fmt::Write as _;

use replicator_web::interface::{Interface, Kind, Method};

use super::{
    comment, shapes_of, shapes_text,
    types::{Field, Type, Width, camel, escape_reserved, is_plain, named_types, parse_argument, parse_type},
};

/// The runtime library, which is the same in each client. The presence of its first file identifies a generated client.
const LIBRARY: [(&str, &str); 14] = [
    ("replicator.d.ts", include_str!("../libraries/typescript/replicator.d.ts")),
    ("replicator.js", include_str!("../libraries/typescript/replicator.js")),
    ("accounts.d.ts", include_str!("../libraries/typescript/accounts.d.ts")),
    ("accounts.js", include_str!("../libraries/typescript/accounts.js")),
    ("bytes.js", include_str!("../libraries/typescript/bytes.js")),
    ("connection.js", include_str!("../libraries/typescript/connection.js")),
    ("endpoints.js", include_str!("../libraries/typescript/endpoints.js")),
    ("events.js", include_str!("../libraries/typescript/events.js")),
    ("exchange.js", include_str!("../libraries/typescript/exchange.js")),
    ("json.js", include_str!("../libraries/typescript/json.js")),
    ("logouts.js", include_str!("../libraries/typescript/logouts.js")),
    ("stream.js", include_str!("../libraries/typescript/stream.js")),
    ("subscriptions.js", include_str!("../libraries/typescript/subscriptions.js")),
    ("tabs.js", include_str!("../libraries/typescript/tabs.js")),
];

pub fn files(interface: &Interface) -> Vec<(String, String)> {
    let app = &interface.app;
    let package = serde_json::json!({
        "name": format!("{app}-client"), "version": interface.version, "type": "module", "main": "index.js", "types": "index.d.ts",
        "sideEffects": false, "scripts": { "build": "tsc" }, "devDependencies": { "typescript": "^5.4" },
    });
    // Compiler settings for programs in the same folder as the client.
    let settings = serde_json::json!({
        "compilerOptions": {
            "target": "es2022", "module": "nodenext", "lib": ["es2023", "dom", "dom.iterable"], "strict": true, "skipLibCheck": true,
        },
    });
    let json = |value: serde_json::Value| serde_json::to_string_pretty(&value).unwrap_or_default() + "\n";
    let library = LIBRARY.map(|(name, text)| (name.to_owned(), text.to_owned()));
    let mut files = vec![("index.d.ts".to_owned(), types(interface))];
    files.extend(library);
    files.extend([
        ("index.js".to_owned(), code(interface)),
        ("package.json".to_owned(), json(package)),
        ("tsconfig.json".to_owned(), json(settings)),
    ]);
    files
}

fn header(interface: &Interface) -> String {
    format!(
        "// {} {}, as its module describes itself. Made by `replicator module client`: make it again rather than change it.\n",
        interface.app, interface.version
    )
}

/// Returns the name of a method, which must differ from the client's own members.
fn method_name(method: &Method) -> String {
    escape_reserved(&method.name, &["cluster", "constructor", "subscribe", "onState"])
}

fn code(interface: &Interface) -> String {
    let (import, codec, argument) = match shapes_of(interface) {
        Some(shapes) => {
            let codec = format!("const codec = new BytesCodec({});\n\n", shapes_text(&shapes, ""));
            ("import { BytesCodec } from \"./bytes.js\";\n", codec, ", codec")
        }
        None => Default::default(),
    };
    let mut text = format!(
        "{}\n{import}import {{ Cluster }} from \"./replicator.js\";\n\nexport * from \"./replicator.js\";\n\n{codec}export class {} {{\n  \
         constructor(endpoints, options) {{\n    this.cluster = new Cluster(endpoints, options{argument});\n",
        header(interface),
        camel(&interface.app)
    );
    for method in interface.methods.iter().filter(|method| method.kind == Kind::Query) {
        let args = if method.arguments.is_empty() { ", {}" } else { "" };
        let _ = writeln!(text, "    this.{} = this.cluster.reader({:?}{args});", method_name(method), method.name);
    }
    text += "  }\n";
    for method in interface.methods.iter().filter(|method| method.kind == Kind::Request) {
        let (takes, args) = if method.arguments.is_empty() { ("options", "{}") } else { ("args, options", "args") };
        let name = method_name(method);
        let _ = write!(
            text,
            "\n  {name}({takes}) {{\n    return this.cluster.call({:?}, {args}, options);\n  }}\n",
            method.name
        );
    }
    text + "\n  onState(listener) {\n    return this.cluster.onState(listener);\n  }\n\n  subscribe(topic, after) {\n    return this.cluster.subscribe(topic, after);\n  }\n}\n"
}

fn types(interface: &Interface) -> String {
    let service = camel(&interface.app);
    let mut text = format!(
        "{}\nimport type {{ CallOptions, Cluster, Events, Integer, Options, Query as Query_, State }} from \"./replicator.js\";\n\n\
         export * from \"./replicator.js\";\n",
        header(interface)
    );
    for (name, (told, kind)) in named_types(interface) {
        let about = doc("", &told);
        let _ = match &kind {
            Type::Record(fields) => {
                let field = |field: &Field| format!("{}  {};\n", doc("  ", &field.doc), shown_field(field));
                let fields: String = fields.iter().map(field).collect();
                write!(text, "\n{about}export interface {name} {{\n{fields}}}\n")
            }
            kind => write!(text, "\n{about}export type {name} = {};\n", type_text(kind)),
        };
    }
    let events = interface.events.iter().map(|event| format!("{{ {0}: {0} }}", event.name)).collect::<Vec<_>>();
    let events = if events.is_empty() { "never".to_owned() } else { events.join(" | ") };
    let _ = write!(
        text,
        "\n/** Any event, by the name of its type. */\nexport type {service}Event = {events};\n\nexport declare class {service} {{\n  \
         /** `endpoints`: client addresses of nodes. A page that a node serves needs none. */\n  \
         constructor(endpoints?: string | readonly string[], options?: Options);\n  readonly cluster: Cluster;\n"
    );
    for method in &interface.methods {
        let _ = write!(text, "\n{}", declaration(method));
    }
    let _ = write!(
        text,
        "\n  /** Calls `listener` with the state of the connection, at once and whenever it changes. Returns a function that ends it. */\n  \
         onState(listener: (state: State) => void): () => void;\n\n  \
         /** Listens to a topic from now on, or after an event. */\n  subscribe(topic: string, after?: string): Promise<Events<{service}Event>>;\n}}\n"
    );
    text
}

fn declaration(method: &Method) -> String {
    let Method { doc: told, arguments, returns, fails, .. } = method;
    let fields = arguments.iter().map(|argument| Field {
        name: argument.name.clone(),
        doc: String::new(),
        kind: parse_argument(&argument.schema),
        required: argument.required,
    });
    let takes = match &fields.collect::<Vec<_>>()[..] {
        [] => String::new(),
        fields => format!("args: {}", type_text(&Type::Record(fields.to_vec()))),
    };
    let told = match fails {
        Some(error) => format!("{told}\n\nThrows `Refused<{}>`.", type_text(&parse_type(error))),
        None => told.clone(),
    };
    let (doc, name, result) = (doc("  ", &told), method_name(method), type_text(&parse_type(returns)));
    match method.kind {
        Kind::Query => format!("{doc}  readonly {name}: Query_<[{takes}], {result}>;\n"),
        Kind::Request => {
            let comma = if takes.is_empty() { "" } else { ", " };
            format!("{doc}  {name}({takes}{comma}options?: CallOptions): Promise<{result}>;\n")
        }
    }
}

fn type_text(kind: &Type) -> String {
    match kind {
        Type::Any => "unknown".to_owned(),
        Type::Null => "null".to_owned(),
        Type::Boolean => "boolean".to_owned(),
        Type::Integer(Width::Short) | Type::Number => "number".to_owned(),
        Type::Integer(_) => "Integer".to_owned(),
        Type::Text => "string".to_owned(),
        Type::Bytes => "Uint8Array".to_owned(),
        Type::Words(words) => words.iter().map(|word| format!("{word:?}")).collect::<Vec<_>>().join(" | "),
        Type::List(items) => format!("Array<{}>", type_text(items)),
        Type::Tuple(items) => format!("[{}]", items.iter().map(type_text).collect::<Vec<_>>().join(", ")),
        // The keys of a JavaScript object are always strings. Numbers are accepted as keys too.
        Type::Map(_, values) => format!("Record<string, {}>", type_text(values)),
        Type::Named(name) => name.clone(),
        Type::Optional(kind) => format!("{} | null", type_text(kind)),
        Type::OneOf(kinds) => kinds.iter().map(type_text).collect::<Vec<_>>().join(" | "),
        Type::Record(fields) => {
            format!("{{ {} }}", fields.iter().map(shown_field).collect::<Vec<_>>().join("; "))
        }
    }
}

fn shown_field(Field { name, kind, required, .. }: &Field) -> String {
    let name = if is_plain(name) { name.clone() } else { format!("{name:?}") };
    format!("{name}{}: {}", if *required { "" } else { "?" }, type_text(kind))
}

fn doc(indent: &str, text: &str) -> String {
    comment(text, &format!("{indent}/** "), &format!("{indent} * "), " */")
}
