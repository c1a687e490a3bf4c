//! Decides when this replica starts an election.
//!
//! A candidate waits for the votes of all peers that answered its pre-vote, however long their disks take. A voter
//! leaves its candidate as much time as its own disk took for the vote. During this time both of them grant no
//! pre-votes to others, as the next election would make the votes of this one useless. After each election without a
//! result, a replica waits longer before the next one.
//!
//! At a distance, the pre-votes of several replicas cross, and all would succeed and split the vote. So a replica that
//! grants a pre-vote withdraws its own, unless it is the better candidate. It does so once for each peer and term,
//! because that peer may never reach a majority.

use std::{collections::BTreeSet, time::Duration};

use replicator_types::{DiskId, is_planted};
use tokio::time::Instant;

use crate::majority::RaftTiming;

/// How long a voter may take to store its vote, and the longest pause between two elections.
pub(in super::super) const VOTE_MAX: Duration = Duration::from_secs(10);
/// How long a voter may take after [`VOTE_MAX`] was too short. At first a candidate gives up sooner, as it supports no
/// other one while it waits, perhaps for a disk that hangs.
const SLOW_VOTE_MAX: Duration = Duration::from_secs(30);

/// If another replica should become the leader, this one waits for this many election timeouts more.
const UNFIT_FACTOR: u32 = 10;

/// What this replica knows about the leader.
#[derive(Debug, Clone, Copy)]
pub(super) struct LeaderState {
    /// Whether this replica is the leader.
    pub(super) is_leader: bool,
    /// Whether the group has no other voter.
    pub(super) is_only_voter: bool,
    /// Whether a leader was elected in the current term.
    pub(super) has_leader: bool,
    /// The time since this replica started, heard from the leader, or gave its vote.
    pub(super) silence: Duration,
    /// How much silence the leader is allowed. Zero without a leader.
    pub(super) lease: Duration,
    /// The longest round trip to a voter other than the leader.
    pub(super) round_trip: Duration,
}

impl LeaderState {
    /// Whether the group has a leader that works, as far as this replica knows.
    pub(super) fn is_led(self) -> bool {
        self.is_leader || self.silence < self.lease
    }
}

#[derive(Debug)]
pub(super) struct ElectionPacer {
    own: DiskId,
    timing: RaftTiming,
    /// The state of the generator for random timeouts.
    random: u64,
    /// The random part of the time without a leader after which this replica starts the next election.
    timeout: Duration,
    /// Whether another replica should become the leader, if one can.
    is_unfit: bool,
    /// When the last election began, or ended without a result.
    last_attempt: Option<Instant>,
    /// How many votes this replica has stored since it last knew a leader.
    votes_in_vain: u32,
    /// How long a voter may take to answer in the next election.
    vote_max: Duration,
    /// The peer that got this replica's last vote, and until when it may still win.
    candidate: Option<(DiskId, Instant)>,
    /// The peers that answered this replica's pre-votes, with the terms of these.
    reachable: BTreeSet<(u64, DiskId)>,
    /// The peers that are storing a vote for this replica, with the term of the vote.
    awaited: BTreeSet<(u64, DiskId)>,
    /// Whether this replica has asked for pre-votes, and hasn't withdrawn.
    is_running: bool,
    /// The peers for which this replica has withdrawn, with the terms of their pre-votes.
    withdrawn_for: BTreeSet<(u64, DiskId)>,
}

impl ElectionPacer {
    pub(super) fn new(own: DiskId, timing: RaftTiming, seed: u64) -> Self {
        let mut pacer = Self {
            own,
            timing,
            random: seed,
            timeout: Duration::ZERO,
            is_unfit: false,
            last_attempt: None,
            votes_in_vain: 0,
            vote_max: VOTE_MAX,
            candidate: None,
            reachable: BTreeSet::new(),
            awaited: BTreeSet::new(),
            is_running: false,
            withdrawn_for: BTreeSet::new(),
        };
        pacer.draw_timeout();
        pacer
    }

    pub(super) const fn set_unfit(&mut self, is_unfit: bool) {
        self.is_unfit = is_unfit;
    }

    pub(super) const fn is_unfit(&self) -> bool {
        self.is_unfit
    }

    pub(super) fn record_vote(&mut self, candidate: DiskId, took: Duration, now: Instant) {
        self.votes_in_vain += 1;
        self.is_running = false;
        self.last_attempt = Some(now);
        self.candidate = (candidate != self.own).then(|| (candidate, now + took.min(VOTE_MAX)));
    }

    pub(super) const fn begin_pre_vote(&mut self) {
        self.is_running = true;
    }

    /// Returns whether this replica still wants the peer's pre-vote.
    pub(super) fn record_pre_vote_answer(&mut self, term: u64, peer: DiskId) -> bool {
        self.reachable.retain(|(of, _)| *of >= term);
        self.reachable.insert((term, peer));
        self.is_running
    }

    /// Records that this replica grants a pre-vote to `peer`, whose log is at least as long as its own.
    pub(super) fn grant_pre_vote(&mut self, term: u64, peer: DiskId, has_longer_log: bool, now: Instant) {
        let comes_first = self.is_running && !has_longer_log && self.own < peer;
        self.withdrawn_for.retain(|(of, _)| *of >= term);
        if !comes_first && self.withdrawn_for.insert((term, peer)) {
            (self.is_running, self.last_attempt) = (false, Some(now));
        }
    }

    /// Returns whether this candidate waits for the peer's vote: if the peer has answered the pre-vote, or if the
    /// leader has started the election.
    pub(super) fn await_vote(&mut self, term: u64, peer: DiskId, is_transfer: bool) -> bool {
        let awaited = is_transfer || self.reachable.contains(&(term, peer));
        if awaited {
            self.awaited.insert((term, peer));
        }
        awaited
    }

    pub(super) const fn vote_max(&self) -> Duration {
        self.vote_max
    }

    /// Records how long this candidate has waited for the vote of a living peer.
    pub(super) fn record_wait(&mut self, waited: Duration) {
        if waited >= VOTE_MAX {
            self.vote_max = SLOW_VOTE_MAX;
        }
    }

    /// Records that an awaited vote has arrived, or won't.
    pub(super) fn end_vote(&mut self, term: u64, peer: DiskId, now: Instant) {
        if self.awaited.remove(&(term, peer)) && self.awaited.is_empty() {
            self.last_attempt = Some(now);
        }
    }

    /// Whether this replica is a candidate that may still win, or has voted for one other than `peer`.
    pub(super) fn prefers_another_candidate(&self, peer: DiskId, now: Instant) -> bool {
        if is_planted("hasty-elections") {
            return false;
        }
        let may_win = |until| now < until || is_planted("stubborn-voter");
        !self.awaited.is_empty() || self.candidate.is_some_and(|(candidate, until)| candidate != peer && may_win(until))
    }

    /// Returns how long to wait before the next call. None if this replica must start an election now.
    pub(super) fn next_step(&mut self, leader: LeaderState, now: Instant) -> Option<Duration> {
        if leader.is_leader || leader.has_leader {
            self.votes_in_vain = 0;
            self.vote_max = VOTE_MAX;
            self.candidate = None;
            self.awaited.clear();
        }
        if leader.is_led() {
            (self.is_running, self.last_attempt) = (false, None);
            self.reachable.clear();
            self.withdrawn_for.clear();
        }
        if leader.is_leader {
            return Some(Duration::from_millis(self.timing.election_min_ms));
        }
        if !self.awaited.is_empty() {
            return Some(Duration::from_millis(self.timing.heartbeat_ms / 2));
        }
        let lease_end = now.checked_sub(leader.silence).unwrap_or(now) + leader.lease;
        let attempt_end = self.candidate.map(|(_, until)| until).max(self.last_attempt);
        let since = attempt_end.map_or(lease_end, |at| lease_end.max(at + 2 * leader.round_trip));
        let due = since + self.pause();
        // The only voter needs no other votes. Once it has stored its own, it becomes the leader in a moment.
        let wins_at_once = leader.is_only_voter && !leader.has_leader && self.votes_in_vain == 0;
        if due > now && !wins_at_once {
            return Some(due - now);
        }
        self.last_attempt = Some(now);
        self.draw_timeout();
        None
    }

    const fn election_max(&self) -> Duration {
        Duration::from_millis(self.timing.election_max_ms)
    }

    /// Returns how long the group must be without a leader before this replica starts the next election.
    fn pause(&self) -> Duration {
        let doublings = self.votes_in_vain.saturating_sub(1).min(16);
        let pause = (self.timeout * (1 << doublings)).min(VOTE_MAX.max(self.timeout));
        if self.is_unfit { pause + self.election_max() * UNFIT_FACTOR } else { pause }
    }

    fn draw_timeout(&mut self) {
        // SplitMix64.
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.random ^ (self.random >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        let RaftTiming { election_min_ms, election_max_ms, .. } = self.timing;
        let spread = election_max_ms.saturating_sub(election_min_ms).max(1);
        self.timeout = Duration::from_millis(election_min_ms + (mixed ^ (mixed >> 31)) % spread);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: DiskId = DiskId(2);

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    /// A pacer, and a time before which much can have happened.
    fn pacer() -> (ElectionPacer, Instant) {
        let timing = RaftTiming { heartbeat_ms: 50, election_min_ms: 150, election_max_ms: 300 };
        (ElectionPacer::new(DiskId(1), timing, 7), Instant::now() + Duration::from_secs(60))
    }

    fn silent_leader(silence_ms: u64) -> LeaderState {
        LeaderState {
            is_leader: false,
            is_only_voter: false,
            has_leader: true,
            silence: ms(silence_ms),
            lease: ms(300),
            round_trip: ms(0),
        }
    }

    fn no_leader(silence_ms: u64) -> LeaderState {
        LeaderState { has_leader: false, lease: ms(0), ..silent_leader(silence_ms) }
    }

    #[test]
    fn silent_leader_is_replaced_after_its_lease_and_a_random_timeout() {
        let (mut pacer, now) = pacer();
        let wait = pacer.next_step(silent_leader(0), now).expect("the leader is alive");
        assert!((ms(450)..ms(600)).contains(&wait), "{wait:?}");
        assert_eq!(pacer.next_step(silent_leader(600), now), None);
        let wait = pacer.next_step(silent_leader(600), now).expect("the election has just begun");
        assert!((ms(150)..ms(300)).contains(&wait), "{wait:?}");
    }

    #[test]
    fn candidate_waits_for_living_voters_however_slow_their_disks_are() {
        let (mut pacer, mut now) = pacer();
        assert_eq!(pacer.next_step(no_leader(900), now), None);
        pacer.record_pre_vote_answer(5, PEER);
        assert!(pacer.await_vote(5, PEER, false));
        assert!(!pacer.await_vote(5, DiskId(3), false), "it didn't answer the pre-vote");
        now += ms(5_000);
        assert!(pacer.next_step(no_leader(5_900), now).is_some() && pacer.prefers_another_candidate(PEER, now));
        pacer.end_vote(5, PEER, now);
        assert!(!pacer.prefers_another_candidate(PEER, now));
        let wait = pacer.next_step(no_leader(5_900), now).expect("the other candidate may come first");
        assert!((ms(150)..ms(300)).contains(&wait), "{wait:?}");
        assert_eq!(pacer.next_step(no_leader(6_200), now + wait), None);
    }

    #[test]
    fn voter_leaves_its_candidate_as_long_as_its_own_vote_took() {
        let (mut pacer, now) = pacer();
        pacer.record_vote(PEER, ms(2_000), now);
        assert!(pacer.prefers_another_candidate(DiskId(3), now) && !pacer.prefers_another_candidate(PEER, now));
        let wait = pacer.next_step(no_leader(2_000), now).expect("the candidate may win");
        assert!((ms(2_150)..ms(2_300)).contains(&wait), "{wait:?}");
        assert!(!pacer.prefers_another_candidate(DiskId(3), now + ms(2_000)));
    }

    #[test]
    fn next_election_waits_for_the_answers_of_far_voters() {
        let (mut pacer, now) = pacer();
        let far = LeaderState { round_trip: ms(800), ..silent_leader(600) };
        assert_eq!(pacer.next_step(far, now), None);
        let wait = pacer.next_step(far, now).expect("the election has just begun");
        assert!((ms(1_750)..ms(1_900)).contains(&wait), "{wait:?}");
    }

    #[test]
    fn worse_candidate_withdraws_once_when_pre_votes_cross() {
        let (mut pacer, now) = pacer();
        let mut goes_on = |peer, has_longer_log| {
            pacer.begin_pre_vote();
            pacer.grant_pre_vote(5, peer, has_longer_log, now);
            pacer.record_pre_vote_answer(5, peer)
        };
        assert!(goes_on(PEER, false) && !goes_on(DiskId(0), false), "the lower disk comes first");
        assert!(!goes_on(PEER, true));
        assert!(goes_on(PEER, true), "the peer has had its chance");
    }

    #[test]
    fn pauses_grow_with_each_vote_in_vain_until_there_is_a_leader() {
        let (mut pacer, now) = pacer();
        let mut pause_after = |votes| {
            (0..votes).for_each(|_| pacer.record_vote(DiskId(1), Duration::ZERO, now));
            pacer.pause()
        };
        let first = pause_after(1);
        assert_eq!((pause_after(2), pause_after(100)), (first * 4, VOTE_MAX));
        pacer.next_step(silent_leader(0), now);
        assert_eq!(pacer.pause(), first);
    }

    #[test]
    fn voters_get_more_time_after_a_late_vote_until_there_is_a_leader() {
        let mut pacer = ElectionPacer::new(DiskId(1), RaftTiming::default(), 1);
        pacer.record_wait(VOTE_MAX / 2);
        assert_eq!(pacer.vote_max(), VOTE_MAX);
        pacer.record_wait(VOTE_MAX);
        assert_eq!(pacer.vote_max(), SLOW_VOTE_MAX);
        pacer.next_step(silent_leader(0), Instant::now());
        assert_eq!(pacer.vote_max(), VOTE_MAX);
    }

    #[test]
    fn only_voter_waits_for_nobody_and_needs_one_election() {
        let (mut pacer, now) = pacer();
        let alone = LeaderState { is_only_voter: true, ..no_leader(0) };
        assert_eq!(pacer.next_step(alone, now), None);
        pacer.record_vote(DiskId(1), Duration::ZERO, now);
        assert!(pacer.next_step(alone, now).is_some());
    }

    #[test]
    fn unfit_replica_becomes_a_candidate_if_nobody_else_does() {
        let (mut pacer, now) = pacer();
        pacer.set_unfit(true);
        let wait = pacer.next_step(silent_leader(0), now).expect("others come first");
        assert!((ms(3_450)..ms(3_600)).contains(&wait), "{wait:?}");
        assert_eq!(pacer.next_step(silent_leader(3_600), now), None);
    }
}
