//! The native side of `runtime/workflows/dropped.js`: finds the stored values of a workflow run that a type drops.

use std::collections::BTreeMap;

use serde_json::{Value as Json, value::RawValue};
use service::__private::dropped_fields;

use crate::{
    binding::{Arguments, add_functions},
    decode::Decoder,
    encode,
    js::{Result, Value},
    types::{Path, Type},
    workflows::hash,
};

pub(crate) fn install(native: &Value) {
    add_functions(native, &[(c"droppedFields", list_dropped_fields)]);
}

/// For each path without its indexes, such as `.to.phone`: the number of dropped values, and a hash of their full paths.
#[derive(Default)]
pub(crate) struct DroppedFields(BTreeMap<String, (u32, u32)>);

impl DroppedFields {
    /// Counts the value at `path`, such as `.to[0].phone`.
    pub(crate) fn add(&mut self, path: &str) {
        let mut parts = path.split('[');
        let mut name = parts.next().unwrap_or_default().to_owned();
        name.extend(parts.map(|part| part.split_once(']').map_or(part, |(_, rest)| rest)));
        let (count, paths) = self.0.entry(name).or_default();
        (*count, *paths) = (*count + 1, hash(*paths, path.as_bytes()));
    }

    /// Returns a list of `[name, count, hash]`.
    pub(crate) fn into_value(self) -> Value {
        let field = |(name, (count, hash)): (String, (u32, u32))| {
            Value::array(vec![name.as_str().into(), f64::from(count).into(), f64::from(hash).into()])
        };
        Value::array(self.0.into_iter().map(field).collect())
    }
}

/// Implements `droppedFields(json, type)`. Returns null if `type` can't decode `json`.
fn list_dropped_fields(arguments: &Arguments<'_>) -> Result<Value> {
    let (json, kind) = (arguments.text(0)?, Type::of(arguments.get(1))?);
    let Ok(decoded) = Decoder::new(&kind, Path::Root("value")).read_json(&json) else { return Ok(Value::NULL) };
    let mut dropped = DroppedFields::default();
    find_dropped_paths(&json, &kind, &decoded, |_, _| false)?.iter().for_each(|path| dropped.add(path));
    Ok(dropped.into_value())
}

/// Returns the paths of the [fields](dropped_fields) of the `stored` JSON that are missing in `decoded`, which
/// is the result of decoding `stored` as `kind`.
pub(crate) fn find_dropped_paths(
    stored: &str,
    kind: &Type,
    decoded: &Value,
    is_alias: fn(&str, &str) -> bool,
) -> Result<Vec<String>> {
    let converted = encode::to_json(kind, decoded, "value")?;
    Ok(if converted == stored { Vec::new() } else { dropped_fields(&parse(stored), &parse(&converted), is_alias) })
}

/// Parses `json`. A part that [`Json`] can't hold, such as SQLite's infinity `9e999`, becomes a string: decoders skip
/// unread fields, so a run may have stored such a part.
fn parse(json: &str) -> Json {
    let fields = || serde_json::from_str::<BTreeMap<String, &RawValue>>(json);
    let items = || serde_json::from_str::<Vec<&RawValue>>(json);
    serde_json::from_str(json)
        .or_else(|_| fields().map(|fields| fields.into_iter().map(|(name, part)| (name, parse(part.get()))).collect()))
        .or_else(|_| items().map(|items| items.iter().map(|part| parse(part.get())).collect()))
        .unwrap_or_else(|_| json.into())
}
