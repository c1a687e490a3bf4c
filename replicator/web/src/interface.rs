//! A module's *interface*, the JSON description of its methods (docs/reference/guest-abi.md). Also converts
//! command-line and URL arguments to JSON requests.

use std::{collections::BTreeMap, fmt::Write as _};

use anyhow::{Context as _, anyhow, bail};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use statemachine_wire::http::RouteSettings;

/// Why nodes don't serve [outdated routes](Interface::has_outdated_routes), and the remedy.
pub const OUTDATED_ROUTES: &str = "the module's routes were built with 0.8, and would log whole requests, so this release \
    doesn't serve them: rebuild the module. See \"Routes\" in the changelog";

/// A module's description of its methods, events and types.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Interface {
    pub app: String,
    pub version: String,
    /// The methods that clients can call.
    pub methods: Vec<Method>,
    /// The events that subscribers receive.
    pub events: Vec<EventType>,
    /// The name of the query that decides whether a user may subscribe to a topic. None if all users may subscribe to
    /// all topics.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub topics: Option<String>,
    /// The methods that receive raw HTTP requests. Not included in `methods`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub webhooks: Vec<WebhookMethod>,
    /// Present if the module takes its webhooks by the method `$routes`. Only a module of 0.8 has paths here.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub routes: Option<RouteSettings>,
    /// The settings of the module's routes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub http: Option<RouteSettings>,
    /// The name of the method that receives a user's profile at login. Not included in `methods`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub logged_in: Option<String>,
    /// True if `logged_in` also decides about bearer tokens, and may limit a caller to reading.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub admission: bool,
    /// The types that the schemas refer to.
    #[serde(rename = "$defs")]
    pub types: Map<String, Value>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Method {
    pub name: String,
    pub kind: Kind,
    /// The documentation that the module's author wrote for the method.
    pub doc: String,
    pub arguments: Vec<Argument>,
    /// The JSON schema of the result.
    pub returns: Value,
    /// The JSON schema of the errors, if the method can fail.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fails: Option<Value>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct WebhookMethod {
    pub name: String,
    /// Whether the method also takes requests without a signature.
    #[serde(default)]
    pub unsigned: bool,
}

/// Whether a method changes the state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    /// May change the state, and therefore goes through the log.
    Request,
    /// Only reads the state.
    Query,
}

impl Method {
    /// Finds an argument by its name, written with `-` or `_`.
    pub(crate) fn argument(&self, name: &str) -> Option<&Argument> {
        self.arguments.iter().find(|argument| argument.name == name.replace('-', "_"))
    }
}

/// Formats the suffix of an "unknown name" error: `, but a, b`. Empty if there are no `names`.
pub(crate) fn list_instead<'a>(names: impl Iterator<Item = &'a String>) -> String {
    let names = names.map(String::as_str).collect::<Vec<_>>().join(", ");
    if names.is_empty() { names } else { format!(", but {names}") }
}

/// The JSON values of a call's arguments, by name.
#[derive(Default)]
struct Arguments<'a>(BTreeMap<&'a str, String>);

impl Arguments<'_> {
    /// Returns the first missing required argument.
    fn missing<'m>(&self, method: &'m Method) -> Option<&'m str> {
        let missing = method.arguments.iter().find(|one| one.required && !self.0.contains_key(&*one.name));
        missing.map(|argument| &*argument.name)
    }

    fn request(self, method: &Method) -> String {
        let arguments: Vec<String> =
            self.0.into_iter().map(|(name, value)| format!("{}:{value}", Value::from(name))).collect();
        format!("{{{}:{{{}}}}}", Value::from(&*method.name), arguments.join(","))
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Argument {
    pub name: String,
    /// The JSON schema of the argument's type.
    pub schema: Value,
    pub required: bool,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct EventType {
    pub name: String,
    /// The JSON schema of the event's content.
    pub schema: Value,
}

impl Interface {
    /// Whether the module has routes in the form of 0.8, which only nodes of 0.8 serve.
    #[must_use]
    pub fn has_outdated_routes(&self) -> bool {
        self.routes.as_ref().is_some_and(|routes| !routes.paths.is_empty())
    }

    /// Compiles `module` and reads its interface. Returns None if the module has no interface.
    ///
    /// # Errors
    /// If the module can't be run, or the description is invalid.
    pub fn of(module: &[u8]) -> anyhow::Result<Option<Self>> {
        let text = replicator_machine::precompile(module).and_then(|module| module.interface())?;
        Self::read(&text)
    }

    /// Parses a module's description of its methods. None if `text` is empty.
    ///
    /// # Errors
    /// If the description is invalid.
    pub fn read(text: &str) -> anyhow::Result<Option<Self>> {
        let read = || serde_json::from_str(text).context("the module's description of its methods makes no sense");
        (!text.is_empty()).then(read).transpose()
    }

    /// Finds a method by its name, written with `-` or `_`.
    #[must_use]
    pub fn method(&self, name: &str) -> Option<&Method> {
        self.methods.iter().find(|method| method.name == name.replace('-', "_"))
    }

    /// Returns the named type's schema if `schema` is a reference to one, and otherwise `schema` itself.
    #[must_use]
    pub fn resolved<'a>(&'a self, schema: &'a Value) -> &'a Value {
        let named = schema["$ref"].as_str().and_then(|name| self.types.get(name.strip_prefix("#/$defs/")?));
        named.unwrap_or(schema)
    }

    /// Builds the JSON request for the method `name` from command-line arguments, named (`--seat A1`) or positional
    /// (`A1`).
    ///
    /// # Errors
    /// If the method doesn't exist or the arguments don't fit. The message shows the usage.
    pub fn request(&self, name: &str, given: &[String]) -> anyhow::Result<String> {
        let method = self.known_method(name)?;
        let wanted = || format!("usage: {}", self.usage(method));
        let mut arguments = Arguments::default();
        let mut given = given.iter().peekable();
        while let Some(text) = given.next() {
            let (argument, value) = match text.strip_prefix("--") {
                Some(flag) => {
                    let (name, value) = flag.split_once('=').map_or((flag, None), |(name, value)| (name, Some(value)));
                    let argument = method.argument(name).ok_or_else(|| {
                        anyhow!(
                            "{} has no argument --{name}; {}. Flags of this program stand before the method",
                            method.name,
                            wanted()
                        )
                    })?;
                    let value = match value {
                        Some(value) => value.to_owned(),
                        None if self.is_flag(argument) && given.peek().is_none_or(|next| next.starts_with("--")) => {
                            "true".to_owned()
                        }
                        None => given.next().with_context(|| format!("--{name} wants a value"))?.clone(),
                    };
                    (argument, value)
                }
                None if text.starts_with('-') && text.parse::<f64>().is_err() => {
                    bail!("{text} is no argument of {}: flags of this program stand before the method", method.name)
                }
                None => {
                    let next = method.arguments.iter().find(|argument| !arguments.0.contains_key(&*argument.name));
                    (next.with_context(|| format!("{text:?} is too much; {}", wanted()))?, text.clone())
                }
            };
            self.add(&mut arguments, argument, &value).with_context(|| format!("--{}", argument.name))?;
        }
        if let Some(missing) = arguments.missing(method) {
            bail!("--{missing} is missing; {}", wanted());
        }
        Ok(arguments.request(method))
    }

    /// Builds the request for a method from URL parameters: `seat=A1&first_row`.
    ///
    /// # Errors
    /// If the method doesn't exist or the arguments don't fit. The message shows the usage.
    pub fn request_by_names(
        &self,
        name: &str,
        given: impl Iterator<Item = (String, Option<String>)>,
    ) -> anyhow::Result<String> {
        let method = self.known_method(name)?;
        let wanted = || {
            let names: Vec<&str> = method.arguments.iter().map(|argument| &*argument.name).collect();
            if names.is_empty() { "no arguments".to_owned() } else { names.join(", ") }
        };
        let mut arguments = Arguments::default();
        for (name, value) in given {
            let argument = method
                .argument(&name)
                .with_context(|| format!("{} takes {}, and no {name:?}", method.name, wanted()))?;
            let value = match value {
                Some(value) => value,
                None if self.is_flag(argument) => "true".to_owned(),
                None => bail!("{name} has no value: write {name}=VALUE"),
            };
            self.add(&mut arguments, argument, &value).with_context(|| argument.name.clone())?;
        }
        if let Some(missing) = arguments.missing(method) {
            bail!("{missing} is missing; {} takes {}", method.name, wanted());
        }
        Ok(arguments.request(method))
    }

    fn known_method(&self, name: &str) -> anyhow::Result<&Method> {
        let known = || list_instead(self.methods.iter().map(|method| &method.name));
        self.method(name).with_context(|| format!("{} has no method {name:?}{}", self.app, known()))
    }

    fn is_flag(&self, argument: &Argument) -> bool {
        self.types_of(&argument.schema).contains(&"boolean")
    }

    /// Adds an argument. Repeating a list argument appends to the list; repeating any other argument is an error.
    fn add<'a>(&self, arguments: &mut Arguments<'a>, argument: &'a Argument, text: &str) -> anyhow::Result<()> {
        let value = self.value(&argument.schema, text)?;
        match (arguments.0.get_mut(&*argument.name), value.strip_prefix('[')) {
            (None, _) => drop(arguments.0.insert(&argument.name, value)),
            (Some(items), Some(more)) if items.ends_with(']') => {
                items.pop();
                let comma = if items == "[" || more == "]" { "" } else { "," };
                let _ = write!(items, "{comma}{more}");
            }
            (Some(_), _) => bail!("it is given twice"),
        }
        Ok(())
    }

    /// Returns the JSON types that a schema allows. Empty if it allows any type.
    fn types_of<'a>(&'a self, schema: &'a Value) -> Vec<&'a str> {
        let schema = self.resolved(schema);
        let several = ["anyOf", "oneOf"].iter().filter_map(|key| schema[*key].as_array()).flatten();
        let alternatives: Vec<Vec<&str>> = several.map(|schema| self.types_of(schema)).collect();
        if alternatives.iter().any(Vec::is_empty) {
            return Vec::new();
        }
        let mut types = alternatives.concat();
        match &schema["type"] {
            Value::String(one) => types.push(one),
            Value::Array(some) => types.extend(some.iter().filter_map(Value::as_str)),
            _ if schema["const"].is_string() || schema["enum"].is_array() => types.push("string"),
            _ => {}
        }
        types
    }

    /// Whether a schema allows a string in base64.
    fn takes_base64(&self, schema: &Value) -> bool {
        let schema = self.resolved(schema);
        let mut several = ["anyOf", "oneOf"].iter().filter_map(|key| schema[*key].as_array()).flatten();
        schema["contentEncoding"] == "base64" || several.any(|schema| self.takes_base64(schema))
    }

    /// Converts an argument's `text` to JSON of a type that `schema` allows. Falls back to a string, and then to a
    /// single-element list. A schema without a type allows any JSON.
    fn value(&self, schema: &Value, text: &str) -> anyhow::Result<String> {
        let types = self.types_of(schema);
        let is_one = |value: &Value| {
            types.iter().any(|kind| match *kind {
                "integer" => value.is_number() && !text.contains(['.', 'e', 'E']),
                "number" => value.is_number(),
                "boolean" => value.is_boolean(),
                "object" => value.is_object(),
                "array" => value.is_array(),
                "null" => value.is_null(),
                _ => false,
            })
        };
        match serde_json::from_str::<Value>(text) {
            Ok(value) if is_one(&value) || types.is_empty() => Ok(canonical_json(&value, text)),
            _ if types.contains(&"string") || types.is_empty() => Ok(Value::from(text).to_string()),
            // A number up to 255 is a single byte, although it may be valid base64 too.
            _ if self.takes_base64(schema) && text.parse::<u8>().is_err() => Ok(Value::from(text).to_string()),
            // An element of a list: `--seat A1 --seat A2`.
            _ if types.contains(&"array") => Ok(format!("[{}]", self.value(&self.resolved(schema)["items"], text)?)),
            _ => bail!("{text:?} is no {}", types.join(" or ")),
        }
    }

    /// Formats a method's usage, such as `book --seat SEAT [--first-row]`.
    #[must_use]
    pub fn usage(&self, method: &Method) -> String {
        method.arguments.iter().fold(method.name.clone(), |mut usage, Argument { name, schema, required }| {
            let kind = match &self.types_of(schema)[..] {
                ["boolean"] => String::new(),
                ["array"] => format!(" {}…", name.to_uppercase()),
                _ => format!(" {}", name.to_uppercase()),
            };
            let (open, close) = if *required { ("", "") } else { ("[", "]") };
            let _ = write!(usage, " {open}--{}{kind}{close}", name.replace('_', "-"));
            usage
        })
    }

    /// Formats the usage and documentation of all methods of this kind.
    #[must_use]
    pub fn help(&self, kind: Kind) -> String {
        let mut help = format!("{} {}:\n", self.app, self.version);
        for method in self.methods.iter().filter(|method| method.kind == kind) {
            let _ = writeln!(help, "  {}", self.usage(method));
            for line in method.doc.lines() {
                let _ = writeln!(help, "      {line}");
            }
        }
        help
    }
}

/// Returns true if `value` may contain an integer wider than 64 bits, which [`Value`] has rounded to a float.
#[must_use]
pub fn is_rounded(value: &Value) -> bool {
    match value {
        Value::Number(number) => {
            number.is_f64() && number.as_f64().is_some_and(|number| number.abs() >= 2_f64.powi(63))
        }
        Value::Array(items) => items.iter().any(is_rounded),
        Value::Object(fields) => fields.values().any(is_rounded),
        _ => false,
    }
}

/// Formats `value`, parsed from `text`, as canonical JSON, so that a retry yields identical request bytes even if
/// formatted differently. Returns `text`, trimmed, if `value` [was rounded](is_rounded).
pub(super) fn canonical_json(value: &Value, text: &str) -> String {
    if is_rounded(value) { text.trim().to_owned() } else { value.to_string() }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn hall() -> Interface {
        serde_json::from_value(json!({
            "app": "hall", "version": "1",
            "methods": [{
                "name": "book", "kind": "request", "doc": "Books.", "returns": true,
                "arguments": [
                    { "name": "seat", "schema": { "type": "string" }, "required": true },
                    { "name": "first_row", "schema": { "type": "boolean" }, "required": false },
                    { "name": "ages", "schema": { "type": "array", "items": { "type": "integer" } }, "required": false },
                    { "name": "price", "schema": { "anyOf": [{ "$ref": "#/$defs/Price" }, { "type": "null" }] }, "required": false },
                ],
            }],
            "events": [],
            "$defs": { "Price": { "type": "string", "enum": ["full", "half"] } },
        }))
        .unwrap()
    }

    fn request(line: &str) -> Result<String, String> {
        let words: Vec<String> = line.split(' ').filter(|word| !word.is_empty()).map(str::to_owned).collect();
        hall().request("book", &words).map_err(|error| format!("{error:#}"))
    }

    #[test]
    fn argument_of_any_type_is_json_or_else_a_string() {
        let hall = hall();
        for (text, expected) in [("7", "7"), ("[true]", "[true]"), ("tea", r#""tea""#), ("", r#""""#)] {
            for schema in [json!(true), json!({ "anyOf": [{}, { "type": "null" }] })] {
                assert_eq!(hall.value(&schema, text).unwrap(), expected);
            }
        }
        assert_eq!(hall.value(&serde_json::json!({ "type": "array" }), "tea").unwrap(), r#"["tea"]"#);
    }

    #[test]
    fn bytes_are_base64_or_numbers() {
        let bytes = json!({ "type": "array", "items": { "type": "integer" }, "contentEncoding": "base64" });
        for schema in [&json!({ "anyOf": [bytes, { "type": "null" }] }), &bytes] {
            for (text, expected) in [("AP8=", r#""AP8=""#), ("1234", r#""1234""#), ("[0, 9]", "[0,9]"), ("12", "[12]")]
            {
                assert_eq!(hall().value(schema, text).unwrap(), expected);
            }
        }
    }

    #[test]
    fn url_arguments_are_matched_by_name() {
        let request = |query: &[(&str, Option<&str>)]| {
            let pairs = query.iter().map(|(name, value)| ((*name).to_owned(), value.map(str::to_owned)));
            hall().request_by_names("book", pairs).map_err(|error| format!("{error:#}"))
        };
        let expected = json!({ "book": { "first_row": true, "seat": "--x=1" } }).to_string();
        assert_eq!(request(&[("seat", Some("--x=1")), ("first_row", None)]), Ok(expected));
        for (query, why) in [
            (&[("seat", None), ("x", Some("1"))][..], "seat has no value: write seat=VALUE"),
            (&[("x", Some("1"))], "book takes seat, first_row, ages, price, and no \"x\""),
            (&[], "seat is missing; book takes seat, first_row, ages, price"),
            (&[("seat", Some("1")), ("ages", Some("old"))], "ages: \"old\" is no integer"),
        ] {
            assert_eq!(request(query), Err(why.to_owned()));
        }
    }

    #[test]
    fn command_line_arguments_are_converted_to_the_method_schema() {
        for (line, expected) in [
            ("--seat 12", json!({ "seat": "12" })),
            ("12", json!({ "seat": "12" })),
            ("--first-row --seat=A1", json!({ "seat": "A1", "first_row": true })),
            ("--first_row false A1", json!({ "seat": "A1", "first_row": false })),
            ("A1 --ages 7 --ages 9", json!({ "seat": "A1", "ages": [7, 9] })),
            ("A1 --ages [7,9]", json!({ "seat": "A1", "ages": [7, 9] })),
            ("A1 --price half", json!({ "seat": "A1", "price": "half" })),
            ("A1 --price null", json!({ "seat": "A1", "price": null })),
        ] {
            assert_eq!(request(line), Ok(json!({ "book": expected }).to_string()), "{line}");
        }
        let long = "A1 --ages [] --ages 100000000000000000000 --ages [-100000000000000000001]";
        let expected = r#"{"book":{"ages":[100000000000000000000,-100000000000000000001],"seat":"A1"}}"#;
        assert_eq!(request(long).as_deref(), Ok(expected), "an integer was rounded");
        for (line, why) in [
            ("", "--seat is missing; usage: book --seat SEAT [--first-row] [--ages AGES…] [--price PRICE]"),
            ("--sat A1", "no argument --sat"),
            ("A1 --ages seven", "--ages: \"seven\" is no integer"),
            ("--seat A1 --seat A2", "--seat: it is given twice"),
            ("--seat", "--seat wants a value"),
            ("A1 -o json", "stand before the method"),
        ] {
            assert!(request(line).is_err_and(|told| told.contains(why)), "{line}: {:?}", request(line));
        }
        assert!(hall().request("pay", &[]).unwrap_err().to_string().contains("has no method \"pay\", but book"));
        assert!(hall().help(Kind::Request).contains("  book --seat SEAT"));
    }
}
