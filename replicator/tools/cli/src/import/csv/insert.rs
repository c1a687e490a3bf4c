//! Writes the statement that inserts a row of CSV or JSON lines, such as `insert into "t" ("a") values (?)`.

use replicator_offline::quoted;

use crate::{
    import::rows::Rows,
    sql::protocol::{Column, Table},
};

/// Returns an empty [`Rows`] with the `insert` statement for `table`. `values` pairs each column with its SQL
/// expression, such as `?`.
pub(crate) fn insert_into<'a>(table: &Table, values: impl Iterator<Item = (&'a Column, String)>) -> Rows {
    let (columns, values): (Vec<_>, Vec<_>) =
        values.map(|(column, value)| ((column.name.clone(), None), value)).unzip();
    let names = Vec::from_iter(columns.iter().map(|(name, _)| quoted(name))).join(", ");
    let insert = match values.is_empty() {
        true => format!("insert into {} default values", quoted(&table.name)),
        false => format!("insert into {} ({names}) values ({})", quoted(&table.name), values.join(", ")),
    };
    Rows { insert, columns, header_line: 1, ..Rows::default() }
}

/// Returns the expression for a column's default. SQLite reads `default tea` and `default "tea"` as texts.
pub(crate) fn default_of(column: &Column) -> Option<String> {
    let default = column.default.as_deref()?;
    let keywords = ["null", "true", "false", "current_time", "current_date", "current_timestamp"];
    let is_word =
        !default.starts_with(|c: char| c.is_ascii_digit()) && default.chars().all(|c| c.is_alphanumeric() || c == '_');
    let text = match default.get(..1) {
        Some(quote @ ("\"" | "`" | "[")) if default.ends_with(['"', '`', ']']) => {
            default[1..default.len() - 1].replace(&quote.repeat(2), quote)
        }
        _ if is_word && !keywords.contains(&&*default.to_ascii_lowercase()) => default.to_owned(),
        _ => return Some(format!("({default})")),
    };
    Some(format!("'{}'", text.replace('\'', "''")))
}
