//! The attempts of one call race each other, and the first answer counts.
//!
//! A client can't tell a slow node from a frozen one. So an attempt that has no answer in time becomes *overdue*: the
//! next node gets a copy of the request, but the attempt stays open until the call ends. All copies have the same
//! sequence number, so the request is executed once.
//!
//! On a thin link a copy would take bandwidth from the attempt that is about to succeed. So no copy is sent while a
//! long answer arrives. A large request is copied late if its node works ([`crate::probe`]), and by one call of a
//! client at a time, until another node proves faster.
//!
//! *Invariant:* a call that ends while an attempt is open never reports that its request wasn't sent or had no room.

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

/// The most overdue attempts of a call or streams of a pipeline. Beyond it the oldest is closed, which by default is
/// two minutes old by then, so its node has given it up.
pub(crate) const OVERDUE_MAX: usize = 7;
/// Period of the check whether a copy that is held back may be sent.
pub(crate) const HOLD_PERIOD: Duration = Duration::from_millis(50);

/// The result that an open attempt will have.
pub(crate) type PendingAnswer<T> = BoxFuture<'static, Result<T, CallFailure>>;

/// The state of an attempt at the time when its answer is due, or earlier if it has ended.
pub(crate) enum Attempt<T> {
    Ended(Result<T, CallFailure>),
    /// The request may have reached the node, which may still answer.
    Overdue(PendingAnswer<T>),
}

impl<T> Attempt<T> {
    /// Waits for `answer` until `due`.
    pub(crate) async fn wait(due: Instant, mut answer: PendingAnswer<T>) -> Self {
        match timeout_at(due, &mut answer).await {
            Ok(result) => Self::Ended(result),
            Err(_) => Self::Overdue(answer),
        }
    }
}

/// What a race needs to know about its call.
#[derive(Clone, Copy)]
pub(crate) struct Terms<'a> {
    pub(crate) deadline: Instant,
    /// The request's number, 0 for a change without a number, or None if the caller needn't know whether a lost call
    /// took effect.
    pub(crate) sequence: Option<u64>,
    /// Size of the request.
    pub(crate) bytes: usize,
    pub(crate) retries: Retries<'a>,
}

/// How long further attempts begin.
#[derive(Clone, Copy)]
pub(crate) enum Retries<'a> {
    UntilDeadline,
    /// There is one attempt, whose answer is awaited until the deadline.
    Never,
    /// Until this time, once it is set. Overdue attempts are then given up too.
    Until(&'a OnceLock<Instant>),
}

impl Terms<'_> {
    /// The terms of a small request that is repeated until `deadline`.
    pub(crate) const fn new(deadline: Instant, sequence: Option<u64>) -> Self {
        Self { deadline, sequence, bytes: 0, retries: Retries::UntilDeadline }
    }
}

/// Runs `operation` at one node after another, and returns the first answer. `operation` gets a connection, and the
/// time at which its answer is due. It keeps that time itself, so that calls on a stream need no timer.
pub(crate) async fn race<T, F, Fut>(
    attempts: &mut Attempts<'_>,
    terms: Terms<'_>,
    mut operation: F,
) -> Result<(Target, T)>
where
    F: FnMut(Arc<Link>, Instant) -> Fut,
    Fut: Future<Output = Attempt<T>>,
{
    // Nearly every call is small, has a connection, and ends with its first attempt. Nothing races with that one.
    let mut first = None;
    if LinkKind::of(terms.bytes) == LinkKind::General
        && let Some(target) = attempts.begin_at_once()
    {
        let due = attempts.due(terms.bytes);
        match operation(Arc::clone(&target.link), due.min(terms.deadline)).await {
            Attempt::Ended(Ok(answer)) => {
                attempts.answered(&target);
                return Ok((target, answer));
            }
            attempt => first = Some(Box::new((target, due, attempt))),
        }
    }
    Box::pin(continue_race(attempts, terms, first, operation)).await
}

/// The rest of a [`race`], after a `first` attempt without an answer, which was due at the given time.
async fn continue_race<T, F, Fut>(
    attempts: &mut Attempts<'_>,
    terms: Terms<'_>,
    first: Option<Box<(Target, Instant, Attempt<T>)>>,
    mut operation: F,
) -> Result<(Target, T)>
where
    F: FnMut(Arc<Link>, Instant) -> Fut,
    Fut: Future<Output = Attempt<T>>,
{
    let mut race = Race { terms, newest: None, overdue: Vec::new(), refusal: None, copy_permit: None };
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
            target = attempts.connect_next(LinkKind::of(terms.bytes), last_start), if is_idle && !is_held => {
                if let Some(target) = target {
                    let due = attempts.due(terms.bytes);
                    newest.set(Some(operation(Arc::clone(&target.link), due.min(terms.deadline))));
                    probe = delay_copy(attempts.pool, target.node, terms.bytes, due, terms.deadline);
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
    terms: Terms<'a>,
    /// Where the attempt runs that isn't overdue yet, and when its answer is due.
    newest: Option<(Target, Instant)>,
    /// The overdue attempts, the oldest first.
    overdue: Vec<(Target, PendingAnswer<T>)>,
    /// A refusal by a limit, which an open attempt may yet pass. No attempt begins after it.
    refusal: Option<Error>,
    /// Held by the one call of the client that may copy a large request.
    copy_permit: Option<SemaphorePermit<'a>>,
}

impl<'a, T> Race<'a, T> {
    /// Returns the time after which no further attempt begins, and the time at which the call is given up.
    fn limits(&self, attempts: &Attempts<'_>) -> (Instant, Instant) {
        let Terms { deadline, retries, .. } = self.terms;
        let is_last = self.refusal.is_some() || matches!(retries, Retries::Never);
        let end = match retries {
            _ if is_last && self.overdue.is_empty() => attempts.began,
            Retries::Until(end) => end.get().copied().unwrap_or(deadline),
            _ => deadline,
        };
        let last_start = if is_last { attempts.began } else { end };
        (last_start, end.max(attempts.connecting_until().unwrap_or(end)).min(deadline))
    }

    /// Whether the next attempt must wait, because it would compete with an overdue one for the link.
    fn holds_copy_back(&mut self, attempts: &Attempts<'a>) -> bool {
        let pool = attempts.pool;
        let mut targets = self.overdue.iter().map(|(target, _)| target);
        if targets.clone().any(|target| target.link.channel().is_receiving(pool.attempt_timeout)) {
            return true;
        }
        if self.overdue.is_empty()
            || LinkKind::of(self.terms.bytes) == LinkKind::General
            || pool.preferred().is_some_and(|answering| targets.all(|target| target.node != answering))
        {
            return false;
        }
        self.copy_permit = self.copy_permit.take().or_else(|| pool.large_copies.try_acquire().ok());
        self.copy_permit.is_none()
    }

    /// Handles the newest attempt when it has ended or is due. Returns its result, unless it has timed out.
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
        attempts.timed_out(&target, due <= self.terms.deadline);
        None
    }

    /// Records a failed attempt. Returns the error if it ends the call.
    fn handle_failure(&mut self, attempts: &mut Attempts<'_>, target: &Target, failure: CallFailure) -> Result<()> {
        let sequence = self.terms.sequence.unwrap_or(0);
        match attempts.handle_call_failure(target, failure, sequence) {
            Err(refusal) if sequence > 0 && refusal.may_pass() => self.refusal = Some(refusal),
            handled => handled?,
        }
        Ok(())
    }

    /// Returns the error of a call without an answer.
    fn give_up(&mut self, attempts: &mut Attempts<'_>) -> Error {
        attempts.unknown |= !self.overdue.is_empty();
        match (self.refusal.take(), self.terms.sequence) {
            (Some(refusal), Some(sequence)) if attempts.unknown => attempts.unknown_despite(&refusal, sequence),
            (Some(refusal), _) => refusal,
            (None, sequence) => attempts.exhausted(sequence),
        }
    }
}
