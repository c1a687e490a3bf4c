//! Computes a structural diff of two module states.

use std::collections::HashMap;

use serde_json::Value;

use super::{
    ModuleState, Packed,
    packed::{Token, join_by_key},
};
use crate::OfflineError;

/// Maximum number of differences to report. Further differences are only counted.
const DIFFERENCES_MAX: usize = 50;
/// Collections larger than this are displayed as their entry count only.
const VALUE_BYTES_MAX: usize = 64 << 10;

/// A difference between two states.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StateDifference {
    /// Path of the value, such as `lots[3].price`.
    pub path: String,
    /// The old value. `None` if the value was added.
    pub before: Option<Value>,
    /// The new value. `None` if the value was removed.
    pub after: Option<Value>,
}

/// The differences between two states.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StateDifferences {
    /// Up to `DIFFERENCES_MAX` differences, drawn evenly from the state's fields and tables.
    pub first: Vec<StateDifference>,
    /// The number of all differences.
    pub total: usize,
    /// The names of the SQL tables that differ.
    pub tables: Vec<String>,
}

impl StateDifferences {
    /// Compares two states. Returns `None` if either isn't [readable](ModuleState::readable).
    pub(crate) fn between(before: &ModuleState, after: &ModuleState) -> Result<Option<Self>, OfflineError> {
        let Some((old, new)) = before.readable()?.zip(after.readable()?) else { return Ok(None) };
        let mut search = Search::new();
        search.compare("", old.value(), new.value(), true);
        let tables = before.open_databases(after)?.map(|databases| databases.compare(&mut search)).transpose()?;
        Ok(Some(Self { tables: tables.unwrap_or_default(), ..search.finish() }))
    }
}

pub(super) struct Search {
    /// The first differences found, grouped by struct field or SQL table.
    groups: Vec<Vec<StateDifference>>,
    pub(super) total: usize,
}

/// An item of an array, with its index.
type Item<'a> = (usize, Packed<'a>);

impl Search {
    pub(super) fn new() -> Self {
        Self { groups: vec![Vec::new()], total: 0 }
    }

    pub(super) fn begin_group(&mut self) {
        if self.groups.len() < DIFFERENCES_MAX && self.groups.last().is_some_and(|group| !group.is_empty()) {
            self.groups.push(Vec::new());
        }
    }

    /// Counts a difference, and keeps it if it is among the first of its group.
    pub(super) fn add(&mut self, difference: impl FnOnce() -> StateDifference) {
        self.total += 1;
        if let Some(group) = self.groups.last_mut().filter(|group| group.len() < DIFFERENCES_MAX) {
            group.push(difference());
        }
    }

    pub(super) fn finish(self) -> StateDifferences {
        // Sample the groups evenly, so that many changes in a secondary index don't crowd out the change that caused
        // them.
        let mut ranked: Vec<_> = self.groups.into_iter().flat_map(|group| (0..).zip(group)).enumerate().collect();
        ranked.sort_by_key(|(_, (rank, _))| *rank);
        ranked.truncate(DIFFERENCES_MAX);
        ranked.sort_by_key(|(order, _)| *order);
        let first = ranked.into_iter().map(|(_, (_, difference))| difference).collect();
        StateDifferences { first, total: self.total, tables: Vec::new() }
    }

    /// Recursively diffs two values at `path`. `is_field` is true if `path` consists only of struct fields, outside any
    /// collection.
    fn compare(&mut self, path: &str, before: Packed<'_>, after: Packed<'_>, is_field: bool) {
        match (before.token(), after.token()) {
            _ if before == after || before.is_copy_of_tables() && after.is_copy_of_tables() => {}
            (Token::Map(_), Token::Map(_)) => {
                let has_fields = is_field && (path.is_empty() || after.is_struct());
                self.compare_maps(path, before, after, has_fields);
            }
            (Token::Array(_), Token::Array(_)) => self.compare_arrays(path, before, after),
            _ => self.add_values(|| path.to_owned(), Some(before), Some(after)),
        }
    }

    fn compare_maps(&mut self, path: &str, before: Packed<'_>, after: Packed<'_>, has_fields: bool) {
        let join = |key: Packed<'_>| format!("{path}{}{}", if path.is_empty() { "" } else { "." }, key.to_text());
        let (removed, added) = join_by_key(before, after, |key, before, after| {
            if before != after {
                self.compare(&join(key), before, after, has_fields);
                if has_fields {
                    self.begin_group();
                }
            }
        });
        removed.into_iter().for_each(|(key, value)| self.add_values(|| join(key), Some(value), None));
        added.into_iter().for_each(|(key, value)| self.add_values(|| join(key), None, Some(value)));
    }

    /// Compares two lists or sets. An item that has only moved, because others were inserted or removed, is unchanged.
    fn compare_arrays(&mut self, path: &str, before: Packed<'_>, after: Packed<'_>) {
        let at = |index: usize| format!("{path}[{index}]");
        let (mut before, mut after): (Vec<Item<'_>>, Vec<Item<'_>>) =
            (before.values().enumerate().collect(), after.values().enumerate().collect());
        // Trim the common prefix and suffix.
        let equal = before.iter().zip(&after).take_while(|(before, after)| before == after).count();
        before.drain(..equal);
        after.drain(..equal);
        while before.last().zip(after.last()).is_some_and(|(before, after)| before.1 == after.1) {
            before.pop();
            after.pop();
        }
        // Compare by position if the items were only reordered, or if that yields no more differences than matching by
        // value.
        let (removed, added) = (without(&before, &after), without(&after, &before));
        let in_place = before.iter().zip(&after).filter(|(before, after)| before != after);
        let is_reordered = removed.is_empty() && added.is_empty();
        if before.len() == after.len() && (is_reordered || in_place.clone().count() <= removed.len() + added.len()) {
            return in_place.for_each(|(before, after)| self.compare(&at(after.0), before.1, after.1, false));
        }
        // Pair a removed struct with an added struct if their first fields, usually ids, are equal. Diff such a pair as
        // one modified item.
        let mut by_id = HashMap::new();
        for item in &added {
            by_id.extend(item.1.fields().next().map(|id| (id, *item)));
        }
        let mut changed = Vec::new();
        for (index, before) in removed {
            match before.fields().next().and_then(|id| by_id.remove(&id)) {
                Some((index, after)) => {
                    changed.push(index);
                    self.compare(&at(index), before, after, false);
                }
                None => self.add_values(|| at(index), Some(before), None),
            }
        }
        changed.sort_unstable();
        let added = added.into_iter().filter(|(index, _)| changed.binary_search(index).is_err());
        added.for_each(|(index, value)| self.add_values(|| at(index), None, Some(value)));
    }

    fn add_values(&mut self, path: impl FnOnce() -> String, before: Option<Packed<'_>>, after: Option<Packed<'_>>) {
        self.add(|| StateDifference { path: path(), before: before.map(shown), after: after.map(shown) });
    }
}

/// Returns the multiset difference `items - others`, comparing by value.
fn without<'a>(items: &[Item<'a>], others: &[Item<'a>]) -> Vec<Item<'a>> {
    let mut counts: HashMap<Packed<'a>, usize> = HashMap::new();
    others.iter().for_each(|(_, value)| *counts.entry(*value).or_default() += 1);
    let mut take = |value| counts.get_mut(value).filter(|count| **count > 0).map(|count| *count -= 1);
    items.iter().filter(|(_, value)| take(value).is_none()).copied().collect()
}

fn shown(value: Packed<'_>) -> Value {
    match value.count() {
        Some(count) if value.encoded().len() > VALUE_BYTES_MAX => format!("({count} entries)").into(),
        _ => value.to_json(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::state::encode;

    fn differences(before: Value, after: Value) -> (Vec<String>, usize) {
        let mut search = Search::new();
        search.compare("", encode(&before).value(), encode(&after).value(), true);
        let found = search.finish();
        let text = |value: &Option<Value>| value.as_ref().map_or_else(|| "-".to_owned(), Value::to_string);
        let line = |one: &StateDifference| format!("{} {} {}", one.path, text(&one.before), text(&one.after));
        (found.first.iter().map(line).collect(), found.total)
    }

    #[test]
    fn changes_are_named_by_their_fields_and_keys() {
        let before = json!({ "rooms": { "7": "ann", "8": "bob" }, "taken": [7, 8] });
        let (lines, total) = differences(before.clone(), json!({ "rooms": { "7": "bob" }, "taken": [7, 8, 9] }));
        assert_eq!(lines, [r#"rooms.7 "ann" "bob""#, r#"rooms.8 "bob" -"#, "taken[2] - 9"]);
        assert_eq!((total, differences(before.clone(), before).1), (3, 0));
    }

    #[test]
    fn items_that_have_only_moved_are_unchanged() {
        let row = |id: u8, n: u8| json!({ "id": id, "n": n });
        for (before, after, expected) in [
            (json!([[2, 0], [3, 1]]), json!([[1, 2], [2, 0], [3, 1]]), &["[0] - [1,2]"][..]),
            (json!([1, 2, 3, 4]), json!([2, 3, 4, 5]), &["[0] 1 -", "[3] - 5"]),
            (json!([0, 0, 0, 0]), json!([1, 0, 0, 1]), &["[0] 0 1", "[3] 0 1"]),
            (json!([1, 2]), json!([2, 1]), &["[0] 1 2", "[1] 2 1"]),
            (
                json!([row(1, 0), row(2, 0), row(3, 0)]),
                json!([row(2, 0), row(3, 9)]),
                &[r#"[0] {"id":1,"n":0} -"#, "[1].n 0 9"],
            ),
        ] {
            assert_eq!(differences(before, after).0, expected);
        }
    }

    #[test]
    fn many_changes_of_one_field_hide_no_other_field() {
        let after = json!({ "index": (0..100).collect::<Vec<_>>(), "name": "new" });
        let (lines, total) = differences(json!({ "index": [], "name": "old" }), after);
        assert_eq!((lines.len(), total, &*lines[DIFFERENCES_MAX - 1]), (DIFFERENCES_MAX, 101, r#"name "old" "new""#));
    }
}
