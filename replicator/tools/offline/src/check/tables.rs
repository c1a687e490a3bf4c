//! Checks a service with SQL tables: its statements against its schema, and its migrations against real data.

use bytes::Bytes;
use replicator_machine::{Machine, QueryOutcome, RequestResult, TrapKind};
use replicator_types::User;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{Finding, Report};
use crate::{History, Loss, LossKind, ModuleState, OfflineError, Progress, client_response, rehearse};

/// The privileged user that may inspect a service's tables and run arbitrary SQL.
pub const SQL_OPERATOR: &str = "operator:sql";
/// Like [`SQL_OPERATOR`], but with a fuel limit that grows with the size of the state.
pub const LONG_SQL_OPERATOR: &str = "operator:long:sql";
/// Initial number of rows per step of a batched SQL statement. Halved whenever a step runs out of fuel.
pub const STEP_ROWS: u32 = 2_000;
const TABLES_QUERY: &[u8] = br#"{"$tables": {}}"#;

/// The response to [`TABLES_QUERY`].
#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum TablesResponse {
    Ok {
        migrations: Vec<String>,
        statements: u64,
        faults: Vec<Fault>,
        #[serde(default)]
        scans: Vec<Scan>,
        #[serde(default)]
        risks: Vec<String>,
        #[serde(default)]
        forced: Vec<String>,
    },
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

/// A SQL statement whose query plan has full table scans.
#[derive(Deserialize)]
struct Scan {
    sql: String,
    at: String,
    tables: Vec<String>,
    /// True if the statement needs only some rows of the scanned tables.
    is_selective: bool,
}

pub(super) fn has_tables(interface: &str) -> bool {
    serde_json::from_str::<Value>(interface).is_ok_and(|interface| interface["tables"].is_object())
}

/// Simulates a swap to `module` at the end of `history`, and reports the data that its migrations would drop.
pub(super) fn check_migrations(
    module: &Bytes,
    interface: &str,
    history: &dyn History,
    progress: Progress<'_>,
    report: &mut Report,
) -> Result<(), OfflineError> {
    let Some(until) = history.committed().filter(|_| has_tables(interface)) else { return Ok(()) };
    match rehearse(history, module.clone(), until, progress) {
        Ok(rehearsal) if rehearsal.losses.list.is_empty() => {
            report.add("migrations", Finding::Ok, "the module takes over the log's last state, and keeps all of it");
        }
        Ok(rehearsal) => {
            for loss in &rehearsal.losses.list {
                report.add("migrations", Finding::Warn, format!("an activation would lose {loss}"));
            }
        }
        Err(error @ OfflineError::Backfill(_)) => report.add("migrations", Finding::Refused, error.to_string()),
        Err(OfflineError::ModuleRefused(why)) => report.add("migrations", Finding::Refused, why.to_string()),
        // Nothing to check: `module` is already active, or the history (a fixture, say) lacks the recorded module.
        Err(OfflineError::SameModule(_) | OfflineError::NoModule(_)) => {}
        Err(error) => return Err(error),
    }
    Ok(())
}

/// Runs the active module's pending backfills: migration statements that run in batches after a swap. Uses the
/// cluster's batch sizes, because they determine the fuel per batch and whether foreign keys hold between batches.
pub(crate) fn finish_backfills(interface: &str, machine: &mut Machine) -> Result<(), OfflineError> {
    if !has_tables(interface) {
        return Ok(());
    }
    let operator = User::try_from(SQL_OPERATOR.to_owned()).expect("the name is short");
    let mut send = |call: Value| {
        let result = machine.try_request(&operator, &call.to_string().into()).map_err(OfflineError::Query)?;
        let answer = client_response(&result).map(|answer| serde_json::from_slice(answer).unwrap_or(Value::Null));
        Ok::<_, OfflineError>(answer.map_err(Clone::clone))
    };
    let mut number = 0;
    // Modules built with an older SDK don't support `$migrations`, so the loop is skipped.
    while send(json!({ "$migrations": {} }))?.is_ok_and(|answer| answer["ok"]["unfinished"][0].is_string()) {
        let mut rows = STEP_ROWS;
        loop {
            number += 1;
            match send(json!({ "$step": { "id": format!("rehearsal/{number}"), "rows": rows } }))? {
                Err(trap) if trap.kind == TrapKind::OutOfFuel && rows > 1 => rows /= 2,
                Err(trap) => return Err(OfflineError::Backfill(trap.to_string())),
                Ok(answer) if answer["ok"].is_null() => {
                    return Err(OfflineError::Backfill(answer["error"].as_str().unwrap_or_default().to_owned()));
                }
                Ok(answer) if answer["ok"]["after"].is_null() => break,
                Ok(_) => {}
            }
        }
    }
    Ok(())
}

/// Has the module on `machine` prepare all its SQL statements, and reports failures and full table scans.
pub(super) fn check_statements(
    interface: &str,
    machine: &mut Machine,
    report: &mut Report,
) -> Result<(), OfflineError> {
    if !has_tables(interface) {
        return Ok(());
    }
    judge(describe(machine)?, report);
    Ok(())
}

/// After a swap, asks the new module which of its migration statements may have destroyed data. Empty if `state` has no
/// database.
pub(crate) fn find_risks(state: &ModuleState, machine: &mut Machine) -> Result<Vec<Loss>, OfflineError> {
    let answer = state.database().map(|_| describe(machine)).transpose()?;
    let Some(TablesResponse::Ok { risks, .. }) = answer else { return Ok(Vec::new()) };
    Ok(risks.into_iter().map(|what| Loss { what, kind: LossKind::Risk, count: 1, moved_to: None }).collect())
}

/// Returns `MIGRATION:LINE` of each backfill that the last swap had to finish. `state` is the snapshot of `machine`.
pub(crate) fn find_forced_backfills(state: &ModuleState, machine: &mut Machine) -> Result<Vec<String>, OfflineError> {
    let answer = state.database().map(|_| describe(machine)).transpose()?;
    Ok(if let Some(TablesResponse::Ok { forced, .. }) = answer { forced } else { Vec::new() })
}

fn describe(machine: &mut Machine) -> Result<TablesResponse, OfflineError> {
    let operator = User::try_from(SQL_OPERATOR.to_owned()).expect("the name is short");
    Ok(match machine.query_as(Some(&operator), None, TABLES_QUERY).map_err(OfflineError::Query)? {
        QueryOutcome::Answered { result: RequestResult::Reply(reply), .. } => {
            serde_json::from_slice(&reply).unwrap_or_else(|error| TablesResponse::Error(error.to_string()))
        }
        other => TablesResponse::Error(format!("{other:?}")),
    })
}

fn judge(answer: TablesResponse, report: &mut Report) {
    match answer {
        TablesResponse::Ok { migrations, statements, faults, scans, risks, .. } if faults.is_empty() => {
            let last = migrations.last().map_or("no migration", String::as_str);
            report.add("statements", Finding::Ok, format!("all {statements} fit the tables after {last}"));
            risks.into_iter().for_each(|risk| report.add("migrations", Finding::Warn, risk));
            let lacks_index = scans.iter().any(|scan| scan.is_selective);
            for Scan { sql, at, tables, is_selective } in scans {
                let (tables, sql) = (tables.join(" and "), sql.split_whitespace().collect::<Vec<_>>().join(" "));
                let finding = if is_selective { Finding::Warn } else { Finding::Ok };
                report.add("plans", finding, format!("{at} may read the whole table {tables}: {sql}"));
            }
            if lacks_index {
                let advice = "add an index: without one, a live query also runs again after each write to the table";
                report.add("plans", Finding::Warn, advice);
            }
        }
        TablesResponse::Ok { faults, .. } => {
            for Fault { sql, at, error } in faults {
                let sql = sql.split_whitespace().collect::<Vec<_>>().join(" ");
                report.add("statements", Finding::Refused, format!("{at}: {error}, in: {sql}"));
            }
        }
        TablesResponse::Error(why) => report.add("statements", Finding::Warn, format!("they can't be listed: {why}")),
    }
}
