//! Decides which names look like those of passwords, and rejects such arguments of requests: the log, and so each backup,
//! keeps a request as it was sent.
//!
//! An author exempts an argument, or a field at any depth in a method's arguments, by listing `METHOD.NAME` as *fit for the
//! log*.

#[cfg(feature = "json")]
use serde_json::{Map, Value};

/// Returns true for names such as `password`, `newPasswd`, `PWD` and `passphrase_2`.
#[must_use]
pub fn looks_like_password(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    ["passw", "passphrase", "pwd"].iter().any(|word| name.contains(word))
}

/// Checks the name of an argument of the request `method`, or of a field in an argument.
///
/// # Errors
/// If the name looks like a password's, and isn't in `fit_for_log`. The text has the remedy.
pub fn check_name(method: &str, name: &str, fit_for_log: &[&str]) -> Result<(), String> {
    if !looks_like_password(name) || fit_for_log.contains(&&*format!("{method}.{name}")) {
        return Ok(());
    }
    Err(format!(
        "the request `{method}` takes `{name}`, which the log and all backups would keep in plain text. Take passwords by \
         `accounts`, or in a route that passes only their hashes on. If this is no secret, add \"{method}.{name}\" to the service's \
         list `fit_for_log` (Rust) or `fitForLog` (TypeScript). See \"Passwords in arguments\" in the changelog"
    ))
}

/// Checks the argument `name` of the request `method`, and all fields in its JSON `schema`. `types` are the schema's `$defs`.
///
/// # Errors
/// As [`check_name`].
#[cfg(feature = "json")]
pub fn check_argument(
    method: &str,
    name: &str,
    schema: &Value,
    types: &Map<String, Value>,
    fit_for_log: &[&str],
) -> Result<(), String> {
    check_name(method, name, fit_for_log)?;
    let (mut unvisited, mut references) = (vec![schema], Vec::new());
    while let Some(schema) = unvisited.pop() {
        unvisited.extend(schema.as_array().into_iter().flatten());
        for (keyword, value) in schema.as_object().into_iter().flatten() {
            match (keyword.as_str(), value) {
                ("properties", Value::Object(fields)) => {
                    fields.keys().try_for_each(|field| check_name(method, field, fit_for_log))?;
                    unvisited.extend(fields.values());
                }
                ("$ref", Value::String(reference)) if !references.contains(&reference) => {
                    references.push(reference);
                    match types.get(reference.trim_start_matches("#/$defs/")) {
                        Some(named) => unvisited.push(named),
                        None => unvisited.extend(types.values()), // The reference has escapes.
                    }
                }
                _ => unvisited.push(value),
            }
        }
    }
    Ok(())
}

#[cfg(all(test, feature = "json"))]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn field_at_any_depth_is_rejected_unless_its_own_method_lists_it() {
        let types = json!({
            "Tree": { "properties": { "kids": { "items": { "$ref": "#/$defs/Tree" } }, "leaf": { "$ref": "#/$defs/Leaf" } } },
            "Leaf": { "anyOf": [{ "type": "null" }, { "additionalProperties": { "properties": { "newPassword": true } } }] },
        });
        let check = |name, schema: Value, fit| check_argument("add", name, &schema, types.as_object().unwrap(), fit);
        let tree = || json!({ "$ref": "#/$defs/Tree" });
        assert_eq!(check("name", json!({ "type": "string", "description": "no password" }), &[]), Ok(()));
        assert!(check("PWD", json!(true), &[]).unwrap_err().contains(r#"add "add.PWD" to"#));
        assert!(check("tree", tree(), &["other.newPassword"]).unwrap_err().contains("takes `newPassword`"));
        assert_eq!(check("tree", tree(), &["add.newPassword"]), Ok(()));
    }
}
