//! Generates a client in Python.

use std::fmt::Write as _;

use replicator_web::interface::{Interface, Kind, Method};

use super::{
    shapes_of, shapes_text,
    types::{
        Field, Type, camel, enum_map_value, escape_reserved, format_arguments, is_plain, named_types, parse_argument,
        parse_type, watch_function_name,
    },
};

/// Marker text in the header of a client's main file, which identifies the file as generated.
pub(super) const MARK: &str = "Made by `replicator module client`";
const BASE: &str = include_str!("../libraries/python/replicator_http.py");

#[rustfmt::skip]
const KEYWORDS: [&str; 35] = [
    "False", "None", "True", "and", "as", "assert", "async", "await", "break", "class", "continue", "def", "del", "elif", "else", "except",
    "finally", "for", "from", "global", "if", "import", "in", "is", "lambda", "nonlocal", "not", "or", "pass", "raise", "return", "try", "while",
    "with", "yield",
];
/// Member names of the generated class, which the service's methods must not shadow.
const OURS: [&str; 7] = ["at", "attempt", "deadline", "endpoints", "events", "headers", "tls"];

pub fn files(interface: &Interface) -> Vec<(String, String)> {
    let package = interface.app.replace(|c: char| !c.is_ascii_alphanumeric(), "_");
    let in_package = |name: &str| format!("{package}/{name}");
    let settings = format!(
        "[build-system]\nrequires = [\"flit_core>=3.4\"]\nbuild-backend = \"flit_core.buildapi\"\n\n\
         [project]\nname = \"{}-client\"\nversion = \"{}\"\ndescription = \"A client of the service {}\"\nrequires-python = \">=3.11\"\n\n\
         [tool.flit.module]\nname = \"{package}\"\n",
        package.trim_matches('_'),
        package_version(&interface.version),
        package,
    );
    let library = format!(
        "\"\"\"For programs from before the client was a package: new ones import from `{package}`.\"\"\"\n\nfrom {package}.replicator_http import *\n"
    );
    vec![
        (in_package("__init__.py"), client(interface)),
        ("replicator_http.py".to_owned(), library),
        (in_package("replicator_http.py"), BASE.to_owned()),
        (in_package("py.typed"), String::new()),
        ("pyproject.toml".to_owned(), settings),
    ]
}

/// Converts a version to the form that Python permits: `1.2.0-beta.1` becomes `1.2.0.dev0+beta.1`.
fn package_version(version: &str) -> String {
    let (release, label) =
        version.split_at(version.find(|c: char| c != '.' && !c.is_ascii_digit()).unwrap_or(version.len()));
    let numbers: Vec<&str> = release.split('.').filter(|number| !number.is_empty()).collect();
    let words: Vec<&str> = label.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty()).collect();
    let release = if numbers.is_empty() { "0".to_owned() } else { numbers.join(".") };
    match words.is_empty() {
        true => release,
        false => format!("{release}{}+{}", if label.starts_with('+') { "" } else { ".dev0" }, words.join(".")),
    }
}

fn client(interface: &Interface) -> String {
    let service = camel(&interface.app);
    let mut text = format!(
        "\"\"\"{} {}, as its module describes itself.\n\n{MARK}: make it again rather than change it.\n\"\"\"\n\n\
         from __future__ import annotations\n\nfrom typing import Any, Literal, NotRequired, Optional, TypedDict, cast\n\n\
         from .replicator_http import AlreadyExecutedError, Cluster, Events, LiveResults, RefusedError, UnansweredError\n\n\
         __all__ = [\"AlreadyExecutedError\", \"RefusedError\", \"UnansweredError\", \"{service}\"]\n__version__ = {:?}\n",
        interface.app, interface.version, interface.version
    );
    let mut others = String::new();
    for (name, (told, kind)) in named_types(interface) {
        let about = told.lines().next().unwrap_or_default();
        match &kind {
            Type::Record(fields) => {
                let field = |field: &Field| {
                    let shown = type_text(&field.kind);
                    (field.name.clone(), if field.required { shown } else { format!("NotRequired[{shown}]") })
                };
                let fields: Vec<(String, String)> = fields.iter().map(field).collect();
                if fields.iter().all(|(name, _)| is_plain(name) && !KEYWORDS.contains(&&**name)) {
                    let fields: String = fields.iter().map(|(name, shown)| format!("\n    {name}: {shown}")).collect();
                    let about = doc(about);
                    let _ = write!(text, "\n\nclass {name}(TypedDict):\n    \"\"\"{about}\"\"\"\n{fields}\n");
                } else {
                    let fields: Vec<String> =
                        fields.iter().map(|(name, shown)| format!("{name:?}: {shown:?}")).collect();
                    let _ = write!(others, "\n# {about}\n{name} = TypedDict({name:?}, {{{}}})\n", fields.join(", "));
                }
            }
            other => {
                let _ = write!(others, "\n# {about}\n{name} = {}\n", alias_text(other));
            }
        }
    }
    let _ = write!(
        text,
        "\n{others}\n\nclass {service}(Cluster):\n    \"\"\"The service. Methods raise RefusedError with what went wrong.\"\"\"\n"
    );
    if let Some(shapes) = shapes_of(interface) {
        let _ = write!(text, "\n    _shapes = r'''{}'''\n", shapes_text(&shapes, "    ").replace('\'', r"\u0027"));
    }
    for method in &interface.methods {
        let _ = write!(text, "\n{}", function(interface, method));
    }
    let listens = "\n    def events(self, topic: str, after: str = \"\") -> Events:\n        \"\"\"Listens to a topic from now on, or after an event. Events are \
                   dicts: {TYPE: its fields}.\"\"\"\n        return Cluster.subscribe(self, topic, after)\n";
    text + listens
}

fn function(interface: &Interface, method: &Method) -> String {
    let Method { name, kind, doc: told, arguments, returns, fails } = method;
    let local = |name: &str| escape_reserved(&escape_reserved(name, &KEYWORDS), &["Cluster", "cast", "self"]);
    let required = |required: bool| arguments.iter().filter(move |argument| argument.required == required);
    let first = required(true)
        .map(|argument| format!("{}: {}", local(&argument.name), type_text(&parse_argument(&argument.schema))));
    let later = required(false)
        .map(|argument| format!("{}: {} = None", local(&argument.name), type_text(&parse_argument(&argument.schema))));
    let takes: String = first.chain(later).map(|argument| format!(", {argument}")).collect();
    // Only requests have an `idempotency_key`. No method is likely to have an argument of that name.
    let is_request = *kind == Kind::Request;
    let takes = if is_request { takes + ", *, idempotency_key: str | None = None" } else { takes };
    let key = if is_request { ", idempotency_key" } else { "" };
    let given = format_arguments(arguments, ", ", |name, _| format!("\"{name}\": {}", local(name)));
    let (how, result) = (if is_request { "call" } else { "query" }, type_text(&parse_type(returns)));
    let refused =
        fails.as_ref().map(|error| format!("\n\n        Refused with {}.\n        ", type_text(&parse_type(error))));
    let told = doc(told).replace('\n', "\n        ") + &refused.unwrap_or_default();
    let called = format!(
        "    def {}(self{takes}) -> {result}:\n        \"\"\"{told}\"\"\"\n        return cast({result:?}, Cluster.{how}(self, \"{name}\", {{{given}}}{key}))\n",
        escape_reserved(&escape_reserved(name, &KEYWORDS), &OURS)
    );
    if is_request {
        return called;
    }
    format!(
        "{called}\n    def {}(self{takes}) -> LiveResults[{result}]:\n        \"\"\"Returns the result of `{name}` now, and again after each change.\"\"\"\n        \
         return Cluster.watch(self, \"{name}\", {{{given}}})\n",
        watch_function_name(interface, method, str::to_owned)
    )
}

/// Escapes a text for a docstring.
fn doc(text: &str) -> String {
    text.replace('\\', r"\\").replace('"', r#"\""#)
}

fn type_text(kind: &Type) -> String {
    match kind {
        Type::Any => "Any".to_owned(),
        Type::Null => "None".to_owned(),
        Type::Boolean => "bool".to_owned(),
        Type::Integer(_) => "int".to_owned(),
        Type::Number => "float".to_owned(),
        Type::Text => "str".to_owned(),
        Type::Bytes => "bytes".to_owned(),
        Type::Words(words) => {
            format!("Literal[{}]", words.iter().map(|word| format!("{word:?}")).collect::<Vec<_>>().join(", "))
        }
        Type::List(items) => format!("list[{}]", type_text(items)),
        // At run time `json.loads` returns a list, but Python has no type for a list with per-item types.
        Type::Tuple(items) => format!("tuple[{}]", items.iter().map(type_text).collect::<Vec<_>>().join(", ")),
        Type::Map(_, values) => format!("dict[str, {}]", type_text(values)),
        Type::Record(fields) => match enum_map_value(fields) {
            Some(values) => format!("dict[str, {}]", type_text(values)),
            None => "Any".to_owned(),
        },
        Type::Named(name) => name.clone(),
        Type::Optional(kind) => format!("{} | None", type_text(kind)),
        Type::OneOf(kinds) => kinds.iter().map(type_text).collect::<Vec<_>>().join(" | "),
    }
}

/// Returns the expression for a type alias. Python evaluates it immediately, so names of types that may be defined
/// later are quoted.
fn alias_text(kind: &Type) -> String {
    let inner = |kind: &Type| match kind {
        Type::Named(name) => format!("{name:?}"),
        kind => alias_text(kind),
    };
    match kind {
        Type::List(items) => format!("list[{}]", inner(items)),
        Type::Tuple(items) => format!("tuple[{}]", items.iter().map(inner).collect::<Vec<_>>().join(", ")),
        Type::Map(_, values) => format!("dict[str, {}]", inner(values)),
        Type::Optional(kind) => format!("Optional[{}]", inner(kind)),
        Type::Words(_) | Type::Text | Type::Bytes | Type::Integer(_) | Type::Number | Type::Boolean => type_text(kind),
        _ => "Any".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_valid_in_python() {
        for (version, expected) in [
            ("1.2.0", "1.2.0"),
            ("1.2.0-beta.1", "1.2.0.dev0+beta.1"),
            ("1.2.0+linux", "1.2.0+linux"),
            ("spring", "0.dev0+spring"),
        ] {
            assert_eq!(package_version(version), expected);
        }
    }
}
