//! *Fetches* are HTTP requests that the cluster makes for the module. This component exposes the pending fetches, and
//! logs their responses. `replicator-web` sends them.

mod gate;

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{Stream, StreamExt as _, TryStreamExt as _, stream};
use replicator_machine::{Command, FetchMark, Outcome, PendingFetches};
use replicator_replication::ReplicaRole;
use replicator_storage::{DiskLog, Log as _};
use replicator_types::FetchId;
use tokio::{sync::watch, time::timeout};
use tokio_stream::wrappers::WatchStream;

use self::gate::AttemptGate;
pub use self::gate::AttemptGuard;
use crate::{
    apply::ApplyHandle,
    clocks::Clocks,
    error::NodeError,
    replica::RunningReplica,
    requests::{ReadConsistency, Requests},
};

/// Timeout for one linearizable read or log entry. The measured write latency is added.
const LOG_MAX: Duration = Duration::from_secs(10);
/// Maximum number of `MarkFetch` entries that [`FetchQueue::release`] has in flight.
const MARKS_AT_ONCE: usize = 256;
/// How long a chain's primary keeps sending fetches while it is sealed, that is, while it waits for the next
/// configuration. After this timeout, it is probably partitioned, and another replica is the primary.
const SEALED_MAX: Duration = Duration::from_secs(5);

/// The module's pending fetches (outgoing HTTP requests without a logged response) in this replica's applied state.
pub struct FetchQueue {
    requests: Arc<Requests>,
    applier: ApplyHandle,
    clocks: Arc<Clocks>,
    log: Arc<DiskLog>,
    is_primary: watch::Sender<bool>,
    pub(crate) gate: AttemptGate,
}

impl FetchQueue {
    pub(crate) fn new(
        requests: Arc<Requests>,
        applier: ApplyHandle,
        clocks: Arc<Clocks>,
        log: Arc<DiskLog>,
    ) -> Arc<Self> {
        let (is_primary, gate) = (watch::Sender::new(false), AttemptGate::default());
        Arc::new(Self { requests, applier, clocks, log, is_primary, gate })
    }

    /// Keeps `is_primary` up to date until the replication group shuts down.
    pub(crate) async fn follow_role(self: Arc<Self>, running: Arc<RunningReplica>) {
        let (mut views, is_chain) = (running.strategy.view(), running.strategy.chain().is_some());
        loop {
            // During a chain's reconfiguration, the primary has the role `Candidate`, but usually stays the primary.
            // Clearing `is_primary` would fail the at-most-once fetches in flight, so wait for the next role.
            if is_chain {
                let _ = timeout(SEALED_MAX, views.wait_for(|view| view.role != ReplicaRole::Candidate)).await;
            }
            let is_primary = views.borrow_and_update().role == ReplicaRole::Primary;
            if is_primary && !*self.is_primary.borrow() {
                self.gate.resume(); // A pause is left over from the handover that ended this node's last tenure.
            }
            self.is_primary.send_replace(is_primary);
            if views.changed().await.is_err() {
                return;
            }
        }
    }

    /// Waits until this node is the primary, which sends the fetches, or if `is_turn` is false, until it isn't.
    pub async fn wait_for_turn(&self, is_turn: bool) {
        // Never fails, because `self` owns the sender.
        let _ = self.is_primary.subscribe().wait_for(|is_primary| *is_primary == is_turn).await;
    }

    /// Waits until an attempt of an at-most-once fetch may begin. Hold the guard until the attempt's result is logged.
    pub async fn begin_attempt(&self) -> AttemptGuard {
        self.gate.enter().await
    }

    #[must_use]
    pub fn pending(&self) -> PendingFetches {
        self.applier.state.borrow().fetches.clone()
    }

    /// Yields the fetches to send: immediately, and whenever they may have changed. Yields an empty set while fetches
    /// are on hold. Ends when the apply loop exits.
    pub fn watch(&self) -> impl Stream<Item = PendingFetches> + Unpin + use<> {
        // Use `slow_state` only as a wakeup. It is published after `state`, so it may lack entries that `catch_up`
        // waited for.
        let state = self.applier.state.clone();
        WatchStream::new(self.applier.slow_state.clone()).map(move |_| {
            let state = state.borrow();
            if state.holds_fetches { PendingFetches::default() } else { state.fetches.clone() }
        })
    }

    /// Waits until this replica has applied all entries that are in its log now. After a restore, these entries may put
    /// fetches on hold. A linearizable read needn't wait for them, because they were never acknowledged.
    pub async fn apply_own_log(&self) {
        let last = self.log.ends().last.map(|last| last.index);
        let _ = self.applier.state.clone().wait_for(|state| state.index() >= last).await; // Fails when the node ends.
    }

    /// Returns true if all fetches are on hold until an operator releases them.
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.applier.state.borrow().holds_fetches
    }

    /// Ends the hold, so that the primary sends the pending fetches. Returns false if there was no hold.
    ///
    /// First marks each unmarked fetch as [`FetchMark::HELD`]. If the primary's configuration forbids a fetch with that
    /// mark, the fetch stays pending instead of failing.
    pub async fn release(&self) -> Result<bool, NodeError> {
        self.catch_up().await?;
        if !self.is_held() {
            return Ok(false);
        }
        let unmarked = FetchMark::default();
        let held: Vec<_> =
            self.pending().iter().filter(|(_, fetch)| fetch.mark == unmarked).map(|(id, _)| *id).collect();
        let mark = |id| async move { self.mark(id, unmarked, FetchMark::HELD).await.map(drop) };
        stream::iter(held).map(Ok).try_for_each_concurrent(MARKS_AT_ONCE, mark).await?;
        self.requests.submit(Command::HoldFetches { is_held: false }, self.requests.deadline(LOG_MAX)).await?;
        Ok(true)
    }

    /// Waits until this replica has applied all acknowledged entries, and so all acknowledged responses.
    pub async fn catch_up(&self) -> Result<(), NodeError> {
        self.requests.wait_for_consistency(ReadConsistency::Acknowledged, self.requests.deadline(LOG_MAX)).await
    }

    /// Returns the cluster time that has elapsed since `began_us`, or zero if `began_us` is in the future.
    pub fn age(&self, began_us: i64) -> Duration {
        Duration::from_micros(u64::try_from(self.clocks.stamp().saturating_sub(began_us)).unwrap_or(0))
    }

    /// Compare-and-set of a fetch's mark, from `from` to `to`. Returns true if the mark is now `to`, so a retry after
    /// an error is safe.
    pub async fn mark(&self, fetch: FetchId, from: FetchMark, to: FetchMark) -> Result<bool, NodeError> {
        match self
            .requests
            .submit(Command::MarkFetch { fetch, from, to }, self.requests.deadline(LOG_MAX))
            .await?
            .outcome
        {
            Outcome::FetchMarked { has_mark } => Ok(has_mark),
            Outcome::Refused(refusal) => Err(refusal.into()),
            other => unreachable!("the mark of a request became {other:?}"),
        }
    }

    /// Logs `answer` as the response to `fetch`. Returns false if the fetch was no longer pending.
    pub async fn answer(&self, fetch: FetchId, answer: Bytes) -> Result<bool, NodeError> {
        let command = Command::AnswerFetch { fetch, answer };
        match self.requests.submit(command, self.requests.deadline(LOG_MAX)).await?.outcome {
            Outcome::FetchAnswered { was_pending } => Ok(was_pending),
            Outcome::Refused(refusal) => Err(refusal.into()),
            other => unreachable!("the answer to a request became {other:?}"),
        }
    }
}
