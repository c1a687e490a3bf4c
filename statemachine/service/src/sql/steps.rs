//! Runs a large `update` or `delete` in steps, each of which is a request of its own.
//!
//! A step gets the next range of the table's keys as a further condition. So each row is visited once, and no step reads
//! more than its range. The last range ends at the key that was the highest at the first step.

use rusqlite::{Connection, OptionalExtension as _, types::Value};
use serde::Serialize;

use super::{
    Error, Result,
    database::Database,
    dependencies,
    losses::Losses,
    operator::bind,
    rules::Seen,
    schema::{self, quoted},
    script,
};
use crate::context::json;

/// A statement that can run in steps.
pub(super) struct Stepped<'a> {
    sql: &'a str,
    pub(super) seen: Seen,
    table: String,
    key: Vec<String>,
    /// The table's name within the statement.
    alias: String,
    /// The statement up to the place of the further condition.
    head: String,
}

#[derive(Default, Serialize)]
pub(super) struct Progress {
    pub(super) changes: u64,
    /// The two conditions for the keys that are left, as JSON. None after the last step.
    pub(super) after: Option<String>,
    /// How many rows all steps will visit. Only the first step tells that.
    pub(super) total: Option<i64>,
}

impl<'a> Stepped<'a> {
    pub(super) fn new(connection: &Connection, text: &'a str) -> Result<Self> {
        let unfit = |why: &str| Err(Error::new(format!("this can't run in steps: {why}")));
        let [(_, sql)] = Vec::from_iter(script::statements(text))[..] else { return unfit("give one statement") };
        let (prepared, seen) = Seen::during(|| connection.prepare(sql));
        let outer = Vec::from_iter(script::outer_tokens(sql));
        let find = |word: &str| outer.iter().position(|(_, token)| token.eq_ignore_ascii_case(word));
        let only_changes = prepared?.column_count() == 0 && !seen.changes_schema && find("into").is_none();
        let (true, Some(verb), Some(table)) = (only_changes, find("update").or(find("delete")), seen.target.clone())
        else {
            return unfit("give an update or a delete, without `returning`");
        };
        let named = &outer[verb..find("set").or(find("where")).unwrap_or(outer.len())];
        let is_elsewhere = |(at, _): &(usize, &str)| named.iter().all(|(own, _)| own != at);
        let elsewhere = Vec::from_iter(script::tokens(sql).filter(is_elsewhere));
        if let Some(source) = find_changing_source(connection, &elsewhere, &seen)? {
            let advice = "Steps need no `limit`, and other results of the subquery can be put into a table first";
            return unfit(&format!("a subquery or join reads {source}, which earlier steps may change. {advice}"));
        }
        let names =
            |column: &str| elsewhere.iter().any(|(_, word)| schema::unquoted(word).eq_ignore_ascii_case(column));
        let updates_named = seen.updated_by_triggers.iter().any(|(updated, column)| *updated == table && names(column));
        if updates_named || seen.deleted.contains(&table) && seen.updated.iter().any(|(updated, _)| *updated == table) {
            return unfit("a foreign key or trigger changes rows that later steps would read");
        }
        let primary = "select lower(name) from pragma_table_info(?) where pk order by pk";
        let primary = schema::texts(connection, primary, [&table])?;
        let is_key = |column: &String| primary.contains(column) || column == "rowid";
        if seen.updated.iter().any(|(updated, column)| *updated == table && is_key(column)) {
            return unfit("it changes the primary key, so it could visit a row twice");
        }
        let key = if schema::has_rowid(connection, &table) { vec!["_rowid_".to_owned()] } else { primary };
        if key.is_empty() {
            return unfit("it must change a table, and not a view");
        }
        let alias = named.windows(2).find(|pair| pair[0].1.eq_ignore_ascii_case("as")).map(|pair| pair[1].1.to_owned());
        // With `+`, no other index competes with the range. But a join and a virtual table need their conditions.
        let is_join = find("set").is_some() && find("from").is_some();
        let plus = if is_join || !schema::is_ordinary(connection, &table)? { "" } else { "+" };
        let head = match find("where").map(|at| sql.split_at(outer[at].0 + "where".len())) {
            Some((before, condition)) => format!("{before} {plus}({condition}\n) and"),
            None => format!("{sql}\nwhere"),
        };
        Ok(Self { sql, seen, alias: alias.unwrap_or_else(|| quoted(&table)), table, key, head })
    }

    /// Returns a text that changes when the table is rebuilt, which may give its rows other rowids.
    pub(super) fn table_mark(&self, connection: &Connection) -> Result<String> {
        let select = "select rootpage || ';' from sqlite_schema where type = 'table' and lower(name) = ?";
        Ok(schema::texts(connection, select, [&self.table])?.concat())
    }

    /// Makes the step over the next `rows` rows.
    pub(super) fn step(
        &self,
        database: &Database,
        values: &[Value],
        (after, rows): (Option<&str>, u32),
        mut losses: Losses,
    ) -> Result<Progress> {
        let connection = &*database.connection;
        database.begin()?;
        dependencies::announce_anything();
        let total = after.is_none().then(|| schema::count_rows(connection, &self.table)).transpose()?;
        let (range, after) = self.next_range(connection, after, rows)?;
        let mut statement = connection.prepare(&format!("{} {range}", self.head))?;
        bind(&mut statement, values)?;
        let run = || database.count_changes(|| Ok(statement.raw_execute().map(drop)?));
        let changes = losses.during(connection, (self.sql, &self.seen), run)?;
        losses.check(connection).map(|()| Progress { changes, after, total })
    }

    /// Returns the condition for the next range, and [`Progress::after`].
    fn next_range(&self, connection: &Connection, after: Option<&str>, rows: u32) -> Result<(String, Option<String>)> {
        let Self { table, key, alias, .. } = self;
        let names = Vec::from_iter(key.iter().map(|column| format!("{alias}.{}", quoted(column))));
        let (columns, select) =
            (names.join(", "), format!("select {} from {} as {alias}", schema::literals(key), quoted(table)));
        let find_key = |rest: String| {
            connection.query_row(&format!("{select} {rest}"), [], |row| row.get::<_, String>(0)).optional()
        };
        let [from, to]: [String; 2] = match after {
            Some(after) => serde_json::from_str(after).map_err(|error| Error::new(error.to_string()))?,
            None => {
                let highest = find_key(format!("order by {} desc limit 1", names.join(" desc, ")))?;
                ["1".to_owned(), highest.map_or("0".to_owned(), |highest| format!("({columns}) <= ({highest})"))]
            }
        };
        Ok(
            match find_key(format!(
                "where {from} and {to} order by {columns} limit 1 offset {}",
                rows.saturating_sub(1)
            ))? {
                Some(last) => (
                    format!("{from} and ({columns}) <= ({last})"),
                    Some(json(&[format!("({columns}) > ({last})"), to])),
                ),
                None => (format!("{from} and {to}"), None),
            },
        )
    }
}

/// Finds a table that these tokens select from and that the statement changes, or a view, which may read one.
fn find_changing_source(connection: &Connection, tokens: &[(usize, &str)], seen: &Seen) -> Result<Option<String>> {
    let mut sources = schema::texts(connection, "select lower(name) from sqlite_schema where type = 'view'", [])?;
    sources.extend(seen.written().into_iter().map(String::from));
    let word =
        |at: usize| tokens.get(at).map(|(_, token)| schema::unquoted(token).to_ascii_lowercase()).unwrap_or_default();
    let first = (0..tokens.len()).find(|at| matches!(&*word(*at), "from" | "in")).unwrap_or(tokens.len());
    let precedes_source =
        |at| matches!(&*word(at), "from" | "join" | "in" | "," | "(") || word(at) == "." && word(at - 1) == "main";
    Ok((first..tokens.len())
        .find(|&at| precedes_source(at) && sources.contains(&word(at + 1)) && word(at + 2) != ".")
        .map(|at| word(at + 1)))
}
