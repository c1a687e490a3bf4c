//! Decodes the state of a service, so that people can read it, and finds what has changed in it.
//!
//! A service writes its state as MessagePack with the names of its fields (`statemachine/service/src/saved.rs`).

use std::fmt;

use serde::{
    Deserialize, Deserializer,
    de::{IgnoredAny, MapAccess, SeqAccess, Visitor},
};
use serde_json::{Map, Value};

/// The largest state that is decoded, because the result takes several times as much memory.
const STATE_BYTES_MAX: usize = 64 << 20;
/// How many differences are kept. The others are only counted.
const DIFFERENCES_MAX: usize = 50;
/// The first bytes of a service's state: the header of a MessagePack array with two items, the timers and the stored
/// answers. The array is skipped.
const BEGIN: [u8; 3] = [0xdc, 0, 2];
/// The length that ends the records of a snapshot (`docs/reference/guest-abi.md`).
const END: u32 = u32::MAX;

/// Decodes the logical state of a service. None for other modules, and for very large states.
#[must_use]
pub fn service_state(logical_state: &[u8]) -> Option<Value> {
    let bytes = records(logical_state).filter(|bytes| bytes.starts_with(&BEGIN))?;
    let mut deserializer = rmp_serde::Deserializer::from_read_ref(&bytes[..]);
    IgnoredAny::deserialize(&mut deserializer).ok()?;
    Some(Readable::deserialize(&mut deserializer).ok()?.0)
}

/// Joins the records of a snapshot. None if the SDK hasn't written them.
fn records(mut stream: &[u8]) -> Option<Vec<u8>> {
    if stream.len() > STATE_BYTES_MAX {
        return None;
    }
    let mut joined = Vec::with_capacity(stream.len());
    loop {
        let (length, rest) = stream.split_first_chunk()?;
        let length = u32::from_le_bytes(*length);
        if length == END {
            return Some(joined);
        }
        let (record, rest) = rest.split_at_checked(length as usize)?;
        joined.extend_from_slice(record);
        stream = rest;
    }
}

/// A difference between two states of a service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StateDifference {
    /// The names of the fields that lead to the value, such as `lots[3].price`.
    pub path: String,
    /// The value in the first state. None if only the second one has it.
    pub before: Option<Value>,
    /// The value in the second state. None if only the first one has it.
    pub after: Option<Value>,
}

/// The differences between two states of a service.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StateDifferences {
    /// The first differences.
    pub first: Vec<StateDifference>,
    /// The number of all differences.
    pub total: usize,
}

impl StateDifferences {
    /// Compares the logical states of two services. None if one of them can't be decoded.
    #[must_use]
    pub fn between(before: &[u8], after: &[u8]) -> Option<Self> {
        let (before, after) = (service_state(before)?, service_state(after)?);
        let mut differences = Self::default();
        differences.compare(String::new(), Some(before), Some(after));
        Some(differences)
    }

    fn compare(&mut self, path: String, before: Option<Value>, after: Option<Value>) {
        match (before, after) {
            (before, after) if before == after => {}
            (Some(Value::Object(before)), Some(Value::Object(mut after))) => {
                for (name, value) in before {
                    let other = after.remove(&name);
                    self.compare(join(&path, &name), Some(value), other);
                }
                for (name, value) in after {
                    self.compare(join(&path, &name), None, Some(value));
                }
            }
            (Some(Value::Array(before)), Some(Value::Array(after))) => {
                let items = before.len().max(after.len());
                let (mut before, mut after) = (before.into_iter(), after.into_iter());
                for index in 0..items {
                    self.compare(format!("{path}[{index}]"), before.next(), after.next());
                }
            }
            (before, after) => {
                self.total += 1;
                if self.first.len() < DIFFERENCES_MAX {
                    self.first.push(StateDifference { path, before, after });
                }
            }
        }
    }
}

fn join(path: &str, name: &str) -> String {
    if path.is_empty() { name.to_owned() } else { format!("{path}.{name}") }
}

/// Any value in MessagePack as JSON. Keys of maps that aren't text become text.
struct Readable(Value);

impl<'de> Deserialize<'de> for Readable {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(ReadableVisitor).map(Self)
    }
}

struct ReadableVisitor;

impl<'de> Visitor<'de> for ReadableVisitor {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any value")
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_u64<E>(self, value: u64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_f64<E>(self, value: f64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_str<E>(self, value: &str) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_bytes<E>(self, value: &[u8]) -> Result<Value, E> {
        Ok(value.iter().map(|byte| format!("{byte:02x}")).collect::<String>().into())
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Value, A::Error> {
        let mut values = Vec::new();
        while let Some(Readable(value)) = items.next_element()? {
            values.push(value);
        }
        Ok(values.into())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Value, A::Error> {
        let mut values = Map::new();
        while let Some((Readable(key), Readable(value))) = entries.next_entry()? {
            let key = if let Value::String(text) = key { text } else { key.to_string() };
            values.insert(key, value);
        }
        Ok(values.into())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde_json::json;

    use super::*;

    /// Writes a state as the SDK does.
    fn written(rooms: &[(u8, &str)], taken: &[u8]) -> Vec<u8> {
        let rooms = rmp_serde::to_vec(&rooms.iter().copied().collect::<BTreeMap<_, _>>()).unwrap();
        let taken = rmp_serde::to_vec(taken).unwrap();
        let state = [&b"\x82\xa5rooms"[..], &rooms, b"\xa5taken", &taken].concat();
        let records = [&BEGIN[..], b"\x80\x80", &state].concat();
        let (first, second) = records.split_at(7);
        let record = |bytes: &[u8]| [&(bytes.len() as u32).to_le_bytes()[..], bytes].concat();
        [record(first), record(second), END.to_le_bytes().to_vec(), 2_u64.to_le_bytes().to_vec()].concat()
    }

    #[test]
    fn changes_of_a_state_are_named_by_their_fields() {
        let (before, after) = (written(&[(7, "ann"), (8, "bob")], &[7, 8]), written(&[(7, "bob")], &[7, 8, 9]));
        assert_eq!(service_state(&after), Some(json!({ "rooms": { "7": "bob" }, "taken": [7, 8, 9] })));
        let StateDifferences { first, total } = StateDifferences::between(&before, &after).unwrap();
        let told: Vec<_> = first.iter().map(|one| (&*one.path, one.before.clone(), one.after.clone())).collect();
        let expected = [
            ("rooms.7", Some(json!("ann")), Some(json!("bob"))),
            ("rooms.8", Some(json!("bob")), None),
            ("taken[2]", None, Some(json!(9))),
        ];
        assert_eq!((told, total), (expected.to_vec(), 3));
        assert_eq!(StateDifferences::between(&before, &before), Some(StateDifferences::default()));
        assert_eq!(service_state(b"\x01\0\0\0x"), None);
    }
}
