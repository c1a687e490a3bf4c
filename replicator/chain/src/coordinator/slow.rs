//! Slow disks: when a member is left out because writes wait for its disk, and when that disk may join again.
//!
//! Each node measures how long its disk takes to make a write durable, and the coordinator is told all of these
//! latencies about once a second. A disk is slow if it takes long both in itself and compared with the members that
//! would be left. So when all disks are slow, nobody is left out.

use std::{collections::BTreeMap, time::Duration};

use replicator_types::{DiskId, is_planted};

use super::{Coordinator, Distances, Reason};
use crate::{ChainTiming, Configuration, MemberId};

/// The least write latency with which a disk can count as slow. Below half of it, the disk counts as fast again.
pub const SLOW_LATENCY: Duration = replicator_types::SLOW_FLUSH;
/// How many times longer a slow disk takes than the other members' disks. Below half of this ratio it counts as fast
/// again.
const SLOW_RATIO: u32 = 4;
/// How many members must remain in the chain when a slow member is left out.
const COPIES_MIN: usize = 2;

/// A disk that is slow, or was until lately.
#[derive(Debug)]
struct SlowDisk {
    latency: Duration,
    /// Tick since which the disk has been slow without a break. None if it isn't slow at the moment.
    slow_since: Option<u64>,
    /// Tick since which the disk has been fast without a break.
    fast_since: Option<u64>,
    /// Whether the disk was slow for long enough to be left out, and in more than a single flush.
    has_lasted: bool,
    /// Tick before which no further attempt is made to leave out this disk.
    next_try: u64,
    /// How many ticks to wait after the next attempt to leave out this disk. Doubles each time.
    wait: u64,
}

/// All disks that are slow or were until lately. A disk is dropped from here when it is fast: after lasting slowness
/// for as long as a member must be slow to be left out, and otherwise at once.
#[derive(Debug, Default)]
pub(super) struct SlowDisks {
    /// The write latency of each disk, as last reported.
    latencies: BTreeMap<DiskId, Duration>,
    disks: BTreeMap<DiskId, SlowDisk>,
}

impl SlowDisks {
    /// Takes the newly reported write latencies. A disk without a latency counts as fast: its node is silent, or runs a
    /// program that doesn't measure it.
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
                    wait: timing.patience_min_ticks,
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

    /// Whether the disk has been slow for long enough to be left out of the chain.
    fn is_too_slow(&self, disk: DiskId, now: u64, timing: &ChainTiming) -> bool {
        let since = self.disks.get(&disk).and_then(|known| known.slow_since);
        since.is_some_and(|since| now - since >= timing.slow_ticks)
    }

    fn may_try(&self, disk: DiskId, now: u64) -> bool {
        self.disks.get(&disk).is_some_and(|known| known.next_try <= now)
    }

    /// Records an attempt to leave out this disk. If the disk is still a member afterwards, the next attempt waits
    /// twice as long.
    pub(super) fn record_attempt(&mut self, disk: DiskId, now: u64, timing: &ChainTiming) {
        if let Some(known) = self.disks.get_mut(&disk) {
            known.next_try = now + known.wait;
            known.wait = (2 * known.wait).min(timing.patience_max_ticks);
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

    /// How many members must remain in the chain when a slow one is left out.
    pub(super) fn copies_min(&self) -> usize {
        COPIES_MIN.max(self.record.least_chain as usize)
    }

    /// Whether `disk`, which isn't in the chain, has to stay out until it has been fast for long enough. The candidate
    /// of a transfer only has to be fast now.
    pub(super) fn is_held_off(&self, configuration: &Configuration, disk: DiskId) -> bool {
        let must_wait = |known: &SlowDisk| known.fast_since.is_none() || self.candidate() != Some(disk);
        (!self.is_short(configuration) || is_planted("slow-disk-kept-out"))
            && self.slow_disks.disks.get(&disk).is_some_and(must_wait)
    }

    /// Whether enough of `disks` remain for a chain if the slow ones are left out.
    pub(super) fn can_spare_slow(&self, disks: impl Iterator<Item = DiskId>) -> bool {
        let stays = |disk: &DiskId| !self.is_too_slow(*disk) && !self.is_unwanted(*disk);
        let rest: Vec<DiskId> = disks.filter(stays).collect();
        rest.len() >= self.copies_min() && self.bad_links.has_good_order(&rest)
    }

    /// Finds a member whose slow disk has delayed all writes for long, if the chain can do without it.
    pub(super) fn find_slow_member(&self, configuration: &Configuration) -> Option<Reason> {
        let present = configuration.chain.iter().map(|member| member.disk).filter(|disk| self.is_alive(*disk));
        let slow = |disk: &DiskId| self.is_too_slow(*disk) && self.slow_disks.may_try(*disk, self.now);
        let slow = present.clone().find(slow)?;
        self.can_spare_slow(present).then_some(Reason::Slow(slow))
    }

    /// Describes the slow disk of a replica that is about to join a short chain, for the end of a sentence.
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
