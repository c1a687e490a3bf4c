//! Extends the coordinator's timeouts by measured network and disk latency, and reports distant members.
//!
//! Each timeout is a LAN value from [`ChainTiming`](crate::ChainTiming), plus the round trips and fsyncs that the
//! awaited step needs, according to the nodes' [`Measurements`]. Only the nodes involved in a step count, so a distant
//! witness doesn't delay a failover.
//!
//! Measurements lag behind a sudden increase in latency. Such a *jump* shows immediately as a gap in the node's
//! heartbeats, so twice the gap is added to the node's round trips until the measurements have caught up.

use std::{collections::BTreeMap, time::Duration};

use replicator_types::DiskId;

use super::Coordinator;
use crate::{LinkStatus, Measurements, MemberId};

/// Ticks after which a node's report, or a latency jump, expires.
const VALID_TICKS: u64 = 5 * Measurements::PERIOD_TICKS;
/// Heartbeat gaps that suggest a latency jump. Shorter gaps are noise, and longer gaps are outages.
const JUMP_TICKS: std::ops::RangeInclusive<u64> = 3..=20;
/// Heartbeat gaps that, if they recur, are taken as a slow node's normal heartbeat interval.
const PACE_TICKS: std::ops::RangeInclusive<u64> = 3..=40;
/// Persisting a promise takes three fsyncs, and may queue behind three others.
const FLUSHES_PER_PROMISE: u32 = 6;
/// Minimum round-trip time at which the status reports a replica as distant.
const FAR: Duration = Duration::from_millis(75);

/// The measurements of all nodes, including this one.
#[derive(Debug, Default)]
pub(super) struct Distances {
    /// Each node's last report, and the tick of its arrival.
    reports: BTreeMap<DiskId, (Measurements, u64)>,
    /// Each node's suspected latency jump: the ticks to add to its round trips, and the tick when it was noticed.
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

    /// The last report of `disk`. `None` if none has arrived within [`VALID_TICKS`].
    pub(super) fn report(&self, disk: DiskId) -> Option<&Measurements> {
        self.reports.get(&disk).map(|(report, _)| report)
    }

    /// The replicas from which `disk` is receiving entries.
    pub(super) fn senders(&self, disk: DiskId) -> impl Iterator<Item = &DiskId> {
        self.report(disk).into_iter().flat_map(|report| &report.receiving_from)
    }

    pub(super) fn is_receiving(&self, disk: DiskId) -> bool {
        self.senders(disk).next().is_some()
    }

    /// True if `by` reports that `to` doesn't respond to its probes.
    pub(super) fn misses(&self, by: DiskId, to: DiskId) -> bool {
        self.report(by).is_some_and(|report| !report.round_trips.contains_key(&to))
    }

    /// True if either `a` or `b` reports that its probes to the other fail.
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
    /// Records a message from `member`, and a latency jump if a gap preceded it. Returns false if a later incarnation
    /// is known.
    pub(super) fn hear(&mut self, member: MemberId) -> bool {
        let (disk, gap) = (member.disk, self.silence(member.disk));
        let was_heard = self.detector.disks.get(&disk).is_some_and(|known| known.member == member);
        let is_jump = was_heard && JUMP_TICKS.contains(&gap) && self.distances.measured(self.own, disk).is_some();
        if is_jump && 2 * gap >= self.distances.jump_ticks(disk) {
            self.distances.jumps.insert(disk, (2 * gap, self.now));
        }
        self.detector.record_message(member, self.now)
    }

    /// The round-trip time between `a` and `b`. If neither has reported it, estimates it by the path via this node.
    fn round_trip(&self, a: DiskId, b: DiskId) -> Duration {
        let from_here = |disk| self.distances.measured(self.own, disk).unwrap_or_default();
        // Prefer `a`'s measurement: the result is compared with ticks of `a`'s clock, and `b`'s clock may run faster.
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

    /// Ticks that `disk` may need to persist a promise or received entries.
    pub(super) fn storing_ticks(&self, disk: DiskId) -> u64 {
        let flush = self.distances.report(disk).map(|report| report.flush).unwrap_or_default();
        self.timing.ticks(flush.saturating_mul(FLUSHES_PER_PROMISE))
    }

    /// Extra ticks, beyond the LAN timeout, for a step that may involve any node, such as a commit of the configuration
    /// group: four times the longest round trip, plus the time to persist a promise on the slowest disk.
    #[must_use]
    pub fn allowance_ticks(&self) -> u64 {
        self.allowance_for(self.distances.reports.keys().copied())
    }

    /// Ticks to wait for the remaining members to restart after all have stopped. Writes are blocked meanwhile, so a
    /// slow disk outside the chain doesn't extend this timeout.
    pub(super) fn return_ticks(&self) -> u64 {
        self.timing.cold_ticks + self.allowance_for(self.eligible())
    }

    fn allowance_for(&self, disks: impl Iterator<Item = DiskId>) -> u64 {
        // A node with a fast clock overstates round trips, so cap each by the other end's measurement. This node's own
        // measurements need no cap, as the same clock drives its ticks.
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

    /// Length of the longest chain that `node` could form as coordinator: the number of replicas that it reaches, or 0
    /// if it reaches no current member. `None` without a configuration, or without measurements from `node`.
    #[must_use]
    pub fn longest_chain(&self, node: DiskId) -> Option<usize> {
        let report = self.configuration().and(self.distances.report(node))?;
        let reaches =
            |disk| disk == node || report.round_trips.contains_key(&disk) || node == self.own && self.is_alive(disk);
        let replicas = self.voters.iter().filter(|disk| reaches(**disk)).count();
        Some(if self.eligible().any(reaches) { replicas } else { 0 })
    }

    /// True if this node's successor responds and lacks sent entries, but reports that no bytes of them are arriving.
    #[must_use]
    pub fn are_entries_stuck(&self, link: LinkStatus) -> bool {
        link.sent > link.received
            && !self.is_overdue(self.own, link)
            && self.distances.report(link.to).is_some_and(|report| !report.receiving_from.contains(&self.own))
    }

    /// True if any node reports that entries are arriving.
    #[must_use]
    pub fn are_entries_moving(&self) -> bool {
        self.distances.reports.keys().any(|disk| self.distances.is_receiving(*disk))
    }

    /// Extra ticks, beyond `suspect_ticks`, before `disk` times out.
    ///
    /// - Before its first heartbeat: two round trips, as the node must first learn of this coordinator.
    /// - Afterwards: half a round trip, because a retransmitted packet delays heartbeats.
    /// - If its last three heartbeats were all late: also twice their shortest interval. If the node timed out between
    ///   any two heartbeats, no attempt that needs it could finish.
    pub(super) fn silence_allowance_ticks(&self, disk: DiskId) -> u64 {
        let round_trip = self.timing.ticks(self.distances.measured(self.own, disk).unwrap_or_default());
        let Some(known) = self.detector.disks.get(&disk) else { return 2 * round_trip };
        let pace = known.beat.iter().flat_map(|beat| beat.gaps).min().filter(|gap| PACE_TICKS.contains(gap));
        round_trip / 2 + 2 * pace.unwrap_or_default()
    }

    /// True if the acknowledgement from the successor of `from` is overdue. The timeout includes three round trips,
    /// because the successor may first have to connect and learn of the epoch.
    #[must_use]
    pub fn is_overdue(&self, from: DiskId, link: LinkStatus) -> bool {
        u64::from(link.silent_ticks) >= self.timing.suspect_ticks + 3 * self.round_trip_ticks(from, link.to)
    }

    /// Ticks for which an entry may stay uncommitted after all members of `chain` have received it.
    pub(super) fn stall_ticks(&self, chain: &[MemberId]) -> u64 {
        let way: u64 = chain.windows(2).map(|pair| self.round_trip_ticks(pair[0].disk, pair[1].disk)).sum();
        way + chain.iter().map(|member| self.storing_ticks(member.disk)).fold(self.timing.stall_ticks, u64::max)
    }

    /// Status messages about distant or slow members that delay writes, and about such replicas outside the chain. The
    /// messages name replicas by [`DiskId`]. Empty unless this node leads the configuration group.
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
