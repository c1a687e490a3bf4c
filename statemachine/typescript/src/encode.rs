//! Encodes JavaScript values as JSON or MessagePack, and validates them against their declared type.

use std::collections::BTreeMap;

use serde::{
    Serialize, Serializer,
    ser::{Error, SerializeMap as _},
};

use crate::{
    faults,
    js::{self, Kind, Thrown, Value, safe_integer},
    routes,
    types::{DEPTH_MAX, Object, Path, Type, has_allowed_length},
};

/// A value with the type that it must have.
#[derive(Clone, Copy)]
pub(crate) struct Typed<'a> {
    kind: &'a Type,
    value: &'a Value,
    path: Path<'a>,
    depth: u32,
    /// Whether bytes are written as such, and not as a list of numbers.
    has_binary: bool,
}

/// Encodes `value` as JSON, or throws if it doesn't match `kind`. The error message refers to the value as `name`.
pub(crate) fn to_json(kind: &Type, value: &Value, name: &str) -> js::Result<String> {
    serde_json::to_string(&Typed::new(kind, value, name)).map_err(|error| Thrown::type_error(error.to_string()))
}

/// Encodes a call of `method` in MessagePack, or throws if `arguments` don't match `kind`.
pub(crate) fn to_packed_call(kind: &Type, arguments: &Value, method: &str) -> js::Result<Vec<u8>> {
    let call = BTreeMap::from([(method, Typed { has_binary: true, ..Typed::new(kind, arguments, method) })]);
    rmp_serde::to_vec(&call).map_err(|error| Thrown::type_error(error.to_string()))
}

impl<'a> Typed<'a> {
    pub(crate) fn new(kind: &'a Type, value: &'a Value, name: &'a str) -> Self {
        Self { kind, value, path: Path::Root(name), depth: 0, has_binary: false }
    }

    fn child<'b>(&self, kind: &'b Type, value: &'b Value, path: Path<'b>) -> Typed<'b> {
        Typed { kind, value, path, depth: self.depth + 1, has_binary: self.has_binary }
    }

    fn mismatch<E: Error>(&self) -> E {
        // The fault is logged, and a route's handler may have got a password in place of the value.
        if routes::is_in_handler() && !self.value.is_nullish() {
            return E::custom(format_args!("{} must be {}", self.path, self.kind));
        }
        E::custom(format_args!("{} must be {}, but is {}", self.path, self.kind, faults::describe_value(self.value)))
    }

    fn list<S: Serializer>(&self, kind: &Type, elements: &[Value], serializer: S) -> Result<S::Ok, S::Error> {
        let elements = elements.iter().enumerate();
        serializer.collect_seq(elements.map(|(at, value)| self.child(kind, value, Path::Element(&self.path, at))))
    }

    fn record<S: Serializer>(&self, kind: &Type, serializer: S) -> Result<S::Ok, S::Error> {
        let mut entries = self.value.entries().map_err(thrown)?;
        entries.retain(|(_, value)| value.kind() != Kind::Undefined);
        let entries = entries.iter();
        serializer
            .collect_map(entries.map(|(name, value)| (name, self.child(kind, value, Path::Field(&self.path, name)))))
    }

    fn object<S: Serializer>(&self, object: &Object, serializer: S) -> Result<S::Ok, S::Error> {
        let mut present = Vec::with_capacity(object.fields.len());
        for field in &object.fields {
            let value = self.value.get_key(&field.key).map_err(thrown)?;
            if value.kind() != Kind::Undefined || !matches!(*field.kind, Type::Optional(_)) {
                present.push((field, value));
            }
        }
        let mut map = serializer.serialize_map(Some(present.len()))?;
        for (field, value) in &present {
            map.serialize_entry(&field.name, &self.child(&field.kind, value, Path::Field(&self.path, &field.name)))?;
        }
        map.end()
    }

    /// Serializes like `JSON.stringify`, but supports bigints. Rejects values that would lose data, such as a `Map` or
    /// NaN.
    fn json<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let value = self.value;
        match value.kind() {
            Kind::Undefined | Kind::Null => serializer.serialize_unit(),
            Kind::Boolean(value) => serializer.serialize_bool(value),
            Kind::Number(number) if number.is_finite() => serialize_number(number, serializer),
            Kind::String => serializer.serialize_str(&value.to_text().map_err(thrown)?),
            Kind::BigInt => match value.as_big_int().map(|integer| (i64::try_from(integer), u64::try_from(integer))) {
                Some((Ok(signed), _)) => serializer.serialize_i64(signed),
                Some((_, Ok(unsigned))) => serializer.serialize_u64(unsigned),
                _ => Err(self.mismatch()),
            },
            Kind::Object if value.is_array() => self.list(&Type::Json, &value.elements().map_err(thrown)?, serializer),
            Kind::Object => match value.get("toJSON").map_err(thrown)? {
                convert if convert.is_function() => {
                    let converted = convert.call_on(value, &[]).map_err(thrown)?;
                    self.child(&Type::Json, &converted, self.path).serialize(serializer)
                }
                _ if value.is_ordinary_object() => self.record(&Type::Json, serializer),
                _ => Err(self.mismatch()),
            },
            Kind::Number(_) | Kind::Symbol => Err(self.mismatch()),
        }
    }
}

impl Serialize for Typed<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if self.depth > DEPTH_MAX {
            return Err(Error::custom(format_args!("the value contains itself, or has more than {DEPTH_MAX} levels")));
        }
        let value = self.value;
        if value.is_nullish() && self.kind.null().is_some() {
            return serializer.serialize_unit();
        }
        match (self.kind.required(), value.kind()) {
            (Type::Void, _) => serializer.serialize_unit(),
            (Type::Json, _) => self.json(serializer),
            (Type::Boolean, Kind::Boolean(value)) => serializer.serialize_bool(value),
            (Type::Number(limits), Kind::Number(number)) if number.is_finite() && limits.contains(&number) => {
                serialize_number(number, serializer)
            }
            (Type::Int(limits) | Type::BigInt(limits), Kind::Number(number)) if limits.contains(&number) => {
                serializer.serialize_i64(safe_integer(number).ok_or_else(|| self.mismatch())?)
            }
            (Type::BigInt(limits), Kind::BigInt) => {
                let integer = value.as_big_int().and_then(|integer| i64::try_from(integer).ok());
                let allowed = integer.filter(|integer| limits.contains(&(*integer as f64)));
                serializer.serialize_i64(allowed.ok_or_else(|| self.mismatch())?)
            }
            (kind @ (Type::String(_) | Type::Enum(_)), Kind::String) => {
                match (kind, value.to_text().map_err(thrown)?) {
                    (Type::String(limits), text) if has_allowed_length(&text, limits) => {
                        serializer.serialize_str(&text)
                    }
                    (Type::Enum(words), text) if words.iter().any(|word| *word == text) => {
                        serializer.serialize_str(&text)
                    }
                    _ => Err(self.mismatch()),
                }
            }
            (Type::Bytes(limits), Kind::Object) => {
                let bytes = value.as_bytes().filter(|bytes| limits.contains(&(bytes.len() as f64)));
                let bytes = bytes.ok_or_else(|| self.mismatch())?;
                if self.has_binary { serializer.serialize_bytes(&bytes) } else { serializer.collect_seq(bytes) }
            }
            (Type::List(element, limits), Kind::Object) if value.is_array() => {
                match value.elements().map_err(thrown)? {
                    elements if limits.contains(&(elements.len() as f64)) => self.list(element, &elements, serializer),
                    _ => Err(self.mismatch()),
                }
            }
            (Type::Record(kind), Kind::Object) if value.is_ordinary_object() => self.record(kind, serializer),
            (Type::Object(object), Kind::Object) if value.is_ordinary_object() => self.object(object, serializer),
            (Type::Union(variants), _) => {
                // A union is decoded by way of a JSON value, which can't hold bytes.
                let mut typed = variants.iter().map(|kind| Self { kind, has_binary: false, ..*self });
                let fitting = typed.find(|typed| serde_json::to_writer(std::io::sink(), typed).is_ok());
                fitting.ok_or_else(|| self.mismatch())?.serialize(serializer)
            }
            _ => Err(self.mismatch()),
        }
    }
}

/// Writes whole numbers without a fraction, as JavaScript does.
fn serialize_number<S: Serializer>(number: f64, serializer: S) -> Result<S::Ok, S::Error> {
    match safe_integer(number) {
        Some(integer) => serializer.serialize_i64(integer),
        None => serializer.serialize_f64(number),
    }
}

/// Converts a JavaScript exception, for example from a getter, to a serde error.
fn thrown<E: Error>(thrown: Thrown) -> E {
    E::custom(faults::describe(&thrown.take()))
}
