//! Generates a client in Go.

use std::fmt::Write as _;

use replicator_web::interface::{EventType, Interface, Kind, Method};
use statemachine_wire::shapes::BASE64_ARGUMENT;

use super::{
    comment,
    types::{
        Field, NamedTypes, Type, Width, camel, contains, enum_map_value, escape_reserved, format_arguments,
        is_recursive_alias, named_types, parse_type, watch_function_name,
    },
};

const BASE: &str = include_str!("../libraries/go/replicator.go");

pub fn files(interface: &Interface) -> Vec<(String, String)> {
    let package: String = interface.app.chars().filter(char::is_ascii_alphanumeric).collect();
    let base = BASE
        .replace("\npackage replicator\n", &format!("\npackage {package}\n"))
        .replace("// Package replicator", &format!("// Package {package}"));
    vec![
        (format!("{package}.go"), client(interface, &package)),
        ("replicator.go".to_owned(), base),
        ("go.mod".to_owned(), format!("module {package}\n\ngo 1.19\n")),
    ]
}

fn client(interface: &Interface, package: &str) -> String {
    let service = camel(&interface.app);
    let mut types = String::new();
    let named = named_types(interface);
    for (name, (told, kind)) in &named {
        let doc = doc(&format!("{name}: {}", if told.is_empty() { "a type of the service." } else { told }));
        match kind {
            Type::Record(fields) => {
                let row = |field: &Field| {
                    let omitted = if field.required { "" } else { ",omitempty" };
                    [self::field(&field.name), type_text(&field.kind), format!("`json:\"{}{omitted}\"`", field.name)]
                };
                let _ = write!(types, "\n{doc}type {name} struct {{\n{}}}\n", columns(fields.iter().map(row)));
            }
            Type::Words(words) => {
                let row = |word: &String| [format!("{name}{}", camel(word)), name.clone(), format!("= {word:?}")];
                let rows = columns(words.iter().map(row));
                let _ = write!(types, "\n{doc}type {name} string\n\n// What {name} can be.\nconst (\n{rows})\n");
            }
            other => {
                // A new type wouldn't inherit the methods that read and write these types as JSON.
                let defined = match other {
                    Type::Named(_) | Type::Optional(_) | Type::Tuple(_) if is_recursive_alias(&named, name) => {
                        "= json.RawMessage".to_owned()
                    }
                    Type::Any | Type::OneOf(_) | Type::Named(_) | Type::Optional(_) | Type::Tuple(_) => {
                        format!("= {}", type_text(other))
                    }
                    Type::Integer(Width::I128 | Width::U128) => format!("= {}", type_text(other)),
                    _ => type_text(other),
                };
                let _ = write!(types, "\n{doc}type {name} {defined}\n");
            }
        }
    }
    if !interface.events.is_empty() {
        let row = |event: &EventType| [event.name.clone(), format!("*{}", event.name), String::new()];
        let rows = columns(interface.events.iter().map(row));
        let _ =
            write!(types, "\n// Event is any event: the one field that isn't nil.\ntype Event struct {{\n{rows}}}\n");
    }
    let methods: String =
        interface.methods.iter().map(|method| function(interface, &named, &service, method)).collect();
    let uses = |name: &str| types.contains(name) || methods.contains(name);
    let tuples: String = (1..=16).filter(|length| uses(&format!("Tuple{length}["))).map(tuple).collect();
    let packages = [(uses("json.RawMessage") || !tuples.is_empty(), "encoding/json"), (uses("*big.Int"), "math/big")];
    let imports: String =
        packages.iter().filter(|(is_used, _)| *is_used).map(|(_, package)| format!("\t\"{package}\"\n")).collect();
    format!(
        "// {} {}, as its module describes itself. Made by `replicator module client`: make it again rather than change it.\n\npackage {package}\n\n\
         import (\n\t\"context\"\n{imports})\n{types}{tuples}\n// {service} is the service. Errors of its methods are of the type *RefusedError.\ntype {service} struct{{ Cluster }}\n{methods}",
        interface.app, interface.version
    )
}

fn function(interface: &Interface, named: &NamedTypes, service: &str, method: &Method) -> String {
    let Method { name, kind, doc: told, arguments, returns, .. } = method;
    let parameters =
        format_arguments(arguments, ", ", |name, kind| format!("{} {}", parameter_name(name), type_text(kind)));
    let takes = if parameters.is_empty() { String::new() } else { format!(", {parameters}") };
    let given = format_arguments(arguments, ", ", |name, _| format!("\"{name}\": {}", parameter_name(name)));
    let asked = wants_base64(named, &parse_type(returns)).then(|| format!("\"{BASE64_ARGUMENT}\": true"));
    let members: Vec<String> = asked.into_iter().chain(Some(given).filter(|given| !given.is_empty())).collect();
    let given = format!("map[string]any{{{}}}", members.join(", "));
    let (how, result) = (if *kind == Kind::Request { "Call" } else { "Query" }, type_text(&parse_type(returns)));
    let function = escape_reserved(&camel(name), &["Cluster"]);
    let told = doc(&format!("{function}: {told}"));
    let called = format!(
        "\n{told}func (service *{service}) {function}(ctx context.Context{takes}) (result {result}, err error) {{\n\terr = service.Cluster.{how}(ctx, \"{name}\", \
         {given}, &result)\n\treturn\n}}\n"
    );
    if *kind == Kind::Request {
        return called;
    }
    let watching = watch_function_name(interface, method, camel);
    format!(
        "{called}\n// {watching} returns the result of {function} now, and again after each change.\n\
         func (service *{service}) {watching}({parameters}) *LiveResults[{result}] {{\n\treturn watch[{result}](&service.Cluster, \"{name}\", {given})\n}}\n"
    )
}

/// Whether to ask for base64 in a result of this type. `encoding/json` reads a `[]byte` from either form. But programs
/// parse a `json.RawMessage` themselves, and may expect lists in it.
fn wants_base64(named: &NamedTypes, result: &Type) -> bool {
    let has_bytes = |kind: &Type| contains(named, kind, |kind| *kind == Type::Bytes);
    // A record with a name is a struct.
    let is_struct = |kind: &Type| named.values().any(|(_, defined)| std::ptr::eq(defined, kind));
    let is_raw = |kind: &Type| match kind {
        Type::OneOf(_) => true,
        Type::Record(fields) => !is_struct(kind) && enum_map_value(fields).is_none(),
        Type::Named(name) => is_recursive_alias(named, name),
        _ => false,
    };
    has_bytes(result) && !contains(named, result, |kind| is_raw(kind) && has_bytes(kind))
}

/// Generates the type for tuples of this length, whose items are the fields `A`, `B` and so on.
fn tuple(length: usize) -> String {
    let names: Vec<String> = ('A'..).take(length).map(String::from).collect();
    let all = |format: &dyn Fn(&String) -> String| names.iter().map(format).collect::<Vec<_>>().join(", ");
    let (parameters, fields) =
        (names.join(", "), columns(names.iter().map(|name| [name.clone(), name.clone(), String::new()])));
    format!(
        "\n// Tuple{length} is a list of {length} values, each with a type of its own.\n\
         type Tuple{length}[{parameters} any] struct {{\n{fields}}}\n\n\
         // MarshalJSON writes the values as a list.\n\
         func (tuple Tuple{length}[{parameters}]) MarshalJSON() ([]byte, error) {{\n\treturn json.Marshal([]any{{{}}})\n}}\n\n\
         // UnmarshalJSON reads the values from a list.\n\
         func (tuple *Tuple{length}[{parameters}]) UnmarshalJSON(data []byte) error {{\n\treturn json.Unmarshal(data, &[]any{{{}}})\n}}\n",
        all(&|name| format!("tuple.{name}")),
        all(&|name| format!("&tuple.{name}")),
    )
}

/// Formats rows of a declaration with aligned columns, like gofmt.
fn columns(rows: impl Iterator<Item = [String; 3]>) -> String {
    let rows: Vec<[String; 3]> = rows.collect();
    let widest = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or_default();
    let (first, second) = (widest(0), widest(1));
    let line = |[name, kind, rest]: &[String; 3]| {
        format!("\t{name:first$} {kind:second$} {rest}").trim_end().to_owned() + "\n"
    };
    rows.iter().map(line).collect()
}

/// Returns the name of a parameter, which must differ from Go's reserved words and from names in the generated
/// functions.
fn parameter_name(name: &str) -> String {
    #[rustfmt::skip]
    const TAKEN: [&str; 32] = [
        "break", "case", "chan", "const", "continue", "default", "defer", "else", "fallthrough", "for", "func", "go", "goto", "if", "import",
        "interface", "map", "package", "range", "return", "select", "struct", "switch", "type", "var",
        "any", "ctx", "err", "result", "service", "string", "watch",
    ];
    escape_reserved(name, &TAKEN)
}

/// Returns the name of a struct field. It begins with a capital letter, because `encoding/json` ignores all other
/// fields.
fn field(name: &str) -> String {
    let name = camel(name);
    if name.starts_with(char::is_alphabetic) { name } else { format!("X{name}") }
}

fn type_text(kind: &Type) -> String {
    match kind {
        Type::Any | Type::OneOf(_) => "json.RawMessage".to_owned(),
        Type::Null => "any".to_owned(),
        Type::Boolean => "bool".to_owned(),
        Type::Integer(Width::Short | Width::I64) => "int64".to_owned(),
        Type::Integer(Width::U64) => "uint64".to_owned(),
        Type::Integer(Width::I128 | Width::U128) => "*big.Int".to_owned(),
        Type::Number => "float64".to_owned(),
        Type::Text | Type::Words(_) => "string".to_owned(),
        Type::Bytes => "[]byte".to_owned(),
        Type::List(items) => format!("[]{}", type_text(items)),
        Type::Tuple(items) => {
            format!("Tuple{}[{}]", items.len(), items.iter().map(type_text).collect::<Vec<_>>().join(", "))
        }
        Type::Map(key, values) => format!("map[{}]{}", type_text(key), type_text(values)),
        Type::Record(fields) => match enum_map_value(fields) {
            Some(values) => format!("map[string]{}", type_text(values)),
            None => "json.RawMessage".to_owned(),
        },
        Type::Named(name) => name.clone(),
        Type::Optional(kind) => format!("*{}", type_text(kind)),
    }
}

fn doc(text: &str) -> String {
    comment(text, "// ", "// ", "")
}
