//! Keeps the query planner's statistics up to date: a table is analysed again when its size has changed fourfold.
//!
//! `pragma optimize` can't do that here: it depends on the connection's history, and expires all prepared statements.
//! For the same reason, nothing counts the changes. The seed of a request decides whether it looks at some tables, so a
//! swap changes no later state.

use super::{
    Result,
    call::{self, CALL},
    database::Database,
    schema::{self, quoted},
};

/// A smaller table isn't analysed. Plans for it would be very bad after one request has filled it.
pub(super) const ROWS_MIN: i64 = 100;
const GROWTH_MAX: i64 = 4;
/// One of this many changed rows makes its request look at tables. At most `COUNTED_MAX` rows of a request count.
const CHANGES_PER_LOOK: u64 = 2_048;
const COUNTED_MAX: u64 = 64;
const TABLES_PER_LOOK: usize = 8;
/// The rows of `sqlite_stat1` that begin with the size of the table `?1`.
const WHOLE_TABLE: &str =
    "lower(tbl) = ?1 and ifnull(idx, '') not in (select name from pragma_index_list(?1) where partial)";

pub(super) fn update_all(database: &Database) -> Result<()> {
    schema::ordinary_tables(&database.connection)?.iter().try_for_each(|table| update(database, table).map(drop))
}

/// Now and then, analyses one outdated table. Call this before a request is committed.
#[inline]
pub(super) fn update_by_chance(database: &Database) -> Result<()> {
    let Some(lot) = call::lot().filter(|lot| lot % CHANGES_PER_LOOK < database.call_changes().min(COUNTED_MAX)) else {
        return Ok(());
    };
    let tables = schema::ordinary_tables(&database.connection)?;
    let first = (lot >> 32) as usize % tables.len().max(1);
    for table in tables[first..].iter().chain(&tables[..first]).take(TABLES_PER_LOOK) {
        // Counting reads all pages, with the request's fuel. The range of the rowids mostly shows that it isn't needed.
        let span = format!("select (select max(_rowid_) from {0}) - (select min(_rowid_) from {0}) + 1", quoted(table));
        let span = read_number(database, &span, []);
        if span.is_none_or(|span| is_outdated(database, table, span)) && update(database, table)? {
            break;
        }
    }
    Ok(())
}

/// Analyses a table if its statistics are outdated, and returns whether they were.
fn update(database: &Database, table: &str) -> Result<bool> {
    let (connection, rows) = (&*database.connection, schema::count_rows(&database.connection, table)?);
    let is_outdated = is_outdated(database, table, rows);
    if is_outdated {
        database.execute_own(&format!("pragma analysis_limit = 1000; analyze main.{}", quoted(table)))?;
        // With a limit, SQLite only estimates the size, which could look outdated at once.
        let correct = format!("update sqlite_stat1 set stat = ?2 || ltrim(stat, '0123456789') where {WHOLE_TABLE}");
        connection.execute(&correct, (table, rows))?;
        CALL.with(|call| call.has_changed_schema.set(true));
    }
    Ok(is_outdated)
}

fn is_outdated(database: &Database, table: &str, rows: i64) -> bool {
    let select = format!("select cast(stat as integer) from sqlite_stat1 where {WHOLE_TABLE}");
    // This fails if the table has no statistics, or none has.
    let known = read_number(database, &select, [table]).unwrap_or(0);
    rows >= ROWS_MIN && rows.max(known) / GROWTH_MAX >= rows.min(known)
}

/// Preparing a statement takes as long as many small requests, so it is kept for the next look.
fn read_number(database: &Database, select: &str, parameters: impl rusqlite::Params) -> Option<i64> {
    database.connection.prepare_cached(select).ok()?.query_row(parameters, |row| row.get(0)).ok()
}
