//! Detects whether a statement that runs [in steps](super::in_steps) would read rows that its earlier steps have changed.
//!
//! As a single statement, SQLite selects all rows before changing any, so steps would give a different result. The
//! analysis is conservative: in doubt, it reports a conflict.

use rusqlite::Connection;

use crate::sql::{
    Result, schema,
    statements::{rules::Seen, script},
};

/// Describes the conflict, if any, of a statement that changes `table`. `tokens` is the statement without the clause
/// that names `table` as its target.
pub(crate) fn find(
    connection: &Connection,
    table: &str,
    tokens: &[(usize, &str)],
    seen: &Seen,
) -> Result<Option<String>> {
    if let Some(source) = find_changing_source(connection, tokens, seen)? {
        let advice = "Steps need no `limit`, and other results of the subquery can be put into a table first";
        return Ok(Some(format!("a subquery or join reads {source}, which earlier steps may change. {advice}")));
    }
    let names = |column: &str| script::has_name(tokens.iter().copied(), column);
    let names_generated = schema::columns(connection, table)?.iter().any(|it| it.is_generated && names(&it.name));
    let mut changed = find_side_effects(connection, table, seen)?;
    changed.retain(|column| names_generated || names(column));
    let loses_rows = seen.deleted.contains(table) && seen.updated.iter().any(|(updated, _)| updated == table);
    let whole_table = (loses_rows || seen.inserted.contains(table)).then(|| table.to_owned());
    let place = changed.first().map(|column| format!("{table}.{column}")).or(whole_table);
    Ok(place.map(|place| {
        format!("a foreign key or trigger changes rows that later steps would read, in {place}. Run it without steps")
    }))
}

/// Returns the columns of `table` that triggers or foreign key actions may update in other rows when one row changes.
fn find_side_effects(connection: &Connection, table: &str, seen: &Seen) -> Result<Vec<String>> {
    let mut columns = Vec::new();
    for (trigger, updated, column) in &seen.updated_by_triggers {
        if updated == table && !updates_only_its_row(connection, trigger, table)? {
            columns.push(column.clone());
        }
    }
    // The authorizer can't tell the action of a foreign key from the statement itself.
    let cascading = r#"select lower("from") from pragma_foreign_key_list(?1)
        where on_update not in ('NO ACTION', 'RESTRICT') and lower("table") = ?2
        and ?3 = lower(coalesce("to", (select name from pragma_table_info(?2) where pk = seq + 1)))"#;
    for (parent, column) in &seen.updated {
        columns.extend(schema::texts(connection, cascading, (table, parent, column))?);
    }
    let nulling = r#"select "from" from pragma_foreign_key_list(?) where on_delete like 'SET%' and lower("table") = ?"#;
    for parent in &seen.deleted {
        columns.extend(schema::texts(connection, nulling, (table, parent))?);
    }
    if !columns.is_empty() {
        // A trigger that updates only its own row also fires for the other rows that change.
        let by_triggers = seen.updated_by_triggers.iter().filter(|(_, updated, _)| updated == table);
        columns.extend(by_triggers.map(|(.., column)| column.clone()));
    }
    Ok(columns)
}

/// Whether `trigger` is on `table`, and each of its updates ends like `where id = new.id`, where `id` is the table's
/// key.
fn updates_only_its_row(connection: &Connection, trigger: &str, table: &str) -> Result<bool> {
    let select = "select lower(sql) from sqlite_schema where type = 'trigger' and name = ? and lower(tbl_name) = ?";
    let sql = schema::texts(connection, select, [trigger, table])?.concat();
    let words = Vec::from_iter(script::tokens(&sql).map(|(_, token)| schema::unquoted(token)));
    let body = Vec::from_iter(words.iter().map(|word| &**word).skip_while(|word| *word != "begin"));
    let key = schema::primary_key(connection, table)?;
    let is_harmless = |statement: &[&str]| match statement {
        [.., "where", left, "=", "new" | "old", ".", right]
            if left == right && (key == [*left] || *left == "rowid") =>
        {
            true
        }
        other => !other.contains(&"update"),
    };
    Ok(!body.is_empty() && body.split(|word| *word == ";").all(is_harmless))
}

/// Finds a source of a subquery or join in `tokens` that the statement also writes, or that is a view, which may read a
/// written table.
fn find_changing_source(connection: &Connection, tokens: &[(usize, &str)], seen: &Seen) -> Result<Option<String>> {
    let mut sources = schema::texts(connection, "select lower(name) from sqlite_schema where type = 'view'", [])?;
    sources.extend(seen.written().into_iter().map(String::from));
    let word =
        |at: usize| tokens.get(at).map(|(_, token)| schema::unquoted(token).to_ascii_lowercase()).unwrap_or_default();
    let first = (0..tokens.len()).find(|at| matches!(&*word(*at), "from" | "in")).unwrap_or(tokens.len());
    let precedes_source =
        |at| matches!(&*word(at), "from" | "join" | "in" | "," | "(") || word(at) == "." && word(at - 1) == "main";
    // A string after `,` or `(` is a value. After `from` and `join`, SQLite treats a string as a table name.
    let precedes_string = |at: usize| {
        matches!(&*word(at), "," | "(") && tokens.get(at + 1).is_some_and(|(_, token)| token.starts_with('\''))
    };
    Ok((first..tokens.len())
        .filter(|&at| !precedes_string(at))
        .find(|&at| precedes_source(at) && sources.contains(&word(at + 1)) && word(at + 2) != ".")
        .map(|at| word(at + 1)))
}
