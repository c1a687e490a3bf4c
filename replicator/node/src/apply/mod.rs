//! The apply loop, which owns the state machine and runs on its own thread.
//!
//! It applies committed entries in order, sends outcomes to waiting clients and pushes to subscribers, and runs queries
//! in short time slices between entries. A slow wasm call delays only this thread.

mod accounts;
mod batches;
mod executing;
mod handle;
mod helpers;
mod latency;
mod long;
mod queries;
mod query_queue;
mod renewal;
mod replies;
mod state;
mod subscriptions;
mod swap;
mod waiters;

use std::{mem, sync::Arc, time::Duration};

use replicator_environment::{ClientMemory, Faults};
use replicator_machine::{Halt, Machine, Push};
use replicator_replication::{CommittedEntry, UnreadableEntry, transport::DigestAt};
use replicator_scheduler::{BatchPlanner, MachineTurns};
use replicator_storage::StorageError;
use replicator_types::{Digest, LogIndex, ModuleHash, Position, Seed};
use tokio::{
    sync::{mpsc, watch},
    time::Instant,
};

pub(crate) use self::{
    handle::{ApplyHandle, Work},
    latency::ExecutionTimes,
    long::{LongExecutions, ReportedEntries},
    queries::{EvaluatedQuery, QueryOrigin, QueryTime},
    query_queue::Turn,
    renewal::CommittedLog,
    subscriptions::{Dependency, StateChanges, SubscriptionHub, TakenChanges},
    waiters::{Admissions, EntryKind, EntryOutcome, EntryResult, OutcomesSender, ReplyTo, Waiters},
};
use self::{helpers::Helpers, query_queue::QueryReceiver, replies::ReplyQueue, state::SlowState};
pub use self::{
    latency::{LATENCY_BOUNDS_US, LatencyHistogram, RequestMetrics},
    long::{LONG_EXECUTION, LongExecution},
    queries::{QueryAnswer, QueryRequest},
    state::AppliedState,
    subscriptions::{PushTarget, Subscription, SubscriptionEvent},
    swap::Swap,
};
use crate::{module_cache::ModuleCache, module_log::ModuleLog, quarantine::Quarantine};

/// Capacity, in queries, of the channel that forwards queries' pushes to the other nodes.
pub(crate) const QUERIES_WAITING_MAX: usize = 1_024;
/// Capacity of the apply loop's [`Work`] queue.
const WORK_MAX: usize = 1_024;

struct ApplyLoop {
    machine: Machine,
    waiters: Arc<Waiters>,
    client_memory: ClientMemory,
    quarantine: Arc<Quarantine>,
    module_cache: Arc<ModuleCache>,
    /// The state machine's status, which is copied to `published` after each batch.
    state: AppliedState,
    published: watch::Sender<AppliedState>,
    published_slow_state: watch::Sender<SlowState>,
    hub: SubscriptionHub,
    /// Forwards the pushes of queries to the other nodes.
    ephemeral: mpsc::Sender<Vec<Push>>,
    replies: ReplyQueue,
    faults: Option<Arc<dyn Faults>>,
    /// The position at which the current state machine was installed, from an image or a rebuild. Entries up to this
    /// position are skipped.
    image_position: Option<Position>,
    /// True if the state machine was dropped to free memory for its replacement. Until then, `machine` is a placeholder
    /// that tracks only the log position.
    machine_dropped: bool,
    reported: ReportedEntries,
    /// Number of wasm traps in replayed entries, which the published trap count excludes.
    old_traps: u64,
    /// When the execution of the current log entry began.
    entry_began: Instant,
    times: ExecutionTimes,
    long_executions: LongExecutions,
    module_log: Arc<ModuleLog>,
    /// The last module that had no answer for [`Self::account_of`], and so isn't asked again.
    module_without_accounts: Option<ModuleHash>,
    queries: QueryReceiver,
    turns: MachineTurns,
    planner: BatchPlanner,
    helpers: Helpers,
    /// When the current time slice for applying entries began.
    log_began: Instant,
}

/// Why a state machine can't apply further entries. A live state machine then halts until the node restarts, and a
/// state machine that is being rebuilt is discarded.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ApplyError {
    #[error(transparent)]
    Machine(#[from] Halt),
    #[error(transparent)]
    Entry(#[from] UnreadableEntry),
    /// Reading the log for a rebuild failed.
    #[error(transparent)]
    Log(#[from] StorageError),
    /// The log was purged during a rebuild.
    #[error("the log no longer has entry {0}")]
    Purged(LogIndex),
    /// The host panicked, which is a bug.
    #[error(
        "this program panicked while it applied the log entry {index}: {message}. Start the node with a newer program"
    )]
    Panicked { index: LogIndex, message: String },
    /// The node requested the halt ([`Work::Halt`]).
    #[error("{0}")]
    Requested(String),
}

/// A batch's results that aren't published yet.
#[derive(Default)]
struct BatchResult {
    /// True if results may be published mid-batch. False while a rebuilt state machine replays the log.
    is_live: bool,
    /// True if this node needed any outcome when the batch began. Checking once suffices, because a waiter is
    /// registered before its entry is proposed.
    has_waiters: bool,
    /// True if the last entry may have ended a stored login.
    has_logout: bool,
    /// The entries' outcomes. Empty unless `has_waiters`.
    finished: Vec<(Seed, EntryOutcome)>,
    digests: Vec<(LogIndex, Digest)>,
    checkpoints: Vec<DigestAt>,
}

impl ApplyLoop {
    async fn run(mut self, mut queue: mpsc::Receiver<Work>) {
        let mut batch = Vec::with_capacity(WORK_MAX);
        loop {
            let handled = tokio::select! {
                biased;
                count = queue.recv_many(&mut batch, WORK_MAX) => match count {
                    0 => return,
                    _ => self.handle(&mut batch).await,
                },
                () = self.queries.wait_for_work() => self.answer_queries(Duration::ZERO).map_err(ApplyError::from),
            };
            if let Err(error) = handled {
                self.publish_halt(error.to_string());
                return self.stop_applying(queue).await;
            }
            if !self.turns.prefers_queries() {
                tokio::task::yield_now().await; // The log reader task shares this thread.
            }
        }
    }

    /// Processes the queued work, then gives queries a time slice.
    async fn handle(&mut self, batch: &mut Vec<Work>) -> Result<(), ApplyError> {
        self.log_began = Instant::now();
        self.turns.begin_batch();
        for work in batch.drain(..) {
            self.handle_one(work).await?;
        }
        let log_time = self.log_began.elapsed();
        if !self.queries.is_empty() {
            tokio::task::yield_now().await; // Let the log reader task prefetch the next entries.
        }
        Ok(self.answer_queries(log_time)?)
    }

    /// Runs queued queries for a time slice of `log_time`, within bounds. All applied entries must already be
    /// published.
    fn answer_queries(&mut self, log_time: Duration) -> Result<(), Halt> {
        self.turns.begin_queries(log_time);
        while self.turns.prefers_queries() && !self.queries.is_empty() {
            let began = Instant::now();
            self.answer_batch()?;
            self.turns.charge_queries(began.elapsed());
        }
        Ok(())
    }

    async fn handle_one(&mut self, work: Work) -> Result<(), ApplyError> {
        match work {
            Work::Spawn(task) => drop(tokio::spawn(task)),
            Work::Apply(batch, done) => {
                if self.apply(batch).await? {
                    let _ = done.send(()); // Replication waits for this before it sends more entries.
                }
            }
            Work::Deliver(pushes) => self.hub.publish_ephemeral(&pushes),
            // Dropping the closure closes its reply channel. The caller then looks up the reason.
            Work::Ask { anyway, .. } if self.machine_dropped || !anyway && self.quarantine.is_silent() => {}
            Work::Ask { question, .. } => {
                assert_eq!(self.state.position, self.machine.applied(), "a question would see unpublished entries");
                question(&mut self.machine, &mut self.hub);
            }
            Work::Image(answer) => {
                let image = self.machine.image();
                if image.is_ok() {
                    self.state.bytes_since_image = 0;
                }
                self.publish();
                let _ = answer.send(image);
            }
            Work::TemporaryImage(answer) => drop(answer.send(self.machine.image())),
            Work::AdoptMachine(machine, done) => {
                self.adopt_machine(*machine);
                let _ = done.send(());
            }
            Work::DropMachine { only_wrong, done } => {
                let freed = !(only_wrong && self.quarantine.is_renewed()) && self.drop_machine();
                let _ = done.send(freed);
            }
            Work::Halt(why) => return Err(ApplyError::Requested(why)),
            Work::DropClients => self.drop_clients(),
            Work::Renew { machine, log, done } => drop(done.send(self.replace_wrong_machine(*machine, &log).await)),
        }
        Ok(())
    }

    /// Applies committed entries and publishes their results. Returns false if stopped by an engine barrier, the entry
    /// that switches the cluster to another wasm engine. Nothing is applied after it, so that an image can be taken
    /// there.
    async fn apply(&mut self, batch: Vec<CommittedEntry>) -> Result<bool, ApplyError> {
        if self.machine_dropped {
            // Track only the position. The replacement state machine reads these entries from the log.
            if let Some((last, _)) = batch.last()
                && Some(*last) > self.machine.applied()
            {
                self.machine.skip(*last);
            }
            return Ok(true);
        }
        if self.machine.awaits_engine().is_some() {
            // Already at an engine barrier. After a rebuild, the entries between the barrier and this batch may be
            // missing too.
            return Ok(false);
        }
        let (entries, has_waiters) = (batch.len(), self.waiters.has_any());
        let mut results = BatchResult {
            is_live: true,
            has_waiters,
            has_logout: false,
            finished: Vec::with_capacity(if has_waiters { entries } else { 0 }),
            digests: Vec::with_capacity(entries),
            checkpoints: Vec::new(),
        };
        self.waiters.begin_batch(std::time::Instant::now());
        let applied = self.apply_each(batch, &mut results).await;
        // Publish even after an error: the entries before the failed entry were executed.
        self.publish_results(&mut results);
        self.waiters.end_batch();
        applied
    }

    /// Drains `results`: records the digests for divergence detection, publishes the applied state, and responds to
    /// waiting clients. A quarantined replica drops its clients instead of responding.
    fn publish_results(&mut self, results: &mut BatchResult) {
        let (finished, digests) = (mem::take(&mut results.finished), mem::take(&mut results.digests));
        self.quarantine.digests.add(&digests, &mem::take(&mut results.checkpoints));
        self.waiters.set_execution_times(self.times);
        self.publish();
        if self.quarantine.is_silent() {
            return self.drop_clients();
        }
        self.replies.push(self.waiters.complete(finished.into_iter(), std::time::Instant::now()));
    }

    /// Drops all waiters and subscribers. Their clients retry, here or at another node.
    fn drop_clients(&mut self) {
        self.hub.clear();
        self.waiters.clear();
    }

    /// Publishes the reason for the first halt. Call this before dropping waiters or queries, whose callers then look
    /// up the reason.
    fn publish_halt(&mut self, halt: String) {
        if self.state.halted.replace(halt.clone()).is_some() {
            return;
        }
        tracing::error!(halt, "the state machine has halted; this node answers no client until it is restarted");
        self.published.send_modify(|state| (state.halted, state.swap) = (Some(halt), None));
    }

    /// Stops applying entries until the node restarts. Replication continues (safety rule 18).
    ///
    /// Subscriptions and live queries aren't ended here. A halted node fails its health checks, and their streams end
    /// when `HealthMonitor::wait_until_cut_off` returns.
    async fn stop_applying(mut self, mut queue: mpsc::Receiver<Work>) {
        assert!(self.state.halted.is_some(), "clients are dropped before the halt is published");
        drop(self.queries);
        self.waiters.clear();
        // Free the state machine's memory, whose size may have caused the halt.
        self.machine = Machine::new(self.module_cache.clone());
        while queue.recv().await.is_some() {} // Dropping work closes its reply channel.
    }
}
