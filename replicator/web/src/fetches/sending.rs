//! The retry loop of a fetch, with per-host metrics.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex},
    time::{Duration, UNIX_EPOCH},
};

use bytes::Bytes;
use futures::future::{BoxFuture, OptionFuture};
use hyper::{Response, StatusCode};
use replicator_environment::Environment;
use replicator_node::{ModuleLog, config::FetchHost};
use replicator_storage::LatencyHistogram;
use replicator_types::FetchId;
use tokio::{
    sync::Notify,
    time::{Instant, sleep},
};

use super::{
    attempt::{Hosts, host_of},
    lock,
    message::{FetchRequest, encode_error, encode_response},
    queue::{Queues, Turn},
    retry::{Attempts, asked_pause},
};
use crate::client::WebError;

/// Minimum remaining time for which a retry is started.
const ATTEMPT_MIN: Duration = Duration::from_secs(1);
/// Minimum time that an attempt holds its slot before it can be evicted for another host.
const EVICTION_GRACE: Duration = Duration::from_secs(10);
/// [`EVICTION_GRACE`] for at-most-once requests, which can't be retried after an eviction. Exceeds the connect timeout,
/// so that an attempt that can't connect fails first, and is known not to have arrived.
const EVICTION_GRACE_AT_MOST_ONCE: Duration = Duration::from_secs(31);
/// Minimum interval between log messages about one `[[fetch_host]]`, or about unconfigured hosts. Without it, a module
/// could flood the node's log.
const REPORT_PERIOD: Duration = Duration::from_secs(10);
/// Interval at which a blocked fetch is rechecked, in case its secret file has become readable.
const CHECK_AGAIN: Duration = Duration::from_secs(5);

/// Metrics of the attempts to the hosts of one `[[fetch_host]]`.
#[derive(Debug, Clone, Copy, Default)]
pub struct FetchHostMetrics {
    /// The number of attempts that got a response other than 5xx.
    pub answered: u64,
    pub failed: u64,
    /// How long the attempts took.
    pub took: LatencyHistogram,
    /// True if the last log message about these hosts reported a failure.
    is_failing: bool,
    reported_at: Option<Instant>,
}

/// The status of a pending fetch, for operators.
#[derive(Debug, Clone, Default)]
pub(super) struct FetchProgress {
    pub(super) attempts: u32,
    /// Why the last attempt failed.
    pub(super) failure: String,
    /// True if the fetch waits for a host or a secret that this node lacks.
    pub(super) is_blocked: bool,
}

/// Callback that marks an at-most-once fetch in the replicated log: `true` before an attempt, `false` after an attempt
/// that had no effect. Returns false if the mark has changed meanwhile, so that another primary may have sent the
/// fetch.
pub(super) type MarkSent<'a> = &'a (dyn Fn(bool) -> BoxFuture<'a, bool> + Sync);

/// The result of one attempt.
type Attempted = Result<Response<Bytes>, WebError>;

/// Sends requests to the configured hosts.
pub(super) struct Sender {
    pub(super) hosts: Hosts,
    environment: Environment,
    module_log: Arc<ModuleLog>,
    queues: Queues,
    /// The status of the fetches that are being retried or are blocked.
    progress: Mutex<HashMap<FetchId, FetchProgress>>,
    /// Metrics of each configured host, in the order of `hosts`.
    metrics: Mutex<Vec<FetchHostMetrics>>,
    /// When a fetch to an unconfigured host was last reported in the node's log.
    unlisted_at: Mutex<Option<Instant>>,
    /// Serializes the checks of restored fetches. Each check needs a blocking thread, and thousands of fetches may be
    /// released at once.
    checking: tokio::sync::Mutex<()>,
}

impl Sender {
    pub(super) fn new(hosts: Vec<FetchHost>, environment: Environment, module_log: Arc<ModuleLog>) -> Self {
        Self {
            metrics: Mutex::new(vec![FetchHostMetrics::default(); hosts.len()]),
            hosts: Hosts::new(hosts, &environment.network),
            environment,
            module_log,
            queues: Queues::new(),
            progress: Mutex::default(),
            unlisted_at: Mutex::default(),
            checking: tokio::sync::Mutex::default(),
        }
    }

    pub(super) fn progress(&self) -> HashMap<FetchId, FetchProgress> {
        lock(&self.progress).clone()
    }

    pub(super) fn metrics(&self) -> Vec<FetchHostMetrics> {
        lock(&self.metrics).clone()
    }

    /// Waits until this node has the host and the secrets for `request`. Never completes if that needs a configuration
    /// change.
    pub(super) async fn wait_until_allowed(&self, id: FetchId, request: &FetchRequest) {
        let _progress = ProgressGuard { id, sender: self };
        loop {
            let checking = self.checking.lock().await;
            let Err(error) = self.hosts.check(request).await else { return };
            drop(checking);
            lock(&self.progress).insert(id, FetchProgress { attempts: 0, failure: error.why, is_blocked: true });
            if error.is_final {
                return std::future::pending().await;
            }
            sleep(CHECK_AGAIN).await;
        }
    }

    /// Sends `request` with retries, and returns the encoded result of the last attempt. `may_have_arrived` is true if
    /// an earlier primary may have sent it. `mark_sent` is called only for at-most-once requests. After `withdrawal`
    /// is notified, no further attempt starts, unless the request may have arrived.
    ///
    /// Hold the returned [`Turn`] until the result is logged. This backpressure keeps responses from piling up while
    /// the log is unavailable.
    pub(super) async fn send(
        &self,
        id: FetchId,
        request: &FetchRequest,
        may_have_arrived: bool,
        mark_sent: MarkSent<'_>,
        withdrawal: &Notify,
        body_bytes_max: usize,
    ) -> (Bytes, Option<Turn<'_>>) {
        let (index, url) = match request.server().and_then(|url| Ok((self.hosts.find(&url)?, url))) {
            Ok(found) => found,
            Err(error) => {
                if is_report_due(&mut lock(&self.unlisted_at), Instant::now()) {
                    self.warn(&format!("a request of the module can't be sent: {error}"));
                }
                return (encode_error(&error.why, may_have_arrived), None);
            }
        };
        let (mut attempts, mut left) = (Attempts { may_have_arrived, ..Attempts::default() }, request.timeout);
        let (_progress, mut pause) = (ProgressGuard { id, sender: self }, None);
        while !request.is_at_most_once || !attempts.may_have_arrived {
            let queued = async {
                OptionFuture::from(pause.map(sleep)).await;
                self.queues.wait_for_turn(host_of(&url), self.hosts.0[index].0.host.is_exact()).await
            };
            let turn = tokio::select! {
                biased;
                () = withdrawal.notified(), if !attempts.may_have_arrived => {
                    return (encode_error("withdrawn", false), None);
                }
                turn = queued => turn,
            };
            if request.is_at_most_once && !mark_sent(true).await {
                break;
            }
            let (began, has_earlier_copy) = (Instant::now(), attempts.may_have_arrived);
            pause = {
                // Boxed, so that the many queued fetches don't each reserve memory for this future.
                let attempted = Box::pin(self.attempt(id, request, &turn, left, body_bytes_max)).await;
                self.record_attempt(index, host_of(&url).0, began.elapsed(), &attempted);
                let is_retryable = attempts.record(&attempted);
                let pause = self.choose_pause(&attempts, &attempted, &turn);
                // Saturating, because `Retry-After` may exceed the remaining time.
                left = left.saturating_sub(began.elapsed()).saturating_sub(pause);
                let is_last =
                    !is_retryable || left < ATTEMPT_MIN || request.is_at_most_once && attempts.may_have_arrived;
                let failure = match attempted {
                    Ok(response) if is_last => return (encode_response(&response, has_earlier_copy), Some(turn)),
                    Err(error) if is_last => return (encode_error(&error.why, attempts.may_have_arrived), Some(turn)),
                    Ok(response) => response.status().to_string(),
                    Err(error) => error.why,
                };
                lock(&self.progress).insert(id, FetchProgress { attempts: attempts.count, failure, is_blocked: false });
                Some(pause)
            };
            if request.is_at_most_once && !mark_sent(false).await {
                break;
            }
        }
        (encode_error("the primary has changed, or the cluster was recovered, before there was an answer", true), None)
    }

    /// Makes one attempt, which is aborted if its slot is evicted for another host.
    async fn attempt(
        &self,
        id: FetchId,
        request: &FetchRequest,
        turn: &Turn<'_>,
        time_max: Duration,
        body_bytes_max: usize,
    ) -> Attempted {
        let grace = if request.is_at_most_once { EVICTION_GRACE_AT_MOST_ONCE } else { EVICTION_GRACE };
        tokio::select! {
            biased;
            attempted = self.hosts.attempt(request, id.to_string(), time_max, body_bytes_max) => attempted,
            () = turn.slot.wait_for_eviction(grace) => {
                let why = "there was no answer yet, and requests to other hosts were waiting".to_owned();
                Err(WebError { why, is_final: false, may_have_arrived: true })
            }
        }
    }

    /// Returns the pause before a request's next attempt. After a 429, also slows the other requests to the host.
    fn choose_pause(&self, attempts: &Attempts, attempted: &Attempted, turn: &Turn<'_>) -> Duration {
        let now = UNIX_EPOCH + Duration::from_micros(self.environment.clock.now_us().try_into().unwrap_or(0));
        let asked = attempted.as_ref().ok().and_then(|response| asked_pause(response, now));
        if attempted.as_ref().is_ok_and(|response| response.status() == StatusCode::TOO_MANY_REQUESTS) {
            turn.slow_down(asked);
        }
        attempts.pause(asked, u32::from_le_bytes(self.environment.random()))
    }

    /// Reports a problem to the node's operator and to the module's author.
    fn warn(&self, warning: &str) {
        tracing::warn!("{warning}");
        self.module_log.warn(warning);
    }

    /// Updates the metrics of host entry `index`, and logs when its hosts start or stop failing.
    fn record_attempt(&self, index: usize, host: &str, took: Duration, attempted: &Attempted) {
        let failure = match attempted {
            Ok(response) => response.status().is_server_error().then(|| response.status().to_string()),
            Err(error) => Some(error.to_string()),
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
                Some(why) => self.warn(&format!("a request of the module to {host} has failed: {why}")),
                None => tracing::info!("{host} answers requests of the module again"),
            }
        }
    }
}

/// Rate-limits log messages: returns true, and sets `last` to `now`, if `last` is unset or at least `REPORT_PERIOD`
/// ago.
fn is_report_due(last: &mut Option<Instant>, now: Instant) -> bool {
    let is_due = last.is_none_or(|last| now.duration_since(last) >= REPORT_PERIOD);
    if is_due {
        *last = Some(now);
    }
    is_due
}

/// Removes a fetch's [`FetchProgress`] when dropped.
struct ProgressGuard<'a> {
    id: FetchId,
    sender: &'a Sender,
}

impl Drop for ProgressGuard<'_> {
    fn drop(&mut self) {
        lock(&self.sender.progress).remove(&self.id);
    }
}

#[cfg(test)]
#[path = "sending_tests.rs"]
mod tests;
