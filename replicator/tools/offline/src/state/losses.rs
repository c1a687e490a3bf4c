//! Detects data loss in a module swap, by comparing the old module's snapshot with the new module's snapshot after the
//! restore.

use std::{collections::BTreeMap, fmt};

use xxhash_rust::xxh3::xxh3_64;

use super::{
    ModuleState, Packed,
    packed::{FIELDS_MAX, Field, Token, join_by_key},
    records, timers,
};
use crate::OfflineError;

/// Maximum number of paths for which losses are listed. Further losses are summed under `OTHERS`.
const NAMED_MAX: usize = 100;
const OTHERS: &str = "(others)";
const EMPTY_MAP: &[u8] = &[0x80];

/// The unit of [`Loss::count`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum LossKind {
    /// Values of a field that the new version doesn't have.
    Field,
    /// Entries of a collection.
    Entries,
    /// Values that the new version has replaced.
    Values,
    /// Snapshot records of a module that isn't a service.
    Records,
    /// Bytes by which a snapshot of unknown format has shrunk.
    Bytes,
    /// Rows of a table that a migration drops.
    Table,
    /// Values of a column that a migration drops.
    Column,
    /// Rows that a migration deletes.
    Rows,
    /// A migration statement that the module reports as potentially destructive. [`Loss::what`] holds the module's
    /// message.
    Risk,
    /// Repeating timers whose method the new version lacks. [`Loss::what`] holds the method.
    Timers,
    /// Timers that stay, but fail in the new version, or run without some of their values. [`Loss::what`] holds the
    /// method.
    UnknownTimers,
    /// Stored values of workflow runs that the new version's types drop. [`Loss::what`] holds the workflow, and where
    /// the values are.
    RunValues,
    /// A top-level variable of a TypeScript service that calls have changed.
    Variable,
}

impl LossKind {
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Field => "field",
            Self::Entries => "entries",
            Self::Values => "values",
            Self::Records => "records",
            Self::Bytes => "bytes",
            Self::Table => "table",
            Self::Column => "column",
            Self::Rows => "rows",
            Self::Risk => "risk",
            Self::Timers => "timers",
            Self::UnknownTimers => "unknown_timers",
            Self::RunValues => "run_values",
            Self::Variable => "variable",
        }
    }
}

/// Data at one path that a swap to the new module version would lose.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Loss {
    /// A path such as `orders[].note`, a table, a column such as `orders.note`, or a kind of records.
    pub what: String,
    pub kind: LossKind,
    pub count: u64,
    /// For lost collection entries: a SQL table that has gained the same number of rows, so the entries may have moved
    /// there.
    pub moved_to: Option<String>,
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [one, many] = match self.kind {
            LossKind::Field => ["value of this field", "values of this field"],
            LossKind::Entries => ["entry", "entries"],
            LossKind::Values => ["value, which is replaced", "values, which are replaced"],
            LossKind::Records => ["record", "records"],
            LossKind::Bytes => ["byte", "bytes"],
            LossKind::Table => ["row of this table, which is dropped", "rows of this table, which is dropped"],
            LossKind::Column => ["value of this column, which is dropped", "values of this column, which is dropped"],
            LossKind::Rows => ["row", "rows"],
            LossKind::Timers => ["repeated timer, which ends", "repeated timers, which end"],
            LossKind::UnknownTimers => [
                "waiting timer, whose method is missing or takes other arguments",
                "waiting timers, whose method is missing or takes other arguments",
            ],
            LossKind::RunValues => [
                "value in a workflow's run, which the new version doesn't keep",
                "values in a workflow's runs, which the new version doesn't keep",
            ],
            LossKind::Variable => return write!(f, "{}: the changes to this variable, which no swap keeps", self.what),
            LossKind::Risk => return write!(f, "perhaps some data, as {}", self.what),
        };
        write!(f, "{}: {} {}", self.what, self.count, if self.count == 1 { one } else { many })?;
        self.moved_to.iter().try_for_each(|table| write!(f, "; the table {table} has gained as many rows"))
    }
}

/// All data that a swap of modules loses.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Losses {
    /// True if the modules' schema versions differ. Values may then change on purpose, and a migration may have moved
    /// the data in `list` elsewhere.
    pub migrates: bool,
    pub list: Vec<Loss>,
}

impl Losses {
    /// Compares the old module's snapshot (`written`) with the new module's snapshot right after restoring it (`kept`).
    pub(crate) fn between(written: &ModuleState, kept: &ModuleState) -> Result<Self, OfflineError> {
        let mut search = Search::new(written.schema() != kept.schema());
        let (old, new) = (&written.stream, &kept.stream);
        if old == new {
            return Ok(search.finish());
        }
        if let Some((old, new)) = old.service_state().zip(new.service_state()) {
            // If all data has moved to SQL tables, the new state is a unit struct, which isn't encoded as a map. Treat
            // it as an empty map.
            search.compare(
                old,
                if old.has_names() && new.is_blank() { Packed::of_valid(EMPTY_MAP) } else { new },
                true,
            );
        } else if old.has_records() && new.has_records() {
            for (kind, count) in records::count_lost(written, kept, search.migrates)? {
                search.within(&kind, |search| search.add(LossKind::Records, count));
            }
        } else {
            search.add(LossKind::Bytes, old.bytes().saturating_sub(new.bytes()) as usize);
        }
        let mut losses = search.finish();
        losses.list.extend(old.service_timers().zip(new.service_timers()).into_iter().flat_map(timers::ended));
        if let Some(databases) = written.open_databases(kept)? {
            let tables = databases.losses()?;
            losses.list.iter_mut().for_each(|loss| loss.find_table(&tables.grown));
            losses.list.extend(tables.list);
        }
        Ok(losses)
    }
}

impl Loss {
    /// Sets `moved_to` to a table in `grown` that has gained exactly `count` rows, preferring the collection's name.
    /// The entries still count as lost, because equal counts don't prove that every field has moved.
    fn find_table(&mut self, grown: &[(String, u64)]) {
        let fitting = grown.iter().filter(|(_, rows)| self.kind == LossKind::Entries && *rows == self.count);
        self.moved_to = fitting.min_by_key(|(table, _)| *table != self.what).map(|(table, _)| table.clone());
    }
}

struct Search {
    migrates: bool,
    /// Path of the values that are being compared, with `[]` for any item of a collection.
    path: String,
    found: BTreeMap<String, BTreeMap<LossKind, u64>>,
}

impl Search {
    const fn new(migrates: bool) -> Self {
        Self { migrates, path: String::new(), found: BTreeMap::new() }
    }

    /// Recursively records the data in `old` that `new` lacks. If `is_same_item` is false, the values may belong to
    /// different items of a collection, so only missing fields count.
    fn compare(&mut self, old: Packed<'_>, new: Packed<'_>, is_same_item: bool) {
        match (old.token(), new.token()) {
            _ if old == new || old.is_blank() || old.is_copy_of_tables() => {}
            // The new version has moved the accounts into its tables.
            _ if old.is_field_of_accounts() && new.is_copy_of_tables() => {}
            // Single-entry maps may be different variants of an enum.
            (Token::Map(1), Token::Map(1)) if !is_same_item => {}
            (Token::Map(_), Token::Map(_)) => self.compare_maps(old, new, is_same_item),
            (Token::Array(_) | Token::Map(_), Token::Array(_) | Token::Map(_)) => {
                self.compare_items(old, new, is_same_item);
            }
            _ if !is_same_item => {}
            _ if new.is_blank() => self.add(LossKind::Values, 1),
            (old, new) if !self.migrates && !is_same_number(old, new) => self.add(LossKind::Values, 1),
            _ => {}
        }
    }

    fn compare_maps(&mut self, old: Packed<'_>, new: Packed<'_>, is_same_item: bool) {
        let is_struct = old.is_struct() || self.path.is_empty() && old.has_names();
        let (missing, added) = join_by_key(old, new, |key, old, new| {
            let step = key.name().filter(|_| is_struct).unwrap_or("[]");
            self.within(step, |search| search.compare(old, new, is_same_item));
        });
        // A struct whose fields all have one type looks like a map. If `new` is empty, assume an emptied map, because
        // empty structs are rare.
        let may_be_struct = is_struct || old.has_names() && !new.is_blank();
        if may_be_struct {
            for (key, value) in missing.into_iter().filter(|(_, value)| !value.is_blank() && !value.is_copy_of_tables())
            {
                self.within(&key.to_text(), |search| search.follow_field(value, &added, is_same_item));
            }
        } else if is_same_item {
            // A migration may have changed the keys, so added keys offset missing keys.
            self.add(LossKind::Entries, missing.len().saturating_sub(if self.migrates { added.len() } else { 0 }));
        }
    }

    /// Looks for a removed field's `value` among the `added` fields, in case the field was renamed or moved. Records a
    /// loss if there is no match.
    fn follow_field(&mut self, value: Packed<'_>, added: &[Field<'_>], is_same_item: bool) {
        let mut candidates = added.iter().take(FIELDS_MAX).map(|(_, value)| *value);
        if candidates.clone().any(|other| other == value || other.is_struct() && other.values().any(|of| of == value)) {
            return;
        }
        match value.count() {
            Some(count) => match candidates.find(|other| other.count() == Some(count)) {
                Some(successor) => self.compare(value, successor, is_same_item),
                None if value.is_struct() => self.add(LossKind::Field, 1),
                None => self.add(LossKind::Entries, count),
            },
            None => self.add(LossKind::Field, 1),
        }
    }

    /// Compares two arrays, or an array and a map, item by item.
    fn compare_items(&mut self, old: Packed<'_>, new: Packed<'_>, is_same_item: bool) {
        // Compare order-independent hashes, because the new version may order a set differently.
        let sum = |items: Packed<'_>| items.values().map(|item| xxh3_64(item.encoded())).fold(0, u64::wrapping_add);
        if sum(old) == sum(new) {
            return;
        }
        if is_same_item {
            self.add(LossKind::Entries, old.count().unwrap_or(0).saturating_sub(new.count().unwrap_or(0)));
        }
        let are_aligned = is_same_item && old.token() == new.token();
        self.within("[]", |search| old.values().zip(new.values()).for_each(|(a, b)| search.compare(a, b, are_aligned)));
    }

    /// Runs `work` with `step` temporarily appended to `self.path`.
    fn within(&mut self, step: &str, work: impl FnOnce(&mut Self)) {
        let length = self.path.len();
        if length > 0 && step != "[]" {
            self.path.push('.');
        }
        self.path += step;
        work(self);
        self.path.truncate(length);
    }

    fn add(&mut self, kind: LossKind, count: usize) {
        if count == 0 {
            return;
        }
        let path = if self.path.is_empty() { "state" } else { &self.path };
        let path = if self.found.len() < NAMED_MAX || self.found.contains_key(path) { path } else { OTHERS };
        *self.found.entry(path.to_owned()).or_default().entry(kind).or_default() += count as u64;
    }

    fn finish(self) -> Losses {
        let list = self.found.into_iter().flat_map(|(what, counts)| {
            counts.into_iter().map(move |(kind, count)| Loss { what: what.clone(), kind, count, moved_to: None })
        });
        Losses { migrates: self.migrates, list: list.collect() }
    }
}

/// Returns true if `new` is the same number as `old`, in a wider type.
fn is_same_number(old: Token<'_>, new: Token<'_>) -> bool {
    match (old, new) {
        (Token::Integer(old), Token::Single(new)) => old == new as i128,
        (Token::Integer(old), Token::Double(new)) => old == new as i128,
        (Token::Single(old), Token::Double(new)) => f64::from(old) == new,
        // A 128-bit integer is written as its bytes.
        (Token::Integer(old), Token::Bytes(new)) => old.to_be_bytes() == new,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::state::encode;

    fn lost(old: &Value, new: &Value, migrates: bool) -> String {
        let mut search = Search::new(migrates);
        search.compare(encode(old).value(), encode(new).value(), true);
        search.finish().list.iter().map(Loss::to_string).collect::<Vec<_>>().join("; ")
    }

    #[test]
    fn accounts_that_move_into_tables_are_not_lost() {
        let marked = json!({ "members": { "is_copy_of_tables": null } });
        let accounts =
            json!({ "members": { "accounts": { "ann": { "name": "Ann" } }, "logins": { "login:1": "ann" } } });
        assert_eq!(lost(&accounts, &marked, false), "");
        assert_ne!(lost(&json!({ "members": { "ann": 1, "bob": 2, "eve": 3 } }), &marked, true), "");
    }

    #[test]
    fn lost_fields_entries_and_values_are_counted() {
        let orders = |name: &str, notes: [Option<&str>; 3]| {
            let order = |note| json!({ "cents": 5, name: note });
            json!({ "orders": { "1": order(notes[0]), "2": order(notes[1]), "3": order(notes[2]) } })
        };
        let old = orders("note", [Some("a"), None, Some("b")]);
        for (old, new, expected) in [
            (old.clone(), orders("remark", [None; 3]), "orders[].note: 2 values of this field"),
            (old.clone(), orders("note", [None; 3]), "orders[].note: 2 values, which are replaced"),
            (old.clone(), json!({ "bookings": {} }), "orders: 3 entries"),
            (old, json!({ "orders": { "2": { "cents": 5 } } }), "orders: 2 entries"),
            (json!({ "counts": { "apples": 1, "pears": 2 } }), json!({ "counts": {} }), "counts: 2 entries"),
            (json!([{ "a": "x", "b": "y" }]), json!([{ "a": "x" }]), "[].b: 1 value of this field"),
            (
                json!([{ "a": 1, "b": 2 }, { "a": 3, "b": 4 }]),
                json!([{ "a": 3 }]),
                "[].b: 1 value of this field; state: 1 entry",
            ),
        ] {
            assert_eq!([false, true].map(|migrates| lost(&old, &new, migrates)), [expected; 2]);
        }
    }

    #[test]
    fn data_that_is_kept_in_another_form_is_no_loss() {
        for (old, new) in [
            (json!({ "a": 1 }), json!({ "a": 1.0, "b": 0 })),
            (json!({ "a": 1, "gone": null, "none": [] }), json!({ "a": 1 })),
            (json!({ "note": "x" }), json!({ "remark": "x" })),
            (json!({ "city": "Ulm" }), json!({ "address": { "city": "Ulm", "zip": 0 } })),
            (json!({ "old": [{ "a": 1 }] }), json!({ "new": [{ "a": 1, "b": 0 }] })),
            (json!({ "set": [1, 2, 3] }), json!({ "set": [3, 1, 2] })),
            (json!({ "rows": ["a", "b"] }), json!({ "rows": { "1": "a", "2": "b" } })),
        ] {
            assert_eq!(lost(&old, &new, false), "", "{old}");
        }
    }

    #[test]
    fn only_a_migration_may_change_values() {
        let (old, new) = (json!({ "price": 3 }), json!({ "price": 300 }));
        assert_eq!([false, true].map(|migrates| lost(&old, &new, migrates)), ["price: 1 value, which is replaced", ""]);
    }
}
