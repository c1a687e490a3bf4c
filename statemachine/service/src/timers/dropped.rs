//! Decides whether a new version of a service loses data when it decodes JSON that an older version has stored.
//!
//! The TypeScript engine applies the same rule to the stored values of workflow runs.

use serde_json::{Number, Value};

/// A step of the path to a value in JSON.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PathStep<'a> {
    /// A member of an object.
    Field(&'a str),
    /// An element of an array.
    Index(usize),
    /// Ends the path of a rounded number, so that accepting it doesn't hide the loss of the whole field.
    Rounded,
}

/// Returns the path of each value in `stored` that `converted` has lost: a field that isn't null and is missing, or a
/// number that was rounded.
///
/// `converted` is `stored` after a round trip through the new version's types: decoded, then encoded again. `is_alias`
/// tells whether the decoder accepts one spelling of a field's name for another.
pub fn dropped_fields<'a>(
    stored: &'a Value,
    converted: &Value,
    is_alias: fn(&str, &str) -> bool,
) -> Vec<Vec<PathStep<'a>>> {
    let mut dropped = Vec::new();
    let mut add_below =
        |step, paths: Vec<Vec<_>>| dropped.extend(paths.iter().map(|path| [&[step], &path[..]].concat()));
    match (stored, converted) {
        (Value::Object(fields), _) => {
            for (name, value) in fields.iter().filter(|(_, value)| !value.is_null()) {
                let aliased = || Some(converted.as_object()?.iter().find(|(other, _)| is_alias(name, other))?.1);
                let kept = converted.get(name).or_else(aliased);
                let paths = kept.map_or_else(|| vec![Vec::new()], |kept| dropped_fields(value, kept, is_alias));
                add_below(PathStep::Field(name), paths);
            }
        }
        (Value::Array(items), _) => {
            for (index, item) in items.iter().enumerate() {
                add_below(PathStep::Index(index), dropped_fields(item, &converted[index], is_alias));
            }
        }
        (Value::Number(stored), Value::Number(converted)) if !is_same_number(stored, converted) => {
            dropped.push(vec![PathStep::Rounded]);
        }
        _ => {}
    }
    dropped
}

/// Compares two numbers by their values, so that `1` equals `1.0`.
fn is_same_number(one: &Number, other: &Number) -> bool {
    let whole = |number: &Number| number.as_i128().or_else(|| Some(number.as_f64()? as i128));
    one.as_f64() == other.as_f64() && whole(one) == whole(other)
}
