//! Decides which tables an import of a data-only SQL dump, or of several files, may fill.
//!
//! Imported rows already include the effects of the source database's triggers. For example, if a trigger counts
//! comments in `post.comments`, then importing both tables would count each comment twice. So no table may get rows
//! from the import and also be written by its triggers. The rows of virtual tables are rejected too, as a dump lacks
//! their rowids.

use std::collections::BTreeSet;

use rusqlite::Connection;

use super::bookkeeping;
use crate::sql::{
    Error, Result, schema,
    statements::{rules::Seen, script},
};

const ADVICE: &str = "Import the SQLite file itself or its full dump. Or import only the other tables, as with \
    `.dump --data-only TABLE…`";
/// The statements with which a dump resets `sqlite_sequence` before inserting its `autoincrement` counters. The import
/// skips them.
const COUNTER_RESETS: [&str; 4] = [
    "pragma writable_schema = on",
    "create table if not exists sqlite_sequence (name, seq)",
    "delete from sqlite_sequence",
    "pragma writable_schema = off",
];
/// Keeps only the higher of each table's two `autoincrement` counters: the database's and the dump's.
const MERGE_COUNTERS: &str = "delete from sqlite_sequence
    where rowid not in (select id from (select rowid as id, max(seq) from sqlite_sequence group by name))";

/// The tables that an import has written so far. *Invariant:* no table is in both sets.
#[derive(Default)]
pub(crate) struct WrittenTables {
    filled: BTreeSet<String>,
    /// The tables that triggers or foreign keys may have written.
    indirect: BTreeSet<String>,
}

impl WrittenTables {
    /// Runs a statement through `insert`, and fails if a table is now both imported into and written by a trigger or
    /// cascade. Passes on `insert`'s count of directly changed rows.
    pub(crate) fn during(
        &mut self,
        connection: &Connection,
        seen: &Seen,
        insert: impl FnOnce() -> Result<u64>,
    ) -> Result<u64> {
        self.filled.extend(seen.target.clone().filter(|table| seen.inserted.contains(table)));
        self.check()?; // Otherwise a collision with a trigger's row would hide the cause.
        let (before, changes) = (connection.total_changes(), insert()?);
        if connection.total_changes() - before > changes {
            self.indirect.extend(seen.written_indirectly.iter().cloned());
        }
        self.check().map(|()| changes)
    }

    fn check(&self) -> Result<()> {
        let Some(table) = self.filled.intersection(&self.indirect).next() else { return Ok(()) };
        Err(Error::new(format!(
            "the import fills {table}, which its triggers or cascades may write too. {ADVICE}. To let them do that, \
             import one file at a time, or run the dump with `replicator sql --write`"
        )))
    }
}

/// Rewrites `dump` for import, preserving line numbers. Omits statistics and migration history tables. Call
/// [`merge_counters`] after running the result.
pub(crate) fn adapt(connection: &Connection, dump: &str) -> Result<String> {
    let select = "select lower(name) from pragma_table_list where type in ('virtual', 'shadow')";
    let (own, refused) = (schema::names(connection)?, schema::texts(connection, select, [])?);
    let is_foreign = |it: &str| {
        it.starts_with("sqlite_stat") || it == "sqlite_sequence" || bookkeeping::is_list(it) && !own.contains(it)
    };
    let (mut adapted, mut copied) = (String::with_capacity(dump.len()), 0);
    for (start, sql) in script::statements(dump) {
        let replacement = match inserted_table(sql) {
            Some((table, _)) if refused.contains(&table) => {
                let what = "which is a virtual table or a part of one";
                return Err(Error::new(format!("the dump has rows of {table}, {what}. {ADVICE}")));
            }
            Some((table, rest)) if table == "sqlite_sequence" && has_counters(connection) => {
                // With `--preserve-rowids`, the dump names its columns, and its rowids collide with the database's.
                let Some((columns, values)) = rest.split_once(") VALUES") else { continue };
                format!("with dumped {columns}) as (values {values}) insert into {table} select name, seq from dumped")
            }
            Some((table, _)) if is_foreign(&table) => sql.matches('\n').collect(),
            None if COUNTER_RESETS.iter().any(|reset| script::are_alike(sql, reset)) => sql.matches('\n').collect(),
            _ => continue,
        };
        adapted.extend([&dump[copied..start], &replacement]);
        copied = start + sql.len();
    }
    Ok(adapted + &dump[copied..])
}

pub(crate) fn merge_counters(connection: &Connection) -> Result<()> {
    if has_counters(connection) { Ok(connection.execute_batch(MERGE_COUNTERS)?) } else { Ok(()) }
}

fn has_counters(connection: &Connection) -> bool {
    connection.prepare("select 1 from sqlite_sequence").is_ok()
}

/// Returns the table of an `insert into` in lower case, and the rest of the statement.
fn inserted_table(sql: &str) -> Option<(String, &str)> {
    let mut tokens = script::tokens(sql);
    let ((_, verb), (_, into), (at, name)) = (tokens.next()?, tokens.next()?, tokens.next()?);
    (verb.eq_ignore_ascii_case("insert") && into.eq_ignore_ascii_case("into"))
        .then(|| (schema::unquoted(name).to_ascii_lowercase(), &sql[at + name.len()..]))
}

/// Whether a statement overwrites conflicting rows, by `replace` or an upsert.
pub(crate) fn overwrites(sql: &str, seen: &Seen) -> bool {
    let mut verbs = script::outer_tokens(sql).take_while(|(_, word)| !word.eq_ignore_ascii_case("into"));
    verbs.any(|(_, word)| word.eq_ignore_ascii_case("replace"))
        || !seen.updated.is_empty() && script::has_word(sql, "update")
}
