//! Tests of the coordinator with stuck links, hanging disks and rival coordinators.

use super::*;

#[test]
fn members_with_a_stuck_link_are_no_longer_neighbours() {
    let mut harness = Harness::new(&[1, 2, 3]);
    harness.break_link(1, 2);
    harness.ticks(1);
    assert_eq!(harness.chain(), ["1.1", "3.1", "2.1"]);
    harness.ticks(100);
    assert_eq!(harness.epoch(), 2);
}

fn report_probes(harness: &mut Harness, by: u64, answered: &[u64]) {
    let round_trips = answered.iter().map(|to| (DiskId(*to), std::time::Duration::ZERO)).collect();
    let measurements = crate::Measurements { round_trips, ..crate::Measurements::default() };
    harness.step(CoordinatorEvent::Measured { by: DiskId(by), measurements });
}

#[test]
fn learner_is_not_put_between_two_members_if_it_reaches_only_one() {
    let mut harness = Harness::new(&[1, 2]);
    harness.record.least_chain = 2;
    harness.step(CoordinatorEvent::Recorded(harness.record.clone()));
    report_probes(&mut harness, 1, &[9]);
    harness.break_link(1, 2);
    harness.grants = false;
    harness.add(3);
    harness.ticks(2);
    harness.grants = true;
    harness.ticks_to(2, 5);
    assert_eq!(harness.chain(), ["2.1", "3.1"]);
}

#[test]
fn learner_that_needs_an_image_holds_no_attempt_up() {
    let mut harness = Harness::new(&[1]);
    harness.isolated = Some(DiskId(1));
    harness.replica(1).last = Some(Position::new(1, 9));
    harness.add(2);
    harness.ticks(1);
    assert_eq!((harness.epoch(), harness.coordinator.status().phase), (1, CoordinatorPhase::Equalising));
    for (attempt, epoch) in [(0, 1), (1, 2)] {
        let message = Message::Purged { epoch: Epoch(1), number: attempt, through: Position::new(1, 7) };
        harness.step(CoordinatorEvent::Received { from: DiskId(2), message });
        assert_eq!((harness.epoch(), harness.chain()), (epoch, vec!["1.1".to_owned()]), "attempt {attempt}");
    }
}

#[test]
fn member_that_reaches_only_the_coordinator_is_left_out_after_two_stuck_orders() {
    let mut harness = Harness::new(&[1, 2, 3, 4, 5]);
    report_probes(&mut harness, 1, &[9]);
    harness.break_link(1, 2);
    harness.ticks(1);
    assert_eq!(harness.chain(), ["1.1", "3.1", "2.1", "4.1", "5.1"]);
    harness.break_link(1, 3);
    for _ in 0..20 {
        report_probes(&mut harness, 1, &[9]);
        harness.ticks(20);
        assert_eq!(harness.chain(), ["3.1", "2.1", "4.1", "5.1"]);
    }
    report_probes(&mut harness, 1, &[2, 3, 4, 5, 9]);
    harness.ticks(1);
    assert_eq!((harness.epoch(), harness.chain().len()), (4, 5));
}

#[test]
fn outdated_probes_of_other_members_do_not_keep_an_isolated_one_in_the_chain() {
    let mut harness = Harness::new(&[1, 2, 3]);
    for disk in [1, 2, 3] {
        report_probes(&mut harness, disk, &[9]);
    }
    for successor in [2, 3] {
        harness.break_link(1, successor);
        harness.ticks(1);
    }
    assert_eq!(harness.chain(), ["3.1", "2.1"]);
}

#[test]
fn transfer_waits_until_both_ends_of_a_stuck_link_answer_probes() {
    let mut harness = Harness::new(&[1, 2, 3]);
    harness.break_link(1, 2);
    harness.ticks(1);
    // With 3 as the primary, 1 and 2 are neighbours. At first the probes haven't noticed the cut.
    harness.step(CoordinatorEvent::ChangeRequested(ChangeRequest::Primary(DiskId(3))));
    for (of_one, of_two) in [(&[2, 3][..], &[1, 3][..]), (&[3], &[3]), (&[2, 3], &[3])] {
        report_probes(&mut harness, 1, of_one);
        report_probes(&mut harness, 2, of_two);
        harness.ticks(40);
        assert_eq!(harness.epoch(), 2, "1 reaches {of_one:?}, and 2 reaches {of_two:?}");
    }
    report_probes(&mut harness, 2, &[1, 3]);
    assert_eq!(harness.chain(), ["3.1", "1.1", "2.1"]);
}

#[test]
fn transfer_over_a_lasting_cut_is_refused_without_an_attempt() {
    let mut harness = Harness::new(&[1, 2, 3]);
    report_probes(&mut harness, 1, &[2]);
    harness.step(CoordinatorEvent::ChangeRequested(ChangeRequest::Primary(DiskId(2))));
    for _ in 0..8 {
        report_probes(&mut harness, 1, &[2]);
        harness.ticks(20);
    }
    let done = &harness.done[..];
    assert!(matches!(done, [CoordinatorEffect::ChangeRefused(_, why)] if why.contains("stuck")), "{done:?}");
    assert_eq!((harness.epoch(), harness.record.attempt.number), (1, 0));
}

#[test]
fn one_of_two_members_goes_on_alone_while_their_probes_fail() {
    let mut harness = Harness::new(&[1, 2]);
    for _ in 0..20 {
        if harness.epoch() == 1 {
            harness.break_link(1, 2);
        }
        report_probes(&mut harness, 1, &[]);
        harness.ticks(20);
        assert_eq!((harness.epoch(), harness.chain()), (2, vec!["1.1".to_owned()]));
    }
    report_probes(&mut harness, 1, &[2]);
    harness.ticks(1);
    assert_eq!(harness.chain(), ["1.1", "2.1"]);
}

#[test]
fn death_of_the_member_that_was_to_go_on_alone_leaves_the_other() {
    let mut harness = Harness::new(&[1, 2]);
    harness.break_link(1, 2);
    report_probes(&mut harness, 2, &[]);
    harness.ticks(1);
    harness.replica(1).is_alive = false;
    harness.ticks_to(2, 20);
    assert_eq!(harness.chain(), ["2.1"]);
}

#[test]
fn transfer_waits_a_while_for_a_member_that_has_missed_its_attempt() {
    for returns in [true, false] {
        let (mut harness, request) = (Harness::new(&[1, 2, 3]), ChangeRequest::Primary(DiskId(3)));
        harness.replica(3).answers = false;
        for _ in 0..120 {
            if harness.done.is_empty() {
                harness.step(CoordinatorEvent::ChangeRequested(request));
            }
            harness.ticks(1);
            harness.replica(3).answers = returns && harness.epoch() > 1;
        }
        assert_eq!(harness.done.len(), 1, "{:?}", harness.done);
        assert_eq!(matches!(harness.done[0], CoordinatorEffect::ChangeDone(_)), returns);
        assert_eq!(harness.chain()[0] == "3.1", returns);
    }
}

#[test]
fn transfer_ends_a_long_rejoin_delay_and_waits_for_the_machine() {
    let (mut harness, request) = (Harness::new(&[1, 2, 3]), ChangeRequest::Primary(DiskId(3)));
    for epoch in 2..=10 {
        harness.replica(3).is_alive = epoch % 2 == 1;
        harness.ticks_to(epoch, 200);
    }
    harness.step(CoordinatorEvent::Unable([DiskId(3)].into()));
    harness.step(CoordinatorEvent::ChangeRequested(request));
    harness.ticks(20);
    harness.replica(3).is_alive = true;
    harness.ticks(5);
    assert_eq!(harness.chain(), ["1.1", "2.1", "3.1"]);
    harness.step(CoordinatorEvent::Unable(BTreeSet::new()));
    assert_eq!(harness.done, [CoordinatorEffect::ChangeDone(request)]);
}

#[test]
fn transfer_to_a_dead_replica_delays_no_other_request() {
    let mut harness = Harness::new(&[1, 2, 3]);
    harness.replica(3).is_alive = false;
    harness.ticks_to(2, 20);
    for disk in [3, 2] {
        harness.step(CoordinatorEvent::ChangeRequested(ChangeRequest::Primary(DiskId(disk))));
    }
    assert_eq!(harness.done, [CoordinatorEffect::ChangeDone(ChangeRequest::Primary(DiskId(2)))]);
}

#[test]
fn transfer_does_not_part_two_members() {
    let mut harness = Harness::new(&[1, 2]);
    report_probes(&mut harness, 1, &[]);
    harness.step(CoordinatorEvent::ChangeRequested(ChangeRequest::Primary(DiskId(2))));
    harness.ticks(20);
    report_probes(&mut harness, 1, &[2]);
    assert_eq!((harness.epoch(), harness.chain()), (2, vec!["2.1".to_owned(), "1.1".to_owned()]));
}

#[test]
fn slow_member_that_is_cut_off_from_its_source_gets_no_extra_time() {
    for (answered, epoch) in [(&[1][..], 1), (&[], 2)] {
        let mut harness = Harness::new(&[1, 2]);
        harness.record.least_chain = 2;
        harness.step(CoordinatorEvent::Recorded(harness.record.clone()));
        harness.replica(1).last = Some(Position::new(1, 9));
        harness.replica(2).answers = false;
        harness.restart(1);
        harness.ticks(80);
        let SimulatedReplica { member, last, .. } = harness.replicas[&2];
        let message = Message::Sealed { promise: harness.replicas[&1].promise, member, last };
        harness.step(CoordinatorEvent::Received { from: DiskId(2), message });
        for _ in 0..6 {
            report_probes(&mut harness, 2, answered);
            harness.ticks(20);
        }
        assert_eq!(harness.epoch(), epoch, "2 reaches {answered:?}");
    }
}

#[test]
fn uncommitted_entries_that_no_member_can_fetch_do_not_end_the_writes() {
    // With entry 9 committed, the other disks must be old copies.
    for (least_chain, commit, chain, start) in [(2, 4, "3.1 2.1", 4), (1, 4, "1.1", 9), (2, 9, "1.1", 9)] {
        let mut harness = Harness::new(&[1, 2, 3]);
        harness.record.least_chain = least_chain;
        harness.step(CoordinatorEvent::Recorded(harness.record.clone()));
        harness.replica(1).last = Some(Position::new(1, 9));
        harness.replica(1).commit = Some(Position::new(1, commit));
        harness.isolated = Some(DiskId(1));
        while let [primary, next, ..] = harness.record.configuration.clone().unwrap().chain[..]
            && primary.disk == DiskId(1)
        {
            assert!(harness.epoch() < 3, "{:?}", harness.chain());
            harness.break_link(1, next.disk.0);
            harness.ticks_to(harness.epoch() + 1, 30);
        }
        assert_eq!(harness.chain().join(" "), chain);
        assert_eq!(harness.record.configuration.unwrap().start, Some(Position::new(1, start)));
    }
}

#[test]
fn shorter_log_of_a_restarted_member_never_becomes_the_target() {
    let mut harness = Harness::new(&[1, 2]);
    harness.record.least_chain = 2;
    harness.step(CoordinatorEvent::Recorded(harness.record.clone()));
    harness.replica(1).last = Some(Position::new(1, 9));
    harness.isolated = Some(DiskId(1));
    harness.restart(2);
    harness.ticks_to(2, 30);
    assert_eq!(harness.replica(1).last, Some(Position::new(1, 9)));
}

#[test]
fn learner_fetches_the_target_from_a_member_that_it_reaches() {
    let mut harness = Harness::new(&[1, 2]);
    harness.replica(1).last = Some(Position::new(1, 9));
    harness.replica(2).last = Some(Position::new(1, 9));
    harness.isolated = Some(DiskId(1));
    report_probes(&mut harness, 3, &[2]);
    harness.add(3);
    harness.ticks_to(2, 30);
    assert_eq!(harness.chain(), ["1.1", "2.1", "3.1"]);
}

#[test]
fn start_of_all_members_does_not_wait_for_a_replaced_disk() {
    let mut harness = Harness::new(&[1, 2]);
    harness.replica(1).is_alive = false;
    harness.replica(2).is_alive = false;
    harness.ticks(20);
    harness.restart(2);
    harness.ticks(20);
    assert_eq!(harness.epoch(), 1);
    harness.step(CoordinatorEvent::Voters(vec![DiskId(2), DiskId(3)]));
    assert_eq!(harness.chain(), ["2.2"]);
}

#[test]
fn member_whose_beats_all_come_late_is_alive_between_them() {
    let mut harness = Harness::new(&[1]);
    harness.replica(1).is_alive = false;
    for beats in 0..5 {
        harness.ticks(25);
        assert_eq!(harness.coordinator.is_alive(DiskId(1)), beats >= 3, "after {beats} late beats");
        harness.beat(1);
    }
    harness.ticks(60);
    assert!(!harness.coordinator.is_alive(DiskId(1)));
}

#[test]
fn far_chain_does_not_alternate_between_two_stuck_links() {
    let mut harness = Harness::new(&[1, 2, 3]);
    let round_trips = (1..=3).map(|disk| (DiskId(disk), std::time::Duration::from_millis(800))).collect();
    let measurements = crate::Measurements { round_trips, ..crate::Measurements::default() };
    harness.step(CoordinatorEvent::Measured { by: DiskId(9), measurements });
    harness.break_link(1, 2);
    harness.replica(1).link.as_mut().unwrap().silent_ticks = 102;
    harness.ticks(180); // About as long as it takes at this distance to change the chain and find it stuck again.
    assert_eq!(harness.chain(), ["1.1", "3.1", "2.1"]);
    harness.break_link(1, 3);
    harness.ticks(1);
    assert_eq!(harness.chain(), ["3.1", "2.1"]);
}

#[test]
fn stuck_link_does_not_shorten_a_chain_of_two_while_both_answer() {
    let mut harness = Harness::new(&[1, 2]);
    for _ in 0..200 {
        harness.break_link(1, 2);
        harness.ticks(1);
        assert_eq!(harness.chain().len(), 2);
    }
    assert!((3..=5).contains(&harness.epoch()), "{} attempts in 200 ticks", harness.epoch() - 1);
    harness.break_link(1, 2);
    harness.beat(1);
    let trouble = harness.coordinator.status().trouble.unwrap();
    assert!(trouble.contains("look at the network between them"), "{trouble}");
    harness.replica(2).answers = false;
    while harness.chain().len() == 2 {
        harness.break_link(1, 2);
        harness.ticks(1);
    }
    assert_eq!(harness.chain(), ["1.1"]);
}

#[test]
fn member_heard_by_its_neighbour_stays_in_the_chain() {
    let mut harness = Harness::new(&[1, 2]);
    harness.replica(2).is_alive = false;
    for _ in 0..100 {
        harness.break_link(1, 2);
        harness.replica(1).link.as_mut().unwrap().silent_ticks = 1;
        harness.ticks(1);
    }
    assert_eq!(harness.epoch(), 1);
    harness.break_link(1, 2);
    assert!(harness.ticks_to(2, 20) <= 2);
}

#[test]
fn hanging_disk_of_a_live_process_is_detected() {
    let mut harness = Harness::new(&[1, 2, 3]);
    harness.replica(1).last = Some(Position::new(1, 9));
    harness.replica(3).answers = false; // Disk 3 can't make its log durable.
    let ticks = harness.ticks_to(2, 200);
    assert!((100..=106).contains(&ticks), "{ticks}");
    assert_eq!(harness.chain(), ["1.1", "2.1"]);
}

#[test]
fn hanging_disk_and_outdated_probes_do_not_leave_one_copy() {
    let mut harness = Harness::new(&[1, 2, 3]);
    harness.replica(1).last = Some(Position::new(1, 9));
    harness.replica(3).answers = false;
    for _ in 0..6 {
        report_probes(&mut harness, 2, &[9]);
        harness.ticks(20);
    }
    assert_eq!(harness.chain(), ["1.1", "2.1"]);
}

#[test]
fn transfer_to_an_isolated_member_does_not_make_it_the_only_copy() {
    let mut harness = Harness::new(&[1, 2, 3]);
    for disk in [1, 2, 3] {
        report_probes(&mut harness, disk, &[9]);
    }
    harness.step(CoordinatorEvent::ChangeRequested(ChangeRequest::Primary(DiskId(3))));
    harness.ticks(1);
    for neighbour in [2, 1] {
        harness.break_link(neighbour, 3);
        harness.ticks(5);
    }
    let mut chain = harness.chain();
    chain.sort();
    assert!(chain.len() >= 2 && chain[..2] == ["1.1", "2.1"], "{chain:?}");
}

#[test]
fn learner_that_joins_during_a_blocked_transfer_brings_no_cut_into_the_chain() {
    let mut harness = Harness::new(&[1, 2, 3]);
    report_probes(&mut harness, 1, &[2, 4]);
    harness.step(CoordinatorEvent::ChangeRequested(ChangeRequest::Primary(DiskId(2))));
    harness.ticks(1);
    assert_eq!(harness.chain(), ["1.1", "2.1", "3.1"]);
    harness.add(4);
    for _ in 0..30 {
        report_probes(&mut harness, 1, &[2, 4]);
        harness.ticks(1);
        assert!(!harness.chain().join(" ").contains("1.1 3.1"), "{:?}", harness.chain());
    }
    assert_eq!(harness.chain(), ["2.1", "1.1", "4.1", "3.1"]);
}

#[test]
fn stalled_chain_avoids_a_link_whose_probes_fail() {
    let mut harness = Harness::new(&[1, 2, 3]);
    harness.replica(1).last = Some(Position::new(1, 9));
    for _ in 0..6 {
        report_probes(&mut harness, 1, &[3]);
        harness.ticks(20);
    }
    assert_eq!(harness.chain(), ["1.1", "3.1", "2.1"]);
}

#[test]
fn stall_with_outdated_probes_does_not_leave_one_copy() {
    let mut harness = Harness::new(&[1, 2, 3]);
    harness.replica(1).last = Some(Position::new(1, 9));
    for _ in 0..6 {
        for disk in [1, 2, 3] {
            report_probes(&mut harness, disk, &[9]);
        }
        harness.ticks(20);
    }
    assert_eq!(harness.chain(), ["1.1", "3.1", "2.1"]);
    harness.break_link(1, 3);
    harness.ticks(1);
    assert_eq!(harness.chain(), ["3.1", "2.1"]);
}

#[test]
fn chain_without_entries_is_not_reported_as_stuck() {
    let mut harness = Harness::new(&[1, 2]);
    for disk in [1, 2] {
        let replica = harness.replica(disk);
        (replica.last, replica.commit) = (None, None);
    }
    let none = replicator_types::LogIndex(0);
    let link = LinkStatus { to: DiskId(2), sent: none, received: none, durable: none, silent_ticks: 0 };
    harness.replica(1).link = Some(link);
    harness.ticks(300);
    assert_eq!(harness.epoch(), 1);
}

#[test]
fn coordinator_pauses_after_the_grant_of_another() {
    let mut harness = Harness::new(&[1, 2, 3]);
    harness.grants = false;
    harness.replica(3).is_alive = false;
    harness.ticks(7);
    assert_eq!(harness.coordinator.status().phase, CoordinatorPhase::Granting);
    harness.record.apply(ConfigurationCommand::Attempt { epoch: Epoch(1), by: (DiskId(8), 1) });
    harness.step(CoordinatorEvent::Recorded(harness.record.clone()));
    assert_eq!(harness.coordinator.status().phase, CoordinatorPhase::Watching);
    harness.grants = true;
    assert_eq!(harness.ticks_to(2, 20), 8);
}

#[test]
fn refused_proposal_is_repeated_at_the_next_tick() {
    let mut harness = Harness::new(&[1, 2, 3]);
    harness.grants = false;
    harness.replica(3).is_alive = false;
    harness.ticks(20);
    harness.grants = true;
    assert_eq!(harness.ticks_to(2, 20), 1);
}

#[test]
fn slow_configuration_group_is_not_asked_twice_for_one_attempt() {
    let mut harness = Harness::new(&[1, 2, 3]);
    let mut proposals = 0;
    for _ in 0..100 {
        harness.beat(1);
        harness.beat(2); // Disk 3 is dead.
        let effects = harness.coordinator.step(CoordinatorEvent::Tick);
        proposals += effects.iter().filter(|effect| matches!(effect, CoordinatorEffect::Propose(_))).count();
    }
    assert_eq!(proposals, 1);
}

#[test]
fn member_left_sealed_triggers_a_new_attempt() {
    let mut harness = Harness::new(&[1, 2]);
    harness.replica(2).promise = Promise { epoch: Epoch(1), attempt: 0 };
    harness.beat(2);
    assert_eq!((harness.epoch(), harness.chain()), (2, vec!["1.1".into(), "2.1".into()]));
}

#[test]
fn late_grant_for_an_earlier_request_is_ignored() {
    let mut harness = Harness::new(&[1, 2, 3]);
    harness.grants = false;
    harness.replica(3).is_alive = false;
    harness.ticks(7);
    harness.record.apply(ConfigurationCommand::Attempt { epoch: Epoch(1), by: (DiskId(9), 0) });
    harness.step(CoordinatorEvent::Recorded(harness.record.clone()));
    assert_eq!(harness.coordinator.status().phase, CoordinatorPhase::Granting);
    harness.grants = true;
    assert!(harness.ticks_to(2, 10) <= 4);
}

#[test]
fn unheard_middle_is_left_out_if_its_successor_misses_it_too() {
    let mut harness = Harness::new(&[1, 2, 3]);
    harness.break_link(1, 2);
    harness.replica(1).link.as_mut().unwrap().silent_ticks = 0;
    harness.replica(2).is_alive = false;
    harness.ticks(50);
    assert_eq!(harness.epoch(), 1, "its predecessor hears it");
    harness.step(CoordinatorEvent::Measured { by: DiskId(3), measurements: crate::Measurements::default() });
    assert_eq!(harness.chain(), ["1.1", "3.1"]);
}

#[test]
fn fast_clock_of_a_learner_does_not_lengthen_the_wait_for_it() {
    let mut harness = Harness::new(&[1]);
    for (by, to, ms) in [(9, [1, 2], 400), (1, [2, 9], 400), (2, [1, 9], 2_000)] {
        let round_trips = to.map(|disk| (DiskId(disk), std::time::Duration::from_millis(ms))).into();
        let measurements = crate::Measurements { round_trips, ..crate::Measurements::default() };
        harness.step(CoordinatorEvent::Measured { by: DiskId(by), measurements });
    }
    assert_eq!(harness.coordinator.reach_ticks(DiskId(2)), 8);
}
