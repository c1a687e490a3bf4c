//! Detects *losses*: rows or values that a statement removes from other tables, through foreign key actions or
//! triggers.
//!
//! The authorizer reports which tables a statement may change, and their rows are counted before and after it. A loss
//! rejects the request, so that the CLI can show the loss to the operator before sending the request again.

use std::{collections::BTreeMap, mem};

use rusqlite::Connection;
use serde_json::json;

use crate::sql::{
    Error, Result,
    operator::{refuse, shortened},
    schema::{self, quoted},
    statements::{rules::Seen, script},
};

/// Maximum JSON-encoded length of a rejection's lines, so that they fit the panic buffer.
const LINES_BYTES_MAX: usize = 3_600;

#[derive(Default)]
pub(crate) struct Losses {
    /// Whether losses are counted, and cause the request to be rejected.
    is_watched: bool,
    /// Number of rows lost per `(table, None)`, and of values lost per `(table, Some(column))`.
    counts: BTreeMap<(String, Option<String>), i64>,
    /// Descriptions of the losses of finished scripts, such as `3 rows of orders`.
    lost: Vec<String>,
}

impl Losses {
    pub(crate) fn new(is_watched: bool) -> Self {
        Self { is_watched, ..Self::default() }
    }

    /// Executes the statement `sql` through `run`, and counts the rows and values that other tables lose.
    pub(crate) fn during<T>(
        &mut self,
        connection: &Connection,
        (sql, seen): (&str, &Seen),
        run: impl FnOnce() -> Result<T>,
    ) -> Result<T> {
        if !self.is_watched || seen.deleted.is_empty() && seen.updated.is_empty() {
            return run();
        }
        let words = Vec::from_iter(script::outer_tokens(sql).map(|(_, word)| word.to_ascii_lowercase()));
        let deletes_implicitly = words.iter().any(|word| word == "into" || word == "drop")
            || words.windows(3).any(|three| three == ["update", "or", "replace"]);
        let mut places = Vec::from_iter(seen.deleted.iter().map(|table| (table.clone(), None)));
        // Counting values scans the table, so do it only for foreign keys that an implicit deletion may set to null or
        // default.
        for (table, column) in seen.updated.iter().filter(|_| deletes_implicitly) {
            let key = "select 1 from pragma_foreign_key_list(?) where lower(\"from\") = ? and on_delete like 'SET %'";
            places.extend(
                connection.prepare(key)?.exists([table, column])?.then(|| (table.clone(), Some(column.clone()))),
            );
        }
        // An ended login is no lost data, as its owner can log in again.
        places.retain(|(table, _)| Some(table) != seen.target.as_ref() && table != "rsm_logins");
        let before = places.iter().map(|place| count(connection, place)).collect::<Result<Vec<_>>>()?;
        let result = run()?;
        for (place, before) in places.into_iter().zip(before) {
            if let Some(lost @ 1..) = before.zip(count(connection, &place)?).map(|(before, after)| before - after) {
                *self.counts.entry(place).or_default() += lost;
            }
        }
        Ok(result)
    }

    /// Moves the counts of a finished script into `lost`, as descriptions that end with `suffix`. Skips dropped tables.
    pub(crate) fn end_script(&mut self, connection: &Connection, suffix: &str) -> Result<()> {
        for ((table, column), count) in mem::take(&mut self.counts) {
            let plural = if count == 1 { "" } else { "s" };
            self.lost.extend(schema::is_ordinary(connection, &table)?.then(|| match column {
                None => format!("{count} row{plural} of {table}{suffix}"),
                Some(column) => format!("{count} value{plural} of {table}.{column}{suffix}"),
            }));
        }
        Ok(())
    }

    /// Rejects the request if a table has lost rows or values.
    pub(crate) fn check(&mut self, connection: &Connection) -> Result<()> {
        self.check_with_risks(connection, &[])
    }

    /// Rejects the request if there are losses or `risks`. One rejection lists both, as the CLI asks for confirmation
    /// only once.
    pub(crate) fn check_with_risks(&mut self, connection: &Connection, risks: &[String]) -> Result<()> {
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
        refuse(&json!({ "message": lines.join("\n") }))
    }
}

/// Counts a table's rows, or a column's values that are neither null nor the default. None for views, virtual tables
/// and internal tables.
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
