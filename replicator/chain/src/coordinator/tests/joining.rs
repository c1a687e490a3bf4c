//! Tests of learners that join, members that return, and requested changes of the chain.

use super::*;

#[test]
fn restarted_member_moves_to_the_end_of_the_chain_at_once() {
    let mut harness = Harness::new(&[1, 2, 3]);
    harness.restart(1);
    harness.beat(1);
    assert_eq!((harness.epoch(), harness.chain()), (2, vec!["2.1".into(), "3.1".into(), "1.2".into()]));
}

#[test]
fn only_a_nearly_caught_up_voter_joins_the_chain() {
    let mut harness = Harness::new(&[1, 2]);
    harness.coordinator.timing.join_lag_max = 3;
    harness.add(3);
    harness.replica(3).commit = Some(Position::new(1, 0));
    harness.ticks(50);
    assert_eq!(harness.epoch(), 1, "four entries behind");
    harness.replica(3).commit = Some(Position::new(1, 1));
    harness.ticks(1);
    assert_eq!((harness.epoch(), harness.chain().len()), (2, 3));
    let mut harness = Harness::new(&[1, 2]);
    harness.add(3);
    harness.step(CoordinatorEvent::Voters(vec![DiskId(1), DiskId(2)]));
    harness.ticks(50);
    assert_eq!(harness.epoch(), 1, "not a voter");
}

#[test]
fn learner_that_answers_nothing_never_interrupts_writes() {
    let mut harness = Harness::new(&[1, 2]);
    harness.add(3);
    harness.replica(3).answers = false;
    harness.ticks(2_000);
    assert_eq!((harness.epoch(), harness.replica(1).promise), (1, Promise::default()));
    let attempts = harness.record.attempt.number;
    assert!((5..=9).contains(&attempts), "{attempts} attempts with growing pauses");
}

#[test]
fn silent_member_does_not_wait_for_a_slow_learner() {
    let mut harness = Harness::new(&[1, 2, 3]);
    harness.add(4);
    harness.replica(4).answers = false;
    harness.ticks(10);
    assert_eq!(harness.coordinator.status().phase, CoordinatorPhase::Sealing);
    harness.replica(3).is_alive = false;
    assert_eq!(harness.ticks_to(2, 50), 5 + 4);
    assert_eq!(harness.chain(), ["1.1", "2.1"]);
}

#[test]
fn silent_learner_that_writes_need_delays_no_read_and_gets_no_backoff() {
    let mut harness = Harness::new(&[1]);
    harness.record.least_chain = 2;
    harness.isolated = Some(DiskId(1));
    harness.add(2);
    (harness.replica(2).last, harness.replica(2).answers) = (Some(Position::new(1, 3)), false);
    harness.ticks(10);
    harness.replica(2).answers = true;
    harness.ticks(1);
    assert_eq!(harness.coordinator.status().phase, CoordinatorPhase::Equalising);
    harness.replica(2).is_alive = false;
    harness.ticks(10);
    assert_eq!((harness.epoch(), harness.chain().len()), (2, 1), "the member is still sealed");
    (harness.replica(2).is_alive, harness.isolated) = (true, None);
    assert!(harness.ticks_to(3, 50) <= 2, "the learner was backed off");
    assert_eq!(harness.chain().len(), 2);
}

/// In a young chain a new disk lacks few entries, but they may be purged.
#[test]
fn learner_that_copies_an_image_is_not_asked_to_join() {
    let mut harness = Harness::new(&[1, 2]);
    harness.add(3);
    (harness.replica(3).last, harness.replica(3).commit) = (None, None);
    harness.ticks(5_000);
    assert_eq!((harness.epoch(), harness.record.attempt.number), (1, 0));
    let last = harness.replica(1).last;
    (harness.replica(3).last, harness.replica(3).commit) = (last, last);
    harness.ticks(1);
    assert_eq!((harness.epoch(), harness.chain().len()), (2, 3));
}

#[test]
fn requested_primary_takes_over_without_waiting_for_a_tick() {
    let mut harness = Harness::new(&[1, 2, 3]);
    harness.step(CoordinatorEvent::ChangeRequested(ChangeRequest::Primary(DiskId(3))));
    assert_eq!(harness.chain(), ["3.1", "1.1", "2.1"]);
    assert_eq!(harness.done, [CoordinatorEffect::ChangeDone(ChangeRequest::Primary(DiskId(3)))]);
}

#[test]
fn removed_member_leaves_without_waiting_for_a_tick_and_stays_out() {
    let mut harness = Harness::new(&[1, 2, 3]);
    harness.step(CoordinatorEvent::ChangeRequested(ChangeRequest::Remove(DiskId(1))));
    assert_eq!(harness.chain(), ["2.1", "3.1"]);
    assert_eq!(harness.done, [CoordinatorEffect::ChangeDone(ChangeRequest::Remove(DiskId(1)))]);
    harness.ticks(harness.coordinator.cold_ticks());
    harness.step(CoordinatorEvent::Voters([2, 3].map(DiskId).to_vec()));
    harness.ticks(2_000);
    assert_eq!(harness.chain(), ["2.1", "3.1"]);
}

#[test]
fn stopping_member_leaves_at_once_and_rejoins_after_its_restart() {
    let mut harness = Harness::new(&[1, 2, 3]);
    harness.step(CoordinatorEvent::ChangeRequested(ChangeRequest::Leave(member_id(1, 1))));
    assert_eq!(harness.chain(), ["2.1", "3.1"]);
    assert_eq!(harness.done, [CoordinatorEffect::ChangeDone(ChangeRequest::Leave(member_id(1, 1)))]);
    // Disk 2 may not leave while disk 1 is down: if all nodes stop at once, two disks must have the last epoch.
    harness.replica(1).is_alive = false;
    harness.step(CoordinatorEvent::ChangeRequested(ChangeRequest::Leave(member_id(2, 1))));
    assert!(matches!(harness.done.last(), Some(CoordinatorEffect::ChangeRefused(ChangeRequest::Leave(_), _))));
    assert_eq!(harness.chain(), ["2.1", "3.1"]);
    harness.restart(1);
    harness.ticks_to(3, 50);
    assert_eq!(harness.chain(), ["2.1", "3.1", "1.2"]);
}

#[test]
fn removal_may_leave_a_chain_of_one_without_a_timeout() {
    let mut harness = Harness::new(&[1, 2]);
    harness.step(CoordinatorEvent::ChangeRequested(ChangeRequest::Remove(DiskId(1))));
    assert_eq!(harness.chain(), ["2.1"]);
}

#[test]
fn impossible_change_requests_are_refused_with_a_remedy() {
    let refused = |harness: &mut Harness, request: ChangeRequest, says: &str| {
        harness.done.clear();
        harness.step(CoordinatorEvent::ChangeRequested(request));
        let [CoordinatorEffect::ChangeRefused(refused, why)] = &harness.done[..] else { panic!("{:?}", harness.done) };
        assert_eq!(*refused, request);
        assert!(why.contains(says), "{why}");
    };
    let mut harness = Harness::new(&[1]);
    refused(&mut harness, ChangeRequest::Remove(DiskId(1)), "add a replica first");
    refused(&mut harness, ChangeRequest::Primary(DiskId(2)), "wait until it has joined");
    let mut harness = Harness::new(&[1, 2, 3]);
    harness.coordinator.record.least_chain = 3;
    refused(&mut harness, ChangeRequest::Remove(DiskId(1)), "takes writes from 3");
    let mut harness = Harness::new(&[1, 2]);
    harness.coordinator.record.least_chain = 2;
    assert_eq!(harness.coordinator.check_request(ChangeRequest::Remove(DiskId(1))), Ok(()), "one replica is left");
    harness.grants = false;
    harness.done.clear();
    harness.step(CoordinatorEvent::ChangeRequested(ChangeRequest::Primary(DiskId(2))));
    // While a request is in progress, neither its repetition nor another request is answered.
    for disk in [2, 1] {
        harness.step(CoordinatorEvent::ChangeRequested(ChangeRequest::Primary(DiskId(disk))));
    }
    assert_eq!(harness.done, []);
    harness.ticks(100);
    assert!(
        matches!(&harness.done[..], [CoordinatorEffect::ChangeRefused(ChangeRequest::Primary(DiskId(2)), why)] if why.contains("100 heartbeats"))
    );
    harness.done.clear();
    harness.step(CoordinatorEvent::ChangeRequested(ChangeRequest::Primary(DiskId(2))));
    harness.step(CoordinatorEvent::Leading(false));
    harness.step(CoordinatorEvent::ChangeRequested(ChangeRequest::Primary(DiskId(2))));
    harness.ticks(100);
    assert_eq!(harness.done, [], "a coordinator that doesn't lead knows of no request");
}

#[test]
fn node_that_can_not_serve_is_primary_only_as_a_last_resort() {
    let unable = |disks: &[u64]| CoordinatorEvent::Unable(disks.iter().copied().map(DiskId).collect());
    let mut harness = Harness::new(&[1, 2, 3]);
    harness.step(unable(&[2]));
    harness.step(CoordinatorEvent::ChangeRequested(ChangeRequest::Primary(DiskId(2))));
    harness.ticks(100);
    let refused =
        matches!(&harness.done[..], [CoordinatorEffect::ChangeRefused(_, why)] if why.contains("can't answer"));
    assert!(refused && harness.epoch() == 1, "{:?}", harness.done);
    harness.replica(1).is_alive = false;
    harness.ticks_to(2, 20);
    assert_eq!(harness.chain(), ["3.1", "2.1"]);
    harness.step(unable(&[2, 3]));
    harness.replica(3).is_alive = false;
    harness.ticks_to(3, 20);
    assert_eq!(harness.chain(), ["2.1"]);
}

#[test]
fn only_node_that_can_serve_is_not_removed() {
    let mut harness = Harness::new(&[1, 2, 3]);
    for (unable, chain) in [(&[2, 3][..], &["1.1", "2.1", "3.1"][..]), (&[2], &["3.1", "2.1"])] {
        harness.step(CoordinatorEvent::Unable(unable.iter().copied().map(DiskId).collect()));
        harness.step(CoordinatorEvent::ChangeRequested(ChangeRequest::Remove(DiskId(1))));
        assert_eq!(harness.chain(), chain);
    }
    assert!(matches!(&harness.done[0], CoordinatorEffect::ChangeRefused(_, why) if why.contains("can answer clients")));
}

#[test]
fn requested_removal_continues_after_the_disk_is_no_longer_a_voter() {
    let mut harness = Harness::new(&[1, 2, 3]);
    harness.grants = false;
    harness.step(CoordinatorEvent::ChangeRequested(ChangeRequest::Remove(DiskId(3))));
    harness.step(CoordinatorEvent::Voters(Vec::new()));
    harness.step(CoordinatorEvent::Voters([1, 2, 3].map(DiskId).to_vec()));
    harness.grants = true;
    harness.ticks(4);
    assert_eq!((harness.epoch(), harness.chain()), (2, vec!["1.1".into(), "2.1".into()]));
}

#[test]
fn replica_that_still_votes_joins_again_once_nobody_repeats_its_removal() {
    let mut harness = Harness::new(&[1, 2, 3]);
    let long = 3 * harness.coordinator.cold_ticks();
    for _ in 0..long {
        harness.step(CoordinatorEvent::ChangeRequested(ChangeRequest::Remove(DiskId(3))));
        harness.ticks(1);
    }
    assert_eq!((harness.epoch(), harness.chain().len()), (2, 2));
    harness.ticks(long);
    assert_eq!((harness.epoch(), harness.chain().len()), (3, 3));
}

#[test]
fn removed_disk_forms_the_chain_if_it_is_the_only_one_left() {
    let mut harness = Harness::new(&[1]);
    harness.coordinator.rejoins.removed.insert(DiskId(1), 0);
    harness.restart(1);
    harness.beat(1);
    assert_eq!((harness.epoch(), harness.chain()), (2, vec!["1.2".to_owned()]));
}

#[test]
fn learner_blocked_by_its_promise_is_released_by_a_new_epoch() {
    let mut harness = Harness::new(&[1, 2]);
    harness.coordinator.timing.join_lag_max = 0;
    harness.add(3);
    harness.replica(3).commit = None;
    harness.ticks(50);
    assert_eq!(harness.epoch(), 1, "far behind, but nothing holds it back");
    harness.replica(3).promise = Promise { epoch: Epoch(1), attempt: 5 };
    harness.ticks(50);
    assert_eq!((harness.epoch(), harness.chain()), (2, vec!["1.1".into(), "2.1".into()]));
}
