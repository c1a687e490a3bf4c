//! Slow disks: excludes a member whose disk delays every write, and decides when it may rejoin.
//!
//! The coordinator gets each replica's fsync latency about once a second. A disk is slow if its latency is high both
//! absolutely and relative to the members that would remain. So if all disks are equally slow, no member is excluded.

use std::{collections::BTreeMap, time::Duration};

use replicator_types::{DiskId, is_planted};

use super::{Coordinator, Distances, Reason};
use crate::{ChainTiming, Configuration, MemberId};

/// Minimum fsync latency at which a disk can count as slow. Below half of this, the disk counts as fast again.
pub const SLOW_LATENCY: Duration = replicator_types::SLOW_FLUSH;
/// Minimum ratio of a slow disk's latency to the second fastest member's. Below half of this ratio, the disk counts as
/// fast again.
const SLOW_RATIO: u32 = 4;
/// Minimum number of members that must remain after a slow member is excluded.
const COPIES_MIN: usize = 2;

/// A disk that is or recently was slow. Between the two thresholds, it is neither slow nor fast.
#[derive(Debug)]
struct SlowDisk {
    latency: Duration,
    /// Tick since which the disk has been continuously slow. `None` if it isn't slow now.
    slow_since: Option<u64>,
    /// Tick since which the disk has been continuously fast. `None` if it isn't fast now.
    fast_since: Option<u64>,
    /// True once the disk was slow for `slow_ticks`, in completed fsyncs and not just in a single hung fsync.
    has_lasted: bool,
    /// Earliest tick for another attempt to exclude this replica.
    next_try: u64,
    /// Backoff in ticks after the next attempt to exclude this replica. Doubles with each attempt.
    wait: u64,
}

/// The disks that are or recently were slow. A disk is forgotten once it is fast: after `slow_ticks` if `has_lasted` is
/// set, otherwise immediately.
#[derive(Debug, Default)]
pub(super) struct SlowDisks {
    /// The last reported fsync latency of each replica.
    latencies: BTreeMap<DiskId, Duration>,
    disks: BTreeMap<DiskId, SlowDisk>,
}

impl SlowDisks {
    /// Classifies the disks by their new `latencies`. A disk without a latency counts as fast: its node is unreachable,
    /// or runs a release that doesn't report it.
    fn update(
        &mut self,
        latencies: &BTreeMap<DiskId, Duration>,
        chain: &[DiskId],
        distances: &Distances,
        now: u64,
        timing: &ChainTiming,
    ) {
        let mut members: Vec<Duration> = chain.iter().filter_map(|disk| latencies.get(disk).copied()).collect();
        members.sort_unstable();
        // The highest latency among the fastest `COPIES_MIN` members, which would remain in the chain.
        let others = members.get(COPIES_MIN - 1).copied();
        for (disk, latency) in latencies {
            let is_slow =
                *latency >= SLOW_LATENCY && others.is_some_and(|others| *latency >= others.saturating_mul(SLOW_RATIO));
            if is_slow {
                self.disks.entry(*disk).or_insert(SlowDisk {
                    latency: *latency,
                    slow_since: None,
                    fast_since: None,
                    has_lasted: false,
                    next_try: now,
                    wait: timing.backoff_min_ticks,
                });
            }
            let Some(known) = self.disks.get_mut(disk) else { continue };
            known.latency = *latency;
            known.slow_since = is_slow.then(|| known.slow_since.unwrap_or(now));
            known.has_lasted |= known.slow_since.is_some_and(|since| now - since >= timing.slow_ticks)
                && distances.report(*disk).is_none_or(|report| report.flush >= SLOW_LATENCY / 2);
            let is_fast = *latency < SLOW_LATENCY / 2
                || others.is_some_and(|others| *latency < others.saturating_mul(SLOW_RATIO / 2));
            known.fast_since = is_fast.then(|| known.fast_since.unwrap_or(now));
        }
        for (disk, known) in &mut self.disks {
            if !latencies.contains_key(disk) {
                known.slow_since = None;
                known.fast_since.get_or_insert(now);
            }
        }
        self.disks.retain(|_, known| {
            known.fast_since.is_none_or(|since| known.has_lasted && now - since < timing.slow_ticks)
        });
    }

    /// True if `disk` has been slow for `slow_ticks`, so that its replica may be excluded.
    fn is_too_slow(&self, disk: DiskId, now: u64, timing: &ChainTiming) -> bool {
        let since = self.disks.get(&disk).and_then(|known| known.slow_since);
        since.is_some_and(|since| now - since >= timing.slow_ticks)
    }

    fn may_try(&self, disk: DiskId, now: u64) -> bool {
        self.disks.get(&disk).is_some_and(|known| known.next_try <= now)
    }

    /// Records an attempt to exclude `disk`, and doubles the backoff for further attempts.
    pub(super) fn record_attempt(&mut self, disk: DiskId, now: u64, timing: &ChainTiming) {
        if let Some(known) = self.disks.get_mut(&disk) {
            known.next_try = now + known.wait;
            known.wait = (2 * known.wait).min(timing.backoff_max_ticks);
        }
    }
}

impl Coordinator {
    pub(super) fn update_latencies(&mut self, latencies: BTreeMap<DiskId, Duration>) {
        let chain: Vec<DiskId> = self.configuration().iter().flat_map(|c| &c.chain).map(|member| member.disk).collect();
        self.slow_disks.update(&latencies, &chain, &self.distances, self.now, &self.timing);
        self.slow_disks.latencies = latencies;
    }

    pub(super) fn is_too_slow(&self, disk: DiskId) -> bool {
        self.slow_disks.is_too_slow(disk, self.now, &self.timing)
    }

    /// Minimum number of members that must remain after a slow member is excluded: `max(COPIES_MIN, least_chain)`.
    pub(super) fn copies_min(&self) -> usize {
        COPIES_MIN.max(self.record.least_chain as usize)
    }

    /// True if the non-member `disk` must stay out because it is or recently was slow. A chain that lacks replicas
    /// accepts it anyway, and the candidate of a primary transfer only has to be fast now.
    pub(super) fn is_held_off(&self, configuration: &Configuration, disk: DiskId) -> bool {
        let must_wait = |known: &SlowDisk| known.fast_since.is_none() || self.candidate() != Some(disk);
        (!self.is_short(configuration) || is_planted("slow-disk-kept-out"))
            && self.slow_disks.disks.get(&disk).is_some_and(must_wait)
    }

    /// True if `disks`, without slow and leaving replicas, still form a chain of `copies_min` that avoids bad links.
    pub(super) fn can_spare_slow(&self, disks: impl Iterator<Item = DiskId>) -> bool {
        let stays = |disk: &DiskId| !self.is_too_slow(*disk) && !self.is_unwanted(*disk);
        let rest: Vec<DiskId> = disks.filter(stays).collect();
        rest.len() >= self.copies_min() && self.bad_links.has_good_order(&rest)
    }

    /// Finds a member whose disk has been slow for `slow_ticks`, if the chain can do without that member.
    pub(super) fn find_slow_member(&self, configuration: &Configuration) -> Option<Reason> {
        let present = configuration.chain.iter().map(|member| member.disk).filter(|disk| self.is_alive(*disk));
        let slow = |disk: &DiskId| self.is_too_slow(*disk) && self.slow_disks.may_try(*disk, self.now);
        let slow = present.clone().find(slow)?;
        self.can_spare_slow(present).then_some(Reason::Slow(slow))
    }

    /// Describes a live non-member with a slow disk, as a suffix for the status message about a too short chain.
    pub(super) fn describe_slow_learner(&self, configuration: &Configuration) -> Option<String> {
        let joins = |disk: DiskId| configuration.member_id(disk).is_none() && self.is_alive(disk);
        let mut slow =
            self.slow_disks.latencies.iter().filter(|(disk, latency)| **latency >= SLOW_LATENCY && joins(**disk));
        let (disk, latency) = slow.next()?;
        Some(format!(
            "; {disk} joins as soon as it can, but is slow: its disk takes {} ms for a write",
            latency.as_millis()
        ))
    }

    /// Describes the slow disk that every write waits for, or that keeps its replica out of the chain.
    pub(super) fn describe_slow_disk(&self, configuration: &Configuration) -> Option<String> {
        let latency = |member: &MemberId| Some((*self.slow_disks.latencies.get(&member.disk)?, member.disk));
        let slowest = configuration.chain.iter().filter_map(latency).max();
        if let Some((latency, disk)) = slowest.filter(|(latency, _)| *latency >= SLOW_LATENCY) {
            let ms = latency.as_millis();
            return Some(format!("{disk} is slow: every write waits for its disk, which takes {ms} ms"));
        }
        let outside = |disk: DiskId| configuration.member_id(disk).is_none() && self.is_alive(disk);
        let waits = |disk: DiskId| outside(disk) && self.is_held_off(configuration, disk);
        let (disk, known) = self.slow_disks.disks.iter().find(|(disk, _)| waits(**disk))?;
        Some(format!(
            "{disk} is slow, and stays out of the chain until its disk has been fast for a while: the last writes took {} ms each",
            known.latency.as_millis()
        ))
    }
}
