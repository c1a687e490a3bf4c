//! Keeps the query planner's statistics up to date: a table is analysed again when its size has changed fourfold.
//!
//! `pragma optimize` can't do that here: it depends on the connection's history, and expires all prepared statements. A
//! change counter would also be history that a swap loses. Instead, each request's random seed decides whether it
//! checks some tables, so the resulting state doesn't depend on swaps.

use crate::sql::{
    Result,
    call::{self, CALL},
    database::Database,
    schema::{self, quoted},
};

/// Tables with fewer rows aren't analysed: plans for a tiny table would be very bad once a request has filled it.
pub(crate) const ROWS_MIN: i64 = 100;
const GROWTH_MAX: i64 = 4;
/// A request checks for outdated statistics with probability `min(changed rows, COUNTED_MAX) / CHANGES_PER_CHECK`.
const CHANGES_PER_CHECK: u64 = 2_048;
const COUNTED_MAX: u64 = 64;
const TABLES_PER_CHECK: usize = 8;
/// SQL condition for the rows of `sqlite_stat1` whose `stat` begins with the row count of the table `?1`.
const WHOLE_TABLE: &str =
    "lower(tbl) = ?1 and ifnull(idx, '') not in (select name from pragma_index_list(?1) where partial)";

pub(crate) fn update_all(database: &Database) -> Result<()> {
    schema::ordinary_tables(&database.connection)?.iter().try_for_each(|table| update(database, table).map(drop))
}

/// Occasionally, depending on the call's seed, analyses one table with outdated statistics. Call this before committing
/// a request.
#[inline]
pub(crate) fn update_by_chance(database: &Database) -> Result<()> {
    let Some(seed_bits) =
        call::seed_bits().filter(|seed_bits| seed_bits % CHANGES_PER_CHECK < database.call_changes().min(COUNTED_MAX))
    else {
        return Ok(());
    };
    let tables = schema::ordinary_tables(&database.connection)?;
    let first = (seed_bits >> 32) as usize % tables.len().max(1);
    for table in tables[first..].iter().chain(&tables[..first]).take(TABLES_PER_CHECK) {
        // Counting rows reads all pages and costs the request's fuel. Estimate from the rowid range first, which
        // usually suffices.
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
        // With `analysis_limit`, SQLite only estimates the row count, which could look outdated at once. Store the
        // exact count.
        let correct = format!("update sqlite_stat1 set stat = ?2 || ltrim(stat, '0123456789') where {WHOLE_TABLE}");
        connection.execute(&correct, (table, rows))?;
        CALL.with(|call| call.has_changed_schema.set(true));
    }
    Ok(is_outdated)
}

fn is_outdated(database: &Database, table: &str, rows: i64) -> bool {
    let select = format!("select cast(stat as integer) from sqlite_stat1 where {WHOLE_TABLE}");
    // The query fails if the table has no statistics, or `sqlite_stat1` doesn't exist.
    let known = read_number(database, &select, [table]).unwrap_or(0);
    rows >= ROWS_MIN && rows.max(known) / GROWTH_MAX >= rows.min(known)
}

/// Runs a query for one integer. Caches the statement, as preparing it costs as much as many small requests.
fn read_number(database: &Database, select: &str, parameters: impl rusqlite::Params) -> Option<i64> {
    database.connection.prepare_cached(select).ok()?.query_row(parameters, |row| row.get(0)).ok()
}
