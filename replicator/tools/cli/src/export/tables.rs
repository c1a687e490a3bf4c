//! Reads the tables of a module's database, for exports.

use std::{
    io::{self, Write},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use anyhow::Context as _;
use indicatif::ProgressBar;
use replicator_offline::quoted;
use rusqlite::{Connection, OpenFlags, Row, types::ValueRef};
use serde_json::{Number, Value};

use super::RowWriter;
use crate::output;

/// Lists the application's own tables: no views, and none that SQLite or the SDK keep for themselves.
const OWN_TABLES: &str = "select name from pragma_table_list where schema = 'main' and type in ('table', 'virtual') \
                          and name not glob 'sqlite_*' and name not glob 'rsm_*' order by name";

/// A table in a copy of a module's database.
pub(super) struct SqlTable {
    pub(super) name: String,
    pub(super) columns: Vec<String>,
    pub(super) rows: u64,
    connection: Arc<Mutex<Connection>>,
}

impl SqlTable {
    /// Returns the tables in the bytes of a database file.
    pub(super) fn all_of(database: &[u8]) -> anyhow::Result<Vec<Self>> {
        // The file is deleted on return. The connection keeps it open.
        let mut file = tempfile::NamedTempFile::new().context("can't create a temporary file")?;
        file.write_all(database).context("can't write a temporary file")?;
        let connection = Connection::open_with_flags(file.path(), OpenFlags::SQLITE_OPEN_READ_ONLY)?;
        let names: Vec<String> =
            connection.prepare(OWN_TABLES)?.query_map([], |row| row.get(0))?.collect::<Result<_, _>>()?;
        let connection = Arc::new(Mutex::new(connection));
        let open = |name: &String| Self::open(name, &connection).with_context(|| format!("can't read table {name:?}"));
        names.iter().map(open).collect()
    }

    fn open(name: &str, shared: &Arc<Mutex<Connection>>) -> rusqlite::Result<Self> {
        let connection = lock(shared);
        let rows: i64 =
            connection.query_row(&format!("select count(*) from {}", quoted(name)), [], |row| row.get(0))?;
        let columns = connection.prepare(&select_all(name))?.column_names().map(str::to_owned).collect();
        Ok(Self { name: name.to_owned(), columns, rows: rows.unsigned_abs(), connection: shared.clone() })
    }

    pub(super) fn write(&self, writer: RowWriter, out: impl Write, bar: &ProgressBar) -> io::Result<()> {
        let connection = lock(&self.connection);
        let mut statement = connection.prepare(&select_all(&self.name)).map_err(io::Error::other)?;
        let values = |row: &Row<'_>| (0..self.columns.len()).map(|column| row.get_ref(column).map(plain)).collect();
        let rows = statement.query_map([], values).map_err(io::Error::other)?;
        let rows = rows.inspect(|_| bar.inc(1)).map(|row| row.map_err(io::Error::other));
        writer.write_table(&self.name, &self.columns, rows, out)
    }
}

fn lock(connection: &Mutex<Connection>) -> MutexGuard<'_, Connection> {
    connection.lock().unwrap_or_else(PoisonError::into_inner)
}

fn select_all(table: &str) -> String {
    format!("select * from {}", quoted(table))
}

/// Converts a value to JSON. A blob becomes hexadecimal text, and infinity the text `inf`.
fn plain(value: ValueRef<'_>) -> Value {
    match value {
        ValueRef::Null => Value::Null,
        ValueRef::Integer(integer) => integer.into(),
        ValueRef::Real(real) => Number::from_f64(real).map_or_else(|| real.to_string().into(), Value::Number),
        ValueRef::Text(text) => String::from_utf8_lossy(text).into(),
        ValueRef::Blob(bytes) => output::hex(bytes).into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::export::RowFormat;

    #[test]
    fn own_tables_are_written_with_exact_values() {
        let mut source = Connection::open_in_memory().unwrap();
        let schema = r#"create table "a""b" (id integer primary key autoincrement, v); create view w as select 1;
            create virtual table notes using fts5(body); create table rsm_migrations (number);
            insert into "a""b" values (1, ''), (2, null), (3, x'ff0a'), (4, -9e999), (9223372036854775807, ' x')"#;
        source.execute_batch(schema).unwrap();
        let tables = SqlTable::all_of(&source.serialize("main").unwrap()).unwrap();
        assert_eq!(
            tables.iter().map(|table| (&*table.name, table.rows)).collect::<Vec<_>>(),
            [("a\"b", 5), ("notes", 0)]
        );
        let written = |format| {
            let (writer, mut out) = (RowWriter { format, has_semicolons: false, names_collection: false }, Vec::new());
            tables[0].write(writer, &mut out, &ProgressBar::hidden()).unwrap();
            String::from_utf8(out).unwrap()
        };
        let csv = ["\u{feff}id,v", "1,\"\"", "2,", "3,ff0a", "4,'-inf", r#""=""9223372036854775807"""," x""#];
        assert_eq!(written(RowFormat::Csv).lines().collect::<Vec<_>>(), csv);
        assert!(written(RowFormat::Jsonl).ends_with("\n{\"id\":9223372036854775807,\"v\":\" x\"}\n"));
    }
}
