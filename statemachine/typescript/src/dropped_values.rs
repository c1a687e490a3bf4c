//! The native side of `runtime/workflows/dropped.js`: finds the stored values of a workflow run that a type drops.

use std::{collections::BTreeMap, ops::Range};

use serde_json::{Value as Json, value::RawValue};
use service::{
    __private::{PathStep, dropped_fields},
    sql::is_similar,
};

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

/// The values that one read drops.
///
/// A run may have read thousands of rows with the same unread fields. So values whose paths differ only in a leading
/// index, such as the row's, form a [`Group`]. It is found by the hash of the remaining path.
#[derive(Default)]
pub(crate) struct DroppedFields(BTreeMap<u32, Group>);

struct Group {
    /// The path for people, such as `.to.phone`.
    name: String,
    /// The hashes of all prefixes of the path, from the empty one to the whole path.
    hashes: Vec<u32>,
    /// The leading indexes of the paths, in ascending order. A path without one has 0.
    ranges: Vec<Range<usize>>,
}

impl DroppedFields {
    /// Adds the value at `path` within the value at `parent`, which is read as `kind`.
    pub(crate) fn add(&mut self, parent: &[PathStep<'_>], path: &[PathStep<'_>], kind: Option<&Type>) {
        let mut steps = parent.iter().chain(path).peekable();
        let leading = steps.next_if_map(|step| if let PathStep::Index(index) = step { Ok(*index) } else { Err(step) });
        let add_step = |before, step: &PathStep<'_>| match *step {
            PathStep::Index(index) => hash(before, &(index as u32).to_le_bytes()),
            PathStep::Field(name) => hash(before, name.as_bytes()),
            PathStep::Rounded => hash(before, b"\0"),
        };
        let group = self.0.entry(steps.clone().fold(0, add_step)).or_insert_with(|| {
            let mut hashes = vec![0];
            steps.for_each(|step| hashes.push(add_step(hashes[hashes.len() - 1], step)));
            Group { name: name_of(parent, None) + &name_of(path, kind), hashes, ranges: Vec::new() }
        });
        let (ranges, index) = (&mut group.ranges, leading.unwrap_or(0));
        match ranges.last_mut() {
            Some(last) if last.end == index => last.end += 1,
            _ => ranges.push(index..index + 1),
        }
    }

    /// Adds the [fields](dropped_fields) of the `stored` JSON at `parent` that are missing in `decoded`, which is the
    /// result of decoding `stored` as `kind`.
    pub(crate) fn add_missing(
        &mut self,
        parent: &[PathStep<'_>],
        stored: &str,
        (kind, decoded): (&Type, &Value),
        is_alias: fn(&str, &str) -> bool,
    ) -> Result<()> {
        let converted = encode::to_json(kind, decoded, "value")?;
        if converted != stored {
            let stored = parse(stored);
            dropped_fields(&stored, &parse(&converted), is_alias)
                .iter()
                .for_each(|path| self.add(parent, path, Some(kind)));
        }
        Ok(())
    }

    /// Returns a list of `[name, hashes, ranges]`, in which a range is `[start, end]`.
    pub(crate) fn into_value(self) -> Value {
        let pair = |range: Range<usize>| Value::array(vec![(range.start as f64).into(), (range.end as f64).into()]);
        let group = |Group { name, hashes, ranges }| {
            let hashes = Value::array(hashes.into_iter().map(|hash| f64::from(hash).into()).collect());
            Value::array(vec![name.as_str().into(), hashes, Value::array(ranges.into_iter().map(pair).collect())])
        };
        Value::array(self.0.into_values().map(group).collect())
    }
}

/// Spells a `path` within `kind` without its indexes. The keys of a record are users' data, so each becomes `*`.
fn name_of(path: &[PathStep<'_>], kind: Option<&Type>) -> String {
    let Some((step, rest)) = path.split_first() else { return String::new() };
    let variants = match kind.map(Type::required) {
        Some(Type::Union(variants)) => variants.iter().map(|variant| variant.required()).collect(),
        kind => Vec::from_iter(kind),
    };
    let known = variants.into_iter().find_map(|variant| match (variant, step) {
        (Type::List(item, _), PathStep::Index(_)) => Some((false, item)),
        (Type::Record(value), PathStep::Field(_)) => Some((true, value)),
        (Type::Object(object), PathStep::Field(name)) => {
            object.fields.iter().find(|field| is_similar(&field.name, name)).map(|field| (false, &field.kind))
        }
        _ => None,
    });
    let spelled = match (step, known) {
        (_, Some((true, _))) => ".*".to_owned(),
        (PathStep::Field(name), _) => format!(".{name}"),
        (PathStep::Index(_), _) => String::new(),
        (PathStep::Rounded, _) => " (rounded)".to_owned(),
    };
    spelled + &name_of(rest, known.map(|(_, kind)| &**kind))
}

/// Implements `droppedFields(json, type)`. Returns null if `type` can't decode `json`.
fn list_dropped_fields(arguments: &Arguments<'_>) -> Result<Value> {
    let (json, kind) = (arguments.text(0)?, Type::of(arguments.get(1))?);
    let Ok(decoded) = Decoder::new(&kind, Path::Root("value")).read_json(&json) else { return Ok(Value::NULL) };
    let mut dropped = DroppedFields::default();
    dropped.add_missing(&[], &json, (&kind, &decoded), |_, _| false)?;
    Ok(dropped.into_value())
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
