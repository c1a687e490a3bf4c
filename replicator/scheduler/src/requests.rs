//! Holds back the requests for which the log has no room, lets them in when it is their turn, and refuses those that
//! would wait too long.
//!
//! A held request was never proposed, so its refusal is certain to mean that it has no effect (safety rule 14). The
//! held requests of a session are refused together, so none is admitted behind a gap.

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

/// How long a session may have to wait for its turn. After an overload, the queue is gone within this time. Only the
/// measured work of the machine counts towards it, not the time for disks and the network.
const WAIT_MAX: Duration = Duration::from_millis(750);
/// So many sessions may wait for as long as their deadlines allow, so that a few calls of a slow method all succeed.
const PATIENT_LANES: usize = 8;

/// What decides when a client's request enters the log.
#[derive(Debug, Clone, Copy)]
pub struct Ticket {
    pub caller: CallerId,
    pub session: SessionId,
    pub method: MethodId,
    pub deadline: Instant,
}

/// The node's record of its held requests, on which the gate acts.
pub trait HeldRequests<T> {
    fn backlog(&self) -> &Backlog;

    /// How many held requests still have a client.
    fn count_wanted(&self) -> usize;

    /// Whether a client still waits for the request.
    fn is_wanted(&self, request: &T) -> bool;

    /// Adds the request to the backlog. Returns false if there is no room for it.
    fn admit(&mut self, request: &T) -> bool;

    /// Tells the request's client that the machine is busy for about `retry_after`.
    fn refuse(&mut self, request: T, retry_after: Duration);
}

/// The held requests, each represented by a `T`, with their deadlines.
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

    /// Passes the requests for which there is room to `propose`, and refuses those that would wait too long.
    pub fn pass(&mut self, held: &mut impl HeldRequests<T>, now: Instant, propose: impl FnMut(T)) {
        // Searching for requests whose clients have gone reads all, so it waits until there are enough.
        if self.0.len() > held.count_wanted() + held.count_wanted() / 8 {
            self.0.retain(|(_, request)| held.is_wanted(request));
        }
        self.admit(held, now, propose);
        if held.backlog().is_saturated(now) {
            self.shed(held, now);
        }
    }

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

    /// Refuses the sessions with the last turns, until the others can be served in time. A session's own earlier
    /// requests don't count, because its client has chosen to send that many.
    fn shed(&mut self, held: &mut impl HeldRequests<T>, now: Instant) {
        let mut ahead = self.0.round_cost(|method| held.backlog().cost(method));
        while let Some((method, (deadline, _))) = self.0.last() {
            let backlog = held.backlog();
            let answered_in = backlog.wait_behind(ahead);
            ahead -= backlog.cost(*method);
            let is_crowded = self.0.lanes() > PATIENT_LANES && backlog.wait_behind(ahead) > WAIT_MAX;
            if !is_crowded && now + answered_in <= *deadline {
                return;
            }
            // The requests that stay decide when there is room again, not those that are refused too.
            refuse(self.0.remove_last_lane(), held, answered_in.min(WAIT_MAX));
        }
    }
}

fn refuse<T>(lane: VecDeque<(MethodId, (Instant, T))>, held: &mut impl HeldRequests<T>, retry_after: Duration) {
    lane.into_iter().for_each(|(_, (_, request))| held.refuse(request, retry_after));
}
