//! Holds back the requests for which the log has no room, lets them in when it is their turn, and refuses those that
//! would wait too long.
//!
//! A held request was never proposed, so its refusal is certain to mean that it has no effect (safety rule 14). The
//! held requests of a session are refused together, so none is admitted behind a gap.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use replicator_types::SessionId;

use super::{
    proposals::Proposal,
    turns::{CallerId, Turns},
};
use crate::apply::{Admissions, MethodId, Waiters};

/// How long a session may have to wait for its turn. After an overload, the queue is gone within this time. Only the
/// measured work of the machine counts towards it, not the time for disks and the network.
const WAIT_MAX: Duration = Duration::from_millis(750);
/// So many sessions may wait for as long as their deadlines allow, so that a few calls of a slow method all succeed.
const PATIENT_LANES: usize = 8;

/// What decides when a client's request enters the log.
#[derive(Debug, Clone, Copy)]
pub(super) struct Ticket {
    pub(super) caller: CallerId,
    pub(super) session: SessionId,
    pub(super) method: MethodId,
    pub(super) deadline: Instant,
}

/// The held requests, each with its deadline.
#[derive(Default)]
pub(super) struct Gate(Turns<(Instant, Proposal)>);

impl Gate {
    pub(super) fn is_empty(&self) -> bool {
        self.0.len() == 0
    }

    /// Takes the entries with tickets out of `queue`, in which they have arrived from the index `new` on. Appends the
    /// held entries for which there is room.
    pub(super) fn pass(&mut self, queue: &mut VecDeque<Proposal>, new: usize, waiters: &Waiters, now: Instant) {
        if self.is_empty() && queue.range(new..).all(|proposal| proposal.ticket.is_none()) {
            return;
        }
        let mut admissions = waiters.admissions(now);
        for proposal in queue.split_off(new) {
            let Some(Ticket { caller, session, method, deadline }) = proposal.ticket else {
                queue.push_back(proposal);
                continue;
            };
            self.0.push(caller, session, (method, (deadline, proposal)), |method| admissions.backlog().cost(method));
        }
        // Searching for requests whose clients have gone reads all, so it waits until there are enough.
        if self.0.len() > admissions.held() + admissions.held() / 8 {
            self.0.retain(|(_, proposal)| admissions.contains(proposal.seed));
        }
        self.admit(queue, &mut admissions, now);
        if admissions.backlog().is_saturated(now) {
            self.shed(&mut admissions, now);
        }
    }

    fn admit(&mut self, queue: &mut VecDeque<Proposal>, admissions: &mut Admissions<'_>, now: Instant) {
        while let Some((method, (deadline, proposal))) = self.0.first() {
            let (backlog, is_wanted) = (admissions.backlog(), admissions.contains(proposal.seed));
            let answered_in = backlog.wait_behind(backlog.cost(*method));
            if is_wanted && backlog.is_saturated(now) && now + answered_in > *deadline {
                refuse(self.0.remove_first_lane(), admissions, answered_in);
                continue;
            }
            if is_wanted && !admissions.admit(proposal.seed) {
                return;
            }
            let popped = self.0.pop(|method| admissions.backlog().cost(method));
            queue.extend(popped.filter(|_| is_wanted).map(|(_, proposal)| proposal));
        }
    }

    /// Refuses the sessions with the last turns, until the others can be served in time. A session's own earlier
    /// requests don't count, because its client has chosen to send that many.
    fn shed(&mut self, admissions: &mut Admissions<'_>, now: Instant) {
        let mut ahead = self.0.round_cost(|method| admissions.backlog().cost(method));
        while let Some((method, (deadline, _))) = self.0.last() {
            let backlog = admissions.backlog();
            let answered_in = backlog.wait_behind(ahead);
            ahead -= backlog.cost(*method);
            let is_crowded = self.0.lanes() > PATIENT_LANES && backlog.wait_behind(ahead) > WAIT_MAX;
            if !is_crowded && now + answered_in <= *deadline {
                return;
            }
            // The requests that stay decide when there is room again, not those that are refused too.
            refuse(self.0.remove_last_lane(), admissions, answered_in.min(WAIT_MAX));
        }
    }
}

fn refuse(lane: VecDeque<(MethodId, (Instant, Proposal))>, admissions: &mut Admissions<'_>, retry_after: Duration) {
    admissions.refuse(lane.into_iter().map(|(_, (_, proposal))| proposal.seed), retry_after);
}

#[cfg(test)]
#[path = "gate_tests.rs"]
mod tests;
