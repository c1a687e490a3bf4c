//! Decides whether a migration is backward compatible, that is, purely additive, so that module versions without it can
//! still use the database.
//!
//! Only the tables that the migration touches are compared, so its cost doesn't grow with the schema.

use std::collections::{BTreeMap, BTreeSet};

use rusqlite::Connection;

use crate::sql::{
    Result,
    schema::{self, Column},
    statements::rules::Seen,
};

/// The tables and columns that one migration has changed so far. All names are in lower case.
pub(crate) struct Compatibility {
    /// The pre-existing tables and views that the migration hasn't touched yet.
    untouched: BTreeSet<String>,
    touched: BTreeMap<String, OldTable>,
    updated: BTreeSet<(String, String)>,
    deleted: BTreeSet<String>,
}

struct OldTable {
    columns: Vec<Column>,
    is_ordinary: bool,
}

impl Compatibility {
    pub(crate) fn new(connection: &Connection) -> Result<Self> {
        let (touched, updated, deleted) = Default::default();
        Ok(Self { untouched: schema::names(connection)?, touched, updated, deleted })
    }

    /// Records the old columns of the tables that a statement will touch. Call this before the statement runs.
    pub(crate) fn expect(&mut self, connection: &Connection, seen: &Seen) -> Result<()> {
        for name in seen.touched().filter_map(|name| self.untouched.take(name)) {
            // A view's columns can't be determined if one of its tables was dropped.
            let columns = schema::columns(connection, &name).unwrap_or_default();
            let is_ordinary = schema::is_ordinary(connection, &name)?;
            self.touched.insert(name, OldTable { columns, is_ordinary });
        }
        self.updated.extend(seen.updated.iter().cloned());
        self.deleted.extend(seen.deleted.iter().cloned());
        Ok(())
    }

    /// Returns the reason why the migration isn't backward compatible, or None if it is.
    pub(crate) fn find_break(&self, connection: &Connection) -> Result<Option<String>> {
        let names = schema::names(connection)?;
        if let Some(name) = self.touched.keys().chain(&self.untouched).find(|name| !names.contains(*name)) {
            return Ok(Some(format!("has dropped or renamed {name}")));
        }
        let columns = |name| schema::columns(connection, name).unwrap_or_default();
        Ok(self.touched.iter().find_map(|(name, old)| self.compare(name, old, &columns(name))))
    }

    fn compare(&self, name: &str, old: &OldTable, new: &[Column]) -> Option<String> {
        for column in &old.columns {
            let (path, key) = (format!("{name}.{}", column.name), (name.to_owned(), column.name.to_ascii_lowercase()));
            match new.iter().find(|other| other.name.eq_ignore_ascii_case(&column.name)) {
                None => return Some(format!("has dropped or renamed the column {path}")),
                Some(other) if !other.declared_type.eq_ignore_ascii_case(&column.declared_type) => {
                    return Some(format!("has changed the type of {path}"));
                }
                Some(_) if self.updated.contains(&key) => return Some(format!("has updated {path}")),
                Some(_) => {}
            }
        }
        let mut added = new.iter().filter(|column| old.columns.iter().all(|other| other.name != column.name));
        if let Some(required) = added.find(|column| column.not_null && column.default.is_none() && !column.is_generated)
        {
            return Some(format!("has added the required column {name}.{}", required.name));
        }
        (old.is_ordinary && self.deleted.contains(name)).then(|| format!("has rebuilt {name}, or deleted rows of it"))
    }
}
