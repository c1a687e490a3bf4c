//! Ranks the replicas as candidates for primary. When the steward chooses a successor, it compares, in this order:
//!
//! 1. Fitness: the replica can serve clients, is caught up, has free space, and isn't stopping.
//! 2. Disk speed: its disk isn't much slower than that of another fit replica.
//! 3. Connectivity: it misses the fewest running voters. A node that the primary can't reach serves no clients.
//! 4. Preference: the operator has marked it as preferred.
//! 5. Latency: it has the shortest round trip to a quorum.
//!
//! Ties are broken by position in the chain, then by node name.

use std::{cmp::Reverse, collections::BTreeSet, time::Duration};

use replicator_types::{DiskId, SLOW_FLUSH};

use crate::{Member, Report, Steward};

/// Granularity for comparing round-trip times, so that jitter rarely changes the ranking.
const DISTANCE_STEP: Duration = Duration::from_millis(10);

/// A replica's suitability as primary. Greater is better, and the fields are in order of priority.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Rank {
    pub(crate) fitness: Fitness,
    is_fast: bool,
    /// How many running voters the replica doesn't reach.
    unreached: Reverse<usize>,
    is_preferred: bool,
    /// The round-trip time to the farthest voter of the nearest quorum, in units of [`DISTANCE_STEP`].
    distance: Reverse<u128>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fitness {
    #[default]
    Silent,
    Unfit,
    Fit,
}

/// Returns true if the latency `flush` is much higher than `other`: `flush >= max(SLOW_FLUSH, 2 * other)`.
pub(crate) fn is_slower(flush: Duration, other: Duration) -> bool {
    flush >= SLOW_FLUSH.max(other.saturating_mul(2))
}

impl Steward {
    /// Returns the possible primaries, best first.
    pub(crate) fn ranking(&self) -> Vec<&Member> {
        let place = |disk| self.situation.chain.iter().flatten().take_while(|other| **other != disk).count();
        let mut ranking: Vec<&Member> = self.possible_primaries().collect();
        ranking.sort_by_cached_key(|member| (Reverse(self.rank(member)), place(member.disk)));
        ranking
    }

    pub(crate) fn rank(&self, member: &Member) -> Rank {
        let is_preferred = member.is_preferred();
        let Some(report) = self.report_of(member.disk) else {
            return Rank { fitness: Fitness::Silent, is_preferred, ..Rank::default() };
        };
        let is_left_out = self.situation.chain.as_ref().is_some_and(|chain| !chain.contains(&member.disk));
        let others = self.voters().filter(|voter| voter.disk != member.disk && self.is_heard(voter.disk));
        let mut round_trips: Vec<_> = others.filter_map(|voter| report.round_trips.get(&voter.disk)).collect();
        round_trips.sort_unstable();
        // The replica counts towards its own quorum, so it needs `voters / 2` others.
        let needed = round_trips.iter().take(self.voters().count() / 2).next_back();
        Rank {
            fitness: if report.is_fit() && !is_left_out { Fitness::Fit } else { Fitness::Unfit },
            is_fast: self.find_faster(report).is_none(),
            unreached: Reverse(self.unreached_by(member.disk, report).count()),
            is_preferred,
            distance: Reverse(needed.map_or(0, |time| time.as_millis() / DISTANCE_STEP.as_millis())),
        }
    }

    /// Finds a fit replica whose flush latency is much lower than the latency in `report`.
    fn find_faster(&self, report: &Report) -> Option<&Member> {
        let is_faster = |other: &Report| other.is_fit() && is_slower(report.condition.flush, other.condition.flush);
        self.replica_reports().find(|(_, other)| is_faster(other)).map(|(member, _)| member)
    }

    /// Returns the running voters that the replica `disk` can't reach, according to its `report`.
    fn unreached_by(&self, disk: DiskId, report: &Report) -> impl Iterator<Item = &Member> {
        // This node may itself be partitioned from a voter, so other replicas' reports count as evidence too.
        let answers = move |other| self.replica_reports().any(|(_, it)| it.round_trips.contains_key(&other));
        let is_running = move |other| {
            (self.is_heard(other) || answers(other)) && self.report_of(other).is_none_or(|it| !it.is_stopping)
        };
        self.voters().filter(move |voter| {
            voter.disk != disk && is_running(voter.disk) && !report.round_trips.contains_key(&voter.disk)
        })
    }

    /// If this node is preferred and fit, but ranks below a replica that isn't preferred, returns the reason.
    pub(crate) fn explain_passed_over(&self) -> Option<String> {
        self.member(self.own).filter(|own| own.is_preferred() && self.rank(own).fitness == Fitness::Fit)?;
        let primary = self.member(self.primary()?.disk)?;
        if primary.is_preferred() || self.ranking().first()?.is_preferred() {
            return None;
        }
        Some(match self.find_faster(self.report()) {
            Some(faster) => format!("its disk is much slower than that of {}", faster.node),
            None => format!("it doesn't reach {}", self.unreached_by(self.own, self.report()).next()?.node),
        })
    }

    /// Returns the possible primaries whose state machine is unhealthy or lagging. Empty if that is true of all that
    /// report.
    pub(crate) fn find_unfit(&self) -> BTreeSet<DiskId> {
        let (able, unable): (Vec<_>, Vec<_>) = self.replica_reports().partition(|(_, report)| report.is_able());
        unable.iter().filter(|_| !able.is_empty()).map(|(member, _)| member.disk).collect()
    }
}
