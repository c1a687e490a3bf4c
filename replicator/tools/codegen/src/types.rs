//! The types in a service's interface: JSON Schema, reduced to what all target languages can express.

use std::collections::{BTreeMap, BTreeSet};

use replicator_web::interface::{Argument, Interface, Method};
use serde_json::Value;
use statemachine_wire::shapes::is_bytes;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Type {
    /// Any JSON value.
    Any,
    Null,
    Boolean,
    Integer(Width),
    Number,
    Text,
    /// Bytes that may travel as base64. For modules that take only numbers, they are a [`List`](Self::List).
    Bytes,
    /// An enumeration of strings.
    Words(Vec<String>),
    List(Box<Self>),
    /// A list of fixed length, whose items each have a type of their own.
    Tuple(Vec<Self>),
    /// A map from the first type, [`Text`](Self::Text) or an integer, to the second. JSON writes all keys as text.
    Map(Box<Self>, Box<Self>),
    Record(Vec<Field>),
    Named(String),
    Optional(Box<Self>),
    OneOf(Vec<Self>),
}

/// The range of an integer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Width {
    /// At most 32 bits, or unspecified.
    Short,
    I64,
    U64,
    I128,
    U128,
}

impl Width {
    fn of(schema: &Value) -> Self {
        match schema["format"].as_str() {
            Some("int64") => Self::I64,
            Some("uint64") => Self::U64,
            Some("int128") => Self::I128,
            Some("uint128") => Self::U128,
            _ => Self::Short,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Field {
    pub(super) name: String,
    pub(super) doc: String,
    pub(super) kind: Type,
    pub(super) required: bool,
}

/// Maps each type name to its doc comment and definition.
pub(super) type NamedTypes = BTreeMap<String, (String, Type)>;

/// Returns all named types of the interface, including its events.
pub(super) fn named_types(interface: &Interface) -> NamedTypes {
    let of = |name: &str, schema: &Value| (name.to_owned(), (doc(schema), parse_type(schema)));
    let events = interface.events.iter().map(|event| of(&event.name, interface.resolved(&event.schema)));
    interface.types.iter().map(|(name, schema)| of(name, schema)).chain(events).collect()
}

fn doc(schema: &Value) -> String {
    schema["description"].as_str().unwrap_or_default().to_owned()
}

/// Parses a JSON Schema.
pub(super) fn parse_type(schema: &Value) -> Type {
    if let Some(name) = schema["$ref"].as_str().and_then(|name| name.strip_prefix("#/$defs/")) {
        return Type::Named(name.to_owned());
    }
    if let Some(several) = ["oneOf", "anyOf"].iter().find_map(|key| schema[*key].as_array()) {
        return one_of(several.iter().map(parse_type).collect());
    }
    if let Some([one]) = schema["allOf"].as_array().map(Vec::as_slice) {
        return parse_type(one);
    }
    if let Some(word) = schema["const"].as_str() {
        return Type::Words(vec![word.to_owned()]);
    }
    if let Some(values) = schema["enum"].as_array() {
        let value = |value: &Value| match value {
            Value::String(word) => Some(Type::Words(vec![word.clone()])),
            Value::Null => Some(Type::Null),
            _ => None,
        };
        return values.iter().map(value).collect::<Option<_>>().map_or(Type::Any, one_of);
    }
    match &schema["type"] {
        Value::String(kind) => plain(kind, schema),
        Value::Array(kinds) => one_of(kinds.iter().filter_map(Value::as_str).map(|kind| plain(kind, schema)).collect()),
        _ => Type::Any,
    }
}

/// Like [`parse_type`], but bytes may also be a list of numbers, as programs for released clients pass them. Named
/// types aren't widened, because results have them too.
pub(super) fn parse_argument(schema: &Value) -> Type {
    fn widen(kind: &mut Type) {
        match kind {
            Type::Bytes => *kind = Type::OneOf(vec![Type::Bytes, Type::List(Box::new(Type::Integer(Width::Short)))]),
            Type::List(inner) | Type::Map(_, inner) | Type::Optional(inner) => widen(inner),
            Type::Tuple(kinds) | Type::OneOf(kinds) => kinds.iter_mut().for_each(widen),
            Type::Record(fields) => fields.iter_mut().for_each(|field| widen(&mut field.kind)),
            _ => {}
        }
    }
    let mut kind = parse_type(schema);
    widen(&mut kind);
    kind
}

fn plain(kind: &str, schema: &Value) -> Type {
    match kind {
        "null" => Type::Null,
        "boolean" => Type::Boolean,
        "integer" => Type::Integer(Width::of(schema)),
        "number" => Type::Number,
        "string" => Type::Text,
        "array" if is_bytes(schema) => Type::Bytes,
        "array" => match schema["prefixItems"].as_array() {
            Some(items) => Type::Tuple(items.iter().map(parse_type).collect()),
            None => Type::List(Box::new(parse_type(&schema["items"]))),
        },
        "object" => match schema["properties"].as_object() {
            Some(properties) => {
                let required = |name: &str| {
                    schema["required"].as_array().is_some_and(|names| names.iter().any(|required| required == name))
                };
                let field = |(name, schema): (&String, &Value)| Field {
                    name: name.clone(),
                    doc: doc(schema),
                    kind: parse_type(schema),
                    required: required(name),
                };
                Type::Record(properties.iter().map(field).collect())
            }
            None => map(schema),
        },
        _ => Type::Any,
    }
}

/// Parses the schema of a map. `patternProperties` gives the value type for keys that match a pattern, and
/// `additionalProperties` for all other keys.
fn map(schema: &Value) -> Type {
    let key = |pattern: &String| match pattern.as_str() {
        r"^\d+$" => Type::Integer(Width::U64),
        r"^-?\d+$" => Type::Integer(Width::I64),
        _ => Type::Text,
    };
    let patterns = schema["patternProperties"].as_object().into_iter().flatten();
    let others = Some(&schema["additionalProperties"]).filter(|others| others.is_object());
    let others = others.map(|values| (Type::Text, values));
    let mut entries = patterns.map(|(pattern, values)| (key(pattern), values)).chain(others);
    let Some((key, values)) = entries.next() else { return Type::Map(Box::new(Type::Text), Box::new(Type::Any)) };
    // With several key patterns, only a string can represent every key.
    let key = if entries.next().is_some() { Type::Text } else { key };
    Type::Map(Box::new(key), Box::new(parse_type(values)))
}

/// Returns the value type if `fields` look like a map keyed by an enum: all are optional and have the same type.
pub(super) fn enum_map_value(fields: &[Field]) -> Option<&Type> {
    let (first, others) = fields.split_first()?;
    let is_like_first = |field: &Field| !field.required && field.kind == first.kind;
    (!first.required && others.iter().all(is_like_first)).then_some(&first.kind)
}

/// Whether a type is an alias that leads back to itself, as for `struct Step(String, Vec<Step>)`. Rust and Go don't
/// permit that.
pub(super) fn is_recursive_alias(types: &NamedTypes, name: &str) -> bool {
    types.get(name).is_some_and(|(_, kind)| {
        leads_to(types, kind, name, |kind| match kind {
            Type::List(inner) | Type::Map(_, inner) | Type::Optional(inner) => vec![&**inner],
            Type::Tuple(items) => items.iter().collect(),
            _ => Vec::new(),
        })
    })
}

/// Whether a value of type `kind` can contain the type `name` inline, i.e. not through a list or map. A type that
/// contains itself inline needs a `Box` in Rust.
pub(super) fn includes(types: &NamedTypes, kind: &Type, name: &str) -> bool {
    leads_to(types, kind, name, |kind| match kind {
        Type::Optional(inner) => vec![&**inner],
        Type::Tuple(kinds) | Type::OneOf(kinds) => kinds.iter().collect(),
        Type::Record(fields) => fields.iter().map(|field| &field.kind).collect(),
        _ => Vec::new(),
    })
}

/// Whether `kind` refers to the type `name`, directly or transitively. `parts` returns the component types to search
/// within a type.
fn leads_to(types: &NamedTypes, kind: &Type, name: &str, parts: impl Fn(&Type) -> Vec<&Type>) -> bool {
    search(types, kind, |kind| matches!(kind, Type::Named(other) if other == name), parts)
}

/// Whether `kind`, or a type at any depth within it, satisfies `is_wanted`.
pub(super) fn contains(types: &NamedTypes, kind: &Type, is_wanted: impl Fn(&Type) -> bool) -> bool {
    search(types, kind, is_wanted, |kind| match kind {
        Type::List(inner) | Type::Map(_, inner) | Type::Optional(inner) => vec![&**inner],
        Type::Tuple(kinds) | Type::OneOf(kinds) => kinds.iter().collect(),
        Type::Record(fields) => fields.iter().map(|field| &field.kind).collect(),
        _ => Vec::new(),
    })
}

/// Searches `kind` for a type that satisfies `is_wanted`, through named types and through the `parts` of other types.
fn search(
    types: &NamedTypes,
    kind: &Type,
    is_wanted: impl Fn(&Type) -> bool,
    parts: impl Fn(&Type) -> Vec<&Type>,
) -> bool {
    let (mut seen, mut next) = (BTreeSet::new(), vec![kind]);
    while let Some(kind) = next.pop() {
        match kind {
            kind if is_wanted(kind) => return true,
            Type::Named(other) if seen.insert(other) => next.extend(types.get(other).map(|(_, kind)| kind)),
            kind => next.extend(parts(kind)),
        }
    }
    false
}

fn one_of(mut types: Vec<Type>) -> Type {
    let all = types.len();
    types.retain(|kind| *kind != Type::Null);
    let optional = types.len() < all;
    let words = |kind: &Type| if let Type::Words(words) = kind { Some(words.clone()) } else { None };
    let kind = match (types.iter().map(words).collect::<Option<Vec<_>>>(), types.len()) {
        (_, 0) => return Type::Null,
        (Some(words), _) => Type::Words(words.concat()),
        (None, 1) => types.remove(0),
        _ => Type::OneOf(types),
    };
    if optional { Type::Optional(Box::new(kind)) } else { kind }
}

/// Formats each argument with `format`, which gets its name and type, and joins the results with `separator`.
pub(super) fn format_arguments(
    arguments: &[Argument],
    separator: &str,
    format: impl Fn(&str, &Type) -> String,
) -> String {
    let written = arguments.iter().map(|argument| format(&argument.name, &parse_type(&argument.schema)));
    written.collect::<Vec<_>>().join(separator)
}

/// Adds an underscore to `name` if it is `taken`, for example by a reserved word: `from` becomes `from_`.
pub(super) fn escape_reserved(name: &str, taken: &[&str]) -> String {
    if taken.contains(&name) { format!("{name}_") } else { name.to_owned() }
}

/// Returns the name of the function that watches a query, such as `watch_seats` for `seats`. `to_style` converts a name
/// to the language's naming style. Underscores are appended to avoid clashes with methods.
pub(super) fn watch_function_name(interface: &Interface, query: &Method, to_style: impl Fn(&str) -> String) -> String {
    let mut name = to_style(&format!("watch_{}", query.name));
    while interface.methods.iter().any(|method| to_style(&method.name) == name) {
        name.push('_');
    }
    name
}

/// Whether a name is a valid identifier in all target languages, apart from reserved words.
pub(super) fn is_plain(name: &str) -> bool {
    name.starts_with(|c: char| c == '_' || c.is_alphabetic()) && name.chars().all(|c| c == '_' || c.is_alphanumeric())
}

/// Converts a name to upper camel case: `seat_taken` becomes `SeatTaken`.
pub(super) fn camel(name: &str) -> String {
    let capital =
        |part: &str| part.chars().take(1).flat_map(char::to_uppercase).chain(part.chars().skip(1)).collect::<String>();
    name.split(|c: char| !c.is_alphanumeric()).map(capital).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn schemas_become_types_of_each_language() {
        let text = |word: &str| word.to_owned();
        for (schema, expected) in [
            (json!({ "type": "integer", "format": "uint64", "minimum": 0 }), Type::Integer(Width::U64)),
            (json!({ "type": "integer", "format": "uint32" }), Type::Integer(Width::Short)),
            (json!({ "type": ["string", "null"] }), Type::Optional(Box::new(Type::Text))),
            (
                json!({ "anyOf": [{ "$ref": "#/$defs/A" }, { "type": "null" }] }),
                Type::Optional(Box::new(Type::Named(text("A")))),
            ),
            (
                json!({ "oneOf": [{ "type": "string", "const": "a" }, { "type": "string", "enum": ["b", "c"] }] }),
                Type::Words(vec![text("a"), text("b"), text("c")]),
            ),
            (
                json!({ "type": "object", "additionalProperties": { "type": "boolean" } }),
                Type::Map(Box::new(Type::Text), Box::new(Type::Boolean)),
            ),
            (
                json!({ "type": "object", "additionalProperties": false, "patternProperties": { r"^-?\d+$": { "type": "string" } } }),
                Type::Map(Box::new(Type::Integer(Width::I64)), Box::new(Type::Text)),
            ),
            (
                json!({ "type": ["array", "null"], "prefixItems": [{ "type": "string" }, { "type": "boolean" }] }),
                Type::Optional(Box::new(Type::Tuple(vec![Type::Text, Type::Boolean]))),
            ),
            (
                json!({ "type": ["string", "null"], "enum": ["a", null] }),
                Type::Optional(Box::new(Type::Words(vec![text("a")]))),
            ),
            (json!({ "enum": [1, 2] }), Type::Any),
            (json!(true), Type::Any),
            (json!({ "type": "null" }), Type::Null),
            (json!({ "type": "array", "items": { "type": "string" } }), Type::List(Box::new(Type::Text))),
        ] {
            assert_eq!(parse_type(&schema), expected, "{schema}");
        }
        assert_eq!(camel("seat_taken-now"), "SeatTakenNow");
    }
}
