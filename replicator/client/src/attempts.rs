//! Retry state of a call: node selection, backoff, timeouts and the failures seen so far.

use std::{
    future::{Future, poll_fn},
    sync::Arc,
    task::Poll,
    time::Duration,
};

use futures::{FutureExt as _, future::Shared};
use replicator_proto::replicator::v1 as pb;
use replicator_types::{Sequence, transmission_time};
use tokio::time::{Instant, sleep_until};
use tonic::Status;

use crate::{
    error::{Error, Result},
    lane::CallFailure,
    link::{Link, LinkKind},
    pool::{Connecting, NodeRef, Pool, Route, random},
    retry::{self, Retry},
};

/// Initial backoff between two attempts. The backoff doubles with each failure.
const BACKOFF_MIN: Duration = Duration::from_millis(10);
/// Cap on the backoff. A leader election takes 450 to 600 ms, so a longer backoff would only delay recovery.
const BACKOFF_MAX: Duration = Duration::from_millis(250);
/// Cap on the `retry_after_ms` that a node can request in an error.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(60);
/// Cap on the doubling of the attempt timeout. A timed-out attempt isn't cancelled; the next attempt starts beside it.
const ATTEMPT_TIMEOUT_MAX: Duration = Duration::from_secs(30);
/// Cap on all timeouts: 30 years. Adding much more to an `Instant` may overflow.
const WAIT_MAX: Duration = Duration::from_secs(30 * 365 * 86_400);

/// Returns `now + min(limit, WAIT_MAX)`.
pub(crate) fn after(limit: Duration) -> Instant {
    Instant::now() + limit.min(WAIT_MAX)
}

/// Returns `now + BACKOFF_MAX + jitter`. The jitter keeps many callers from retrying at the same moment.
pub(crate) fn after_longest_pause() -> Instant {
    after(BACKOFF_MAX + jitter(BACKOFF_MAX / 2))
}

/// Waits until one of `futures` is ready, removes it, and returns its key and output. Never completes if `futures` is
/// empty.
pub(crate) async fn first_ready<K, F: Future + Unpin>(futures: &mut Vec<(K, F)>) -> (K, F::Output) {
    poll_fn(|context| {
        for at in 0..futures.len() {
            if let Poll::Ready(output) = futures[at].1.poll_unpin(context) {
                return Poll::Ready((futures.remove(at).0, output));
            }
        }
        Poll::Pending
    })
    .await
}

/// The node that an attempt is sent to, and the connection to that node.
#[derive(Clone)]
pub(crate) struct Target {
    pub(crate) node: NodeRef,
    pub(crate) link: Arc<Link>,
}

/// Retry state of one call or stream: chooses the next node and the backoff, and records failures.
pub(crate) struct Attempts<'a> {
    pub(crate) pool: &'a Pool,
    route: Route,
    pause: Duration,
    /// End of the current backoff. No attempt starts earlier.
    paused_until: Instant,
    pub(crate) began: Instant,
    /// Number of timed-out attempts. Each doubles the next timeout, so that retries don't overload a slow cluster.
    timeout_count: u32,
    attempt_count: u32,
    /// Whether a failed attempt may have executed the request.
    pub(crate) unknown: bool,
    /// The last failure with an `ErrorReason` from a node, or else the last failure.
    cause: Option<Box<Status>>,
    /// The connections that are being opened, at most one for each node.
    connecting: Vec<(NodeRef, Shared<Connecting>)>,
    /// The node and start time of the newest attempt, while that attempt is still connecting.
    awaited: Option<(NodeRef, Instant)>,
    /// The nodes that rejected the request with [`Error::LineageMismatch`].
    foreign: Vec<NodeRef>,
}

impl<'a> Attempts<'a> {
    pub(crate) fn new(pool: &'a Pool) -> Self {
        let began = Instant::now();
        Self {
            pool,
            route: Route::new(pool),
            pause: BACKOFF_MIN,
            paused_until: began,
            began,
            timeout_count: 0,
            attempt_count: 0,
            unknown: false,
            cause: None,
            connecting: Vec::new(),
            awaited: None,
            foreign: Vec::new(),
        }
    }

    /// Makes progress towards a connection for the next attempt. Returns `None` if the caller must call again. If a
    /// node is slow to accept, the next node is dialed too, and the first connection wins. After `last_start`, no retry
    /// starts.
    ///
    /// Cancel safe.
    pub(crate) async fn connect_next(&mut self, kind: LinkKind, last_start: Instant) -> Option<Target> {
        let hedge_delay = self.pool.connect_timeout.min(self.pool.attempt_timeout).min(WAIT_MAX);
        let start = self.awaited.map_or(self.paused_until, |(_, since)| self.paused_until.max(since + hedge_delay));
        let now = Instant::now();
        let may_start = !self.has_begun() || start.max(now) < last_start;
        let start = async {
            if start > now {
                sleep_until(start).await;
            }
        };
        tokio::select! {
            biased;
            (node, connected) = first_ready(&mut self.connecting) => {
                self.awaited.take_if(|(awaited, _)| *awaited == node || connected.is_ok());
                let link = connected.map_err(|status| self.record_failure(node, None, status)).ok()?;
                Some(Target { node, link })
            }
            () = start, if may_start => self.begin(kind),
        }
    }

    /// Fast path: starts the first attempt of a small call, unless a backoff is pending. Returns the target if its
    /// connection is already open.
    pub(crate) fn begin_at_once(&mut self) -> Option<Target> {
        if self.has_begun() || self.paused_until > self.began { None } else { self.begin(LinkKind::General) }
    }

    /// Chooses the next node. Returns its open connection, or starts connecting and returns `None`.
    fn begin(&mut self, kind: LinkKind) -> Option<Target> {
        if let Some((slow, _)) = self.awaited.take() {
            self.pool.failed(slow, None);
        }
        let node = self.route.next(self.pool);
        self.attempt_count += 1;
        if let Some(link) = self.pool.linked(node, kind) {
            return Some(Target { node, link });
        }
        if self.connecting.iter().all(|(other, _)| *other != node) {
            self.connecting.push((node, self.pool.connect(node, kind)));
        }
        self.awaited = Some((node, Instant::now()));
        None
    }

    /// Whether there was an attempt since the last success.
    pub(crate) const fn has_begun(&self) -> bool {
        self.attempt_count > 0
    }

    /// Returns the time at which the attempt that is still connecting times out, if there is such an attempt.
    pub(crate) fn connecting_until(&self) -> Option<Instant> {
        self.awaited.map(|(_, since)| since + self.pool.attempt_timeout.min(WAIT_MAX))
    }

    /// Returns the time at which an attempt times out if its request of `bytes` is sent now.
    pub(crate) fn due(&self, bytes: usize) -> Instant {
        let first = self.pool.attempt_timeout.saturating_add(transmission_time(bytes));
        after(first.saturating_mul(2_u32.saturating_pow(self.timeout_count)).min(ATTEMPT_TIMEOUT_MAX.max(first)))
    }

    /// Like [`Self::handle_failure`], for the failed attempt of request `sequence`.
    pub(crate) fn handle_call_failure(&mut self, target: &Target, failure: CallFailure, sequence: u64) -> Result<()> {
        self.unknown |= matches!(failure, CallFailure::RepeatStatus(_));
        self.handle_failure(target, retry::of_call_failure(failure, sequence))
    }

    /// Records a failed attempt and sets the backoff. Returns the error if it isn't retryable.
    pub(crate) fn handle_failure(&mut self, target: &Target, judged: Result<Retry>) -> Result<()> {
        let node = target.node;
        match judged {
            Ok(Retry { unknown, primary, cause }) => {
                let error = pb::Error::of(&cause);
                let asked_ms = error.as_ref().map_or(0, |error| error.retry_after_ms);
                let asked = Duration::from_millis(asked_ms).min(RETRY_AFTER_MAX);
                self.paused_until = self.paused_until.max(after(asked + jitter(asked / 2)));
                self.unknown |= unknown;
                self.record_failure(node, error.is_none().then_some(&target.link), *cause);
                if let Some(address) = primary {
                    self.route.hint(self.pool, node, &address);
                }
                Ok(())
            }
            // Another cluster may have taken over one of the addresses, so try every node before reporting the lineage
            // mismatch to the caller.
            Err(Error::LineageMismatch { message })
                if !self.foreign.contains(&node) && self.route.has_untried(self.pool) =>
            {
                self.foreign.push(node);
                self.record_failure(node, None, Status::failed_precondition(message));
                Ok(())
            }
            Err(error) => {
                // A rejection still shows that the node is healthy.
                self.answered(target);
                Err(error)
            }
        }
    }

    /// Records a timed-out attempt. `whole` is true if the attempt had its full timeout; new calls then avoid its
    /// connection. An attempt cut short by the call's deadline proves nothing about the connection.
    pub(crate) fn timed_out(&mut self, Target { node, link }: &Target, whole: bool) {
        self.timeout_count += 1;
        let status = Status::deadline_exceeded(format!("{} did not respond in time", self.pool.address(*node)));
        self.record_failure(*node, whole.then_some(link), status);
    }

    fn record_failure(&mut self, node: NodeRef, broken: Option<&Arc<Link>>, cause: Status) {
        tracing::debug!(node = %self.pool.address(node), code = ?cause.code(), cause = cause.message(), "attempt failed");
        self.pool.failed(node, broken);
        self.pause();
        // A reason given by a node explains more than a failed connection to another node.
        let is_told = |status: &Status| retry::reason_of(status).is_some();
        if self.cause.as_deref().is_none_or(|known| is_told(&cause) || !is_told(known)) {
            self.cause = Some(Box::new(cause));
        }
    }

    /// Starts a backoff, unless one is running. All requests on a stream fail together, and should back off only once.
    pub(crate) fn pause(&mut self) {
        if self.paused_until <= Instant::now() {
            self.paused_until = after(self.next_pause());
        }
    }

    /// Returns the next backoff, with jitter, so that the clients of a failed node don't all retry at the same moment.
    fn next_pause(&mut self) -> Duration {
        let half = self.pause / 2;
        self.pause = (self.pause * 2).min(BACKOFF_MAX);
        half + jitter(half)
    }

    /// Records that `target` has responded, so that later calls prefer it, and stops connecting to other nodes.
    pub(crate) fn answered(&mut self, target: &Target) {
        self.pool.answered(target.node);
        if self.timeout_count > 0 {
            self.pool.restore(target.node, &target.link);
        }
        self.connecting.clear();
        self.awaited = None;
    }

    /// Resets the backoff, timeout and attempt count after a successful response from `target`.
    pub(crate) fn succeeded(&mut self, target: &Target) {
        self.answered(target);
        self.cause = None;
        self.pause = BACKOFF_MIN;
        self.timeout_count = 0;
        self.began = Instant::now();
        self.attempt_count = 0;
    }

    /// The failure to report if no other attempt is made.
    pub(crate) fn cause(&self) -> Box<Status> {
        self.cause.clone().unwrap_or_else(|| {
            Box::new(match self.awaited {
                Some((node, _)) => {
                    Status::unavailable(format!("{} does not accept connections", self.pool.address(node)))
                }
                None => Status::deadline_exceeded("no time was left"),
            })
        })
    }

    /// Calls [`unknown_despite`] with this call's start time.
    pub(crate) fn unknown_despite(&self, refusal: &Error, sequence: u64) -> Error {
        unknown_despite(refusal, sequence, self.began)
    }

    /// The error of a call whose deadline has passed. The outcome is unknown if an attempt may have executed the
    /// request `sequence`.
    pub(crate) fn exhausted(&self, sequence: Option<u64>) -> Error {
        let (waited, cause) = (self.began.elapsed(), self.cause());
        if let (true, Some(sequence)) = (self.unknown, sequence) {
            return Error::OutcomeUnknown { sequence: Sequence(sequence), waited, cause };
        }
        Error::Unavailable { waited, attempts: self.attempt_count, endpoints: self.pool.addresses().join(","), cause }
    }
}

/// Returns a random time of at most `max`.
fn jitter(max: Duration) -> Duration {
    Duration::from_micros(random() % (max.as_micros() as u64 + 1))
}

/// Builds [`Error::OutcomeUnknown`] for a request whose retry was rejected, while an earlier attempt may still execute
/// it.
pub(crate) fn unknown_despite(refusal: &Error, sequence: u64, began: Instant) -> Error {
    let cause = Status::unavailable(format!("an attempt had no response, and a later one was rejected: {refusal}"));
    Error::OutcomeUnknown { sequence: Sequence(sequence), waited: began.elapsed(), cause: Box::new(cause) }
}

#[cfg(test)]
pub(crate) mod tests {
    use tonic::transport::Endpoint;

    use super::*;
    use crate::{error::ErrorReason, session::tests::unreachable};

    /// A node of `pool`, with a connection that is never opened.
    pub(crate) fn target(pool: &Pool) -> Target {
        let link =
            Link::new(Endpoint::from_static("http://a:1").connect_lazy().into(), "a:1".to_owned(), LinkKind::General);
        Target { node: Route::new(pool).next(pool), link: Arc::new(link) }
    }

    #[test]
    fn retry_delay_doubles_up_to_its_maximum() {
        let session = unreachable();
        let mut attempts = Attempts::new(session.client().pool());
        let mut longest = BACKOFF_MIN;
        for _ in 0..20 {
            let pause = attempts.next_pause();
            assert!(pause >= longest / 2 && pause <= longest, "{pause:?} at {longest:?}");
            longest = (longest * 2).min(BACKOFF_MAX);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn overloaded_node_decides_the_next_pause() {
        let session = unreachable();
        let pool = session.client().pool();
        let mut attempts = Attempts::new(pool);
        let busy =
            pb::Error { reason: ErrorReason::Overloaded.into(), code: 8, retry_after_ms: 800, ..Default::default() };
        attempts.handle_call_failure(&target(pool), CallFailure::Refused(Box::new(busy)), 1).unwrap();
        assert!((800..=1_200).contains(&(attempts.paused_until - Instant::now()).as_millis()));
        assert!(attempts.next_pause() <= BACKOFF_MAX && !attempts.unknown);
    }

    #[tokio::test]
    async fn last_attempt_without_time_keeps_the_earlier_reason() {
        let session = unreachable();
        let mut attempts = Attempts::new(session.client().pool());
        let node = Route::new(session.client().pool()).next(session.client().pool());
        attempts.record_failure(node, None, Status::unavailable("its certificate is for another cluster"));
        assert!(attempts.connect_next(LinkKind::General, Instant::now()).await.is_none());
        assert_eq!(attempts.cause().message(), "its certificate is for another cluster");
    }
}
