//! Tracks the steward's requests to reconfigure the chain. Each request is resent to the coordinator until it is
//! fulfilled, rejected or timed out.

use replicator_chain::{ChangeRequest, Configuration, CoordinatorPhase};
use replicator_types::{DiskId, Epoch};
use tokio::sync::oneshot;

use crate::{ChangeError, Member};

/// Ticks without progress after which a change request times out. An allowance for network and fsync latency is added.
const TICKS: u64 = 200;

type ReplySender = oneshot::Sender<Result<(), ChangeError>>;

struct WaitingRequest {
    request: ChangeRequest,
    /// The replica's epoch when the request was made. The configuration record may lag, and an earlier epoch must not
    /// fulfil the request.
    epoch: Epoch,
    stalled_ticks: u64,
    done: ReplySender,
}

#[derive(Default)]
pub(super) struct ChangeRequests(Vec<WaitingRequest>);

impl ChangeRequests {
    pub(super) fn add(&mut self, request: ChangeRequest, epoch: Epoch, done: ReplySender) {
        self.0.push(WaitingRequest { request, epoch, stalled_ticks: 0, done });
    }

    /// Completes the requests that the configuration `now` fulfils. Must be called for every epoch, because the next
    /// epoch may undo the change.
    pub(super) fn answer_fulfilled(&mut self, now: Option<&Configuration>, members: &[Member]) {
        let Some(now) = now else { return };
        for waiting in
            self.0.extract_if(.., |waiting| now.epoch >= waiting.epoch && is_done(waiting.request, now, members))
        {
            let _ = waiting.done.send(Ok(()));
        }
    }

    /// Resets the timeout of each request that the configuration `now` doesn't fulfil, because a reconfiguration is
    /// making progress.
    pub(super) fn record_progress(&mut self, now: Option<&Configuration>) {
        for waiting in self.0.iter_mut().filter(|waiting| now.is_some_and(|now| !waiting.request.is_done(now))) {
            waiting.stalled_ticks = 0;
        }
    }

    /// Advances the timeouts by a tick, and fails the expired requests. `allowance_ticks` is added once for each phase
    /// of a reconfiguration: sealing, equalising the logs, and committing the result.
    pub(super) fn tick(&mut self, allowance_ticks: u64) {
        self.0.retain(|waiting| !waiting.done.is_closed());
        for late in self.0.extract_if(.., |waiting| waiting.stalled_ticks >= TICKS + 3 * allowance_ticks) {
            let _ = late.done.send(Err(ChangeError::TimedOut));
        }
        for waiting in &mut self.0 {
            waiting.stalled_ticks += 1;
        }
    }

    pub(super) fn wanted(&self) -> impl Iterator<Item = ChangeRequest> {
        self.0.iter().map(|waiting| waiting.request)
    }

    /// Completes all pending requests equal to `request` with the coordinator's `result`.
    pub(super) fn answer(&mut self, request: ChangeRequest, result: &Result<(), ChangeError>) {
        for waiting in self.0.extract_if(.., |waiting| waiting.request == request) {
            let _ = waiting.done.send(result.clone());
        }
    }
}

/// The coordinator's record of which nodes have sent each change request.
#[derive(Default)]
pub(super) struct Requesters {
    waiting: Vec<(DiskId, ChangeRequest)>,
    /// Completed requests, each with the tick until which retransmissions may be in flight. Retransmissions must be
    /// ignored, or they would undo a later change.
    answered: Vec<((DiskId, ChangeRequest), u64)>,
}

impl Requesters {
    /// Records that `from` has sent `request`, at tick `now`. Returns false if it may be a retransmission of a
    /// completed request.
    pub(super) fn admit(&mut self, from: DiskId, request: ChangeRequest, now: u64) -> bool {
        self.answered.retain(|(_, until)| now < *until);
        let is_fresh = self.answered.iter().all(|(answered, _)| *answered != (from, request));
        if is_fresh && !self.waiting.contains(&(from, request)) {
            self.waiting.push((from, request));
        }
        is_fresh
    }

    /// Marks `request` as completed, and returns its senders. Each sender's retransmissions are ignored until the tick
    /// `until(sender)`.
    pub(super) fn answer(&mut self, request: ChangeRequest, until: impl Fn(DiskId) -> u64) -> Vec<DiskId> {
        let disks: Vec<_> = self.waiting.extract_if(.., |(_, asked)| *asked == request).map(|(disk, _)| disk).collect();
        self.answered.extend(disks.iter().map(|disk| ((*disk, request), until(*disk))));
        disks
    }

    /// Like [`Self::answer`], for a rejection by a coordinator in `phase`. Returns no senders while a configuration is
    /// proposed, because that configuration may still fulfil `request`. The senders then retransmit or time out.
    pub(super) fn reject(
        &mut self,
        request: ChangeRequest,
        phase: CoordinatorPhase,
        until: impl Fn(DiskId) -> u64,
    ) -> Vec<DiskId> {
        if phase == CoordinatorPhase::Configuring { Vec::new() } else { self.answer(request, until) }
    }
}

/// Returns true if the configuration `now` fulfils `request`. A replica that is still among the group's `members`
/// doesn't count as removed, because only the coordinator's response guarantees that it won't rejoin the chain.
fn is_done(request: ChangeRequest, now: &Configuration, members: &[Member]) -> bool {
    let votes_on = matches!(request, ChangeRequest::Remove(disk) if members.iter().any(|member| member.disk == disk));
    request.is_done(now) && !votes_on
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_that_lags_behind_the_replica_fulfils_no_request() {
        let (mut requests, (done, mut answer)) = (ChangeRequests::default(), oneshot::channel());
        requests.add(ChangeRequest::Primary(DiskId(1)), Epoch(2), done);
        let primary = replicator_chain::MemberId { disk: DiskId(1), incarnation: replicator_types::Incarnation(1) };
        let is_answered_in = |epoch| {
            let configuration = Configuration { epoch: Epoch(epoch), chain: vec![primary], start: None };
            requests.answer_fulfilled(Some(&configuration), &[]);
            answer.try_recv().is_ok()
        };
        assert_eq!([1, 3].map(is_answered_in), [false, true]);
    }

    #[test]
    fn request_is_not_rejected_while_a_proposal_may_fulfil_it() {
        let (mut requesters, sender, request) = (Requesters::default(), DiskId(1), ChangeRequest::Primary(DiskId(2)));
        assert!(requesters.admit(sender, request, 0));
        assert_eq!(requesters.reject(request, CoordinatorPhase::Configuring, |_| 30), []);
        assert!(requesters.admit(sender, request, 1));
        assert_eq!(requesters.reject(request, CoordinatorPhase::Watching, |_| 30), [sender]);
    }

    #[test]
    fn repetition_that_crosses_its_answer_is_ignored() {
        let (mut requesters, far, request) = (Requesters::default(), DiskId(1), ChangeRequest::Primary(DiskId(2)));
        assert!(requesters.admit(far, request, 0) && requesters.admit(far, request, 1));
        assert_eq!(requesters.answer(request, |_| 30), [far]);
        assert_eq!([29, 30].map(|now| requesters.admit(far, request, now)), [false, true]);
    }
}
