//! Tests of active members: proposing, appending, acknowledging, committing, reading.

use super::*;
use crate::{ChainRole, ProposalRefusal};

fn timing() -> ChainTiming {
    ChainTiming { window_entries_max: 4, message_bytes_max: 1_000, ..ChainTiming::default() }
}

fn acknowledgement_of(
    epoch: u64,
    received: Option<Position>,
    durable: Option<Position>,
    barrier: u64,
    gap: bool,
) -> Message {
    Message::Acknowledged { epoch: Epoch(epoch), received, durable, barrier, gap }
}

fn news(previous: Option<Position>, commit: Option<Position>, barrier: u64) -> Message {
    Message::Append { epoch: Epoch(1), previous, entries: Vec::new(), commit, barrier }
}

fn alone(order: PersistOrder) -> Harness {
    let mut harness = Harness::new(member_id(1), order, timing(), Vec::new());
    harness.configure(configuration(1, &[member_id(1)], None));
    harness
}

fn sent_entries(effects: &[ReplicaEffect]) -> Vec<u64> {
    let entries = effects.iter().flat_map(|effect| match effect {
        ReplicaEffect::Send { message: Message::Append { entries, .. }, .. } => entries.clone(),
        _ => Vec::new(),
    });
    entries.map(|entry| entry.position.index.0).collect()
}

#[test]
fn new_epoch_contacts_both_neighbours() {
    let mut harness = Harness::new(member_id(2), PersistOrder::Parallel, timing(), Vec::new());
    let first = configuration(1, &[member_id(1), member_id(2), member_id(3)], None);
    let expected = vec![
        ReplicaEffect::Entered(first.clone()),
        send(3, news(None, None, 0)),
        send(1, acknowledgement_of(1, None, None, 0, true)),
    ];
    assert_eq!(harness.configure(first.clone()), expected);
    assert_eq!(harness.replica.status().role, ChainRole::Middle);
    assert_eq!(harness.configure(first), vec![], "the same again is not new");
}

#[test]
fn parallel_order_sends_and_appends_in_one_step() {
    let mut harness = Harness::member(1, PersistOrder::Parallel, timing());
    let effects = harness.propose(&["0@1", "1@1"]);
    let expected = vec![
        ReplicaEffect::Accepted(Position::new(1, 1)),
        send(2, append(1, None, &[(1, 0), (1, 1)], None)),
        ReplicaEffect::AppendLog(entries(&[(1, 0), (1, 1)])),
    ];
    assert_eq!(effects, expected);
    assert_eq!(harness.receive(2, acknowledged(1, at(1, 1), at(1, 1))), vec![], "committed before its own disk has it");
    let expected = vec![ReplicaEffect::Committed(Position::new(1, 1)), send(2, news(at(1, 1), at(1, 1), 0))];
    assert_eq!(harness.durable(at(1, 1)), expected);
}

#[test]
fn backups_first_order_appends_after_all_backups() {
    let mut harness = Harness::member(1, PersistOrder::BackupsFirst, timing());
    let effects = harness.propose(&["0@1", "1@1"]);
    let accepted = ReplicaEffect::Accepted(Position::new(1, 1));
    assert_eq!(effects, vec![accepted, send(2, append(1, None, &[(1, 0), (1, 1)], None))]);
    assert_eq!(harness.receive(2, acknowledged(1, at(1, 1), None)), vec![], "appended when it was only received");
    assert_eq!(harness.replica.status().held, 2);
    let effects = harness.receive(2, acknowledged(1, at(1, 1), at(1, 0)));
    assert_eq!(effects, vec![ReplicaEffect::AppendLog(entries(&[(1, 0)]))]);
    let expected = vec![ReplicaEffect::Committed(Position::new(1, 0)), send(2, news(at(1, 1), at(1, 0), 0))];
    assert_eq!(harness.durable(at(1, 0)), expected);
    assert_eq!(harness.replica.status().held, 1);
}

#[test]
fn primary_without_backups_commits_durable_entries() {
    for order in [PersistOrder::BackupsFirst, PersistOrder::Parallel] {
        let mut harness = alone(order);
        let effects = harness.propose(&["0@1"]);
        let accepted = ReplicaEffect::Accepted(Position::new(1, 0));
        assert_eq!(effects, vec![accepted, ReplicaEffect::AppendLog(entries(&[(1, 0)]))]);
        assert_eq!(
            harness.step(ReplicaEvent::ReadRequested { number: 2 }),
            vec![ReplicaEffect::ReadRefused { number: 2 }]
        );
        assert_eq!(harness.durable(at(1, 0)), vec![ReplicaEffect::Committed(Position::new(1, 0))]);
        let confirmed = ReplicaEffect::ReadConfirmed { number: 3, index: LogIndex(0) };
        assert_eq!(harness.step(ReplicaEvent::ReadRequested { number: 3 }), vec![confirmed]);
    }
}

#[test]
fn only_an_active_primary_accepts_proposals() {
    let mut idle = Harness::new(member_id(1), PersistOrder::Parallel, timing(), Vec::new());
    let mut backup = Harness::member(2, PersistOrder::Parallel, timing());
    let mut sealed = Harness::member(1, PersistOrder::Parallel, timing());
    let seal = Message::Seal {
        configuration: configuration(1, &[member_id(1), member_id(2), member_id(3)], None),
        attempt: 1,
    };
    sealed.receive(9, seal);
    for harness in [&mut idle, &mut backup, &mut sealed] {
        let refused = ReplicaEffect::Refused(ProposalRefusal::NotPrimary);
        assert_eq!(harness.propose(&["x"]), vec![refused]);
        assert_eq!(
            harness.step(ReplicaEvent::ReadRequested { number: 5 }),
            vec![ReplicaEffect::ReadRefused { number: 5 }]
        );
    }
}

#[test]
fn chain_below_its_minimum_length_refuses_writes() {
    let mut harness = Harness::new(member_id(1), PersistOrder::Parallel, timing(), Vec::new());
    let first = configuration(1, &[member_id(1), member_id(2)], None);
    harness.receive(2, Message::Configured { configuration: first.clone() });
    let refused = ReplicaEffect::Refused(ProposalRefusal::ChainTooShort);
    assert_eq!(harness.propose(&["x"]), vec![refused.clone()], "the least is not known yet");
    harness.step(ReplicaEvent::Configured { configuration: first.clone(), least_chain: 3 });
    assert_eq!(harness.propose(&["x"]), vec![refused]);
    harness.step(ReplicaEvent::Configured { configuration: first, least_chain: 2 });
    assert!(matches!(harness.propose(&["x"])[0], ReplicaEffect::Accepted(_)));
}

#[test]
fn chain_of_one_does_not_rely_on_the_minimum_of_an_earlier_epoch() {
    let mut harness = Harness::new(member_id(1), PersistOrder::Parallel, timing(), Vec::new());
    let [first, later] = [1, 3].map(|epoch| configuration(epoch, &[member_id(1)], None));
    harness.step(ReplicaEvent::Configured { configuration: first, least_chain: 1 });
    harness.receive(2, Message::Configured { configuration: later.clone() });
    assert_eq!(harness.propose(&["x"]), [ReplicaEffect::Refused(ProposalRefusal::ChainTooShort)]);
    harness.step(ReplicaEvent::Configured { configuration: later, least_chain: 1 });
    assert!(matches!(harness.propose(&["x"])[0], ReplicaEffect::Accepted(_)));
}

#[test]
fn empty_proposal_is_refused() {
    let mut harness = Harness::member(1, PersistOrder::Parallel, timing());
    assert_eq!(harness.propose(&[]), vec![ReplicaEffect::Refused(ProposalRefusal::Empty)]);
}

#[test]
fn uncommitted_entries_are_limited() {
    for order in [PersistOrder::BackupsFirst, PersistOrder::Parallel] {
        let mut harness = Harness::member(1, order, timing());
        let taken = (0..100).take_while(|_| matches!(harness.propose(&["x"])[0], ReplicaEffect::Accepted(_))).count();
        assert_eq!(taken, 32, "{order:?}: eight windows of 4");
        assert_eq!(harness.propose(&["x"]), vec![ReplicaEffect::Refused(ProposalRefusal::Full)]);
    }
}

#[test]
fn middle_member_acknowledges_entries_durable_here_and_behind_it() {
    let mut harness = Harness::member(2, PersistOrder::BackupsFirst, timing());
    let effects = harness.receive(1, append(1, None, &[(1, 0)], None));
    let received = send(1, acknowledged(1, at(1, 0), None)); // Reported early, as it is a quarter of the window.
    let forwarded = send(3, append(1, None, &[(1, 0)], None));
    assert_eq!(effects, vec![forwarded, ReplicaEffect::AppendLog(entries(&[(1, 0)])), received]);
    assert_eq!(harness.durable(at(1, 0)), vec![], "acknowledged for the tail, which hasn't");
    assert_eq!(
        harness.receive(3, acknowledged(1, at(1, 0), at(1, 0))),
        vec![send(1, acknowledged(1, at(1, 0), at(1, 0)))]
    );
}

#[test]
fn tail_acknowledges_durable_entries() {
    let mut harness =
        Harness::member(3, PersistOrder::BackupsFirst, ChainTiming { window_entries_max: 100, ..timing() });
    let effects = harness.receive(2, append(1, None, &[(1, 0), (1, 1)], None));
    assert_eq!(effects, vec![ReplicaEffect::AppendLog(entries(&[(1, 0), (1, 1)]))]);
    assert_eq!(harness.durable(at(1, 0)), vec![send(2, acknowledged(1, at(1, 1), at(1, 0)))]);
    assert_eq!(harness.durable(at(1, 1)), vec![send(2, acknowledged(1, at(1, 1), at(1, 1)))]);
}

#[test]
fn gap_is_reported_once_per_tick() {
    let mut harness = Harness::member(3, PersistOrder::BackupsFirst, timing());
    harness.step(ReplicaEvent::Tick); // The gap that was reported on entering the epoch counts for the first tick.
    let told = send(2, acknowledgement_of(1, None, None, 0, true));
    assert_eq!(harness.receive(2, append(1, at(1, 0), &[(1, 1)], None)), vec![told.clone()]);
    assert_eq!(
        harness.receive(2, append(1, at(1, 1), &[(1, 2)], None)),
        vec![],
        "each message under way misses the same"
    );
    harness.step(ReplicaEvent::Tick);
    assert_eq!(harness.receive(2, append(1, at(1, 2), &[], None)), vec![told]);
}

#[test]
fn gap_resends_entries_after_the_last_received() {
    let mut harness = Harness::member(1, PersistOrder::Parallel, timing());
    harness.propose(&["0@1"]);
    harness.propose(&["1@1"]);
    let effects = harness.receive(2, acknowledgement_of(1, at(1, 0), None, 0, true));
    assert_eq!(effects, vec![send(2, append(1, at(1, 0), &[(1, 1)], None))]);
}

#[test]
fn duplicate_entries_are_skipped() {
    let mut harness = Harness::member(3, PersistOrder::BackupsFirst, timing());
    harness.receive(2, append(1, None, &[(1, 0), (1, 1)], None));
    assert_eq!(harness.receive(2, append(1, None, &[(1, 0)], None)), vec![]);
    let effects = harness.receive(2, append(1, at(1, 0), &[(1, 1), (1, 2)], None));
    assert_eq!(effects[0], ReplicaEffect::AppendLog(entries(&[(1, 2)])));
}

#[test]
#[should_panic(expected = "(5)")]
fn conflicting_entries_of_one_epoch_stop_the_node() {
    let log = entries(&[(1, 0)]);
    let mut harness = Harness::new(member_id(2), PersistOrder::Parallel, timing(), log);
    harness.configure(configuration(3, &[member_id(1), member_id(2)], at(1, 0)));
    harness.receive(1, append(3, None, &[(2, 0), (3, 1)], None));
}

#[test]
fn impossible_messages_are_dropped() {
    let mut harness = Harness::member(2, PersistOrder::Parallel, timing());
    assert_eq!(harness.receive(3, append(1, None, &[(1, 0)], None)), vec![], "not the predecessor");
    assert_eq!(harness.receive(1, append(1, None, &[(1, 1)], None)), vec![], "a hole");
    assert_eq!(harness.receive(1, append(1, None, &[(2, 0)], None)), vec![], "an entry of a later epoch");
    assert_eq!(harness.receive(3, acknowledged(1, at(1, 5), at(1, 5))), vec![], "more than it was sent");
    assert_eq!(harness.receive(1, acknowledged(1, None, None)), vec![], "not the successor");
}

#[test]
fn commit_index_is_capped_at_durable_entries_and_forwarded_at_once() {
    let mut harness = Harness::member(2, PersistOrder::Parallel, timing());
    harness.receive(1, append(1, None, &[(1, 0), (1, 1)], None));
    harness.durable(at(1, 0));
    let effects = harness.receive(1, append(1, at(1, 1), &[], at(1, 1)));
    assert_eq!(effects, vec![ReplicaEffect::Committed(Position::new(1, 0)), send(3, news(None, at(1, 0), 0))]);
}

#[test]
fn commit_index_is_sent_with_the_entries_of_the_same_step() {
    let mut harness = Harness::member(1, PersistOrder::BackupsFirst, timing());
    harness.propose(&["0@1", "1@1", "2@1", "3@1"]);
    harness.propose(&["4@1"]);
    harness.receive(2, acknowledged(1, at(1, 2), at(1, 0)));
    let effects = harness.receive(2, acknowledged(1, at(1, 3), at(1, 1)));
    assert_eq!(effects, vec![ReplicaEffect::AppendLog(entries(&[(1, 1)]))]);
    harness.propose(&["5@1"]);
    harness.propose(&["6@1", "7@1"]);
    harness.propose(&["8@1"]);
    harness.durable(at(1, 1));
    let effects = harness.receive(2, acknowledged(1, at(1, 5), at(1, 1)));
    assert_eq!(effects, vec![send(2, append(1, at(1, 7), &[(1, 8)], at(1, 1)))]);
}

#[test]
fn full_window_sends_more_entries_as_acknowledgements_arrive() {
    for order in [PersistOrder::BackupsFirst, PersistOrder::Parallel] {
        let mut harness = Harness::member(1, order, timing());
        assert_eq!(sent_entries(&harness.propose(&["0", "1", "2", "3", "4", "5"])), vec![0, 1, 2, 3]);
        assert_eq!(sent_entries(&harness.propose(&["6"])), Vec::<u64>::new(), "{order:?}: the window is full");
        assert_eq!(sent_entries(&harness.receive(2, acknowledged(1, at(1, 1), None))), vec![4, 5]);
        assert_eq!(sent_entries(&harness.receive(2, acknowledged(1, at(1, 5), at(1, 5)))), vec![6]);
    }
}

#[test]
fn in_flight_messages_and_bytes_are_limited() {
    let timing = ChainTiming { window_entries_max: 1_000, message_bytes_max: 2, ..ChainTiming::default() };
    let mut harness = Harness::member(1, PersistOrder::Parallel, timing);
    let effects = harness.propose(&["x"; 50]);
    let messages = effects.iter().filter(|effect| matches!(effect, ReplicaEffect::Send { .. })).count();
    assert_eq!((messages, sent_entries(&effects).len()), (16, 32));
}

#[test]
fn new_connection_resends_entries_and_progress() {
    let mut harness = Harness::member(2, PersistOrder::Parallel, timing());
    harness.receive(1, append(1, None, &[(1, 0)], None));
    let effects = harness.step(ReplicaEvent::Connected(DiskId(3)));
    let heartbeats = [news(at(1, 0), None, 0), news(None, None, 0)].map(|message| send(3, message));
    assert_eq!(effects, [vec![send(3, append(1, None, &[(1, 0)], None))], heartbeats.to_vec()].concat());
    assert_eq!(harness.step(ReplicaEvent::Connected(DiskId(1))), vec![send(1, acknowledged(1, at(1, 0), None))]);
    assert_eq!(harness.step(ReplicaEvent::Connected(DiskId(9))), vec![]);
}

#[test]
fn tick_sends_heartbeat_beat_and_due_acknowledgement() {
    let mut harness = Harness::member(2, PersistOrder::Parallel, timing());
    harness.step(ReplicaEvent::Coordinator(Some(DiskId(9))));
    let heartbeat = send(3, news(None, None, 0));
    let silent = harness.step(ReplicaEvent::Tick);
    assert_eq!(silent.len(), 2);
    assert_eq!(silent[0], heartbeat);
    let ReplicaEffect::Send { to: DiskId(9), message: Message::Beat { member: own, epoch, link: Some(link), .. } } =
        silent[1]
    else {
        panic!("no beat: {silent:?}");
    };
    assert_eq!((own, epoch, link.to, link.silent_ticks), (member_id(2), Epoch(1), DiskId(3), 1));
    harness.receive(1, append(1, None, &[], None));
    assert!(harness.step(ReplicaEvent::Tick).contains(&send(1, acknowledged(1, None, None))));
    assert_eq!(harness.replica.status().link.map(|link| link.silent_ticks), Some(2));
    harness.receive(3, acknowledged(1, None, None));
    assert_eq!(harness.replica.status().link.map(|link| link.silent_ticks), Some(0));
}

#[test]
fn heartbeats_and_barriers_overtake_entries_under_way() {
    let (epoch, order) = (Epoch(1), PersistOrder::Parallel);
    let overtaking = |commit, barrier| Message::Append { epoch, previous: None, entries: Vec::new(), commit, barrier };
    let mut primary = Harness::member(1, order, timing());
    primary.propose(&["0@1"]);
    primary.receive(2, acknowledged(1, at(1, 0), at(1, 0)));
    primary.durable(at(1, 0));
    primary.propose(&["1@1"]);
    let ordered = send(2, news(at(1, 1), at(1, 0), 0));
    assert_eq!(primary.step(ReplicaEvent::Tick), vec![ordered, send(2, overtaking(at(1, 0), 0))]);
    assert_eq!(primary.step(ReplicaEvent::ReadRequested { number: 1 }), vec![send(2, overtaking(at(1, 0), 1))]);

    let mut tail = Harness::member(3, order, timing());
    tail.receive(2, append(1, None, &[(1, 0)], None));
    tail.durable(at(1, 0));
    let passed = acknowledgement_of(1, at(1, 0), at(1, 0), 1, false);
    let effects = tail.receive(2, overtaking(at(1, 0), 1));
    assert_eq!(effects, vec![ReplicaEffect::Committed(Position::new(1, 0)), send(2, passed.clone())]);
    assert_eq!(tail.step(ReplicaEvent::Tick), vec![send(2, passed)], "it is answered like any heartbeat");
}

#[test]
fn reads_share_a_barrier_confirmed_by_all_backups() {
    let mut harness = Harness::member(1, PersistOrder::Parallel, timing());
    harness.propose(&["0@1"]);
    harness.receive(2, acknowledged(1, at(1, 0), at(1, 0)));
    harness.durable(at(1, 0));
    assert_eq!(harness.step(ReplicaEvent::ReadRequested { number: 10 }), vec![send(2, news(at(1, 0), at(1, 0), 1))]);
    assert_eq!(harness.step(ReplicaEvent::ReadRequested { number: 11 }), vec![], "waits for the next barrier");
    assert_eq!(harness.step(ReplicaEvent::ReadRequested { number: 12 }), vec![]);
    let confirmed = |number| ReplicaEffect::ReadConfirmed { number, index: LogIndex(0) };
    let effects = harness.receive(2, acknowledgement_of(1, at(1, 0), at(1, 0), 1, false));
    assert_eq!(effects, vec![confirmed(10), send(2, news(at(1, 0), at(1, 0), 2))]);
    assert_eq!(
        harness.receive(2, acknowledgement_of(1, at(1, 0), at(1, 0), 1, false)),
        vec![],
        "of the barrier before"
    );
    let effects = harness.receive(2, acknowledgement_of(1, at(1, 0), at(1, 0), 2, false));
    assert_eq!(effects, vec![confirmed(11), confirmed(12)]);
}

#[test]
fn barrier_is_forwarded_to_the_tail_and_answered_there() {
    let barrier = Message::Append { epoch: Epoch(1), previous: None, entries: Vec::new(), commit: None, barrier: 3 };
    let passed = acknowledgement_of(1, None, None, 3, false);
    let mut middle = Harness::member(2, PersistOrder::Parallel, timing());
    assert_eq!(middle.receive(1, barrier.clone()), vec![send(3, news(None, None, 3))], "the tail has not passed it");
    assert_eq!(middle.receive(3, passed.clone()), vec![send(1, passed.clone())]);
    let mut tail = Harness::member(3, PersistOrder::Parallel, timing());
    assert_eq!(tail.receive(2, barrier), vec![send(2, passed)]);
}

#[test]
fn sender_in_an_earlier_epoch_gets_the_configuration_once_per_tick() {
    let mut harness = Harness::new(member_id(1), PersistOrder::Parallel, timing(), Vec::new());
    let newest = configuration(5, &[member_id(1)], None);
    harness.configure(newest.clone());
    let told = send(2, Message::Configured { configuration: newest });
    assert_eq!(harness.receive(2, append(4, None, &[(4, 0)], None)), vec![told.clone()]);
    assert_eq!(harness.receive(2, append(4, None, &[(4, 0)], None)), vec![]);
    harness.step(ReplicaEvent::Tick);
    assert_eq!(harness.receive(2, acknowledged(4, None, None)), vec![told]);
}

#[test]
fn message_of_a_later_epoch_requests_its_configuration() {
    let mut harness = Harness::member(2, PersistOrder::Parallel, timing());
    let effects = harness.receive(1, append(2, None, &[(2, 0)], None));
    assert!(matches!(
        effects[..],
        [ReplicaEffect::Send { to: DiskId(1), message: Message::Beat { epoch: Epoch(1), .. } }]
    ));
    assert_eq!(harness.log.last(), None);
    let mut ahead = Harness::new(member_id(1), PersistOrder::Parallel, timing(), Vec::new());
    let newest = configuration(2, &[member_id(1), member_id(2)], None);
    ahead.configure(newest.clone());
    let ReplicaEffect::Send { message: question, .. } = effects[0].clone() else { unreachable!("matched above") };
    assert_eq!(ahead.receive(2, question), vec![send(2, Message::Configured { configuration: newest })]);
}
