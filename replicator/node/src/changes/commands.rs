//! Groups the calls of one operator command, so that they share an audit record.
//!
//! Each command uses its own connection, and an import's requests carry the import id. So grouping needs no cooperation
//! from the operator's CLI, and works with every release.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use replicator_storage::{ChangeList, RecordedChange};

use super::lock;

/// A call that follows the command's previous call by at least this long starts a new record.
const PAUSE_MAX_US: u64 = 10 * 60 * 1_000_000;
/// Maximum number of tracked commands. The least recently used is evicted.
const COMMANDS_MAX: usize = 1_000;
/// Maximum number of records for one command's statements. The last record counts all further statements.
const STATEMENTS_MAX: u32 = 20;

/// An operator's call that may modify the cluster or its data.
#[derive(Debug, Clone)]
pub struct OperatorCall {
    pub list: ChangeList,
    pub operator: String,
    /// Identifies the operator's connection.
    pub connection: u64,
    pub kind: CallKind,
    /// Describes the change, starting with a verb, such as `remove n3`. Must not contain user data.
    pub what: String,
    /// The rest of the description, which may contain user data. An erasure removes it.
    pub data: String,
}

/// Determines with which earlier calls of the same command a call shares its audit record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CallKind {
    /// A cluster change. Shares the record of earlier attempts at the same change, if all were rejected.
    Attempt,
    /// A request on behalf of `user`. Shares a record with the command's other requests for that user.
    Request { user: String },
    /// A request whose text matters, such as SQL. Gets its own record, up to a limit per command.
    Statement,
    /// An upload of data for the import `id`. It modifies no table.
    Upload { id: String },
    /// The request that inserts the uploaded data of the import `id` into the tables.
    Import { id: String },
}

/// Recent operator commands, keyed by (operator, connection, subject). Imports have no connection in their key.
#[derive(Default)]
pub(super) struct RecentCommands(BTreeMap<(String, Option<u64>, String), RecentCommand>);

struct RecentCommand {
    record: Arc<Mutex<RecordedChange>>,
    last_call_us: i64,
    /// Number of records created for the command.
    records: u32,
}

impl RecentCommands {
    /// Registers the start of `call`, and returns its new or shared record. `blank` is the template for a new record,
    /// with the current time, the applied index and an unused record number.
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
    /// Merges a call, described by `new`, into this command's record. Returns false if the call needs its own record.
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
