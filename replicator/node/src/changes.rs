//! Records who has changed the cluster, and which primaries it had, for `replicator log changes`.
//!
//! Each node records the changes that it carries out for operators or by itself, and all primaries that it sees. The command merges
//! the records of all nodes.
//!
//! A call is recorded before it is carried out, with an unknown outcome, and again with its result. So a crash can
//! neither hide a change nor make it look successful. Users' data is kept apart in each record, for an erasure to
//! remove, and never goes to the node's own log.

mod commands;
#[cfg(test)]
mod tests;
mod writer;

use std::{
    collections::BTreeSet,
    pin::pin,
    slice,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use futures::{Stream, StreamExt as _};
use replicator_environment::Clock;
use replicator_machine::Erasure;
use replicator_replication::{GroupView, Strategy};
use replicator_storage::{ChangeList, KeptChanges, NodeDir, RecordedChange, StorageError};
use replicator_types::LogIndex;

pub use self::commands::{CallKind, OperatorCall};
use self::{commands::RecentCommands, writer::RecordWriter};
use crate::folder::blocking;

/// How long a change of the cluster waits for its record. It may be meant to replace this node's hanging disk, so this
/// doesn't follow the flush time. Nothing fails after it: the change begins, and the record is still written.
const DISK_WAIT_MAX: Duration = Duration::from_secs(2);
/// How often a write that has failed is tried again.
const RETRY: Duration = Duration::from_secs(10);
/// An operator's queries as the same user are recorded once in each period of this length, because `query --watch` and
/// the console repeat them all the time.
const QUERY_PERIOD_US: i64 = 10 * 60 * 1_000_000;
/// How many recorded queries are remembered. Beyond that, repetitions are recorded again.
const QUERIES_MAX: usize = 1_000;
/// Describes an election in its record.
const BECAME_PRIMARY: &str = "became the primary";

/// This node's records.
pub struct Changes {
    node: String,
    clock: Arc<dyn Clock>,
    /// Returns the node's applied index, and the last erasure that it has applied.
    applied: Box<dyn Fn() -> (LogIndex, Erasure) + Send + Sync>,
    writer: RecordWriter,
    next_number: AtomicU64,
    commands: Mutex<RecentCommands>,
    /// The period, the operator and the description of queries that are recorded.
    queries: Mutex<BTreeSet<(i64, String, String)>>,
    /// When this node has become the primary, as far as that is recent.
    own_elections_us: Mutex<Vec<i64>>,
}

/// A call that is recorded with an unknown outcome. It stays so if this is dropped.
pub struct BegunCall {
    changes: Arc<Changes>,
    list: ChangeList,
    is_upload: bool,
    has_ended: bool,
    record: Arc<Mutex<RecordedChange>>,
}

impl BegunCall {
    /// Describes the change more exactly than was possible at its beginning.
    pub fn describe(&self, what: String) {
        lock(&self.record).what = what;
    }

    /// Records durably that the call has succeeded, or why it was refused. `index` is that of its log entry, if known.
    pub async fn end(mut self, result: Result<(), String>, index: Option<LogIndex>) {
        self.has_ended = true;
        if self.is_upload && result.is_ok() {
            return;
        }
        {
            let mut record = lock(&self.record);
            log(self.list, &record, if result.is_ok() { "done" } else { "refused" });
            record.unknown -= u64::from(!self.is_upload);
            match result {
                Ok(()) => record.done += 1,
                Err(error) => (record.refused, record.error) = (record.refused + 1, error),
            }
            // A record of many requests has the data of the first, which a later index would save from its erasure.
            if let (Some(index), None, false) = (index, record.bulk_s, self.is_upload) {
                record.log_index = index;
            }
            self.changes.writer.enqueue(self.list, &record);
        }
        self.changes.wait_until_recorded(self.list).await;
    }
}

impl Drop for BegunCall {
    fn drop(&mut self) {
        if !self.has_ended && !self.is_upload {
            log(self.list, &lock(&self.record), "unknown");
        }
    }
}

impl Changes {
    pub(crate) fn new(
        dir: NodeDir,
        node: &str,
        clock: Arc<dyn Clock>,
        applied: impl Fn() -> (LogIndex, Erasure) + Send + Sync + 'static,
    ) -> Arc<Self> {
        Arc::new(Self {
            node: node.to_owned(),
            clock,
            applied: Box::new(applied),
            writer: RecordWriter::new(dir),
            next_number: AtomicU64::new(1),
            commands: Mutex::default(),
            queries: Mutex::default(),
            own_elections_us: Mutex::default(),
        })
    }

    /// Records durably that this node is about to carry out a call.
    pub async fn begin(self: Arc<Self>, call: OperatorCall) -> BegunCall {
        let (list, is_upload) = (call.list, matches!(call.kind, CallKind::Upload { .. }));
        let blank = self.blank_record();
        let number = blank.number;
        let record = lock(&self.commands).begin(call, blank);
        // Only the first upload of an import changes its record.
        if !is_upload || lock(&record).number == number {
            self.writer.enqueue(list, &lock(&record));
            self.wait_until_recorded(list).await;
        }
        BegunCall { changes: self, list, is_upload, has_ended: false, record }
    }

    /// Records a query durably, unless this period has such a record already.
    pub async fn record_query(self: &Arc<Self>, OperatorCall { list, operator, what, data, .. }: OperatorCall) {
        let is_new = {
            let mut queries = lock(&self.queries);
            if queries.len() >= QUERIES_MAX {
                queries.pop_first();
            }
            queries.insert((self.clock.now_us() / QUERY_PERIOD_US, operator.clone(), format!("{what}{data}")))
        };
        if is_new {
            let record = RecordedChange { user: operator, what, data, done: 1, ..self.blank_record() };
            log(list, &record, "done");
            self.writer.enqueue(list, &record);
            self.flush().await;
        }
    }

    /// Records a change that this node has made by itself. Its `cause` is a node, or a setting of a node.
    pub(crate) async fn record_automatic(self: &Arc<Self>, cause: String, what: String) {
        let record = RecordedChange { user: cause, what, done: 1, ..self.blank_record() };
        self.writer.enqueue(ChangeList::Cluster, &record);
        self.flush().await;
    }

    /// Returns how often this node has become the primary in the last `period`, also before its restarts.
    pub(crate) fn count_own_elections(&self, period: Duration) -> u32 {
        let (mut times_us, now_us) = (lock(&self.own_elections_us), self.clock.now_us());
        times_us.retain(|time_us| Duration::from_micros(now_us.abs_diff(*time_us)) < period);
        times_us.len().try_into().unwrap_or(u32::MAX)
    }

    fn note_election(&self, record: &RecordedChange) {
        if record.node == self.node && record.what == BECAME_PRIMARY {
            lock(&self.own_elections_us).push(record.time_us);
        }
    }

    fn blank_record(&self) -> RecordedChange {
        RecordedChange {
            time_us: self.clock.now_us(),
            number: self.next_number.fetch_add(1, Ordering::Relaxed),
            log_index: (self.applied)().0,
            node: self.node.clone(),
            ..RecordedChange::default()
        }
    }

    async fn wait_until_recorded(self: &Arc<Self>, list: ChangeList) {
        match list {
            ChangeList::Cluster => _ = tokio::time::timeout(DISK_WAIT_MAX, self.flush()).await,
            _ => self.flush().await,
        }
    }

    async fn flush(self: &Arc<Self>) {
        let changes = self.clone();
        // The task itself fails only when the node ends.
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || changes.writer.flush((changes.applied)().1)).await {
            tracing::warn!(%error, "can't record a change of the cluster");
        }
    }

    /// Carries out each erasure that the node applies, and repeats failed writes. `applied` yields after each erasure.
    pub(crate) async fn follow_erasures(self: Arc<Self>, applied: impl Stream) {
        let mut applied = pin!(applied.map(drop));
        while tokio::time::timeout(RETRY, applied.next()).await != Ok(None) {
            if !self.writer.is_idle((self.applied)().1.index) {
                self.flush().await;
            }
        }
    }

    /// Returns the records of a list.
    ///
    /// # Errors
    /// If the file can't be read.
    pub async fn list(self: &Arc<Self>, list: ChangeList) -> Result<KeptChanges, StorageError> {
        let changes = self.clone();
        blocking(move || changes.writer.read(list, (changes.applied)().1)).await
    }

    /// Records each new primary that this node sees. [`replicator_replication`] logs the elections.
    pub(crate) async fn record_primaries(self: Arc<Self>, strategy: Arc<dyn Strategy>) {
        let mut view = strategy.view();
        let mut earlier = self.list(ChangeList::Elections).await.unwrap_or_default().records;
        earlier.iter().for_each(|record| self.note_election(record));
        // After a restart, the current primary may have been recorded already.
        let mut last = earlier.pop();
        loop {
            let now = election(&view.borrow_and_update());
            if let Some((epoch, node)) = now
                && last.as_ref().is_none_or(|last| (last.epoch, &last.node) != (epoch, &node))
            {
                // A chain begins a new epoch with each change of its members.
                let is_same_primary = last.as_ref().is_some_and(|last| last.node == node);
                let what = match is_same_primary && strategy.chain().is_some() {
                    true => "leads a changed chain",
                    false => BECAME_PRIMARY,
                };
                let change = RecordedChange { epoch, node, what: what.to_owned(), ..self.blank_record() };
                self.writer.enqueue(ChangeList::Elections, &change);
                self.note_election(&change);
                last = Some(change);
                self.flush().await;
            }
            if view.changed().await.is_err() {
                return;
            }
        }
    }
}

/// Returns the current epoch and the name of its primary. None if no primary is known.
fn election(view: &GroupView) -> Option<(u64, String)> {
    view.primary().map(|primary| (view.epoch.0, primary.node.clone()))
}

/// Carries out and records a command that works on a stopped node's folder. Its operator shows no certificate.
pub(crate) fn record_offline<E>(
    dir: &NodeDir,
    time_us: i64,
    what: String,
    command: impl FnOnce() -> Result<(), E>,
) -> Result<(), E> {
    let (node, user) = (dir.meta().node.clone(), "the folder's owner".to_owned());
    let begun = RecordedChange { time_us, number: 1, unknown: 1, node, user, what, ..RecordedChange::default() };
    let write = |record: &RecordedChange| {
        if let Err(error) = dir.record_changes(ChangeList::Cluster, slice::from_ref(record)) {
            tracing::warn!(%error, "can't record a change of the cluster");
        }
    };
    write(&begun);
    command().inspect(|()| write(&RecordedChange { done: 1, unknown: 0, ..begun }))
}

fn log(list: ChangeList, RecordedChange { user, what, .. }: &RecordedChange, outcome: &str) {
    let change = what.trim_end_matches([':', ' ']);
    match (list, outcome) {
        (ChangeList::Cluster | ChangeList::Snapshots, "done") => {
            tracing::info!(user, change, "an operator has changed the cluster");
        }
        (_, "done") => tracing::info!(user, change, "an operator has acted as a user"),
        _ => tracing::info!(user, change, outcome, "an operator has attempted a change"),
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
