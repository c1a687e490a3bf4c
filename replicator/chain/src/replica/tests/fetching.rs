//! Tests of learners and their sources, and of the search for the last entry that two logs have in common.

use super::*;
use crate::ChainRole;

const FIRST: u64 = (1 << 32) + 1;

fn question(epoch: u64, last: Option<Position>, number: u64) -> Message {
    Message::Fetch { epoch: Epoch(epoch), attempt: None, last, number }
}

fn answer(number: u64, previous: Option<Position>, positions: &[(u64, u64)], commit: Option<Position>) -> Message {
    Message::Fetched { epoch: Epoch(3), number, previous, entries: entries(positions), commit }
}

/// A learner on disk 4 in epoch 3, whose members are the disks 1 to 3.
fn learner(log: Vec<LogEntry>) -> Harness {
    learner_after(at(2, 3), log)
}

fn learner_after(start: Option<Position>, log: Vec<LogEntry>) -> Harness {
    let mut harness = Harness::new(member_id(4), PersistOrder::Parallel, ChainTiming::default(), log);
    let now = configuration(3, &[member_id(1), member_id(2), member_id(3)], start);
    let last = harness.log.last();
    assert!(harness.configure(now.clone()).ends_with(&[ReplicaEffect::Left(now), send(3, question(3, last, FIRST))]));
    assert_eq!(harness.replica.status().role, ChainRole::Learner);
    harness
}

#[test]
fn learner_fetches_committed_entries_from_the_tail() {
    let mut harness = learner(Vec::new());
    let effects = harness.receive(3, answer(FIRST, None, &[(1, 0), (1, 1)], at(3, 4)));
    let expected =
        vec![ReplicaEffect::AppendLog(entries(&[(1, 0), (1, 1)])), send(3, question(3, at(1, 1), FIRST + 1))];
    assert_eq!(effects, expected);
    assert_eq!(harness.durable(at(1, 0)), vec![ReplicaEffect::Committed(Position::new(1, 0))]);
    let effects = harness.receive(3, answer(FIRST + 1, at(1, 1), &[(2, 2), (2, 3), (3, 4)], at(3, 4)));
    assert_eq!(effects, vec![ReplicaEffect::AppendLog(entries(&[(2, 2), (2, 3), (3, 4)]))]);
    let next = send(3, question(3, at(3, 4), FIRST + 2));
    assert_eq!(
        harness.durable(at(3, 4)),
        vec![ReplicaEffect::Committed(Position::new(3, 4)), next],
        "at the disk's pace"
    );
    assert_eq!(
        harness.receive(3, answer(FIRST + 2, at(3, 4), &[], at(3, 4))),
        vec![],
        "there is no more until the tick"
    );
    assert_eq!(harness.step(ReplicaEvent::Tick), vec![send(3, question(3, at(3, 4), FIRST + 3))]);
}

#[test]
fn learner_does_not_commit_beyond_the_chain() {
    let mut harness = learner(entries(&[(1, 0), (1, 1), (2, 2), (2, 3), (3, 4)]));
    assert_eq!(harness.replica.status().commit, at(2, 3), "the start is in its log");
    assert_eq!(harness.receive(3, answer(FIRST, at(3, 4), &[], at(2, 3))), vec![]);
    assert_eq!(harness.replica.status().commit, at(2, 3));
}

#[test]
fn learner_truncates_entries_that_the_chain_dropped() {
    let mut harness = learner(entries(&[(1, 0), (1, 1), (1, 2)]));
    assert_eq!(harness.receive(3, answer(FIRST, at(1, 1), &[], at(3, 4))), vec![ReplicaEffect::TruncateLog(at(1, 1))]);
    assert_eq!(harness.step(ReplicaEvent::Tick), vec![], "asked before the truncation is durable");
    assert_eq!(harness.durable(at(1, 1)), vec![send(3, question(3, at(1, 1), FIRST + 1))]);
    let effects = harness.receive(3, answer(FIRST + 1, at(1, 1), &[(2, 2), (2, 3), (3, 4)], at(3, 4)));
    let appended = ReplicaEffect::AppendLog(entries(&[(2, 2), (2, 3), (3, 4)]));
    assert_eq!(effects, vec![appended, ReplicaEffect::Committed(Position::new(1, 1))], "what both have is committed");
}

#[test]
fn last_common_entry_of_diverged_logs_is_found_in_few_requests() {
    // Epochs of the learner's entries: 1 1 2 2 2. Epochs of the chain's entries: 1 1 1 3 3.
    let mut harness = learner_after(at(1, 2), entries(&[(1, 0), (1, 1), (2, 2), (2, 3), (2, 4)]));
    let mut source = Harness::new(
        member_id(3),
        PersistOrder::Parallel,
        ChainTiming::default(),
        entries(&[(1, 0), (1, 1), (1, 2), (3, 3), (3, 4)]),
    );
    source.configure(configuration(3, &[member_id(3)], at(3, 4)));
    let mut message = question(3, at(2, 4), FIRST);
    for _ in 0..6 {
        let Some(ReplicaEffect::Send { message: reply, .. }) = source.receive(4, message).pop() else {
            panic!("no answer")
        };
        let mut effects = harness.receive(3, reply);
        if let [ReplicaEffect::TruncateLog(last)] = effects[..] {
            effects = harness.durable(last);
        }
        match effects.pop() {
            Some(ReplicaEffect::Send { message: next, .. }) => message = next,
            _ => break,
        }
    }
    assert_eq!(harness.log.entries, source.log.entries);
}

#[test]
fn restarted_member_does_not_truncate_its_log() {
    // The disk acknowledged entry 4 in its earlier incarnation. The primary, whose own log doesn't have the entry yet
    // (backups first), may still commit it.
    let again = MemberId { incarnation: Incarnation(2), ..member_id(2) };
    let log = entries(&[(1, 0), (1, 1), (2, 2), (2, 3), (3, 4)]);
    let mut harness = Harness::new(again, PersistOrder::BackupsFirst, ChainTiming::default(), log);
    harness.configure(configuration(3, &[member_id(1), member_id(2)], at(2, 3)));
    let effects = harness.receive(1, answer((2 << 32) + 1, at(2, 3), &[], at(2, 3)));
    assert_eq!((effects, harness.log.last()), (vec![], at(3, 4)));
    harness.step(ReplicaEvent::Tick);
    let effects = harness.receive(1, answer((2 << 32) + 2, at(3, 4), &[(3, 5)], at(3, 5)));
    assert_eq!(effects[0], ReplicaEffect::AppendLog(entries(&[(3, 5)])), "appending is safe");
}

#[test]
fn learner_with_an_earlier_promise_does_not_truncate_its_log() {
    // The disk has made a promise and restarted. The attempt may have succeeded, with this disk in the next chain.
    let again = MemberId { incarnation: Incarnation(2), ..member_id(4) };
    let log = MemoryLog::from(entries(&[(1, 0), (1, 1), (2, 2), (2, 3), (3, 4)]));
    let promise = Promise { epoch: Epoch(3), attempt: 1 };
    let replica = Replica::new(again, promise, PersistOrder::Parallel, ChainTiming::default(), log.last());
    let mut harness = Harness { replica, log };
    harness.configure(configuration(3, &[member_id(1), member_id(2), member_id(3)], at(2, 3)));
    let effects = harness.receive(3, answer((2 << 32) + 1, at(2, 3), &[], at(2, 3)));
    assert_eq!((effects, harness.log.last()), (vec![], at(3, 4)));
}

#[test]
fn sealed_learner_appends_until_it_gets_a_target() {
    let mut harness = learner(Vec::new());
    let seal = Message::Seal {
        configuration: configuration(3, &[member_id(1), member_id(2), member_id(3)], at(2, 3)),
        attempt: 1,
    };
    harness.receive(9, seal);
    let promise = Promise { epoch: Epoch(3), attempt: 1 };
    harness.step(ReplicaEvent::PromiseStored(promise));
    assert_eq!(harness.receive(3, answer(FIRST, None, &[(1, 0)], at(1, 0))), vec![], "asked before it was sealed");
    assert_eq!(harness.step(ReplicaEvent::Tick), vec![send(3, question(3, None, FIRST + 1))]);
    let effects = harness.receive(3, answer(FIRST + 1, None, &[(1, 0)], at(1, 0)));
    assert_eq!(effects, vec![ReplicaEffect::AppendLog(entries(&[(1, 0)]))]);
    let effects = harness.receive(9, Message::Equalise { promise, target: at(3, 1), source: DiskId(1) });
    let asked = Message::Fetch { epoch: Epoch(3), attempt: Some(1), last: at(1, 0), number: FIRST + 2 };
    assert_eq!(effects, vec![send(1, asked)]);
    assert_eq!(harness.durable(at(1, 0)), vec![], "the tail is not asked any more");
}

#[test]
fn silent_source_is_skipped_and_the_timeout_doubles() {
    let mut harness = learner(Vec::new());
    let mut asked = Vec::new();
    for tick in 1..=50 {
        for effect in harness.step(ReplicaEvent::Tick) {
            let ReplicaEffect::Send { to, message } = effect else { panic!("{effect:?}") };
            assert_eq!(message, question(3, None, FIRST));
            asked.push((tick, to.0));
        }
    }
    assert_eq!(asked, [(6, 2), (18, 1), (42, 3)]);
}

#[test]
fn late_answer_is_accepted_and_extends_the_next_timeout() {
    let mut harness = learner(Vec::new());
    (0..10).for_each(|_| drop(harness.step(ReplicaEvent::Tick))); // Meanwhile another source was asked.
    let effects = harness.receive(3, answer(FIRST, None, &[(1, 0)], at(3, 4)));
    let next = send(3, question(3, at(1, 0), FIRST + 1));
    assert_eq!(effects, vec![ReplicaEffect::AppendLog(entries(&[(1, 0)])), next]);
    assert_eq!(harness.receive(2, answer(FIRST, None, &[(1, 0)], at(3, 4))), vec![], "the same once more");
    harness.durable(at(1, 0));
    assert!(
        (0..11).all(|_| harness.step(ReplicaEvent::Tick).is_empty()),
        "asked again while the answer may be on its way"
    );
    assert_eq!(harness.step(ReplicaEvent::Tick), vec![send(2, question(3, at(1, 0), FIRST + 1))]);
}

#[test]
fn fetch_request_is_repeated_after_a_reconnect() {
    let mut harness = learner(Vec::new());
    assert_eq!(harness.step(ReplicaEvent::Connected(DiskId(3))), vec![send(3, question(3, None, FIRST))]);
    assert_eq!(harness.step(ReplicaEvent::Connected(DiskId(2))), vec![]);
}

#[test]
fn learner_with_a_full_disk_fetches_at_most_one_window() {
    let few_entries = ChainTiming { window_entries_max: 4, ..ChainTiming::default() };
    let few_bytes = ChainTiming { message_bytes_max: 1, ..ChainTiming::default() };
    for timing in [few_entries, few_bytes] {
        let mut harness = Harness::new(member_id(4), PersistOrder::Parallel, timing, Vec::new());
        harness.configure(configuration(3, &[member_id(1), member_id(2), member_id(3)], at(2, 3)));
        let positions = [(1, 0), (1, 1), (1, 2), (1, 3), (1, 4), (1, 5)];
        let effects = harness.receive(3, answer(FIRST, None, &positions, at(3, 9)));
        assert_eq!(effects, vec![ReplicaEffect::AppendLog(entries(&positions))], "{timing:?}");
        assert!((0..50).all(|_| harness.step(ReplicaEvent::Tick).is_empty()), "{timing:?}");
        assert_eq!(harness.durable(at(1, 5)).pop(), Some(send(3, question(3, at(1, 5), FIRST + 1))), "{timing:?}");
    }
}

#[test]
fn active_member_serves_committed_entries() {
    let mut harness = Harness::member(3, PersistOrder::Parallel, ChainTiming::default());
    harness.receive(2, append(1, None, &[(1, 0), (1, 1)], None));
    harness.durable(at(1, 1));
    harness.receive(2, append(1, at(1, 1), &[], at(1, 0)));
    let fetched = |number, previous, positions: &[(u64, u64)]| {
        let entries = entries(positions);
        send(4, Message::Fetched { epoch: Epoch(1), number, previous, entries, commit: at(1, 0) })
    };
    assert_eq!(harness.receive(4, question(1, None, 1)), vec![fetched(1, None, &[(1, 0)])]);
    assert_eq!(harness.receive(4, question(1, at(1, 1), 2)), vec![fetched(2, at(1, 1), &[])]);
    assert_eq!(harness.receive(4, question(1, at(1, 7), 3)), vec![fetched(3, at(1, 1), &[])], "names its own end");
    let attempt = Message::Fetch { epoch: Epoch(1), attempt: Some(1), last: None, number: 4 };
    assert_eq!(harness.receive(4, attempt), vec![], "it has promised no attempt");
}

#[test]
fn sealed_member_serves_only_its_attempt_and_a_learner_nobody() {
    let mut harness = Harness::member(3, PersistOrder::Parallel, ChainTiming::default());
    harness.receive(2, append(1, None, &[(1, 0), (1, 1)], None));
    harness.receive(
        9,
        Message::Seal {
            configuration: configuration(1, &[member_id(1), member_id(2), member_id(3)], None),
            attempt: 2,
        },
    );
    let ask = |attempt| Message::Fetch { epoch: Epoch(1), attempt, last: at(1, 0), number: 1 };
    for other in [None, Some(1), Some(3)] {
        assert_eq!(harness.receive(2, ask(other)), vec![]);
    }
    let entries = entries(&[(1, 1)]);
    let fetched = Message::Fetched { epoch: Epoch(1), number: 1, previous: at(1, 0), entries, commit: None };
    assert_eq!(harness.receive(2, ask(Some(2))), vec![send(2, fetched)]);
    assert_eq!(learner(Vec::new()).receive(2, question(3, None, 1)), vec![]);
}

fn purged(number: u64, through: Position) -> Message {
    Message::Purged { epoch: Epoch(3), number, through }
}

#[test]
fn source_reports_purged_entries() {
    let log = entries(&[(1, 0), (1, 1), (2, 2), (2, 3)]);
    let mut source = Harness::new(member_id(3), PersistOrder::Parallel, ChainTiming::default(), log);
    source.configure(configuration(3, &[member_id(3)], at(2, 3)));
    source.log.purged = at(2, 2);
    let told = vec![send(4, purged(FIRST, Position::new(2, 2)))];
    assert_eq!(source.receive(4, question(3, None, FIRST)), told, "an empty log");
    assert_eq!(source.receive(4, question(3, at(1, 1), FIRST)), told, "one that ends too early");
    assert_eq!(source.receive(4, question(3, at(1, 9), FIRST)), told, "one of another history");
    let meet = Message::Fetched {
        epoch: Epoch(3),
        number: FIRST,
        previous: at(2, 2),
        entries: entries(&[(2, 3)]),
        commit: at(2, 3),
    };
    assert_eq!(source.receive(4, question(3, at(2, 2), FIRST)), vec![send(4, meet)], "the purged end is still known");
}

#[test]
fn learner_installs_an_image_and_fetches_the_entries_after_it() {
    let mut harness = learner(entries(&[(1, 0), (1, 1), (1, 2)]));
    let image = Position::new(3, 9);
    let wanted = vec![ReplicaEffect::GetImage { from: DiskId(3), at_least: Position::new(3, 6) }];
    assert_eq!(harness.receive(3, purged(FIRST, Position::new(3, 6))), wanted);
    assert_eq!(harness.step(ReplicaEvent::Tick), vec![], "one question at a time");
    assert_eq!(harness.step(ReplicaEvent::ImageReceived(Some(image))), vec![ReplicaEffect::EnterImage(image)]);
    let status = harness.replica.status();
    assert_eq!((status.last, status.commit), (Some(image), Some(image)), "nothing of the old log is left");
    assert_eq!(harness.step(ReplicaEvent::Tick), vec![], "nothing is fetched before the log is there");
    assert_eq!(harness.durable(Some(image)), vec![send(3, question(3, Some(image), FIRST + 1))]);
}

#[test]
fn image_within_the_log_keeps_later_entries() {
    let mut harness = learner(entries(&[(1, 0), (1, 1), (2, 2), (2, 3), (3, 4), (3, 5)]));
    harness.receive(3, purged(FIRST, Position::new(3, 4)));
    let image = Position::new(3, 4);
    assert_eq!(harness.step(ReplicaEvent::ImageReceived(Some(image))), vec![ReplicaEffect::EnterImage(image)]);
    assert_eq!((harness.replica.status().last, harness.replica.status().commit), (at(3, 5), at(3, 4)));
}

#[test]
fn learner_asks_the_next_source_after_a_failed_image_transfer() {
    let mut harness = learner(Vec::new());
    harness.receive(3, purged(FIRST, Position::new(2, 2)));
    assert_eq!(harness.step(ReplicaEvent::ImageReceived(None)), vec![]);
    assert_eq!(harness.step(ReplicaEvent::Tick), vec![send(2, question(3, None, FIRST + 1))]);
}

#[test]
fn failed_image_transfers_back_off() {
    let mut harness = learner(Vec::new());
    harness.receive(3, purged(FIRST, Position::new(2, 2)));
    for wait in [20, 40, 80, 160, 320, 640, 1_200, 1_200] {
        harness.step(ReplicaEvent::ImageReceived(None));
        let wants = |harness: &mut Harness| match harness.step(ReplicaEvent::Tick)[..] {
            [ReplicaEffect::Send { to, message: Message::Fetch { number, .. } }] => {
                !harness.receive(to.0, purged(number, Position::new(2, 2))).is_empty()
            }
            ref other => panic!("{other:?}"),
        };
        assert_eq!((1..).find(|_| wants(&mut harness)), Some(wait));
    }
}

#[test]
fn answer_from_before_an_image_is_ignored() {
    let mut harness = learner(Vec::new());
    harness.receive(3, purged(FIRST, Position::new(3, 6)));
    // In the next epoch, the learner asks another source, while the image is still on its way.
    let effects = harness.configure(configuration(4, &[member_id(1), member_id(2)], at(3, 12)));
    assert_eq!(effects.last(), Some(&send(2, question(4, None, FIRST + 1))));
    let image = Position::new(3, 9);
    assert_eq!(harness.step(ReplicaEvent::ImageReceived(Some(image))), vec![ReplicaEffect::EnterImage(image)]);
    assert_eq!(harness.durable(Some(image)), vec![send(2, question(4, Some(image), FIRST + 2))]);
    let (previous, entries, commit) = (None, entries(&[(1, 0)]), at(3, 12));
    let late = Message::Fetched { epoch: Epoch(4), number: FIRST + 1, previous, entries, commit };
    assert_eq!(harness.receive(2, late), vec![]);
}

#[test]
fn image_is_ignored_after_a_seal_or_by_a_replica_beyond_it() {
    let mut harness = learner(Vec::new());
    harness.receive(3, purged(FIRST, Position::new(2, 2)));
    harness.receive(
        9,
        Message::Seal {
            configuration: configuration(3, &[member_id(1), member_id(2), member_id(3)], at(2, 3)),
            attempt: 1,
        },
    );
    assert_eq!(harness.step(ReplicaEvent::ImageReceived(at(2, 2))), vec![], "it has told its end");

    let mut harness = learner(entries(&[(1, 0), (1, 1), (2, 2), (2, 3)]));
    harness.receive(3, purged(FIRST, Position::new(3, 6)));
    assert_eq!(harness.step(ReplicaEvent::ImageReceived(at(2, 2))), vec![], "below what is committed here");
}

#[test]
fn learner_tells_the_coordinator_that_the_target_needs_an_image() {
    let (mut harness, promise) = (learner(Vec::new()), crate::Promise { epoch: Epoch(3), attempt: 5 });
    let configuration = configuration(3, &[member_id(1), member_id(2), member_id(3)], at(2, 3));
    harness.receive(9, Message::Seal { configuration, attempt: promise.attempt });
    let asked = harness.receive(9, Message::Equalise { promise, target: at(3, 9), source: DiskId(1) });
    let [ReplicaEffect::Send { message: Message::Fetch { number, .. }, .. }] = asked[..] else { panic!("{asked:?}") };
    let through = Position::new(3, 6);
    assert_eq!(harness.receive(1, purged(number, through)), vec![send(9, purged(promise.attempt, through))]);
}

#[test]
fn replica_that_may_be_in_the_chain_installs_no_image() {
    let again = MemberId { incarnation: Incarnation(2), ..member_id(2) };
    let mut harness =
        Harness::new(again, PersistOrder::Parallel, ChainTiming::default(), entries(&[(1, 0), (2, 1), (2, 2), (2, 3)]));
    harness.configure(configuration(3, &[member_id(1), member_id(2)], at(2, 3)));
    assert_eq!(harness.receive(1, purged((2 << 32) + 1, Position::new(3, 6))), vec![]);
}
