//! Imports staged rows into tables, in one of three ways.
//!
//! - *One request* inserts them all. Only this way takes several files, and dumps.
//! - *Steps* fill a [hidden table](super::hidden_table), and a last request makes all rows appear at once.
//! - *Batches* insert into the table itself. That works with triggers too, but isn't atomic.

use std::{collections::BTreeSet, mem};

use rusqlite::{Connection, types::Value};
use serde::Deserialize;
use serde_json::json;

use super::{
    hidden_table::{self, HiddenTable},
    once,
    row_dump::{self, WrittenTables},
};
use crate::sql::{
    Error, ErrorKind, Result,
    database::Database,
    json::parameters,
    migrations::{
        backfills,
        orphans::{self, Orphan},
    },
    operator::{bind, ok, refuse, shortened},
    operator_script::Script,
    schema::quoted,
    statements::{
        rules::Seen,
        runner::{Prepared, Runner, run_to_end},
        script, statistics,
    },
    storage::pages::Pages,
    tables::Store,
};

/// Bytes of staged data read at a time. `STEP_BYTES_MAX` limits the bytes per step.
const BLOCK_BYTES: usize = 64 << 10;
const STEP_BYTES_MAX: usize = 2 << 20;
/// Sentinel rowid for a line of a dump on which no `insert` begins.
const NO_ROWID: i64 = i64::MIN;

#[derive(Deserialize)]
pub(crate) struct RowImport {
    id: String,
    bytes: u64,
    /// Statements to run before the first row.
    before: Option<String>,
    /// The statement to run for each row.
    #[serde(default)]
    sql: String,
    /// The files that make up the staged data. If any are given, `sql` is ignored.
    #[serde(default)]
    files: Vec<StagedFile>,
    /// Whether the imported rows replace the table's rows. Rows of other tables that refer to the table stay.
    #[serde(default)]
    replace: bool,
    #[serde(default)]
    refuse_losses: bool,
    /// Maximum number of rows in a step or batch.
    #[serde(default)]
    rows: u32,
}

#[derive(Deserialize)]
struct StagedFile {
    /// The statement to run for each line. None for a dump, which consists of SQL statements.
    sql: Option<String>,
    /// The offset after the file's last line feed.
    end: usize,
}

/// The progress of a row import across its requests.
#[derive(Default)]
pub(crate) struct ImportProgress {
    /// Where the next line begins in the staged data.
    offset: usize,
    /// The rowid inserted for each line, to map a foreign key violation back to its line.
    rowids: Vec<i64>,
    /// Each table that has received rows, with the index in `rowids` of its first row.
    tables: Vec<(String, usize)>,
    changes: u64,
    pub(crate) hidden: Option<HiddenTable>,
}

/// Completes the import: swaps in the hidden staging table, or else inserts all remaining lines. Then checks foreign
/// keys.
pub(crate) fn finish(store: &mut Store, import: &RowImport) -> Result<String> {
    once(store, &import.id, import.bytes, |store, mut lines| {
        let (database, mut progress) = (store.database().clone(), mem::take(&mut store.staging.progress));
        if let Some(before) = &import.before {
            Script::of(before).run(&database)?;
        }
        let (connection, only) =
            (&*database.connection, [StagedFile { sql: Some(import.sql.clone()), end: lines.len() }]);
        let files = if import.files.is_empty() { &only[..] } else { &import.files };
        let inserts = files.iter().filter_map(|file| file.sql.as_ref());
        let tables = inserts.map(|sql| Ok(target(connection, sql)?.0)).collect::<Result<Vec<_>>>()?;
        let replaced = if import.replace { &tables[..] } else { &[] };
        replaced.iter().try_for_each(|table| backfills::check_unused(connection, table))?;
        // The final foreign key check scans whole tables, so skip it if SQLite can check each row on insertion.
        let is_plain = import.files.is_empty() && !import.replace && progress.hidden.is_none();
        let checks_at_end = !is_plain || may_precede_parents(connection, &tables[0])?;
        let orphans = checks_at_end.then(|| database.suspend_foreign_keys()).transpose()?;
        let mut runner = Runner::new(&database, orphans, import.refuse_losses);
        database.begin()?;
        match progress.hidden.take() {
            Some(_) if progress.offset < lines.len() => return Err(Error::new("the import needs further steps")),
            Some(hidden) => {
                runner
                    .orphans
                    .iter_mut()
                    .zip(&tables)
                    .try_for_each(|(orphans, table)| orphans.touch(connection, table))?;
                hidden.take_place(&database).unwrap_or_else(|why| refuse_steps(&why));
            }
            None => progress.insert_all(&mut runner, files, replaced, &mut lines)?,
        }
        if let Some(orphan) = runner.find_orphan()? {
            if let Some(line) = progress.find_line(&orphan) {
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
pub(crate) fn step(store: &mut Store, import: &RowImport, is_batch: bool) -> Result<String> {
    let database = store.database().clone();
    let (connection, (lines, progress)) = (&*database.connection, store.staging.open(&import.id, import.bytes)?);
    let (table, seen) = target(connection, &import.sql)?;
    let (end, rows) = (progress.offset + STEP_BYTES_MAX, import.rows.max(1));
    database.begin()?;
    if is_batch {
        let mut runner = Runner::new(&database, None, import.refuse_losses);
        runner.watch((&import.sql, &seen), || progress.insert(&database, (&import.sql, &table), lines, (end, rows)))?;
        runner.losses.check(connection)?;
    } else if progress.prepare_step(&database, import, (&table, &seen)).unwrap_or_else(|why| refuse_steps(&why)) {
        let name = script::tokens(&import.sql).nth(2).map_or(0, |(at, name)| at + name.len());
        let sql = format!("insert into {} {}", hidden_table::NAME, &import.sql[name..]);
        progress.insert(&database, (&sql, &table), lines, (end, rows))?;
    }
    Ok(ok(&json!({ "rows": progress.rowids.len() })))
}

impl ImportProgress {
    /// Creates the hidden staging table, or syncs it with the target table. Returns whether it is ready for imported
    /// rows.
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
        runner: &mut Runner<'_>,
        files: &[StagedFile],
        replaced: &[String],
        lines: &mut Pages,
    ) -> Result<()> {
        let (database, connection) = (runner.database, &*runner.database.connection);
        // Triggers may restore rows that they have removed, so losses are measured across a table's deletion and
        // insertion together.
        let (mut full, mut written) = (BTreeSet::from_iter(replaced), WrittenTables::default());
        for StagedFile { sql, end } in files {
            let Some(sql) = sql else {
                self.run_dump(runner, &mut written, lines, *end)?;
                continue;
            };
            let table = target(connection, sql)?.0;
            let delete = full.remove(&table).then(|| delete_all(&table));
            let (prepared, seen) =
                Seen::during(|| delete.iter().chain([sql]).try_for_each(|sql| connection.prepare(sql).map(drop)));
            prepared?;
            runner.watch((sql, &seen), || {
                let mut insert = || {
                    let deleted = delete.as_ref().map_or(Ok(0), |delete| connection.execute(delete, []))?;
                    let earlier = self.changes;
                    self.insert(database, (sql, &table), lines, (*end, u32::MAX))?;
                    Ok(deleted as u64 + self.changes - earlier)
                };
                // A single file is assumed to hold new rows, which triggers may act on as in an ordinary request.
                if files.len() == 1 { insert() } else { written.during(connection, &seen, insert) }.map(drop)
            })?;
        }
        runner.losses.check(connection)
    }

    /// Runs the SQL dump in `lines` up to the offset `end`. The dump may only add rows.
    fn run_dump(
        &mut self,
        runner: &mut Runner<'_>,
        written: &mut WrittenTables,
        lines: &mut Pages,
        end: usize,
    ) -> Result<()> {
        let mut text = vec![0; end.min(lines.len()).saturating_sub(self.offset)];
        self.offset += lines.read(self.offset, &mut text);
        lines.free_before(self.offset);
        let dump = String::from_utf8(text).map_err(|error| Error::new(error.to_string()))?;
        let text = row_dump::adapt(&runner.database.connection, &dump)?;
        drop(dump);
        let (database, earlier) = (runner.database, self.rowids.len());
        self.rowids.resize(earlier + text.lines().count(), NO_ROWID);
        let ran = runner.run(&text, &mut |Prepared { mut statement, sql, seen, line }| {
            bind(&mut statement, &[])?;
            let insert = || database.count_changes(|| run_to_end(&mut statement));
            let changes = written.during(&database.connection, seen, insert)?;
            let table = seen.target.as_ref().filter(|_| changes > 0);
            let changes_old_rows =
                table.is_some_and(|table| !seen.inserted.contains(table) || row_dump::overwrites(sql, seen));
            if changes_old_rows || script::begins_with(sql, &["create", "alter", "drop"]) {
                return Err(Error::new("a dump without a schema may only add rows: use `replicator sql --write`"));
            }
            if let Some(table) = table {
                self.note_table(table, earlier + line - 1);
                self.rowids[earlier + line - 1] = database.connection.last_insert_rowid();
                self.changes += changes;
            }
            Ok(())
        });
        ran.unwrap_or_else(|(line, error)| refuse_row(earlier + line - 1, &error));
        runner.check_committed().unwrap_or_else(|error| refuse_row(self.rowids.len() - 1, &error));
        row_dump::merge_counters(&database.connection)?;
        database.set_foreign_keys(false)
    }

    fn note_table(&mut self, table: &str, line: usize) {
        if self.tables.last().is_none_or(|(last, _)| last != table) {
            self.tables.push((table.to_owned(), line));
        }
    }

    /// Returns the index of the line whose row is the foreign key violation `orphan`.
    fn find_line(&self, orphan: &Orphan) -> Option<usize> {
        let table_at = |line| self.tables.iter().rfind(|(_, first)| *first <= line).map(|(table, _)| table);
        (0..self.rowids.len())
            .find(|&line| Some(self.rowids[line]) == orphan.rowid && table_at(line) == Some(&orphan.table))
    }

    /// Runs `sql` for up to `rows` lines that begin before the offset `end`. Frees the memory of these lines.
    fn insert(
        &mut self,
        database: &Database,
        (sql, table): (&str, &str),
        lines: &mut Pages,
        (end, rows): (usize, u32),
    ) -> Result<()> {
        let (mut statement, mut block) = (database.connection.prepare(sql)?, vec![0; BLOCK_BYTES]);
        let earlier = self.rowids.len();
        self.note_table(table, earlier);
        while self.offset < lines.len() {
            lines.free_before(self.offset);
            let len = lines.read(self.offset, &mut block);
            let last_end = || block.iter().rposition(|byte| *byte == b'\n').map(|at| at + 1);
            let Some(whole) = (self.offset + len == lines.len()).then_some(len).or_else(last_end) else {
                block.resize(2 * len, 0);
                continue;
            };
            for line in block[..whole].split_inclusive(|byte| *byte == b'\n') {
                if self.rowids.len() - earlier >= rows as usize || self.offset >= end {
                    return Ok(());
                }
                let insert = || bind(&mut statement, &values(line)?).and_then(|()| run_to_end(&mut statement));
                self.changes += database.count_changes(insert).unwrap_or_else(|mut error| {
                    if error.kind() == ErrorKind::ForeignKey {
                        let orphan = values(line).and_then(|values| orphans::explain(database, (sql, table), &values));
                        error = orphan.map_or(error, Error::from);
                    }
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

/// Returns the target table of `sql`, and all its table accesses.
fn target(connection: &Connection, sql: &str) -> Result<(String, Seen)> {
    let (prepared, seen) = Seen::during(|| connection.prepare(sql));
    Ok((prepared.map(|_| seen.target.clone().unwrap_or_default())?, seen))
}

fn delete_all(table: &str) -> String {
    format!("delete from {}", quoted(table))
}

/// Whether `table` has self-referencing or deferred foreign keys. With SQLite's own checks, each row would cause a
/// table scan, or the error would name no line.
fn may_precede_parents(connection: &Connection, table: &str) -> Result<bool> {
    let select = r#"select 1 from sqlite_schema, pragma_foreign_key_list(?1)
        where lower(name) = ?1 and (lower("table") = ?1 or sql like '%initially%deferred%')"#;
    Ok(connection.prepare(select)?.exists([table])?)
}

fn values(line: &[u8]) -> Result<Vec<Value>> {
    parameters(serde_json::from_slice(line).map_err(|error| Error::new(error.to_string()))?)
}

fn refuse_row(earlier_rows: usize, error: &Error) -> ! {
    refuse(&json!({ "row": earlier_rows + 1, "message": shortened(error) }))
}

fn refuse_steps(why: &Error) -> ! {
    refuse(&json!({ "needs_one_request": shortened(why) }))
}
