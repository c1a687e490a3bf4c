//! The journal of numbered requests as a service with tables: the load of `laboratory torture --tables`.
#![forbid(unsafe_code)]

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use service::{Context, service, sql};

/// How many entries are kept. Deleting the older ones frees pages, which later entries use again.
const ENTRIES_KEPT: i64 = 2_000;

#[derive(Default, Serialize, Deserialize)]
pub struct Journal {
    /// For each writer, how many of its appends have repeated a number.
    doubled: BTreeMap<String, u64>,
}

/// A writer's request was executed.
#[derive(Serialize, JsonSchema)]
pub struct Appended {
    number: i64,
}

#[service(app = "journal-tables", schema = 1, tables = "migrations", events(Appended))]
impl Journal {
    /// Records a writer's number, and returns the position of this append among all appends, from 1.
    fn append(&mut self, cx: &mut Context, writer: String, number: i64, payload: String) -> sql::Result<i64> {
        let id: i64 =
            sql!("insert into entries (writer, payload) values (?, ?) returning id", writer, payload).fetch_one()?;
        sql!("delete from entries where id <= ?", id - ENTRIES_KEPT).execute()?;
        cx.emit(&format!("journal/{writer}"), &Appended { number });
        let before =
            sql!("select first, count from runs where writer = ? and first <= ? order by first desc", writer, number)
                .fetch_optional::<(i64, i64)>()?;
        let (first, count) = before.filter(|(first, count)| first + count >= number).unwrap_or((number, 0));
        if first + count > number {
            *self.doubled.entry(writer).or_default() += 1;
            return Ok(id);
        }
        let after = sql!("delete from runs where writer = ? and first = ? + 1 returning count", writer, number)
            .fetch_optional::<i64>()?;
        sql!("replace into runs values (?, ?, ?)", writer, first, count + 1 + after.unwrap_or(0)).execute()?;
        Ok(id)
    }

    /// How many of a writer's appends were repetitions, and then ` FIRST+COUNT` for each run of its numbers.
    fn runs(&self, writer: String) -> sql::Result<String> {
        let runs = sql!("select ' ' || first || '+' || count from runs where writer = ? order by first", writer)
            .fetch_all::<String>()?;
        Ok(format!("{}{}", self.doubled.get(&writer).unwrap_or(&0), runs.concat()))
    }

    /// Everybody may follow each journal.
    #[topics]
    fn may_follow(&self, topic: String) -> bool {
        topic.starts_with("journal/")
    }
}

#[cfg(test)]
mod tests {
    use service::testing::Harness;

    use super::*;

    #[test]
    fn gaps_and_repetitions_are_reported() {
        let mut journal = Harness::<Journal>::new();
        for (number, id) in [5, 1, 2, 7, 6, 0, 9, 7, 0].into_iter().zip(1..) {
            assert_eq!(journal.append(None, "a", number, ""), Ok(id));
        }
        assert_eq!(journal.runs(None, "a").unwrap(), "2 0+3 5+3 9+1");
        assert_eq!(journal.runs(None, "b").unwrap(), "0");
    }
}
