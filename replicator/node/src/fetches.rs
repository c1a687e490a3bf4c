//! The module's HTTP requests that have no answer yet, and the way into the log for their answers. `replicator-web`
//! sends the requests.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{Stream, StreamExt as _, TryStreamExt as _, stream};
use replicator_machine::{Command, FetchMark, Outcome, PendingFetches, Rules};
use replicator_replication::ReplicaRole;
use replicator_storage::{DiskLog, Log as _};
use replicator_types::FetchId;
use tokio::sync::watch;
use tokio_stream::wrappers::WatchStream;

use crate::{
    apply::ApplyHandle,
    clocks::Clocks,
    error::NodeError,
    replica::RunningReplica,
    requests::{ReadConsistency, Requests},
};

/// How long one attempt to read or log may take. The measured time of a write is added.
const LOG_MAX: Duration = Duration::from_secs(10);
/// How many marks a release logs at once.
const MARKS_AT_ONCE: usize = 256;

/// The pending requests of the module, as this replica has applied them.
pub struct FetchQueue {
    requests: Arc<Requests>,
    applier: ApplyHandle,
    clocks: Arc<Clocks>,
    log: Arc<DiskLog>,
    is_primary: watch::Sender<bool>,
}

impl FetchQueue {
    pub(crate) fn new(
        requests: Arc<Requests>,
        applier: ApplyHandle,
        clocks: Arc<Clocks>,
        log: Arc<DiskLog>,
    ) -> Arc<Self> {
        Arc::new(Self { requests, applier, clocks, log, is_primary: watch::Sender::new(false) })
    }

    /// Keeps track of whether this node is the primary, until the group ends.
    pub(crate) async fn follow_role(self: Arc<Self>, running: Arc<RunningReplica>) {
        let mut views = WatchStream::new(running.strategy.view());
        while let Some(view) = views.next().await {
            self.is_primary.send_replace(view.role == ReplicaRole::Primary);
        }
    }

    /// Waits until it is this node's turn to send the requests, as the primary, or with `false` until it isn't.
    pub async fn wait_for_turn(&self, is_turn: bool) {
        let _ = self.is_primary.subscribe().wait_for(|is_primary| *is_primary == is_turn).await; // `self` has the sender.
    }

    #[must_use]
    pub fn pending(&self) -> PendingFetches {
        self.applier.state.borrow().fetches.clone()
    }

    /// Yields the requests to send at once, and again whenever they may have changed. Ends with the apply loop.
    pub fn watch(&self) -> impl Stream<Item = PendingFetches> + Unpin + use<> {
        // The slow state only wakes the stream. It is published later, so it may lack what `catch_up` has waited for.
        let state = self.applier.state.clone();
        WatchStream::new(self.applier.slow_state.clone()).map(move |_| {
            let state = state.borrow();
            if state.holds_fetches { PendingFetches::default() } else { state.fetches.clone() }
        })
    }

    /// Waits until this replica has applied all entries that its log has now. After a restore, they may hold the requests,
    /// and no read must see them, as they were never acknowledged.
    pub async fn apply_own_log(&self) {
        let last = self.log.ends().last.map(|last| last.index);
        let _ = self.applier.state.clone().wait_for(|state| state.index() >= last).await; // Fails when the node ends.
    }

    /// Whether all requests wait until an operator releases them.
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.applier.state.borrow().holds_fetches
    }

    /// Lets the primary send the held requests. Returns false if requests weren't held.
    ///
    /// Each request first gets [`FetchMark::HELD`] in the log. A primary whose configuration doesn't allow a request with
    /// that mark leaves it pending, instead of failing it.
    pub async fn release(&self) -> Result<bool, NodeError> {
        self.catch_up().await?;
        // Only a cluster that holds requests is known to have the feature level for this command.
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

    /// Waits until this replica has applied all answers that are acknowledged.
    pub async fn catch_up(&self) -> Result<(), NodeError> {
        self.requests.wait_for_consistency(ReadConsistency::Acknowledged, self.requests.deadline(LOG_MAX)).await
    }

    /// Returns how much log time has passed since `began_us`.
    pub fn age(&self, began_us: i64) -> Duration {
        Duration::from_micros(u64::try_from(self.clocks.stamp().saturating_sub(began_us)).unwrap_or(0))
    }

    /// Whether the cluster has the feature level for [`Self::mark`].
    #[must_use]
    pub fn can_mark(&self) -> bool {
        Rules::at(self.applier.state.borrow().level).marks_fetches
    }

    /// Changes the mark of a request if it is `from`. Returns whether the request has the mark `to` now, so the call
    /// can be repeated after an error.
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

    /// Logs the answer to a request. Returns false if the request had one already.
    pub async fn answer(&self, fetch: FetchId, answer: Bytes) -> Result<bool, NodeError> {
        let command = Command::AnswerFetch { fetch, answer };
        match self.requests.submit(command, self.requests.deadline(LOG_MAX)).await?.outcome {
            Outcome::FetchAnswered { was_pending } => Ok(was_pending),
            Outcome::Refused(refusal) => Err(refusal.into()),
            other => unreachable!("the answer to a request became {other:?}"),
        }
    }
}
