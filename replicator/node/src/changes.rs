//! The audit log behind `replicator log changes`: who changed the cluster, and which primaries it had.
//!
//! Each node records the changes that it executes, for operators or automatically, and every primary that it observes.
//! The command merges the records of all nodes.
//!
//! A call is recorded twice: before execution with an unknown outcome, and afterwards with its result. So a crash can
//! neither hide a change nor make it look successful, unless the disk has failed to persist the first record in time.
//! User data has separate fields in each record, so that an *erasure* (a logged purge of deleted data) can remove it.
//! It never reaches the `tracing` output.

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

/// How long a cluster change waits for its audit record to be persisted. The timeout is independent of the flush
/// latency, because the change may be meant to replace this node's hung disk. On timeout, the change proceeds and the
/// write continues in the background.
const DISK_WAIT_MAX: Duration = Duration::from_secs(2);
/// Interval for retrying failed writes of audit records.
const RETRY: Duration = Duration::from_secs(10);
/// An operator's identical queries as a user are recorded only once per period of this length, because `query --watch`
/// and the console repeat them constantly.
const QUERY_PERIOD_US: i64 = 10 * 60 * 1_000_000;
/// Capacity of the set that deduplicates queries. A query that was evicted is recorded again.
const QUERIES_MAX: usize = 1_000;
/// The `what` of an election's record.
const BECAME_PRIMARY: &str = "became the primary";

/// This node's audit log of operator calls, automatic changes and elections.
pub struct Changes {
    node: String,
    clock: Arc<dyn Clock>,
    /// Returns the node's applied index, and the last erasure that it has applied.
    applied: Box<dyn Fn() -> (LogIndex, Erasure) + Send + Sync>,
    writer: RecordWriter,
    next_number: AtomicU64,
    commands: Mutex<RecentCommands>,
    /// The (period number, operator, description) of recently recorded queries, for deduplication.
    queries: Mutex<BTreeSet<(i64, String, String)>>,
    /// The times at which this node recently became the primary.
    own_elections_us: Mutex<Vec<i64>>,
}

/// An operator call that is recorded with an unknown outcome. The outcome stays unknown unless [`Self::end`] is called.
pub struct BegunCall {
    changes: Arc<Changes>,
    list: ChangeList,
    is_upload: bool,
    has_ended: bool,
    record: Arc<Mutex<RecordedChange>>,
}

impl BegunCall {
    /// Replaces the change's description, once more details are known than at the start.
    pub fn describe(&self, what: String) {
        lock(&self.record).what = what;
    }

    /// Records the call's success or the reason for its rejection, and waits for the write as [`Changes::begin`] does.
    /// `index` is the index of the call's log entry, if known.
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
            // A record of many requests holds the first request's data. It must keep its index, or that data would
            // escape an erasure logged between the requests.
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

    /// Records that this node is about to execute `call`, and waits until the record is persisted. A write error
    /// doesn't fail the call, and a cluster change waits for at most `DISK_WAIT_MAX`.
    pub async fn begin(self: Arc<Self>, call: OperatorCall) -> BegunCall {
        let (list, is_upload) = (call.list, matches!(call.kind, CallKind::Upload { .. }));
        let blank = self.blank_record();
        let number = blank.number;
        let record = lock(&self.commands).begin(call, blank);
        // Of an import's uploads, only the first creates a record. The others don't modify it.
        if !is_upload || lock(&record).number == number {
            self.writer.enqueue(list, &lock(&record));
            self.wait_until_recorded(list).await;
        }
        BegunCall { changes: self, list, is_upload, has_ended: false, record }
    }

    /// Records an operator's query and flushes the record, unless the same query was already recorded in this period.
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

    /// Records a change that this node made automatically. `cause` names the responsible node or node setting.
    pub(crate) async fn record_automatic(self: &Arc<Self>, cause: String, what: String) {
        let record = RecordedChange { user: cause, what, done: 1, ..self.blank_record() };
        self.writer.enqueue(ChangeList::Cluster, &record);
        self.flush().await;
    }

    /// Returns how often this node became the primary within the last `period`, including before restarts.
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
        // The blocking task itself fails only during shutdown.
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || changes.writer.flush((changes.applied)().1)).await {
            tracing::warn!(%error, "can't record a change of the cluster");
        }
    }

    /// Applies the state machine's erasures to the audit log, and retries failed writes. `applied` must yield after
    /// each erasure.
    pub(crate) async fn follow_erasures(self: Arc<Self>, applied: impl Stream) {
        let mut applied = pin!(applied.map(drop));
        while tokio::time::timeout(RETRY, applied.next()).await != Ok(None) {
            if !self.writer.is_idle((self.applied)().1.index) {
                self.flush().await;
            }
        }
    }

    /// Returns the records in `list`, including those that aren't persisted yet.
    ///
    /// # Errors
    /// If the file can't be read.
    pub async fn list(self: &Arc<Self>, list: ChangeList) -> Result<KeptChanges, StorageError> {
        let changes = self.clone();
        blocking(move || changes.writer.read(list, (changes.applied)().1)).await
    }

    /// Records each new primary that this node observes. The `tracing` output for elections comes from
    /// [`replicator_replication`].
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
                // A chain starts a new epoch on every membership change, even without an election.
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

/// Returns the current epoch and its primary's name, or `None` if no primary is known.
fn election(view: &GroupView) -> Option<(u64, String)> {
    view.primary().map(|primary| (view.epoch.0, primary.node.clone()))
}

/// Runs `command` on a stopped node's data directory, and records it in the audit log. The operator is unauthenticated,
/// so the record names the directory's owner. If `command` fails, the recorded outcome stays unknown.
pub(crate) fn record_offline<E>(
    dir: &NodeDir,
    time_us: i64,
    what: String,
    command: impl FnOnce() -> Result<(), E>,
) -> Result<(), E> {
    let (node, user) = (dir.meta().node.clone(), "the data directory's owner".to_owned());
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
