//! Reads a database's schema.

use std::collections::BTreeSet;

use rusqlite::{Connection, Params};
use serde::Serialize;

use super::{Result, statements::script};

/// SQL condition that `name` is an application object, not internal to SQLite or this crate.
pub(super) const IS_OWN: &str =
    "name not like 'sqlite!_%' escape '!' and name not in ('rsm_migrations', 'rsm_backfills', 'rsm_import')";

/// An application table or view, as listed in the response to the operator call `$tables`.
#[derive(Serialize)]
pub(super) struct Table {
    pub(super) name: String,
    /// `table`, `view` or `virtual`.
    pub(super) kind: String,
    sql: String,
    indexes: Vec<String>,
    pub(super) columns: Vec<Column>,
}

#[derive(Serialize)]
pub(super) struct Column {
    pub(super) name: String,
    #[serde(rename = "type")]
    pub(super) declared_type: String,
    pub(super) not_null: bool,
    pub(super) default: Option<String>,
    /// Whether the column is a part of the primary key.
    key: bool,
    #[serde(skip)]
    pub(super) is_generated: bool,
}

/// A virtual table. All names are in lower case.
pub(super) struct VirtualTable {
    pub(super) name: String,
    pub(super) module: String,
}

/// Returns the application's tables and views, ordered by name, without the shadow tables of virtual tables.
pub(super) fn tables(connection: &Connection) -> Result<Vec<Table>> {
    let mut tables = connection.prepare(&format!(
        "select name, list.type, sql from pragma_table_list as list join sqlite_schema as object using (name)
         where schema = 'main' and object.type in ('table', 'view') and list.type != 'shadow' and {IS_OWN} order by name"
    ))?;
    let mut indexes = connection.prepare(
        "select sql from sqlite_schema where type = 'index' and tbl_name = ? and sql not null order by name",
    )?;
    let tables = tables.query_and_then([], |row| {
        let name: String = row.get(0)?;
        let indexes = indexes.query_map([&name], |row| row.get(0))?.collect::<rusqlite::Result<_>>()?;
        // A view's columns can't be determined if one of its tables was dropped.
        let columns = columns(connection, &name).unwrap_or_default();
        Ok(Table { name, kind: row.get(1)?, sql: row.get(2)?, indexes, columns })
    })?;
    tables.collect()
}

/// Returns the names of the application's tables and views, in lower case.
pub(super) fn names(connection: &Connection) -> Result<BTreeSet<String>> {
    let select = format!("select lower(name) from sqlite_schema where type in ('table', 'view') and {IS_OWN}");
    texts(connection, &select, []).map(BTreeSet::from_iter)
}

/// Returns the lower-case names of the application's tables, without virtual tables and their shadow tables.
pub(super) fn ordinary_tables(connection: &Connection) -> Result<Vec<String>> {
    // Recognise shadow tables by suffix. `pragma table_list` is exact, but connects to each virtual table and expands
    // each view.
    let select = format!("select lower(name) from sqlite_schema where type = 'table' and rootpage and {IS_OWN}");
    let (mut names, owners) = (texts(connection, &select, [])?, virtual_tables(connection)?);
    let suffixes = ["_data", "_idx", "_content", "_docsize", "_config", "_node", "_rowid", "_parent"];
    names.retain(|name| {
        !owners.iter().filter_map(|it| name.strip_prefix(&it.name)).any(|rest| suffixes.contains(&rest))
    });
    Ok(names)
}

/// Whether `table`, in lower case, is an application table with its own b-tree, unlike a view or virtual table.
pub(super) fn is_ordinary(connection: &Connection, table: &str) -> Result<bool> {
    let select =
        format!("select 1 from sqlite_schema where type = 'table' and lower(name) = ? and rootpage and {IS_OWN}");
    Ok(connection.prepare(&select)?.exists([table])?)
}

/// Returns the columns of a table's primary key, in lower case.
pub(super) fn primary_key(connection: &Connection, table: &str) -> Result<Vec<String>> {
    texts(connection, "select lower(name) from pragma_table_info(?) where pk order by pk", [table])
}

pub(super) fn has_rowid(connection: &Connection, table: &str) -> bool {
    connection.prepare(&format!("select _rowid_ from {}", quoted(table))).is_ok()
}

pub(super) fn has_rows(connection: &Connection, table: &str) -> Result<bool> {
    Ok(connection.prepare(&format!("select 1 from main.{}", quoted(table)))?.exists([])?)
}

pub(super) fn count_rows(connection: &Connection, table: &str) -> Result<i64> {
    Ok(connection.query_row(&format!("select count(*) from main.{}", quoted(table)), [], |row| row.get(0))?)
}

/// Returns the child and the parent of each foreign key, in lower case.
pub(super) fn foreign_keys(connection: &Connection) -> Result<BTreeSet<(String, String)>> {
    let mut keys = connection.prepare(
        "select lower(name), lower(\"table\") from sqlite_schema, pragma_foreign_key_list(name) where type = 'table'",
    )?;
    Ok(keys.query_map([], |row| row.try_into())?.collect::<Result<_, _>>()?)
}

/// Runs `select`, and returns the first column of each row as a string.
pub(super) fn texts(connection: &Connection, select: &str, parameters: impl Params) -> Result<Vec<String>> {
    Ok(connection.prepare_cached(select)?.query_map(parameters, |row| row.get(0))?.collect::<Result<_, _>>()?)
}

/// Returns a SQL expression that renders the values of `columns` as comma-separated SQL literals.
pub(super) fn literals(columns: &[String]) -> String {
    // `quote` would truncate a string at a NUL byte.
    let literal = |name: String| {
        let in_hex = format!("'cast(' || quote(cast({name} as blob)) || ' as text)'");
        format!("iif(typeof({name}) = 'text' and instr({name}, char(0)), {in_hex}, quote({name}))")
    };
    Vec::from_iter(columns.iter().map(|column| literal(quoted(column)))).join(" || ', ' || ")
}

pub(super) fn columns(connection: &Connection, table: &str) -> rusqlite::Result<Vec<Column>> {
    let mut columns = connection.prepare(
        "select name, type, \"notnull\", dflt_value, pk, hidden from pragma_table_xinfo(?) where hidden != 1",
    )?;
    let columns = columns.query_map([table], |row| {
        Ok(Column {
            name: row.get(0)?,
            declared_type: row.get(1)?,
            not_null: row.get(2)?,
            default: row.get(3)?,
            key: row.get(4)?,
            is_generated: row.get(5)?,
        })
    })?;
    columns.collect()
}

pub(super) fn virtual_tables(connection: &Connection) -> Result<Vec<VirtualTable>> {
    let mut tables = connection
        .prepare_cached("select lower(name), lower(sql) from sqlite_schema where type = 'table' and rootpage = 0")?;
    let tables = tables.query_and_then([], |row| {
        let sql: String = row.get(1)?;
        let module = script::tokens(&sql).map(|(_, token)| token).skip_while(|token| *token != "using").nth(1);
        Ok(VirtualTable { name: row.get(0)?, module: unquoted(module.unwrap_or_default()) })
    })?;
    tables.collect()
}

pub(super) fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

pub(super) fn unquoted(token: &str) -> String {
    let inner = || token.get(1..token.len() - 1).unwrap_or_default();
    match token.get(..1) {
        Some("[") => inner().to_owned(),
        Some(quote @ ("'" | "\"" | "`")) => inner().replace(&quote.repeat(2), quote),
        _ => token.to_owned(),
    }
}
