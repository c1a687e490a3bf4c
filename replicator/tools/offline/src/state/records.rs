//! Reads the snapshots of plain SDK modules (not services), record by record.

use std::{
    collections::{BTreeMap, HashMap},
    fmt,
    io::{self, Write as _},
};

use bytes::Bytes;
use replicator_machine::{Presenter, Shown};
use serde::{
    Deserialize, Deserializer,
    de::{MapAccess, Visitor},
};
use serde_json::Value;
use xxhash_rust::xxh3::xxh3_64;

use super::{ModuleState, Packed};
use crate::{OfflineError, spool::Spool};

/// Name of the collection for records that the module doesn't render as JSON.
const UNKNOWN: &str = "_unknown";

/// Converts the records to a MessagePack map with an array of rows for each collection. None if the module renders none
/// of its records as JSON.
pub(super) fn readable(state: &ModuleState) -> Result<Option<Bytes>, OfflineError> {
    let mut presenter = Presenter::new(state.module.clone());
    let mut collections: BTreeMap<String, (u32, Spool)> = BTreeMap::new();
    let mut add = |name: String, mut encoded: &[u8]| {
        let (count, rows) = collections.entry(name).or_insert((0, Spool::new()));
        *count += 1;
        rows.write_all(encoded).map_err(OfflineError::Scratch)?;
        debug_assert!(Packed::validate(&mut encoded).is_some());
        Ok::<(), OfflineError>(())
    };
    for record in state.stream.records() {
        let Some(rows) = show(&mut presenter, record)? else {
            add(UNKNOWN.to_owned(), &[&[0xc6][..], &(record.len() as u32).to_be_bytes(), record].concat())?;
            continue;
        };
        for (name, Row(fields)) in rows {
            let mut encoded = Vec::new();
            put_map(&mut encoded, fields.len());
            for (name, value) in fields {
                put_text(&mut encoded, &name);
                rmp_serde::encode::write(&mut encoded, &value).expect("JSON can be encoded");
            }
            add(name, &encoded)?;
        }
    }
    if collections.keys().all(|name| name == UNKNOWN) {
        return Ok(None);
    }
    join(collections).map(Some).map_err(OfflineError::Scratch)
}

fn join(collections: BTreeMap<String, (u32, Spool)>) -> io::Result<Bytes> {
    let (mut joined, mut head) = (Spool::new(), Vec::new());
    put_map(&mut head, collections.len());
    for (name, (count, rows)) in collections {
        put_text(&mut head, &name);
        head.push(0xdd);
        head.extend(count.to_be_bytes());
        joined.write_all(&std::mem::take(&mut head))?;
        joined.write_all(&rows.finish()?)?;
    }
    joined.finish()
}

/// Appends the header of a MessagePack map with `entries` entries.
pub(super) fn put_map(encoded: &mut Vec<u8>, entries: usize) {
    encoded.push(0xdf);
    encoded.extend((entries as u32).to_be_bytes());
}

pub(super) fn put_text(encoded: &mut Vec<u8>, text: &str) {
    rmp_serde::encode::write(encoded, text).expect("text can be encoded");
}

/// The kind of a record: the collection that a module names, or else the record's first byte.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Named(String),
    Unnamed(Option<u8>),
}

/// Returns, for each kind of record, how many fewer rows or records `kept` has than `written`. `migrates` is true if their
/// schema versions differ.
pub(super) fn count_lost(
    written: &ModuleState,
    kept: &ModuleState,
    migrates: bool,
) -> Result<Vec<(String, usize)>, OfflineError> {
    // Cancel out identical records by hash first, so that only changed records need to be rendered to find their kind.
    let mut surplus: HashMap<u64, i64> = HashMap::new();
    for (state, step) in [(written, 1), (kept, -1)] {
        state.stream.records().for_each(|record| *surplus.entry(xxh3_64(record)).or_default() += step);
    }
    let mut lost: BTreeMap<Kind, i64> = BTreeMap::new();
    for (state, other, step) in [(written, kept, 1), (kept, written, -1)] {
        // Fall back to the other module version for rendering, so that kinds match even if only one version renders
        // records.
        let mut presenters = [state, other].map(|state| Presenter::new(state.module.clone()));
        for record in state.stream.records() {
            let Some(left) = surplus.get_mut(&xxh3_64(record)).filter(|left| left.signum() == step) else { continue };
            *left -= step;
            let shown = presenters.iter_mut().find_map(|presenter| show(presenter, record).transpose()).transpose()?;
            match shown {
                Some(rows) => {
                    rows.into_iter().for_each(|(name, _)| *lost.entry(Kind::Named(name)).or_default() += step)
                }
                None => *lost.entry(Kind::Unnamed(record.first().copied())).or_default() += step,
            }
        }
    }
    // A new schema may use different first bytes, so in a migration unnamed records count as lost only if their total
    // has dropped.
    let unnamed: i64 = lost.iter().filter(|(kind, _)| matches!(kind, Kind::Unnamed(_))).map(|(_, count)| count).sum();
    let named = lost.into_iter().filter(|(_, count)| *count > 0).filter_map(|(kind, count)| match kind {
        Kind::Named(name) => Some((name, count as usize)),
        Kind::Unnamed(_) if migrates && unnamed <= 0 => None,
        Kind::Unnamed(Some(byte)) => Some((format!("first byte {byte}"), count as usize)),
        Kind::Unnamed(None) => Some(("empty".to_owned(), count as usize)),
    });
    Ok(named.collect())
}

/// Has the module render `record` as a row, `{"COLLECTION": {…}}`, or as an array of rows. Returns each row with the name
/// of its collection, or `None` for any other rendering.
fn show(presenter: &mut Presenter, record: &[u8]) -> Result<Option<Vec<(String, Row)>>, OfflineError> {
    let Some(shown) = presenter.show(Shown::Record(record)).map_err(OfflineError::Query)? else { return Ok(None) };
    let rows: serde_json::Result<Vec<BTreeMap<String, Row>>> = match shown.trim_start().starts_with('[') {
        true => serde_json::from_str(&shown),
        false => serde_json::from_str(&shown).map(|row| vec![row]),
    };
    let rows = rows.ok().filter(|rows| rows.iter().all(|row| row.len() == 1));
    Ok(rows.map(|rows| rows.into_iter().flatten().collect()))
}

/// The fields of a JSON object in their order, which a [`Value`] would lose.
struct Row(Vec<(String, Value)>);

impl<'de> Deserialize<'de> for Row {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self(Vec::new()))
    }
}

impl<'de> Visitor<'de> for Row {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut fields: A) -> Result<Self, A::Error> {
        while let Some(field) = fields.next_entry()? {
            self.0.push(field);
        }
        Ok(self)
    }
}
