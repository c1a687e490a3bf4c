//! Runs a large `update` or `delete` in steps, each of which is a call of its own.
//!
//! A step gets the next range of the table's keys as a further condition. So each row is visited once, and no step reads
//! more than its range. The last range ends at the key that was the highest when the statement was given.

use rusqlite::{Connection, OptionalExtension as _, StatementStatus, types::Value};
use serde::Serialize;

use super::{
    Error, Result,
    database::Database,
    dependencies,
    losses::Losses,
    operator::bind,
    rules::Seen,
    schema::{self, quoted},
    script, step_conflicts,
};
use crate::context::json;

/// The lower condition of the first range.
const FROM_START: &str = "1";

/// A statement that can run in steps.
pub(super) struct Stepped<'a> {
    sql: &'a str,
    pub(super) seen: Seen,
    /// The table that the statement changes, in lower case.
    pub(super) table: String,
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
    /// How many instructions SQLite has executed for the step.
    #[serde(skip)]
    pub(super) instructions: u64,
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
        if let Some(conflict) = step_conflicts::find(connection, &table, &elsewhere, &seen)? {
            return unfit(&conflict);
        }
        let primary = schema::primary_key(connection, &table)?;
        if seen.updates_key(&table, &primary) {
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

    /// Returns the [`Progress::after`] that covers all rows that the table has now.
    pub(super) fn start(&self, connection: &Connection) -> Result<String> {
        let highest = self.find_key(connection, &format!("order by {} desc limit 1", self.columns(" desc, ")))?;
        let to = highest.map_or("0".to_owned(), |highest| format!("({}) <= ({highest})", self.columns(", ")));
        Ok(json(&[FROM_START, &to]))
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
        let [from, to] = self.bounds(connection, after)?;
        let total = (from == FROM_START).then(|| schema::count_rows(connection, &self.table)).transpose()?;
        let (range, after) = self.next_range(connection, [from, to], rows)?;
        let mut statement = connection.prepare(&format!("{} {range}", self.head))?;
        bind(&mut statement, values)?;
        let run = || database.count_changes(|| Ok(statement.raw_execute().map(drop)?));
        let changes = losses.during(connection, (self.sql, &self.seen), run).map_err(|error| {
            let is_orphan = error.to_string().contains("FOREIGN KEY");
            if is_orphan { Error::new(format!("{error} (foreign keys must hold after each step)")) } else { error }
        })?;
        let instructions = u64::from(statement.get_status(StatementStatus::VmStep) as u32);
        losses.check(connection).map(|()| Progress { changes, after, total, instructions })
    }

    pub(super) fn count_left(&self, connection: &Connection, after: Option<&str>) -> Result<i64> {
        let [from, to] = self.bounds(connection, after)?;
        let count = format!("select count(*) from {} as {} where {from} and {to}", quoted(&self.table), self.alias);
        Ok(connection.query_row(&count, [], |row| row.get(0))?)
    }

    /// Returns the two conditions for the keys that are left.
    fn bounds(&self, connection: &Connection, after: Option<&str>) -> Result<[String; 2]> {
        let after = after.map_or_else(|| self.start(connection), |after| Ok(after.to_owned()))?;
        serde_json::from_str(&after).map_err(|error| Error::new(error.to_string()))
    }

    /// Returns the condition for the next range, and [`Progress::after`].
    fn next_range(
        &self,
        connection: &Connection,
        [from, to]: [String; 2],
        rows: u32,
    ) -> Result<(String, Option<String>)> {
        let (columns, offset) = (self.columns(", "), rows.saturating_sub(1));
        Ok(
            match self
                .find_key(connection, &format!("where {from} and {to} order by {columns} limit 1 offset {offset}"))?
            {
                Some(last) => (
                    format!("{from} and ({columns}) <= ({last})"),
                    Some(json(&[format!("({columns}) > ({last})"), to])),
                ),
                None => (format!("{from} and {to}"), None),
            },
        )
    }

    /// Lists the columns of the key.
    fn columns(&self, separator: &str) -> String {
        Vec::from_iter(self.key.iter().map(|column| format!("{}.{}", self.alias, quoted(column)))).join(separator)
    }

    /// Returns, as SQL, the key of the first row that these `clauses` select.
    fn find_key(&self, connection: &Connection, clauses: &str) -> Result<Option<String>> {
        let Self { table, key, alias, .. } = self;
        let select = format!("select {} from {} as {alias} {clauses}", schema::literals(key), quoted(table));
        Ok(connection.query_row(&select, [], |row| row.get(0)).optional()?)
    }
}
