//! Reads the history table in which another migration tool has recorded the migrations of an imported database.
//!
//! For example, the versions 1 and 2 in goose's `goose_db_version` stand for `001_a.sql` and `002_b.sql`.

use rusqlite::Connection;
use sha2::{Digest as _, Sha256};

use crate::sql::Migration;

/// How a tool's history table identifies the applied migrations.
#[derive(Clone, Copy)]
enum Entries {
    /// The name or version of each migration.
    Each,
    /// The version of the last migration.
    Last,
    /// The SHA-256 of each migration's file, in their order.
    Hashes,
}

/// The known history tables: table name, SQL expressions for an entry and for its success, row filter, and kind of
/// entries.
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
/// Row filter for goose, which starts with a version 0, and may record a rollback as an additional row.
const GOOSE_ROWS: &str =
    "version_id and is_applied and id in (select max(id) from goose_db_version group by version_id)";

/// The applied migrations according to one tool's history table.
pub(crate) struct Bookkeeping {
    pub(crate) table: &'static str,
    /// How many of the module's migrations were applied to the imported file, or why the table is inconclusive.
    pub(crate) count: Result<usize, String>,
}

/// Whether `table` is the migration history table of this crate or of a known tool.
pub(crate) fn is_list(table: &str) -> bool {
    table == "rsm_migrations" || TABLES.iter().any(|(name, ..)| *name == table)
}

/// Reads all known, non-empty history tables. A file has several if its application has switched migration tools.
pub(crate) fn read(file: &Connection, migrations: &[Migration]) -> Vec<Bookkeeping> {
    let mut found = Vec::from_iter(TABLES.iter().filter_map(|&(table, entry, success, rows, kind)| {
        let select = format!("select format('%s', {entry}), ({success}) is true from {table} where {rows}");
        let mut select = file.prepare(&select).ok()?;
        let entries: Vec<(String, bool)> =
            select.query_map([], |row| row.try_into()).and_then(Iterator::collect).ok()?;
        // Ignore a table of hashes that no longer match, as after migration files were edited or squashed.
        let mut hashes = entries.iter().zip(migrations).map(|((hash, _), file)| (hash, sha256(&file.sql)));
        let is_outdated = matches!(kind, Entries::Hashes) && hashes.any(|(listed, own)| *listed != own);
        (!entries.is_empty() && !is_outdated).then(|| Bookkeeping { table, count: count(&entries, kind, migrations) })
    }));
    found.dedup_by_key(|found| found.table);
    found
}

fn sha256(text: &str) -> String {
    base16ct::lower::encode_string(&Sha256::digest(text))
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

/// Returns the index of the last migration whose file name, folder name or version is `entry`. Diesel records versions
/// without their dashes.
pub(crate) fn find(migrations: &[Migration], entry: &str) -> Option<usize> {
    let version = entry.parse::<u64>().ok();
    migrations.iter().rposition(|Migration { number, name, .. }| match version {
        Some(version) => {
            version == *number || name.split('_').take(1).any(|it| it.replace('-', "").parse() == Ok(version))
        }
        None => name == entry || name.split('/').next() == Some(entry),
    })
}
