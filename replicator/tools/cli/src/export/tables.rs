//! Reads the tables of a module's database, for exports.

use std::{
    collections::BTreeSet,
    io::{self, Write},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use anyhow::Context as _;
use indicatif::ProgressBar;
use replicator_offline::{IS_CONTENTLESS, IS_DATA, quoted};
use rusqlite::{Connection, OpenFlags, Row, types::ValueRef};
use serde_json::{Value, json};

use super::RowWriter;
use crate::output::hex;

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
        // The file is unlinked on return, but stays readable through the open connection.
        let mut file = tempfile::NamedTempFile::new().context("can't create a temporary file")?;
        file.write_all(database).context("can't write a temporary file")?;
        let connection = Connection::open_with_flags(file.path(), OpenFlags::SQLITE_OPEN_READ_ONLY)?;
        let select = format!(
            "select name from pragma_table_list where schema = 'main' and type in ('table', 'virtual') and {IS_DATA}
             except select name from sqlite_schema where {IS_CONTENTLESS} order by 1"
        );
        let names: Vec<String> =
            connection.prepare(&select)?.query_map([], |row| row.get(0))?.collect::<Result<_, _>>()?;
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

    /// Writes the rows. Returns the columns with values that `import` would change or reject.
    pub(super) fn write(&self, writer: RowWriter, out: impl Write, bar: &ProgressBar) -> io::Result<Vec<String>> {
        let connection = lock(&self.connection);
        let mut statement = connection.prepare(&select_all(&self.name)).map_err(io::Error::other)?;
        let types = Vec::from_iter(statement.columns().map(|it| Some(it.decl_type().unwrap_or_default().to_owned())));
        let mut inexact = BTreeSet::new();
        let mut value = |cell: ValueRef<'_>, column: &String| match cell {
            ValueRef::Null => Value::Null,
            ValueRef::Integer(integer) => integer.into(),
            ValueRef::Real(real) if real.is_finite() => real.into(),
            ValueRef::Real(infinity) => json!({ "real": infinity.to_string() }),
            ValueRef::Text(text) => {
                inexact.extend(str::from_utf8(text).is_err().then(|| column.clone()));
                String::from_utf8_lossy(text).into()
            }
            ValueRef::Blob(bytes) => json!({ "blob": hex(bytes) }),
        };
        let values = |row: &Row<'_>| {
            self.columns.iter().enumerate().map(|(at, name)| Ok(value(row.get_ref(at)?, name))).collect()
        };
        let rows = statement.query_map([], values).map_err(io::Error::other)?;
        let rows = rows.inspect(|_| bar.inc(1)).map(|row| row.map_err(io::Error::other));
        let unmarked = writer.write_table(&self.name, &self.columns, &types, rows, out)?;
        inexact.extend(unmarked);
        // A full-text table refers to other rows by its rowid, which `select *` omits. So report the rowid as lost.
        let is_full_text =
            "select 1 from sqlite_schema where name = ? and type = 'table' and not rootpage and sql like '%fts%'";
        let is_full_text = connection.query_row(is_full_text, [&self.name], |_| Ok(())).is_ok();
        Ok(inexact.into_iter().chain((is_full_text && self.rows > 0).then(|| "rowid".to_owned())).collect())
    }
}

fn lock(connection: &Mutex<Connection>) -> MutexGuard<'_, Connection> {
    connection.lock().unwrap_or_else(PoisonError::into_inner)
}

fn select_all(table: &str) -> String {
    format!("select * from {}", quoted(table))
}

#[cfg(test)]
mod tests {
    use serde_json::Deserializer;

    use super::*;
    use crate::{
        export::RowFormat,
        import::{
            csv::{self, CsvOptions},
            json_lines,
        },
        sql::protocol::{Column, Table},
    };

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
        let csv =
            ["\u{feff}id,v", "1,\"\"", "2,", "3,\\xff0a", r#"4,"=""-inf""""#, r#""=""9223372036854775807"""," x""#];
        assert_eq!(written(RowFormat::Csv).lines().collect::<Vec<_>>(), csv);
        assert!(written(RowFormat::Jsonl).ends_with("\n{\"id\":9223372036854775807,\"v\":\" x\"}\n"));
    }

    #[test]
    fn plain_text_that_an_import_may_take_for_a_number_is_named() {
        let mut source = Connection::open_in_memory().unwrap();
        source.execute_batch("create table t (a real, b integer); insert into t values (1.5, '1,234')").unwrap();
        let (tables, writer) =
            (SqlTable::all_of(&source.serialize("main").unwrap()), RowWriter::new(RowFormat::PlainCsv, false));
        assert_eq!(tables.unwrap()[0].write(writer.unwrap(), &mut Vec::new(), &ProgressBar::hidden()).unwrap(), ["b"]);
    }

    #[test]
    fn text_among_numbers_changes_neither_itself_nor_the_numbers() {
        let column = |name: &str| Column { name: name.into(), declared_type: name.into(), ..Column::default() };
        let columns = vec![column("integer"), column("real"), column("numeric")];
        let table = Table { name: "t".into(), sql: String::new(), indexes: Vec::new(), columns };
        for text in ["+49.171.123", "-1,5", "1,234", "1,234,567", " 1 234.5", "−3", ",5", "1'000", "=\"\"&\"1\""] {
            let mut source = Connection::open_in_memory().unwrap();
            source.execute_batch("create table t (integer integer, real real, numeric numeric)").unwrap();
            source.execute("insert into t values (?1, ?1, 1.234), (1.234, 1.234, -1.234)", [text]).unwrap();
            let exported = SqlTable::all_of(&source.serialize("main").unwrap()).unwrap();
            for has_semicolons in [false, true] {
                let (writer, mut file) = (RowWriter::new(RowFormat::Csv, has_semicolons).unwrap(), Vec::new());
                assert!(exported[0].write(writer, &mut file, &ProgressBar::hidden()).unwrap().is_empty());
                let rows = csv::read(&file, &table, &CsvOptions::default()).unwrap().values;
                let rows: Vec<Value> = Deserializer::from_slice(&rows).into_iter().map(Result::unwrap).collect();
                assert_eq!(rows, [json!([text, text, 1.234]), json!([1.234, 1.234, -1.234])]);
            }
        }
    }

    #[test]
    fn only_column_keeps_its_fractions_and_nulls() {
        for (kind, has_semicolons) in [("", true), ("real", true), ("real", false)] {
            let mut source = Connection::open_in_memory().unwrap();
            source.execute_batch(&format!("create table t (v {kind}); insert into t values (1.234), (null)")).unwrap();
            let exported = SqlTable::all_of(&source.serialize("main").unwrap()).unwrap();
            let write = |format, has_semicolons, file: &mut Vec<u8>| {
                exported[0]
                    .write(RowWriter::new(format, has_semicolons).unwrap(), file, &ProgressBar::hidden())
                    .unwrap()
            };
            let columns = vec![Column { name: "v".into(), declared_type: kind.into(), ..Column::default() }];
            let (table, mut file) =
                (Table { name: "t".into(), sql: String::new(), indexes: Vec::new(), columns }, Vec::new());
            assert!(write(RowFormat::Csv, has_semicolons, &mut file).is_empty());
            let rows = csv::read(&file, &table, &CsvOptions::default()).unwrap().values;
            let rows: Vec<Value> = Deserializer::from_slice(&rows).into_iter().map(Result::unwrap).collect();
            assert_eq!(rows, [json!([1.234]), json!([null])]);
            assert_eq!(write(RowFormat::PlainCsv, false, &mut file), ["v"], "a null is an empty line there");
        }
    }

    #[test]
    fn import_gets_each_value_of_each_type_unless_the_export_says_otherwise() {
        let values = "null|''|' a '|'4711'|'007'|'=1'|'''-'|'ff'|'inf'|'NULL'|'Total'|'\\x00'|'31.12.2026'|'2026-12-27 20:00:00+00'|'0012'|'0x12'|' 12 '|'-inf'|'t'|'1,234'|'=\"1\"'|1.234e30|2.0|x'0012'|x''|x'00ff'|10|20261227|1.234|-9e999|-9223372036854775807";
        let mut inexact = Vec::new();
        for kind in ["", "text", "integer", "real", "blob", "uuid", "datetime", "numeric"] {
            for value in values.split('|') {
                let mut source = Connection::open_in_memory().unwrap();
                source
                    .execute_batch(&format!("create table t (a, v {kind}); insert into t values (null, {value})"))
                    .unwrap();
                let exported = SqlTable::all_of(&source.serialize("main").unwrap()).unwrap();
                let column = |name: &str| Column { name: name.into(), declared_type: kind.into(), ..Column::default() };
                let table = Table {
                    name: "t".into(),
                    sql: String::new(),
                    indexes: Vec::new(),
                    columns: vec![column("a"), column("v")],
                };
                for (format, has_semicolons) in [
                    (RowFormat::Jsonl, false),
                    (RowFormat::Csv, false),
                    (RowFormat::Csv, true),
                    (RowFormat::PlainCsv, false),
                ] {
                    let (writer, mut file) =
                        (RowWriter { format, has_semicolons, names_collection: false }, Vec::new());
                    if !exported[0].write(writer, &mut file, &ProgressBar::hidden()).unwrap().is_empty() {
                        inexact.extend((format != RowFormat::PlainCsv).then(|| format!("{kind} {value}")));
                        continue;
                    }
                    let text = str::from_utf8(&file).unwrap();
                    let rows = if format == RowFormat::Jsonl {
                        json_lines::read(text, &table, &[])
                    } else {
                        csv::read(&file, &table, &CsvOptions::default())
                    };
                    let read = "coalesce(unhex(?1 ->> '$[1].blob'), replace(?1 ->> '$[1].real', 'inf', '9e999') + 0, ?1 ->> 1)";
                    source
                        .execute(
                            &format!("insert into t values (null, {read})"),
                            [String::from_utf8(rows.expect(text).values).unwrap()],
                        )
                        .expect(text);
                    assert!(
                        !source
                            .prepare("select distinct quote(v) from t limit 1 offset 1")
                            .unwrap()
                            .exists([])
                            .unwrap(),
                        "{kind} {value}: {text}"
                    );
                }
            }
        }
        inexact.dedup();
        assert_eq!(inexact, Vec::<String>::new());
    }
}
