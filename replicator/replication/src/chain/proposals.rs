//! Tracks the primary's pending proposals, and completes them when their entries are committed or possibly lost.

use std::collections::VecDeque;

use replicator_types::{Epoch, LogIndex, Position, is_planted};
use tokio::sync::oneshot;

use crate::ProposalOutcome;

/// Receives the index of a proposal's last entry once it is committed, or else the proposal's failure.
pub(super) type Proposer = oneshot::Sender<Result<LogIndex, ProposalOutcome>>;

#[derive(Default)]
pub(super) struct Proposals {
    /// The proposal that the replica's current step accepts or rejects.
    asked: Option<Proposer>,
    /// The accepted, uncommitted proposals in log order, each with the position of its last entry.
    accepted: VecDeque<(Position, Proposer)>,
}

impl Proposals {
    /// Registers a proposal, which the replica's next step must accept or reject.
    pub(super) fn ask(&mut self, proposer: Proposer) {
        self.asked = Some(proposer);
    }

    pub(super) fn accepted(&mut self, last: Position) {
        self.accepted.extend(self.asked.take().map(|proposer| (last, proposer)));
    }

    pub(super) fn refused(&mut self) {
        if let Some(proposer) = self.asked.take() {
            let _ = proposer.send(Err(ProposalOutcome::Refused));
        }
    }

    pub(super) fn committed(&mut self, to: LogIndex) {
        while let Some((last, proposer)) = self.accepted.pop_front_if(|(last, _)| last.index <= to) {
            let _ = proposer.send(Ok(last.index));
        }
    }

    /// Handles the new `epoch`, whose log continues after `start`. Keeps the proposals of `epoch`, and those of
    /// `start.epoch` up to `start`. All other proposals may have been truncated, and complete as `Unknown`.
    pub(super) fn lost_after(&mut self, start: Option<Position>, epoch: Epoch) {
        let kept = |last: Position| {
            is_planted("lost-proposal")
                || last.epoch == epoch
                || start.is_some_and(|start| start.epoch == last.epoch && last.index <= start.index)
        };
        let (kept, unknown): (VecDeque<_>, VecDeque<_>) =
            std::mem::take(&mut self.accepted).into_iter().partition(|(last, _)| kept(*last));
        self.accepted = kept;
        for (_, proposer) in unknown {
            let _ = proposer.send(Err(ProposalOutcome::Unknown));
        }
    }
}
