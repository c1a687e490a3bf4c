//! Rejoin delays for replicas that were excluded from the chain. Each reconfiguration pauses writes, so a flapping
//! replica gets an exponential backoff (safety rule 9).

use std::collections::{BTreeMap, BTreeSet};

use replicator_types::DiskId;

use crate::{ChainTiming, MemberId};

/// The rejoin delay of one excluded replica.
#[derive(Debug)]
struct Rejoin {
    /// The incarnation that was excluded. A later incarnation gets only the minimum delay, as a crash is no evidence
    /// against the replica's disk or link.
    member: MemberId,
    /// Tick at which the replica was excluded.
    since: u64,
    /// The rejoin delay, in ticks from `since`.
    wait: u64,
    /// Tick at which the replica rejoined. `None` while it is out of the chain.
    joined: Option<u64>,
    /// True if the replica stalled commits or failed to join. False if it was excluded otherwise, such as for a
    /// timeout.
    failed: bool,
}

/// The replicas that were recently excluded from the chain. This state is local to a coordinator, and not persisted.
#[derive(Debug, Default)]
pub(super) struct Rejoins {
    disks: BTreeMap<DiskId, Rejoin>,
    /// Replicas that are being removed but are still voters of the configuration group, each with the ticks since its
    /// removal was last requested.
    pub(super) removed: BTreeMap<DiskId, u64>,
}

impl Rejoins {
    /// True if `member` isn't being removed, and its rejoin delay is over. With `is_urgent`, set when the chain lacks
    /// replicas, the delay applies only after a stall or failed join.
    pub(super) fn may_join(&self, member: MemberId, is_urgent: bool, now: u64, timing: &ChainTiming) -> bool {
        let waited = |rejoin: &Rejoin| {
            let wait = if rejoin.member == member { rejoin.wait } else { timing.backoff_min_ticks };
            is_urgent && !rejoin.failed || rejoin.since + wait <= now
        };
        !self.removed.contains_key(&member.disk) && self.disks.get(&member.disk).is_none_or(waited)
    }

    /// Cancels the rejoin delay of `disk`, and resets its backoff.
    pub(super) fn reset_delay(&mut self, disk: DiskId) {
        self.disks.remove(&disk);
    }

    /// Starts the rejoin delay of `member`. `failed` means that it stalled commits or failed to join.
    ///
    /// The delay doubles only if the previous delay has elapsed: a restarted node replays all past configurations at
    /// once, and must not mistake them for flapping. A first failure gets the minimum delay, regardless of earlier
    /// exclusions for other reasons.
    pub(super) fn record_exclusion(&mut self, member: MemberId, failed: bool, now: u64, timing: &ChainTiming) {
        let counts = |before: &&Rejoin| before.member == member && (before.failed || !failed);
        let wait = match self.disks.get(&member.disk).filter(counts) {
            None => timing.backoff_min_ticks,
            Some(before) if before.since + before.wait > now => before.wait,
            Some(before) => (2 * before.wait).min(timing.backoff_max_ticks),
        };
        self.disks.insert(member.disk, Rejoin { member, since: now, wait, joined: None, failed });
    }

    /// Sets the maximum delay for a replica that has left in order to shut down. A distant node takes a while to stop,
    /// and must not rejoin meanwhile.
    pub(super) fn record_stop(&mut self, disk: DiskId, timing: &ChainTiming) {
        if let Some(rejoin) = self.disks.get_mut(&disk) {
            rejoin.wait = timing.backoff_max_ticks;
        }
    }

    /// Records the replicas that left or joined between the chains `before` and `chain`. `failed` is true if the
    /// reconfiguration was due to stalled commits.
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

    /// Resets the backoff of replicas that have been back in the chain for `backoff_max_ticks`.
    pub(super) fn remove_expired(&mut self, now: u64, timing: &ChainTiming) {
        self.disks.retain(|_, rejoin| rejoin.joined.is_none_or(|joined| now - joined < timing.backoff_max_ticks));
    }

    /// Counts a tick, and cancels removals that haven't been requested again for `ticks_max`. The configuration group
    /// hasn't completed such a removal, and the operator got an error, so the replica may rejoin.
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
