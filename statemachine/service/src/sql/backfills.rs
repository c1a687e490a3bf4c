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
    migration_text::MigrationText,
    rules::Seen,
    schema, script,
    steps::{Progress, Stepped},
};

/// How many steps a swap makes for its last migration, besides the last step of each statement.
pub(super) const STEPS_IN_SWAP: usize = 2;
const STEP_ROWS: u32 = 2_000;

/// A row of `rsm_backfills`.
pub(super) struct Backfill {
    id: i64,
    /// The number of its migration.
    number: i64,
    pub(super) place: String,
    sql: String,
    target: String,
    /// [`Progress::after`], or None while earlier statements may still add rows that this one must visit.
    after: Option<String>,
}

/// Adds a statement, which is at `place` in the migration with this `number`. Returns what it will do.
pub(super) fn add(database: &Database, number: u64, place: &str, sql: &str) -> Result<Seen> {
    let connection = &*database.connection;
    let stepped = Stepped::new(connection, sql)?;
    let target = stepped.seen.target.as_deref().unwrap_or_default();
    let primary = schema::primary_key(connection, target)?;
    let may_add_keys = |earlier: &Backfill| {
        let seen = earlier.seen(connection);
        seen.inserted.contains(target) || seen.updates_key(target, &primary)
    };
    let after = if all(connection)?.iter().any(may_add_keys) { None } else { Some(stepped.start(connection)?) };
    database.execute_own(
        "create table if not exists rsm_backfills (id integer primary key, number, place, sql, target, after)",
    )?;
    let row = (number as i64, place, sql, target, after);
    connection.execute("insert into rsm_backfills values (null, ?, ?, ?, ?, ?)", row)?;
    Ok(stepped.seen)
}

fn all(connection: &Connection) -> Result<Vec<Backfill>> {
    let Ok(mut select) = connection.prepare("select * from rsm_backfills order by id") else { return Ok(Vec::new()) };
    let backfill = |(id, number, place, sql, target, after)| Backfill { id, number, place, sql, target, after };
    Ok(select.query_map([], |row| row.try_into().map(backfill))?.collect::<Result<_, _>>()?)
}

impl Backfill {
    fn migration<'m>(&self, own: &'m [Migration]) -> Option<&'m Migration> {
        own.iter().find(|migration| migration.number as i64 == self.number)
    }

    fn seen(&self, connection: &Connection) -> Seen {
        Seen::during(|| connection.prepare(&self.sql)).1
    }

    fn obstacle(&self, what: &str) -> Error {
        Error::new(format!(
            "{} {what}: finish it by `replicator sql --write --resume` while its version is active, or give it up by \
             `delete from rsm_backfills where id = {}`",
            self.place, self.id
        ))
    }
}

/// Returns the unfinished statements of the `own` migrations.
pub(super) fn unfinished(connection: &Connection, own: &[Migration]) -> Result<Vec<Backfill>> {
    Ok(all(connection)?.into_iter().filter(|backfill| backfill.migration(own).is_some()).collect())
}

/// Fails if the file of an unfinished statement no longer has it.
pub(super) fn check_unedited(connection: &Connection, own: &[Migration]) -> Result<()> {
    let is_edited = |backfill: &&Backfill| {
        let text = backfill.migration(own).map(MigrationText::of);
        text.is_some_and(|text| script::statements(&text.in_steps).all(|(_, sql)| sql.trim() != backfill.sql.trim()))
    };
    all(connection)?.iter().find(is_edited).map_or(Ok(()), |it| Err(it.obstacle("is unfinished, and was edited")))
}

/// Fails if an unfinished statement changes or reads `table`, which is about to lose its rowids or values.
pub(super) fn check_unused(connection: &Connection, table: &str) -> Result<()> {
    for backfill in all(connection)? {
        let seen = backfill.seen(connection);
        if backfill.target == table || seen.written().contains(table) {
            return Err(backfill.obstacle(&format!("is still changing {table}")));
        }
        let is_named =
            script::tokens(&backfill.sql).any(|(_, word)| schema::unquoted(word).eq_ignore_ascii_case(table));
        if is_named || seen.read.contains(table) {
            return Err(backfill.obstacle(&format!("is still reading {table}")));
        }
    }
    Ok(())
}

/// Fails if `sql` drops or renames a table or a column that an unfinished statement may need.
pub(super) fn check_schema_change(connection: &Connection, sql: &str, seen: &Seen) -> Result<()> {
    if script::begins_with(sql, &["drop", "alter"]) && !script::has_word(sql, "add") {
        seen.touched().try_for_each(|table| check_unused(connection, table))?;
    }
    Ok(())
}

/// Makes a step of the first unfinished statement, if there is one.
pub(super) fn step(database: &Database, own: &[Migration], rows: u32, losses: Losses) -> Result<Progress> {
    let connection = &*database.connection;
    let Some(Backfill { id, place, sql, after, .. }) = unfinished(connection, own)?.into_iter().next() else {
        return Ok(Progress::default());
    };
    let step = || Stepped::new(connection, &sql)?.step(database, &[], (after.as_deref(), rows), losses);
    let advice = format!("mend the data. Once it is active, `delete from rsm_backfills where id = {id}` gives it up");
    let progress = step().map_err(|error| Error::new(format!("{place}: {error}: {advice}")))?;
    match &progress.after {
        Some(after) => connection.execute("update rsm_backfills set after = ? where id = ?", (after, id)),
        None if all(connection)?.len() > 1 => connection.execute("delete from rsm_backfills where id = ?", [id]),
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
