//! Finds the calls that belong to one command of an operator, and so share a record.
//!
//! A command has a connection of its own, and the requests of an import carry its id. So this needs no help from the
//! operator's program, and works for those of all releases.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use replicator_storage::{ChangeList, RecordedChange};

use super::lock;

/// After a pause of this length, a call begins a new record.
const PAUSE_MAX_US: u64 = 10 * 60 * 1_000_000;
/// How many commands are remembered.
const COMMANDS_MAX: usize = 1_000;
/// How many records the statements of one command get. The last one counts all further statements.
const STATEMENTS_MAX: u32 = 20;

/// A call of an operator that may change something.
#[derive(Debug, Clone)]
pub struct OperatorCall {
    pub list: ChangeList,
    pub operator: String,
    /// Number of the operator's connection.
    pub connection: u64,
    pub kind: CallKind,
    /// The change, beginning with a verb, such as `remove n3`. It has no data of users.
    pub what: String,
    /// The rest of the description, which an erasure removes.
    pub data: String,
}

/// Decides with which earlier calls a call shares its record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CallKind {
    /// A change of the cluster. It shares the record of its own refused attempts.
    Attempt,
    /// A request as a user. It shares the record of all requests as this user.
    Request { user: String },
    /// A request whose text matters, such as SQL. It has a record of its own, unless the command sends many.
    Statement,
    /// Data for the import with this id. It changes no table.
    Upload { id: String },
    /// The request that puts the uploaded data into the tables.
    Import { id: String },
}

/// The latest commands, by operator, connection and subject.
#[derive(Default)]
pub(super) struct RecentCommands(BTreeMap<(String, Option<u64>, String), RecentCommand>);

struct RecentCommand {
    record: Arc<Mutex<RecordedChange>>,
    last_call_us: i64,
    /// Number of records that the command has begun.
    records: u32,
}

impl RecentCommands {
    /// Counts a call as begun, and returns its record. `blank` has the present time and log index, and a new number.
    pub(super) fn begin(&mut self, call: OperatorCall, blank: RecordedChange) -> Arc<Mutex<RecordedChange>> {
        let OperatorCall { operator, connection, kind, what, data, .. } = call;
        let (connection, subject, import_id) = match &kind {
            CallKind::Attempt => (Some(connection), format!("{what}{data}"), String::new()),
            CallKind::Request { user } => (Some(connection), user.clone(), String::new()),
            CallKind::Statement => (Some(connection), what.clone(), String::new()),
            CallKind::Upload { id } | CallKind::Import { id } => (None, id.clone(), id.clone()),
        };
        let (key, now_us) = ((operator.clone(), connection, subject), blank.time_us);
        let unknown = u64::from(!matches!(kind, CallKind::Upload { .. }));
        let new = RecordedChange { user: operator, import_id, what, data, unknown, ..blank };
        let (record, records) = match self.0.remove(&key).filter(|it| it.last_call_us.abs_diff(now_us) < PAUSE_MAX_US) {
            Some(command) if command.absorb(&kind, &new) => (command.record, command.records),
            other => (Arc::new(Mutex::new(new)), other.map_or(1, |command| command.records.saturating_add(1))),
        };
        if self.0.len() >= COMMANDS_MAX {
            let oldest_us = self.0.values().map(|command| command.last_call_us).min();
            self.0.retain(|_, command| Some(command.last_call_us) > oldest_us);
        }
        self.0.insert(key, RecentCommand { record: record.clone(), last_call_us: now_us, records });
        record
    }
}

impl RecentCommand {
    /// Adds a call to this command's record. Returns false if the call needs its own, which is `new`.
    fn absorb(&self, kind: &CallKind, new: &RecordedChange) -> bool {
        let mut record = lock(&self.record);
        match kind {
            CallKind::Attempt if record.done + record.unknown > 0 => return false,
            CallKind::Import { .. } if !record.data.is_empty() && record.data != new.data => return false,
            CallKind::Statement if self.records < STATEMENTS_MAX => return false,
            CallKind::Attempt | CallKind::Import { .. } => {
                (record.data, record.error, record.log_index) = (new.data.clone(), String::new(), new.log_index);
            }
            CallKind::Request { .. } | CallKind::Statement => {
                record.bulk_s = Some(new.time_us.abs_diff(record.time_us).div_ceil(1_000_000));
            }
            CallKind::Upload { .. } => {}
        }
        record.unknown += new.unknown;
        true
    }
}
