//! Imports staged rows into a table, in one of three ways.
//!
//! - *One request* inserts them all.
//! - *Steps* fill a [hidden table](super::hidden_table), and a last request makes all rows appear at once.
//! - *Batches* insert into the table itself. That works with triggers too, but isn't atomic.

use std::mem;

use rusqlite::{Connection, Statement};
use serde::Deserialize;
use serde_json::json;

use super::{
    Error, Result, backfills,
    database::Database,
    dependencies,
    hidden_table::{self, HiddenTable},
    import::once,
    json::parameters,
    losses::Losses,
    operator::{bind, ok, refuse, shortened},
    operator_script::Script,
    orphans::Orphans,
    pages::Pages,
    rules::Seen,
    schema::{self, quoted},
    script, statistics,
    tables::Store,
};

/// How much of the staged lines is read at a time, and at most in one step.
const BLOCK_BYTES: usize = 64 << 10;
const STEP_BYTES_MAX: usize = 2 << 20;

#[derive(Deserialize)]
pub(super) struct RowImport {
    id: String,
    bytes: u64,
    /// Statements to run before the first row.
    before: Option<String>,
    /// The statement to run for each row.
    sql: String,
    /// Whether the rows replace those of the table. The rows that refer to them stay.
    #[serde(default)]
    replace: bool,
    #[serde(default)]
    refuse_losses: bool,
    /// The size of a step or batch.
    #[serde(default)]
    rows: u32,
}

/// How far an import has come.
#[derive(Default)]
pub(super) struct ImportProgress {
    /// Where the next line begins in the staged data.
    offset: usize,
    /// The rowid of each inserted line, by which an orphan's line is found.
    rowids: Vec<i64>,
    changes: u64,
    pub(super) hidden: Option<HiddenTable>,
}

/// Inserts the lines that no step has inserted, and ends the import.
pub(super) fn finish(store: &mut Store, import: &RowImport) -> Result<String> {
    once(store, &import.id, import.bytes, |store, mut lines| {
        let (database, mut progress) = (store.database().clone(), mem::take(&mut store.staging.progress));
        if let Some(before) = &import.before {
            Script::of(before).run(&database)?;
        }
        let (connection, table) = (&*database.connection, target(&database.connection, &import.sql)?.0);
        import.replace.then(|| backfills::check_unused(connection, &table)).transpose()?;
        // Deferred keys would do for a table that refers to itself, but SQLite then scans it for each row.
        let refers_to_itself = schema::foreign_keys(connection)?.contains(&(table.clone(), table.clone()));
        let checks_at_end = import.replace || refers_to_itself || progress.hidden.is_some();
        let mut orphans = checks_at_end.then(|| database.suspend_foreign_keys()).transpose()?;
        database.begin()?;
        match progress.hidden.take() {
            Some(_) if progress.offset < lines.len() => return Err(Error::new("the import needs further steps")),
            Some(hidden) => {
                orphans.iter_mut().try_for_each(|orphans| orphans.touch(connection, &table))?;
                hidden.take_place(&database).unwrap_or_else(|why| refuse_steps(&why));
            }
            None => progress.insert_all(&database, import, &mut lines, orphans.as_mut())?,
        }
        if let Some(orphan) = orphans.map(|orphans| orphans.find_new(connection)).transpose()?.flatten() {
            let is_own = |rowid: &i64| orphan.table == table && Some(*rowid) == orphan.rowid;
            if let Some(line) = progress.rowids.iter().position(is_own) {
                refuse_row(line, &orphan.into());
            }
            let advice = "add the missing row, or first delete what refers to it";
            return Err(Error::new(format!("{}: {advice}", Error::from(orphan))));
        }
        statistics::update_all(&database)?;
        Ok(ok(&json!({ "changes": progress.changes })))
    })
}

/// Inserts the next lines: into the table itself if this is a batch, and otherwise into the hidden table.
pub(super) fn step(store: &mut Store, import: &RowImport, is_batch: bool) -> Result<String> {
    let database = store.database().clone();
    let (connection, (lines, progress)) = (&*database.connection, store.staging.open(&import.id, import.bytes)?);
    let (table, seen) = target(connection, &import.sql)?;
    database.begin()?;
    if is_batch {
        dependencies::announce_anything();
        let mut losses = Losses::new(import.refuse_losses);
        let insert = || progress.insert(&database, (&import.sql, &table), lines, Some(import.rows));
        losses.during(connection, (&import.sql, &seen), insert)?;
        losses.check(connection)?;
    } else if progress.prepare_step(&database, import, (&table, &seen)).unwrap_or_else(|why| refuse_steps(&why)) {
        let name = script::tokens(&import.sql).nth(2).map_or(0, |(at, name)| at + name.len());
        let sql = format!("insert into {} {}", hidden_table::NAME, &import.sql[name..]);
        progress.insert(&database, (&sql, &table), lines, Some(import.rows))?;
    }
    Ok(ok(&json!({ "rows": progress.rowids.len() })))
}

impl ImportProgress {
    /// Creates the hidden table, or lets it follow the real one. Returns whether it is ready for imported rows.
    fn prepare_step(&mut self, database: &Database, import: &RowImport, (table, seen): (&str, &Seen)) -> Result<bool> {
        if let Some(hidden) = &mut self.hidden {
            return hidden.follow(&database.connection, import.rows);
        }
        if seen.has_trigger || import.replace && target(&database.connection, &delete_all(table))?.1.has_trigger {
            return Err(Error::new("the table has triggers"));
        }
        self.hidden = Some(HiddenTable::create(database, table, &import.sql, import.replace)?);
        Ok(false)
    }

    fn insert_all(
        &mut self,
        database: &Database,
        import: &RowImport,
        lines: &mut Pages,
        orphans: Option<&mut Orphans>,
    ) -> Result<()> {
        let (connection, mut losses) = (&*database.connection, Losses::new(import.refuse_losses));
        let table = target(connection, &import.sql)?.0;
        let delete = import.replace.then(|| delete_all(&table));
        let prepare = || delete.iter().chain([&import.sql]).try_for_each(|sql| connection.prepare(sql).map(drop));
        let (prepared, seen) = Seen::during(prepare);
        prepared?;
        orphans.into_iter().try_for_each(|orphans| orphans.expect(connection, &import.sql, &seen))?;
        losses.during(connection, (&import.sql, &seen), || {
            delete.iter().try_for_each(|delete| connection.execute_batch(delete))?;
            self.insert(database, (&import.sql, &table), lines, None)
        })?;
        losses.check(connection)
    }

    /// Runs `sql` for the next `rows` lines, or for all. Frees the memory of these lines.
    fn insert(
        &mut self,
        database: &Database,
        (sql, table): (&str, &str),
        lines: &mut Pages,
        rows: Option<u32>,
    ) -> Result<()> {
        let (mut statement, mut block) = (database.connection.prepare(sql)?, vec![0; BLOCK_BYTES]);
        let end = rows.map(|rows| (self.rowids.len() + rows.max(1) as usize, self.offset + STEP_BYTES_MAX));
        while self.offset < lines.len() {
            lines.free_before(self.offset);
            let len = lines.read(self.offset, &mut block);
            let last_end = || block.iter().rposition(|byte| *byte == b'\n').map(|at| at + 1);
            let Some(whole) = (self.offset + len == lines.len()).then_some(len).or_else(last_end) else {
                block.resize(2 * len, 0);
                continue;
            };
            for line in block[..whole].split_inclusive(|byte| *byte == b'\n') {
                if end.is_some_and(|(rows, offset)| self.rowids.len() >= rows || self.offset >= offset) {
                    return Ok(());
                }
                self.changes += database.count_changes(|| insert_row(&mut statement, line)).unwrap_or_else(|error| {
                    if let Some(Err(why)) = self.hidden.as_ref().map(|hidden| hidden.check_copy(&database.connection)) {
                        refuse_steps(&why); // The row may only collide with one that is gone.
                    }
                    refuse_row(self.rowids.len(), &Error::new(error.to_string().replace(hidden_table::NAME, table)))
                });
                self.rowids.push(database.connection.last_insert_rowid());
                self.offset += line.len();
            }
        }
        Ok(())
    }
}

/// Returns the table that a statement names, and all that it does.
fn target(connection: &Connection, sql: &str) -> Result<(String, Seen)> {
    let (prepared, seen) = Seen::during(|| connection.prepare(sql));
    Ok((prepared.map(|_| seen.target.clone().unwrap_or_default())?, seen))
}

fn delete_all(table: &str) -> String {
    format!("delete from {}", quoted(table))
}

fn insert_row(statement: &mut Statement<'_>, line: &[u8]) -> Result<()> {
    let values = serde_json::from_slice(line).map_err(|error| Error::new(error.to_string()))?;
    bind(statement, &parameters(values)?)?;
    let mut rows = statement.raw_query();
    while rows.next()?.is_some() {}
    Ok(())
}

fn refuse_row(earlier_rows: usize, error: &Error) -> ! {
    refuse(&json!({ "row": earlier_rows + 1, "message": shortened(error) }))
}

fn refuse_steps(why: &Error) -> ! {
    refuse(&json!({ "needs_one_request": shortened(why) }))
}
