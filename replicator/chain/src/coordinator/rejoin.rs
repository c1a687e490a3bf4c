//! When a member that was left out may join again. Each change of the chain interrupts writes, so a node that comes and
//! goes waits longer each time (safety rule 9).

use std::collections::{BTreeMap, BTreeSet};

use replicator_types::DiskId;

use crate::{ChainTiming, MemberId};

/// When a disk that was left out of the chain may join again.
#[derive(Debug)]
struct Rejoin {
    /// The disk and its incarnation when it was left out. A later incarnation has only the shortest wait: the death of
    /// a process says nothing about the disk or its link.
    member: MemberId,
    /// Tick at which the disk was left out.
    since: u64,
    /// How long the disk must stay out, in ticks.
    wait: u64,
    /// Tick at which the disk joined the chain again.
    joined: Option<u64>,
    /// Whether the disk hung, or failed to join. Otherwise it was silent, or slower than the others.
    failed: bool,
}

/// The disks that were left out of the chain lately. Each coordinator keeps this list in memory, so it knows only what
/// has happened since its process began.
#[derive(Debug, Default)]
pub(super) struct Rejoins {
    disks: BTreeMap<DiskId, Rejoin>,
    /// Disks that an operator has removed, until they are no longer voters of the configuration group. Each has the
    /// number of ticks since its removal was last requested.
    pub(super) removed: BTreeMap<DiskId, u64>,
}

impl Rejoins {
    /// Whether the replica may join now. If `is_urgent`, as the chain is short, it waits only after a failure.
    pub(super) fn may_join(&self, member: MemberId, is_urgent: bool, now: u64, timing: &ChainTiming) -> bool {
        let waited = |rejoin: &Rejoin| {
            let wait = if rejoin.member == member { rejoin.wait } else { timing.patience_min_ticks };
            is_urgent && !rejoin.failed || rejoin.since + wait <= now
        };
        !self.removed.contains_key(&member.disk) && self.disks.get(&member.disk).is_none_or(waited)
    }

    /// Ends the wait of `disk`, and forgets how often it was left out.
    pub(super) fn forgive(&mut self, disk: DiskId) {
        self.disks.remove(&disk);
    }

    /// Records that a member was left out of the chain, or `failed`: its disk hung, or it couldn't join. The wait
    /// doubles only if the last one was over. A node that has just started replays all decisions of the configuration
    /// group at once, and must not take them for a member that comes and goes. The first failure has the shortest wait,
    /// however often the member was left out for being slow.
    pub(super) fn record_exclusion(&mut self, member: MemberId, failed: bool, now: u64, timing: &ChainTiming) {
        let counts = |before: &&Rejoin| before.member == member && (before.failed || !failed);
        let wait = match self.disks.get(&member.disk).filter(counts) {
            None => timing.patience_min_ticks,
            Some(before) if before.since + before.wait > now => before.wait,
            Some(before) => (2 * before.wait).min(timing.patience_max_ticks),
        };
        self.disks.insert(member.disk, Rejoin { member, since: now, wait, joined: None, failed });
    }

    /// Records that a disk has left because its process is ending. That takes a while if the node is far away, and the
    /// process mustn't join again meanwhile.
    pub(super) fn record_stop(&mut self, disk: DiskId, timing: &ChainTiming) {
        if let Some(rejoin) = self.disks.get_mut(&disk) {
            rejoin.wait = timing.patience_max_ticks;
        }
    }

    /// Records who has left the chain and who has joined it. `failed` says that those who have left were hanging.
    pub(super) fn on_new_epoch(
        &mut self,
        before: &[MemberId],
        chain: &[MemberId],
        failed: bool,
        now: u64,
        timing: &ChainTiming,
    ) {
        for member in before {
            if !chain.iter().any(|other| other.disk == member.disk) {
                self.record_exclusion(*member, failed, now, timing);
            }
        }
        for member in chain {
            if let Some(rejoin) = self.disks.get_mut(&member.disk) {
                rejoin.joined.get_or_insert(now);
            }
        }
    }

    pub(super) fn remove_expired(&mut self, now: u64, timing: &ChainTiming) {
        self.disks.retain(|_, rejoin| rejoin.joined.is_none_or(|joined| now - joined < timing.patience_max_ticks));
    }

    /// Counts a tick, and gives up the removals that nobody has repeated for `ticks_max`. The configuration group
    /// hasn't completed them, the operator has got an error, and the chain needs its replica back.
    pub(super) fn age_removals(&mut self, ticks_max: u64) {
        self.removed.values_mut().for_each(|ticks| *ticks += 1);
        self.removed.retain(|_, ticks| *ticks <= ticks_max);
    }

    pub(super) fn retain_voters(&mut self, voters: &BTreeSet<DiskId>) {
        self.removed.retain(|disk, _| voters.contains(disk));
        self.disks.retain(|disk, rejoin| voters.contains(disk) || rejoin.joined.is_some());
    }
}

#[cfg(test)]
mod tests {
    use replicator_types::Incarnation;

    use super::*;

    #[test]
    fn each_exclusion_doubles_the_rejoin_delay_until_a_long_stay_resets_it() {
        let (disk, timing) = (DiskId(1), ChainTiming::default());
        let member = MemberId { disk, incarnation: Incarnation(1) };
        let mut rejoins = Rejoins::default();
        assert!(rejoins.may_join(member, false, 0, &timing), "never left out");
        let mut now = 0;
        for wait in [20, 40, 80, 160, 320, 640, 1_200, 1_200] {
            rejoins.on_new_epoch(&[member], &[], false, now, &timing);
            assert!(!rejoins.may_join(member, false, now + wait - 1, &timing), "too early after {wait}");
            assert!(rejoins.may_join(member, false, now + wait, &timing), "too late after {wait}");
            let restarted = MemberId { incarnation: Incarnation(2), ..member };
            assert!(
                rejoins.may_join(restarted, false, now + 20, &timing),
                "a later incarnation waits for an earlier one"
            );
            now += wait;
            rejoins.on_new_epoch(&[], &[member], false, now, &timing);
        }
        rejoins.remove_expired(now + 1_200, &timing);
        rejoins.on_new_epoch(&[member], &[], false, now + 1_200, &timing);
        assert!(
            rejoins.may_join(member, false, now + 1_220, &timing),
            "so long in the chain, and it still pays for earlier times"
        );
    }

    #[test]
    fn only_a_failure_delays_a_replica_that_a_short_chain_needs() {
        let timing = ChainTiming::default();
        let member = MemberId { disk: DiskId(1), incarnation: Incarnation(1) };
        let mut rejoins = Rejoins::default();
        for now in [0, 100, 200, 300] {
            rejoins.record_exclusion(member, false, now, &timing);
        }
        assert!(rejoins.may_join(member, true, 300, &timing) && !rejoins.may_join(member, false, 400, &timing));
        for (now, wait) in [(300, 20), (320, 40), (360, 80)] {
            rejoins.record_exclusion(member, true, now, &timing);
            assert!(!rejoins.may_join(member, true, now + wait - 1, &timing), "too early after {wait}");
            assert!(rejoins.may_join(member, true, now + wait, &timing), "too late after {wait}");
        }
    }

    #[test]
    fn exclusions_before_a_restart_cost_at_most_one_rejoin_delay() {
        let timing = ChainTiming::default();
        let member = MemberId { disk: DiskId(1), incarnation: Incarnation(1) };
        let mut rejoins = Rejoins::default();
        for _ in 0..10 {
            rejoins.on_new_epoch(&[member], &[], false, 5, &timing);
            rejoins.on_new_epoch(&[], &[member], false, 5, &timing);
        }
        rejoins.on_new_epoch(&[member], &[], false, 5, &timing);
        assert!(rejoins.may_join(member, false, 25, &timing));
    }

    #[test]
    fn removed_disk_can_not_rejoin_while_it_is_a_voter() {
        let (disk, timing) = (DiskId(1), ChainTiming::default());
        let member = MemberId { disk, incarnation: Incarnation(1) };
        let mut rejoins = Rejoins::default();
        rejoins.removed.insert(disk, 0);
        rejoins.retain_voters(&BTreeSet::from([disk]));
        assert!(!rejoins.may_join(member, false, 9_999, &timing));
        rejoins.retain_voters(&BTreeSet::new());
        assert!(rejoins.may_join(member, false, 9_999, &timing));
    }
}
