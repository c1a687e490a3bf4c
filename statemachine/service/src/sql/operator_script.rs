//! Runs an operator's statements.
//!
//! In a request, they have the same privileges as a migration. `pragma foreign_keys` applies to the statements after
//! it, and a script that turns foreign keys off is checked for [`Orphans`] at its end.

use rusqlite::{Statement, types::Value};
use serde::Deserialize;
use serde_json::Value as Json;

use super::{
    Result,
    call::{self, CALL},
    database::Database,
    json::{Cell, parameters},
    migrations::orphans::Orphans,
    operator::bind,
    statements::{
        prepared::check_parameter_count,
        runner::{Prepared, Runner, foreign_keys_setting},
        script, statistics,
    },
};
use crate::context::json;

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Script {
    sql: String,
    /// The parameters of all statements, in order. Each statement consumes as many as it has placeholders.
    parameters: Option<Vec<Json>>,
    /// Maximum number of rows in the response.
    limit: Option<u64>,
    #[serde(default)]
    refuse_losses: bool,
}

/// The result of a script's last statement that has columns, and the changes of all its statements.
#[derive(Default)]
struct ScriptResult {
    columns: Vec<String>,
    /// The rows as JSON arrays, separated by commas.
    rows: Vec<u8>,
    is_cut: bool,
    changes: u64,
}

impl Script {
    pub(super) fn of(sql: &str) -> Self {
        Self { sql: sql.to_owned(), ..Self::default() }
    }

    /// Runs the statements, and returns the JSON response.
    pub(super) fn run(mut self, database: &Database) -> Result<String> {
        let values = parameters(self.parameters.take().unwrap_or_default())?;
        let ScriptResult { columns, rows, is_cut, changes } = match call::is_query() {
            true => self.run_each(&mut Runner::new(database, None, false), &values)?,
            false => self.write(database, &values)?,
        };
        let (columns, rows) = (json(&columns), String::from_utf8(rows).expect("JSON is UTF-8"));
        Ok(format!(r#"{{"ok":{{"columns":{columns},"rows":[{rows}],"changes":{changes},"is_cut":{is_cut}}}}}"#))
    }

    fn write(&self, database: &Database, values: &[Value]) -> Result<ScriptResult> {
        let pragmas =
            || script::statements(&self.sql).map(|(_, sql)| sql).filter(|sql| script::begins_with(sql, &["pragma"]));
        // Turning `defer_foreign_keys` off makes SQLite forget the violations so far.
        let evades_keys = |sql| foreign_keys_setting(sql) == Some(false) || script::has_word(sql, "defer_foreign_keys");
        let orphans = pragmas().any(evades_keys).then(|| Orphans::new(&database.connection)).transpose()?;
        database.begin()?;
        let mut runner = Runner::new(database, orphans, self.refuse_losses);
        let result = self.run_each(&mut runner, values)?;
        runner.losses.check(&database.connection)?;
        if let Some(orphan) = runner.find_orphan()? {
            return Err(orphan.into());
        }
        if result.changes >= statistics::ROWS_MIN as u64 || pragmas().any(|sql| script::has_word(sql, "optimize")) {
            statistics::update_all(database)?;
        }
        Ok(result)
    }

    fn run_each(&self, runner: &mut Runner<'_>, values: &[Value]) -> Result<ScriptResult> {
        let (mut result, mut used) = (ScriptResult::default(), 0);
        let (database, limit) = (runner.database, self.limit.unwrap_or(u64::MAX));
        let ran = runner.run(&self.sql, &mut |Prepared { mut statement, .. }| {
            let is_explain = statement.is_explain() != 0;
            if !is_explain && (!statement.readonly() || CALL.with(|call| call.has_changed_schema.get())) {
                database.begin()?;
            }
            let end = used + statement.parameter_count();
            check_parameter_count(end, end.min(values.len()))?;
            bind(&mut statement, &values[used..end])?;
            used = end;
            result.changes += database.count_changes(|| read_rows(&mut statement, limit, &mut result))?;
            Ok(())
        });
        ran.map_err(|(_, error)| error)?;
        check_parameter_count(used, values.len())?;
        runner.check_committed().map(|()| result)
    }
}

/// Runs a statement. If it returns columns, its first `limit` rows replace the rows in `result`.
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
