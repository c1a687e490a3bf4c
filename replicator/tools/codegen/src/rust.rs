//! Generates clients in Rust: a blocking HTTP client and an asynchronous gRPC client.

use std::{fmt::Write as _, path::Path};

use replicator_web::interface::{Interface, Kind, Method};
use statemachine_wire::shapes::Shapes;

use super::{
    comment, shapes_of, shapes_text,
    types::{
        Field, NamedTypes, Type, Width, camel, enum_map_value, format_arguments, includes, is_plain,
        is_recursive_alias, named_types, parse_type, watch_function_name,
    },
};

/// Words that Rust reserves.
#[rustfmt::skip]
pub const KEYWORDS: [&str; 51] = [
    "abstract", "as", "async", "await", "become", "box", "break", "const", "continue", "crate", "do", "dyn", "else", "enum", "extern", "false",
    "final", "fn", "for", "gen", "if", "impl", "in", "let", "loop", "macro", "match", "mod", "move", "mut", "override", "priv", "pub", "ref",
    "return", "self", "static", "struct", "super", "trait", "true", "try", "type", "typeof", "unsafe", "unsized", "use", "virtual", "where",
    "while", "yield",
];
const BASE: &str = include_str!("../libraries/rust/replicator.rs");
/// The module that translates bytes, for services that have some. Most of it is shared with the crate `service`.
const BYTES_MODULE: [(&str, &str); 5] = [
    ("src/bytes.rs", include_str!("../libraries/rust/bytes.rs")),
    ("src/bytes/base64.rs", include_str!("../../../../statemachine/service/src/bytes/base64.rs")),
    ("src/bytes/outline.rs", include_str!("../../../../statemachine/service/src/bytes/outline.rs")),
    ("src/bytes/shapes.rs", include_str!("../../../../statemachine/wire/src/shapes.rs")),
    ("src/bytes/translation.rs", include_str!("../../../../statemachine/service/src/bytes/translation.rs")),
];
const DERIVES: &str = "#[derive(Debug, Clone, PartialEq, serde::Serialize, serde::Deserialize)]\n";

pub fn files(interface: &Interface) -> Vec<(String, String)> {
    let manifest = format!(
        "[package]\nname = \"{}-client\"\nversion = \"0.1.0\"\nedition = \"2024\"\n\n[dependencies]\nbase64 = \"0.22\"\n\
         serde = {{ version = \"1\", features = [\"derive\"] }}\n\
         serde_json = {{ version = \"1\", features = [\"raw_value\"] }}\nrand = \"0.9\"\n\
         ureq = {{ version = \"3.5\", default-features = false, features = [\"gzip\"] }}\n\
         rustls = {{ version = \"0.23\", default-features = false, features = [\"ring\"], optional = true }}\n\n\
         [features]\n# For nodes with TLS.\ntls = [\"dep:rustls\", \"ureq/rustls-no-provider\", \"ureq/rustls-webpki-roots\"]\n",
        interface.app
    );
    crate_files(interface, &HTTP, &[("src/replicator.rs", BASE), ("Cargo.toml", &manifest)])
}

/// Returns the files of an asynchronous client, which uses the crate `replicator-client`. `library` is the folder of a
/// checkout that contains the crate, or the URL of its Git repository.
pub fn grpc_files(interface: &Interface, library: &str) -> Vec<(String, String)> {
    let source = match Path::new(library).canonicalize() {
        Ok(checkout) => format!("path = {:?}", checkout.join("replicator/client").display().to_string()),
        Err(_) => format!("git = {library:?}"),
    };
    let manifest = format!(
        "[package]\nname = \"{}-client\"\nversion = \"0.1.0\"\nedition = \"2024\"\n\n[dependencies]\nbase64 = \"0.22\"\n\
         serde = {{ version = \"1\", features = [\"derive\"] }}\n\
         serde_json = {{ version = \"1\", features = [\"raw_value\"] }}\nreplicator-client = {{ {source} }}\n",
        interface.app
    );
    crate_files(interface, &GRPC, &[("Cargo.toml", &manifest)])
}

/// Returns `src/lib.rs`, the `others`, and the module for bytes if the service needs it.
fn crate_files(interface: &Interface, library: &Library, others: &[(&str, &str)]) -> Vec<(String, String)> {
    // Events are always lists, so only methods need the module.
    let shapes = shapes_of(interface).filter(|shapes| !shapes.methods.is_empty());
    let owned = |(name, text): &(&str, &str)| ((*name).to_owned(), (*text).to_owned());
    let mut files = vec![("src/lib.rs".to_owned(), client(interface, library, shapes.as_ref()))];
    files.extend(others.iter().map(owned));
    if let Some(shapes) = shapes {
        files.extend(BYTES_MODULE.iter().map(owned));
        files.push(("src/bytes/shapes.json".to_owned(), shapes_text(&shapes, "") + "\n"));
    }
    files
}

/// The library that a generated client uses.
struct Library {
    /// The crate or module that contains the library's types.
    path: &'static str,
    /// The `mod` declaration of the library, if it is copied into the generated crate.
    declaration: &'static str,
    /// The types that the client re-exports. The first one is the connection to the service.
    exports: &'static [&'static str],
    error: &'static str,
    /// The lifetime argument `'_, ` if `LiveResults` borrows the connection, otherwise empty.
    borrowed: &'static str,
    is_async: bool,
}

const HTTP: Library = Library {
    path: "replicator",
    declaration: "pub mod replicator;\n\n",
    exports: &["Cluster", "Error", "Events"],
    error: "Error",
    borrowed: "'_, ",
    is_async: false,
};

const GRPC: Library = Library {
    path: "replicator_client",
    declaration: "",
    exports: &["Service", "CallError", "Client"],
    error: "CallError",
    borrowed: "",
    is_async: true,
};

fn client(interface: &Interface, library: &Library, shapes: Option<&Shapes>) -> String {
    let service = camel(&interface.app);
    let types = named_types(interface);
    // Don't re-export a type of the library if the service has a type of the same name.
    let mut ours: Vec<&str> =
        library.exports.iter().copied().filter(|name| !types.contains_key(*name) && *name != service).collect();
    ours.sort_unstable();
    let mut text = format!(
        "//! {} {}, as its module describes itself. Made by `replicator module client`: make it again rather than change it.\n\n{}{}\
         pub use {}::{{{}}};\n",
        interface.app,
        interface.version,
        if shapes.is_some() { "mod bytes;\n" } else { "" },
        library.declaration,
        library.path,
        ours.join(", ")
    );
    for (name, (told, kind)) in &types {
        let _ = write!(text, "\n{}{}", doc("", told), definition(&types, name, kind));
    }
    if !interface.events.is_empty() {
        let _ = write!(text, "\n/// Any event.\n{DERIVES}pub enum Event {{\n");
        for event in &interface.events {
            let _ = writeln!(text, "    /// See [`{0}`].\n    {0}({0}),", event.name);
        }
        text.push_str("}\n");
    }
    let _ = write!(
        text,
        "\n/// The service.\n#[derive(Debug)]\npub struct {service}(pub {}::{});\n\nimpl {service} {{\n",
        library.path, library.exports[0]
    );
    if interface.method("with_key").is_none() {
        text.push_str(
            "    /// The service, for one call with a key of your own: a repeat with the same key gets the first answer, and is not executed again.\n    \
             pub fn with_key(&self, key: &str) -> Self {\n        Self(self.0.with_key(key))\n    }\n\n",
        );
    }
    let has_bytes = |method: &Method| shapes.is_some_and(|shapes| shapes.methods.contains_key(&method.name));
    let watching = interface.methods.iter().filter(|method| method.kind == Kind::Query);
    let watching = watching.map(|method| {
        watching_function(method, &watch_function_name(interface, method, identifier), library, has_bytes(method))
    });
    let methods: Vec<String> =
        interface.methods.iter().map(|method| function(method, library, has_bytes(method))).chain(watching).collect();
    text + &methods.join("\n") + "}\n"
}

fn definition(types: &NamedTypes, name: &str, kind: &Type) -> String {
    // Box recursive fields, because the type would otherwise have infinite size.
    let type_text = |kind: &Type| match includes(types, kind, name) {
        true => format!("Box<{}>", type_text(kind)),
        false => type_text(kind),
    };
    let fields = |indent: &str, public: &str, fields: &[Field]| -> String {
        let field = |field: &Field| {
            let default = if field.required { String::new() } else { format!("{indent}#[serde(default)]\n") };
            let (doc, name, kind) = (doc(indent, &field.doc), identifier(&field.name), type_text(&field.kind));
            let renamed = if name.trim_start_matches("r#") == field.name {
                String::new()
            } else {
                format!("{indent}#[serde(rename = {:?})]\n", field.name)
            };
            format!("{doc}{default}{renamed}{indent}{public}{name}: {kind},\n")
        };
        fields.iter().map(field).collect()
    };
    // Serde encodes an enum as a string, or as an object whose only field has the variant's name.
    let variant = |name: &str, content: &str| {
        format!("    #[serde(rename = {name:?})]\n    {}{content},\n", identifier(&camel(name)))
    };
    let words = |words: &[String]| words.iter().map(|word| variant(word, "")).collect::<String>();
    match kind {
        Type::Record(all) => format!("{DERIVES}pub struct {name} {{\n{}}}\n", fields("    ", "pub ", all)),
        Type::Words(all) => format!("{DERIVES}pub enum {name} {{\n{}}}\n", words(all)),
        Type::OneOf(kinds) => {
            let variants = kinds.iter().map(|kind| match kind {
                Type::Words(all) => Some(words(all)),
                // A lone field with a fixed set of string values is an internal tag, as with `#[serde(tag = "type")]`.
                Type::Record(all) if all.len() == 1 && !matches!(all[0].kind, Type::Words(_)) => {
                    let content = match &all[0].kind {
                        Type::Record(inner) => format!(" {{\n{}    }}", fields("        ", "", inner)),
                        kind @ Type::Tuple(items) if items.len() > 1 && !includes(types, kind, name) => type_text(kind),
                        kind => format!("({})", type_text(kind)),
                    };
                    Some(variant(&all[0].name, &content))
                }
                _ => None,
            });
            match variants.collect::<Option<String>>() {
                Some(variants) => format!("{DERIVES}pub enum {name} {{\n{variants}}}\n"),
                None => format!("pub type {name} = serde_json::Value;\n"),
            }
        }
        _ if is_recursive_alias(types, name) => format!("pub type {name} = serde_json::Value;\n"),
        other => format!("pub type {name} = {};\n", type_text(other)),
    }
}

fn function(method: &Method, library: &Library, has_bytes: bool) -> String {
    let Method { name, kind, doc: told, .. } = method;
    let Signature { takes, prepared, given, result, error } = Signature::of(method, library);
    let how = if *kind == Kind::Request { "call" } else { "query" };
    let (asynchronous, awaited) = if library.is_async { ("async ", ".await") } else { ("", "") };
    let error_type = format!("{}::{}", library.path, library.error);
    let body = match has_bytes {
        true => format!(
            "let arguments = bytes::encode(\"{name}\", &{given}, true);\n        \
             bytes::decode(\"{name}\", self.0.{how}(\"{name}\", &arguments){awaited}?).map_err({error_type}::Invalid)"
        ),
        false => format!("self.0.{how}(\"{name}\", &{given}){awaited}"),
    };
    format!(
        "{}    pub {asynchronous}fn {}(&self{takes}) -> Result<{result}, {error_type}<{error}>> {{\n{prepared}        {body}\n    }}\n",
        doc("    ", told),
        identifier(name),
    )
}

/// Generates the function that watches the result of a query.
fn watching_function(method: &Method, function: &str, library: &Library, has_bytes: bool) -> String {
    let Signature { takes, prepared, given, result, error } = Signature::of(method, library);
    // The library deserialises live results itself, so they must have lists.
    let given = if has_bytes { format!("bytes::encode({:?}, &{given}, false)", method.name) } else { given };
    format!(
        "    /// The result of `{0}` now, and again after each change.\n    pub fn {1}(&self{takes}) -> {2}::LiveResults<{3}{result}, {error}> {{\n{prepared}        \
         self.0.watch(\"{0}\", &{given})\n    }}\n",
        method.name, function, library.path, library.borrowed
    )
}

/// Source code for the signature and the body of a method's function.
struct Signature {
    /// The parameters after `&self`.
    takes: String,
    /// Statements before the call.
    prepared: String,
    /// The expression that collects the arguments.
    given: String,
    result: String,
    error: String,
}

impl Signature {
    fn of(Method { arguments, returns, fails, .. }: &Method, library: &Library) -> Self {
        let (prepared, given) = match library.is_async {
            true if arguments.is_empty() => (String::new(), "serde_json::Map::new()".to_owned()),
            true => {
                let field = |name: &str, kind: &Type| {
                    let (field, kind) = (identifier(name), type_text(kind));
                    if field.trim_start_matches("r#") == name {
                        format!("{field}: {kind}")
                    } else {
                        format!("#[serde(rename = {name:?})] {field}: {kind}")
                    }
                };
                let fields = format_arguments(arguments, ", ", field);
                let values = format_arguments(arguments, ", ", |name, _| identifier(name));
                (
                    format!("        #[derive(serde::Serialize)]\n        struct __Arguments {{ {fields} }}\n"),
                    format!("__Arguments {{ {values} }}"),
                )
            }
            false => {
                let with = |name: &str, _: &Type| format!(".with(\"{name}\", &{})", identifier(name));
                (String::new(), format!("replicator::Arguments::default(){}", format_arguments(arguments, "", with)))
            }
        };
        Self {
            takes: format_arguments(arguments, "", |name, kind| format!(", {}: {}", identifier(name), type_text(kind))),
            prepared,
            given,
            result: type_text(&parse_type(returns)),
            error: fails.as_ref().map_or_else(|| "serde_json::Value".to_owned(), |error| type_text(&parse_type(error))),
        }
    }
}

/// Converts a name to an identifier: `type` becomes `r#type`, and `first-row` becomes `first_row`.
fn identifier(name: &str) -> String {
    let mut name = name.replace(|c: char| !c.is_alphanumeric(), "_");
    if !is_plain(&name) {
        name.insert(0, '_');
    }
    match &*name {
        "self" | "Self" | "super" | "crate" | "_" => name + "_",
        _ if KEYWORDS.contains(&&*name) => format!("r#{name}"),
        _ => name,
    }
}

fn type_text(kind: &Type) -> String {
    match kind {
        Type::Any | Type::OneOf(_) => "serde_json::Value".to_owned(),
        Type::Null => "()".to_owned(),
        Type::Boolean => "bool".to_owned(),
        Type::Integer(Width::Short | Width::I64) => "i64".to_owned(),
        Type::Integer(Width::U64) => "u64".to_owned(),
        Type::Integer(Width::I128) => "i128".to_owned(),
        Type::Integer(Width::U128) => "u128".to_owned(),
        Type::Number => "f64".to_owned(),
        Type::Text | Type::Words(_) => "String".to_owned(),
        Type::Bytes => "Vec<u8>".to_owned(),
        Type::List(items) => format!("Vec<{}>", type_text(items)),
        Type::Tuple(items) => match &items[..] {
            [one] => format!("({},)", type_text(one)),
            items => format!("({})", items.iter().map(type_text).collect::<Vec<_>>().join(", ")),
        },
        Type::Map(key, values) => format!("std::collections::BTreeMap<{}, {}>", type_text(key), type_text(values)),
        Type::Record(fields) => match enum_map_value(fields) {
            Some(values) => format!("std::collections::BTreeMap<String, {}>", type_text(values)),
            None => "serde_json::Value".to_owned(),
        },
        Type::Named(name) => name.clone(),
        Type::Optional(kind) => format!("Option<{}>", type_text(kind)),
    }
}

fn doc(indent: &str, text: &str) -> String {
    comment(text, &format!("{indent}/// "), &format!("{indent}/// "), "")
}
