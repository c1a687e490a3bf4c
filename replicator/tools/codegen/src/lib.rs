//! Generates a typed client of a service, in one of four languages.
//!
//! `libraries/` has a runtime library for each language, which implements everything but the types. It is copied next
//! to the generated types, so that the client doesn't depend on any package of this project.

pub mod go;
pub mod python;
pub mod rust;
mod types;
pub mod typescript;

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::Context as _;
use replicator_web::interface::Interface;
use serde_json::json;
use statemachine_wire::shapes::Shapes;

/// Returns an existing file in `dir` that writing `files` would overwrite. `None` if there is no such file, or `dir`
/// already holds a generated client.
///
/// A client is recognised by the marker text in `files[0]`, or by its runtime library. The library is `files[1]`,
/// except in a gRPC client, which has none.
pub fn foreign_file(dir: &Path, files: &[(String, String)]) -> Option<PathBuf> {
    let is_there = |name: &str| dir.join(name).exists();
    let has_library = files[1].0 != "Cargo.toml" && is_there(&files[1].0);
    let is_client = has_library || is_generated(&dir.join(&files[0].0));
    files.iter().find(|(name, _)| is_there(name)).filter(|_| !is_client).map(|(name, _)| dir.join(name))
}

/// Writes the files of a client. Unchanged files aren't written, so that build tools don't process them again.
///
/// # Errors
/// If a file can't be written.
pub fn write(dir: &Path, files: &[(String, String)]) -> anyhow::Result<()> {
    for (name, text) in files {
        let path = dir.join(name);
        if fs::read(&path).is_ok_and(|there| there == text.as_bytes()) {
            continue;
        }
        let write = || {
            fs::create_dir_all(path.parent().unwrap_or(dir))?;
            fs::write(&path, text)
        };
        write().with_context(|| format!("can't write {}", path.display()))?;
    }
    Ok(())
}

fn is_generated(file: &Path) -> bool {
    fs::read_to_string(file).is_ok_and(|text| text.contains(python::MARK))
}

/// Returns the name of the class or type that represents the service in a generated client.
pub fn service_name(interface: &Interface) -> String {
    types::camel(&interface.app)
}

/// Returns the files of a JavaScript client for a web page, with types for TypeScript.
pub fn of_page(interface: &Interface) -> Vec<(String, String)> {
    typescript::files(interface)
}

/// Returns the shapes by which a client finds the bytes in values. None if the module takes no base64.
fn shapes_of(interface: &Interface) -> Option<Shapes> {
    Shapes::of(&serde_json::to_string(interface).expect("an interface is JSON"))
}

/// Formats `shapes` as JSON, with a line for each shape and method. Each line but the first begins with `indent`.
fn shapes_text(Shapes { table, methods, event }: &Shapes, indent: &str) -> String {
    let table: Vec<String> = table.iter().map(|shape| json!(shape).to_string()).collect();
    let methods: Vec<String> =
        methods.iter().map(|(name, shapes)| format!("{}: {}", json!(name), json!(shapes))).collect();
    let [table, methods] = [table, methods].map(|lines| lines.join(",\n    "));
    format!("{{\n  \"table\": [\n    {table}\n  ],\n  \"methods\": {{\n    {methods}\n  }},\n  \"event\": {event}\n}}")
        .replace('\n', &format!("\n{indent}"))
}

/// Formats `text` as a comment, prefixing the first line with `first` and the others with `next`, and appending `end`.
/// Returns an empty string if `text` is empty.
fn comment(text: &str, first: &str, next: &str, end: &str) -> String {
    if text.is_empty() {
        return String::new();
    }
    let lines: Vec<String> = text
        .lines()
        .enumerate()
        .map(|(i, line)| {
            let line = format!("{}{}", if i == 0 { first } else { next }, line.replace("*/", "* /"));
            line.trim_end().to_owned()
        })
        .collect();
    format!("{}{end}\n", lines.join("\n"))
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    /// Describes a service with names that are reserved words in some of the target languages.
    fn interface() -> Interface {
        let field = |name: &str| (name.to_owned(), json!({ "type": "string" }));
        let fields: serde_json::Map<_, _> = ["2nd", "first-row", "from", "static"].into_iter().map(field).collect();
        let arguments = ["from", "type", "class", "var", "ctx", "cast", "static"];
        let arguments = arguments.map(|name| json!({ "name": name, "schema": { "type": "string" }, "required": true }));
        let method = |name: &str| {
            json!({
                "name": name, "kind": "request", "doc": "Says \"hello\"", "arguments": arguments,
                "returns": { "$ref": "#/$defs/Move" }, "fails": { "$ref": "#/$defs/Error" },
            })
        };
        let methods = ["import", "call", "events", "subscribe", "constructor", "cluster"].map(method);
        serde_json::from_value(json!({
            "app": "my-app", "version": "1", "methods": methods, "events": [],
            "$defs": {
                "Move": { "type": "object", "properties": fields, "required": ["from"] },
                "Error": { "type": "string", "enum": ["self", "2nd"] },
            },
        }))
        .unwrap()
    }

    #[test]
    fn reserved_words_are_escaped() {
        let interface = interface();
        for (files, expected) in [
            (
                python::files(&interface),
                &[
                    "def import_(self, from_: str, type: str, class_: str, var: str, ctx: str, cast_: str, static: str, *, idempotency_key: str | None = None)",
                    "Cluster.call(self, \"import\", {\"from\": from_, ",
                    "def events_(self",
                    "\"\"\"Says \\\"hello\\\"\n",
                    "Move = TypedDict(\"Move\", {\"2nd\": \"NotRequired[str]\", ",
                ][..],
            ),
            (
                go::files(&interface),
                &[
                    "from string, type_ string, class string, var_ string, ctx_ string",
                    "service.Cluster.Call(",
                    ") Cluster_(",
                    "X2nd ",
                ],
            ),
            (
                typescript::files(&interface),
                &["  from: string;", "  \"first-row\"?: string;", "  constructor_(", "  subscribe_(", "  cluster_("],
            ),
            (
                rust::files(&interface),
                &[
                    "    #[serde(rename = \"first-row\")]\n    pub first_row: String,",
                    "    pub r#static: String,",
                    "pub use replicator::{Cluster, Events};",
                    "    Self_,",
                    "    _2nd,",
                ],
            ),
        ] {
            for expected in expected {
                assert!(files[0].1.contains(expected), "no {expected}\n{}", files[0].1);
            }
        }
    }

    /// Describes a service with one query, `find`, whose arguments are strings with these `names`.
    fn interface_with_arguments(names: &[&str]) -> Interface {
        let argument = |name: &&str| json!({ "name": name, "schema": { "type": "string" }, "required": true });
        let arguments: Vec<Value> = names.iter().map(argument).collect();
        let method = json!({ "name": "find", "kind": "query", "doc": "", "arguments": arguments, "returns": { "type": "integer" } });
        let interface = json!({ "app": "shop", "version": "1", "methods": [method], "events": [], "$defs": {} });
        serde_json::from_value(interface).unwrap()
    }

    #[test]
    fn grpc_client_sends_escaped_arguments_under_their_own_names() {
        let interface = interface_with_arguments(&["crate", "first-row", "type"]);
        let files = rust::grpc_files(&interface, "https://git.example/replicator");
        for expected in [
            "{ #[serde(rename = \"crate\")] crate_: String, ",
            "#[serde(rename = \"first-row\")] first_row: String, r#type: String }",
        ] {
            assert!(files[0].1.contains(expected), "no {expected}\n{}", files[0].1);
        }
    }

    #[test]
    fn python_arguments_do_not_shadow_names_that_the_method_uses() {
        let files = python::files(&interface_with_arguments(&["self", "Cluster"]));
        for expected in ["def find(self, self_: str, Cluster_: str)", "{\"self\": self_, \"Cluster\": Cluster_}"] {
            assert!(files[0].1.contains(expected), "no {expected}\n{}", files[0].1);
        }
    }

    #[test]
    fn maps_tuples_and_options_keep_their_types() {
        let text = json!({ "type": "string" });
        let numbered = json!({
            "type": "object", "additionalProperties": false, "patternProperties": { r"^\d+$": { "type": ["string", "null"] } },
        });
        let by_size =
            json!({ "type": "object", "additionalProperties": false, "properties": { "large": text, "small": text } });
        let sales =
            json!({ "type": "array", "items": { "type": "array", "prefixItems": [{ "type": "integer" }, by_size] } });
        let method = json!({
            "name": "sell", "kind": "request", "doc": "", "returns": sales, "fails": { "$ref": "#/$defs/Why" },
            "arguments": [{ "name": "prices", "schema": numbered, "required": true }],
        });
        let variant = |name: &str, content: &Value| json!({ "type": "object", "properties": { name: content }, "required": [name] });
        let pair = json!({ "type": "array", "prefixItems": [text, text] });
        let why = json!({ "oneOf": [variant("Sold", &pair), variant("Closed", &text)] });
        let point = json!({ "type": "array", "prefixItems": [{ "type": "number" }, { "$ref": "#/$defs/Why" }] });
        let tagged = ["a", "b"].map(|tag| json!({ "type": "object", "properties": { "type": { "const": tag } } }));
        let interface = json!({
            "app": "shop", "version": "1", "methods": [method], "events": [], "$defs": { "Why": why, "Point": point, "Tagged": { "oneOf": tagged } },
        });
        let interface: Interface = serde_json::from_value(interface).unwrap();
        for (files, expected) in [
            (
                typescript::files(&interface),
                &[
                    "sell(args: { prices: Record<string, string | null> }, ",
                    "Promise<Array<[number, { large?: string; small?: string }]>>",
                    "type Point = [number, Why];",
                ][..],
            ),
            (
                python::files(&interface),
                &[
                    "prices: dict[str, str | None], ",
                    "-> list[tuple[int, dict[str, str]]]:",
                    "Point = tuple[float, \"Why\"]",
                ],
            ),
            (
                go::files(&interface),
                &[
                    "prices map[uint64]*string) (result []Tuple2[int64, map[string]string], err error)",
                    "type Point = Tuple2[float64, Why]",
                    "type Why = json.RawMessage",
                    "type Tuple2[A, B any] struct {\n\tA A\n\tB B\n}",
                    "json.Unmarshal(data, &[]any{&tuple.A, &tuple.B})",
                ],
            ),
            (
                rust::files(&interface),
                &[
                    "prices: std::collections::BTreeMap<u64, Option<String>>) -> ",
                    "Result<Vec<(i64, std::collections::BTreeMap<String, String>)>, ",
                    "    Sold(String, String),",
                    "pub type Point = (f64, Why);",
                    "pub type Tagged = serde_json::Value;",
                ],
            ),
        ] {
            for expected in expected {
                assert!(files[0].1.contains(expected), "no {expected}\n{}", files[0].1);
            }
        }
    }

    /// Describes a service whose `save` takes and returns bytes, and whose `wrap` returns them in an unnamed object.
    fn interface_with_bytes(encoding: Option<&str>) -> Interface {
        let bytes =
            json!({ "type": "array", "items": { "type": "integer", "format": "uint8" }, "contentEncoding": encoding });
        let method = |name: &str, returns: &Value| {
            let arguments = [json!({ "name": "data", "schema": bytes, "required": true })];
            json!({ "name": name, "kind": "request", "doc": "", "arguments": arguments, "returns": returns })
        };
        let wrapped = json!({ "type": "object", "properties": { "data": bytes }, "required": ["data"] });
        let methods = [method("save", &bytes), method("wrap", &wrapped)];
        serde_json::from_value(json!({ "app": "a", "version": "1", "methods": methods, "events": [], "$defs": {} }))
            .unwrap()
    }

    #[test]
    fn bytes_have_their_own_type_only_if_the_module_takes_base64() {
        type Generator = fn(&Interface) -> Vec<(String, String)>;
        let languages: [(Generator, _, _); 4] = [
            (
                typescript::files,
                "save(args: { data: Uint8Array | Array<number> }, options?: CallOptions): Promise<Uint8Array>",
                "save(args: { data: Array<number> }, options?: CallOptions): Promise<Array<number>>",
            ),
            (
                python::files,
                "data: bytes | list[int], *, idempotency_key: str | None = None) -> bytes:",
                "-> list[int]:",
            ),
            (go::files, "data []byte) (result []byte, ", "data []int64) (result []int64, "),
            (rust::files, "data: Vec<u8>) -> Result<Vec<u8>, ", "data: Vec<i64>) -> Result<Vec<i64>, "),
        ];
        for (files, with_base64, without) in languages {
            let (new, old) = (files(&interface_with_bytes(Some("base64"))), files(&interface_with_bytes(None)));
            assert!(new[0].1.contains(with_base64), "{}", new[0].1);
            assert!(old[0].1.contains(without), "{}", old[0].1);
            assert!(!old.iter().any(|(_, text)| text.contains("has_bytes\":") || text.contains("\"$base64\": true")));
        }
    }

    #[test]
    fn go_client_asks_for_no_base64_in_raw_json() {
        let client = &go::files(&interface_with_bytes(Some("base64")))[0].1;
        for expected in
            [r#""save", map[string]any{"$base64": true, "data": data}"#, r#""wrap", map[string]any{"data": data}"#]
        {
            assert!(client.contains(expected), "no {expected}\n{client}");
        }
    }

    #[test]
    fn recursive_types_have_a_finite_definition() {
        let reference = |name: &str| json!({ "$ref": format!("#/$defs/{name}") });
        let variant = |name: &str, content: &Value| json!({ "type": "object", "properties": { name: content }, "required": [name] });
        let pair = json!({ "type": "array", "prefixItems": [reference("Rule"), reference("Rule")] });
        let steps = json!({ "type": "array", "items": reference("Step") });
        let interface = json!({ "app": "shop", "version": "1", "methods": [], "events": [], "$defs": {
            "Comment": { "type": "object", "properties": {
                "answer": { "anyOf": [reference("Comment"), { "type": "null" }] },
                "others": { "type": "array", "items": reference("Comment") },
            } },
            "Rule": { "oneOf": [variant("Not", &reference("Rule")), variant("Both", &pair)] },
            "Step": { "type": "array", "prefixItems": [{ "type": "string" }, steps] },
        } });
        let interface: Interface = serde_json::from_value(interface).unwrap();
        for (files, expected) in [
            (go::files(&interface), &["type Step = json.RawMessage", "Answer *Comment"][..]),
            (
                rust::files(&interface),
                &[
                    "pub answer: Box<Option<Comment>>,",
                    "pub others: Vec<Comment>,",
                    "Not(Box<Rule>),",
                    "Both(Box<(Rule, Rule)>),",
                    "pub type Step = serde_json::Value;",
                ],
            ),
        ] {
            for expected in expected {
                assert!(files[0].1.contains(expected), "no {expected}\n{}", files[0].1);
            }
        }
    }

    #[test]
    fn queries_can_be_watched() {
        let method = |name: &str, kind: &str| {
            let arguments = json!([{ "name": "row", "schema": { "type": "string" }, "required": true }]);
            json!({ "name": name, "kind": kind, "doc": "", "arguments": arguments, "returns": { "type": "integer" } })
        };
        let methods = [method("seats", "query"), method("free", "query"), method("watch_free", "request")];
        let interface = json!({ "app": "hall", "version": "1", "methods": methods, "events": [], "$defs": {} });
        let interface: Interface = serde_json::from_value(interface).unwrap();
        for (files, expected) in [
            (
                python::files(&interface),
                [
                    "def watch_seats(self, row: str) -> LiveResults[int]:",
                    "def watch_free_(self",
                    "def watch_free(self, row: str, *, idempotency_key",
                ],
            ),
            (
                go::files(&interface),
                [
                    ") WatchSeats(row string) *LiveResults[int64] {",
                    ") WatchFree_(row string) *",
                    ") WatchFree(ctx context.Context, row string) (",
                ],
            ),
            (
                rust::files(&interface),
                [
                    "fn watch_seats(&self, row: String) -> replicator::LiveResults<'_, i64, serde_json::Value> {",
                    "fn watch_free_(&self, row: String) -> replicator::LiveResults",
                    "fn watch_free(&self, row: String) -> Result<",
                ],
            ),
            (
                rust::grpc_files(&interface, "https://git.example/replicator"),
                [
                    "pub async fn seats(&self, row: String) -> Result<i64, replicator_client::CallError<",
                    "fn watch_seats(&self, row: String) -> replicator_client::LiveResults<i64, ",
                    "self.0.call(\"watch_free\", &__Arguments { row }).await",
                ],
            ),
        ] {
            for expected in expected {
                assert!(files[0].1.contains(expected), "no {expected}\n{}", files[0].1);
            }
        }
    }

    #[test]
    fn files_not_generated_by_us_are_not_overwritten() {
        let interface = interface();
        for files in [rust::files(&interface), rust::grpc_files(&interface, "https://git.example/replicator")] {
            let folder = tempfile::tempdir().unwrap();
            let own = folder.path().join("Cargo.toml");
            fs::write(&own, "mine").unwrap();
            assert_eq!(foreign_file(folder.path(), &files).as_ref(), Some(&own));
            assert_eq!(fs::read_to_string(&own).unwrap(), "mine");
            fs::remove_file(&own).unwrap();
            for _ in 0..2 {
                assert!(foreign_file(folder.path(), &files).is_none());
                write(folder.path(), &files).unwrap();
            }
        }
    }
}
