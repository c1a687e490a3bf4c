//! No-op stand-in for the SQL database when the feature `sql` is off. It adds no code to a module.

use statemachine::{Context as Entry, Output, RecordReader};

use crate::{Saved, Service};

#[derive(Debug)]
pub(crate) struct Tables;

/// No-op stand-in for the guard that gives a call access to the database.
pub(crate) struct Scope;

impl Tables {
    pub(crate) fn init<S>(begin: impl FnOnce() -> Result<S, String>) -> Result<(Self, S), String> {
        Ok((Self, begin()?))
    }

    pub(crate) fn enter(&self, _: &Entry) -> Scope {
        Scope
    }

    pub(crate) fn enter_query(&self, _: &Entry) -> Scope {
        Scope
    }

    pub(crate) fn enter_query_at(&self, _: i64) -> Scope {
        Scope
    }

    pub(crate) fn commit(&mut self, _: Scope, _: &mut i64) {}

    pub(crate) fn execute_for_operator(&mut self, _: &Entry, _: &[u8], _: &mut Output, _: &mut i64) -> bool {
        false
    }

    pub(crate) fn step_backfill(&mut self, _: &Entry, _: &mut Output) {}

    pub(crate) fn fail_backfill(&mut self, _: &Entry, _: &str, _: &mut Output) {}

    pub(crate) fn answer_operator(&self, _: &Entry, _: &[u8], _: &mut Output) -> bool {
        false
    }

    pub(crate) fn precede(&self, rest: impl Iterator<Item = Vec<u8>>) -> impl Iterator<Item = Vec<u8>> {
        rest
    }

    pub(crate) fn write(&self, _: &mut dyn FnMut(&[u8])) {}

    pub(crate) fn restore(&mut self, _: &[u8]) -> Result<bool, String> {
        Ok(false)
    }

    pub(crate) fn read(&mut self, records: RecordReader) -> Result<Saved, String> {
        Ok(Saved::piped(records))
    }

    pub(crate) fn take_over<S: Service>(
        &mut self,
        schema: u32,
        saved: Saved,
        finish: impl FnOnce(S) -> Result<S, String>,
    ) -> Result<S, String> {
        finish(S::restored(schema, saved)?)
    }
}
