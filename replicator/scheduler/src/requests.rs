//! Admission control: holds requests while the [`Backlog`] is full, admits them to the log in fair order, and rejects
//! those that would wait too long.
//!
//! A held request was never proposed, so a rejection guarantees that it had no effect (safety rule 14). A session's
//! held requests are rejected together, so that none is admitted after a gap in the sequence numbers.

mod backlog;
mod turns;

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use replicator_types::SessionId;

pub use self::backlog::{Backlog, Charge, MethodId, MethodUse, TimeUse};
use self::turns::Turns;
use crate::CallerId;

/// Maximum estimated queueing delay of a session, so that the queue drains within this time after an overload. Only the
/// state machine's measured work counts, not disk or network latency.
const WAIT_MAX: Duration = Duration::from_millis(750);
/// Up to this many held sessions are exempt from [`WAIT_MAX`] and limited only by their deadlines, so that a few calls
/// of a slow method all succeed.
const EXEMPT_LANES: usize = 8;

/// The attributes by which the [`Gate`] schedules a client's request.
#[derive(Debug, Clone, Copy)]
pub struct Ticket {
    pub caller: CallerId,
    pub session: SessionId,
    pub method: MethodId,
    pub deadline: Instant,
}

/// The node's bookkeeping of held requests, through which the [`Gate`] admits and rejects them.
pub trait HeldRequests<T> {
    fn backlog(&self) -> &Backlog;

    /// Returns the number of held requests whose client is still waiting.
    fn count_wanted(&self) -> usize;

    /// Whether a client still waits for the request.
    fn is_wanted(&self, request: &T) -> bool;

    /// Adds the request to the backlog. Returns false if the request must stay held.
    fn admit(&mut self, request: &T) -> bool;

    /// Rejects the request, telling its client that the state machine is busy for about `retry_after`.
    fn refuse(&mut self, request: T, retry_after: Duration);
}

/// A fair queue of the requests that await admission to the log, with their deadlines.
pub struct Gate<T>(Turns<(Instant, T)>);

impl<T> Default for Gate<T> {
    fn default() -> Self {
        Self(Turns::default())
    }
}

impl<T> Gate<T> {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.len() == 0
    }

    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn hold(&mut self, ticket: Ticket, request: T, backlog: &Backlog) {
        let Ticket { caller, session, method, deadline } = ticket;
        self.0.push(caller, session, (method, (deadline, request)), |method| backlog.cost(method));
    }

    /// Passes the requests that fit into the backlog to `propose`, and rejects those that would wait too long.
    pub fn pass(&mut self, held: &mut impl HeldRequests<T>, now: Instant, propose: impl FnMut(T)) {
        // Purging abandoned requests scans the whole queue, so wait until enough have accumulated.
        if self.0.len() > held.count_wanted() + held.count_wanted() / 8 {
            self.0.retain(|(_, request)| held.is_wanted(request));
        }
        self.admit(held, now, propose);
        if held.backlog().is_saturated(now) {
            self.shed(held, now);
        }
    }

    /// Admits requests in fair order until the backlog accepts no more. Drops abandoned requests. If the state machine
    /// is saturated, rejects sessions whose next request would miss its deadline.
    fn admit(&mut self, held: &mut impl HeldRequests<T>, now: Instant, mut propose: impl FnMut(T)) {
        while let Some((method, (deadline, request))) = self.0.first() {
            let (backlog, is_wanted) = (held.backlog(), held.is_wanted(request));
            let answered_in = backlog.wait_behind(backlog.cost(*method));
            if is_wanted && backlog.is_saturated(now) && now + answered_in > *deadline {
                refuse(self.0.remove_first_lane(), held, answered_in);
                continue;
            }
            if is_wanted && !held.admit(request) {
                return;
            }
            let popped = self.0.pop(|method| held.backlog().cost(method));
            if let Some((_, request)) = popped.filter(|_| is_wanted) {
                propose(request);
            }
        }
    }

    /// Sheds load: rejects sessions from the back of the queue until the last session can be served in time. Only each
    /// session's first request counts, because a pipelining client has chosen to wait behind its own requests.
    fn shed(&mut self, held: &mut impl HeldRequests<T>, now: Instant) {
        let mut ahead = self.0.round_cost(|method| held.backlog().cost(method));
        while let Some((method, (deadline, _))) = self.0.last() {
            let backlog = held.backlog();
            let answered_in = backlog.wait_behind(ahead);
            ahead -= backlog.cost(*method);
            let is_crowded = self.0.lanes() > EXEMPT_LANES && backlog.wait_behind(ahead) > WAIT_MAX;
            if !is_crowded && now + answered_in <= *deadline {
                return;
            }
            // Cap the retry hint: `answered_in` may include requests that are about to be rejected too.
            refuse(self.0.remove_last_lane(), held, answered_in.min(WAIT_MAX));
        }
    }
}

fn refuse<T>(lane: VecDeque<(MethodId, (Instant, T))>, held: &mut impl HeldRequests<T>, retry_after: Duration) {
    lane.into_iter().for_each(|(_, (_, request))| held.refuse(request, retry_after));
}
