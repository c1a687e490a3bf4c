//! Checks a service with tables: its statements against its schema, and its migrations against real data.

use bytes::Bytes;
use replicator_machine::{Machine, QueryOutcome, RequestResult, precompile};
use replicator_types::User;
use serde::Deserialize;
use serde_json::Value;

use super::{Finding, Report};
use crate::{History, OfflineError, Progress, rehearse};

/// The only user for whom a service describes its tables, and runs any SQL.
pub const SQL_OPERATOR: &str = "operator:sql";
const TABLES_QUERY: &[u8] = br#"{"$tables": {}}"#;

/// The answer to [`TABLES_QUERY`].
#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Answer {
    Ok { migrations: Vec<String>, statements: u64, faults: Vec<Fault> },
    Error(String),
}

/// A statement that SQLite can't prepare.
#[derive(Deserialize)]
struct Fault {
    sql: String,
    /// The file and line of the statement.
    at: String,
    error: String,
}

fn has_tables(module: &[u8]) -> bool {
    let interface = precompile(module).and_then(|module| module.interface()).unwrap_or_default();
    serde_json::from_str::<Value>(&interface).is_ok_and(|interface| interface["tables"].is_object())
}

/// Lets the module take over the last state of the history, and reports what its migrations drop.
pub(super) fn check_migrations(
    module: &Bytes,
    history: &dyn History,
    progress: Progress<'_>,
    report: &mut Report,
) -> Result<(), OfflineError> {
    let Some(until) = history.committed().filter(|_| has_tables(module)) else { return Ok(()) };
    match rehearse(history, module.clone(), until, progress) {
        Ok(rehearsal) if rehearsal.losses.list.is_empty() => {
            report.add("migrations", Finding::Ok, "the module takes over the log's last state, and keeps all of it");
        }
        Ok(rehearsal) => {
            for loss in &rehearsal.losses.list {
                report.add("migrations", Finding::Warn, format!("an activation would lose {loss}"));
            }
        }
        Err(OfflineError::ModuleRefused(why)) => report.add("migrations", Finding::Refused, why.to_string()),
        // A fixture may lack the module that ran.
        Err(OfflineError::SameModule(_) | OfflineError::NoModule(_)) => {}
        Err(error) => return Err(error),
    }
    Ok(())
}

/// Lets the module that runs on `machine` prepare all of its statements, and reports each that fails.
pub(super) fn check_statements(module: &[u8], machine: &mut Machine, report: &mut Report) -> Result<(), OfflineError> {
    if !has_tables(module) {
        return Ok(());
    }
    let operator = User::try_from(SQL_OPERATOR.to_owned()).expect("the name is short");
    let answer = match machine.query_as(Some(&operator), None, TABLES_QUERY).map_err(OfflineError::Query)? {
        QueryOutcome::Answered { result: RequestResult::Reply(reply), .. } => {
            serde_json::from_slice(&reply).unwrap_or_else(|error| Answer::Error(error.to_string()))
        }
        other => Answer::Error(format!("{other:?}")),
    };
    judge(answer, report);
    Ok(())
}

fn judge(answer: Answer, report: &mut Report) {
    match answer {
        Answer::Ok { migrations, statements, faults } if faults.is_empty() => {
            let last = migrations.last().map_or("no migration", String::as_str);
            report.add("statements", Finding::Ok, format!("all {statements} fit the tables after {last}"));
        }
        Answer::Ok { faults, .. } => {
            for Fault { sql, at, error } in faults {
                let sql = sql.split_whitespace().collect::<Vec<_>>().join(" ");
                report.add("statements", Finding::Refused, format!("{at}: {error}, in: {sql}"));
            }
        }
        Answer::Error(why) => report.add("statements", Finding::Warn, format!("they can't be listed: {why}")),
    }
}
