//! Connects the scheduler's admission gate, which holds back requests under load, to the proposer's queue and the
//! waiters.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use replicator_scheduler::{Backlog, HeldRequests};

use super::proposals::Proposal;
use crate::apply::{Admissions, Waiters};

pub(super) type Gate = replicator_scheduler::Gate<Proposal>;

/// Moves the newly arrived entries `queue[new..]` that need admission (those with a ticket) into `gate`. Then appends
/// to `queue` the held entries that the gate admits.
pub(super) fn pass(gate: &mut Gate, queue: &mut VecDeque<Proposal>, new: usize, waiters: &Waiters, now: Instant) {
    if gate.is_empty() && queue.range(new..).all(|proposal| proposal.ticket.is_none()) {
        return;
    }
    let mut held = HeldProposals(waiters.admissions(now));
    for proposal in queue.split_off(new) {
        match proposal.ticket {
            Some(ticket) => gate.hold(ticket, proposal, held.backlog()),
            None => queue.push_back(proposal),
        }
    }
    gate.pass(&mut held, now, |proposal| queue.push_back(proposal));
}

struct HeldProposals<'a>(Admissions<'a>);

impl HeldRequests<Proposal> for HeldProposals<'_> {
    fn backlog(&self) -> &Backlog {
        self.0.backlog()
    }

    fn count_wanted(&self) -> usize {
        self.0.held()
    }

    fn is_wanted(&self, proposal: &Proposal) -> bool {
        self.0.contains(proposal.seed)
    }

    fn admit(&mut self, proposal: &Proposal) -> bool {
        self.0.admit(proposal.seed)
    }

    fn refuse(&mut self, proposal: Proposal, retry_after: Duration) {
        self.0.refuse(proposal.seed, retry_after);
    }
}

#[cfg(test)]
#[path = "gate_tests.rs"]
mod tests;
