//! Generates the TypeScript regression test of `replay --test`.

use std::path::Path;

use anyhow::{Context as _, bail, ensure};
use replicator_machine::RequestResult;
use replicator_offline::client_response;
use replicator_typescript::{MAIN_FILE, parse_answer, repeat};
use serde_json::{Value, json};

use super::{Case, complete_answer};
use crate::Failure;

/// JavaScript's `Number.MAX_SAFE_INTEGER`. Larger integers are written as bigints.
const SAFE_INTEGER_MAX: u128 = (1 << 53) - 1;

/// Checks that `replicator test` will find the service of the test `name` in `file`.
pub(super) fn check_place(file: &Path, name: &str) -> anyhow::Result<()> {
    let path = std::path::absolute(file)?;
    let services = path.ancestors().skip(1).map(|folder| folder.join(MAIN_FILE));
    ensure!(
        services.chain([path.with_file_name(format!("{name}.ts"))]).any(|service| service.is_file()),
        "there is no {MAIN_FILE} beside or above {}: name a file in your service's folder, or for a service in Rust one \
         like tests/lost_room.rs",
        file.display()
    );
    Ok(())
}

/// Checks that replaying the recording with the cluster's `module` reproduces `answer`. Otherwise the test would pass
/// without a fix.
pub(super) fn check_recording(file: &Path, module: &[u8], answer: &RequestResult) -> anyhow::Result<()> {
    let other = match repeat(file, module).context("the cluster's own module can't repeat the recording")? {
        repeated if repeated.as_deref() == client_response(answer).ok() => return Ok(()),
        Some(other) => parse_answer(&other)?.to_string(),
        None => "a fault".to_owned(),
    };
    bail!(
        "a test can't repeat this answer, but gets {other}. Probably the answer depends on a variable, which a \
         recording doesn't have: `replicator module check` names those"
    )
}

/// Returns the wrong response as text, and the test's source code.
pub(super) fn write_test(case: &Case<'_>) -> Result<(String, String), Failure> {
    let Case { name, from, until, answer, expected } = *case;
    let (seen, mut assertion) = match client_response(answer) {
        Ok(response) => {
            let seen = parse_answer(response)?;
            let comment =
                "// This is the answer that was wrong. If you know the right one, write it here, without `not`.";
            (seen.to_string(), format!("{comment}\n  expect(answer).not.toEqual({});", literal(&seen)))
        }
        Err(trap) => {
            let comment = "// In the cluster, this call had a fault. A test fails then, too.";
            (format!("a fault: {}", trap.message), format!("{comment}\n  expect(answer).toBeTruthy();"))
        }
    };
    if let Some(expected) = expected {
        let expected = complete_answer(expected).map_err(Failure::Usage)?;
        assertion = format!("expect(answer).toEqual({});", literal(&expected));
    }
    let (title, recording) = (json!(name), json!(format!("{name}.run")));
    let test = format!(
        r#"// A wrong answer of a cluster, recorded by `replicator replay --test`.

import {{ expect, recorded, test }} from "replicator/test";

test({title}, async () => {{
  // The recording has the state after entry {from} of the log, and the calls up to entry {until}.
  const answer = await recorded({recording});
  {assertion}
}});
"#
    );
    Ok((seen, test))
}

/// Formats `value` as a JavaScript literal. Plain JSON would round large integers, and `"__proto__":` would set a
/// prototype.
fn literal(value: &Value) -> String {
    let property = |(key, value): (&String, &Value)| match key.as_str() {
        "__proto__" => format!("[{}]: {}", json!(key), literal(value)),
        _ => format!("{}: {}", json!(key), literal(value)),
    };
    match value {
        Value::Number(number) if number.as_i128().is_some_and(|whole| whole.unsigned_abs() > SAFE_INTEGER_MAX) => {
            format!("{number}n")
        }
        Value::Array(items) => format!("[{}]", Vec::from_iter(items.iter().map(literal)).join(", ")),
        Value::Object(fields) => format!("{{ {} }}", Vec::from_iter(fields.iter().map(property)).join(", ")),
        _ => value.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn literal_keeps_text_keys_and_large_integers() {
        let value = json!({ "__proto__": ["\"); `${a}`\n\\", 9_007_199_254_740_991_i64, -9_007_199_254_740_992_i64] });
        assert_eq!(literal(&value), r#"{ ["__proto__"]: ["\"); `${a}`\n\\", 9007199254740991, -9007199254740992n] }"#);
    }
}
