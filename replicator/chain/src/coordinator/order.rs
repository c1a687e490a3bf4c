//! Orders the next chain so that it avoids *bad* links: links between live replicas that recently failed.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use replicator_types::DiskId;

use crate::{ChainTiming, MemberId};

/// Step limit of the backtracking search for an order without bad links. Reaching it counts as finding no order.
const ORDERS_MAX: usize = 10_000;
/// How long after a link fails the nodes may still report successful probes on it.
const PROBE_LAG: Duration = Duration::from_millis(3_500);

/// A link between two replicas that was reported as stuck, or whose probes failed. All times are in ticks.
#[derive(Clone, Debug)]
struct BadLink {
    /// Tick at which the last report expires.
    until: u64,
    /// Tick until which the link stays bad without reports, while both of its ends are in the chain.
    kept_until: u64,
    /// Earliest tick for another reconfiguration attempt because of this link.
    next_try: u64,
    /// Backoff after the next attempt to avoid this link. Doubles with each attempt.
    wait: u64,
    /// Tick from which successful probes prove that the link has recovered. Earlier results may predate the failure.
    probes_count_from: u64,
}

/// The links that recently failed although both ends were alive. A link has no direction.
#[derive(Clone, Debug, Default)]
pub(super) struct BadLinks {
    pairs: BTreeMap<(DiskId, DiskId), BadLink>,
}

fn pair(a: DiskId, b: DiskId) -> (DiskId, DiskId) {
    (a.min(b), a.max(b))
}

impl BadLinks {
    pub(super) fn report_bad_link(&mut self, from: DiskId, to: DiskId, now: u64, timing: &ChainTiming) {
        let until = now + timing.cold_ticks;
        let probes_count_from = now + timing.ticks(PROBE_LAG).min(timing.cold_ticks);
        let new = BadLink { until, kept_until: now, next_try: now, wait: timing.backoff_min_ticks, probes_count_from };
        let bad = self.pairs.entry(pair(from, to)).or_insert(new);
        bad.until = bad.until.max(until);
    }

    pub(super) fn report_failed_probe(&mut self, from: DiskId, to: DiskId, now: u64, timing: &ChainTiming) {
        self.report_bad_link(from, to, now, timing);
        self.pairs.entry(pair(from, to)).and_modify(|bad| bad.probes_count_from = now);
    }

    pub(super) fn is_bad_link(&self, a: DiskId, b: DiskId) -> bool {
        self.pairs.contains_key(&pair(a, b))
    }

    /// True if the link between `a` and `b` is bad, and its backoff allows another reconfiguration attempt.
    pub(super) fn may_try(&self, a: DiskId, b: DiskId, now: u64) -> bool {
        self.pairs.get(&pair(a, b)).is_some_and(|bad| bad.next_try <= now)
    }

    /// On the first attempt for the link between `a` and `b`, keeps all bad links between members until tick `until`.
    ///
    /// Only neighbours report their link, so the chain could otherwise alternate between two stuck orders. Repeated
    /// attempts extend nothing, or an unavoidable bad link would keep recovered links marked forever.
    pub(super) fn keep_for_first_attempt(&mut self, a: DiskId, b: DiskId, until: u64, timing: &ChainTiming) {
        if self.pairs.get(&pair(a, b)).is_some_and(|bad| bad.wait == timing.backoff_min_ticks) {
            for bad in self.pairs.values_mut() {
                bad.kept_until = bad.kept_until.max(until);
            }
        }
    }

    /// Records a reconfiguration attempt because of the link between `a` and `b`, and doubles that link's backoff.
    pub(super) fn record_attempt(&mut self, a: DiskId, b: DiskId, now: u64, timing: &ChainTiming) {
        if let Some(bad) = self.pairs.get_mut(&pair(a, b)) {
            bad.next_try = now + bad.wait;
            bad.wait = (2 * bad.wait).min(timing.backoff_max_ticks);
        }
    }

    /// Forgets the links whose reports have expired, unless their probes still fail (`is_cut`). `kept_until` applies
    /// only to links within `chain`, so that a learner's stale bad link doesn't keep out a needed replica.
    pub(super) fn remove_expired(&mut self, now: u64, chain: &[MemberId], is_cut: impl Fn(DiskId, DiskId) -> bool) {
        let is_member = |disk| chain.iter().any(|member| member.disk == disk);
        self.pairs.retain(|&(a, b), bad| {
            now < bad.until || is_cut(a, b) || now < bad.kept_until && is_member(a) && is_member(b)
        });
    }

    /// Forgets the links whose probes succeed (`works`), unless those results may predate the failure.
    pub(super) fn remove_recovered(&mut self, now: u64, works: impl Fn(DiskId, DiskId) -> bool) {
        self.pairs.retain(|&(a, b), bad| now < bad.probes_count_from || !works(a, b));
    }

    pub(super) fn retain_disks(&mut self, disks: &BTreeSet<DiskId>) {
        self.pairs.retain(|(a, b), _| disks.contains(a) && disks.contains(b));
    }

    /// True if `disks` can be ordered so that no two neighbours share a bad link.
    pub(super) fn has_good_order(&self, disks: &[DiskId]) -> bool {
        self.pairs.is_empty() || self.find_good_order(disks).is_some()
    }

    /// Counts the replicas in `disks`. Exactly two replicas with a bad link count as one, as they can't form a chain.
    pub(super) fn usable_copies(&self, disks: impl Iterator<Item = DiskId>) -> usize {
        match &disks.collect::<Vec<_>>()[..] {
            [a, b] if self.is_bad_link(*a, *b) => 1,
            disks => disks.len(),
        }
    }

    /// Returns the order closest to `disks` that avoids bad links, preferring `head` as the first replica. While there
    /// is no such order and more than two replicas remain, drops the replica with the most bad links (on a tie, the
    /// last). A result of two replicas may still have a bad link.
    pub(super) fn choose_order(&self, disks: &[DiskId], head: Option<DiskId>) -> Vec<DiskId> {
        let mut disks = disks.to_vec();
        if let Some(place) = disks.iter().position(|disk| Some(*disk) == head) {
            disks[..=place].rotate_right(1);
        }
        while !self.pairs.is_empty() && disks.len() > 2 {
            if let Some(order) = self.find_good_order(&disks) {
                return order;
            }
            let bad = |disk: DiskId| disks.iter().filter(|other| self.is_bad_link(disk, **other)).count();
            let worst = (0..disks.len()).max_by_key(|&i| (bad(disks[i]), i)).expect("more than two stand");
            disks.remove(worst);
        }
        disks
    }

    /// Finds an order without bad links that shares the longest possible prefix with `disks`.
    fn find_good_order(&self, disks: &[DiskId]) -> Option<Vec<DiskId>> {
        let (mut order, mut rest, mut tries_left) = (Vec::with_capacity(disks.len()), disks.to_vec(), ORDERS_MAX);
        self.extend_order(&mut order, &mut rest, &mut tries_left).then_some(order)
    }

    /// Backtracking search: moves all of `rest` to `order` without using a bad link. Returns false if that fails.
    fn extend_order(&self, order: &mut Vec<DiskId>, rest: &mut Vec<DiskId>, tries_left: &mut usize) -> bool {
        for i in 0..rest.len() {
            let next = rest[i];
            if *tries_left == 0 || order.last().is_some_and(|last| self.is_bad_link(*last, next)) {
                continue;
            }
            *tries_left -= 1;
            order.push(rest.remove(i));
            if self.extend_order(order, rest, tries_left) {
                return true;
            }
            order.pop();
            rest.insert(i, next);
        }
        rest.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn disks(ids: &[u64]) -> Vec<DiskId> {
        ids.iter().copied().map(DiskId).collect()
    }

    fn bad(pairs: &[(u64, u64)]) -> BadLinks {
        let mut links = BadLinks::default();
        for &(a, b) in pairs {
            links.report_bad_link(DiskId(a), DiskId(b), 0, &ChainTiming::default());
        }
        links
    }

    #[test]
    fn without_bad_links_only_the_requested_primary_moves() {
        assert_eq!(bad(&[]).choose_order(&disks(&[3, 1, 2]), None), disks(&[3, 1, 2]));
        assert_eq!(bad(&[]).choose_order(&disks(&[3, 1, 2]), Some(DiskId(2))), disks(&[2, 3, 1]));
    }

    #[test]
    fn bad_link_reorders_the_chain_and_keeps_the_primary_if_possible() {
        assert_eq!(bad(&[(1, 2)]).choose_order(&disks(&[1, 2, 3]), None), disks(&[1, 3, 2]));
        assert_eq!(bad(&[(3, 2)]).choose_order(&disks(&[1, 2, 3]), None), disks(&[2, 1, 3]));
        assert_eq!(bad(&[(1, 3)]).choose_order(&disks(&[1, 2, 3]), Some(DiskId(3))), disks(&[3, 2, 1]));
        assert_eq!(bad(&[(1, 3)]).choose_order(&disks(&[1, 2, 3]), Some(DiskId(2))), disks(&[1, 2, 3]));
    }

    #[test]
    fn disk_without_good_links_is_excluded_unless_only_two_are_left() {
        assert_eq!(bad(&[(1, 2), (2, 3)]).choose_order(&disks(&[1, 2, 3]), None), disks(&[1, 3]));
        assert_eq!(bad(&[(1, 2)]).choose_order(&disks(&[1, 2]), None), disks(&[1, 2]));
        assert!(!bad(&[(1, 2)]).has_good_order(&disks(&[1, 2])));
    }

    #[test]
    fn unavoidable_bad_link_is_retried_with_backoff_and_later_forgotten() {
        let (timing, mut links) = (ChainTiming::default(), bad(&[(1, 2)]));
        assert!(links.may_try(DiskId(2), DiskId(1), 0));
        links.record_attempt(DiskId(1), DiskId(2), 0, &timing);
        assert!(!links.may_try(DiskId(1), DiskId(2), 19) && links.may_try(DiskId(1), DiskId(2), 20));
        links.record_attempt(DiskId(1), DiskId(2), 20, &timing);
        assert!(!links.may_try(DiskId(1), DiskId(2), 59) && links.may_try(DiskId(1), DiskId(2), 60));
        links.remove_expired(100, &[], |_, _| false);
        assert!(!links.is_bad_link(DiskId(1), DiskId(2)));
    }

    #[test]
    fn repaired_link_is_kept_between_members_but_keeps_no_learner_out() {
        let mut links = bad(&[(1, 2), (1, 3)]);
        links.keep_for_first_attempt(DiskId(1), DiskId(3), 1_000, &ChainTiming::default());
        let chain = [1, 3].map(|disk| MemberId { disk: DiskId(disk), incarnation: replicator_types::Incarnation(1) });
        links.remove_expired(100, &chain, |_, _| false);
        assert!(links.is_bad_link(DiskId(1), DiskId(3)) && !links.is_bad_link(DiskId(1), DiskId(2)));
    }

    #[test]
    fn search_for_an_impossible_order_ends() {
        let mut pairs = Vec::new();
        for other in 2..=14 {
            pairs.push((1, other)); // Disk 1 has only bad links, so the search for an order of all 14 disks finds none.
        }
        let order = bad(&pairs).choose_order(&disks(&(1..=14).collect::<Vec<_>>()), None);
        assert_eq!(order, disks(&(2..=14).collect::<Vec<_>>()));
    }
}
