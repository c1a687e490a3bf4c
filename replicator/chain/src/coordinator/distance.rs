//! Adapts the coordinator's time limits to far nodes and slow disks, and names the far members.
//!
//! Each limit is a part from [`ChainTiming`](crate::ChainTiming), which suits one room, plus the round trips and
//! flushes that the awaited step needs, according to the nodes' [`Measurements`]. Only the nodes that take part in a
//! step count, so a far witness delays no failover.
//!
//! Measurements lag behind a route that suddenly gets longer. But such a *jump* shows at once, as a gap in the node's
//! beats. So twice the gap is added to the node's round trips until they have been measured anew.

use std::{collections::BTreeMap, time::Duration};

use replicator_types::DiskId;

use super::Coordinator;
use crate::{LinkStatus, Measurements, MemberId};

/// How long measurements count without being repeated, and how long they may lag behind a jump.
const VALID_TICKS: u64 = 5 * Measurements::PERIOD_TICKS;
/// The gaps between two beats that suggest a jump. Shorter ones are noise, and longer ones were outages.
const JUMP_TICKS: std::ops::RangeInclusive<u64> = 3..=20;
/// The gaps between beats that count as a slow node's pace if they recur.
const PACE_TICKS: std::ops::RangeInclusive<u64> = 3..=40;
/// A promise takes three flushes, and may wait for three others.
const FLUSHES_PER_PROMISE: u32 = 6;
/// The least round trip that the status mentions.
const FAR: Duration = Duration::from_millis(75);

/// The measurements of all nodes, including this one.
#[derive(Debug, Default)]
pub(super) struct Distances {
    /// Each node's last report, and the tick of its arrival.
    reports: BTreeMap<DiskId, (Measurements, u64)>,
    /// By how many ticks a node's round trips may have grown, and the tick at which that was noticed.
    jumps: BTreeMap<DiskId, (u64, u64)>,
}

impl Distances {
    pub(super) fn record(&mut self, by: DiskId, measurements: Measurements, now: u64) {
        self.reports.insert(by, (measurements, now));
    }

    pub(super) fn remove_expired(&mut self, now: u64) {
        self.reports.retain(|_, (_, at)| now - *at < VALID_TICKS);
        self.jumps.retain(|_, (_, at)| now - *at < VALID_TICKS);
    }

    /// The last report of `disk`. Nodes of release 0.5 send none.
    pub(super) fn report(&self, disk: DiskId) -> Option<&Measurements> {
        self.reports.get(&disk).map(|(report, _)| report)
    }

    /// The disks from which `disk` is receiving entries.
    pub(super) fn senders(&self, disk: DiskId) -> impl Iterator<Item = &DiskId> {
        self.report(disk).into_iter().flat_map(|report| &report.receiving_from)
    }

    pub(super) fn is_receiving(&self, disk: DiskId) -> bool {
        self.senders(disk).next().is_some()
    }

    /// Whether `by` reports that `to` doesn't answer its probes.
    pub(super) fn misses(&self, by: DiskId, to: DiskId) -> bool {
        self.report(by).is_some_and(|report| !report.round_trips.contains_key(&to))
    }

    pub(super) fn is_cut(&self, a: DiskId, b: DiskId) -> bool {
        self.misses(a, b) || self.misses(b, a)
    }

    pub(super) fn measured(&self, by: DiskId, to: DiskId) -> Option<Duration> {
        self.report(by)?.round_trips.get(&to).copied()
    }

    fn jump_ticks(&self, disk: DiskId) -> u64 {
        self.jumps.get(&disk).map_or(0, |(ticks, _)| *ticks)
    }
}

impl Coordinator {
    /// Notes that `member` is heard now, perhaps after a gap. Returns false if a later incarnation is known.
    pub(super) fn hear(&mut self, member: MemberId) -> bool {
        let (disk, gap) = (member.disk, self.silence(member.disk));
        let was_heard = self.detector.disks.get(&disk).is_some_and(|known| known.member == member);
        let is_jump = was_heard && JUMP_TICKS.contains(&gap) && self.distances.measured(self.own, disk).is_some();
        if is_jump && 2 * gap >= self.distances.jump_ticks(disk) {
            self.distances.jumps.insert(disk, (2 * gap, self.now));
        }
        self.detector.record_message(member, self.now)
    }

    /// The round trip between two nodes. If neither has reported it, the way through this node stands in for it.
    fn round_trip(&self, a: DiskId, b: DiskId) -> Duration {
        let from_here = |disk| self.distances.measured(self.own, disk).unwrap_or_default();
        // The clock of `a` counts the ticks that are compared with the result. That of `b` may be faster.
        let measured = self.distances.measured(a, b).or_else(|| self.distances.measured(b, a));
        measured.unwrap_or_else(|| from_here(a).saturating_add(from_here(b)))
    }

    fn round_trip_ticks(&self, a: DiskId, b: DiskId) -> u64 {
        if a == b {
            return 0;
        }
        self.timing.ticks(self.round_trip(a, b)) + self.distances.jump_ticks(a).max(self.distances.jump_ticks(b))
    }

    /// The round trip between this coordinator and `disk`, in ticks.
    #[must_use]
    pub fn distance_ticks(&self, disk: DiskId) -> u64 {
        self.round_trip_ticks(self.own, disk)
    }

    /// The longest round trip from `disk` to this coordinator or to a member from which it may fetch.
    pub(super) fn reach_ticks(&self, disk: DiskId) -> u64 {
        let sources = self.eligible().filter(|source| self.is_alive(*source));
        sources.map(|source| self.round_trip_ticks(source, disk)).fold(self.distance_ticks(disk), u64::max)
    }

    /// How long `disk` may need to store a promise, or what it has received.
    pub(super) fn storing_ticks(&self, disk: DiskId) -> u64 {
        let flush = self.distances.report(disk).map(|report| report.flush).unwrap_or_default();
        self.timing.ticks(flush.saturating_mul(FLUSHES_PER_PROMISE))
    }

    /// How many ticks longer than in one room a step may take that can involve any node, such as a commit of the
    /// configuration group: four of the longest round trips, and a promise on the slowest disk.
    #[must_use]
    pub fn allowance_ticks(&self) -> u64 {
        self.allowance_for(self.distances.reports.keys().copied())
    }

    /// How long the coordinator waits for the last members after all have stopped. Nothing is written meanwhile, so a
    /// slow disk outside the chain doesn't count.
    pub(super) fn return_ticks(&self) -> u64 {
        self.timing.cold_ticks + self.allowance_for(self.eligible())
    }

    fn allowance_for(&self, disks: impl Iterator<Item = DiskId>) -> u64 {
        // A node with a fast clock reports round trips that are too long, so the other end limits them. But this node's
        // own clock also counts the ticks.
        let believed = |by, to, took: Duration| match self.distances.measured(to, by) {
            Some(back) if by != self.own => took.min(back),
            _ => took,
        };
        let reports = self.distances.reports.iter();
        let longest = reports
            .flat_map(|(by, (report, _))| report.round_trips.iter().map(|(to, took)| believed(*by, *to, *took)))
            .max();
        let slowest = disks.map(|disk| self.storing_ticks(disk)).max();
        4 * self.timing.ticks(longest.unwrap_or_default()) + slowest.unwrap_or_default()
    }

    /// The length of the longest chain that `node` could make as the coordinator: the replicas that it reaches, if one
    /// of them is a member. None if that is unknown.
    #[must_use]
    pub fn longest_chain(&self, node: DiskId) -> Option<usize> {
        let report = self.configuration().and(self.distances.report(node))?;
        let reaches =
            |disk| disk == node || report.round_trips.contains_key(&disk) || node == self.own && self.is_alive(disk);
        let replicas = self.voters.iter().filter(|disk| reaches(**disk)).count();
        Some(if self.eligible().any(reaches) { replicas } else { 0 })
    }

    /// Whether the successor of this node answers, but reports that no byte of the entries that it lacks is arriving.
    #[must_use]
    pub fn are_entries_stuck(&self, link: LinkStatus) -> bool {
        link.sent > link.received
            && !self.is_overdue(self.own, link)
            && self.distances.report(link.to).is_some_and(|report| !report.receiving_from.contains(&self.own))
    }

    /// Whether entries are arriving at any node.
    #[must_use]
    pub fn are_entries_moving(&self) -> bool {
        self.distances.reports.keys().any(|disk| self.distances.is_receiving(*disk))
    }

    /// How much longer than in one room `disk` may be silent. Distance doesn't widen the gaps between beats, but a lost
    /// packet does. The first beat comes only after the node has heard of this coordinator. A node whose beats all
    /// come late may miss one: if it counted as dead between any two, no attempt that needs it would ever end.
    pub(super) fn silence_allowance_ticks(&self, disk: DiskId) -> u64 {
        let round_trip = self.timing.ticks(self.distances.measured(self.own, disk).unwrap_or_default());
        let Some(known) = self.detector.disks.get(&disk) else { return 2 * round_trip };
        let pace = known.beat.iter().flat_map(|beat| beat.gaps).min().filter(|gap| PACE_TICKS.contains(gap));
        round_trip / 2 + 2 * pace.unwrap_or_default()
    }

    /// Whether the successor of `from` has owed an answer for too long. Before its first answer, it must hear of the
    /// epoch and may have to connect.
    #[must_use]
    pub fn is_overdue(&self, from: DiskId, link: LinkStatus) -> bool {
        u64::from(link.silent_ticks) >= self.timing.suspect_ticks + 3 * self.round_trip_ticks(from, link.to)
    }

    /// How long an entry may stay uncommitted after all members have received it.
    pub(super) fn stall_ticks(&self, chain: &[MemberId]) -> u64 {
        let way: u64 = chain.windows(2).map(|pair| self.round_trip_ticks(pair[0].disk, pair[1].disk)).sum();
        way + chain.iter().map(|member| self.storing_ticks(member.disk)).fold(self.timing.stall_ticks, u64::max)
    }

    /// Names the far or slow members that the chain waits for, and such replicas outside it, by their disk ids. Empty
    /// unless this coordinator leads.
    #[must_use]
    pub fn advice(&self) -> Vec<String> {
        let Some(configuration) = self.configuration().filter(|_| self.leading) else { return Vec::new() };
        let nearest = |disk| self.eligible().filter(|to| *to != disk).map(|to| self.round_trip(disk, to)).min();
        let links = configuration.chain.windows(2).filter_map(|pair| {
            let (a, b) = (pair[0].disk, pair[1].disk);
            let ms = Some(self.round_trip(a, b)).filter(|round_trip| *round_trip >= FAR)?.as_millis();
            let (far, near) = if nearest(a) > nearest(b) { (a, b) } else { (b, a) };
            Some(format!("{far} is far from {near}: writes and linearizable reads wait for this round trip of {ms} ms"))
        });
        let outside = |disk: &DiskId| configuration.member_id(*disk).is_none() && !self.is_unwanted(*disk);
        let learners = self.voters.iter().copied().filter(outside).filter_map(|disk| {
            let ms = nearest(disk).filter(|round_trip| *round_trip >= FAR && self.is_alive(disk))?.as_millis();
            Some(format!("{disk} is far from the chain, with a round trip of {ms} ms, and joins when it has caught up"))
        });
        links.chain(learners).chain(self.describe_slow_disk(configuration)).collect()
    }
}
