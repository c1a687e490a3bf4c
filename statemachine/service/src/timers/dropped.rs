//! Decides whether a new version of a service loses data when it decodes JSON that an older version has stored.
//!
//! The TypeScript engine applies the same rule to the stored values of workflow runs.

use serde_json::Value;

/// Returns the name of each field, at any depth, that has a value other than null in `stored` and is missing in
/// `converted`. A name occurs once for each lost value.
///
/// `converted` is `stored` after a round trip through the new version's types: decoded, then encoded again. `is_alias`
/// tells whether the decoder accepts one spelling of a field's name for another.
pub fn dropped_fields<'a>(stored: &'a Value, converted: &Value, is_alias: fn(&str, &str) -> bool) -> Vec<&'a str> {
    let mut dropped = Vec::new();
    match stored {
        Value::Object(fields) => {
            for (name, value) in fields.iter().filter(|(_, value)| !value.is_null()) {
                let aliased = || Some(converted.as_object()?.iter().find(|(other, _)| is_alias(name, other))?.1);
                match converted.get(name).or_else(aliased) {
                    Some(kept) => dropped.extend(dropped_fields(value, kept, is_alias)),
                    None => dropped.push(name.as_str()),
                }
            }
        }
        Value::Array(items) => {
            for (index, item) in items.iter().enumerate() {
                dropped.extend(dropped_fields(item, &converted[index], is_alias));
            }
        }
        _ => {}
    }
    dropped
}
