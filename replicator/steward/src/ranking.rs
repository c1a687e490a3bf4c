//! Ranks the replicas as primaries. Every planned move of the role uses this order:
//!
//! 1. The replica is fit: it can answer clients, keeps up, has room, and isn't stopping.
//! 2. Its disk isn't much slower than another fit replica's.
//! 3. It reaches most of the running voters. A node that the primary doesn't reach serves nobody.
//! 4. It is preferred.
//! 5. It is nearest to a majority.
//!
//! Equal replicas stay in the order of the chain, or of their names.

use std::{cmp::Reverse, collections::BTreeSet, time::Duration};

use replicator_types::{DiskId, SLOW_FLUSH};

use crate::{Member, Peer, Report, Steward};

/// Distances are compared in steps of this length, so that noise decides nothing.
const DISTANCE_STEP: Duration = Duration::from_millis(10);

/// How good a primary a replica would be. A greater rank is better.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Rank {
    pub(crate) fitness: Fitness,
    is_fast: bool,
    /// How many running voters the replica doesn't reach.
    unreached: Reverse<usize>,
    is_preferred: bool,
    /// The round trip to the farthest voter that a majority needs, in steps.
    distance: Reverse<u128>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fitness {
    #[default]
    Silent,
    Unfit,
    /// The replica's release sends no report.
    Unknown,
    Fit,
}

/// Whether a disk is much slower than another one, by the times of their flushes.
pub(crate) fn is_slower(flush: Duration, other: Duration) -> bool {
    flush >= SLOW_FLUSH.max(other.saturating_mul(2))
}

impl Steward {
    /// Returns the members that may be the primary, the best one first.
    pub(crate) fn ranking(&self) -> Vec<&Member> {
        let place = |disk| self.situation.chain.iter().flatten().take_while(|other| **other != disk).count();
        let mut ranking: Vec<&Member> = self.possible_primaries().collect();
        ranking.sort_by_cached_key(|member| (Reverse(self.rank(member)), place(member.disk)));
        ranking
    }

    pub(crate) fn rank(&self, member: &Member) -> Rank {
        let is_preferred = member.is_preferred();
        let Some(report) = self.report_of(member.disk) else {
            let is_old = self.peer(member.disk) == &Peer::Old;
            return Rank {
                fitness: if is_old { Fitness::Unknown } else { Fitness::Silent },
                is_preferred,
                ..Rank::default()
            };
        };
        let is_left_out = self.situation.chain.as_ref().is_some_and(|chain| !chain.contains(&member.disk));
        let others = self.voters().filter(|voter| voter.disk != member.disk && self.is_heard(voter.disk));
        let mut round_trips: Vec<_> = others.filter_map(|voter| report.round_trips.get(&voter.disk)).collect();
        round_trips.sort_unstable();
        let needed = round_trips.iter().take(self.voters().count() / 2).next_back();
        Rank {
            fitness: if report.is_fit() && !is_left_out { Fitness::Fit } else { Fitness::Unfit },
            is_fast: self.find_faster(report).is_none(),
            unreached: Reverse(self.unreached_by(member.disk, report).count()),
            is_preferred,
            distance: Reverse(needed.map_or(0, |time| time.as_millis() / DISTANCE_STEP.as_millis())),
        }
    }

    /// Finds a fit replica whose disk is much faster than that of `report`.
    fn find_faster(&self, report: &Report) -> Option<&Member> {
        let is_faster = |other: &Report| other.is_fit() && is_slower(report.condition.flush, other.condition.flush);
        self.replica_reports().find(|(_, other)| is_faster(other)).map(|(member, _)| member)
    }

    /// Returns the running voters that don't answer the node with this `disk` and `report`.
    fn unreached_by(&self, disk: DiskId, report: &Report) -> impl Iterator<Item = &Member> {
        // This node may be the one that is cut off from a voter, so the reports of the others count too.
        let answers = move |other| self.replica_reports().any(|(_, it)| it.round_trips.contains_key(&other));
        let is_running = move |other| {
            (self.is_heard(other) || answers(other)) && self.report_of(other).is_none_or(|it| !it.is_stopping)
        };
        self.voters().filter(move |voter| {
            voter.disk != disk && is_running(voter.disk) && !report.round_trips.contains_key(&voter.disk)
        })
    }

    /// Explains why this node, which is preferred and fit, ranks below a replica that isn't preferred.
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

    /// Returns the replicas that can't answer clients, if another one can.
    pub(crate) fn find_unfit(&self) -> BTreeSet<DiskId> {
        let (able, unable): (Vec<_>, Vec<_>) = self.replica_reports().partition(|(_, report)| report.is_able());
        unable.iter().filter(|_| !able.is_empty()).map(|(member, _)| member.disk).collect()
    }
}
