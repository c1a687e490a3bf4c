//! Finds what statements take from tables that they don't name, by foreign keys or triggers.
//!
//! The authorizer tells which tables a statement may change. Their rows are counted before and after it. A loss refuses
//! the request, so that the tool can name it first, and then send the request again.

use std::{collections::BTreeMap, mem};

use rusqlite::Connection;
use serde_json::json;

use super::{
    Error, Result,
    operator::{refuse, shortened},
    rules::Seen,
    schema::{self, quoted},
    script,
};

/// Maximum length of a refusal's lines as JSON, so that they fit the panic buffer.
const LINES_BYTES_MAX: usize = 3_600;

#[derive(Default)]
pub(super) struct Losses {
    /// Whether losses refuse the request.
    is_watched: bool,
    /// How many rows each table has lost, or how many values one of its columns.
    counts: BTreeMap<(String, Option<String>), i64>,
    /// Descriptions of the losses of the scripts that have ended.
    lost: Vec<String>,
    /// Whether the operator hasn't asked for the deletion or update that has caused a loss, as with `drop table`.
    is_unasked: bool,
}

impl Losses {
    pub(super) fn new(is_watched: bool) -> Self {
        Self { is_watched, ..Self::default() }
    }

    /// Lets `run` execute the statement `sql`, and counts what other tables lose.
    pub(super) fn during<T>(
        &mut self,
        connection: &Connection,
        (sql, seen): (&str, &Seen),
        run: impl FnOnce() -> Result<T>,
    ) -> Result<T> {
        if !self.is_watched || seen.deleted.is_empty() && seen.updated.is_empty() {
            return run();
        }
        let words = Vec::from_iter(script::outer_tokens(sql).map(|(_, word)| word.to_ascii_lowercase()));
        let is_unasked = words.iter().any(|word| word == "into" || word == "drop")
            || words.windows(3).any(|three| three == ["update", "or", "replace"]);
        let mut places = Vec::from_iter(seen.deleted.iter().map(|table| (table.clone(), None)));
        // Counting values reads the whole table, so it is done only for keys that may be reset unasked.
        for (table, column) in seen.updated.iter().filter(|_| is_unasked) {
            let key = "select 1 from pragma_foreign_key_list(?) where lower(\"from\") = ? and on_delete like 'SET %'";
            places.extend(
                connection.prepare(key)?.exists([table, column])?.then(|| (table.clone(), Some(column.clone()))),
            );
        }
        places.retain(|(table, _)| Some(table) != seen.target.as_ref());
        let before = places.iter().map(|place| count(connection, place)).collect::<Result<Vec<_>>>()?;
        let result = run()?;
        for (place, before) in places.into_iter().zip(before) {
            if let Some(lost @ 1..) = before.zip(count(connection, &place)?).map(|(before, after)| before - after) {
                *self.counts.entry(place).or_default() += lost;
                self.is_unasked |= is_unasked;
            }
        }
        Ok(result)
    }

    /// Ends a script: what the tables that still exist have lost is described, with this `suffix`.
    pub(super) fn end_script(&mut self, connection: &Connection, suffix: &str) -> Result<()> {
        for ((table, column), count) in mem::take(&mut self.counts) {
            let plural = if count == 1 { "" } else { "s" };
            self.lost.extend(schema::is_ordinary(connection, &table)?.then(|| match column {
                None => format!("{count} row{plural} of {table}{suffix}"),
                Some(column) => format!("{count} value{plural} of {table}.{column}{suffix}"),
            }));
        }
        Ok(())
    }

    /// Refuses the request if a table has lost something.
    pub(super) fn check(&mut self, connection: &Connection) -> Result<()> {
        self.check_with_risks(connection, &[])
    }

    /// Also refuses the request if there are `risks`. One refusal names both, as the tool asks only once.
    pub(super) fn check_with_risks(&mut self, connection: &Connection, risks: &[String]) -> Result<()> {
        self.end_script(connection, "")?;
        let lost =
            (!self.lost.is_empty()).then(|| format!("foreign keys or triggers also remove {}", self.lost.join(", ")));
        let mut lines = Vec::from_iter(lost.iter().chain(risks).map(|line| shortened(&Error::new(line))));
        let count = lines.len();
        if count == 0 {
            return Ok(());
        }
        while json!(lines).to_string().len() > LINES_BYTES_MAX {
            lines.pop();
        }
        lines.extend((lines.len() < count).then(|| format!("and {} more", count - lines.len())));
        refuse(&json!({ "message": lines.join("\n"), "is_unasked": self.is_unasked && lost.is_some() }))
    }
}

/// Counts the rows of a table, or the values of its column other than the default. None for views, virtual tables and
/// those of SQLite.
fn count(connection: &Connection, (table, column): &(String, Option<String>)) -> Result<Option<i64>> {
    if !schema::is_ordinary(connection, table)? {
        return Ok(None);
    }
    let default = "select ifnull(dflt_value, 'null') from pragma_table_info(?) where lower(name) = ?";
    let default = schema::texts(connection, default, (table, column))?.concat();
    let values = column.as_deref().map_or("*".into(), |column| format!("nullif({}, {default})", quoted(column)));
    let select = format!("select count({values}) from {}", quoted(table));
    Ok(connection.query_row(&select, [], |row| row.get(0))?)
}
