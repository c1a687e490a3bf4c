//! Finds the exportable data in a module's state: its SQL tables, and the lists, sets and maps in its fields.

use std::io::{self, Write};

use indicatif::ProgressBar;
use replicator_offline::{Collection, ModuleState};

use super::{RowWriter, tables::SqlTable};
use crate::{Failure, replay::state::decode_state};

/// A SQL table or a collection of the state, which is exported as one file.
pub(super) enum RowSet {
    Table(SqlTable),
    Collection(Collection),
}

impl RowSet {
    pub(super) fn name(&self) -> &str {
        match self {
            Self::Table(table) => &table.name,
            Self::Collection(collection) => &collection.name,
        }
    }

    pub(super) fn rows(&self) -> u64 {
        match self {
            Self::Table(table) => table.rows,
            Self::Collection(collection) => collection.rows(),
        }
    }

    pub(super) fn columns(&self) -> Vec<String> {
        match self {
            Self::Table(table) => table.columns.clone(),
            Self::Collection(collection) => collection.table().columns,
        }
    }

    /// Writes all rows. Returns all column names, and the columns whose values wouldn't survive a round trip through
    /// `import`.
    pub(super) fn write(&self, writer: RowWriter, out: impl Write, bar: &ProgressBar) -> io::Result<[Vec<String>; 2]> {
        match self {
            Self::Table(table) => Ok([table.columns.clone(), table.write(writer, out, bar)?]),
            Self::Collection(collection) => Ok([writer.write(collection, out, bar)?, Vec::new()]),
        }
    }
}

/// Returns the table or collection `wanted`, or else all of them.
pub(super) fn select(state: &ModuleState, wanted: Option<&str>) -> Result<Vec<RowSet>, Failure> {
    let tables = state.database().map(|database| SqlTable::all_of(&database)).transpose()?;
    let mut all: Vec<RowSet> = tables.into_iter().flatten().map(RowSet::Table).collect();
    if let Some(wanted) = wanted {
        if let Some(found) = all.iter().position(|table| table.name().eq_ignore_ascii_case(wanted)) {
            return Ok(vec![all.swap_remove(found)]);
        }
        if let Some(found) = decode_state(state)?.collection(wanted) {
            return Ok(vec![RowSet::Collection(found)]);
        }
    }
    all.extend(field_sets(state)?);
    match wanted {
        None => Ok(all),
        Some(wanted) => {
            Err(Failure::Usage(format!("there is no collection {wanted:?}; the state has {}", names(&all))))
        }
    }
}

/// Returns the collections of the data outside of tables.
pub(super) fn field_sets(state: &ModuleState) -> Result<Vec<RowSet>, Failure> {
    let mut collections = decode_state(state)?.collections();
    if state.database().is_some() {
        // A struct without fields is stored like an empty list.
        collections.retain(|collection| collection.name != "state" || collection.rows() > 0);
    }
    Ok(collections.into_iter().map(RowSet::Collection).collect())
}

pub(super) fn names(sets: &[RowSet]) -> String {
    sets.iter().map(RowSet::name).collect::<Vec<_>>().join(", ")
}
