//! Converts SQL values to and from the JSON of operator calls.

use rusqlite::types::{Value, ValueRef};
use serde::{Serialize, Serializer};
use serde_json::Value as Json;

use super::{Error, Result};
use crate::context::{One, hex};

/// Serialises one value of a result row as JSON.
pub(super) struct Cell<'a>(pub(super) ValueRef<'a>);

impl Serialize for Cell<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            ValueRef::Null => serializer.serialize_unit(),
            ValueRef::Integer(integer) => serializer.serialize_i64(integer),
            ValueRef::Real(f64::INFINITY) => One("real", "inf").serialize(serializer),
            ValueRef::Real(f64::NEG_INFINITY) => One("real", "-inf").serialize(serializer),
            ValueRef::Real(real) => serializer.serialize_f64(real),
            ValueRef::Text(text) => serializer.serialize_str(&String::from_utf8_lossy(text)),
            ValueRef::Blob(bytes) => One("blob", &hex(bytes)).serialize(serializer),
        }
    }
}

pub(super) fn parameters(values: Vec<Json>) -> Result<Vec<Value>> {
    let convert = |value| match value {
        Json::Null => Some(Value::Null),
        Json::Bool(truth) => Some(Value::Integer(truth.into())),
        Json::Number(number) => number.as_i64().map(Value::Integer).or_else(|| number.as_f64().map(Value::Real)),
        Json::String(text) => Some(Value::Text(text)),
        other => match (other["blob"].as_str(), other["real"].as_str()) {
            (Some(digits), None) => base16ct::mixed::decode_vec(digits).ok().map(Value::Blob),
            (None, Some("inf")) => Some(Value::Real(f64::INFINITY)),
            (None, Some("-inf")) => Some(Value::Real(f64::NEG_INFINITY)),
            _ => None,
        },
    };
    let values: Option<_> = values.into_iter().map(convert).collect();
    values.ok_or_else(|| Error::new(r#"a value is null, a number, a string, {"blob": HEX} or {"real": "inf"}"#))
}
