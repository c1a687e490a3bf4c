//! Tests that the ledger of a load finds each planted defect, and reports nothing else.

use std::collections::BTreeMap;

use super::{
    journal::Runs,
    ledger::{Ack, Counts, Ledger, Push},
};

fn ack(log_index: u64) -> Ack {
    Ack { log_index, execution: Some(log_index - 9), digest: log_index }
}

fn push(log_index: u64, number: u64) -> Push {
    Push { cursor: (log_index, 0), number }
}

fn runs(doubled: u64, runs: &[(u64, u64)]) -> Runs {
    Runs { doubled, runs: runs.to_vec() }
}

/// One writer, whose requests 0, 1 and 2 were acknowledged and pushed at log indexes 10, 11 and 12.
fn ledger() -> Ledger {
    let mut ledger = Ledger::new(1, true);
    for number in 0..3 {
        assert_eq!(ledger.send(0), number);
        ledger.acknowledge(0, number, ack(10 + number));
        ledger.receive(0, push(10 + number, number));
    }
    ledger
}

/// Whether no defect was counted.
fn is_clean(counts: &Counts) -> bool {
    let Counts { lost, doubled, stale, missing, phantom, disordered, expired, .. } = counts;
    [lost, doubled, stale, missing, phantom, disordered, expired].into_iter().all(|count| *count == 0)
}

/// Closes the ledger. Returns its counts without the three acknowledgements and events of [`ledger`].
fn close(ledger: Ledger, executed: Runs) -> Counts {
    let (counts, defects) = ledger.close(&[executed]);
    assert_eq!(defects.is_empty(), is_clean(&counts), "{defects:?}");
    Counts { acknowledged: counts.acknowledged - 3, pushes: counts.pushes - 3, ..counts }
}

#[test]
fn good_run_has_no_defects() {
    let mut ledger = ledger();
    let read = ledger.begin_read(0);
    ledger.end_read(read, "n1", 12, &runs(0, &[(0, 3)]));
    assert_eq!(close(ledger, runs(0, &[(0, 3)])), Counts { reads: 1, ..Counts::default() });
}

#[test]
fn lost_request_is_found() {
    // Request 2 was acknowledged but isn't in the final state. Its event had arrived, and counts as a phantom.
    assert_eq!(close(ledger(), runs(0, &[(0, 2)])), Counts { lost: 1, phantom: 1, ..Counts::default() });
}

#[test]
fn repeated_execution_is_found() {
    assert_eq!(close(ledger(), runs(1, &[(0, 3)])), Counts { doubled: 1, ..Counts::default() });
}

#[test]
fn answers_with_different_executions_are_found() {
    for other in [Ack { execution: Some(9), ..ack(12) }, Ack { digest: 9, ..ack(12) }, ack(13)] {
        let mut ledger = ledger();
        ledger.acknowledge(0, 2, ack(12)); // An equal answer is no defect.
        ledger.acknowledge(0, 2, other);
        assert_eq!(close(ledger, runs(0, &[(0, 3)])), Counts { doubled: 1, ..Counts::default() });
    }
}

#[test]
fn log_index_shared_by_two_requests_is_found() {
    let mut ledger = ledger();
    ledger.send(0);
    ledger.acknowledge(0, 3, ack(12));
    let counts = close(ledger, runs(0, &[(0, 4)]));
    // Request 3 has the log index of request 2, so it is also out of order. Its event is missing.
    assert_eq!(counts, Counts { acknowledged: 1, doubled: 1, disordered: 1, missing: 1, ..Counts::default() });
}

#[test]
fn acks_out_of_log_order_are_found() {
    let mut ledger = Ledger::new(1, true);
    for (number, log_index) in [(0, 11), (1, 10)] {
        ledger.send(0);
        ledger.acknowledge(0, number, ack(log_index));
    }
    let (counts, _) = ledger.close(&[runs(0, &[(0, 2)])]);
    assert_eq!((counts.disordered, counts.missing), (1, 2));
}

#[test]
fn executions_out_of_log_order_are_found() {
    let mut ledger = Ledger::new(2, true);
    ledger.send(0);
    ledger.acknowledge(0, 0, Ack { log_index: 10, execution: Some(2), digest: 0 });
    ledger.send(1);
    ledger.acknowledge(1, 0, Ack { log_index: 11, execution: Some(1), digest: 0 });
    let (counts, _) = ledger.close(&[runs(0, &[(0, 1)]), runs(0, &[(0, 1)])]);
    assert_eq!((counts.disordered, counts.doubled), (1, 0));
}

#[test]
fn missing_event_is_found() {
    let mut ledger = ledger();
    ledger.send(0);
    ledger.acknowledge(0, 3, ack(13));
    ledger.send(0);
    ledger.acknowledge(0, 4, ack(14));
    ledger.receive(0, push(14, 4));
    let executed = runs(0, &[(0, 5)]);
    assert!(!ledger.all_received(std::slice::from_ref(&executed)));
    assert_eq!(close(ledger, executed), Counts { acknowledged: 2, pushes: 1, missing: 1, ..Counts::default() });
}

#[test]
fn event_out_of_order_is_found() {
    let mut ledger = ledger();
    ledger.send(0);
    ledger.receive(0, push(9, 3));
    let counts = close(ledger, runs(0, &[(0, 4)]));
    assert_eq!(counts, Counts { unknown: 1, pushes: 1, disordered: 1, ..Counts::default() });
}

#[test]
fn event_at_another_log_index_than_its_ack_is_found() {
    let mut ledger = ledger();
    ledger.send(0);
    ledger.acknowledge(0, 3, ack(14));
    ledger.receive(0, push(13, 3));
    let counts = close(ledger, runs(0, &[(0, 4)]));
    assert_eq!(counts, Counts { acknowledged: 1, pushes: 1, disordered: 1, ..Counts::default() });
}

#[test]
fn subscriber_that_goes_back_must_receive_the_same_events() {
    let mut good = ledger();
    assert_eq!(good.rewind(0, 2), Some((10, 0)));
    good.receive(0, push(11, 1));
    good.receive(0, push(12, 2));
    assert_eq!(close(good, runs(0, &[(0, 3)])), Counts::default());

    let mut gap = ledger();
    assert_eq!(gap.rewind(0, 9), None);
    gap.receive(0, push(11, 1));
    assert_eq!(close(gap, runs(0, &[(0, 3)])), Counts { disordered: 1, ..Counts::default() });
}

#[test]
fn read_without_an_acknowledged_request_is_stale() {
    let mut ledger = ledger();
    let early = ledger.begin_read(0);
    ledger.send(0);
    ledger.acknowledge(0, 3, ack(13));
    let late = ledger.begin_read(0);
    let old = runs(0, &[(0, 3)]);
    ledger.receive(0, push(13, 3));
    ledger.end_read(early, "n1", 12, &old); // This read began before the last acknowledgement.
    ledger.end_read(late, "n1", 12, &old);
    let counts = close(ledger, runs(0, &[(0, 4)]));
    assert_eq!(counts, Counts { acknowledged: 1, pushes: 1, reads: 2, stale: 1, ..Counts::default() });
}

#[test]
fn read_that_shows_less_than_an_earlier_one_is_stale() {
    let mut ledger = ledger();
    ledger.send(0); // Request 3 is executed and read, but never acknowledged.
    ledger.receive(0, push(13, 3));
    let first = ledger.begin_read(0);
    ledger.end_read(first, "n1", 13, &runs(0, &[(0, 4)]));
    let second = ledger.begin_read(0);
    ledger.end_read(second, "n2", 12, &runs(0, &[(0, 3)]));
    let counts = close(ledger, runs(0, &[(0, 4)]));
    assert_eq!(counts, Counts { unknown: 1, pushes: 1, reads: 2, stale: 1, ..Counts::default() });
}

#[test]
fn execution_of_an_unsent_or_refused_request_is_a_phantom() {
    let mut ledger = ledger();
    ledger.send(0);
    ledger.refuse(0, 3);
    ledger.receive(0, push(13, 3));
    ledger.receive(0, push(14, 4));
    let counts = close(ledger, runs(0, &[(0, 5)]));
    assert_eq!(counts, Counts { pushes: 2, phantom: 2, ..Counts::default() });
}

#[test]
fn unknown_outcome_is_no_defect() {
    for executed in [runs(0, &[(0, 3)]), runs(0, &[(0, 4)])] {
        let mut ledger = ledger();
        ledger.send(0);
        if executed.runs[0].1 == 4 {
            ledger.receive(0, push(13, 3));
        }
        let counts = close(ledger, executed);
        assert_eq!((counts.unknown, is_clean(&counts)), (1, true));
    }
}

#[test]
fn repeated_event_is_a_defect_unless_its_request_was_executed_again() {
    for (doubled, pushed_again) in [(0, 1), (1, 0)] {
        let mut ledger = ledger();
        ledger.receive(0, Push { cursor: (12, 1), number: 2 });
        let counts = close(ledger, runs(doubled, &[(0, 3)]));
        assert_eq!(counts, Counts { pushes: 1, doubled: doubled + pushed_again, ..Counts::default() });
    }
}

#[test]
fn expired_session_is_a_defect() {
    let mut ledger = ledger();
    ledger.send(0);
    ledger.expire(0, 3);
    assert_eq!(close(ledger, runs(0, &[(0, 3)])), Counts { unknown: 1, expired: 1, ..Counts::default() });
}

#[test]
fn unanswered_readers_are_listed() {
    let mut ledger = Ledger::new(1, true);
    ledger.add_reader("n1");
    ledger.add_reader("n2");
    ledger.count_answered_read("n2");
    assert_eq!(*ledger.answered_reads(), BTreeMap::from([("n1".into(), 0), ("n2".into(), 1)]));
}

#[test]
fn read_of_an_unsent_request_is_a_phantom() {
    let mut ledger = ledger();
    let read = ledger.begin_read(0);
    ledger.end_read(read, "n1", 12, &runs(0, &[(0, 4)]));
    assert!(ledger.first_defect().unwrap().contains("had sent only 3 requests"));
}
