//! Handles imported virtual tables whose module this SQLite lacks, such as FTS3 and FTS4.
//!
//! Such a table can be neither read nor changed, and its shadow tables are ordinary tables. SQLite even needs the
//! module to drop it, so a stub module is registered for the `drop` statement.

use std::{
    ffi::{CString, c_char, c_int, c_void},
    mem, ptr,
};

use rusqlite::{Connection, ffi};

use crate::sql::{
    Error, Result,
    database::Database,
    schema::{self, VirtualTable, quoted},
    statements::script,
};

/// Where an FTS3 or FTS4 table stores the text that it indexes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Content {
    /// In the shadow table `_content`.
    Own,
    /// In a table or view of the application.
    External,
    /// Nowhere: the index is the only copy of the words.
    Absent,
}

impl Content {
    /// Returns None for other kinds of virtual tables.
    pub(crate) fn of(connection: &Connection, table: &VirtualTable) -> Result<Option<Self>> {
        if table.module != "fts4" {
            // FTS3 has no options, and parses `content=…` as a column definition.
            return Ok((table.module == "fts3").then_some(Self::Own));
        }
        let select = "select lower(sql) from sqlite_schema where type = 'table' and lower(name) = ?";
        let sql: String = connection.query_row(select, [&table.name], |row| row.get(0))?;
        let tokens: Vec<&str> = script::tokens(&sql).map(|(_, token)| token).collect();
        Ok(Some(match tokens.windows(4).rfind(|option| matches!(option, ["(" | ",", "content", "=", _])) {
            None => Self::Own,
            Some([.., "''" | "\"\"" | "``" | "[]" | "," | ")"]) => Self::Absent,
            Some(_) => Self::External,
        }))
    }
}

/// Retries `sql` with a stub module, if it is a `drop` that failed with the `error` "no such module". Otherwise returns
/// `error`. After an error, the call must be rolled back.
///
/// The shadow tables of FTS3 and FTS4 are dropped too. Other modules' shadow tables stay, as their names are unknown.
#[cold]
pub(crate) fn retry_drop(database: &Database, sql: &str, error: Error) -> Result<()> {
    if !script::begins_with(sql, &["drop"]) {
        return Err(error);
    }
    let Some(Ok(module)) = error.to_string().strip_prefix("no such module: ").map(CString::new) else {
        return Err(error);
    };
    database.begin()?;
    let (connection, mut indexes) = (&*database.connection, Vec::new());
    for table in schema::virtual_tables(connection)? {
        indexes.extend(Content::of(connection, &table)?.map(|content| (table.name, content)));
    }
    // SAFETY: the connection is open, the stub is static, and a null pointer removes the module.
    let register = |stub: *const ffi::sqlite3_module| unsafe {
        ffi::sqlite3_create_module_v2(connection.handle(), module.as_ptr(), stub, ptr::null_mut(), None)
    };
    register(&raw const STUB);
    let dropped = connection.execute(sql, []);
    register(ptr::null());
    dropped?;
    let remaining = schema::virtual_tables(connection)?;
    for (name, content) in indexes.iter().filter(|(name, _)| remaining.iter().all(|table| table.name != *name)) {
        let own_content = (*content == Content::Own).then_some("content");
        for suffix in ["segments", "segdir", "docsize", "stat"].into_iter().chain(own_content) {
            connection.execute(&format!("drop table if exists main.{}", quoted(&format!("{name}_{suffix}"))), [])?;
        }
    }
    Ok(())
}

/// A virtual table module whose tables can only be dropped.
static STUB: ffi::sqlite3_module = ffi::sqlite3_module {
    xConnect: Some(connect),
    xBestIndex: Some(refuse_reading),
    xDisconnect: Some(disconnect),
    xDestroy: Some(disconnect),
    // SAFETY: the fields are a number and optional functions.
    ..unsafe { mem::zeroed() }
};

unsafe extern "C" fn connect(
    connection: *mut ffi::sqlite3,
    _: *mut c_void,
    _: c_int,
    _: *const *const c_char,
    table: *mut *mut ffi::sqlite3_vtab,
    _: *mut *mut c_char,
) -> c_int {
    // SAFETY: SQLite passes its connection, and a valid out-pointer for the table.
    unsafe {
        let code = ffi::sqlite3_declare_vtab(connection, c"create table stub (unused)".as_ptr());
        if code == ffi::SQLITE_OK {
            table.write(Box::into_raw(Box::default()));
        }
        code
    }
}

extern "C" fn refuse_reading(_: *mut ffi::sqlite3_vtab, _: *mut ffi::sqlite3_index_info) -> c_int {
    ffi::SQLITE_ERROR
}

unsafe extern "C" fn disconnect(table: *mut ffi::sqlite3_vtab) -> c_int {
    // SAFETY: SQLite passes each table from `connect` once.
    drop(unsafe { Box::from_raw(table) });
    ffi::SQLITE_OK
}
