//! Runs a large `update` or `delete` in *steps*: batches of rows, each in a separate call.
//!
//! Each step adds the next range of the table's keys to the `where` clause. So each row is visited once, and no step
//! reads beyond its range. The last range ends at the highest key that existed when the statement started.

use rusqlite::{Connection, OptionalExtension as _, StatementStatus, types::Value};
use serde::Serialize;

use super::{losses::Losses, step_conflicts};
use crate::{
    context::json,
    sql::{
        Error, Result,
        database::Database,
        operator::bind,
        schema::{self, quoted},
        statements::{rules::Seen, script},
    },
};

/// The lower bound of the first key range: a SQL condition that is always true.
const FROM_START: &str = "1";

/// A statement that can run in steps.
pub(crate) struct Stepped<'a> {
    sql: &'a str,
    pub(crate) seen: Seen,
    /// The table that the statement changes, in lower case.
    pub(crate) table: String,
    key: Vec<String>,
    /// The table's alias in the statement, or else its quoted name.
    alias: String,
    /// The statement's text, ending with `where` or `and`, so that the range condition can be appended.
    head: String,
}

#[derive(Default, Serialize)]
pub(crate) struct Progress {
    pub(crate) changes: u64,
    /// The remaining key range, as a JSON array of two SQL conditions: lower and upper bound. None after the last step.
    pub(crate) after: Option<String>,
    /// The table's row count, for progress reports. Set only by the first step.
    pub(crate) total: Option<i64>,
    /// How many instructions SQLite has executed for the step.
    #[serde(skip)]
    pub(crate) instructions: u64,
}

impl<'a> Stepped<'a> {
    pub(crate) fn new(connection: &Connection, text: &'a str) -> Result<Self> {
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
        // The unary `+` keeps the planner from preferring another index to the key range. But joins and virtual tables
        // need indexable conditions.
        let is_join = find("set").is_some() && find("from").is_some();
        let plus = if is_join || !schema::is_ordinary(connection, &table)? { "" } else { "+" };
        let head = match find("where").map(|at| sql.split_at(outer[at].0 + "where".len())) {
            Some((before, condition)) => format!("{before} {plus}({condition}\n) and"),
            None => format!("{sql}\nwhere"),
        };
        Ok(Self { sql, seen, alias: alias.unwrap_or_else(|| quoted(&table)), table, key, head })
    }

    /// Returns the initial key range, which covers all current rows, in the format of [`Progress::after`].
    pub(crate) fn start(&self, connection: &Connection) -> Result<String> {
        let highest = self.find_key(connection, &format!("order by {} desc limit 1", self.columns(" desc, ")))?;
        let to = highest.map_or("0".to_owned(), |highest| format!("({}) <= ({highest})", self.columns(", ")));
        Ok(json(&[FROM_START, &to]))
    }

    /// Runs the statement on the next `rows` rows of the remaining key range `after`.
    pub(crate) fn step(
        &self,
        database: &Database,
        values: &[Value],
        (after, rows): (Option<&str>, u32),
        mut losses: Losses,
    ) -> Result<Progress> {
        let connection = &*database.connection;
        database.begin()?;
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

    pub(crate) fn count_left(&self, connection: &Connection, after: Option<&str>) -> Result<i64> {
        let [from, to] = self.bounds(connection, after)?;
        let count = format!("select count(*) from {} as {} where {from} and {to}", quoted(&self.table), self.alias);
        Ok(connection.query_row(&count, [], |row| row.get(0))?)
    }

    /// Returns the SQL conditions for the lower and upper bound of the remaining keys.
    fn bounds(&self, connection: &Connection, after: Option<&str>) -> Result<[String; 2]> {
        let after = after.map_or_else(|| self.start(connection), |after| Ok(after.to_owned()))?;
        serde_json::from_str(&after).map_err(|error| Error::new(error.to_string()))
    }

    /// Returns the SQL condition for the next `rows` keys, and the range that then remains ([`Progress::after`]).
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

    /// Returns the key's qualified column names, joined by `separator`.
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
