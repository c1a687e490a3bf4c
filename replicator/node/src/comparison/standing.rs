//! Decides which replicas can answer clients, and so may be the primary. These are the ones whose machine is running
//! and trusted, and has applied everything that was committed, or applied by another replica, a few comparison rounds
//! ago. A machine that is replaying its log, loading an image or waiting for a module hasn't.

use std::{
    cmp::Reverse,
    collections::{BTreeSet, VecDeque},
};

use replicator_types::{DiskId, LogIndex};

/// How many comparison rounds a machine may lag behind and still count as able to answer.
const LAG: usize = 2;
/// A primary whose machine was able to answer hands its role over only after it has lagged for this many comparison
/// rounds, since a machine that is merely busy catches up by itself.
const LAG_MAX: usize = 10;

/// The state of a replica's machine in one comparison round.
#[derive(Debug, Clone, Copy)]
pub(super) struct MachineAt {
    pub(super) disk: DiskId,
    pub(super) applied: LogIndex,
    /// Whether the machine is running and its state is trusted.
    pub(super) sound: bool,
}

/// Which replicas shouldn't be the primary, and to whom this node should hand the role over.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct PrimaryCandidates {
    /// Replicas whose machine can't answer clients, although another replica's machine can.
    pub(super) unable: BTreeSet<DiskId>,
    /// The candidates to which this node should hand the primary role over, the most advanced first. Empty if it should
    /// keep the role.
    pub(super) successors: Vec<DiskId>,
}

/// Remembers how far the replicas were in previous comparison rounds.
#[derive(Debug, Default)]
pub(super) struct ReplicaPositions {
    /// For each of the last comparison rounds, the highest log index that was committed or applied by any replica.
    rounds: VecDeque<LogIndex>,
    /// The highest log index of any replica when this node started. None once this node's machine has reached it.
    goal: Option<LogIndex>,
    /// How many rounds a write takes. Distance and slow disks let a sound machine lag by that many more.
    pub(super) write_rounds: usize,
}

impl ReplicaPositions {
    /// Evaluates a round, given the commit index that this node knows and the machines of all replicas that answered.
    /// `own` is None on a witness, which has no machine.
    pub(super) fn evaluate_round(
        &mut self,
        committed: LogIndex,
        own: Option<MachineAt>,
        others: &[MachineAt],
    ) -> PrimaryCandidates {
        let far = others.iter().chain(&own).map(|machine| machine.applied).fold(committed, Ord::max);
        if self.rounds.is_empty() {
            self.goal = Some(far);
        } else {
            self.goal = self.goal.filter(|goal| own.is_some_and(|own| own.applied < *goal));
        }
        let allowed = LAG_MAX.min(LAG + self.write_rounds);
        let is_behind = |machine: &MachineAt| self.rounds.len() > allowed - LAG && self.lags(machine, allowed);
        let is_able = |machine: &&MachineAt| machine.sound && !is_behind(machine);
        let mut able: Vec<&MachineAt> = others.iter().filter(is_able).collect();
        able.sort_by_key(|machine| (Reverse(machine.applied), machine.disk));
        let mut unable = BTreeSet::new();
        if own.iter().chain(others).any(|machine| is_able(&machine)) {
            let all = own.iter().chain(others);
            unable.extend(all.filter(|machine| !is_able(machine)).map(|machine| machine.disk));
        }
        let long = self.rounds.len() == LAG_MAX;
        let gives = own.is_some_and(|own| {
            !own.sound || (self.goal.is_some() && is_behind(&own)) || (long && self.lags(&own, LAG_MAX))
        });
        let successors = able.into_iter().filter(|_| gives).map(|machine| machine.disk).collect();
        self.rounds.push_back(far);
        if self.rounds.len() > LAG_MAX {
            self.rounds.pop_front();
        }
        PrimaryCandidates { unable, successors }
    }

    /// Whether a machine hasn't yet reached the index that was the highest `rounds` rounds ago, or in the first round
    /// if there were fewer.
    fn lags(&self, machine: &MachineAt, rounds: usize) -> bool {
        let before = self.rounds.get(self.rounds.len().saturating_sub(rounds));
        before.is_some_and(|before| machine.applied < *before)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(disk: u64, applied: u64) -> MachineAt {
        MachineAt { disk: DiskId(disk), applied: LogIndex(applied), sound: true }
    }

    fn standing(unable: &[u64], successors: &[u64]) -> PrimaryCandidates {
        let disks = |ids: &[u64]| ids.iter().copied().map(DiskId).collect::<Vec<_>>();
        PrimaryCandidates { unable: disks(unable).into_iter().collect(), successors: disks(successors) }
    }

    #[test]
    fn replaying_node_does_not_lead_and_hands_over() {
        let mut reached = ReplicaPositions::default();
        let others = [at(2, 900), at(3, 890)];
        let mut judge = |own| reached.evaluate_round(LogIndex(900), Some(at(1, own)), &others);
        assert_eq!(judge(0), standing(&[], &[]), "nothing is known of before");
        assert_eq!(judge(100), standing(&[1, 3], &[2]));
        assert_eq!(judge(500), standing(&[1, 3], &[2]));
        assert_eq!(judge(900), standing(&[3], &[]));
    }

    #[test]
    fn no_node_stands_back_while_all_replay_their_logs() {
        let mut reached = ReplicaPositions::default();
        for applied in [0, 100, 200] {
            let others = [at(2, applied + 50), at(3, applied)];
            assert_eq!(reached.evaluate_round(LogIndex(900), Some(at(1, applied)), &others), standing(&[], &[]));
        }
    }

    /// In each round one entry is committed, and this node's machine applies half of one.
    #[test]
    fn busy_primary_hands_over_only_after_a_long_lag() {
        let mut reached = ReplicaPositions::default();
        for round in 0..40 {
            let found = reached.evaluate_round(LogIndex(round), Some(at(1, round / 2)), &[at(2, round)]);
            let lags = |rounds: usize| round / 2 + (rounds as u64) < round;
            let successors: &[u64] = if lags(LAG_MAX) { &[2] } else { &[] };
            let unable: &[u64] = if lags(LAG) { &[1] } else { &[] };
            assert_eq!(found, standing(unable, successors), "round {round}");
        }
    }

    #[test]
    fn replica_that_lags_by_one_slow_write_may_lead() {
        let mut reached = ReplicaPositions { write_rounds: 4, ..ReplicaPositions::default() };
        for round in 0..20 {
            let index = 100 + round;
            let found = reached.evaluate_round(LogIndex(index), Some(at(1, index - 4)), &[at(2, index), at(3, 0)]);
            assert_eq!(found, standing(if round > 4 { &[3] } else { &[] }, &[]), "round {round}");
        }
    }

    #[test]
    fn unsound_primary_hands_over_to_the_most_advanced_replica() {
        let unsound = |disk| MachineAt { sound: false, ..at(disk, 9) };
        let judge =
            |others: &[MachineAt]| ReplicaPositions::default().evaluate_round(LogIndex(9), Some(unsound(1)), others);
        assert_eq!(judge(&[at(3, 9), at(2, 10), unsound(4)]), standing(&[1, 4], &[2, 3]));
        assert_eq!(judge(&[unsound(4)]), standing(&[], &[]), "there is nobody better");
    }

    #[test]
    fn witness_judges_by_the_replicas_progress() {
        let mut reached = ReplicaPositions::default();
        let mut judge = || reached.evaluate_round(LogIndex(0), None, &[at(1, 7), at(2, 3)]);
        assert_eq!((judge(), judge()), (standing(&[], &[]), standing(&[2], &[])));
    }
}
