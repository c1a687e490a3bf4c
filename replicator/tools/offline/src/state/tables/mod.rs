//! Opens the databases of two states of a service, to compare their tables.
//!
//! The host's SQLite reads the files in place. Querying the module instead would exceed the fuel limit on large tables.

mod differences;
mod losses;

use rusqlite::{Connection, Result};

/// SQLite schema names of the old and the new database.
const OLD: &str = "main";
const NEW: &str = "new";
/// Size of a page of a service's database.
const PAGE_BYTES: usize = 4_096;

/// SQL condition that the table `name` has the application's data. That includes its accounts, but no other table of SQLite
/// or the SDK.
pub const IS_DATA: &str = "(lower(name) not glob 'sqlite_*' and name not glob 'rsm_*' \
                           or name in ('rsm_accounts', 'rsm_logins', 'rsm_names'))";
/// SQL condition that selects the contentless full-text indexes (`content=''`) in `sqlite_schema`.
pub const IS_CONTENTLESS: &str =
    r#"type = 'table' and not rootpage and replace(replace(sql, ' ', ''), '"', '''') like '%content=''''%'"#;

/// A service's old and new database, attached to one SQLite connection. A service without tables counts as an empty
/// database.
pub(super) struct Databases<'a> {
    connection: Connection,
    old_file: &'a [u8],
    new_file: &'a [u8],
}

/// A SQL table that stores its own content, unlike a view or an external-content full-text index.
struct SqlTable {
    name: String,
    /// The schema-qualified, quoted name, such as `main."orders"`.
    source: String,
    /// The stored columns.
    columns: Vec<String>,
    /// The columns of the primary key. Empty if the table declares none.
    key: Vec<String>,
    has_rowid: bool,
    root_page: i64,
}

impl<'a> Databases<'a> {
    /// Opens two SQLite files. None if they are equal.
    pub(super) fn open(old_file: Option<&'a [u8]>, new_file: Option<&'a [u8]>) -> Result<Option<Self>> {
        let (old_file, new_file) = (old_file.unwrap_or_default(), new_file.unwrap_or_default());
        if old_file == new_file {
            return Ok(None);
        }
        let connection = Connection::open_in_memory()?;
        let mut databases = Self { connection, old_file, new_file };
        databases.load(OLD, old_file)?;
        databases.connection.execute_batch(&format!("attach ':memory:' as {NEW}"))?;
        databases.load(NEW, new_file)?;
        Ok(Some(databases))
    }

    fn load(&mut self, database: &str, file: &'a [u8]) -> Result<()> {
        if file.is_empty() {
            return Ok(());
        }
        // SAFETY: only the connection gets this slice, and reads it only in methods of `self`, while `'a` lasts.
        let file = unsafe { std::slice::from_raw_parts(file.as_ptr(), file.len()) };
        self.connection.deserialize_bytes(database, file)
    }

    /// Lists the tables of `database`, sorted by name. Omits internal tables of SQLite and the SDK, and
    /// external-content and contentless full-text indexes.
    fn tables(&self, database: &str) -> Result<Vec<SqlTable>> {
        let mut list = self.connection.prepare(&format!(
            "select name, not wr, rootpage from pragma_table_list list join {database}.sqlite_schema using (name)
             where schema = '{database}' and sql not like 'create trigger%'
               and {IS_DATA}
               and (list.type = 'table' or list.type = 'virtual' and replace(sql, ' ', '') not like '%content=%')
             order by name"
        ))?;
        let names = |table: &str, rest: &str| -> Result<Vec<String>> {
            let mut select = self.connection.prepare(&format!("select name from pragma_table_info(?, ?) {rest}"))?;
            select.query_map([table, database], |row| row.get(0))?.collect()
        };
        let tables = list.query_map([], |row| {
            let name: String = row.get(0)?;
            Ok(SqlTable {
                source: format!("{database}.{}", quoted(&name)),
                columns: names(&name, "order by cid")?,
                key: names(&name, "where pk order by pk")?,
                has_rowid: row.get(1)?,
                root_page: row.get(2)?,
                name,
            })
        });
        tables?.collect()
    }

    /// Lists the contentless full-text indexes of `database`, which can't be rebuilt from another table.
    fn contentless_indexes(&self, database: &str) -> Result<Vec<String>> {
        let mut list =
            self.connection.prepare(&format!("select name from {database}.sqlite_schema where {IS_CONTENTLESS}"))?;
        list.query_map([], |row| row.get(0))?.collect()
    }

    fn count_rows(&self, table: &SqlTable) -> Result<u64> {
        let count = format!("select count(*) from {}", table.source);
        self.connection.query_row(&count, [], |row| row.get(0)).map(i64::cast_unsigned)
    }

    /// Whether a table has the same columns and the same pages in both files. Much faster than comparing rows.
    fn is_untouched(&self, old: &SqlTable, new: &SqlTable) -> Result<bool> {
        // A virtual table has no pages, and 0 as its root.
        if old.root_page == 0 || (old.root_page, &old.columns) != (new.root_page, &new.columns) {
            return Ok(false);
        }
        let mut select = self.connection.prepare("select pageno from dbstat where name = ?")?;
        for number in select.query_map([&old.name], |row| row.get::<_, u32>(0))? {
            let end = number? as usize * PAGE_BYTES;
            if self.old_file.get(end - PAGE_BYTES..end) != self.new_file.get(end - PAGE_BYTES..end) {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

impl SqlTable {
    fn has_column(&self, name: &str) -> bool {
        self.columns.iter().any(|column| column.eq_ignore_ascii_case(name))
    }

    /// Finds the table in `tables` with the same name as `self`, ignoring case.
    fn find_in<'t>(&self, tables: &'t [Self]) -> Option<&'t Self> {
        tables.iter().find(|table| table.name.eq_ignore_ascii_case(&self.name))
    }
}

/// Quotes the name of a table or column for SQL.
#[must_use]
pub fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// Returns the file of a database after `first`, and after `second` has changed it.
#[cfg(test)]
fn files(first: &str, second: &str) -> [Vec<u8>; 2] {
    let mut connection = Connection::open_in_memory().unwrap();
    [first, second].map(|statements| {
        connection.execute_batch(statements).unwrap();
        connection.serialize(OLD).unwrap().to_vec()
    })
}
