//! Tests that messages change nothing if they arrive late or twice, or break the protocol.

use super::*;
use crate::ChainRole;

fn equalise(promise: Promise, target: Option<Position>, source: u64) -> Message {
    Message::Equalise { promise, target, source: DiskId(source) }
}

fn fetched(epoch: u64, number: u64, previous: Option<Position>, positions: &[(u64, u64)]) -> Message {
    let commit = at(epoch, 99);
    Message::Fetched { epoch: Epoch(epoch), number, previous, entries: entries(positions), commit }
}

/// Number of the first `Fetch` of a replica in incarnation 1.
const FIRST: u64 = (1 << 32) + 1;

/// Disk 2, which has promised to end epoch 1 for `attempt`. Its log has two durable entries of this epoch.
fn sealed_for(attempt: u64) -> Harness {
    let mut harness = Harness::member(2, PersistOrder::Parallel, ChainTiming::default());
    harness.receive(1, append(1, None, &[(1, 0), (1, 1)], None));
    harness.durable(at(1, 1));
    harness.receive(9, seal(attempt));
    harness.step(ReplicaEvent::PromiseStored(promise(1, attempt)));
    harness
}

/// The primary, which has sent entries 0 and 1 to disk 2, and has them durably.
fn primary() -> Harness {
    let mut harness = Harness::member(1, PersistOrder::Parallel, ChainTiming::default());
    harness.propose(&["0@1", "1@1"]);
    harness.durable(at(1, 1));
    harness
}

/// Disk 4, a learner of epoch 3 that has promised to end this epoch. Its log ends with entries that nobody else has.
fn astray() -> Harness {
    let log = entries(&[(1, 0), (2, 1), (3, 2), (3, 3)]);
    let mut harness = Harness::new(member_id(4), PersistOrder::Parallel, ChainTiming::default(), log);
    let now = configuration(3, &[member_id(1), member_id(2), member_id(3)], at(2, 7));
    harness.configure(now.clone());
    harness.receive(9, Message::Seal { configuration: now, attempt: 1 });
    harness.step(ReplicaEvent::PromiseStored(promise(3, 1)));
    harness
}

#[test]
fn equalise_for_an_unpromised_attempt_is_ignored() {
    let mut harness = sealed_for(2);
    for attempt in [1, 3] {
        assert_eq!(harness.receive(9, equalise(promise(1, attempt), at(1, 0), 3)), vec![], "attempt {attempt}");
    }
    assert_eq!(harness.log.last(), at(1, 1));
}

#[test]
fn repeated_seal_does_not_allow_a_second_target() {
    let mut harness = sealed_for(1);
    let confirmed = send(9, Message::Equal { promise: promise(1, 1), member: member_id(2), last: at(1, 1) });
    assert_eq!(harness.receive(9, equalise(promise(1, 1), at(1, 1), 3)), vec![confirmed]);
    assert_eq!(harness.receive(9, seal(1)), vec![], "it has confirmed");
    assert_eq!(harness.receive(9, equalise(promise(1, 1), at(1, 0), 3)), vec![], "an attempt has one target");
    assert_eq!(harness.log.last(), at(1, 1));
}

#[test]
fn diverged_log_beyond_the_target_is_not_truncated_at_the_target() {
    let mut harness = astray();
    let question = |last, number| send(1, Message::Fetch { epoch: Epoch(3), attempt: Some(1), last, number });
    let number = FIRST + 1;
    assert_eq!(harness.receive(9, equalise(promise(3, 1), at(2, 7), 1)), vec![question(at(3, 3), number)]);
    let named = harness.receive(1, fetched(3, number, at(2, 3), &[]));
    assert_eq!(named, vec![question(at(2, 1), number + 1)], "2@3 and 3@3 are nobody else's");
    let effects = harness.receive(1, fetched(3, number + 1, at(2, 1), &[(2, 2), (2, 3)]));
    assert_eq!(effects, vec![ReplicaEffect::TruncateLog(at(2, 1))]);
}

#[test]
fn another_entry_at_the_targets_index_is_not_appended() {
    let log = entries(&[(1, 0), (2, 1)]);
    let mut harness = Harness::new(member_id(4), PersistOrder::Parallel, ChainTiming::default(), log);
    let now = configuration(3, &[member_id(1), member_id(2), member_id(3)], at(2, 1));
    harness.configure(now.clone());
    harness.receive(9, Message::Seal { configuration: now, attempt: 1 });
    harness.step(ReplicaEvent::PromiseStored(promise(3, 1)));
    harness.receive(9, equalise(promise(3, 1), at(3, 3), 1));
    assert_eq!(harness.receive(1, fetched(3, FIRST + 1, at(2, 1), &[(2, 2), (2, 3)])), vec![]);
    assert_eq!(harness.log.last(), at(2, 1));
}

#[test]
fn replica_does_not_fetch_from_itself() {
    let mut harness = sealed_for(1);
    assert_eq!(harness.receive(9, equalise(promise(1, 1), at(1, 4), 2)), vec![]);
}

#[test]
fn late_report_of_a_lower_promise_is_ignored() {
    let mut harness = Harness::member(2, PersistOrder::Parallel, ChainTiming::default());
    harness.receive(9, seal(1));
    harness.receive(9, seal(2));
    harness.step(ReplicaEvent::PromiseStored(promise(1, 2)));
    assert_eq!(harness.step(ReplicaEvent::PromiseStored(promise(1, 1))), vec![]);
    let answer = Message::Sealed { promise: promise(1, 2), member: member_id(2), last: None };
    assert_eq!(harness.receive(9, seal(2)), vec![send(9, answer)]);
}

#[test]
fn late_flush_report_does_not_lower_the_durable_index() {
    let mut harness = Harness::member(3, PersistOrder::Parallel, ChainTiming::default());
    harness.receive(2, append(1, None, &[(1, 0), (1, 1)], None));
    harness.durable(at(1, 1));
    harness.durable(at(1, 0));
    assert_eq!(harness.replica.status().durable, at(1, 1));
}

#[test]
fn invalid_chain_configuration_is_ignored() {
    let mut harness = Harness::new(member_id(2), PersistOrder::Parallel, ChainTiming::default(), Vec::new());
    let again = MemberId { incarnation: Incarnation(2), ..member_id(1) };
    for chain in [vec![], vec![member_id(1), member_id(2), again]] {
        let none = configuration(1, &chain, None);
        assert_eq!(harness.configure(none.clone()), vec![], "{chain:?}");
        assert_eq!(harness.receive(9, Message::Seal { configuration: none, attempt: 1 }), vec![], "{chain:?}");
    }
    assert_eq!(harness.replica.status().role, ChainRole::Idle);
    assert_eq!(harness.step(ReplicaEvent::Tick), vec![]);
}

#[test]
fn seal_that_reveals_a_damaged_disk_gets_no_promise() {
    let mut harness = Harness::new(member_id(2), PersistOrder::Parallel, ChainTiming::default(), entries(&[(1, 0)]));
    let now = configuration(4, &[member_id(1), member_id(2)], at(3, 1));
    let effects = harness.receive(9, Message::Seal { configuration: now, attempt: 1 });
    assert!(matches!(effects[..], [ReplicaEffect::Damaged(_)]), "{effects:?}");
}

#[test]
fn acknowledgement_from_a_non_successor_is_ignored() {
    let mut harness = primary();
    assert_eq!(harness.receive(3, acknowledged(1, at(1, 1), at(1, 1))), vec![]);
    assert_eq!(harness.replica.status().commit, None);
}

#[test]
fn acknowledgement_of_unsent_entries_is_ignored() {
    let mut harness = primary();
    let barrier =
        Message::Acknowledged { epoch: Epoch(1), received: at(1, 0), durable: at(1, 0), barrier: 1, gap: false };
    for claim in [acknowledged(1, at(1, 0), at(1, 1)), acknowledged(1, at(1, 2), at(1, 1)), barrier] {
        assert_eq!(harness.receive(2, claim.clone()), vec![], "{claim:?}");
    }
    assert_eq!(harness.replica.status().commit, None);
}

#[test]
fn late_acknowledgement_does_not_lower_progress() {
    let mut harness = primary();
    harness.receive(2, acknowledged(1, at(1, 1), at(1, 1)));
    harness.step(ReplicaEvent::ReadRequested { number: 5 });
    let passed =
        Message::Acknowledged { epoch: Epoch(1), received: at(1, 1), durable: at(1, 1), barrier: 1, gap: false };
    harness.receive(2, passed);
    harness.receive(2, acknowledged(1, at(1, 0), at(1, 0)));
    let link = harness.replica.status().link.unwrap();
    assert_eq!((link.sent, link.received, link.durable), (LogIndex(1), LogIndex(1), LogIndex(1)));
    harness.step(ReplicaEvent::ReadRequested { number: 6 });
    let passed =
        Message::Acknowledged { epoch: Epoch(1), received: at(1, 1), durable: at(1, 1), barrier: 2, gap: false };
    let effects = harness.receive(2, passed);
    assert_eq!(effects, vec![ReplicaEffect::ReadConfirmed { number: 6, index: LogIndex(1) }]);
}

#[test]
fn reconnected_successor_is_not_sent_received_entries_again() {
    let mut harness = primary();
    harness.receive(2, acknowledged(1, None, None));
    harness.step(ReplicaEvent::Connected(DiskId(2))); // All entries are sent again.
    harness.receive(2, acknowledged(1, at(1, 1), None));
    let gap = Message::Acknowledged { epoch: Epoch(1), received: None, durable: None, barrier: 0, gap: true };
    assert_eq!(harness.receive(2, gap), vec![], "a gap that was told before the rest came");
    let effects = harness.propose(&["2@1"]);
    assert_eq!(effects[1], send(2, append(1, at(1, 1), &[(1, 2)], None)));
}

#[test]
fn late_barrier_does_not_lower_the_confirmed_barrier() {
    let mut harness = Harness::member(3, PersistOrder::Parallel, ChainTiming::default());
    let barrier =
        |barrier| Message::Append { epoch: Epoch(1), previous: None, entries: Vec::new(), commit: None, barrier };
    let passed = |barrier| {
        send(2, Message::Acknowledged { epoch: Epoch(1), received: None, durable: None, barrier, gap: false })
    };
    assert_eq!(harness.receive(2, barrier(2)), vec![passed(2)]);
    assert_eq!(harness.receive(2, barrier(1)), vec![]);
    assert_eq!(harness.step(ReplicaEvent::Tick), vec![passed(2)]);
}

#[test]
fn middle_member_reports_the_last_barrier_confirmed_behind_it() {
    let mut harness = Harness::member(2, PersistOrder::Parallel, ChainTiming::default());
    let asked = Message::Append { epoch: Epoch(1), previous: None, entries: Vec::new(), commit: None, barrier: 2 };
    harness.receive(1, asked);
    let passed =
        |barrier| Message::Acknowledged { epoch: Epoch(1), received: None, durable: None, barrier, gap: false };
    assert_eq!(harness.receive(3, passed(2)), vec![send(1, passed(2))]);
    assert_eq!(harness.receive(3, passed(1)), vec![], "of a connection that was cut");
    assert!(harness.step(ReplicaEvent::Tick).contains(&send(1, passed(2))));
}

#[test]
fn entries_with_falling_epochs_or_gaps_are_dropped() {
    let mut harness = Harness::new(member_id(2), PersistOrder::Parallel, ChainTiming::default(), entries(&[(1, 0)]));
    harness.configure(configuration(3, &[member_id(1), member_id(2)], at(1, 0)));
    for positions in [[(3, 1), (2, 2)], [(3, 1), (3, 3)], [(3, 2), (3, 3)], [(4, 1), (4, 2)]] {
        assert_eq!(harness.receive(1, append(3, at(1, 0), &positions, None)), vec![], "{positions:?}");
    }
    let mut learner = Harness::new(member_id(4), PersistOrder::Parallel, ChainTiming::default(), Vec::new());
    learner.configure(configuration(3, &[member_id(1), member_id(2)], at(1, 0)));
    for positions in [[(2, 0), (1, 1)], [(1, 0), (1, 2)], [(1, 1), (1, 2)], [(4, 0), (4, 1)]] {
        assert_eq!(learner.receive(2, fetched(3, FIRST, None, &positions)), vec![], "{positions:?}");
    }
}

#[test]
fn answer_of_another_epoch_source_or_request_is_ignored() {
    let mut harness = Harness::new(member_id(4), PersistOrder::Parallel, ChainTiming::default(), Vec::new());
    harness.configure(configuration(3, &[member_id(1), member_id(2)], at(1, 0)));
    harness.receive(1, fetched(3, FIRST, None, &[(1, 0)]));
    harness.receive(2, fetched(3, FIRST + 1, None, &[(1, 0)]));
    harness.receive(2, fetched(2, FIRST, None, &[(1, 0)]));
    assert_eq!(harness.log.last(), None);
    harness.receive(2, fetched(3, FIRST, None, &[(1, 0)]));
    assert_eq!(harness.log.last(), at(1, 0));
}

#[test]
fn source_naming_a_position_beyond_the_request_is_ignored() {
    let log = entries(&[(1, 0), (1, 1), (1, 2), (1, 3)]);
    let start = configuration(3, &[member_id(1), member_id(2)], at(2, 7));
    let mut harness = Harness::new(member_id(4), PersistOrder::Parallel, ChainTiming::default(), log);
    harness.configure(start);
    // The source names a position that is above the position in the `Fetch`.
    assert_eq!(harness.receive(2, fetched(3, FIRST, at(2, 3), &[])), vec![], "a greater epoch");
    harness.step(ReplicaEvent::Tick);
    assert_eq!(harness.receive(2, fetched(3, FIRST + 1, at(1, 9), &[])), vec![], "a greater index");
    assert_eq!(harness.log.last(), at(1, 3));
    let mut harness =
        Harness::new(member_id(4), PersistOrder::Parallel, ChainTiming::default(), entries(&[(2, 0), (2, 1)]));
    harness.configure(configuration(3, &[member_id(1), member_id(2)], at(2, 7)));
    assert_eq!(harness.receive(2, fetched(3, FIRST, at(1, 9), &[])), vec![], "a greater index of a lesser epoch");
}

#[test]
fn primary_limits_the_bytes_of_uncommitted_entries() {
    for order in [PersistOrder::BackupsFirst, PersistOrder::Parallel] {
        let timing = ChainTiming { message_bytes_max: 1, ..ChainTiming::default() };
        let mut harness = Harness::member(1, order, timing);
        let refused = |effects: Vec<ReplicaEffect>| matches!(effects[0], ReplicaEffect::Refused(_));
        let taken = (1..1_000).take_while(|_| !refused(harness.propose(&["0123456789"]))).count();
        assert_eq!(taken, 4, "32 bytes may wait, {order:?}");
        harness.receive(2, acknowledged(1, at(1, 2), at(1, 2)));
        assert!(refused(harness.propose(&["x"])), "this disk is slow, {order:?}");
        harness.durable(at(1, 1));
        assert!(refused(harness.propose(&["x"])), "it would overtake the one before, {order:?}");
        harness.durable(at(1, 2));
        assert!(!refused(harness.propose(&["x"])), "less than half is left, {order:?}");
    }
}

#[test]
fn primary_refuses_reads_when_too_many_wait() {
    let mut harness = primary();
    harness.receive(2, acknowledged(1, at(1, 1), at(1, 1)));
    let room = 1 << 16;
    for number in 0..room {
        let effects = harness.step(ReplicaEvent::ReadRequested { number });
        assert!(!effects.contains(&ReplicaEffect::ReadRefused { number }), "{number} others wait");
    }
    assert_eq!(
        harness.step(ReplicaEvent::ReadRequested { number: room }),
        vec![ReplicaEffect::ReadRefused { number: room }]
    );
}
