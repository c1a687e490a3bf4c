//! Decides whether a new version of a service loses data when it decodes JSON that an older version has stored.
//!
//! The TypeScript engine applies the same rule to the stored values of workflow runs.

use serde_json::{Number, Value};

/// Ends the path of a rounded number, so that accepting it doesn't hide the loss of the whole field.
const ROUNDED: &str = " (rounded)";

/// Returns the path, such as `.to[0].phone`, of each value in `stored` that `converted` has lost: a field that isn't null and
/// is missing, or a number that was rounded.
///
/// `converted` is `stored` after a round trip through the new version's types: decoded, then encoded again. `is_alias`
/// tells whether the decoder accepts one spelling of a field's name for another.
pub fn dropped_fields(stored: &Value, converted: &Value, is_alias: fn(&str, &str) -> bool) -> Vec<String> {
    let mut dropped = Vec::new();
    match (stored, converted) {
        (Value::Object(fields), _) => {
            for (name, value) in fields.iter().filter(|(_, value)| !value.is_null()) {
                let aliased = || Some(converted.as_object()?.iter().find(|(other, _)| is_alias(name, other))?.1);
                let below = |path: String| format!(".{name}{path}");
                match converted.get(name).or_else(aliased) {
                    Some(kept) => dropped.extend(dropped_fields(value, kept, is_alias).into_iter().map(below)),
                    None => dropped.push(below(String::new())),
                }
            }
        }
        (Value::Array(items), _) => {
            for (index, item) in items.iter().enumerate() {
                let paths = dropped_fields(item, &converted[index], is_alias);
                dropped.extend(paths.iter().map(|path| format!("[{index}]{path}")));
            }
        }
        (Value::Number(stored), Value::Number(converted)) if !is_same_number(stored, converted) => {
            dropped.push(ROUNDED.to_owned());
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
