//! Tests with silent members, and of the next chain without them.

use super::*;

#[test]
fn healthy_chain_is_not_reconfigured() {
    let mut harness = Harness::new(&[1, 2, 3]);
    harness.ticks(500);
    assert_eq!(harness.epoch(), 1);
    assert_eq!(harness.coordinator.status().trouble, None);
}

#[test]
fn silent_member_is_excluded_after_the_suspect_timeout() {
    for (dead, chain) in [(1, ["2.1", "3.1"]), (2, ["1.1", "3.1"]), (3, ["1.1", "2.1"])] {
        let mut harness = Harness::new(&[1, 2, 3]);
        harness.replica(dead).is_alive = false;
        assert_eq!(harness.ticks_to(2, 50), 5, "killing {dead}, whose last beat was a tick ago");
        assert_eq!(harness.chain(), chain);
    }
}

#[test]
fn chain_of_one_forms_only_after_the_longer_timeout() {
    let mut harness = Harness::new(&[1, 2, 3]);
    harness.replica(1).is_alive = false;
    harness.replica(2).is_alive = false;
    assert_eq!(harness.ticks_to(2, 50), 11);
    assert_eq!(harness.chain(), ["3.1"]);
}

#[test]
fn member_that_beats_but_answers_no_seal_is_excluded_after_a_timeout() {
    let mut harness = Harness::new(&[1, 2, 3]);
    harness.replica(1).is_alive = false;
    harness.replica(2).answers = false;
    assert_eq!(harness.ticks_to(2, 50), 5 + 12, "3 would be alone, so 2 is waited for until the longer bound");
    let mut harness = Harness::new(&[1, 2, 3, 4]);
    harness.replica(1).is_alive = false;
    harness.replica(2).answers = false;
    assert_eq!(harness.ticks_to(2, 50), 5 + 4);
    assert_eq!(harness.chain(), ["3.1", "4.1"]);
}

#[test]
fn target_is_the_greatest_position_not_the_longest_log() {
    let mut harness = Harness::new(&[1, 2, 3]);
    harness.replica(1).is_alive = false;
    harness.replica(2).last = Some(Position::new(1, 90));
    harness.replica(3).last = Some(Position::new(2, 5));
    harness.ticks_to(2, 50);
    assert_eq!(harness.record.configuration.unwrap().start, Some(Position::new(2, 5)));
}

#[test]
fn cold_start_waits_for_all_eligible_disks() {
    let mut harness = Harness::new(&[1, 2, 3]);
    harness.step(CoordinatorEvent::Leading(false));
    harness.replicas.values_mut().for_each(|replica| replica.is_alive = false);
    harness.step(CoordinatorEvent::Leading(true));
    harness.restart(2);
    harness.ticks(30);
    harness.restart(3);
    harness.ticks(20);
    assert_eq!(harness.epoch(), 1);
    let trouble = harness.coordinator.status().trouble.unwrap();
    assert!(trouble.contains("all members have stopped") && trouble.contains("0000000000000001"), "{trouble}");
    harness.restart(1);
    harness.beat(1);
    assert_eq!((harness.epoch(), harness.chain()), (2, vec!["1.2".into(), "2.2".into(), "3.2".into()]));
}

#[test]
fn cold_start_continues_without_missing_disks_after_a_timeout() {
    let mut harness = Harness::new(&[1, 2, 3]);
    harness.replicas.values_mut().for_each(|replica| replica.is_alive = false);
    harness.ticks(50);
    assert_eq!(harness.coordinator.status().phase, CoordinatorPhase::Watching);
    harness.restart(3);
    harness.restart(2);
    let ticks = harness.ticks_to(2, 200);
    assert!((40..=60).contains(&ticks), "{ticks} ticks after 50 of silence, with a bound of 100");
    assert_eq!(harness.chain(), ["2.2", "3.2"]);
}

#[test]
fn cold_start_waits_longer_for_a_slow_member_but_not_for_a_slow_witness() {
    for (slow, epoch) in [(2, 1), (9, 2)] {
        let mut harness = Harness::new(&[1, 2, 3]);
        harness.replicas.values_mut().for_each(|replica| replica.is_alive = false);
        harness.ticks(50);
        harness.restart(3);
        harness.restart(2);
        let flush = std::time::Duration::from_secs(5);
        let measurements = crate::Measurements { flush, ..crate::Measurements::default() };
        harness.step(CoordinatorEvent::Measured { by: DiskId(slow), measurements });
        harness.ticks(60);
        assert_eq!(harness.epoch(), epoch, "disk {slow} is slow");
    }
}

#[test]
fn no_chain_forms_without_a_disk_of_the_last_epoch() {
    let mut harness = Harness::new(&[1, 2]);
    harness.add(3); // A learner that has everything, as far as it knows.
    harness.replicas.get_mut(&3).unwrap().commit = None;
    harness.coordinator.timing.join_lag_max = 0;
    harness.replica(1).is_alive = false;
    harness.replica(2).is_alive = false;
    harness.ticks(500);
    assert_eq!(harness.epoch(), 1);
    let trouble = harness.coordinator.status().trouble.unwrap();
    assert!(trouble.contains("start one of 0000000000000001, 0000000000000002"), "{trouble}");
}

#[test]
fn member_whose_log_ends_before_the_epoch_is_excluded() {
    let mut harness = Harness::new(&[1, 2, 3]);
    harness.replica(3).is_alive = false;
    harness.ticks_to(2, 50);
    harness.restart(1);
    harness.replica(1).last = Some(Position::new(1, 3));
    harness.ticks(30);
    let expected = CoordinatorEffect::Regressed {
        disk: DiskId(1),
        last: Some(Position::new(1, 3)),
        start: Some(Position::new(1, 4)),
    };
    assert_eq!(harness.done, [expected], "once");
    assert_eq!(harness.chain(), ["2.1"]);
    harness.replica(2).is_alive = false;
    harness.ticks(200);
    assert_eq!(harness.epoch(), 3, "a regressed disk went on alone");
}
