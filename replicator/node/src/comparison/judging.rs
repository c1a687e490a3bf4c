//! Decides by plurality vote whether this replica's digests at one log index are right.

use replicator_replication::transport::DigestAt;
use replicator_types::{Digest, DiskId};

/// The result of comparing this node's digests at one index.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ComparisonResult {
    /// No other replica has reported a digest.
    Alone,
    /// This node's group of equal digests is larger than any other group.
    Agreed {
        /// Number of peers with the same running digest.
        answers: usize,
        /// Number of those peers that also reported the same state hash.
        states: usize,
    },
    Differs(Difference),
}

impl ComparisonResult {
    /// Adjusts the result for a replica that never votes: any majority of the `voters` outvotes it, even a majority of
    /// one.
    pub(super) fn without_own_vote(mut self, voters: usize) -> Self {
        if let Self::Differs(difference) = &mut self {
            difference.outvoted |= 2 * difference.against.len() > voters;
        }
        self
    }
}

/// How other replicas differ from this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Difference {
    /// True if the running digests differ. False if only the state hashes differ.
    pub(super) answers: bool,
    /// True if the replicas in `against` outnumber this node's group. False for a tie.
    pub(super) outvoted: bool,
    /// The largest group of replicas that share a different digest.
    pub(super) against: Vec<DiskId>,
}

/// Compares this node's digests with the digests of `others`, with one vote per replica. Compares the running digests
/// first, and then the state hashes of the replicas whose running digests match.
pub(super) fn compare_digests(own: DigestAt, others: &[(DiskId, DigestAt)]) -> ComparisonResult {
    let answers: Vec<_> = others.iter().map(|(disk, at)| (*disk, at.digest)).collect();
    let equal = match count(own.digest, &answers) {
        Ok(0) => return ComparisonResult::Alone,
        Ok(equal) => equal,
        Err((against, outvoted)) => return ComparisonResult::Differs(Difference { answers: true, outvoted, against }),
    };
    let Some(state) = own.state else { return ComparisonResult::Agreed { answers: equal, states: 0 } };
    let same = others.iter().filter(|(_, at)| at.digest == own.digest);
    let states: Vec<_> = same.filter_map(|(disk, at)| Some((*disk, at.state?))).collect();
    match count(state, &states) {
        Ok(states) => ComparisonResult::Agreed { answers: equal, states },
        Err((against, outvoted)) => ComparisonResult::Differs(Difference { answers: false, outvoted, against }),
    }
}

/// Returns the number of peers that have the digest `own`, if they and this node form the strictly largest group.
/// Otherwise returns `Err` with the largest other group, and whether that group outvotes this node.
fn count(own: Digest, others: &[(DiskId, Digest)]) -> Result<usize, (Vec<DiskId>, bool)> {
    let with = |digest: Digest| others.iter().filter(move |(_, other)| *other == digest).map(|(disk, _)| *disk);
    let equal = with(own).count();
    let different = others.iter().map(|(_, digest)| *digest).filter(|digest| *digest != own);
    let most = different.max_by_key(|digest| with(*digest).count());
    let against: Vec<DiskId> = most.map(|digest| with(digest).collect()).unwrap_or_default();
    let ours = equal + 1;
    let outvoted = against.len() >= 2 && against.len() > ours;
    if against.len() < ours { Ok(equal) } else { Err((against, outvoted)) }
}

#[cfg(test)]
mod tests {
    use replicator_types::LogIndex;

    use super::*;

    const fn at(digest: u64, state: u64) -> DigestAt {
        let state = if state == 0 { None } else { Some(Digest(state)) };
        DigestAt { index: LogIndex(1), digest: Digest(digest), state }
    }

    fn judged(own: DigestAt, others: &[DigestAt]) -> ComparisonResult {
        let others: Vec<_> = (1..).map(DiskId).zip(others.iter().copied()).collect();
        compare_digests(own, &others)
    }

    fn differs(answers: bool, outvoted: bool, against: &[u64]) -> ComparisonResult {
        ComparisonResult::Differs(Difference {
            answers,
            outvoted,
            against: against.iter().copied().map(DiskId).collect(),
        })
    }

    #[test]
    fn only_voter_outvotes_a_replica_without_a_vote() {
        let judge = |voters| compare_digests(at(1, 1), &[(DiskId(2), at(2, 2))]).without_own_vote(voters);
        let differs =
            |outvoted| ComparisonResult::Differs(Difference { answers: true, outvoted, against: vec![DiskId(2)] });
        assert_eq!([judge(1), judge(2)], [differs(true), differs(false)]);
    }

    #[test]
    fn equal_digests_agree_and_a_single_digest_proves_nothing() {
        assert_eq!(judged(at(1, 5), &[]), ComparisonResult::Alone);
        assert_eq!(judged(at(1, 5), &[at(1, 5)]), ComparisonResult::Agreed { answers: 1, states: 1 });
        assert_eq!(judged(at(1, 0), &[at(1, 5), at(1, 5)]), ComparisonResult::Agreed { answers: 2, states: 0 });
        assert_eq!(judged(at(1, 5), &[at(1, 0), at(1, 5)]), ComparisonResult::Agreed { answers: 2, states: 1 });
    }

    #[test]
    fn two_equal_replicas_outvote_one() {
        assert_eq!(judged(at(1, 5), &[at(2, 5), at(2, 6)]), differs(true, true, &[1, 2]));
        assert_eq!(judged(at(1, 5), &[at(1, 6), at(1, 6)]), differs(false, true, &[1, 2]));
        // The replicas that agree with each other aren't affected by the divergent one.
        assert_eq!(judged(at(2, 6), &[at(1, 5), at(2, 6)]), ComparisonResult::Agreed { answers: 1, states: 1 });
        assert_eq!(judged(at(1, 6), &[at(1, 5), at(1, 6)]), ComparisonResult::Agreed { answers: 2, states: 1 });
    }

    #[test]
    fn equal_numbers_on_both_sides_are_a_tie() {
        assert_eq!(judged(at(1, 5), &[at(2, 5)]), differs(true, false, &[1]));
        assert_eq!(judged(at(1, 5), &[at(1, 6)]), differs(false, false, &[1]));
        let minds = judged(at(1, 5), &[at(2, 5), at(3, 5)]);
        assert!(matches!(minds, ComparisonResult::Differs(Difference { outvoted: false, .. })), "three of three minds");
        let four = [at(1, 5), at(2, 5), at(2, 5)];
        assert_eq!(judged(at(1, 5), &four), differs(true, false, &[2, 3]));
    }

    #[test]
    fn largest_group_of_five_replicas_wins() {
        let three = [at(2, 5), at(2, 5), at(2, 5), at(1, 5)];
        assert_eq!(judged(at(1, 5), &three), differs(true, true, &[1, 2, 3]));
        assert_eq!(
            judged(at(2, 5), &[at(2, 5), at(2, 5), at(1, 5), at(1, 5)]),
            ComparisonResult::Agreed { answers: 2, states: 2 }
        );
        assert_eq!(judged(at(4, 5), &[at(2, 5), at(2, 5), at(1, 5), at(3, 5)]), differs(true, true, &[1, 2]));
    }
}
