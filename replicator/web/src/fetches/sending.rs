//! Sends a request until it is answered, or its time is over.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
    time::Duration,
};

use bytes::Bytes;
use hyper::Response;
use replicator_environment::Environment;
use replicator_node::config::FetchHost;
use replicator_storage::LatencyHistogram;
use replicator_types::FetchId;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit},
    time::{Instant, sleep, timeout, timeout_at},
};

use super::{
    attempt::{AttemptError, attempt, host_of},
    message::{FetchRequest, encode_error, encode_response},
    retry::Attempts,
};

/// How long one attempt may take.
const ATTEMPT_MAX: Duration = Duration::from_mins(1);
/// How many requests are sent at once.
const PARALLEL_MAX: usize = 128;
/// How many requests are sent to one host at once, so that slow hosts don't delay requests to others.
const HOST_PARALLEL_MAX: usize = 16;
/// How much is kept of the body of a response after which the request is repeated. Many requests may wait for that.
const FAILED_BODY_BYTES_MAX: usize = 4 << 10;

/// How often the log reports failures of the hosts of one `[[fetch_host]]`, or hosts without one. The module chooses the
/// hosts, so without a limit it could fill the log.
const REPORT_PERIOD: Duration = Duration::from_secs(10);

/// What became of the attempts to reach the hosts of one `[[fetch_host]]`.
#[derive(Debug, Clone, Copy, Default)]
pub struct FetchHostMetrics {
    /// How many attempts got a response that wasn't an error of the server.
    pub answered: u64,
    pub failed: u64,
    /// How long the attempts took.
    pub took: LatencyHistogram,
    /// Whether the log says that the hosts fail.
    is_failing: bool,
    reported_at: Option<Instant>,
}

/// The attempts so far of a request without an answer.
#[derive(Debug, Clone, Default)]
pub(super) struct FetchProgress {
    pub(super) attempts: u32,
    /// Why the last attempt failed.
    pub(super) failure: String,
}

/// Sends requests to the configured hosts.
pub(super) struct Sender {
    pub(super) hosts: Arc<Vec<FetchHost>>,
    environment: Environment,
    slots: Slots,
    /// The requests that have failed at least once, and are sent again.
    progress: Mutex<HashMap<FetchId, FetchProgress>>,
    /// Metrics of each configured host, in the order of `hosts`.
    metrics: Mutex<Vec<FetchHostMetrics>>,
    /// When the log last named a host that isn't in the configuration.
    unlisted_at: Mutex<Option<Instant>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Sender {
    pub(super) fn new(hosts: Vec<FetchHost>, environment: Environment) -> Self {
        let metrics = Mutex::new(vec![FetchHostMetrics::default(); hosts.len()]);
        Self {
            hosts: Arc::new(hosts),
            environment,
            slots: Slots::default(),
            progress: Mutex::default(),
            metrics,
            unlisted_at: Mutex::default(),
        }
    }

    pub(super) fn progress(&self) -> HashMap<FetchId, FetchProgress> {
        lock(&self.progress).clone()
    }

    pub(super) fn metrics(&self) -> Vec<FetchHostMetrics> {
        lock(&self.metrics).clone()
    }

    /// Returns the answer for the module: the server's response, or an error if there is none before `deadline`.
    /// `is_taken_over` says that another node may have sent the request before.
    ///
    /// A response comes with the request's slot. Keep the slot until the answer is logged, so that no more responses
    /// gather while the log takes no entries.
    pub(super) async fn send(
        &self,
        id: FetchId,
        request: &FetchRequest,
        deadline: Instant,
        is_taken_over: bool,
        body_bytes_max: usize,
    ) -> (Bytes, Option<Slot<'_>>) {
        let key = id.to_string();
        let mut attempts = Attempts { has_lost_copy: is_taken_over, ..Attempts::default() };
        let (mut last, mut progress) = (None, ProgressGuard { id, sender: self, failure: String::new() });
        while let Ok((attempted, slot)) = timeout_at(deadline, self.attempt(request, &key, body_bytes_max)).await {
            attempts.count += 1;
            let failure = match attempted {
                Ok(response) if !attempts.must_repeat(&response) => return (encode_response(&response), slot),
                Err(AttemptError::Final(why)) => return (encode_error(&why), None),
                Ok(response) => {
                    let begin = |body: Bytes| Bytes::copy_from_slice(&body[..body.len().min(FAILED_BODY_BYTES_MAX)]);
                    last.insert(response.map(begin)).status().to_string()
                }
                Err(AttemptError::Passing(why)) => {
                    (attempts.has_lost_copy, last) = (true, None);
                    why
                }
            };
            drop(slot);
            progress.record(attempts.count, failure);
            let pause = attempts.pause(last.as_ref(), u32::from_le_bytes(self.environment.random()));
            // A server can ask for any pause, even one after which there is no time.
            if Instant::now().checked_add(pause).is_none_or(|next| next >= deadline) {
                break;
            }
            sleep(pause).await;
        }
        let answer = match &last {
            Some(response) => encode_response(response),
            None => encode_error(format!("there was no answer in time. {}", progress.failure).trim()),
        };
        (answer, None)
    }

    /// Sends the request once, when it is its turn. Also returns its slot.
    async fn attempt(
        &self,
        request: &FetchRequest,
        key: &str,
        body_bytes_max: usize,
    ) -> (Result<Response<Bytes>, AttemptError>, Option<Slot<'_>>) {
        let (host, port) = match host_of(&request.url) {
            Ok(host) => host,
            Err(why) => return (Err(AttemptError::Final(why)), None),
        };
        let slot = self.slots.acquire(&host).await;
        let began = Instant::now();
        // Many requests may wait for their turn. So only those that are sent have memory for it.
        let attempted = Box::pin(attempt(&*self.environment.network, &self.hosts, request, key, body_bytes_max));
        let attempted = timeout(ATTEMPT_MAX, attempted).await;
        let late = || AttemptError::Passing(format!("{host} didn't answer within {} s", ATTEMPT_MAX.as_secs()));
        let attempted = attempted.unwrap_or_else(|_| Err(late()));
        let failure = match &attempted {
            Ok(response) if response.status().is_server_error() => Some(response.status().to_string()),
            Ok(_) => None,
            Err(error) => Some(error.to_string()),
        };
        self.record_attempt((&host, port), began.elapsed(), failure);
        (attempted, Some(slot))
    }

    /// Counts an attempt, and logs when a host begins or ends to fail.
    fn record_attempt(&self, (host, port): (&str, u16), took: Duration, failure: Option<String>) {
        let Some(index) = self.hosts.iter().position(|entry| entry.host.includes(host, port)) else {
            if is_report_due(&mut lock(&self.unlisted_at), Instant::now()) {
                tracing::warn!(
                    "the module may not send requests to {host}:{port}: add a [[fetch_host]] to the configuration"
                );
            }
            return;
        };
        let mut metrics = lock(&self.metrics);
        let metrics = &mut metrics[index];
        metrics.took.add(took);
        match failure {
            Some(_) => metrics.failed += 1,
            None => metrics.answered += 1,
        }
        if failure.is_some() != metrics.is_failing && is_report_due(&mut metrics.reported_at, Instant::now()) {
            metrics.is_failing = failure.is_some();
            match failure {
                Some(why) => tracing::warn!("a request of the module to {host} has failed: {why}"),
                None => tracing::info!("{host} answers requests of the module again"),
            }
        }
    }
}

/// Whether the log may get another report, because the last one is old enough. Then notes the time of the new one.
fn is_report_due(last: &mut Option<Instant>, now: Instant) -> bool {
    let is_due = last.is_none_or(|last| now.duration_since(last) >= REPORT_PERIOD);
    if is_due {
        *last = Some(now);
    }
    is_due
}

/// Records the failed attempts of a request until it has an answer.
struct ProgressGuard<'a> {
    id: FetchId,
    sender: &'a Sender,
    failure: String,
}

impl ProgressGuard<'_> {
    fn record(&mut self, attempts: u32, failure: String) {
        self.failure.clone_from(&failure);
        lock(&self.sender.progress).insert(self.id, FetchProgress { attempts, failure });
    }
}

impl Drop for ProgressGuard<'_> {
    fn drop(&mut self) {
        lock(&self.sender.progress).remove(&self.id);
    }
}

/// Permits a request to a host to be sent.
pub(super) type Slot<'a> = (OwnedSemaphorePermit, SemaphorePermit<'a>);

/// Limits how many requests are sent at once.
struct Slots {
    all: Semaphore,
    hosts: Mutex<HashMap<String, Weak<Semaphore>>>,
}

impl Default for Slots {
    fn default() -> Self {
        Self { all: Semaphore::new(PARALLEL_MAX), hosts: Mutex::default() }
    }
}

impl Slots {
    async fn acquire(&self, host: &str) -> Slot<'_> {
        let host = {
            let mut hosts = lock(&self.hosts);
            let known = hosts.get(host).and_then(Weak::upgrade);
            known.unwrap_or_else(|| {
                hosts.retain(|_, slots| slots.strong_count() > 0);
                let slots = Arc::new(Semaphore::new(HOST_PARALLEL_MAX));
                hosts.insert(host.to_owned(), Arc::downgrade(&slots));
                slots
            })
        };
        let open = "it is never closed";
        (host.acquire_owned().await.expect(open), self.all.acquire().await.expect(open))
    }
}

#[cfg(test)]
#[path = "sending_tests.rs"]
mod tests;
