//! Writes a module's database, or a subset of its tables, as a SQLite file.

use std::{fs, path::Path};

use anyhow::Context as _;
use replicator_offline::quoted;
use rusqlite::Connection;

use crate::Failure;

/// Writes the `chosen` tables and views of `database` into the empty `file`. An empty `chosen` means all.
pub(super) fn write(database: &[u8], chosen: &[String], file: &Path) -> Result<(), Failure> {
    if chosen.is_empty() {
        fs::write(file, database).context("can't write the database")?;
        // An unfinished import has a hidden table, which may hold rows that were deleted since.
        return Ok(Connection::open(file)?
            .execute_batch("pragma journal_mode = off; pragma secure_delete = on; drop table if exists rsm_import")?);
    }
    let mut copy = Connection::open_in_memory()?;
    copy.deserialize_read_exact("main", database, database.len(), false)?;
    copy.execute_batch("pragma foreign_keys = off; pragma journal_mode = off")?;
    let objects = "select type, name from sqlite_schema where type = 'trigger' union all
                   select replace(type, 'virtual', 'table'), name from pragma_table_list
                   where schema = 'main' and type != 'shadow' and name not glob 'sqlite_*'";
    let objects: Vec<(String, String)> =
        copy.prepare(objects)?.query_map([], |row| row.try_into())?.collect::<Result<_, _>>()?;
    for (kind, name) in objects {
        if kind == "trigger" || !chosen.iter().any(|chosen| chosen.eq_ignore_ascii_case(&name)) {
            copy.execute_batch(&format!("drop {kind} {}", quoted(&name)))?;
        }
    }
    for name in chosen {
        let unreadable =
            |error| Failure::Usage(format!("--tables names {name}, which the file couldn't show: {error}"));
        copy.prepare(&format!("select * from {}", quoted(name)))
            .and_then(|mut select| select.exists([]))
            .map_err(unreadable)?;
    }
    // `vacuum into` copies only live data, so the file has no trace of the dropped tables. Name the VFS, because this
    // connection's default is in-memory.
    let path: String = file.as_os_str().as_encoded_bytes().iter().map(|byte| format!("%{byte:02x}")).collect();
    copy.execute("vacuum into ?", [format!("file:{path}?vfs=unix")]).context("can't write the database")?;
    Ok(())
}
