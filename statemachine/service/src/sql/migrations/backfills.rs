//! Tracks *backfills*: statements of migrations or operators that run [in steps](super::in_steps), one batch of rows per
//! call.
//!
//! Each unfinished statement is a row of the table `rsm_backfills`, with its remaining key range. So it survives
//! failovers, swaps and an exit of the operator's CLI, and conflicting schema changes can be rejected. The table exists
//! only while it has rows.
//!
//! A swap runs the first steps of its migrations, which suffices for small tables, and a [timer](super::backfill_timer)
//! runs the rest. For an operator's statement, the CLI sends one request per step.

use rusqlite::Connection;
use serde_json::Value as Json;

use super::{
    in_steps::{Progress, Stepped},
    losses::Losses,
    migration_text::MigrationText,
};
use crate::{
    context::json,
    sql::{
        Error, Migration, Result,
        database::Database,
        json::parameters,
        schema,
        statements::{rules::Seen, script},
    },
};

/// Number of backfill steps that a swap runs after its last migration, not counting each statement's final step.
pub(crate) const STEPS_IN_SWAP: usize = 2;
pub(crate) const STEP_ROWS: u32 = 2_000;

/// Each row has `rowid = -id`. A dump or `vacuum` of an exported file renumbers the rowids of all tables, so an import
/// can detect from this table that the rowids in `after` are stale.
const CREATE: &str = "create table if not exists rsm_backfills (id, number, place, sql, parameters, target, after)";
const INSERT: &str = "insert into rsm_backfills (rowid, id, number, place, sql, parameters, target, after)
    select -id, id, ?, ?, ?, ?, ?, ? from (select ifnull(max(id), 0) + 1 as id from rsm_backfills)";

/// An unfinished statement: a row of `rsm_backfills`.
pub(crate) struct Backfill {
    id: i64,
    /// The number of the statement's migration. None for an operator's statement.
    number: Option<i64>,
    /// The statement's label in messages: `FILE:LINE`, or its first words.
    pub(crate) place: String,
    sql: String,
    /// The values of the statement's parameters, as a JSON array.
    parameters: String,
    target: String,
    /// The remaining key range ([`Progress::after`]). None until the first step, if earlier backfills may still add
    /// rows to the table.
    after: Option<String>,
}

/// Registers the backfills of `migration`, whose number in `rsm_migrations` is `number`. Returns the table accesses of
/// each backfill.
pub(crate) fn add_all(connection: &Connection, number: u64, migration: &Migration) -> Result<Vec<Seen>> {
    let text = MigrationText::of(migration).in_steps;
    let added = script::statements(&text).map(|(start, sql)| {
        let place = format!("{}:{}", migration.name, 1 + text[..start].matches('\n').count());
        add(connection, number, &place, sql).map_err(|error| error.at(place))
    });
    added.collect()
}

fn add(connection: &Connection, number: u64, place: &str, sql: &str) -> Result<Seen> {
    let stepped = Stepped::new(connection, sql)?;
    let (target, primary) = (&stepped.table, schema::primary_key(connection, &stepped.table)?);
    let may_add_keys = |earlier: &Backfill| {
        let seen = earlier.seen(connection);
        earlier.number.is_some() && (seen.inserted.contains(target) || seen.updates_key(target, &primary))
    };
    let after = if all(connection)?.iter().any(may_add_keys) { None } else { Some(stepped.start(connection)?) };
    connection.execute_batch(CREATE)?;
    connection.execute(INSERT, (number as i64, place, sql, "[]", target, after))?;
    Ok(stepped.seen)
}

fn all(connection: &Connection) -> Result<Vec<Backfill>> {
    let Ok(mut select) = connection.prepare("select * from rsm_backfills order by id") else { return Ok(Vec::new()) };
    let backfill = |(id, number, place, sql, parameters, target, after)| Backfill {
        id,
        number,
        place,
        sql,
        parameters,
        target,
        after,
    };
    Ok(select.query_map([], |row| row.try_into().map(backfill))?.collect::<Result<_, _>>()?)
}

impl Backfill {
    /// Counts the rows that the statement has yet to visit.
    pub(crate) fn count_left(&self, connection: &Connection) -> Result<i64> {
        Stepped::new(connection, &self.sql)?.count_left(connection, self.after.as_deref())
    }

    fn seen(&self, connection: &Connection) -> Seen {
        Seen::during(|| connection.prepare(&self.sql)).1
    }

    /// Returns the error `{place} {what}`, followed by advice on how to finish or abandon this statement.
    fn obstacle(&self, what: &str) -> Error {
        let finish = match self.number {
            Some(_) => "wait for it with `replicator sql --write --resume`",
            None => "finish it by repeating its command with `--in-steps --resume`",
        };
        let Self { place, id, .. } = self;
        Error::new(format!("{place} {what}: {finish}, or give it up by `delete from rsm_backfills where id = {id}`"))
    }

    /// Runs the next step over up to `rows` rows. Then saves the remaining key range, or removes the finished
    /// statement.
    pub(crate) fn step(&self, database: &Database, rows: u32, losses: Losses) -> Result<Progress> {
        let Self { id, place, sql, after, .. } = self;
        let connection = &*database.connection;
        let values = serde_json::from_str(&self.parameters).map_err(|error| Error::new(error.to_string()))?;
        let step =
            || Stepped::new(connection, sql)?.step(database, &parameters(values)?, (after.as_deref(), rows), losses);
        let progress = step().map_err(|error| match self.number {
            None => self.obstacle(&format!("has failed: {error}. Mend the data")),
            Some(_) => {
                let delete = format!("`delete from rsm_backfills where id = {id}` gives it up");
                Error::new(format!("{place}: {error}: mend the data. Once it is active, {delete}"))
            }
        })?;
        match &progress.after {
            Some(after) => _ = connection.execute("update rsm_backfills set after = ? where id = ?", (after, id))?,
            None => remove(connection, "id", *id)?,
        }
        Ok(progress)
    }
}

/// Deletes the backfills with `column = value`, and drops `rsm_backfills` if that empties it.
pub(crate) fn remove(connection: &Connection, column: &str, value: i64) -> Result<()> {
    let delete = || connection.execute(&format!("delete from rsm_backfills where {column} = ?"), [value]);
    let count = all(connection)?.len();
    if count > 0 && delete()? == count {
        connection.execute("drop table rsm_backfills", [])?;
    }
    Ok(())
}

/// Returns the unfinished statements of migrations.
pub(crate) fn unfinished(connection: &Connection) -> Result<Vec<Backfill>> {
    Ok(all(connection)?.into_iter().filter(|backfill| backfill.number.is_some()).collect())
}

/// Returns `MIGRATION:LINE` for each unfinished statement of the migration with this `number`.
pub(crate) fn places(connection: &Connection, number: u64) -> Result<Vec<String>> {
    Ok(all(connection)?.into_iter().filter(|it| it.number == Some(number as i64)).map(|it| it.place).collect())
}

fn of_operators(connection: &Connection) -> Result<Vec<Backfill>> {
    Ok(all(connection)?.into_iter().filter(|backfill| backfill.number.is_none()).collect())
}

/// Returns a message for each unfinished statement of an operator.
pub(crate) fn describe_interrupted(connection: &Connection) -> Result<Vec<String>> {
    Ok(of_operators(connection)?.iter().map(|backfill| backfill.obstacle("is unfinished").into()).collect())
}

/// Fails if an operator's statement is unfinished, because a migration would see its partial result.
pub(crate) fn check_operators_finished(connection: &Connection) -> Result<()> {
    of_operators(connection)?
        .first()
        .map_or(Ok(()), |it| Err(it.obstacle("is unfinished in this database, so no migration can run")))
}

/// Fails if an unfinished statement was edited in, or removed from, its migration file in `own`.
pub(crate) fn check_unedited(connection: &Connection, own: &[Migration]) -> Result<()> {
    let is_edited = |backfill: &&Backfill| {
        let text = own.iter().find(|it| Some(it.number as i64) == backfill.number).map(MigrationText::of);
        text.is_some_and(|text| script::statements(&text.in_steps).all(|(_, sql)| sql.trim() != backfill.sql.trim()))
    };
    all(connection)?.iter().find(is_edited).map_or(Ok(()), |it| Err(it.obstacle("is unfinished, and was edited")))
}

/// Fails if an unfinished statement changes `table`.
fn check_unchanged(connection: &Connection, table: &str) -> Result<()> {
    let changes = |it: &&Backfill| it.target == table || it.seen(connection).written().contains(table);
    all(connection)?.iter().find(changes).map_or(Ok(()), |it| Err(it.obstacle(&format!("is still changing {table}"))))
}

/// Fails if an unfinished statement changes or reads `table`, which is about to lose its rowids or values.
pub(crate) fn check_unused(connection: &Connection, table: &str) -> Result<()> {
    check_unchanged(connection, table)?;
    let reader = all(connection)?.into_iter().find(|it| reads(&it.sql, &it.seen(connection), table));
    reader.map_or(Ok(()), |it| Err(it.obstacle(&format!("is still reading {table}"))))
}

/// Whether the statement `sql` may read `table`. Also searches the text, because the authorizer's record `seen` misses
/// some joined tables.
fn reads(sql: &str, seen: &Seen, table: &str) -> bool {
    seen.read.contains(table) || script::has_name(script::tokens(sql), table)
}

/// Fails if `sql` drops or renames a table or a column that an unfinished statement may need, or if it creates or drops
/// a trigger, which would then fire for only some of that statement's rows.
pub(crate) fn check_schema_change(connection: &Connection, sql: &str, seen: &Seen) -> Result<()> {
    seen.with_changed_triggers.iter().try_for_each(|table| check_unchanged(connection, table))?;
    if script::begins_with(sql, &["drop", "alter"]) && !script::has_word(sql, "add") {
        seen.touched()
            .filter(|table| *table != "rsm_backfills")
            .try_for_each(|table| check_unused(connection, table))?;
    }
    Ok(())
}

/// Runs one step of the migrations' first unfinished statement, if any.
pub(crate) fn step(database: &Database, rows: u32, losses: Losses) -> Result<Progress> {
    let unfinished = unfinished(&database.connection)?;
    unfinished.first().map_or_else(|| Ok(Progress::default()), |first| first.step(database, rows, losses))
}

/// Runs the first step of an operator's statement, or its next step if `resumes` is true.
pub(crate) fn step_for_operator(
    database: &Database,
    (sql, values): (&str, Vec<Json>),
    resumes: bool,
    rows: u32,
    losses: Losses,
) -> Result<Progress> {
    let (connection, listed) = (&*database.connection, json(&values));
    let others = all(connection)?;
    let is_same = |it: &Backfill| it.number.is_none() && script::are_alike(&it.sql, sql) && it.parameters == listed;
    let same = others.iter().find(|it| is_same(it));
    if resumes {
        let missing =
            "no statement with this text and these parameters is unfinished. It may have ended, or was given up";
        return same.ok_or_else(|| Error::new(missing))?.step(database, rows, losses);
    }
    let stepped = Stepped::new(connection, sql)?;
    database.begin()?;
    for other in &others {
        if is_same(other) && !script::has_word(sql, "update") {
            remove(connection, "id", other.id)?; // A `delete` simply begins again.
        } else {
            check_apart(connection, (sql, &stepped.seen), other)?;
        }
    }
    let progress = stepped.step(database, &parameters(values)?, (None, rows), losses)?;
    if let Some(after) = &progress.after {
        let words = Vec::from_iter(sql.split_whitespace()).join(" ");
        let place = format!("`{words:.80}{}`", if words.chars().count() > 80 { "…" } else { "" });
        connection.execute_batch(CREATE)?;
        connection.execute(INSERT, (None::<i64>, place, sql, listed, &stepped.table, after))?;
    }
    Ok(progress)
}

/// Fails if the `new` statement and the `unfinished` statement conflict on a table, so that one would see the other's
/// changes in only some rows. For an operator's statement, the error names the remaining key range, where a corrected
/// statement must resume.
fn check_apart(connection: &Connection, (sql, new): (&str, &Seen), unfinished: &Backfill) -> Result<()> {
    let old = unfinished.seen(connection);
    let (old_changes, new_changes) = (old.written(), new.written());
    let mut shared = old_changes.iter().filter(|table| new_changes.contains(*table) || reads(sql, new, table));
    let Some(table) = shared.next().or_else(|| new_changes.iter().find(|table| reads(&unfinished.sql, &old, table)))
    else {
        return Ok(());
    };
    let obstacle = unfinished
        .obstacle(&format!("is unfinished and uses {table} too, so only `sql --write` without steps can use it"));
    let left: Vec<String> = serde_json::from_str(unfinished.after.as_deref().unwrap_or_default()).unwrap_or_default();
    Err(match unfinished.number {
        Some(_) => obstacle,
        None => Error::new(format!("{obstacle}. It has yet to visit the rows where {}", left.join(" and "))),
    })
}

/// Runs up to `steps` backfill steps during a swap, not counting each statement's final step. Foreign keys are
/// enforced, as in the steps after the swap.
pub(crate) fn advance(database: &Database, mut steps: usize) -> Result<()> {
    while steps > 0 && !unfinished(&database.connection)?.is_empty() {
        database.set_foreign_keys(true)?;
        steps -= usize::from(step(database, STEP_ROWS, Losses::default())?.after.is_some());
        database.commit()?;
    }
    Ok(())
}
