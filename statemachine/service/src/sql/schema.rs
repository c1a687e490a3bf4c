//! Reads a database's schema.

use rusqlite::Connection;
use serde::Serialize;

use super::{Result, script};

/// A table or view of the application, as `$tables` describes it.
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
    /// The value of the option `content`, unless it is empty: the table or view whose text a full-text index covers.
    pub(super) content: Option<String>,
}

/// Returns the application's tables and views, ordered by name. Leaves out the shadow tables of virtual ones.
pub(super) fn tables(connection: &Connection) -> Result<Vec<Table>> {
    let mut tables = connection.prepare(
        "select list.name, list.type, schema.sql from pragma_table_list as list
         join sqlite_schema as schema on schema.name = list.name and schema.type in ('table', 'view')
         where list.schema = 'main' and list.type != 'shadow' and list.name != 'rsm_migrations'
           and list.name not like 'sqlite!_%' escape '!'
         order by list.name",
    )?;
    let mut indexes = connection.prepare(
        "select sql from sqlite_schema where type = 'index' and tbl_name = ? and sql not null order by name",
    )?;
    let tables = tables.query_and_then([], |row| {
        let name: String = row.get(0)?;
        let indexes = indexes.query_map([&name], |row| row.get(0))?.collect::<rusqlite::Result<_>>()?;
        // The columns of a view are unknown if a table of it is gone.
        let columns = columns(connection, &name).unwrap_or_default();
        Ok(Table { name, kind: row.get(1)?, sql: row.get(2)?, indexes, columns })
    })?;
    tables.collect()
}

fn columns(connection: &Connection, table: &str) -> rusqlite::Result<Vec<Column>> {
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
        let tokens: Vec<&str> = script::tokens(&sql).map(|(_, token)| token).collect();
        let module = tokens.iter().skip_while(|token| **token != "using").nth(1);
        let option = tokens.windows(3).find(|option| option[..2] == ["content", "="]);
        let content = option.map(|option| unquoted(option[2])).filter(|content| !content.is_empty());
        Ok(VirtualTable { name: row.get(0)?, module: unquoted(module.unwrap_or(&"")), content })
    })?;
    tables.collect()
}

pub(super) fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

fn unquoted(token: &str) -> String {
    let inner = || token.get(1..token.len() - 1).unwrap_or_default();
    match token.get(..1) {
        Some("[") => inner().to_owned(),
        Some(quote @ ("'" | "\"" | "`")) => inner().replace(&quote.repeat(2), quote),
        _ => token.to_owned(),
    }
}
