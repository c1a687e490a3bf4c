//! Brings a database to the schema of a module. The table `rsm_migrations` lists the migrations that it has had.

use std::collections::BTreeMap;

use rusqlite::{Connection, OptionalExtension as _, params};
use statemachine::TopicId;

use super::{
    Error, Migration, Result, call,
    database::Database,
    full_text, missing_modules,
    rules::{Author, Seen},
    schema::{self, Table},
    script,
};
use crate::context::hex;

/// `breaks` says why versions without the migration can't use the database any more. It is null if they can.
const CREATE: &str = "create table if not exists rsm_migrations (
  number integer primary key, name text not null, checksum text not null, breaks text
)";

/// A migration that the database has had.
pub(super) struct Applied {
    pub(super) name: String,
    checksum: String,
    breaks: Option<String>,
}

/// Runs the migrations that the database lacks. Those up to the number `assumed` are only listed as applied. After an
/// error, the database must be dropped.
pub(super) fn migrate(database: &Database, migrations: &[Migration], assumed: Option<u64>) -> Result<()> {
    let connection = &*database.connection;
    // A table can only be rebuilt without foreign keys: dropping the old one would delete the rows that refer to it.
    call::written_by(Author::Framework, || connection.execute_batch(&format!("pragma foreign_keys = off; {CREATE}")))?;
    let applied = applied(connection)?;
    check_history(&applied, migrations)?;
    for migration in migrations.iter().filter(|migration| !applied.contains_key(&migration.number)) {
        let named = |error: Error| error.at(&migration.name);
        database.begin().map_err(named)?;
        let is_assumed = assumed.is_some_and(|assumed| migration.number <= assumed);
        let breaks = if is_assumed { Some("was applied before an import".into()) } else { run(connection, migration)? };
        let row = params![migration.number as i64, migration.name, checksum(migration), breaks];
        let list = || connection.execute("insert into rsm_migrations values (?, ?, ?, ?)", row).map_err(Error::from);
        call::written_by(Author::Framework, list).map_err(named)?;
        full_text::delete_words_securely(connection).map_err(named)?;
        database.commit().map_err(named)?;
    }
    Ok(())
}

/// Returns the migrations that the database has had, by their numbers.
pub(super) fn applied(connection: &Connection) -> Result<BTreeMap<u64, Applied>> {
    let mut rows = connection.prepare("select number, name, checksum, breaks from rsm_migrations")?;
    let rows = rows.query_and_then([], |row| {
        Ok((row.get::<_, i64>(0)? as u64, Applied { name: row.get(1)?, checksum: row.get(2)?, breaks: row.get(3)? }))
    })?;
    rows.collect()
}

fn check_history(applied: &BTreeMap<u64, Applied>, migrations: &[Migration]) -> Result<()> {
    for (number, Applied { name, checksum: applied_checksum, breaks }) in applied {
        match (migrations.iter().find(|migration| migration.number == *number), breaks) {
            (Some(own), _) if checksum(own) != *applied_checksum => {
                return Err(Error::new(format!(
                    "{} differs from the migration {name} that the database has had: restore that file, and put the \
                     change into a new one",
                    own.name
                )));
            }
            (None, Some(breaks)) => {
                return Err(Error::new(format!(
                    "this version lacks the migration {name}, which {breaks}: going back is only possible if later \
                     migrations have only added something"
                )));
            }
            _ => {}
        }
    }
    Ok(())
}

/// Returns a hash of a migration's text, in which line endings, a byte order mark and space at the end don't count.
fn checksum(migration: &Migration) -> String {
    hex(&TopicId::of_name(text(migration).trim_end()).0)
}

/// Returns a migration's text, which is the same for all line endings. It gets into the schema, and so into the state.
fn text(migration: &Migration) -> String {
    migration.sql.trim_start_matches('\u{feff}').replace("\r\n", "\n").replace('\r', "\n")
}

/// Runs a migration. Returns why earlier versions can't use the database any more, if they can't.
fn run(connection: &Connection, migration: &Migration) -> Result<Option<String>> {
    let named = |error: Error| error.at(&migration.name);
    let (before, text) = (schema::tables(connection).map_err(named)?, text(migration));
    let run_all = || {
        script::statements(&text).try_for_each(|(start, statement)| {
            connection.prepare(statement).and_then(|mut statement| run_to_end(&mut statement)).or_else(|error| {
                let offset = match &error {
                    rusqlite::Error::SqlInputError { offset, .. } => usize::try_from(*offset).unwrap_or_default(),
                    _ => 0,
                };
                let line = 1 + text.bytes().take(start + offset).filter(|byte| *byte == b'\n').count();
                missing_modules::retry_drop(connection, statement, error.into(), || Ok(()))
                    .map_err(|error| error.at(format_args!("{}:{line}", migration.name)))
            })
        })
    };
    let (result, seen) = call::written_by(Author::Migration, || Seen::during(run_all));
    result?;
    let after = schema::tables(connection).map_err(named)?;
    check_foreign_keys(connection, &before, &after, &seen).map_err(named)?;
    Ok(before.iter().find_map(|table| damage(table, find(&after, &table.name), &seen)))
}

fn run_to_end(statement: &mut rusqlite::Statement<'_>) -> rusqlite::Result<()> {
    let mut rows = statement.query([])?;
    while rows.next()?.is_some() {}
    Ok(())
}

fn find<'t>(tables: &'t [Table], name: &str) -> Option<&'t Table> {
    tables.iter().find(|table| table.name.eq_ignore_ascii_case(name))
}

/// Checks the foreign keys that a migration may have violated. Checking all would read most of the database.
fn check_foreign_keys(connection: &Connection, before: &[Table], after: &[Table], seen: &Seen) -> Result<()> {
    let mut keys = connection.prepare("select lower(\"table\"), lower(\"from\") from pragma_foreign_key_list(?)")?;
    let mut violations = connection.prepare("select rowid, parent from pragma_foreign_key_check(?)")?;
    for table in after.iter().filter(|table| table.kind == "table") {
        let name = table.name.to_ascii_lowercase();
        let is_filled = find(before, &name).is_none() || seen.inserted.contains(&name) || seen.deleted.contains(&name);
        let mut is_suspect = false;
        for key in keys.query_map([&table.name], |row| Ok((row.get::<_, String>(0)?, row.get(1)?)))? {
            let (parent, column) = key?;
            is_suspect |= is_filled
                || seen.updated.contains(&(name.clone(), column))
                || seen.deleted.contains(&parent)
                || seen.updated.iter().any(|(updated, _)| *updated == parent);
        }
        let read = |row: &rusqlite::Row<'_>| Ok((row.get::<_, Option<i64>>(0)?, row.get::<_, String>(1)?));
        if is_suspect && let Some((rowid, parent)) = violations.query_row([&table.name], read).optional()? {
            let row = rowid.map_or_else(|| "a row".to_owned(), |rowid| format!("the row {rowid}"));
            return Err(Error::new(format!(
                "FOREIGN KEY constraint failed: {row} of {} refers to no row of {parent} (migrations don't cascade)",
                table.name
            )));
        }
    }
    Ok(())
}

/// Returns what a migration has done to a table or view, other than adding to it.
fn damage(old: &Table, new: Option<&Table>, seen: &Seen) -> Option<String> {
    let (name, lower) = (&old.name, old.name.to_ascii_lowercase());
    let Some(new) = new else { return Some(format!("has dropped or renamed {name}")) };
    for column in &old.columns {
        let (path, key) = (format!("{name}.{}", column.name), (lower.clone(), column.name.to_ascii_lowercase()));
        match new.columns.iter().find(|other| other.name.eq_ignore_ascii_case(&column.name)) {
            None => return Some(format!("has dropped or renamed the column {path}")),
            Some(other) if !other.declared_type.eq_ignore_ascii_case(&column.declared_type) => {
                return Some(format!("has changed the type of {path}"));
            }
            Some(_) if seen.updated.contains(&key) => return Some(format!("has updated {path}")),
            Some(_) => {}
        }
    }
    let mut added = new.columns.iter().filter(|column| old.columns.iter().all(|other| other.name != column.name));
    if let Some(required) = added.find(|column| column.not_null && column.default.is_none() && !column.is_generated) {
        return Some(format!("has added the required column {name}.{}", required.name));
    }
    (old.kind == "table" && seen.deleted.contains(&lower)).then(|| format!("has rebuilt {name}, or deleted rows of it"))
}
