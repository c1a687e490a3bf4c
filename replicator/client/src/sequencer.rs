//! Assigns a session's sequence numbers, and keeps the *unsettled* requests, whose outcome is unknown. No I/O.
//! [`crate::Session`] and [`crate::Pipeline`] share one sequencer, and never use it at the same time.
//!
//! *Invariants* after every step: the unsettled numbers are contiguous and end at `next - 1`. A number never gets
//! another payload while an attempt to execute it may be in flight.

use std::{
    collections::VecDeque,
    mem,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use bytes::Bytes;
use replicator_types::Sequence;
use tokio::{
    sync::{OwnedSemaphorePermit, oneshot},
    time::Instant,
};
use tonic::Code;

use crate::{
    error::{Error, Result},
    session::Executed,
};

/// Size limit of the unclaimed outcomes kept for `Session::resolve`. The oldest outcome doesn't count towards it.
const FOUND_BYTES_MAX: usize = 8 << 20;

/// The caller that waits for an outcome.
#[derive(Debug)]
pub(crate) struct Reply {
    pub(crate) sender: oneshot::Sender<Result<Executed>>,
    pub(crate) began: Instant,
    pub(crate) deadline: Instant,
}

#[derive(Debug)]
pub(crate) struct Unsettled {
    pub(crate) sequence: u64,
    pub(crate) request: Bytes,
    /// The caller that waits for the outcome. None if it has gone or its deadline has passed.
    pub(crate) reply: Option<Reply>,
    /// True if this request has completed, but stays queued behind an earlier pending request.
    settled: bool,
    /// The request's slot in the pipeline's window.
    permit: Option<OwnedSemaphorePermit>,
}

/// The next action of a session or pipeline after a node has responded to a request.
#[derive(Debug)]
pub(crate) enum Step {
    /// Continue. Contains the outcome if no caller waited for it.
    Settled(Option<Result<Executed>>),
    /// Resend all pending requests, in order.
    Resend,
    /// Stop, because no further request can succeed.
    Failed(Error),
}

#[derive(Debug)]
pub(crate) struct Sequencer {
    next: u64,
    unsettled: VecDeque<Unsettled>,
    /// Outcomes that arrived after their callers had left or had got [`Error::OutcomeUnknown`].
    found: VecDeque<(Sequence, Result<Executed>)>,
    /// Limit on the number of `found` outcomes.
    found_max: usize,
    /// Set if the session has failed permanently. Every further request gets this error.
    broken: Option<Error>,
    /// All requests with a lower sequence number have completed. Readable without the sequencer's lock.
    settled_below: Arc<AtomicU64>,
}

impl Sequencer {
    pub(crate) fn new(next: Sequence, window: u32, settled_below: Arc<AtomicU64>) -> Self {
        let mut sequencer = Self {
            // Sequence numbers start at 1. A saved 0 means that nothing was sent yet.
            next: next.0.max(1),
            unsettled: VecDeque::new(),
            found: VecDeque::new(),
            found_max: window.max(1) as usize,
            broken: None,
            settled_below,
        };
        sequencer.tidy();
        sequencer
    }

    /// Returns the error that every further request gets, if there is one.
    pub(crate) fn check(&self) -> Result<()> {
        self.broken.clone().map_or(Ok(()), Err)
    }

    /// Queues a request, and returns its sequence number.
    pub(crate) fn push(&mut self, request: Bytes, reply: Option<Reply>, permit: Option<OwnedSemaphorePermit>) -> u64 {
        let sequence = self.next;
        self.next += 1;
        self.unsettled.push_back(Unsettled { sequence, request, reply, settled: false, permit });
        sequence
    }

    /// Removes the last request and frees its sequence number. No attempt may have executed the request.
    pub(crate) fn withdraw(&mut self, sequence: u64) {
        let last = self.unsettled.pop_back().expect("a withdrawn request is the last unsettled one");
        assert_eq!(last.sequence, sequence, "only the last request can be withdrawn");
        self.next = sequence;
        self.tidy();
    }

    /// The lowest sequence number without an outcome, which requests carry as `acked_below`.
    pub(crate) fn floor(&self) -> u64 {
        self.unsettled.front().map_or(self.next, |first| first.sequence)
    }

    pub(crate) fn next(&self) -> u64 {
        self.next
    }

    pub(crate) fn is_settled(&self) -> bool {
        self.unsettled.is_empty()
    }

    /// Whether request `sequence` has no outcome yet.
    pub(crate) fn awaits(&self, sequence: u64) -> bool {
        self.to_send().any(|(unsettled, _)| unsettled == sequence)
    }

    /// The requests without an outcome, in order.
    pub(crate) fn to_send(&self) -> impl Iterator<Item = (u64, &Bytes)> {
        self.unsettled.iter().filter(|one| !one.settled).map(|one| (one.sequence, &one.request))
    }

    /// Returns the oldest pending request so that it can be resent, and detaches its original caller.
    pub(crate) fn take_over(&mut self) -> Option<(u64, Bytes)> {
        let first = self.unsettled.iter_mut().find(|one| !one.settled)?;
        first.reply = None;
        Some((first.sequence, first.request.clone()))
    }

    /// Removes and returns the caller that waits for request `sequence`.
    pub(crate) fn take_caller(&mut self, sequence: u64) -> Option<Reply> {
        self.unsettled.iter_mut().find(|one| one.sequence == sequence)?.reply.take()
    }

    /// Keeps an outcome without a caller until [`Sequencer::take_found`].
    pub(crate) fn keep(&mut self, sequence: u64, outcome: Result<Executed>) {
        self.found.push_back((Sequence(sequence), outcome));
        let bytes =
            |(_, outcome): &(_, Result<Executed>)| outcome.as_ref().map_or(0, |executed| executed.response.len());
        while self.found.len() > self.found_max || self.found.iter().skip(1).map(bytes).sum::<usize>() > FOUND_BYTES_MAX
        {
            self.found.pop_front();
        }
    }

    pub(crate) fn has_found(&self) -> bool {
        !self.found.is_empty()
    }

    /// Removes and returns the kept outcomes, in order of their numbers.
    pub(crate) fn take_found(&mut self) -> Vec<(Sequence, Result<Executed>)> {
        let mut found = Vec::from(mem::take(&mut self.found));
        found.sort_by_key(|&(sequence, _)| sequence);
        found
    }

    /// The deadline of the first waiting caller.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.unsettled.iter().find_map(|one| one.reply.as_ref()).map(|reply| reply.deadline)
    }

    /// Removes and returns the callers whose deadline has passed at `now`.
    pub(crate) fn expired(&mut self, now: Instant) -> Vec<(u64, Reply)> {
        let expired = self.unsettled.iter_mut().filter(|one| one.reply.as_ref().is_some_and(|r| r.deadline <= now));
        expired.filter_map(|one| Some((one.sequence, one.reply.take()?))).collect()
    }

    /// Fails all waiting callers with `error`, and frees their slots in the pipeline's window. The requests stay
    /// pending, to be resolved later.
    pub(crate) fn abandon(&mut self, error: &Error) {
        for one in &mut self.unsettled {
            drop(one.permit.take());
            if let Some(reply) = one.reply.take() {
                let _ = reply.sender.send(Err(error.clone())); // This fails only if the caller has gone.
            }
        }
    }

    /// Handles a node's response to request `sequence`. `first` is true if it was the first or only request on its
    /// stream.
    pub(crate) fn settle(&mut self, sequence: u64, result: Result<Executed>, first: bool) -> Step {
        let Some(at) = self.unsettled.iter().position(|one| one.sequence == sequence && !one.settled) else {
            return Step::Settled(None); // A duplicate response.
        };
        let last = at + 1 == self.unsettled.len();
        let unclaimed = match result {
            // The cluster has executed a request under this number, so the number can't be used again.
            Ok(_) | Err(Error::ModuleTrapped { .. }) => self.finish(at, result),
            // tonic returns `OutOfRange` for an oversized message. That is most likely the response, so a retry would
            // fail too.
            Err(Error::Rpc(ref status)) if status.code() == Code::OutOfRange => self.finish(at, result),
            Err(Error::SequenceStale { last_sequence, .. }) => {
                self.follow(last, Some(last_sequence));
                self.finish(at, result)
            }
            Err(Error::SequenceReused { last_sequence, .. }) => {
                self.follow(last, last_sequence);
                self.finish(at, result)
            }
            // An earlier request on the same stream may have been rejected, and must be resent first.
            Err(Error::SequenceGap { .. } | Error::WindowFull { .. }) if !first => return Step::Resend,
            Err(Error::SequenceGap { last_sequence, .. }) if self.unsettled.len() == 1 => {
                let unclaimed = self.refuse_last(result);
                self.next = last_sequence.0 + 1;
                unclaimed
            }
            Err(Error::WindowFull { .. } | Error::InvalidRequest { .. } | Error::RequestTooLarge { .. }) if last => {
                self.refuse_last(result)
            }
            Err(
                Error::SequenceGap { .. }
                | Error::WindowFull { .. }
                | Error::InvalidRequest { .. }
                | Error::RequestTooLarge { .. },
            ) => self.break_at(at, result),
            Err(error @ (Error::SessionExpired { .. } | Error::LineageMismatch { .. })) => {
                self.broken = Some(error.clone());
                self.abandon(&error);
                self.unsettled.clear();
                self.tidy();
                return Step::Failed(error);
            }
            Err(error) => return Step::Failed(error),
        };
        self.tidy();
        Step::Settled(unclaimed)
    }

    /// Skips the sequence numbers up to `reached`, which another process has used in this session. Does nothing unless
    /// `last`, meaning that no later request is pending.
    fn follow(&mut self, last: bool, reached: Option<Sequence>) {
        if let (true, Some(reached)) = (last, reached) {
            self.next = self.next.max(reached.0.saturating_add(1));
        }
    }

    /// Records the outcome of a request. Returns it if no caller waits.
    fn finish(&mut self, at: usize, result: Result<Executed>) -> Option<Result<Executed>> {
        let one = &mut self.unsettled[at];
        one.settled = true;
        one.request = Bytes::new();
        match one.reply.take() {
            Some(reply) => {
                let _ = reply.sender.send(result); // This fails only if the caller has gone.
                None
            }
            None => Some(result),
        }
    }

    /// Completes the last request with a rejection, and frees its sequence number.
    fn refuse_last(&mut self, result: Result<Executed>) -> Option<Result<Executed>> {
        let unclaimed = self.finish(self.unsettled.len() - 1, result);
        let refused = self.unsettled.pop_back().expect("the refused request is the last one");
        self.next = refused.sequence;
        unclaimed
    }

    /// Handles the rejection of a request while later requests are in flight, and fails those too: the gap in the
    /// sequence numbers keeps the cluster from executing them. Reusing the rejected number would close the gap, so the
    /// session sends nothing more.
    fn break_at(&mut self, at: usize, result: Result<Executed>) -> Option<Result<Executed>> {
        let unclaimed = self.finish(at, result);
        for later in self.unsettled.split_off(at).into_iter().skip(1).filter(|later| !later.settled) {
            match later.reply {
                // This fails only if the caller has gone.
                Some(reply) => drop(reply.sender.send(Err(Error::PipelineBroken))),
                None => self.keep(later.sequence, Err(Error::PipelineBroken)),
            }
        }
        self.broken = Some(Error::PipelineBroken);
        unclaimed
    }

    /// Removes settled requests from the front, and publishes the lowest number without an outcome in `settled_below`.
    fn tidy(&mut self) {
        while self.unsettled.front().is_some_and(|first| first.settled) {
            self.unsettled.pop_front();
        }
        self.settled_below.store(self.floor(), Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use replicator_types::{Digest, Epoch, LogIndex};
    use tokio::sync::Semaphore;

    use super::*;

    fn executed(sequence: u64) -> Result<Executed> {
        Ok(Executed {
            sequence: Sequence(sequence),
            response: Bytes::new(),
            log_index: LogIndex(sequence),
            epoch: Epoch(1),
            node_id: "n".into(),
            state_digest: Digest(0),
        })
    }

    fn sequencer(requests: u64) -> Sequencer {
        let mut sequencer = Sequencer::new(Sequence(1), 2, Arc::default());
        for _ in 0..requests {
            sequencer.push(Bytes::from_static(b"x"), None, None);
        }
        sequencer
    }

    fn unsent(sequencer: &Sequencer) -> Vec<u64> {
        sequencer.to_send().map(|(sequence, _)| sequence).collect()
    }

    #[test]
    fn floor_waits_for_earlier_outcomes() {
        let mut sequencer = sequencer(3);
        assert!(matches!(sequencer.settle(2, executed(2), false), Step::Settled(_)));
        assert_eq!((sequencer.floor(), unsent(&sequencer)), (1, vec![1, 3]));
        assert!(matches!(sequencer.settle(1, executed(1), true), Step::Settled(_)));
        assert_eq!((sequencer.floor(), unsent(&sequencer)), (3, vec![3]));
        assert!(matches!(sequencer.settle(1, executed(1), true), Step::Settled(_)), "a second answer is nothing new");
    }

    #[test]
    fn abandoned_requests_free_their_places() {
        let (mut sequencer, places) = (sequencer(0), Arc::new(Semaphore::new(1)));
        sequencer.push(Bytes::new(), None, Arc::clone(&places).try_acquire_owned().ok());
        assert_eq!(places.available_permits(), 0);
        sequencer.abandon(&Error::PipelineBroken);
        assert_eq!((places.available_permits(), unsent(&sequencer)), (1, vec![1]));
    }

    #[test]
    fn gap_after_another_request_is_sent_again() {
        let mut sequencer = sequencer(2);
        let gap = || Err(Error::SequenceGap { sequence: Sequence(2), last_sequence: Sequence(0) });
        assert!(matches!(sequencer.settle(2, gap(), false), Step::Resend));
        assert_eq!(unsent(&sequencer), [1, 2]);
    }

    #[test]
    fn gap_of_a_single_request_resets_the_next_number() {
        let mut sequencer = Sequencer::new(Sequence(9), 2, Arc::default());
        sequencer.push(Bytes::new(), None, None);
        let gap = Err(Error::SequenceGap { sequence: Sequence(9), last_sequence: Sequence(4) });
        assert!(matches!(sequencer.settle(9, gap, true), Step::Settled(_)));
        assert_eq!(sequencer.push(Bytes::new(), None, None), 5);
    }

    #[test]
    fn stale_and_reused_numbers_are_skipped() {
        let mut sequencer = sequencer(1);
        let stale = Err(Error::SequenceStale { sequence: Sequence(1), last_sequence: Sequence(6) });
        sequencer.settle(1, stale, true);
        assert_eq!(sequencer.push(Bytes::new(), None, None), 7);
        sequencer.settle(7, Err(Error::SequenceReused { sequence: Sequence(7), last_sequence: None }), true);
        assert_eq!(sequencer.push(Bytes::new(), None, None), 8);
        let reused = Err(Error::SequenceReused { sequence: Sequence(8), last_sequence: Some(Sequence(11)) });
        sequencer.settle(8, reused, true);
        assert_eq!(sequencer.push(Bytes::new(), None, None), 12);
    }

    #[test]
    fn oversized_response_is_not_requested_again() {
        let mut sequencer = sequencer(2);
        let long = Err(Error::Rpc(Box::new(tonic::Status::out_of_range("message length too large"))));
        assert!(matches!(sequencer.settle(1, long, true), Step::Settled(Some(Err(Error::Rpc(_))))));
        assert_eq!((sequencer.floor(), unsent(&sequencer)), (2, vec![2]));
    }

    #[test]
    fn refused_last_request_frees_its_number() {
        let mut sequencer = sequencer(2);
        sequencer.settle(2, Err(Error::RequestTooLarge { message: String::new() }), false);
        assert_eq!(unsent(&sequencer), [1]);
        assert_eq!(sequencer.push(Bytes::new(), None, None), 2);
    }

    #[test]
    fn refused_request_before_others_ends_the_session() {
        let mut sequencer = sequencer(3);
        sequencer.settle(2, Err(Error::InvalidRequest { message: String::new() }), false);
        assert_eq!(unsent(&sequencer), [1], "the one before it is unharmed");
        assert!(matches!(sequencer.check(), Err(Error::PipelineBroken)));
    }

    #[test]
    fn unclaimed_outcomes_are_kept_up_to_a_window() {
        let mut sequencer = sequencer(0);
        for sequence in [1, 4, 3] {
            sequencer.keep(sequence, executed(sequence));
        }
        let found: Vec<_> = sequencer.take_found().into_iter().map(|(sequence, _)| sequence.0).collect();
        assert_eq!(found, [3, 4]);
        assert!(sequencer.take_found().is_empty());
    }

    #[test]
    fn requests_after_a_refused_one_are_reported_as_not_executed() {
        let mut sequencer = sequencer(3);
        sequencer.settle(2, Err(Error::InvalidRequest { message: String::new() }), false);
        assert!(matches!(sequencer.take_found()[..], [(Sequence(3), Err(Error::PipelineBroken))]));
    }

    #[test]
    fn expired_session_fails_all_requests() {
        let mut sequencer = sequencer(2);
        let expired = Err(Error::SessionExpired { message: String::new() });
        assert!(matches!(sequencer.settle(1, expired, true), Step::Failed(Error::SessionExpired { .. })));
        assert!(sequencer.is_settled() && sequencer.check().is_err());
    }
}
