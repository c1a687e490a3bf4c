//! Computes a structural diff of two module states.

use std::collections::{HashMap, HashSet};

use serde_json::Value;

use super::{
    ModuleState, Packed,
    packed::{Field, Token, join_by_key},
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
        let mut search = Search { is_row_order_data: after.stream.service_state().is_some(), ..Search::new() };
        search.compare("", old.value(), new.value(), true);
        let tables = before.open_databases(after)?.map(|databases| databases.compare(&mut search)).transpose()?;
        Ok(Some(Self { tables: tables.unwrap_or_default(), ..search.finish() }))
    }
}

pub(super) struct Search {
    /// The first differences found, grouped by struct field or SQL table.
    groups: Vec<Vec<StateDifference>>,
    pub(super) total: usize,
    /// Whether the order of a collection's rows is part of the state. It is for a service's lists, but not for the
    /// records of other modules, which may write them in any order.
    is_row_order_data: bool,
}

/// An item of an array, with its index.
type Item<'a> = (usize, Packed<'a>);

impl Search {
    pub(super) fn new() -> Self {
        Self { groups: vec![Vec::new()], total: 0, is_row_order_data: true }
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
    fn compare_arrays(&mut self, path: &str, old: Packed<'_>, new: Packed<'_>) {
        let at = |index: usize| format!("{path}[{index}]");
        let (mut before, mut after): (Vec<Item<'_>>, Vec<Item<'_>>) =
            (old.values().enumerate().collect(), new.values().enumerate().collect());
        // Trim the common prefix and suffix.
        let equal = before.iter().zip(&after).take_while(|(before, after)| before == after).count();
        before.drain(..equal);
        after.drain(..equal);
        while before.last().zip(after.last()).is_some_and(|(before, after)| before.1 == after.1) {
            before.pop();
            after.pop();
        }
        let (removed, added) = (without(&before, &after), without(&after, &before));
        let is_reordered = removed.is_empty() && added.is_empty();
        let has_rows = before.iter().chain(&after).all(|(_, item)| item.has_names());
        if has_rows && is_reordered && self.is_row_order_data {
            let after = Some(format!("({} rows in another order)", after.len()).into());
            let before = Some(format!("({} rows)", before.len()).into());
            return self.add(|| StateDifference { path: path.to_owned(), before, after });
        }
        // Compare other items than rows by position if they were only reordered, or if that yields no more differences
        // than matching by value.
        let in_place = before.iter().zip(&after).filter(|(before, after)| before != after);
        let is_by_position = !has_rows && before.len() == after.len();
        if is_by_position && (is_reordered || in_place.clone().count() <= removed.len() + added.len()) {
            return in_place.for_each(|(before, after)| self.compare(&at(after.0), before.1, after.1, false));
        }
        // A removed and an added row with the same key are one modified row.
        let key = if removed.is_empty() || added.is_empty() { None } else { RowKey::find([old, new]) };
        let key_of = |row| key.and_then(|key| key.read(row));
        let mut by_key: HashMap<_, _> = added.iter().filter_map(|item| Some((key_of(item.1)?, *item))).collect();
        let mut changed = HashSet::new();
        for (index, before) in removed {
            match key_of(before).and_then(|key| by_key.remove(&key)) {
                Some((index, after)) => {
                    changed.insert(index);
                    self.compare(&at(index), before, after, false);
                }
                None => self.add_values(|| at(index), Some(before), None),
            }
        }
        let added = added.into_iter().filter(|(index, _)| !changed.contains(index));
        added.for_each(|(index, value)| self.add_values(|| at(index), None, Some(value)));
    }

    fn add_values(&mut self, path: impl FnOnce() -> String, before: Option<Packed<'_>>, after: Option<Packed<'_>>) {
        self.add(|| StateDifference { path: path(), before: before.map(shown), after: after.map(shown) });
    }
}

/// The fields that identify a row of a collection. A state doesn't declare them, so they are inferred from the rows.
#[derive(Clone, Copy)]
enum RowKey {
    /// The field `id`.
    Id,
    /// This many fields at the beginning of the row.
    Leading(usize),
}

impl RowKey {
    /// Returns the first candidate that all rows have, and that is unique within each of the two `arrays`.
    fn find(arrays: [Packed<'_>; 2]) -> Option<Self> {
        [Self::Id, Self::Leading(1), Self::Leading(2), Self::Leading(3)].into_iter().find(|key| {
            arrays.iter().all(|rows| {
                let mut seen = HashSet::new();
                rows.values().all(|row| key.read(row).is_some_and(|fields| seen.insert(fields)))
            })
        })
    }

    /// Returns the key's fields in `row`. None if the row has none of them.
    fn read(self, row: Packed<'_>) -> Option<Vec<Field<'_>>> {
        let fields: Vec<_> = match self {
            Self::Id => row.fields().filter(|(name, _)| name.name() == Some("id")).collect(),
            Self::Leading(count) => row.fields().take(count).collect(),
        };
        (!fields.is_empty()).then_some(fields)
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
    fn rows_are_matched_by_their_keys_and_never_by_position() {
        let row = |account: u8, room: u8, unread: u8| json!({ "account": account, "room": room, "unread": unread });
        let (a, b, c) = (row(1, 1, 0), row(1, 2, 0), row(2, 1, 0));
        let replaced = [format!("[1] {b} -"), format!("[2] - {}", row(1, 3, 0))];
        assert_eq!(differences(json!([a, b, c]), json!([a, c, row(1, 3, 0)])).0, replaced);
        assert_eq!(differences(json!([a, b, c]), json!([b, c, row(1, 1, 5)])).0, ["[2].unread 0 5"]);
        let by_id = differences(json!([{ "at": 1, "id": 7 }]), json!([{ "at": 2, "id": 7 }]));
        assert_eq!(by_id.0, ["[0].at 1 2"]);

        let (before, after) = (json!([a, b, c]), json!([b, c, a]));
        assert_eq!(differences(before.clone(), after.clone()).0, [r#" "(3 rows)" "(3 rows in another order)""#]);
        let mut of_records = Search { is_row_order_data: false, ..Search::new() };
        of_records.compare("", encode(&before).value(), encode(&after).value(), true);
        assert_eq!(of_records.total, 0);
    }

    #[test]
    fn many_changes_of_one_field_hide_no_other_field() {
        let after = json!({ "index": (0..100).collect::<Vec<_>>(), "name": "new" });
        let (lines, total) = differences(json!({ "index": [], "name": "old" }), after);
        assert_eq!((lines.len(), total, &*lines[DIFFERENCES_MAX - 1]), (DIFFERENCES_MAX, 101, r#"name "old" "new""#));
    }
}
