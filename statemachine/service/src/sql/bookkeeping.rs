//! Reads the table in which another tool has listed the migrations of an imported file.
//!
//! For example, the versions 1 and 2 in goose's `goose_db_version` stand for `001_a.sql` and `002_b.sql`.

use rusqlite::Connection;
use sha2::{Digest as _, Sha256};

use super::Migration;

/// What the entries of a tool's table are.
#[derive(Clone, Copy)]
enum Entries {
    /// The name or version of each migration.
    Each,
    /// The version of the last migration.
    Last,
    /// The SHA-256 of each migration's file, in their order.
    Hashes,
}

/// Each table, with the expressions for an entry and for its success, and the condition for the rows that count.
const TABLES: [(&str, &str, &str, &str, Entries); 10] = [
    ("_sqlx_migrations", "version", "success", "1", Entries::Each),
    ("_prisma_migrations", "migration_name", "finished_at not null", "rolled_back_at is null", Entries::Each),
    ("__diesel_schema_migrations", "version", "1", "1", Entries::Each),
    ("__drizzle_migrations", "hash", "1", "1", Entries::Hashes),
    ("d1_migrations", "name", "1", "1", Entries::Each),
    ("flyway_schema_history", "script", "success", "1", Entries::Each),
    ("goose_db_version", "version_id", "1", GOOSE_ROWS, Entries::Each),
    ("gorp_migrations", "id", "1", "1", Entries::Each),
    ("schema_migrations", "version", "not dirty", "1", Entries::Last), // golang-migrate
    ("schema_migrations", "version", "1", "1", Entries::Each),         // dbmate
];
/// goose begins with a version 0, and may note a step back by a further row.
const GOOSE_ROWS: &str =
    "version_id and is_applied and id in (select max(id) from goose_db_version group by version_id)";

/// What a tool's table says.
pub(super) struct Bookkeeping {
    pub(super) table: &'static str,
    /// How many of the module's migrations the file has had, or why the table doesn't tell that.
    pub(super) count: Result<usize, String>,
}

/// Whether a tool or this crate lists migrations in a table with this name.
pub(super) fn is_list(table: &str) -> bool {
    table == "rsm_migrations" || TABLES.iter().any(|(name, ..)| *name == table)
}

/// Reads the known tables that have entries. A file has several if its application has changed its tool.
pub(super) fn read(file: &Connection, migrations: &[Migration]) -> Vec<Bookkeeping> {
    let mut found = Vec::from_iter(TABLES.iter().filter_map(|&(table, entry, success, rows, kind)| {
        let select = format!("select format('%s', {entry}), ({success}) is true from {table} where {rows}");
        let mut select = file.prepare(&select).ok()?;
        let entries: Vec<(String, bool)> =
            select.query_map([], |row| row.try_into()).and_then(Iterator::collect).ok()?;
        // After files were edited or squashed, their hashes tell nothing.
        let mut hashes = entries.iter().zip(migrations).map(|((hash, _), file)| (hash, sha256(&file.sql)));
        let is_outdated = matches!(kind, Entries::Hashes) && hashes.any(|(listed, own)| *listed != own);
        (!entries.is_empty() && !is_outdated).then(|| Bookkeeping { table, count: count(&entries, kind, migrations) })
    }));
    found.dedup_by_key(|found| found.table);
    found
}

fn sha256(text: &str) -> String {
    Vec::from_iter(Sha256::digest(text).iter().map(|byte| format!("{byte:02x}"))).concat()
}

fn count(entries: &[(String, bool)], kind: Entries, migrations: &[Migration]) -> Result<usize, String> {
    let mut is_listed = vec![false; migrations.len()];
    for (index, (entry, has_succeeded)) in entries.iter().enumerate() {
        if !has_succeeded {
            return Err(format!("says that {entry} has failed"));
        }
        let places = match kind {
            Entries::Each => find(migrations, entry).map(|place| place..=place),
            Entries::Last => find(migrations, entry).map(|place| 0..=place),
            Entries::Hashes => (index < migrations.len()).then_some(index..=index),
        };
        is_listed[places.ok_or_else(|| format!("lists the migration {entry}, which the module lacks"))?].fill(true);
    }
    let count = is_listed.iter().take_while(|is_listed| **is_listed).count();
    match is_listed[count..].contains(&true) {
        true => Err(format!("lacks {}, but lists later migrations", migrations[count].name)),
        false => Ok(count),
    }
}

/// Returns the place of the last migration with this file, folder or version. Diesel's versions lack their dashes.
pub(super) fn find(migrations: &[Migration], entry: &str) -> Option<usize> {
    let version = entry.parse::<u64>().ok();
    migrations.iter().rposition(|Migration { number, name, .. }| match version {
        Some(version) => {
            version == *number || name.split('_').take(1).any(|it| it.replace('-', "").parse() == Ok(version))
        }
        None => name == entry || name.split('/').next() == Some(entry),
    })
}
