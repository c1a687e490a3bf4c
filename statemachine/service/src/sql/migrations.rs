//! Migrates a database to a module's schema. The table `rsm_migrations` lists the applied migrations.
//!
//! Each migration starts with foreign keys off, as in `sqlite3`: otherwise rebuilding a table would delete the rows
//! that refer to it. [`Orphans`] checks the foreign keys afterwards.

pub(super) mod backfill_timer;
pub(super) mod backfills;
pub(super) mod compatibility;
pub(super) mod in_steps;
pub(super) mod losses;
pub(super) mod migration_text;
pub(super) mod orphans;
pub(super) mod quoted_texts;
pub(super) mod schema_facts;
pub(super) mod step_conflicts;

use rusqlite::{Connection, ToSql, config::DbConfig, params};
use statemachine_wire::trial_use;

use self::{compatibility::Compatibility, migration_text::MigrationText, orphans::Orphans, quoted_texts::QuotedTexts};
use super::{
    Error, Migration, Result, call,
    database::Database,
    operator::bind,
    schema,
    statements::{
        rules::{Author, Seen},
        runner::{Prepared, Runner, foreign_keys_setting, run_to_end},
        script, statistics,
    },
    storage::full_text,
};

/// The column `breaks` holds the reason why a migration isn't backward compatible, or null if it is.
const CREATE: &str = "create table if not exists rsm_migrations (
  number integer primary key, name text not null, checksum text not null, breaks text
)";
/// The value of `breaks` for a migration that was applied to a file before its import.
const ASSUMED: &str = "was applied before an import";
/// Suffix of the stored `name` of a migration that the active module version lacks. Not a column, because earlier SDKs
/// couldn't write to a wider table.
const WITHDRAWN: &str = " (withdrawn)";
/// Used instead of [`WITHDRAWN`] if the module rollback dropped an unfinished backfill.
const INTERRUPTED: &str = " (withdrawn unfinished)";

/// Options for running migrations during an import. A swap uses the defaults.
#[derive(Default)]
pub(super) struct MigrateOptions<'a> {
    /// Number of leading migrations that are recorded as applied without being run.
    pub(super) assumed: usize,
    pub(super) refuses_losses: bool,
    pub(super) after_each: Option<&'a mut dyn FnMut() -> Result<()>>,
}

/// Warnings for the operator about the migrations of a swap or import.
#[derive(Default)]
pub(super) struct MigrationNotes {
    /// Possible harm to data, which only the migration's author can judge. The CLI treats each risk like data loss.
    pub(super) risks: Vec<String>,
    /// `MIGRATION:LINE` of each unfinished backfill that a rollback has dropped.
    pub(super) dropped: Vec<String>,
    /// `MIGRATION:LINE` of each backfill that had to finish at once, because a later migration was due.
    pub(super) forced: Vec<String>,
}

impl MigrationNotes {
    pub(super) fn describe_dropped(&self) -> impl Iterator<Item = String> {
        let advice = "it begins anew when its file is active again";
        self.dropped.iter().map(move |place| format!("{place} was dropped before its end: {advice}"))
    }
}

/// An applied migration: a row of `rsm_migrations`.
pub(super) struct Applied {
    number: u64,
    pub(super) name: String,
    checksum: String,
    breaks: Option<String>,
    /// The migration's index in the module's migrations. None if the module lacks it.
    pub(super) place: Option<usize>,
    /// [`WITHDRAWN`] or [`INTERRUPTED`], if the previous module version lacked the migration.
    withdrawal: Option<&'static str>,
}

/// Runs the pending migrations. After an error, the database must be discarded.
pub(super) fn migrate(
    database: &Database,
    migrations: &[Migration],
    mut options: MigrateOptions<'_>,
) -> Result<MigrationNotes> {
    let connection = &*database.connection;
    database.execute_own(CREATE)?;
    backfills::check_unedited(connection, migrations)?;
    let applied = applied(connection, migrations)?;
    let due = find_due(&applied, migrations)?;
    let mut notes = follow_rollbacks(connection, &applied, migrations)?;
    if due.is_empty() && notes.risks.is_empty() {
        return Ok(notes);
    }
    backfills::check_operators_finished(connection)?;
    let mut runner = Runner::new(database, Some(Orphans::new(connection)?), options.refuses_losses);
    let unusable = find_unusable(database)?;
    // The first migration since which foreign keys have been violated, and the latest violation. Reported only at the
    // end, as a later migration may repair the keys.
    let mut broken = None;
    for place in due {
        let (migration, text) = (&migrations[place], MigrationText::of(&migrations[place]));
        let named = |error: Error| error.at(&migration.name);
        notes.forced.extend(backfills::unfinished(connection)?.into_iter().map(|backfill| backfill.place));
        backfills::advance(database, usize::MAX)?; // A migration may depend on all earlier ones.
        database.set_foreign_keys(false)?;
        database.begin().map_err(named)?;
        let breaks = if place < options.assumed {
            Some(ASSUMED.into())
        } else {
            run(&mut runner, migration, &text, &mut notes.risks)?
        };
        let row = params![migration.number as i64, migration.name, text.checksum(), breaks];
        write_list(connection, "replace into rsm_migrations values (?, ?, ?, ?)", row).map_err(named)?;
        full_text::delete_words_securely(connection).map_err(named)?;
        database.commit().map_err(named)?;
        let fault = runner.find_orphan().transpose();
        broken = fault.map(|fault| (broken.map_or(&migration.name, |(first, _)| first), fault));
        options.after_each.iter_mut().try_for_each(|after_each| after_each())?;
    }
    if let Some((name, fault)) = broken {
        let orphan = Error::from(fault.map_err(|error| error.at(name))?);
        return Err(Error::new(format!("{name}: {orphan} (migrations cascade only after `pragma foreign_keys = on`)")));
    }
    notes.risks.extend(find_unusable(database)?.into_iter().filter(|it| !unusable.contains(it)));
    runner.losses.check_with_risks(connection, if options.refuses_losses { &notes.risks } else { &[] })?;
    backfills::advance(database, backfills::STEPS_IN_SWAP)?;
    statistics::update_all(database).map(|()| notes)
}

/// Returns a message for each view that is invalid, and each table with an invalid trigger.
fn find_unusable(database: &Database) -> Result<Vec<String>> {
    database.set_foreign_keys(false)?;
    let select = "select distinct lower(tbl_name) from sqlite_schema where type in ('view', 'trigger')";
    let describe = |name: &String| {
        let error = call::written_by(Author::Inspection, || trial_use::find_error(&database.connection, name))?;
        Some(format!("statements with {name} will fail in a view or trigger: {}", Error::from(error)))
    };
    Ok(schema::texts(&database.connection, select, [])?.iter().filter_map(describe).collect())
}

/// Handles module rollbacks. Drops the backfills of applied migrations that this version lacks. Restarts the backfills
/// of migrations that the previous version lacked, as that version may have written rows in the old format.
fn follow_rollbacks(connection: &Connection, applied: &[Applied], migrations: &[Migration]) -> Result<MigrationNotes> {
    let mut notes = MigrationNotes::default();
    for Applied { number, name, place, checksum, withdrawal, .. } in
        applied.iter().filter(|it| it.withdrawal.is_some() != it.place.is_none())
    {
        let places = || backfills::places(connection, *number);
        let (unfinished, remove) = (places()?, || backfills::remove(connection, "number", *number as i64));
        remove()?;
        let mark = if unfinished.is_empty() { WITHDRAWN } else { INTERRUPTED };
        match place.map(|place| backfills::add_all(connection, *number, &migrations[place])) {
            None => notes.dropped.extend(unfinished),
            Some(Ok(added)) if added.is_empty() && *withdrawal == Some(INTERRUPTED) => notes.risks.push(format!(
                "{name} no longer has the backfill that a rollback dropped before its end, so some old rows stay \
                 unchanged. Keep the statement, or run it with `replicator sql --write --in-steps`"
            )),
            Some(Ok(_)) => notes.risks.extend(places()?.iter().map(|place| {
                format!(
                    "{place} begins anew after the rollback, and also changes newer rows that meet its condition. To \
                     prevent that, narrow the condition to the older rows, and add the line \
                     `-- replicator: replaces {}`",
                    checksum.trim_end_matches(" up")
                )
            })),
            // A later migration may have dropped the statement's columns. That must not block all further swaps.
            Some(Err(error)) => {
                remove()?;
                notes
                    .risks
                    .push(format!("{error}, so this file's backfills leave out the rows from after the rollback"));
            }
        }
        let row = params![name, if place.is_none() { mark } else { "" }, *number as i64];
        write_list(connection, "update rsm_migrations set name = ? || ? where number = ?", row)?;
    }
    Ok(notes)
}

fn write_list(connection: &Connection, sql: &str, values: &[&dyn ToSql]) -> Result<usize> {
    Ok(call::written_by(Author::Framework, || connection.execute(sql, values))?)
}

/// Returns the applied migrations, in the order of the module's `migrations`. Migrations that the module lacks come
/// last.
pub(super) fn applied(connection: &Connection, migrations: &[Migration]) -> Result<Vec<Applied>> {
    let mut rows = connection.prepare("select number, name, checksum, breaks from rsm_migrations")?;
    let rows = rows.query_and_then([], |row| {
        let (number, name): (_, String) = (row.get::<_, i64>(0)? as u64, row.get(1)?);
        let withdrawal = [INTERRUPTED, WITHDRAWN].into_iter().find(|mark| name.ends_with(mark));
        let name = name.trim_end_matches(WITHDRAWN).trim_end_matches(INTERRUPTED).to_owned();
        // Fall back to the name: a file's number changes when another file gets the same number, and earlier SDKs used
        // a date's year as the number.
        let by_name = || migrations.iter().position(|own| own.name == name);
        let place = migrations.iter().position(|own| own.number == number).or_else(by_name);
        Ok(Applied { number, name, checksum: row.get(2)?, breaks: row.get(3)?, place, withdrawal })
    })?;
    let mut applied: Vec<Applied> = rows.collect::<Result<_>>()?;
    applied.sort_by_key(|applied| (applied.place.unwrap_or(usize::MAX), applied.number));
    Ok(applied)
}

impl Applied {
    /// Returns a warning if an earlier SDK also ran this migration's Down section.
    pub(super) fn warning(&self, migrations: &[Migration]) -> Option<String> {
        let has_run_down = MigrationText::of(&migrations[self.place?]).checksum() == format!("{} up", self.checksum);
        (has_run_down && self.breaks.as_deref() != Some(ASSUMED)).then(|| {
            let advice = "add what is missing in a new migration, with `if not exists`, as new databases have it";
            format!("an earlier version has run the Down part of {} too: {advice}", self.name)
        })
    }
}

/// Returns the indexes of the pending `migrations`. Fails if an applied migration was edited, or if the module lacks an
/// applied migration that isn't backward compatible.
fn find_due(applied: &[Applied], migrations: &[Migration]) -> Result<Vec<usize>> {
    let mut is_due = vec![true; migrations.len()];
    for Applied { name, checksum, breaks, place, .. } in applied {
        if let Some(place) = *place {
            let (own, text) = (&migrations[place].name, MigrationText::of(&migrations[place]));
            is_due[place] = !text.matches(checksum);
            // Flyway's repeatable migrations run again after each change.
            if is_due[place] && !own.starts_with("R__") {
                return Err(Error::new(format!(
                    "{own} differs from the migration {name} that the database has had: restore that file, and put the \
                     change into a new one. If it is only for new databases, add the line `-- replicator: replaces {}`",
                    checksum.trim_end_matches(" up")
                )));
            }
        } else if let Some(breaks) = breaks {
            return Err(Error::new(format!(
                "this version lacks the migration {name}, which {breaks}: going back is only possible if later \
                 migrations have only added something"
            )));
        }
    }
    Ok((0..migrations.len()).filter(|place| is_due[*place]).collect())
}

/// Runs a migration. Returns the reason why it isn't backward compatible, or None if it is.
fn run(
    runner: &mut Runner<'_>,
    migration: &Migration,
    text: &MigrationText,
    risks: &mut Vec<String>,
) -> Result<Option<String>> {
    let (database, connection, name) = (runner.database, &*runner.database.connection, &migration.name);
    text.check(name).map_err(|error| error.at(name))?;
    let mut compatibility = Compatibility::new(connection)?;
    runner.quoted_texts = Some(QuotedTexts::default());
    let mut may_expect_keys = true;
    let ran = runner.run(&text.up, &mut |Prepared { mut statement, sql, seen, line }| {
        compatibility.expect(connection, seen)?;
        bind(&mut statement, &[])?;
        let changes = database.count_changes(|| database.guard(|| run_to_end(&mut statement)))?;
        // An explicit `pragma foreign_keys` silences the cascade warning for later statements, but only if it took
        // effect.
        may_expect_keys &=
            foreign_keys_setting(sql) != Some(connection.db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY)?);
        if may_expect_keys
            && changes > 0
            && let Some(child) = find_skipped_cascade(database, sql, seen)?
        {
            may_expect_keys = false;
            risks.push(format!(
                "{name}:{line} doesn't cascade to {child}, as it would in D1 or sqlx. To choose, begin the file with \
                 `pragma foreign_keys = on` or `off`"
            ));
        }
        Ok(())
    });
    ran.map_err(|(line, error)| error.at(format_args!("{name}:{line}")))?;
    risks.extend(runner.quoted_texts.take().unwrap_or_default().finish(connection, name)?);
    runner.losses.end_script(connection, &format!(" in {name}"))?;
    for seen in backfills::add_all(connection, migration.number, migration)? {
        compatibility.expect(connection, &seen)?;
    }
    compatibility.find_break(connection)
}

/// Returns a non-empty table that `sql` would write only with foreign keys on. `seen` holds its accesses with foreign
/// keys off.
fn find_skipped_cascade(database: &Database, sql: &str, seen: &Seen) -> Result<Option<String>> {
    if seen.deleted.is_empty() && seen.updated.is_empty() && !script::has_word(sql, "replace") {
        return Ok(None); // Preparing a long `insert` twice would only cost fuel.
    }
    database.set_foreign_keys(true)?;
    let with_keys = Seen::during(|| database.connection.prepare(sql)).1;
    database.set_foreign_keys(false)?;
    for table in with_keys.written().difference(&seen.written()) {
        if schema::is_ordinary(&database.connection, table)? && schema::has_rows(&database.connection, table)? {
            return Ok(Some((*table).to_owned()));
        }
    }
    Ok(None)
}
