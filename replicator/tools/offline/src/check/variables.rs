//! Warns of the top-level variables that requests have changed in a service in TypeScript.

use replicator_machine::{Machine, QueryOutcome, RequestResult};
use replicator_types::User;
use serde::Deserialize;

use super::{Finding, Report, join_some};

/// The only user whom the engine tells about the script's variables.
const OPERATOR: &str = "operator:variables";
const VARIABLES_QUERY: &[u8] = br#"{"$variables": {}}"#;
const VARIABLES_SHOWN: usize = 8;

#[derive(Deserialize)]
struct Answer {
    /// `FILE: NAME` of each variable whose value differs from that after the start.
    ok: Vec<String>,
}

/// Asks the module on `machine`, which has run the requests. Reports nothing for modules that don't know the query.
pub(super) fn check(machine: &mut Machine, report: &mut Report) {
    let operator = User::try_from(OPERATOR.to_owned()).expect("the name is short");
    let outcome = machine.query_as(Some(&operator), None, VARIABLES_QUERY);
    let Ok(QueryOutcome::Answered { result: RequestResult::Reply(reply), .. }) = outcome else { return };
    let Ok(Answer { ok: changed }) = serde_json::from_slice(&reply) else { return };
    // The functions with floats are the engine's, and tell the script's author nothing.
    report.results.retain(|result| result.name != "floats");
    report.floats.clear();
    if changed.is_empty() {
        return report.add("variables", Finding::Ok, "no request has changed a top-level variable");
    }
    let names = join_some(&changed, VARIABLES_SHOWN);
    let why = "The next version begins without these changes, so keep the state in tables";
    report.add("variables", Finding::Warn, format!("requests change top-level variables: {names}. {why}"));
}
