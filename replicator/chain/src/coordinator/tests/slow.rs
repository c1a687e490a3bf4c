//! Tests with members whose disks are slow.

use std::time::Duration;

use super::*;

impl Harness {
    /// Lets time pass. `latencies_ms` has the write latencies of some disks; all others take 1 ms.
    fn ticks_with(&mut self, ticks: u64, latencies_ms: &[(u64, u64)]) {
        for _ in 0..ticks {
            let latency = |disk: &u64| latencies_ms.iter().find(|(slow, _)| slow == disk).map_or(1, |(_, ms)| *ms);
            let latencies = self.replicas.keys().map(|disk| (DiskId(*disk), Duration::from_millis(latency(disk))));
            let latencies = latencies.collect();
            self.step(CoordinatorEvent::DiskLatencies(latencies));
            self.ticks(1);
        }
    }
}

#[test]
fn slow_member_leaves_the_chain_and_returns_when_its_disk_is_fast() {
    for (slow, chain) in [(1, ["2.1", "3.1"]), (2, ["1.1", "3.1"]), (3, ["1.1", "2.1"])] {
        let mut harness = Harness::new(&[1, 2, 3]);
        harness.ticks_with(199, &[(slow, 250)]);
        assert_eq!(harness.epoch(), 1, "a disk that is slow for some seconds is put up with");
        harness.ticks_with(3, &[(slow, 250)]);
        assert_eq!((harness.epoch(), harness.chain()), (2, chain.map(String::from).to_vec()));
        let advice = harness.coordinator.advice().concat();
        assert!(advice.contains("is slow") && advice.contains("250 ms"), "{advice}");
        harness.ticks_with(2_000, &[(slow, 250)]);
        harness.ticks_with(2_000, &[(slow, 60)]);
        assert_eq!(harness.epoch(), 2, "a disk that is still slow, or not fast yet, was let in");
        harness.ticks_with(203, &[]);
        assert_eq!((harness.epoch(), harness.chain().len()), (3, 3));
        assert_eq!(harness.coordinator.advice().concat(), "");
    }
}

#[test]
fn transfer_to_a_slow_replica_succeeds_as_soon_as_its_disk_is_fast() {
    let (mut harness, request) = (Harness::new(&[1, 2, 3]), ChangeRequest::Primary(DiskId(3)));
    harness.ticks_with(300, &[(3, 250)]);
    harness.step(CoordinatorEvent::ChangeRequested(request));
    harness.ticks_with(100, &[(3, 250)]);
    let done = &std::mem::take(&mut harness.done)[..];
    assert!(matches!(done, [CoordinatorEffect::ChangeRefused(_, why)] if why.contains("is slow")), "{done:?}");
    assert_eq!(harness.epoch(), 2);
    harness.step(CoordinatorEvent::ChangeRequested(request));
    harness.ticks_with(2, &[]);
    assert_eq!(harness.done, [CoordinatorEffect::ChangeDone(request)]);
}

#[test]
fn slow_replica_returns_at_once_when_the_chain_needs_it() {
    let slow = &[(3, 250)];
    for least_chain in [1, 2] {
        let mut harness = Harness::new(&[1, 2, 3]);
        harness.record.least_chain = least_chain;
        harness.step(CoordinatorEvent::Recorded(harness.record.clone()));
        harness.ticks_with(300, slow);
        assert_eq!(harness.chain(), ["1.1", "2.1"]);
        harness.replica(2).is_alive = false;
        harness.ticks_with(6, slow);
        assert_eq!(harness.chain(), ["1.1", "3.1"], "it waited, or was left out");
        harness.ticks_with(2_000, slow);
        assert_eq!((harness.epoch(), harness.chain().len()), (3, 2), "the slow replica left a chain that needs it");
        let advice = harness.coordinator.advice().concat();
        assert!(advice.contains("0000000000000003 is slow"), "{advice}");
        harness.restart(2);
        harness.ticks_with(50, slow);
        assert_eq!(harness.chain().len(), 3);
        harness.ticks_with(200, slow);
        assert_eq!(harness.chain(), ["1.1", "2.2"], "two fast replicas are enough");
    }
}

/// Returns the chain 1 → 2, which needs two members, and has left out 3 for its slow disk.
fn shortest_chain_beside(slow: &[(u64, u64)]) -> Harness {
    let mut harness = Harness::new(&[1, 2, 3]);
    harness.record.least_chain = 2;
    harness.step(CoordinatorEvent::Recorded(harness.record.clone()));
    harness.ticks_with(300, slow);
    assert_eq!(harness.chain(), ["1.1", "2.1"]);
    harness
}

#[test]
fn slow_replica_replaces_a_member_whose_disk_hangs() {
    let slow = &[(3, 250)];
    let mut harness = shortest_chain_beside(slow);
    harness.replica(1).last = Some(Position::new(2, 9));
    harness.replica(2).answers = false;
    harness.ticks_with(110, slow);
    assert_eq!(harness.chain(), ["1.1", "3.1"]);
}

#[test]
fn slow_replica_replaces_a_member_that_no_other_one_reaches() {
    let slow = &[(3, 250)];
    let mut harness = shortest_chain_beside(slow);
    let Coordinator { bad_links, now, timing, .. } = &mut harness.coordinator;
    bad_links.report_bad_link(DiskId(3), DiskId(2), *now, timing);
    harness.break_link(1, 2);
    harness.ticks_with(10, slow);
    assert_eq!(harness.chain(), ["1.1", "3.1"]);
}

#[test]
fn occasionally_slow_disk_stays_in_the_chain() {
    let mut harness = Harness::new(&[1, 2, 3]);
    for _ in 0..20 {
        harness.ticks_with(150, &[(2, 900)]);
        harness.ticks_with(1, &[]);
    }
    assert_eq!(harness.epoch(), 1);
}

#[test]
fn slow_member_stays_if_only_one_copy_would_be_left() {
    let mut pair = Harness::new(&[1, 2]);
    pair.ticks_with(2_000, &[(2, 900)]);
    assert_eq!((pair.epoch(), pair.chain().len()), (1, 2));

    let mut two_slow = Harness::new(&[1, 2, 3]);
    two_slow.ticks_with(2_000, &[(2, 900), (3, 800)]);
    assert_eq!(two_slow.epoch(), 1, "without one of them the other would still be waited for");

    let mut four = Harness::new(&[1, 2, 3, 4]);
    four.ticks_with(300, &[(2, 900), (3, 800)]);
    assert_eq!(four.chain(), ["1.1", "4.1"]);
    four.replica(4).is_alive = false;
    four.ticks_with(50, &[(2, 900), (3, 800)]);
    assert_eq!(four.chain().len(), 3, "a slow copy is better than none, and the second one holds up nothing more");
}

#[test]
fn slow_member_stays_if_the_chain_would_be_too_short() {
    let mut harness = Harness::new(&[1, 2, 3]);
    harness.record.least_chain = 3;
    harness.step(CoordinatorEvent::Recorded(harness.record.clone()));
    harness.ticks_with(2_000, &[(2, 900)]);
    assert_eq!(harness.epoch(), 1);
}

#[test]
fn members_without_latency_reports_are_not_compared() {
    let mut harness = Harness::new(&[1, 2, 3]);
    harness.step(CoordinatorEvent::DiskLatencies(BTreeMap::from([(DiskId(2), Duration::from_secs(1))])));
    harness.ticks(2_000);
    assert_eq!(harness.epoch(), 1);
}

#[test]
fn failover_waits_for_a_survivor_if_all_disks_are_slow() {
    let mut harness = Harness::new(&[1, 2, 3]);
    for by in [2, 3].map(DiskId) {
        let measurements = crate::Measurements { flush: Duration::from_millis(800), ..Default::default() };
        harness.step(CoordinatorEvent::Measured { by, measurements });
    }
    harness.replica(1).is_alive = false;
    harness.replica(2).answers = false;
    harness.ticks(80);
    assert_eq!(harness.epoch(), 1);
    harness.replica(2).answers = true;
    harness.ticks(1);
    assert_eq!(harness.chain(), ["2.1", "3.1"]);
}
