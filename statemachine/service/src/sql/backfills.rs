//! The statements of migrations that run [in steps](super::steps) after their swap.
//!
//! They wait in the table `rsm_backfills`, which exists only meanwhile. So they outlast failovers and swaps. The swap
//! makes the first steps, which is enough for small tables, and the operator's tool asks for the others. After a
//! rollback, the statements of the withdrawn migrations rest.

use rusqlite::Connection;

use super::{
    Error, Migration, Result,
    database::Database,
    losses::Losses,
    rules::Seen,
    schema,
    steps::{Progress, Stepped},
};

/// How many steps a swap makes for its last migration, besides the last step of each statement.
pub(super) const STEPS_IN_SWAP: usize = 2;
const STEP_ROWS: u32 = 2_000;

/// Adds a statement, which is at `place` in the migrations. Returns what it will do.
pub(super) fn add(database: &Database, place: &str, sql: &str) -> Result<Seen> {
    let seen = Stepped::new(&database.connection, sql)?.seen;
    database
        .execute_own("create table if not exists rsm_backfills (id integer primary key, place, sql, target, after)")?;
    database
        .connection
        .execute("insert into rsm_backfills (place, sql, target) values (?, ?, ?)", (place, sql, &seen.target))?;
    Ok(seen)
}

/// Returns the places of the unfinished statements of the `own` migrations.
pub(super) fn unfinished(connection: &Connection, own: &[Migration]) -> Result<Vec<String>> {
    let is_own = |place: &String| own.iter().any(|migration| place.starts_with(&migration.name));
    Ok(places(connection, None)?.into_iter().filter(is_own).collect())
}

/// Fails if a statement has begun on `table`, whose rows are about to get other rowids.
pub(super) fn check_none_begun(connection: &Connection, table: &str) -> Result<()> {
    let Some(place) = places(connection, Some(table))?.pop() else { return Ok(()) };
    let advice = "finish it by `replicator sql --write --resume`, or delete it from rsm_backfills";
    Err(Error::new(format!("{place} is still changing {table}: {advice}")))
}

/// Returns the places of all statements, or of those that have begun on a table.
fn places(connection: &Connection, table: Option<&str>) -> Result<Vec<String>> {
    let select = "select place from rsm_backfills where ?1 is null or target = ?1 and after not null order by id";
    if connection.prepare(select).is_ok() { schema::texts(connection, select, [table]) } else { Ok(Vec::new()) }
}

/// Makes a step of the first unfinished statement, if there is one.
pub(super) fn step(database: &Database, own: &[Migration], rows: u32, losses: Losses) -> Result<Progress> {
    let connection = &*database.connection;
    let Some(place) = unfinished(connection, own)?.into_iter().next() else { return Ok(Progress::default()) };
    let first = "select id, sql, after from rsm_backfills where place = ? order by id";
    let (id, sql, after): (i64, String, Option<String>) =
        connection.query_row(first, [&place], |row| row.try_into())?;
    let step = || Stepped::new(connection, &sql)?.step(database, &[], (after.as_deref(), rows), losses);
    let advice = format!("mend the data. Once it is active, `delete from rsm_backfills where id = {id}` gives it up");
    let progress = step().map_err(|error| Error::new(format!("{place}: {error}: {advice}")))?;
    match &progress.after {
        Some(after) => connection.execute("update rsm_backfills set after = ? where id = ?", (after, id)),
        None if places(connection, None)?.len() > 1 => {
            connection.execute("delete from rsm_backfills where id = ?", [id])
        }
        None => connection.execute("drop table rsm_backfills", []),
    }?;
    Ok(progress)
}

/// Makes up to `steps` steps between two migrations. They have foreign keys, like the steps after the swap.
pub(super) fn advance(database: &Database, own: &[Migration], mut steps: usize) -> Result<()> {
    while steps > 0 && !unfinished(&database.connection, own)?.is_empty() {
        database.execute_own("pragma foreign_keys = on")?;
        steps -= usize::from(step(database, own, STEP_ROWS, Losses::default())?.after.is_some());
        database.commit()?;
    }
    Ok(())
}
