//! Brings a database to the schema of a module. The table `rsm_migrations` lists the migrations that it has had.
//!
//! Migrations run without foreign keys, as in `sqlite3`: otherwise the rebuild of a table would delete the rows that
//! refer to it. [`Orphans`] checks them at the end.

use rusqlite::{Connection, Statement, config::DbConfig, params};

use super::{
    Error, Migration, Result, backfills, call,
    compatibility::Compatibility,
    database::Database,
    full_text,
    migration_text::MigrationText,
    missing_modules,
    orphans::Orphans,
    rules::{Author, Seen},
    script, statistics,
};

/// `breaks` says why versions without the migration can't use the database any more. It is null if they can.
const CREATE: &str = "create table if not exists rsm_migrations (
  number integer primary key, name text not null, checksum text not null, breaks text
)";
/// The value of `breaks` for a migration that has run elsewhere.
const ASSUMED: &str = "was applied before an import";

/// A migration that the database has had.
pub(super) struct Applied {
    number: u64,
    pub(super) name: String,
    checksum: String,
    breaks: Option<String>,
    /// The migration's place among those of the module, if it has it.
    place: Option<usize>,
}

/// Runs the migrations that the database lacks. The first `assumed` ones are only listed as applied. After an error,
/// the database must be dropped.
pub(super) fn migrate(database: &Database, migrations: &[Migration], assumed: usize) -> Result<()> {
    let connection = &*database.connection;
    database.execute_own(CREATE)?;
    backfills::check_unedited(connection, migrations)?;
    let due = find_due(&applied(connection, migrations)?, migrations)?;
    let (Some(&first), Some(&last)) = (due.first(), due.last()) else { return Ok(()) };
    backfills::check_operators_finished(connection)?;
    let mut orphans = Orphans::new(connection)?;
    for place in due {
        let (migration, text) = (&migrations[place], MigrationText::of(&migrations[place]));
        let named = |error: Error| error.at(&migration.name);
        backfills::advance(database, migrations, usize::MAX)?; // A migration may depend on all earlier ones.
        database.execute_own("pragma foreign_keys = off")?;
        database.begin().map_err(named)?;
        let run = || run(database, migration, &text, &mut orphans);
        let breaks = if place < assumed { Some(ASSUMED.into()) } else { call::written_by(Author::Script, run)? };
        let row = params![migration.number as i64, migration.name, text.checksum(), breaks];
        let list = || connection.execute("replace into rsm_migrations values (?, ?, ?, ?)", row).map_err(Error::from);
        call::written_by(Author::Framework, list).map_err(named)?;
        full_text::delete_words_securely(connection).map_err(named)?;
        database.commit().map_err(named)?;
    }
    let [first, last] = [first, last].map(|place| &migrations[place].name);
    let named = |error: Error| if first == last { error.at(last) } else { error.at(format_args!("{first} to {last}")) };
    if let Some(orphan) = orphans.find_new(connection).map_err(named)? {
        return Err(named(Error::new(format!("{} (migrations don't cascade)", Error::from(orphan)))));
    }
    backfills::advance(database, migrations, backfills::STEPS_IN_SWAP)?;
    statistics::update_all(database)
}

/// Returns the migrations that the database has had, in the order of the module's `migrations`.
pub(super) fn applied(connection: &Connection, migrations: &[Migration]) -> Result<Vec<Applied>> {
    let mut rows = connection.prepare("select number, name, checksum, breaks from rsm_migrations")?;
    let rows = rows.query_and_then([], |row| {
        let (number, name): (_, String) = (row.get::<_, i64>(0)? as u64, row.get(1)?);
        // Earlier SDKs took a name that begins with a date for the number of its year.
        let by_name = || migrations.iter().position(|own| own.name == name);
        let place = migrations.iter().position(|own| own.number == number).or_else(by_name);
        Ok(Applied { number, name, checksum: row.get(2)?, breaks: row.get(3)?, place })
    })?;
    let mut applied: Vec<Applied> = rows.collect::<Result<_>>()?;
    applied.sort_by_key(|applied| (applied.place.unwrap_or(usize::MAX), applied.number));
    Ok(applied)
}

impl Applied {
    /// Returns a warning if an earlier SDK has run this migration's Down part too.
    pub(super) fn warning(&self, migrations: &[Migration]) -> Option<String> {
        let has_run_down = MigrationText::of(&migrations[self.place?]).checksum() == format!("{} up", self.checksum);
        (has_run_down && self.breaks.as_deref() != Some(ASSUMED)).then(|| {
            let advice = "add what is missing in a new migration, with `if not exists`, as new databases have it";
            format!("an earlier version has run the Down part of {} too: {advice}", self.name)
        })
    }
}

/// Returns the indexes in `migrations` of those that must run. Fails if the module doesn't fit the applied ones.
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

/// Runs a migration. Returns why earlier versions can't use the database any more, if they can't.
fn run(
    database: &Database,
    Migration { number, name, .. }: &Migration,
    text: &MigrationText,
    orphans: &mut Orphans,
) -> Result<Option<String>> {
    let connection = &*database.connection;
    let place = |text: &str, at| format!("{name}:{}", 1 + text.bytes().take(at).filter(|byte| *byte == b'\n').count());
    text.check(name).map_err(|error| error.at(name))?;
    let mut compatibility = Compatibility::new(connection)?;
    for (start, sql) in script::statements(&text.up).filter(|(_, sql)| !database.puts_off(sql)) {
        let (prepared, seen) = Seen::during(|| prepare(connection, sql));
        let offset = match &prepared {
            Err(rusqlite::Error::SqlInputError { offset, .. }) => usize::try_from(*offset).unwrap_or_default(),
            _ => 0,
        };
        let result = match prepared {
            Ok(mut statement) => database.guard(|| {
                backfills::check_schema_change(connection, sql, &seen)?;
                backfills::check_resting(connection, *number, (sql, &seen))?;
                orphans.expect(connection, sql, &seen)?;
                compatibility.expect(connection, &seen)?;
                run_to_end(&mut statement)
            }),
            Err(error) => missing_modules::retry_drop(connection, sql, error.into(), || Ok(())),
        };
        result.map_err(|error| error.at(place(&text.up, start + offset)))?;
    }
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_DQS_DML, false)?;
    for (start, sql) in script::statements(&text.in_steps) {
        let place = place(&text.in_steps, start);
        compatibility
            .expect(connection, &backfills::add(database, *number, &place, sql).map_err(|error| error.at(&place))?)?;
    }
    compatibility.find_break(connection)
}

/// Prepares a statement, in which a text may be in double quotes, as SQLite allows by default. But not beside `select`:
/// the rebuild of a table would fill a misspelt column with its name.
fn prepare<'c>(connection: &'c Connection, sql: &str) -> rusqlite::Result<Statement<'c>> {
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_DQS_DML, !script::has_word(sql, "select"))?;
    connection.prepare(sql)
}

fn run_to_end(statement: &mut Statement<'_>) -> Result<()> {
    let mut rows = statement.query([])?;
    while rows.next()?.is_some() {}
    Ok(())
}
