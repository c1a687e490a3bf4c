//! Decides when this replica starts an election.
//!
//! A candidate waits for the vote of every peer that responded to its pre-vote, so that slow disks don't time it out. A
//! voter gives its candidate as much time as persisting its own vote took. Meanwhile, neither grants pre-votes to
//! others, because a new term would discard the votes in flight. Failed elections cause an exponential backoff.
//!
//! On high-latency links, the pre-votes of several replicas cross, so all would succeed and then split the vote. So a
//! replica that grants a pre-vote withdraws its own candidacy, unless the logs are equal and it has the lower id. It
//! withdraws only once per peer and term, because that peer may never reach a quorum.

use std::{collections::BTreeSet, time::Duration};

use replicator_types::{DiskId, is_planted};
use tokio::time::Instant;

use crate::majority::RaftTiming;

/// Initial timeout of a vote RPC, which includes the voter's fsync. Also caps the backoff between elections.
pub(in super::super) const VOTE_MAX: Duration = Duration::from_secs(10);
/// Timeout of a vote RPC after [`VOTE_MAX`] has expired once. The initial timeout is shorter because a waiting
/// candidate supports no other candidate, and the voter's disk may be hung.
const SLOW_VOTE_MAX: Duration = Duration::from_secs(30);

/// A replica that can't serve clients delays its elections by this many times `election_max_ms`.
const UNFIT_FACTOR: u32 = 10;

/// This replica's view of the leader, which is the input of [`ElectionPacer::next_step`].
#[derive(Debug, Clone, Copy)]
pub(super) struct LeaderState {
    pub(super) is_leader: bool,
    /// True if this replica is the group's only voter.
    pub(super) is_only_voter: bool,
    /// True if this replica knows of a leader elected in the current term, even if that leader has since died.
    pub(super) has_leader: bool,
    /// The time since this replica last heard from the leader, voted, or started.
    pub(super) silence: Duration,
    /// The `silence` after which the leader is presumed dead. Zero without a leader.
    pub(super) lease: Duration,
    /// The longest round trip to a voter other than the leader.
    pub(super) round_trip: Duration,
}

impl LeaderState {
    /// Returns true if this replica is the leader, or the leader's lease hasn't expired.
    pub(super) fn is_led(self) -> bool {
        self.is_leader || self.silence < self.lease
    }
}

#[derive(Debug)]
pub(super) struct ElectionPacer {
    own: DiskId,
    timing: RaftTiming,
    /// The state of the SplitMix64 generator for `timeout`.
    random: u64,
    /// The randomized election timeout, in `election_min_ms..election_max_ms`. Redrawn for each election.
    timeout: Duration,
    /// True if this replica's state machine can't serve clients, so that other replicas should win elections.
    is_unfit: bool,
    /// When this replica last started an election, voted, withdrew, or finished waiting for votes. The next election is
    /// timed from here.
    last_attempt: Option<Instant>,
    /// The number of votes persisted since this replica last knew a leader. Drives the backoff.
    votes_in_vain: u32,
    /// The current timeout for vote RPCs: [`VOTE_MAX`] or [`SLOW_VOTE_MAX`].
    vote_max: Duration,
    /// The peer that this replica last voted for, and the deadline until which that peer may still win.
    candidate: Option<(DiskId, Instant)>,
    /// The `(term, peer)` of each response to this replica's pre-votes.
    reachable: BTreeSet<(u64, DiskId)>,
    /// The `(term, peer)` of each vote RPC in flight that postpones the next election.
    awaited: BTreeSet<(u64, DiskId)>,
    /// True if this replica has requested pre-votes, and has neither withdrawn nor voted since.
    is_running: bool,
    /// The `(term, peer)` of each pre-vote for which this replica has withdrawn its candidacy.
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

    /// Records that `peer` has responded to a pre-vote. Returns false if this replica is no longer seeking pre-votes.
    pub(super) fn record_pre_vote_answer(&mut self, term: u64, peer: DiskId) -> bool {
        self.reachable.retain(|(of, _)| *of >= term);
        self.reachable.insert((term, peer));
        self.is_running
    }

    /// Records a pre-vote granted to `peer`, whose log is at least as up to date as the local log. Withdraws this
    /// replica's candidacy, once per peer and term, unless it wins the tie-break: equal logs and a lower id.
    pub(super) fn grant_pre_vote(&mut self, term: u64, peer: DiskId, has_longer_log: bool, now: Instant) {
        let comes_first = self.is_running && !has_longer_log && self.own < peer;
        self.withdrawn_for.retain(|(of, _)| *of >= term);
        if !comes_first && self.withdrawn_for.insert((term, peer)) {
            (self.is_running, self.last_attempt) = (false, Some(now));
        }
    }

    /// Starts waiting for `peer`'s vote, if `peer` has responded to the pre-vote or the election is a leadership
    /// transfer. Returns false otherwise, because `peer` may be dead.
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

    /// Records the duration of an awaited vote RPC. If it reached [`VOTE_MAX`], later RPCs get a longer timeout.
    pub(super) fn record_wait(&mut self, waited: Duration) {
        if waited >= VOTE_MAX {
            self.vote_max = SLOW_VOTE_MAX;
        }
    }

    /// Records that an awaited vote RPC has completed or failed. The last such RPC restarts the election timer.
    pub(super) fn end_vote(&mut self, term: u64, peer: DiskId, now: Instant) {
        if self.awaited.remove(&(term, peer)) && self.awaited.is_empty() {
            self.last_attempt = Some(now);
        }
    }

    /// Returns true if a candidate other than `peer` may still win: this replica, or the peer that it has voted for.
    pub(super) fn prefers_another_candidate(&self, peer: DiskId, now: Instant) -> bool {
        if is_planted("hasty-elections") {
            return false;
        }
        let may_win = |until| now < until || is_planted("stubborn-voter");
        !self.awaited.is_empty() || self.candidate.is_some_and(|(candidate, until)| candidate != peer && may_win(until))
    }

    /// Returns how long to wait before calling again, or `None` if this replica must start an election now.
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
        // The timer starts when the leader's lease has expired, and the last attempt has had two round trips to finish.
        let lease_end = now.checked_sub(leader.silence).unwrap_or(now) + leader.lease;
        let attempt_end = self.candidate.map(|(_, until)| until).max(self.last_attempt);
        let since = attempt_end.map_or(lease_end, |at| lease_end.max(at + 2 * leader.round_trip));
        let due = since + self.pause();
        // A sole voter can't split the vote, so its first election starts immediately. It needs no second election
        // while it persists its vote.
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

    /// Returns the delay before the next election: `timeout`, doubled for each failed vote after the first, plus the
    /// penalty of an unfit replica.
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
