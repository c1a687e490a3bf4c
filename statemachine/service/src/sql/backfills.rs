//! The statements of migrations that run [in steps](super::steps) after their swap.
//!
//! They wait in the table `rsm_backfills`, which exists only meanwhile. So they outlast failovers and swaps. The swap
//! makes the first steps, which is enough for small tables, and the operator's tool asks for the others.

use rusqlite::Connection;

use super::{
    Error, Result,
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
    database.execute_own("create table if not exists rsm_backfills (id integer primary key, place, sql, after)")?;
    database.connection.execute("insert into rsm_backfills (place, sql) values (?, ?)", [place, sql])?;
    Ok(seen)
}

/// Returns the places of the statements that haven't finished.
pub(super) fn unfinished(connection: &Connection) -> Result<Vec<String>> {
    match connection.prepare("select 1 from rsm_backfills") {
        Ok(_) => schema::texts(connection, "select place from rsm_backfills order by id", []),
        Err(_) => Ok(Vec::new()),
    }
}

/// Makes a step of the first unfinished statement, if there is one.
pub(super) fn step(database: &Database, rows: u32, losses: Losses) -> Result<Progress> {
    let connection = &*database.connection;
    let places = unfinished(connection)?;
    let Some(place) = places.first() else { return Ok(Progress::default()) };
    let first = "select id, sql, after from rsm_backfills order by id";
    let (id, sql, after): (i64, String, Option<String>) = connection.query_row(first, [], |row| row.try_into())?;
    let step = || Stepped::new(connection, &sql)?.step(database, &[], (after.as_deref(), rows), losses);
    let advice = format!("mend the data, or give the statement up by `delete from rsm_backfills where id = {id}`");
    let progress = step().map_err(|error| Error::new(format!("{place}: {error}: {advice}")))?;
    match &progress.after {
        Some(after) => connection.execute("update rsm_backfills set after = ? where id = ?", (after, id)),
        None if places.len() > 1 => connection.execute("delete from rsm_backfills where id = ?", [id]),
        None => connection.execute("drop table rsm_backfills", []),
    }?;
    Ok(progress)
}

/// Makes up to `steps` steps between two migrations. They have foreign keys, like the steps after the swap.
pub(super) fn advance(database: &Database, mut steps: usize) -> Result<()> {
    while steps > 0 && !unfinished(&database.connection)?.is_empty() {
        database.execute_own("pragma foreign_keys = on")?;
        steps -= usize::from(step(database, STEP_ROWS, Losses::default())?.after.is_some());
        database.commit()?;
    }
    Ok(())
}
