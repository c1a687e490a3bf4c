//! One call, which is tried at one node after another until it succeeds, is refused, or reaches its deadline.
//!
//! Each attempt is a unary call, or a request on a stream that calls share ([`crate::lane`]). A stream costs less, but
//! can't carry everything: a vote asks each replica separately, a large request would delay the others, and proxies
//! between a client and its nodes may cut or buffer long streams. So both ways exist, and [`Attempts`] retries for both.

use std::{future::Future, sync::Arc, time::Duration};

use replicator_proto::replicator::v1 as pb;
use replicator_types::{Sequence, crossing_time};
use tokio::time::{Instant, sleep_until, timeout_at};
use tonic::{Response, Status, transport::Channel};

use crate::{
    client::Client,
    error::{Error, Result},
    lane::{CallFailure, SHARED_BYTES_MAX, Traffic},
    link::Link,
    pool::{NodeRef, Pool, Route, random},
    retry::{self, Retry},
};

/// The first pause between two attempts. Each pause is twice as long as the previous one.
const FIRST_PAUSE: Duration = Duration::from_millis(10);
/// The longest pause between two attempts. An election takes 450 to 600 ms, so a longer pause would only delay the
/// recovery.
const LONGEST_PAUSE: Duration = Duration::from_millis(250);
/// The longest pause that a node can ask for.
const LONGEST_ASKED_PAUSE: Duration = Duration::from_secs(60);
/// The limit of an attempt's timeout, which doubles whenever an attempt times out.
const LONGEST_ATTEMPT: Duration = Duration::from_secs(30);
/// The longest wait: 30 years. An `Instant` may overflow if much more is added.
const LONGEST_WAIT: Duration = Duration::from_secs(30 * 365 * 86_400);

/// Returns the instant `limit` from now, or [`LONGEST_WAIT`] from now if that is earlier.
pub(crate) fn after(limit: Duration) -> Instant {
    Instant::now() + limit.min(LONGEST_WAIT)
}

/// Retries one call, or reopens one stream: chooses the nodes and the pauses, and remembers the failures.
pub(crate) struct Attempts<'a> {
    pool: &'a Pool,
    route: Route,
    pause: Duration,
    /// How long an overloaded node has asked to wait before the next attempt. Zero if none has.
    asked_pause: Duration,
    began: Instant,
    /// The timeout of the next attempt. It doubles after each attempt that timed out, so that a slow cluster doesn't
    /// get more repeats than it can answer.
    pub(crate) limit: Duration,
    attempt_count: u32,
    /// Whether a failed attempt may have executed the request.
    pub(crate) unknown: bool,
    /// The last failure for which a node gave a reason. If none did, the last failure.
    cause: Option<Box<Status>>,
    /// The connection that the last attempt used.
    link: Option<Arc<Link>>,
    /// The nodes that refused the request because it belongs to another history of the cluster.
    foreign: Vec<NodeRef>,
}

impl<'a> Attempts<'a> {
    pub(crate) fn new(pool: &'a Pool) -> Self {
        Self {
            pool,
            route: Route::new(pool),
            pause: FIRST_PAUSE,
            asked_pause: Duration::ZERO,
            began: Instant::now(),
            limit: pool.attempt_timeout,
            attempt_count: 0,
            unknown: false,
            cause: None,
            link: None,
            foreign: Vec::new(),
        }
    }

    /// Runs `operation` once, at the next node, until `deadline` at the latest. `sequence` is the request's number for
    /// errors, or 0 if it has none.
    ///
    /// Returns `Ok(None)` after a failure that allows another attempt, which should follow [`Attempts::pause`].
    pub(crate) async fn attempt<T, F, Fut>(
        &mut self,
        deadline: Instant,
        sequence: u64,
        operation: F,
    ) -> Result<Option<(NodeRef, T)>>
    where
        F: FnOnce(Arc<Link>, Instant) -> Fut,
        Fut: Future<Output = Result<T, CallFailure>>,
    {
        let limit = after(self.limit);
        let whole = limit <= deadline;
        let limit = limit.min(deadline);
        let Some((node, link)) = self.connect_next(limit).await else { return Ok(None) };
        match operation(link, limit).await {
            Ok(answer) => {
                self.pool.answered(node);
                Ok(Some((node, answer)))
            }
            Err(CallFailure::TimedOut { sent }) => {
                self.timed_out(node, sent, whole);
                Ok(None)
            }
            Err(failure) => self.handle_call_failure(node, failure, sequence).map(|()| None),
        }
    }

    /// Like [`Self::handle_failure`], for the failed attempt of request `sequence`.
    fn handle_call_failure(&mut self, node: NodeRef, failure: CallFailure, sequence: u64) -> Result<()> {
        self.unknown |= matches!(failure, CallFailure::RepeatStatus(_));
        self.handle_failure(node, retry::of_call_failure(failure, sequence)).map_err(|error| {
            if self.unknown && sequence > 0 && error.may_pass() {
                self.unknown_despite(&error, sequence)
            } else {
                error
            }
        })
    }

    /// Chooses the next node and connects to it. After a failure, records it and returns `None`.
    pub(crate) async fn connect_next(&mut self, limit: Instant) -> Option<(NodeRef, Arc<Link>)> {
        let node = self.route.next(self.pool);
        self.attempt_count += 1;
        self.link = None;
        let connected = match self.pool.linked(node) {
            Some(link) => Ok(link),
            None => timeout_at(limit, self.pool.connect(node)).await.unwrap_or_else(|_| {
                // If the last attempt had too little time to connect, the reason of an earlier failure explains more.
                let silent = || Status::unavailable(format!("{} does not accept connections", self.pool.address(node)));
                Err(self.cause.as_deref().cloned().unwrap_or_else(silent))
            }),
        };
        match connected {
            Ok(link) => {
                self.link = Some(Arc::clone(&link));
                Some((node, link))
            }
            Err(status) => {
                self.record_failure(node, false, false, status);
                None
            }
        }
    }

    /// Records the failure of `node`. Returns the error if another attempt can't help.
    pub(crate) fn handle_failure(&mut self, node: NodeRef, judged: Result<Retry>) -> Result<()> {
        match judged {
            Ok(Retry { unknown, primary, cause }) => {
                let error = pb::Error::of(&cause);
                let asked_ms = error.as_ref().map_or(0, |error| error.retry_after_ms);
                self.asked_pause = self.asked_pause.max(Duration::from_millis(asked_ms).min(LONGEST_ASKED_PAUSE));
                self.record_failure(node, unknown, error.is_none(), *cause);
                if let Some(address) = primary {
                    self.route.hint(self.pool, node, &address);
                }
                Ok(())
            }
            // Another cluster may have taken over one of the addresses. So every node is asked before the caller learns
            // that its session belongs to an earlier history.
            Err(Error::LineageMismatch { message })
                if !self.foreign.contains(&node) && self.route.has_untried(self.pool) =>
            {
                self.foreign.push(node);
                self.record_failure(node, false, false, Status::failed_precondition(message));
                Ok(())
            }
            Err(error) => {
                // A refusal is an answer too: the node works.
                self.pool.answered(node);
                Err(error)
            }
        }
    }

    /// Records that `node` didn't answer in time. `sent`: the request may have reached the node. `whole`: the attempt
    /// had its full timeout, so its connection is given up. A shorter attempt, cut by the call's deadline, proves
    /// nothing about the connection, which other calls share.
    pub(crate) fn timed_out(&mut self, node: NodeRef, sent: bool, whole: bool) {
        self.limit = self.limit.saturating_mul(2).min(LONGEST_ATTEMPT.max(self.pool.attempt_timeout));
        let status = Status::deadline_exceeded(format!("{} did not answer in time", self.pool.address(node)));
        self.record_failure(node, sent, whole, status);
    }

    fn record_failure(&mut self, node: NodeRef, unknown: bool, disconnect: bool, cause: Status) {
        tracing::debug!(node = %self.pool.address(node), code = ?cause.code(), cause = cause.message(), "attempt failed");
        self.pool.failed(node, self.link.as_ref().filter(|_| disconnect));
        self.unknown |= unknown;
        // A reason given by a node explains more than a failed connection to another node.
        let is_told = |status: &Status| retry::reason_of(status).is_some();
        if self.cause.as_deref().is_none_or(|known| is_told(&cause) || !is_told(known)) {
            self.cause = Some(Box::new(cause));
        }
    }

    /// Waits before the next attempt. Returns false if `deadline` has passed.
    pub(crate) async fn pause(&mut self, deadline: Instant) -> bool {
        let wake = Instant::now() + self.next_pause();
        sleep_until(wake.min(deadline)).await;
        Instant::now() < deadline
    }

    /// Returns the next pause, with jitter, so that the clients of a failed node don't all return at the same moment.
    fn next_pause(&mut self) -> Duration {
        let (half, asked) = (self.pause / 2, std::mem::take(&mut self.asked_pause));
        self.pause = (self.pause * 2).min(LONGEST_PAUSE);
        half.max(asked) + Duration::from_micros(random() % (half.max(asked / 2).as_micros() as u64 + 1))
    }

    /// Resets the pauses, timeouts and counts, because `node` has answered.
    pub(crate) fn succeeded(&mut self, node: NodeRef) {
        self.pool.answered(node);
        self.cause = None;
        self.pause = FIRST_PAUSE;
        self.limit = self.pool.attempt_timeout;
        self.began = Instant::now();
        self.attempt_count = 0;
    }

    /// The failure to report if no other attempt is made.
    pub(crate) fn cause(&self) -> Box<Status> {
        self.cause.clone().unwrap_or_else(|| Box::new(Status::deadline_exceeded("no time was left")))
    }

    /// [`unknown_despite`] for this call.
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

/// Waits for the answer to a unary call until `limit`.
pub(crate) async fn await_unary<T, Fut>(limit: Instant, answer: Fut) -> Result<T, CallFailure>
where
    Fut: Future<Output = Result<Response<T>, Status>>,
{
    match timeout_at(limit, answer).await {
        Ok(answer) => answer.map(Response::into_inner).map_err(CallFailure::Status),
        Err(_) => Err(CallFailure::TimedOut { sent: true }),
    }
}

/// The error of a request that was refused, while an earlier attempt may still execute it.
pub(crate) fn unknown_despite(refusal: &Error, sequence: u64, began: Instant) -> Error {
    let cause = Status::unavailable(format!("an attempt had no answer, and a later one was refused: {refusal}"));
    Error::OutcomeUnknown { sequence: Sequence(sequence), waited: began.elapsed(), cause: Box::new(cause) }
}

/// Makes a unary call at one node after another. `sequence` is the request's number, if any, as in [`repeat`].
pub(crate) async fn call<T, F, Fut>(client: &Client, sequence: Option<u64>, mut operation: F) -> Result<T>
where
    F: FnMut(Channel) -> Fut,
    Fut: Future<Output = Result<Response<T>, Status>>,
{
    let deadline = after(client.deadline());
    repeat(client.pool(), deadline, || deadline, sequence, |link, limit| await_unary(limit, operation(link.channel())))
        .await
}

/// Sends `request` to one node after another: over a stream that calls share, or as a unary call if the request is
/// large or the client doesn't use streams now.
pub(crate) async fn send<T: Traffic>(
    client: &Client,
    deadline: Instant,
    sequence: Option<u64>,
    request: &T::Request,
) -> Result<T::Answer> {
    let streams = if T::bytes(request) <= SHARED_BYTES_MAX { client.streams() } else { Some(false) };
    let ask = async |link: Arc<Link>, limit| {
        let tracked = streams.is_none().then(|| T::optional_lane(&link).begin(&link));
        let waiting = match &tracked {
            Some(tracked) => tracked.submit(request, limit),
            None => (streams == Some(true)).then(|| T::lane(&link).call(request.clone(), limit)),
        };
        let mut is_repeat = false;
        if let Some(waiting) = waiting {
            let result = match waiting {
                Ok(waiting) => waiting.await,
                Err(failure) => Err(failure),
            };
            let continues = tracked.as_ref().is_some_and(|tracked| tracked.record(&result));
            match result {
                Err(CallFailure::KeyInUse) => {}
                Err(CallFailure::Ended { sent, .. } | CallFailure::TimedOut { sent }) if continues => is_repeat = sent,
                result => return result,
            }
        }
        let limit = (limit + crossing_time(T::bytes(request))).min(deadline);
        // Boxed, because this future is large, and calls on a stream would have to carry it too.
        match await_unary(limit, Box::pin(T::call_unary(link.channel(), request.clone()))).await {
            Err(CallFailure::Status(status)) if is_repeat => Err(CallFailure::RepeatStatus(status)),
            result => result,
        }
    };
    repeat(client.pool(), deadline, || deadline, sequence, ask).await
}

/// Runs `operation` at one node after another until `deadline`. No attempt begins after the time that `patience`
/// returns, which may become earlier meanwhile. `sequence` is the request's number, 0 for a change without a number, or
/// None if the caller needn't know whether a lost call took effect.
pub(crate) async fn repeat<T, F, Fut>(
    pool: &Pool,
    deadline: Instant,
    patience: impl Fn() -> Instant,
    sequence: Option<u64>,
    mut operation: F,
) -> Result<T>
where
    F: FnMut(Arc<Link>, Instant) -> Fut,
    Fut: Future<Output = Result<T, CallFailure>>,
{
    let mut attempts = Attempts::new(pool);
    loop {
        if let Some((_, answer)) = attempts.attempt(deadline, sequence.unwrap_or(0), &mut operation).await? {
            return Ok(answer);
        }
        if !attempts.pause(patience()).await {
            return Err(attempts.exhausted(sequence));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{error::ErrorReason, session::tests::unreachable};

    #[test]
    fn retry_delay_doubles_up_to_its_maximum() {
        let session = unreachable();
        let mut attempts = Attempts::new(session.client().pool());
        let mut longest = FIRST_PAUSE;
        for _ in 0..20 {
            let pause = attempts.next_pause();
            assert!(pause >= longest / 2 && pause <= longest, "{pause:?} at {longest:?}");
            longest = (longest * 2).min(LONGEST_PAUSE);
        }
    }

    #[tokio::test]
    async fn refusal_by_a_limit_is_an_unknown_outcome_after_an_attempt_without_an_answer() {
        for sent in [false, true] {
            let session = unreachable();
            let pool = session.client().pool();
            let (mut attempts, node) = (Attempts::new(pool), Route::new(pool).next(pool));
            attempts.timed_out(node, sent, false);
            let full = pb::Error { reason: ErrorReason::WindowFull.into(), code: 8, ..Default::default() };
            let error = attempts.handle_call_failure(node, CallFailure::Refused(Box::new(full)), 1).unwrap_err();
            assert_eq!(error.is_outcome_unknown(), sent, "{error}");
        }
    }

    #[test]
    fn overloaded_node_decides_the_next_pause() {
        let session = unreachable();
        let pool = session.client().pool();
        let (mut attempts, node) = (Attempts::new(pool), Route::new(pool).next(pool));
        let busy =
            pb::Error { reason: ErrorReason::Overloaded.into(), code: 8, retry_after_ms: 800, ..Default::default() };
        attempts.handle_call_failure(node, CallFailure::Refused(Box::new(busy)), 1).unwrap();
        assert!((800..=1_200).contains(&attempts.next_pause().as_millis()));
        assert!(attempts.next_pause() <= LONGEST_PAUSE && !attempts.unknown);
    }

    #[tokio::test]
    async fn last_attempt_without_time_keeps_the_earlier_reason() {
        let session = unreachable();
        let mut attempts = Attempts::new(session.client().pool());
        let node = Route::new(session.client().pool()).next(session.client().pool());
        attempts.record_failure(node, false, false, Status::unavailable("its certificate is for another cluster"));
        assert!(attempts.connect_next(Instant::now()).await.is_none());
        assert_eq!(attempts.cause().message(), "its certificate is for another cluster");
    }
}
