//! Removes deleted data from internal tables: full-text indexes, R*Trees, statistics, and the names of accounts.
//!
//! This runs before the snapshot of a data erasure, in a copy of the module that the host then discards. So the data
//! never reaches the new instance's memory. [`traces`](super::traces) then clears the bytes outside of all rows.

use rusqlite::{Connection, config::DbConfig};

use super::{full_text, vfs::File};
use crate::sql::{
    Result,
    call::Scope,
    database::Database,
    import::{hidden_table, missing_modules::Content},
    schema::{self, quoted},
};

/// Cleans the database. Earlier connections to `file` must not be used afterwards.
pub(crate) fn clean(file: &File) -> Result<()> {
    let _scope = Scope::of_setup();
    // Virtual tables cache the rows of their shadow tables, so changing these needs a new connection.
    let database = Database::open(file.clone())?;
    let connection = &*database.connection;
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_DEFENSIVE, false)?;
    database.execute_own(hidden_table::DROP)?;
    for table in schema::virtual_tables(connection)? {
        let cleaned = match table.module.as_str() {
            "fts5" => full_text::rewrite(connection, &table.name),
            // This SQLite lacks FTS3 and FTS4, so an imported index keeps the words of deleted rows. Empty it, as
            // `sqlite3` can rebuild it from its content. A contentless index stays, as it is the only copy.
            "fts3" | "fts4" if Content::of(connection, &table)? != Some(Content::Absent) => {
                empty(connection, &table.name, &["_segdir", "_segments"])
            }
            "rtree" | "rtree_i32" => clear_unused_cells(connection, &table.name),
            _ => Ok(()),
        };
        cleaned.map_err(|error| error.at(&table.name))?;
    }
    // Only hashes may remain of the names of deleted accounts (`sql/accounts/schema.rs`).
    if schema::is_ordinary(connection, "rsm_names")? {
        connection.execute("update rsm_names set folded = null where status != 'held'", [])?;
    }
    // An imported file may have samples of its indexes' keys. A module's SQLite neither reads nor updates them.
    empty(connection, "sqlite_stat", &["2", "3", "4"])
}

/// Empties each existing table whose name is `prefix` followed by one of `suffixes`.
fn empty(connection: &Connection, prefix: &str, suffixes: &[&str]) -> Result<()> {
    for table in suffixes.iter().map(|suffix| format!("{prefix}{suffix}")) {
        if connection.prepare("select 1 from sqlite_schema where lower(name) = ?")?.exists([&table])? {
            connection.execute(&format!("delete from {}", quoted(&table)), [])?;
        }
    }
    Ok(())
}

/// Zeroes the bytes after the last cell in each R*Tree node. A node has a fixed size, and starts with a 2-byte depth
/// and a 2-byte cell count. A cell has an 8-byte id, and 4 bytes per coordinate.
fn clear_unused_cells(connection: &Connection, tree: &str) -> Result<()> {
    let column_count = |table: &str| {
        connection.prepare(&format!("select * from {}", quoted(table))).map(|statement| statement.column_count())
    };
    let auxiliary_count = column_count(&format!("{tree}_rowid"))? - 2;
    let cell_bytes = 8 + 4 * (column_count(tree)? - 1 - auxiliary_count);
    let nodes = quoted(&format!("{tree}_node"));
    let mut update = connection.prepare(&format!("update {nodes} set data = ? where nodeno = ?"))?;
    let mut select = connection.prepare(&format!("select data, nodeno from {nodes}"))?;
    let mut rows = select.query([])?;
    while let Some(row) = rows.next()? {
        let mut node: Vec<u8> = row.get(0)?;
        let [_, _, high, low, cells @ ..] = node.as_mut_slice() else { continue };
        let unused = cells.get_mut(usize::from(u16::from_be_bytes([*high, *low])) * cell_bytes..).unwrap_or_default();
        if unused.iter().any(|byte| *byte != 0) {
            unused.fill(0);
            update.execute((&node, row.get::<_, i64>(1)?))?;
        }
    }
    Ok(())
}
