//! Makes the HTTP requests that the module has asked for.
//!
//! The machine keeps the requests that have no answer yet, on every replica (`replicator-machine`, `fetches.rs`). The
//! primary sends them, and proposes each answer as a log entry. If the primary changes, the next one sends all pending
//! requests again, with the same idempotency keys. So a server may get a request several times, but the module gets one
//! answer.
//!
//! A request that is to be sent at most once is marked in the log before each attempt, and the mark is taken back if
//! the attempt has certainly had no effect. A new primary answers a marked request with an error, and sends the others.
//!
//! A request to a host that the node doesn't allow fails at once, unless it comes from a recovery or restore. A backup
//! has neither hosts nor secrets, so such a request is *blocked*: it waits for a primary that has them.

mod attempt;
mod filling;
mod message;
mod queue;
mod retry;
mod sending;
mod slots;

use std::{
    collections::HashMap,
    panic::AssertUnwindSafe,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures::{FutureExt as _, StreamExt as _};
use replicator_environment::{Environment, contain_panics};
use replicator_machine::{FetchMark, PendingFetch};
use replicator_node::{FetchQueue, Node, NodeError, Requests};
use replicator_types::{FetchId, LogIndex};
use tokio::task::{AbortHandle, JoinSet};

pub use self::sending::FetchHostMetrics;
use self::{
    message::{FetchRequest, encode_error},
    queue::Turn,
    sending::{FetchProgress, Sender},
};

/// Pause before the next attempt to log an answer.
const LOG_AGAIN: Duration = Duration::from_millis(100);
/// The age from which on a failing request is a problem that `status` reports.
const SLOW: Duration = Duration::from_mins(1);
/// How much of a request's body operators see.
const LISTED_BODY_BYTES: usize = 200;

/// Sends the requests of the module while this node is the primary.
pub struct Fetches {
    sender: Sender,
    environment: Environment,
    requests: Arc<Requests>,
    queue: Arc<FetchQueue>,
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
    /// The beginning of the body, without its secrets.
    pub body: String,
    /// The idempotency key that the server gets. Empty if there is none.
    pub key: String,
    /// In a service, the timer that gets the answer.
    pub timer_id: u64,
    /// How many attempts have failed. Only the primary knows this.
    pub failed_attempts: u32,
    /// Why the last attempt failed, or why the request is blocked.
    pub failure: String,
    /// Whether the request stays held after a release, because this node can't send it.
    pub is_blocked: bool,
    /// Whether the request is to be sent at most once, and may have been sent before a recovery or restore. The module
    /// then gets an error instead of another attempt.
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
    /// Sends all pending requests whenever the node is the primary, until the process ends.
    pub fn start(node: &Node) -> Arc<Self> {
        let sender = Sender::new(node.config().fetch_hosts.clone(), node.environment.clone());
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

    /// Sends each pending request, and stops when it is answered or given up. Dropping the future stops all of them.
    async fn send_pending(self: &Arc<Self>) {
        // The last primary may have logged answers that this replica hasn't applied yet.
        while let Err(error) = self.queue.catch_up().await {
            tracing::debug!(%error, "pending requests of the module have to wait");
            tokio::time::sleep(LOG_AGAIN).await;
        }
        self.queue.apply_own_log().await;
        let mut changes = self.queue.watch();
        let (mut tasks, mut handles) = (JoinSet::new(), HashMap::<FetchId, AbortHandle>::new());
        let last_taken_over = self.queue.pending().iter().map(|(_, fetch)| fetch.index).max();
        while let Some(pending) = changes.next().await {
            let began = Instant::now();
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
                let is_taken_over = Some(fetch.index) <= last_taken_over;
                let task = tasks.spawn(self.clone().carry_out(*id, fetch.clone(), is_taken_over));
                handles.insert(*id, task);
            }
            // With very many pending requests, don't go through all of them for each batch of entries.
            tokio::time::sleep(10 * began.elapsed()).await;
        }
    }

    /// Sends one request until there is an answer, and logs it.
    async fn carry_out(self: Arc<Self>, id: FetchId, fetch: PendingFetch, is_taken_over: bool) {
        // Otherwise a request that causes a panic would end one primary after the other.
        let sending = AssertUnwindSafe(self.send(id, &fetch, is_taken_over)).catch_unwind();
        let panicked =
            |_| (encode_error("the node's program panicked, which is a bug; its log says where", true), None);
        let (answer, _turn) = contain_panics(sending).await.unwrap_or_else(panicked);
        self.log_answer(id, answer).await;
    }

    /// Returns the answer to a request for the module, like [`Sender::send`].
    async fn send(&self, id: FetchId, fetch: &PendingFetch, is_taken_over: bool) -> (Bytes, Option<Turn<'_>>) {
        let mut request = match FetchRequest::parse(&fetch.request) {
            Ok(request) => request,
            Err(why) => return (encode_error(&why, false), None),
        };
        if request.is_at_most_once && !self.queue.can_mark() {
            let why = "sending at most once needs feature level 5: finish the upgrade of all nodes";
            return (encode_error(why, false), None);
        }
        let may_have_arrived = if request.is_at_most_once { fetch.mark.is_sent() } else { is_taken_over };
        if fetch.mark.is_restored() {
            self.sender.wait_until_allowed(id, &request).await;
        }
        let mark = Mutex::new(fetch.mark);
        let mark_sent = |is_sent| self.log_mark(id, &mark, is_sent).boxed();
        let state = loop {
            match self.requests.current(Instant::now() + crate::DEADLINE).await {
                Ok(state) => break state,
                Err(_) => tokio::time::sleep(LOG_AGAIN).await,
            }
        };
        request.gets_repeated_secrets = !state.module_names_sdk;
        let body_bytes_max = usize::try_from(state.request_bytes_max).unwrap_or(usize::MAX);
        self.sender.send(id, &request, may_have_arrived, &mark_sent, body_bytes_max).await
    }

    /// Replaces the `mark` of a request, here and in the log. Returns false if the log has another one.
    async fn log_mark(&self, fetch: FetchId, mark: &Mutex<FetchMark>, is_sent: bool) -> bool {
        let to = FetchMark::new(is_sent, u64::from_le_bytes(self.environment.random()));
        let from = std::mem::replace(&mut *lock(mark), to);
        loop {
            match self.queue.mark(fetch, from, to).await {
                Ok(has_mark) => return has_mark,
                Err(error) => tracing::debug!(%error, "the mark of a request of the module isn't logged yet"),
            }
            tokio::time::sleep(LOG_AGAIN).await;
        }
    }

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

    /// Ends a request without an answer. The module gets an error. Returns false if the request isn't pending.
    ///
    /// # Errors
    /// If the log takes no entry.
    pub async fn give_up(&self, fetch: FetchId) -> Result<bool, NodeError> {
        self.queue.catch_up().await?;
        if self.queue.pending().get(&fetch).is_none() {
            return Ok(false);
        }
        self.queue.answer(fetch, encode_error("an operator has given the request up", true)).await
    }

    /// Lists all requests without an answer, the oldest first.
    pub async fn list(&self) -> Vec<ListedFetch> {
        let (pending, mut progress) = (self.queue.pending(), self.sender.progress());
        let mut ordered: Vec<_> = pending.iter().collect();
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
        // The sender sees no request during a hold, but the operator should learn of a missing host before the release.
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

    /// Returns what became of the attempts to reach each configured host since the start.
    pub fn host_metrics(&self) -> impl Iterator<Item = (String, FetchHostMetrics)> {
        self.sender.hosts.0.iter().map(|(host, _)| host.host.to_string()).zip(self.sender.metrics())
    }

    /// Returns the age of the oldest request without an answer.
    #[must_use]
    pub fn oldest_age(&self) -> Option<Duration> {
        let pending = self.queue.pending();
        pending.iter().map(|(_, fetch)| fetch.began_us).min().map(|began_us| self.queue.age(began_us))
    }

    /// Describes the requests that are held, or fail for long. None if there are none.
    pub fn describe_problem(&self) -> Option<String> {
        let pending = self.queue.pending();
        // Every restore without hosts may hold requests, also that of a module that never makes any.
        if self.queue.is_held() && !(pending.is_empty() && self.sender.hosts.0.is_empty()) {
            return Some("requests to other servers are held since a restore; see `replicator fetches`".to_owned());
        }
        let progress = self.sender.progress();
        if progress.values().any(|progress| progress.is_blocked) {
            let problem = "requests to other servers stay held, because this node lacks their [[fetch_host]] or a secret; \
                           see `replicator fetches`";
            return Some(problem.to_owned());
        }
        // In a long queue, an old request may have been refused just once.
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
