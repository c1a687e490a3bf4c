//! Lets operators run SQL, see the schema and import data (docs/reference/guest-abi.md has the calls).

use rusqlite::{Statement, types::Value};
use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};
use statemachine::Context as Entry;

use super::{
    Error, Result,
    import::{
        self, FileImport, Stage,
        row_import::{self, RowImport},
    },
    migrations::{self, backfills, losses::Losses},
    operator_script::Script,
    schema,
    statements::{forms, prepared::check_parameter_count, scans},
    tables::Store,
};
use crate::context::{One, json};

/// Maximum length of an error in characters. The error must fit the panic buffer even if JSON escapes every character.
const ERROR_CHARS_MAX: usize = 600;

#[derive(Deserialize)]
enum OperatorCall {
    #[serde(rename = "$sql")]
    Sql(Script),
    #[serde(rename = "$tables")]
    Tables {},
    #[serde(rename = "$forms")]
    Forms {},
    #[serde(rename = "$stage")]
    Stage(Stage),
    #[serde(rename = "$import_file")]
    ImportFile(FileImport),
    #[serde(rename = "$import_rows")]
    ImportRows(RowImport),
    #[serde(rename = "$import_step")]
    ImportStep(RowImport),
    #[serde(rename = "$import_batch")]
    ImportBatch(RowImport),
    #[serde(rename = "$step")]
    Step(Step),
    #[serde(rename = "$migrations")]
    Migrations {
        /// Whether to count the rows that the first unfinished statement has yet to visit.
        #[serde(default)]
        counts: bool,
    },
}

#[derive(Deserialize)]
struct Step {
    id: String,
    /// The operator's statement. None selects the migrations' first unfinished backfill.
    sql: Option<String>,
    #[serde(default)]
    parameters: Vec<Json>,
    /// Whether this step continues `sql`, instead of starting it.
    #[serde(default)]
    resumes: bool,
    rows: u32,
    #[serde(default)]
    refuse_losses: bool,
}

/// Whether the entry's user is reserved for operator SQL, which bypasses the service. No authentication method yields
/// these names, so only operators, who may act as any user, can use them. The host gives `operator:long:sql` more fuel.
pub(super) fn is_caller(entry: &Entry) -> bool {
    matches!(entry.user(), Some("operator:sql" | "operator:long:sql"))
}

/// Executes an operator's request, and returns the JSON response. On an error, aborts and rolls back the request.
pub(super) fn execute(store: &mut Store, request: &[u8]) -> String {
    try_execute(store, request).unwrap_or_else(|error| refuse(&shortened(&error)))
}

fn try_execute(store: &mut Store, request: &[u8]) -> Result<String> {
    store.database().end_idle_transaction()?;
    let known_faults = store.database().statements.faults.borrow().clone();
    let answer = match parse(request)? {
        (OperatorCall::Stage(stage), data) => {
            store.staging.append(&store.database().clone(), stage, data).map(|()| ok(&()))
        }
        (OperatorCall::ImportFile(import), _) => import::file(store, import),
        (OperatorCall::ImportRows(import), _) => row_import::finish(store, &import),
        (OperatorCall::ImportStep(import), _) => row_import::step(store, &import, false),
        (OperatorCall::ImportBatch(import), _) => row_import::step(store, &import, true),
        (OperatorCall::Step(step), _) => make_step(store, step),
        (other, _) => read_or_write(store, other),
    }?;
    store.commit()?;
    store.backfill_timer.wake();
    store.database().statements.check_fit(|fault| known_faults.iter().any(|known| known.at == fault.at))?;
    Ok(answer)
}

fn make_step(store: &mut Store, Step { id, sql, parameters, resumes, rows, refuse_losses }: Step) -> Result<String> {
    if let Some(answer) = store.staging.answer_to(&id) {
        return Ok(answer.clone());
    }
    let (database, losses) = (store.database(), Losses::new(refuse_losses));
    let progress = match sql {
        Some(sql) => backfills::step_for_operator(database, (&sql, parameters), resumes, rows, losses),
        None => backfills::step(database, rows, losses),
    }?;
    Ok(store.staging.keep_answer(&id, ok(&progress)))
}

/// Executes an operator's query, and returns the JSON response.
pub(super) fn answer(store: &Store, query: &[u8]) -> String {
    let answer = store.database().end_idle_transaction().and_then(|()| read_or_write(store, parse(query)?.0));
    answer.unwrap_or_else(|error| json(&One("error", &error)))
}

/// Parses an operator's JSON call. Also returns the binary payload, which follows a `$stage` call after a line feed.
fn parse(request: &[u8]) -> Result<(OperatorCall, &[u8])> {
    let mut calls = serde_json::Deserializer::from_slice(request).into_iter();
    let call = calls.next().ok_or_else(|| Error::new("the call is empty"))?;
    let call = call.map_err(|error| Error::new(format!("this user can only use the tables: {error}")))?;
    match &request[calls.byte_offset()..] {
        [b'\n', data @ ..] if matches!(call, OperatorCall::Stage(_)) => Ok((call, data)),
        rest if rest.trim_ascii().is_empty() => Ok((call, &[])),
        _ => Err(Error::new("the call goes on after its end")),
    }
}

fn read_or_write(store: &Store, call: OperatorCall) -> Result<String> {
    let (database, own) = (store.database(), &store.definition.migrations);
    let (connection, statements) = (&*database.connection, &store.definition.statements);
    // The CLI prints the warnings of `$migrations` right after a swap. `$tables` may be called at any time, so its
    // warnings omit the risks.
    let describe_migrations = |counts: bool, risks: &[String]| -> Result<Json> {
        let unfinished = backfills::unfinished(connection)?;
        let applied = migrations::applied(connection, own)?;
        let warnings = applied.iter().filter_map(|it| it.warning(own)).chain(store.notes.describe_dropped());
        Ok(json!({
            "migrations": Vec::from_iter(applied.iter().map(|applied| &applied.name)),
            "warnings": Vec::from_iter(warnings.chain(risks.iter().cloned())),
            "risks": store.notes.risks,
            "dropped": store.notes.dropped,
            "forced": store.notes.forced,
            "interrupted": backfills::describe_interrupted(connection)?,
            "unfinished": Vec::from_iter(unfinished.iter().map(|it| &it.place)),
            "rows_left": unfinished.first().filter(|_| counts).and_then(|it| it.count_left(connection).ok()),
            "timer": store.backfill_timer,
        }))
    };
    match call {
        OperatorCall::Sql(script) => script.run(database),
        OperatorCall::Migrations { counts } => Ok(ok(&describe_migrations(counts, &store.notes.risks)?)),
        OperatorCall::Forms {} => Ok(ok(&forms::find_mistakes(connection, statements)?)),
        OperatorCall::Tables {} => {
            let mut answer = describe_migrations(false, &[])?;
            answer["tables"] = json!(schema::tables(connection)?);
            answer["statements"] = json!(statements.len());
            answer["faults"] = json!(*database.statements.faults.borrow());
            answer["scans"] = json!(scans::find(connection, statements));
            Ok(ok(&answer))
        }
        _ => Err(Error::read_only()),
    }
}

pub(super) fn bind(statement: &mut Statement<'_>, values: &[Value]) -> Result<()> {
    check_parameter_count(statement.parameter_count(), values.len())?;
    (1..).zip(values).try_for_each(|(index, value): (usize, _)| Ok(statement.raw_bind_parameter(index, value)?))
}

pub(super) fn ok(value: &impl Serialize) -> String {
    json(&One("ok", value))
}

/// Aborts the request with the response `{"error": error}`. The host rolls back its changes.
pub(super) fn refuse(error: &impl Serialize) -> ! {
    statemachine::refuse(&json(&One("error", error)))
}

pub(super) fn shortened(error: &Error) -> String {
    error.to_string().chars().take(ERROR_CHARS_MAX).collect()
}
