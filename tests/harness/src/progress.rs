//! The liveness condition: under which faults a cluster must make progress. `torture` and the simulation share it, so
//! that neither can weaken it unnoticed.
//!
//! Speed is not an input: high latency, low bandwidth or slow disks may slow a cluster down, but must not stop it.

/// How a cluster replicates its log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Replication {
    Majority,
    Chain {
        /// Minimum number of replicas that the chain needs to accept writes.
        least_length: usize,
    },
}

/// A member's health and role, as input to [`must_make_progress`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemberCondition {
    /// False if the process is dead or suspended. A member that has lost its data counts as dead until it votes again.
    pub is_running: bool,
    /// False if the disk is full or hangs.
    pub can_write: bool,
    pub is_voter: bool,
    /// Whether the member only votes in a chain's configuration group, and holds no data.
    pub is_witness: bool,
    /// True if the member is in the latest chain configuration, and so holds every acknowledged entry. Ignored in
    /// majority mode.
    pub is_in_chain: bool,
}

impl MemberCondition {
    /// A voting replica with no fault.
    pub const HEALTHY: Self =
        Self { is_running: true, can_write: true, is_voter: true, is_witness: false, is_in_chain: true };
}

/// Returns true if the cluster must serve writes and linearizable reads under these conditions. `can_reach(from, to)`
/// is true if messages between these indexes of `members` are eventually delivered.
///
/// Progress requires a fully connected quorum of running voters with writable disks. For a chain, that quorum must also
/// include `least_length` replicas, at least one of them in the chain. An intact chain can work without a quorum, but
/// isn't required to: a coordinator may have sealed it just before the quorum was lost.
pub fn must_make_progress(
    replication: Replication,
    members: &[MemberCondition],
    can_reach: impl Fn(usize, usize) -> bool,
) -> bool {
    let voters: Vec<usize> = (0..members.len()).filter(|&index| members[index].is_voter).collect();
    // Enumerate all fully connected sets of healthy voters. This is exponential, but clusters are small.
    let mut groups = vec![Vec::new()];
    for &voter in voters.iter().filter(|&&index| members[index].is_running && members[index].can_write) {
        let can_talk = |&other: &usize| can_reach(voter, other) && can_reach(other, voter);
        let joinable = groups.iter().filter(|group| group.iter().all(can_talk));
        let joined: Vec<Vec<usize>> = joinable.map(|group| [&group[..], &[voter]].concat()).collect();
        groups.extend(joined);
    }
    groups.iter().filter(|group| 2 * group.len() > voters.len()).any(|majority| match replication {
        Replication::Majority => true,
        Replication::Chain { least_length } => {
            let replicas = || majority.iter().map(|&index| members[index]).filter(|member| !member.is_witness);
            replicas().count() >= least_length && replicas().any(|replica| replica.is_in_chain)
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const UP: MemberCondition = MemberCondition::HEALTHY;
    const DEAD: MemberCondition = MemberCondition { is_running: false, ..UP };
    const FULL: MemberCondition = MemberCondition { can_write: false, ..UP };
    const LEARNER: MemberCondition = MemberCondition { is_voter: false, ..UP };
    const LEFT_OUT: MemberCondition = MemberCondition { is_in_chain: false, ..UP };
    const WITNESS: MemberCondition = MemberCondition { is_witness: true, ..UP };

    #[test]
    fn majority_of_voters_must_run_and_write() {
        let must = |members: &[MemberCondition]| must_make_progress(Replication::Majority, members, |_, _| true);
        assert!(must(&[UP]));
        assert!(must(&[FULL, UP, UP]));
        assert!(must(&[DEAD, FULL, UP, UP, UP]));
        assert!(must(&[UP, LEARNER, LEARNER]));
        assert!(!must(&[DEAD, FULL, UP]));
        assert!(!must(&[DEAD, DEAD, UP, UP]));
        assert!(!must(&[DEAD, DEAD, UP, LEARNER, LEARNER]));
    }

    #[test]
    fn each_pair_of_the_majority_must_talk_in_both_directions() {
        let must = |can_reach: fn(usize, usize) -> bool| must_make_progress(Replication::Majority, &[UP; 5], can_reach);
        assert!(must(|from, to| from % 2 == to % 2));
        assert!(must(|_, to| to >= 2));
        assert!(!must(|_, to| to >= 3));
        assert!(!must(|from, to| from.abs_diff(to) == 1));
    }

    #[test]
    fn chain_also_needs_enough_replicas_and_every_acknowledged_entry() {
        let must = |least_length, members: &[MemberCondition]| {
            must_make_progress(Replication::Chain { least_length }, members, |_, _| true)
        };
        assert!(must(1, &[DEAD, DEAD, UP, WITNESS, WITNESS]));
        assert!(must(2, &[DEAD, UP, LEFT_OUT]));
        assert!(!must(2, &[DEAD, UP, WITNESS]));
        assert!(!must(1, &[DEAD, LEFT_OUT, WITNESS]));
        assert!(!must(1, &[DEAD, DEAD, UP]));
    }
}
