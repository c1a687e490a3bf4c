//! Lets operators run SQL, see the schema and import data (docs/reference/guest-abi.md has the calls).

use rusqlite::{Statement, types::Value};
use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};

use super::{
    Error, Result,
    call::{self, CALL},
    database::Database,
    dependencies,
    import::{self, FileImport, RowImport, Stage},
    json::{Cell, parameters},
    migrations, missing_modules, schema, script,
    statements::check_parameter_count,
    tables::Store,
};
use crate::context::{One, json};

/// The user whose calls go to the database, and not to the service. No source of users gives this name, so only
/// operators can have it: they may act as any user.
pub(super) const USER: &str = "operator:sql";
/// Maximum length of an error in characters. A refusal must fit the panic buffer, even if JSON escapes all of them.
const ERROR_CHARS_MAX: usize = 600;

#[derive(Deserialize)]
enum OperatorCall {
    #[serde(rename = "$sql")]
    Sql(Script),
    #[serde(rename = "$tables")]
    Tables {},
    #[serde(rename = "$stage")]
    Stage(Stage),
    #[serde(rename = "$import_file")]
    ImportFile(FileImport),
    #[serde(rename = "$import_rows")]
    ImportRows(RowImport),
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Script {
    sql: String,
    /// Each statement takes as many as it has.
    parameters: Option<Vec<Json>>,
    /// Maximum number of rows in the answer.
    limit: Option<u64>,
}

/// The result of a script's last statement that has columns, and the changes of all its statements.
#[derive(Default)]
pub(super) struct ScriptResult {
    columns: Vec<String>,
    /// JSON arrays, separated by commas.
    rows: Vec<u8>,
    is_cut: bool,
    changes: u64,
}

/// Executes a request, and returns the answer. After an error, refuses the request instead.
pub(super) fn execute(store: &mut Store, request: &[u8]) -> String {
    let answer = parse(request).and_then(|(call, data)| match call {
        OperatorCall::Stage(stage) => store.staging.append(stage, data).map(|()| ok(&())),
        OperatorCall::ImportFile(import) => import::file(store, import),
        OperatorCall::ImportRows(import) => import::rows(store, import),
        other => read_or_write(store, other),
    });
    answer.and_then(|answer| store.commit().map(|()| answer)).unwrap_or_else(|error| refuse(&shortened(&error)))
}

/// Answers a query.
pub(super) fn answer(store: &Store, query: &[u8]) -> String {
    let answer = parse(query).and_then(|(call, _)| read_or_write(store, call));
    answer.unwrap_or_else(|error| json(&One("error", &error)))
}

/// Returns a call, and the bytes after the line feed that follows it.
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
    let database = store.database();
    match call {
        OperatorCall::Sql(Script { sql, parameters: values, limit }) => {
            let values = parameters(values.unwrap_or_default())?;
            let ScriptResult { columns, rows, is_cut, changes } = run_script(database, &sql, &values, limit)?;
            let (columns, rows) = (json(&columns), String::from_utf8(rows).expect("JSON is UTF-8"));
            Ok(format!(r#"{{"ok":{{"columns":{columns},"rows":[{rows}],"changes":{changes},"is_cut":{is_cut}}}}}"#))
        }
        OperatorCall::Tables {} => {
            let applied = migrations::applied(&database.connection)?;
            Ok(ok(&json!({
                "tables": schema::tables(&database.connection)?,
                "migrations": Vec::from_iter(applied.values().map(|applied| &applied.name)),
                "statements": store.definition.statements.len(),
                "faults": *database.statements.faults.borrow(),
            })))
        }
        _ => Err(Error::read_only()),
    }
}

pub(super) fn run_script(database: &Database, sql: &str, values: &[Value], limit: Option<u64>) -> Result<ScriptResult> {
    let (mut result, mut used) = (ScriptResult::default(), 0);
    for (_, text) in script::statements(sql) {
        let mut statement = match database.connection.prepare(text) {
            Ok(statement) => statement,
            Err(error) => {
                missing_modules::retry_drop(&database.connection, text, error.into(), || database.begin())?;
                continue;
            }
        };
        let is_explain = statement.is_explain() != 0;
        if !is_explain && (!statement.readonly() || CALL.with(|call| call.has_changed_schema.get())) {
            database.begin()?;
            dependencies::announce_anything();
        }
        let end = used + statement.parameter_count();
        check_parameter_count(end, end.min(values.len()))?;
        bind(&mut statement, &values[used..end])?;
        used = end;
        let changes = database.count_changes(|| read_rows(&mut statement, limit.unwrap_or(u64::MAX), &mut result))?;
        result.changes += changes;
    }
    check_parameter_count(used, values.len()).map(|()| result)
}

pub(super) fn bind(statement: &mut Statement<'_>, values: &[Value]) -> Result<()> {
    check_parameter_count(statement.parameter_count(), values.len())?;
    (1..).zip(values).try_for_each(|(index, value): (usize, _)| Ok(statement.raw_bind_parameter(index, value)?))
}

/// Runs a statement. If it has columns, its rows replace those of `result`.
fn read_rows(statement: &mut Statement<'_>, limit: u64, result: &mut ScriptResult) -> Result<()> {
    let (column_count, is_read_only) = (statement.column_count(), statement.readonly() || call::is_query());
    if column_count > 0 {
        let columns = statement.column_names().map(String::from).collect();
        *result = ScriptResult { columns, changes: result.changes, ..ScriptResult::default() };
    }
    let (mut rows, mut count) = (statement.raw_query(), 0);
    while let Some(row) = rows.next()? {
        if count == limit {
            result.is_cut = true;
            if is_read_only {
                break;
            }
            continue;
        }
        result.rows.extend((count > 0).then_some(b','));
        let cells = Vec::from_iter((0..column_count).map(|index| Cell(row.get_ref_unwrap(index))));
        serde_json::to_writer(&mut result.rows, &cells).expect("values are JSON");
        count += 1;
    }
    Ok(())
}

pub(super) fn ok(value: &impl Serialize) -> String {
    json(&One("ok", value))
}

/// Answers with an error, and undoes the request.
pub(super) fn refuse(error: &impl Serialize) -> ! {
    statemachine::refuse(&json(&One("error", error)))
}

pub(super) fn shortened(error: &Error) -> String {
    error.to_string().chars().take(ERROR_CHARS_MAX).collect()
}
