//! Finds the errors of views and triggers, which SQLite reports only when they are used.
//!
//! For example, `create view v as select nme from user` succeeds, but `select * from v` can't be prepared.

use rusqlite::{Connection, Error};

/// Prepares a select, insert, update and delete for the table or view `name`. Returns the first error, ignoring errors
/// for read-only objects.
pub fn find_error(connection: &Connection, name: &str) -> Option<Error> {
    let select = r#"select format('"%w"', ?1), group_concat(format('"%w" = null', name)) from pragma_table_info(?1)"#;
    let (table, set): (String, String) = match connection.query_row(select, [name], |row| row.try_into()) {
        Ok(parts) => parts,
        Err(error) => return Some(error),
    };
    // Preparing a write statement also compiles its triggers.
    let uses = [
        format!("select * from {table}"),
        format!("insert into {table} default values"),
        format!("update {table} set {set}"),
        format!("delete from {table}"),
    ];
    let is_read_only = |error: &str| {
        error.contains("because it is a view") || error.contains(&format!("table {name} may not be modified"))
    };
    uses.iter().filter_map(|sql| connection.prepare(sql).err()).find(|error| !is_read_only(&error.to_string()))
}
