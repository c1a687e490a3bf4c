//! Executes *fetches*: the HTTP requests that the cluster makes for the module.
//!
//! Pending fetches are part of the replicated state (`replicator-machine`, `fetches.rs`). The primary sends them, and
//! proposes each result as a log entry. After a failover, the new primary resends all pending fetches with the same
//! idempotency keys. So a server may receive a request several times, but the module gets exactly one result.
//!
//! An at-most-once fetch is marked as sent in the log before each attempt, and unmarked if the attempt certainly had no
//! effect. A new primary fails marked fetches instead of resending them, so a planned handover first waits for their
//! results ([`AttemptGuard`]).
//!
//! A module can *withdraw* its fetches. Those that can't have arrived yet then fail instead of being sent.
//!
//! A fetch to a host that isn't configured fails immediately, unless the fetch comes from a recovery or restore. A
//! backup contains neither hosts nor secrets, so such a fetch is *blocked*: it waits for a primary that has them.

mod attempt;
mod filling;
mod message;
mod queue;
mod retry;
mod sending;
mod slots;

use std::{
    collections::{HashMap, HashSet},
    panic::AssertUnwindSafe,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures::{FutureExt as _, StreamExt as _};
use replicator_environment::{Environment, contain_panics};
use replicator_machine::{FetchMark, PendingFetch};
use replicator_node::{AttemptGuard, FetchQueue, Node, NodeError, Requests};
use replicator_types::{FetchId, LogIndex};
use tokio::{
    sync::Notify,
    task::{AbortHandle, JoinSet},
};

pub use self::sending::FetchHostMetrics;
use self::{
    message::{FetchRequest, encode_error, withdrawn_ids},
    queue::Turn,
    sending::{FetchProgress, Sender},
};

/// Delay before retrying a failed log write, or a failed wait for this replica to catch up.
const LOG_AGAIN: Duration = Duration::from_millis(100);
/// Age above which `status` reports a failing fetch as a problem.
const SLOW: Duration = Duration::from_mins(1);
/// Length of the body prefix in a [`ListedFetch`].
const LISTED_BODY_BYTES: usize = 200;

/// Sends the module's outgoing HTTP requests (fetches) while this node is the primary.
pub struct Fetches {
    sender: Sender,
    environment: Environment,
    requests: Arc<Requests>,
    queue: Arc<FetchQueue>,
}

/// A pending fetch, as listed for operators.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedFetch {
    pub id: FetchId,
    /// The index of the log entry that started the fetch.
    pub index: LogIndex,
    /// Time since the fetch started.
    pub age: Duration,
    pub method: String,
    /// The URL, with placeholders instead of secrets.
    pub url: String,
    /// A prefix of the body, with placeholders instead of secrets.
    pub body: String,
    /// The idempotency key that the server gets. Empty if there is none.
    pub key: String,
    /// In a service, the id of the timer that receives the result.
    pub timer_id: u64,
    /// The number of failed attempts. Known only on the primary.
    pub failed_attempts: u32,
    /// Why the last attempt failed, or why the request is blocked.
    pub failure: String,
    /// True if this node lacks the fetch's host or secret, so that the fetch stays pending even after the hold that
    /// follows a restore is released.
    pub is_blocked: bool,
    /// True for an at-most-once fetch that may have been sent before a recovery or restore. The module gets an error
    /// instead of a retry.
    pub is_unrepeatable: bool,
}

/// Returns the method and the URL of a pending request, with placeholders instead of secrets.
#[must_use]
pub fn describe_request(fetch: &PendingFetch) -> String {
    FetchRequest::parse(&fetch.request).map_or_else(|why| why, |request| format!("{} {}", request.method, request.url))
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Fetches {
    /// Spawns the task that sends pending fetches whenever `node` is the primary.
    pub fn start(node: &Node) -> Arc<Self> {
        let sender =
            Sender::new(node.config().fetch_hosts.clone(), node.environment.clone(), node.module_log().clone());
        let (requests, queue) = (node.requests.clone(), node.fetches.clone());
        let fetches = Arc::new(Self { sender, environment: node.environment.clone(), requests, queue });
        tokio::spawn(fetches.clone().run());
        fetches
    }

    async fn run(self: Arc<Self>) {
        loop {
            self.queue.wait_for_turn(true).await;
            tokio::select! {
                () = self.queue.wait_for_turn(false) => {}
                () = self.send_pending() => return, // The apply loop has ended.
            }
        }
    }

    /// Runs one task per pending fetch, and aborts it when the fetch is no longer pending. Returns when the apply loop
    /// ends. Dropping the future aborts all tasks.
    async fn send_pending(self: &Arc<Self>) {
        // The previous primary may have logged results that this replica hasn't applied yet. Don't resend those
        // fetches.
        while let Err(error) = self.queue.catch_up().await {
            tracing::debug!(%error, "pending requests of the module have to wait");
            tokio::time::sleep(LOG_AGAIN).await;
        }
        self.queue.apply_own_log().await;
        let mut changes = self.queue.watch();
        let (mut tasks, mut handles) = (JoinSet::new(), HashMap::<FetchId, (AbortHandle, Arc<Notify>)>::new());
        // The previous primary may already have sent the fetches that are pending now.
        let last_taken_over = self.queue.pending().iter().map(|(_, fetch)| fetch.index).max();
        while let Some(pending) = changes.next().await {
            let began = Instant::now();
            handles.retain(|id, (task, _)| {
                let is_pending = pending.get(id).is_some();
                if !is_pending {
                    task.abort();
                }
                is_pending
            });
            while tasks.try_join_next().is_some() {}
            let mut new: Vec<_> = pending.iter().filter(|(id, _)| !handles.contains_key(id)).collect();
            new.sort_by_key(|(_, fetch)| (fetch.index, fetch.ordinal));
            let withdrawn: HashSet<u64> =
                new.iter().filter_map(|(_, fetch)| withdrawn_ids(&fetch.request)).flatten().collect();
            let is_withdrawn = |fetch: &PendingFetch| withdrawn.contains(&fetch.timer_id());
            let running = pending.iter().filter(|(_, fetch)| is_withdrawn(fetch)).filter_map(|(id, _)| handles.get(id));
            running.for_each(|(_, withdrawal)| withdrawal.notify_one());
            for (id, fetch) in new {
                let (is_taken_over, withdrawal) = (Some(fetch.index) <= last_taken_over, Arc::new(Notify::new()));
                if is_withdrawn(fetch) {
                    withdrawal.notify_one();
                }
                let task = tasks.spawn(self.clone().carry_out(*id, fetch.clone(), is_taken_over, withdrawal.clone()));
                handles.insert(*id, (task, withdrawal));
            }
            // Each pass scans all pending fetches, so limit scanning to about a tenth of the time.
            tokio::time::sleep(10 * began.elapsed()).await;
        }
    }

    /// Sends one fetch, with retries, and logs its result. `is_taken_over` means that an earlier primary may have sent
    /// it.
    async fn carry_out(
        self: Arc<Self>,
        id: FetchId,
        fetch: PendingFetch,
        is_taken_over: bool,
        withdrawal: Arc<Notify>,
    ) {
        let attempt = Mutex::new(None);
        // Contain panics, or a fetch that causes a panic would crash each new primary in turn.
        let sending = AssertUnwindSafe(self.send(id, &fetch, is_taken_over, &withdrawal, &attempt)).catch_unwind();
        let panicked =
            |_| (encode_error("the node's program panicked, which is a bug; its log says where", true), None);
        let (answer, _turn) = contain_panics(sending).await.unwrap_or_else(panicked);
        self.log_answer(id, answer).await;
    }

    /// Parses and sends a fetch, and returns its encoded result, like [`Sender::send`]. `attempt` has a guard while
    /// the fetch is marked as sent.
    async fn send(
        &self,
        id: FetchId,
        fetch: &PendingFetch,
        is_taken_over: bool,
        withdrawal: &Notify,
        attempt: &Mutex<Option<AttemptGuard>>,
    ) -> (Bytes, Option<Turn<'_>>) {
        let request = match FetchRequest::parse(&fetch.request) {
            Ok(request) => request,
            Err(why) => return (encode_error(&why, false), None),
        };
        let may_have_arrived = if request.is_at_most_once { fetch.mark.is_sent() } else { is_taken_over };
        if fetch.mark.is_restored() {
            self.sender.wait_until_allowed(id, &request).await;
        }
        let mark = Mutex::new(fetch.mark);
        let mark_sent = |is_sent| self.log_mark(id, &mark, attempt, is_sent).boxed();
        let state = loop {
            match self.requests.current(Instant::now() + crate::DEADLINE).await {
                Ok(state) => break state,
                Err(_) => tokio::time::sleep(LOG_AGAIN).await,
            }
        };
        let body_bytes_max = usize::try_from(state.request_bytes_max).unwrap_or(usize::MAX);
        self.sender.send(id, &request, may_have_arrived, &mark_sent, withdrawal, body_bytes_max).await
    }

    /// Replaces `mark` with a new random mark, locally and by a compare-and-set in the log. Returns false if the
    /// compare-and-set fails. Retries after errors.
    async fn log_mark(
        &self,
        fetch: FetchId,
        mark: &Mutex<FetchMark>,
        attempt: &Mutex<Option<AttemptGuard>>,
        is_sent: bool,
    ) -> bool {
        let guard = if is_sent { Some(self.queue.begin_attempt().await) } else { None };
        let to = FetchMark::new(is_sent, u64::from_le_bytes(self.environment.random()));
        let from = std::mem::replace(&mut *lock(mark), to);
        loop {
            match self.queue.mark(fetch, from, to).await {
                Ok(has_mark) => {
                    *lock(attempt) = guard;
                    return has_mark;
                }
                Err(error) => tracing::debug!(%error, "the mark of a request of the module isn't logged yet"),
            }
            tokio::time::sleep(LOG_AGAIN).await;
        }
    }

    /// Logs a fetch's result, retrying until that succeeds. If the state machine rejects it, logs an error instead.
    async fn log_answer(&self, fetch: FetchId, mut answer: Bytes) {
        loop {
            match self.queue.answer(fetch, answer.clone()).await {
                Ok(_) => return,
                Err(NodeError::Refused(refusal)) => {
                    answer = encode_error(&format!("the answer can't be logged: {refusal}"), true);
                }
                Err(error) => tracing::debug!(%error, "the answer to a request of the module isn't logged yet"),
            }
            tokio::time::sleep(LOG_AGAIN).await;
        }
    }

    /// Cancels a fetch, by logging an error as its result. Returns false if the fetch isn't pending.
    ///
    /// # Errors
    /// If this replica can't catch up, or the entry can't be committed.
    pub async fn give_up(&self, fetch: FetchId) -> Result<bool, NodeError> {
        self.queue.catch_up().await?;
        if self.queue.pending().get(&fetch).is_none() {
            return Ok(false);
        }
        self.queue.answer(fetch, encode_error("an operator has given the request up", true)).await
    }

    /// Lists all pending fetches, oldest first.
    pub async fn list(&self) -> Vec<ListedFetch> {
        let (pending, mut progress) = (self.queue.pending(), self.sender.progress());
        let mut ordered: Vec<_> = pending.iter().filter(|(_, fetch)| withdrawn_ids(&fetch.request).is_none()).collect();
        ordered.sort_by_key(|(_, fetch)| (fetch.index, fetch.ordinal));
        let mut listed = Vec::with_capacity(ordered.len());
        for (id, fetch) in ordered {
            listed.push(self.describe(*id, fetch, progress.remove(id).unwrap_or_default()).await);
        }
        listed
    }

    async fn describe(&self, id: FetchId, fetch: &PendingFetch, mut progress: FetchProgress) -> ListedFetch {
        let (request, default_key) = (FetchRequest::parse(&fetch.request).ok(), id.to_string());
        let request = request.as_ref();
        // During a hold no fetch reaches the sender. Check here, so that the operator sees a missing host before the
        // release.
        if let Some(request) = request.filter(|_| self.queue.is_held())
            && let Err(error) = self.sender.hosts.check(request).await
        {
            (progress.failure, progress.is_blocked) = (error.why, true);
        }
        let is_at_most_once = request.is_some_and(|request| request.is_at_most_once);
        let body = request.map(|request| &request.body[..request.body.len().min(LISTED_BODY_BYTES)]);
        ListedFetch {
            id,
            index: fetch.index,
            age: self.queue.age(fetch.began_us),
            method: request.map(|request| request.method.to_string()).unwrap_or_default(),
            url: request.map(|request| request.url.clone()).unwrap_or_default(),
            body: String::from_utf8_lossy(body.unwrap_or_default()).into_owned(),
            key: request.and_then(|request| request.key(&default_key)).unwrap_or_default().to_owned(),
            timer_id: fetch.timer_id(),
            failed_attempts: progress.attempts,
            failure: progress.failure,
            is_blocked: progress.is_blocked,
            is_unrepeatable: is_at_most_once && fetch.mark.is_restored() && fetch.mark.is_sent(),
        }
    }

    /// Returns the metrics of each `[[fetch_host]]` since the node started.
    pub fn host_metrics(&self) -> impl Iterator<Item = (String, FetchHostMetrics)> {
        self.sender.hosts.0.iter().map(|(host, _)| host.host.to_string()).zip(self.sender.metrics())
    }

    /// Returns the age of the oldest pending fetch.
    #[must_use]
    pub fn oldest_age(&self) -> Option<Duration> {
        let pending = self.queue.pending();
        pending.iter().map(|(_, fetch)| fetch.began_us).min().map(|began_us| self.queue.age(began_us))
    }

    /// Returns the number of fetches that wait for an operator's release.
    pub fn held_count(&self) -> usize {
        if self.queue.is_held() { self.queue.pending().len() } else { 0 }
    }

    /// Returns a message for operators if fetches are held or blocked, or have been failing for longer than `SLOW`.
    pub fn describe_problem(&self) -> Option<String> {
        let pending = self.queue.pending();
        // Every restore or recovery starts a hold. It doesn't matter to a node that has nothing to send, and no hosts.
        if self.queue.is_held() && !(pending.is_empty() && self.sender.hosts.0.is_empty()) {
            return Some(
                "requests to other servers are held since a restore or recovery; see `replicator fetches`".to_owned(),
            );
        }
        let progress = self.sender.progress();
        if progress.values().any(|progress| progress.is_blocked) {
            let problem = "requests to other servers stay held, because this node lacks their [[fetch_host]] or a secret; \
                           see `replicator fetches`";
            return Some(problem.to_owned());
        }
        // Ignore fetches with a single failure: they may be old only because their queue is long.
        let failing = progress.into_iter().filter(|(_, progress)| progress.attempts > 1);
        let failing = failing.filter_map(|(id, _)| Some(self.queue.age(pending.get(&id)?.began_us)));
        let slow: Vec<Duration> = failing.filter(|age| *age > SLOW).collect();
        slow.iter().max().map(|oldest| {
            format!(
                "{} requests of the module to other servers fail, the oldest for {} s; `replicator fetches` says why",
                slow.len(),
                oldest.as_secs()
            )
        })
    }
}
