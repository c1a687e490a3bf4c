//! Makes the HTTP requests that the module has asked for.
//!
//! The machine keeps the requests that have no answer yet, on every replica (`replicator-machine`, `fetches.rs`). The
//! primary sends them, and proposes each answer as a log entry. If the primary changes, the next one sends all pending
//! requests again, with the same idempotency keys. So a server may get a request several times, but the module gets one
//! answer.

mod attempt;
mod filling;
mod message;
mod retry;
mod sending;

use std::{
    collections::HashMap,
    panic::AssertUnwindSafe,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures::FutureExt as _;
use replicator_environment::{Environment, contain_panics};
use replicator_machine::{Command, Outcome, PendingFetch};
use replicator_replication::{GroupView, ReplicaRole};
use replicator_types::{FetchId, LogIndex};
use tokio::{
    sync::watch,
    task::{AbortHandle, JoinSet},
};

pub use self::sending::FetchHostMetrics;
use self::{
    message::{FetchRequest, encode_error},
    sending::{Sender, Slot},
};
use crate::{
    apply::ApplyHandle,
    clocks::Clocks,
    config::FetchHost,
    error::NodeError,
    replica::RunningReplica,
    requests::{ReadConsistency, Requests},
};

/// How long one attempt to log an answer may take.
const LOG_MAX: Duration = Duration::from_secs(10);
/// Pause before the next attempt to log an answer.
const LOG_AGAIN: Duration = Duration::from_millis(100);
/// The age from which on a failing request is a problem that `status` reports.
const SLOW: Duration = Duration::from_mins(1);

/// Sends the requests of the module while this node is the primary.
pub struct Fetches {
    sender: Sender,
    requests: Arc<Requests>,
    applier: ApplyHandle,
    clocks: Arc<Clocks>,
}

/// A request without an answer, as operators see it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedFetch {
    pub id: FetchId,
    /// The log entry that began the request.
    pub index: LogIndex,
    /// Time since the request began.
    pub age: Duration,
    pub method: String,
    /// The URL without its secrets.
    pub url: String,
    /// How many attempts have failed. Only the primary knows this.
    pub failed_attempts: u32,
    /// Why the last attempt failed.
    pub failure: String,
}

impl Fetches {
    pub(crate) fn new(
        hosts: Vec<FetchHost>,
        environment: Environment,
        requests: Arc<Requests>,
        applier: ApplyHandle,
        clocks: Arc<Clocks>,
    ) -> Arc<Self> {
        Arc::new(Self { sender: Sender::new(hosts, environment), requests, applier, clocks })
    }

    /// Sends all pending requests whenever this node is the primary.
    pub(crate) async fn run(self: Arc<Self>, running: Arc<RunningReplica>) {
        let mut view = running.strategy.view();
        loop {
            wait_for_role(&mut view, |role| role == ReplicaRole::Primary).await;
            tokio::select! {
                () = wait_for_role(&mut view, |role| role != ReplicaRole::Primary) => {}
                () = self.send_pending() => return, // The apply loop has ended.
            }
        }
    }

    /// Sends each pending request, and stops when it is answered or given up. Dropping the future stops all of them.
    async fn send_pending(self: &Arc<Self>) {
        // The last primary may have logged answers that this replica hasn't applied yet.
        while let Err(error) = self.catch_up().await {
            tracing::debug!(%error, "pending requests of the module have to wait");
            tokio::time::sleep(LOG_AGAIN).await;
        }
        let mut state = self.applier.slow_state.clone();
        let (mut tasks, mut handles) = (JoinSet::new(), HashMap::<FetchId, AbortHandle>::new());
        let mut is_taken_over = true;
        loop {
            let began = Instant::now();
            let pending = state.borrow_and_update().fetches.clone();
            handles.retain(|id, task| {
                let is_pending = pending.get(id).is_some();
                if !is_pending {
                    task.abort();
                }
                is_pending
            });
            while tasks.try_join_next().is_some() {}
            let mut new: Vec<_> = pending.iter().filter(|(id, _)| !handles.contains_key(id)).collect();
            new.sort_by_key(|(_, fetch)| (fetch.index, fetch.ordinal));
            for (id, fetch) in new {
                let task = tasks.spawn(self.clone().carry_out(*id, fetch.clone(), is_taken_over));
                handles.insert(*id, task);
            }
            is_taken_over = false;
            // With very many pending requests, don't go through all of them for each batch of entries.
            tokio::time::sleep(10 * began.elapsed()).await;
            if state.changed().await.is_err() {
                return;
            }
        }
    }

    async fn catch_up(&self) -> Result<(), NodeError> {
        self.requests.wait_for_consistency(ReadConsistency::Acknowledged, Instant::now() + LOG_MAX).await
    }

    /// Sends one request until there is an answer, and logs it.
    async fn carry_out(self: Arc<Self>, id: FetchId, fetch: PendingFetch, is_taken_over: bool) {
        // Otherwise a request that causes a panic would end one primary after the other.
        let sending = AssertUnwindSafe(self.send(id, &fetch, is_taken_over)).catch_unwind();
        let panicked = |_| (encode_error("the node's program panicked, which is a bug; its log says where"), None);
        let (answer, _slot) = contain_panics(sending).await.unwrap_or_else(panicked);
        self.log_answer(id, answer).await;
    }

    /// Returns the answer to a request for the module, like [`Sender::send`].
    async fn send(&self, id: FetchId, fetch: &PendingFetch, is_taken_over: bool) -> (Bytes, Option<Slot<'_>>) {
        let request = match FetchRequest::parse(&fetch.request) {
            Ok(request) => request,
            Err(why) => return (encode_error(&why), None),
        };
        let deadline = tokio::time::Instant::now() + request.timeout.saturating_sub(self.age(fetch.began_us));
        let body_bytes_max = usize::try_from(self.requests.request_bytes_max()).unwrap_or(usize::MAX);
        self.sender.send(id, &request, deadline, is_taken_over, body_bytes_max).await
    }

    /// Returns how much log time has passed since `began_us`.
    fn age(&self, began_us: i64) -> Duration {
        Duration::from_micros(u64::try_from(self.clocks.stamp().saturating_sub(began_us)).unwrap_or(0))
    }

    async fn log_answer(&self, fetch: FetchId, mut answer: Bytes) {
        loop {
            match self.answer(fetch, answer.clone()).await {
                Ok(_) => return,
                Err(NodeError::Refused(refusal)) => {
                    answer = encode_error(&format!("the answer can't be logged: {refusal}"));
                }
                Err(error) => tracing::debug!(%error, "the answer to a request of the module isn't logged yet"),
            }
            tokio::time::sleep(LOG_AGAIN).await;
        }
    }

    /// Logs the answer to a request. Returns false if the request had one already.
    async fn answer(&self, fetch: FetchId, answer: Bytes) -> Result<bool, NodeError> {
        let command = Command::AnswerFetch { fetch, answer };
        match self.requests.submit(command, Instant::now() + LOG_MAX).await?.outcome {
            Outcome::FetchAnswered { was_pending } => Ok(was_pending),
            Outcome::Refused(refusal) => Err(refusal.into()),
            other => unreachable!("the answer to a request became {other:?}"),
        }
    }

    /// Ends a request without an answer. The module gets an error. Returns false if the request isn't pending.
    ///
    /// # Errors
    /// If the log takes no entry.
    pub async fn give_up(&self, fetch: FetchId) -> Result<bool, NodeError> {
        self.catch_up().await?;
        if self.applier.state.borrow().fetches.get(&fetch).is_none() {
            return Ok(false);
        }
        self.answer(fetch, encode_error("an operator has given the request up")).await
    }

    /// Lists all requests without an answer, the oldest first.
    #[must_use]
    pub fn list(&self) -> Vec<ListedFetch> {
        let pending = self.applier.state.borrow().fetches.clone();
        let progress = self.sender.progress();
        let mut listed: Vec<_> = pending
            .iter()
            .map(|(id, fetch)| {
                let request = FetchRequest::parse(&fetch.request).ok();
                let progress = progress.get(id).cloned().unwrap_or_default();
                let listed = ListedFetch {
                    id: *id,
                    index: fetch.index,
                    age: self.age(fetch.began_us),
                    method: request.as_ref().map(|request| request.method.to_string()).unwrap_or_default(),
                    url: request.map(|request| request.url).unwrap_or_default(),
                    failed_attempts: progress.attempts,
                    failure: progress.failure,
                };
                (fetch.ordinal, listed)
            })
            .collect();
        listed.sort_by_key(|(ordinal, fetch)| (fetch.index, *ordinal));
        listed.into_iter().map(|(_, fetch)| fetch).collect()
    }

    /// Returns what became of the attempts to reach each configured host since the start.
    pub fn host_metrics(&self) -> impl Iterator<Item = (String, FetchHostMetrics)> {
        self.sender.hosts.iter().map(|host| host.host.to_string()).zip(self.sender.metrics())
    }

    /// Returns the age of the oldest request without an answer.
    #[must_use]
    pub fn oldest_age(&self) -> Option<Duration> {
        let pending = self.applier.state.borrow().fetches.clone();
        pending.iter().map(|(_, fetch)| fetch.began_us).min().map(|began_us| self.age(began_us))
    }

    /// Describes the requests that fail for long. Empty if there are none.
    pub(crate) fn describe_problem(&self) -> String {
        let pending = self.applier.state.borrow().fetches.clone();
        let failing = self.sender.progress().into_keys().filter_map(|id| Some(self.age(pending.get(&id)?.began_us)));
        let slow: Vec<Duration> = failing.filter(|age| *age > SLOW).collect();
        slow.iter().max().map_or_else(String::new, |oldest| {
            format!(
                "{} requests of the module to other servers fail, the oldest for {} s; `replicator fetches` says why",
                slow.len(),
                oldest.as_secs()
            )
        })
    }
}

async fn wait_for_role(view: &mut watch::Receiver<GroupView>, is_wanted: impl Fn(ReplicaRole) -> bool) {
    if view.wait_for(|view| is_wanted(view.role)).await.is_err() {
        std::future::pending::<()>().await; // The group has ended, and so does the process.
    }
}
