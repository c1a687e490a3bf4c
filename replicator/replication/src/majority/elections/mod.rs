//! The election timer, and this adapter's extra conditions for granting pre-votes.
//!
//! openraft's own timer is disabled because it ignores how long voters take to persist a vote. With slow disks, it
//! would start a new term before the previous term's votes arrive, and so discard them every time. [`pacing`] decides
//! when to campaign instead.

mod pacing;

use std::{
    collections::BTreeMap,
    hash::{BuildHasher, RandomState},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use openraft::{
    Instant as _, RaftState, ServerState,
    raft::{VoteRequest, VoteResponse},
};
use replicator_types::{DiskId, is_planted};
use tokio::time::Instant;

pub(super) use self::pacing::VOTE_MAX;
use self::pacing::{ElectionPacer, LeaderState};
use super::{
    MajorityRaft,
    repeats::VotedTerm,
    timing::{Limits, RaftTiming},
    types::{TypeConfig, Vote},
};
use crate::transport::{AppendSender, Arrivals, TransportError};

/// Consecutive failed elections before the first warning. The warning repeats whenever the count doubles.
const LOGGED_FAILURES_MIN: u32 = 4;

/// This replica's election state, shared by the election timer, the vote RPCs and the log store.
#[derive(Clone)]
pub(super) struct Elections {
    pacer: Arc<Mutex<ElectionPacer>>,
    pub(super) voted: VotedTerm,
    /// When bytes last arrived on any AppendEntries stream, by sender.
    heard: Arc<Mutex<BTreeMap<DiskId, Arrivals>>>,
    /// For logging: each voter's latest vote or pre-vote response since the group last had a live leader, by node name.
    answers: Arc<Mutex<BTreeMap<String, String>>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A guard for a vote RPC in flight. While it lives, the candidate neither starts another election nor grants
/// pre-votes.
pub(super) struct AwaitedVote {
    elections: Elections,
    term: u64,
    peer: DiskId,
    began: Instant,
}

impl Drop for AwaitedVote {
    fn drop(&mut self) {
        let mut pacer = self.elections.pacer();
        pacer.record_wait(self.began.elapsed());
        pacer.end_vote(self.term, self.peer, Instant::now());
    }
}

impl Elections {
    pub(super) fn new(own: DiskId, timing: RaftTiming) -> Self {
        let seed = RandomState::new().hash_one(own.0);
        let pacer = Arc::new(Mutex::new(ElectionPacer::new(own, timing, seed)));
        Self { pacer, voted: VotedTerm::default(), heard: Arc::default(), answers: Arc::default() }
    }

    fn pacer(&self) -> MutexGuard<'_, ElectionPacer> {
        lock(&self.pacer)
    }

    /// Sets whether this replica's state machine can't serve clients. An unfit replica delays its elections, so that
    /// other replicas win.
    pub(super) fn set_unfit(&self, is_unfit: bool) {
        self.pacer().set_unfit(is_unfit);
    }

    pub(super) fn is_unfit(&self) -> bool {
        self.pacer().is_unfit()
    }

    /// Records that this replica has voted in an election, and that persisting `vote` took the time `took`.
    pub(super) fn record_vote(&self, vote: &Vote, took: Duration) {
        self.pacer().record_vote(vote.leader_id.voted_for, took, Instant::now());
    }

    /// Counts every byte on `sender`'s AppendEntries stream as a sign of life, even before a large message is complete.
    pub(super) fn listen_to(&self, sender: &AppendSender) {
        if !is_planted("heartbeat-behind-entries") {
            sender.arrivals.add_to(lock(&self.heard).entry(sender.disk).or_default());
        }
    }

    /// Returns the time since the last AppendEntries byte from `leader`, or `Duration::MAX` if none has arrived.
    fn silence_of(&self, leader: DiskId) -> Duration {
        lock(&self.heard).get(&leader).map_or(Duration::MAX, Arrivals::silence)
    }

    /// Records that this replica is sending a pre-vote request to `node`.
    pub(super) fn begin_pre_vote(&self, node: &str) {
        self.pacer().begin_pre_vote();
        lock(&self.answers).entry(node.to_owned()).or_insert_with(|| "doesn't answer".to_owned());
    }

    /// Records that `peer` has responded to the pre-vote `request`. Returns false if this replica has since withdrawn
    /// its candidacy, so that a grant must be ignored.
    pub(super) fn count_pre_vote(&self, request: &Vote, peer: DiskId) -> bool {
        self.pacer().record_pre_vote_answer(request.leader_id.term, peer)
    }

    /// Remembers `node`'s response to a vote or pre-vote request, for the warning about failing elections.
    pub(super) fn record_answer(
        &self,
        node: &str,
        request: &VoteRequest<TypeConfig>,
        answer: &Result<VoteResponse<TypeConfig>, TransportError>,
    ) {
        let text = match answer {
            Err(TransportError::Unreachable(why)) => format!("doesn't answer ({why})"),
            Err(error) => format!("can't be asked ({error})"),
            Ok(answer) if answer.vote_granted => "agrees".to_owned(),
            Ok(answer) if answer.last_log_id > request.last_log_id => "has entries that this node lacks".to_owned(),
            Ok(answer) if answer.vote.committed => "follows a primary that doesn't reach this node".to_owned(),
            Ok(_) => "supports another candidate".to_owned(),
        };
        lock(&self.answers).insert(node.to_owned(), text);
    }

    /// Returns the timeout for vote and pre-vote RPCs.
    pub(super) fn vote_max(&self) -> Duration {
        self.pacer().vote_max()
    }

    /// Returns a guard that postpones the next election while the vote RPC to `peer` is in flight. `None` if `peer` may
    /// be dead: it hasn't responded to the pre-vote, and the election isn't a leadership transfer.
    pub(super) fn await_vote(&self, request: &VoteRequest<TypeConfig>, peer: DiskId) -> Option<AwaitedVote> {
        let term = request.vote.leader_id.term;
        let awaited = self.pacer().await_vote(term, peer, request.leadership_transfer_from.is_some());
        awaited.then(|| AwaitedVote { elections: self.clone(), term, peer, began: Instant::now() })
    }

    /// Decides whether to grant a pre-vote that openraft has granted in `answer`. Rejects it while another leader's
    /// lease is valid, or another candidate may still win. Granting may withdraw this replica's own candidacy.
    pub(super) fn grant_pre_vote(
        &self,
        request: &VoteRequest<TypeConfig>,
        answer: &VoteResponse<TypeConfig>,
        limits: &Limits,
    ) -> bool {
        let (peer, leader, now) = (request.vote.leader_id.voted_for, answer.vote.leader_id.voted_for, Instant::now());
        let hears_leader = answer.vote.committed && leader != peer && self.silence_of(leader) < limits.lease(leader);
        let mut pacer = self.pacer();
        if hears_leader || pacer.prefers_another_candidate(peer, now) {
            return false;
        }
        pacer.grant_pre_vote(request.vote.leader_id.term, peer, request.last_log_id > answer.last_log_id, now);
        true
    }

    fn leader_state(&self, state: &RaftState<TypeConfig>, own: DiskId, limits: &Limits) -> LeaderState {
        let voters = state.membership_state.effective().membership().get_joint_config();
        let leader = Some(state.vote_ref()).filter(|vote| vote.committed).map(|vote| vote.leader_id.voted_for);
        let silence = state.vote_last_modified().map_or(Duration::ZERO, |at| at.elapsed());
        LeaderState {
            is_leader: state.server_state == ServerState::Leader,
            is_only_voter: !voters.is_empty() && voters.iter().all(|voters| voters.iter().eq([&own])),
            has_leader: leader.is_some(),
            silence: leader.map_or(silence, |leader| silence.min(self.silence_of(leader))),
            lease: leader.map_or(Duration::ZERO, |leader| limits.lease(leader)),
            round_trip: limits.farthest(|member| member.voter && Some(member.disk) != leader),
        }
    }

    /// Runs the election timer until Raft stops. Every election starts with a pre-vote.
    pub(super) async fn run(self, own: DiskId, raft: MajorityRaft, limits: Limits) {
        let mut failures = 0_u32;
        loop {
            let (elections, measured) = (self.clone(), limits.clone());
            let leader = super::read_state(&raft, move |state| elections.leader_state(state, own, &measured)).await;
            let Ok(leader) = leader else { return }; // The group has stopped.
            if leader.is_led() {
                failures = 0;
                lock(&self.answers).clear();
            }
            let next = self.pacer().next_step(leader, Instant::now());
            if let Some(wait) = next {
                // Cap the sleep, because the deadline moves earlier if a leader appears or a distant voter dies.
                tokio::time::sleep(wait.min(limits.election_max())).await;
                continue;
            }
            if failures >= LOGGED_FAILURES_MIN && failures.is_power_of_two() {
                self.log_failures(failures);
            }
            failures = failures.saturating_add(1);
            if raft.trigger().elect(true).await.is_err() {
                return;
            }
        }
    }

    fn log_failures(&self, elections: u32) {
        let answers: Vec<_> = lock(&self.answers).iter().map(|(node, answer)| format!("{node} {answer}")).collect();
        // A non-voter sends no vote requests, and has nothing to report.
        if !answers.is_empty() {
            tracing::warn!(elections, "this node's elections keep failing: {}", answers.join("; "));
        }
    }
}
