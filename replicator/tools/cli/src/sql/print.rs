//! Prints the results of SQL, and the schema.

use std::io::{self, IsTerminal as _};

use rusqlite::{Batch, Connection, fallible_iterator::FallibleIterator as _};
use serde_json::Value;

use super::protocol::{ResultSet, Schema};
use crate::{
    export::{RowWriter, inexact_remark},
    output::{self, EscapingStdout, Format},
};

/// Formats a result set as a text table. Empty if it has no columns.
pub(super) fn table(ResultSet { columns, rows, .. }: &ResultSet) -> String {
    if columns.is_empty() {
        return String::new();
    }
    let mut table = output::table(&[]);
    table.set_header(columns.iter().map(|name| one_line(name)));
    for row in rows {
        table.add_row(row.iter().map(|value| match value {
            Value::Null => "NULL".to_owned(),
            Value::String(text) => one_line(text),
            other => match (other["blob"].as_str(), other["real"].as_str()) {
                (Some(hex), _) => format!("x'{}'", one_line(hex)),
                (_, Some(infinity)) => one_line(infinity),
                _ => other.to_string(),
            },
        }));
    }
    output::table_text(&mut table)
}

/// Escapes a text for a cell, in which a tab would shift the following columns.
fn one_line(text: &str) -> String {
    output::escape(text).replace('\t', "\\t")
}

pub(super) fn changes(changes: u64, log_index: u64) -> String {
    format!("changed {changes} row{} at log index {log_index}", if changes == 1 { "" } else { "s" })
}

/// Prints rows as `replicator export` does.
pub(super) fn rows(
    ResultSet { columns, rows, types, .. }: ResultSet,
    writer: RowWriter,
    format: Format,
) -> io::Result<()> {
    let (columns, rows) = (distinct(columns), rows.into_iter().map(Ok));
    let inexact = match io::stdout().is_terminal() {
        true => writer.write_table("", &columns, &types, rows, EscapingStdout::default()),
        false => writer.write_table("", &columns, &types, rows, io::stdout()),
    };
    inexact?.iter().for_each(|column| output::print_remark(format, &inexact_remark(column)));
    if types.len() < columns.len() {
        output::print_remark(format, "the types of these columns are unknown, so an import may change their values");
    }
    Ok(())
}

/// Returns the declared types of the result `columns` of `sql`, with None for an expression. The module doesn't report
/// types, so the statements are prepared on an empty local copy of `schema`. Empty if that fails.
pub(super) fn declared_types(schema: &Schema, sql: &str, columns: &[String]) -> rusqlite::Result<Vec<Option<String>>> {
    let connection = Connection::open_in_memory()?;
    let definitions = schema.tables.iter().flat_map(|table| [&table.sql].into_iter().chain(&table.indexes));
    for definition in definitions.filter(|definition| definition.starts_with("CREATE ")) {
        _ = connection.execute(definition, []); // A failure matters only to the statements that use this table.
    }
    // SQLite reports no type for a column that was declared without one, as for an expression.
    let stored = || schema.tables.iter().filter(|it| !it.sql.starts_with("CREATE VIEW")).flat_map(|it| &it.columns);
    let untyped = |name: &str| stored().any(|it| it.name == name && it.declared_type.is_empty()).then(String::new);
    let (mut statements, mut types) = (Batch::new(&connection, sql), Vec::new());
    while let Ok(Some(statement)) = statements.next() {
        if statement.column_names().eq(columns) {
            types =
                statement.columns().map(|it| it.decl_type().map(String::from).or_else(|| untyped(it.name()))).collect();
        }
    }
    Ok(types)
}

/// Makes duplicate column names unique, as in `id`, `id:2`, because readers of CSV or JSON would keep only one of them.
fn distinct(columns: Vec<String>) -> Vec<String> {
    let mut names: Vec<String> = Vec::new();
    for column in columns {
        let numbered = (2..).map(|number| format!("{column}:{number}"));
        let free = [column.clone()].into_iter().chain(numbered).find(|name| !names.contains(name));
        names.extend(free);
    }
    names
}

/// Formats a schema as the SQL that creates it.
pub(super) fn schema(Schema { tables, migrations }: &Schema) -> String {
    let mut text = String::new();
    for table in tables {
        for statement in [&table.sql].into_iter().chain(&table.indexes) {
            text += &format!("{};\n", output::escape_lines(&statement.replace("\r\n", "\n")));
        }
        text.push('\n');
    }
    text.extend(migrations.notes().map(|note| format!("-- {}\n", output::escape(&note))));
    let migrations = &migrations.applied;
    let applied = if migrations.is_empty() { "none".to_owned() } else { output::escape(&migrations.join(", ")) };
    format!("{text}-- applied migrations: {applied}\n")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn table_shows_each_value_exactly_and_on_one_line() {
        let rows = json!([[i64::MIN, "a\n\u{1b}[31m\tb"], [null, { "blob": "00ff" }], [2.0, { "real": "-inf" }]]);
        let result = json!({ "columns": ["n", "a\nb"], "rows": rows, "changes": 0, "is_cut": false });
        let text = table(&serde_json::from_value(result).unwrap());
        let lines: Vec<Vec<&str>> = text.lines().map(|line| line.split_whitespace().collect()).collect();
        let first = ["-9223372036854775808", r"a\n\u001b[31m\tb"];
        assert_eq!(lines, [["n", r"a\nb"], first, ["NULL", "x'00ff'"], ["2.0", "-inf"]]);
    }

    #[test]
    fn columns_of_a_result_have_the_types_of_their_sources() {
        let columns = json!([{ "name": "v", "type": "", "not_null": false, "default": null }]);
        let table =
            json!({ "name": "t", "sql": "CREATE TABLE t (k uuid, n int, v)", "indexes": [], "columns": columns });
        let schema = serde_json::from_value(json!({ "tables": [table] })).unwrap();
        let sql = "select 1; select k as id, avg(n) as n, v from t where n > ?; delete from t";
        let types = declared_types(&schema, sql, &["id", "n", "v"].map(String::from)).unwrap();
        assert_eq!(types, [Some("uuid".to_owned()), None, Some(String::new())]);
    }

    #[test]
    fn columns_of_a_join_get_distinct_names() {
        assert_eq!(distinct(["id", "id:2", "id", "a"].map(String::from).into()), ["id", "id:2", "id:3", "a"]);
    }
}
