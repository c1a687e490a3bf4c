//! Orders the values of a column.

use serde_json::Value;

/// Only this many characters of a string, and `ITEMS_MAX` items of a list, affect the order. This bounds the memory per
/// row.
const CHARACTERS_MAX: usize = 64;
const ITEMS_MAX: usize = 4;

/// The sort key of a JSON value. Values of different types sort in the order of the variants.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum SortKey {
    Null,
    Bool(bool),
    /// The nearest `f64`, mapped to an integer with the same order, and the rounding error. The error distinguishes
    /// integers above 2^53.
    Number(i64, i64),
    /// In lower case.
    Text(Box<str>),
    /// The first items of a list, or the first keys and values of an object.
    List(Box<[SortKey]>),
}

impl SortKey {
    pub(super) fn of(value: &Value) -> Self {
        match value {
            Value::Null => Self::Null,
            Value::Bool(value) => Self::Bool(*value),
            Value::Number(number) => {
                let nearest = number.as_f64().unwrap_or_default();
                let bits = nearest.abs().to_bits().cast_signed();
                let error = number.as_i128().map_or(0, |exact| exact - nearest as i128);
                Self::Number(if nearest < 0.0 { -bits } else { bits }, error as i64)
            }
            Value::String(text) => Self::of_text(text),
            Value::Array(items) => Self::List(items.iter().take(ITEMS_MAX).map(Self::of).collect()),
            Value::Object(fields) => {
                let parts = fields.iter().flat_map(|(key, field)| [Self::of_text(key), Self::of(field)]);
                Self::List(parts.take(ITEMS_MAX).collect())
            }
        }
    }

    fn of_text(text: &str) -> Self {
        Self::Text(text.chars().take(CHARACTERS_MAX).flat_map(char::to_lowercase).collect())
    }
}
