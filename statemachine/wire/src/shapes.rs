//! Reduces a service's JSON schemas to *shapes*, which have only what is needed to find the bytes in a value.
//!
//! The generator of clients writes the shapes into each client as JSON. Generated Rust clients contain a copy of this file.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

/// The argument by which a call asks for base64 in its result.
pub const BASE64_ARGUMENT: &str = "$base64";

/// An index into [`Shapes::table`].
pub type ShapeId = usize;

/// The shapes of the methods and events that have bytes.
#[derive(Debug, Serialize, Deserialize)]
pub struct Shapes {
    pub table: Vec<Shape>,
    pub methods: BTreeMap<String, MethodShapes>,
    /// The shape of any event: `{"TYPE": …}`.
    pub event: ShapeId,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct MethodShapes {
    pub arguments: ShapeId,
    pub result: ShapeId,
    pub error: ShapeId,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Shape {
    /// Whether a value can contain bytes, at any depth.
    pub has_bytes: bool,
    /// What a value can be, apart from null, a boolean or a number. Only unions have several variants.
    pub variants: Vec<Variant>,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "lowercase")]
pub enum Variant {
    Bytes,
    /// One of the `words`, or any string if there are none.
    Text {
        words: Vec<String>,
    },
    /// `first` has the shapes of a tuple's items, and `rest` the shape of all further items.
    List {
        first: Vec<ShapeId>,
        rest: ShapeId,
    },
    /// `rest` is the shape of all members that aren't among the `fields`.
    Object {
        fields: BTreeMap<String, ShapeId>,
        required: Vec<String>,
        rest: ShapeId,
    },
}

/// Whether `schema` is a list of bytes for which the module also takes base64.
pub fn is_bytes(schema: &Value) -> bool {
    schema["contentEncoding"] == "base64" && schema["items"]["format"] == "uint8"
}

impl Shapes {
    /// Computes the shapes of an interface (docs/reference/guest-abi.md). None if no method or event has bytes.
    pub fn of(interface: &str) -> Option<Self> {
        if !interface.contains("contentEncoding") {
            return None;
        }
        let interface: Value = serde_json::from_str(interface).ok()?;
        let mut builder = Builder { named: &interface["$defs"], ids: BTreeMap::new(), table: Vec::new() };
        let methods: BTreeMap<_, _> = list(&interface["methods"]).iter().filter_map(|it| builder.method(it)).collect();
        let events = object_schema(&interface["events"]);
        let has_bytes = builder.has_bytes(&events, &mut BTreeSet::new());
        let event = builder.add(if has_bytes { &events } else { &Value::Null });
        (has_bytes || !methods.is_empty()).then_some(Self { table: builder.table, methods, event })
    }
}

struct Builder<'a> {
    /// The schemas to which `$ref` refers.
    named: &'a Value,
    /// The shapes so far, by the text of their schemas. This ends the recursion of recursive types.
    ids: BTreeMap<String, ShapeId>,
    table: Vec<Shape>,
}

impl Builder<'_> {
    /// Adds the shapes of a method, unless it has no bytes.
    fn method(&mut self, method: &Value) -> Option<(String, MethodShapes)> {
        let positional: Vec<&Value> = list(&method["arguments"]).iter().map(|argument| &argument["schema"]).collect();
        let positional = json!({ "type": "array", "prefixItems": positional });
        let arguments = json!({ "anyOf": [object_schema(&method["arguments"]), positional] });
        let schemas = [&arguments, &method["returns"], &method["fails"]];
        let name = method["name"].as_str().filter(|_| self.has_bytes(method, &mut BTreeSet::new()))?;
        let [arguments, result, error] = schemas.map(|schema| self.add(schema));
        Some((name.to_owned(), MethodShapes { arguments, result, error }))
    }

    /// Adds the shape of `schema`. Null, which stands for a missing schema, has no variants.
    fn add(&mut self, schema: &Value) -> ShapeId {
        let next = self.table.len();
        let id = *self.ids.entry(schema.to_string()).or_insert(next);
        if id == next {
            self.table.push(Shape::default());
            let variants = self.variants(schema, &mut BTreeSet::new());
            self.table[id] = Shape { has_bytes: self.has_bytes(schema, &mut BTreeSet::new()), variants };
        }
        id
    }

    /// Flattens the unions and references in `schema`. `seen` has the names that were already followed.
    fn variants(&mut self, schema: &Value, seen: &mut BTreeSet<String>) -> Vec<Variant> {
        let referred = self.follow(schema, seen).cloned();
        let unions = ["anyOf", "oneOf", "allOf"].into_iter().flat_map(|key| list(&schema[key]));
        let mut variants: Vec<_> = unions.chain(&referred).flat_map(|part| self.variants(part, seen)).collect();
        let constraints = ["type", "$ref", "anyOf", "oneOf", "allOf"];
        let is_any = *schema == true || schema.is_object() && constraints.iter().all(|key| schema[key].is_null());
        let allows = |kind: &str| is_any || schema["type"] == kind || list(&schema["type"]).iter().any(|it| it == kind);
        let any = json!(true);
        if allows("string") {
            let words = list(&schema["enum"]).iter().chain([&schema["const"]]);
            variants.push(Variant::Text { words: strings(words) });
        }
        if is_bytes(schema) {
            variants.push(Variant::Bytes);
        } else if allows("array") {
            let first = list(&schema["prefixItems"]).iter().map(|item| self.add(item)).collect();
            variants.push(Variant::List { first, rest: self.add(if is_any { &any } else { &schema["items"] }) });
        }
        if allows("object") {
            let fields = members(&schema["properties"]).map(|(name, field)| (name.clone(), self.add(field))).collect();
            let by_pattern = members(&schema["patternProperties"]).map(|(_, values)| values).next();
            let rest = self.add(if is_any { &any } else { by_pattern.unwrap_or(&schema["additionalProperties"]) });
            variants.push(Variant::Object { fields, required: strings(list(&schema["required"])), rest });
        }
        variants
    }

    /// Whether `json` contains or refers to a schema of bytes. `seen` has the names that were already followed.
    fn has_bytes(&self, json: &Value, seen: &mut BTreeSet<String>) -> bool {
        let mut parts = members(json).map(|(_, part)| part).chain(list(json)).chain(self.follow(json, seen));
        is_bytes(json) || parts.any(|part| self.has_bytes(part, seen))
    }

    /// Returns the schema to which `schema` refers, and adds its name to `seen`. None if the name is there already.
    fn follow(&self, schema: &Value, seen: &mut BTreeSet<String>) -> Option<&Value> {
        let name = schema["$ref"].as_str()?.strip_prefix("#/$defs/")?;
        self.named.get(name).filter(|_| seen.insert(name.to_owned()))
    }
}

/// Returns the schema of an object with these `fields`, each of which has a `name` and a `schema`.
fn object_schema(fields: &Value) -> Value {
    let field = |field: &Value| Some((field["name"].as_str()?.to_owned(), field["schema"].clone()));
    json!({ "type": "object", "properties": list(fields).iter().filter_map(field).collect::<Map<_, _>>() })
}

fn list(json: &Value) -> &[Value] {
    json.as_array().map_or(&[], Vec::as_slice)
}

fn members(json: &Value) -> impl Iterator<Item = (&String, &Value)> {
    json.as_object().into_iter().flatten()
}

fn strings<'a>(values: impl IntoIterator<Item = &'a Value>) -> Vec<String> {
    values.into_iter().filter_map(Value::as_str).map(str::to_owned).collect()
}
