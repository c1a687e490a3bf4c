//! Removes deleted data from the rows that SQLite keeps for itself: in full-text indexes, R*Trees and statistics.
//!
//! This runs before the snapshot of an erasure, in a copy of the module that the host drops afterwards. So the data
//! never gets into the memory of the new instance. [`traces`](super::traces) then clears what is outside of all rows.

use rusqlite::{Connection, config::DbConfig};

use super::{
    Result,
    call::Scope,
    database::Database,
    full_text, hidden_table,
    missing_modules::Content,
    schema::{self, quoted},
    vfs::File,
};

/// Cleans the database. Earlier connections to `file` must not be used afterwards.
pub(super) fn clean(file: &File) -> Result<()> {
    let _scope = Scope::of_setup();
    // Virtual tables cache the rows of their shadow tables, so changing these needs a new connection.
    let database = Database::open(file.clone())?;
    let connection = &*database.connection;
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_DEFENSIVE, false)?;
    database.execute_own(hidden_table::DROP)?;
    for table in schema::virtual_tables(connection)? {
        let cleaned = match table.module.as_str() {
            "fts5" => full_text::rewrite(connection, &table.name),
            // An imported index of this kind can be neither searched nor updated, so it keeps the words of deleted rows.
            // sqlite3 can rebuild it from its content. Without content, it is the only copy of its words.
            "fts3" | "fts4" if Content::of(connection, &table)? != Some(Content::Absent) => {
                empty(connection, &table.name, &["_segdir", "_segments"])
            }
            "rtree" | "rtree_i32" => clear_unused_cells(connection, &table.name),
            _ => Ok(()),
        };
        cleaned.map_err(|error| error.at(&table.name))?;
    }
    // An imported file may have samples of its indexes' keys. A module's SQLite neither reads nor updates them.
    empty(connection, "sqlite_stat", &["2", "3", "4"])
}

/// Deletes all rows of the tables with these names, as far as they exist.
fn empty(connection: &Connection, prefix: &str, suffixes: &[&str]) -> Result<()> {
    for table in suffixes.iter().map(|suffix| format!("{prefix}{suffix}")) {
        if connection.prepare("select 1 from sqlite_schema where lower(name) = ?")?.exists([&table])? {
            connection.execute(&format!("delete from {}", quoted(&table)), [])?;
        }
    }
    Ok(())
}

/// Clears each node of an R*Tree after its last cell. A node has a fixed size, and begins with two bytes each for the
/// tree's depth and the number of cells. A cell has an id of eight bytes, and four for each coordinate.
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
