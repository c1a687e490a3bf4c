//! Hedged requests: the attempts of one call race each other, and the first response wins.
//!
//! A client can't distinguish a slow node from a frozen node. So an attempt that times out becomes *overdue*: the next
//! node gets a duplicate of the request, but the attempt stays open until the call ends. All duplicates have the same
//! sequence number, so the request is executed once.
//!
//! On a low-bandwidth link, a duplicate would slow the attempt that is about to succeed. So no duplicate is sent while
//! a large response is arriving. Duplicates of a large request are postponed while its node is healthy
//! ([`crate::probe`]), and sent by only one call per client at a time, unless another node has proved responsive.
//!
//! *Invariant:* a call that ends with an attempt still open never reports its request as unsent or rejected by a limit.

use std::{
    future::Future,
    pin::pin,
    sync::{Arc, OnceLock},
    time::Duration,
};

use futures::future::{BoxFuture, OptionFuture};
use tokio::{
    sync::SemaphorePermit,
    time::{Instant, sleep_until, timeout_at},
};

use crate::{
    attempts::{Attempts, Target, after, first_ready},
    error::{Error, Result},
    lane::CallFailure,
    link::{Link, LinkKind},
    probe::delay_copy,
};

/// Maximum number of timed-out attempts per call, or streams per pipeline, that stay open. Beyond it the oldest is
/// closed. With default timeouts it is two minutes old by then, so its node has abandoned it.
pub(crate) const OVERDUE_MAX: usize = 7;
/// Interval for checking whether a postponed retry may be sent.
pub(crate) const HOLD_PERIOD: Duration = Duration::from_millis(50);

/// The future result of an in-flight attempt.
pub(crate) type PendingResponse<T> = BoxFuture<'static, Result<T, CallFailure>>;

/// The state of an attempt once it has ended or timed out.
pub(crate) enum Attempt<T> {
    Ended(Result<T, CallFailure>),
    /// The attempt timed out, but the request may have reached the node, which may still respond.
    Overdue(PendingResponse<T>),
}

impl<T> Attempt<T> {
    /// Waits for `answer` until `due`.
    pub(crate) async fn wait(due: Instant, mut answer: PendingResponse<T>) -> Self {
        match timeout_at(due, &mut answer).await {
            Ok(result) => Self::Ended(result),
            Err(_) => Self::Overdue(answer),
        }
    }
}

/// The deadline, retry policy and request properties of a call.
#[derive(Clone, Copy)]
pub(crate) struct CallOptions<'a> {
    pub(crate) deadline: Instant,
    /// The request's sequence number; 0 for an unnumbered write. `None` if the caller needn't know whether a failed
    /// call took effect.
    pub(crate) sequence: Option<u64>,
    /// Size of the request.
    pub(crate) bytes: usize,
    pub(crate) retries: Retries<'a>,
}

/// The retry policy: until when new attempts may start.
#[derive(Clone, Copy)]
pub(crate) enum Retries<'a> {
    UntilDeadline,
    /// A single attempt, whose response is awaited until the deadline.
    Never,
    /// Retry until this time, or until the deadline while it is unset. Timed-out attempts are then abandoned too.
    Until(&'a OnceLock<Instant>),
}

impl CallOptions<'_> {
    /// Options for a small request that is retried until `deadline`.
    pub(crate) const fn new(deadline: Instant, sequence: Option<u64>) -> Self {
        Self { deadline, sequence, bytes: 0, retries: Retries::UntilDeadline }
    }
}

/// Runs `operation` at one node after another, and returns the first response. `operation` gets a connection and the
/// time at which the attempt times out. It enforces that timeout itself, so that calls on a stream need no timer.
pub(crate) async fn race<T, F, Fut>(
    attempts: &mut Attempts<'_>,
    options: CallOptions<'_>,
    mut operation: F,
) -> Result<(Target, T)>
where
    F: FnMut(Arc<Link>, Instant) -> Fut,
    Fut: Future<Output = Attempt<T>>,
{
    // Fast path: nearly every call is small, has an open connection, and succeeds with its first attempt.
    let mut first = None;
    if LinkKind::of(options.bytes) == LinkKind::General
        && let Some(target) = attempts.begin_at_once()
    {
        let due = attempts.due(options.bytes);
        match operation(Arc::clone(&target.link), due.min(options.deadline)).await {
            Attempt::Ended(Ok(answer)) => {
                attempts.answered(&target);
                return Ok((target, answer));
            }
            attempt => first = Some(Box::new((target, due, attempt))),
        }
    }
    Box::pin(continue_race(attempts, options, first, operation)).await
}

/// The slow path of [`race`]. `first` is the fast path's failed or timed-out attempt, if any, with its timeout.
async fn continue_race<T, F, Fut>(
    attempts: &mut Attempts<'_>,
    options: CallOptions<'_>,
    first: Option<Box<(Target, Instant, Attempt<T>)>>,
    mut operation: F,
) -> Result<(Target, T)>
where
    F: FnMut(Arc<Link>, Instant) -> Fut,
    Fut: Future<Output = Attempt<T>>,
{
    let mut race = Race { options, newest: None, overdue: Vec::new(), refusal: None, copy_permit: None };
    if let Some((target, due, attempt)) = first.map(|first| *first) {
        race.newest = Some((target, due));
        if let Some((target, Err(failure))) = race.end_newest(attempts, attempt) {
            race.handle_failure(attempts, &target, failure)?;
        }
    }
    let mut newest = pin!(None::<Fut>);
    let mut probe: Option<BoxFuture<'_, ()>> = None;
    loop {
        let is_idle = race.newest.is_none();
        let (last_start, end) = race.limits(attempts);
        if is_idle && attempts.has_begun() && Instant::now() >= end {
            return Err(race.give_up(attempts));
        }
        let is_held = is_idle && ((probe.is_some() && !race.overdue.is_empty()) || race.holds_copy_back(attempts));
        let wake = if is_held { end.min(after(HOLD_PERIOD)) } else { end };
        let (target, result) = tokio::select! {
            biased;
            late = first_ready(&mut race.overdue) => late,
            Some(attempt) = OptionFuture::from(newest.as_mut().as_pin_mut()) => {
                newest.set(None);
                match race.end_newest(attempts, attempt) {
                    Some(ended) => ended,
                    None => continue,
                }
            }
            target = attempts.connect_next(LinkKind::of(options.bytes), last_start), if is_idle && !is_held => {
                if let Some(target) = target {
                    let due = attempts.due(options.bytes);
                    newest.set(Some(operation(Arc::clone(&target.link), due.min(options.deadline))));
                    probe = delay_copy(attempts.pool, target.node, options.bytes, due, options.deadline);
                    race.newest = Some((target, due));
                }
                continue;
            }
            Some(()) = OptionFuture::from(probe.as_mut()) => {
                probe = None;
                continue;
            }
            () = async { sleep_until(wake).await }, if is_idle => continue,
        };
        match result {
            Ok(answer) => {
                attempts.answered(&target);
                return Ok((target, answer));
            }
            Err(failure) => {
                if race.newest.is_none() {
                    probe = None;
                }
                race.handle_failure(attempts, &target, failure)?;
            }
        }
    }
}

struct Race<'a, T> {
    options: CallOptions<'a>,
    /// The target and timeout of the attempt that hasn't timed out yet.
    newest: Option<(Target, Instant)>,
    /// Timed-out attempts that are still open, oldest first.
    overdue: Vec<(Target, PendingResponse<T>)>,
    /// A rejection by a limit. No new attempt starts after it, but an open attempt may still succeed.
    refusal: Option<Error>,
    /// Held while this call is the client's only call that may send duplicates of a large request.
    copy_permit: Option<SemaphorePermit<'a>>,
}

impl<'a, T> Race<'a, T> {
    /// Returns the latest start time of a new attempt, and the time at which the call fails.
    fn limits(&self, attempts: &Attempts<'_>) -> (Instant, Instant) {
        let CallOptions { deadline, retries, .. } = self.options;
        let is_last = self.refusal.is_some() || matches!(retries, Retries::Never);
        let end = match retries {
            _ if is_last && self.overdue.is_empty() => attempts.began,
            Retries::Until(end) => end.get().copied().unwrap_or(deadline),
            _ => deadline,
        };
        let last_start = if is_last { attempts.began } else { end };
        (last_start, end.max(attempts.connecting_until().unwrap_or(end)).min(deadline))
    }

    /// Whether the next attempt must wait, because it would compete for bandwidth with a timed-out attempt that is
    /// still open.
    fn holds_copy_back(&mut self, attempts: &Attempts<'a>) -> bool {
        let pool = attempts.pool;
        let mut targets = self.overdue.iter().map(|(target, _)| target);
        if targets.clone().any(|target| target.link.channel().is_receiving(pool.attempt_timeout)) {
            return true;
        }
        if self.overdue.is_empty()
            || LinkKind::of(self.options.bytes) == LinkKind::General
            || pool.preferred().is_some_and(|answering| targets.all(|target| target.node != answering))
        {
            return false;
        }
        self.copy_permit = self.copy_permit.take().or_else(|| pool.large_copies.try_acquire().ok());
        self.copy_permit.is_none()
    }

    /// Handles the newest attempt's completion or timeout. Returns its result, or `None` after a timeout.
    fn end_newest(
        &mut self,
        attempts: &mut Attempts<'_>,
        attempt: Attempt<T>,
    ) -> Option<(Target, Result<T, CallFailure>)> {
        let (target, due) = self.newest.take().expect("an attempt has begun");
        match attempt {
            Attempt::Ended(Err(CallFailure::TimedOut { sent })) => attempts.unknown |= sent,
            Attempt::Ended(result) => return Some((target, result)),
            Attempt::Overdue(answer) => self.overdue.push((target.clone(), answer)),
        }
        if self.overdue.len() > OVERDUE_MAX {
            drop(self.overdue.remove(0));
            attempts.unknown = true;
        }
        attempts.timed_out(&target, due <= self.options.deadline);
        None
    }

    /// Records a failed attempt. Returns the error if it ends the call.
    fn handle_failure(&mut self, attempts: &mut Attempts<'_>, target: &Target, failure: CallFailure) -> Result<()> {
        let sequence = self.options.sequence.unwrap_or(0);
        match attempts.handle_call_failure(target, failure, sequence) {
            Err(refusal) if sequence > 0 && refusal.may_pass() => self.refusal = Some(refusal),
            handled => handled?,
        }
        Ok(())
    }

    /// Returns the error for a call in which no attempt succeeded.
    fn give_up(&mut self, attempts: &mut Attempts<'_>) -> Error {
        attempts.unknown |= !self.overdue.is_empty();
        match (self.refusal.take(), self.options.sequence) {
            (Some(refusal), Some(sequence)) if attempts.unknown => attempts.unknown_despite(&refusal, sequence),
            (Some(refusal), _) => refusal,
            (None, sequence) => attempts.exhausted(sequence),
        }
    }
}
