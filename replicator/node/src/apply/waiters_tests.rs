use replicator_scheduler::{CallerId, MethodId};

use super::*;

const SEED: Seed = Seed([7; 16]);

fn done(outcome: Outcome) -> EntryOutcome {
    EntryOutcome { position: Position::new(1, 2), outcome, digest: Digest(3), took: Duration::ZERO }
}

fn answer(waiters: &Waiters, done: EntryOutcome) {
    waiters.complete([(SEED, done)].into_iter(), Instant::now()).into_iter().for_each(Reply::send);
}

/// Marks the entry as sent to the primary of this epoch. Each epoch has another primary.
fn propose(waiters: &Waiters, epoch: u64) -> Vec<bool> {
    waiters.mark_proposed(DiskId(epoch), false, Epoch(epoch), [SEED].into_iter())
}

#[test]
fn entry_that_was_never_proposed_had_no_effect() {
    let waiters = Waiters::new(10, 1_000);
    let _done = waiters.add(SEED, 10).unwrap();
    assert_eq!(waiters.give_up(SEED), Some(false));
    let _done = waiters.add(SEED, 10).unwrap();
    assert_eq!(propose(&waiters, 1), [true]);
    waiters.unmark_proposed([SEED].into_iter());
    assert_eq!(waiters.give_up(SEED), Some(false));
    let _done = waiters.add(SEED, 10).unwrap();
    assert_eq!(propose(&waiters, 1), [true]);
    assert_eq!(waiters.give_up(SEED), Some(true));
    assert_eq!(propose(&waiters, 1), [false]);
}

#[test]
fn outcome_is_not_lost_when_the_caller_gives_up_concurrently() {
    let waiters = Waiters::new(10, 1_000);
    let mut receiver = waiters.add(SEED, 10).unwrap();
    propose(&waiters, 1);
    answer(&waiters, done(Outcome::Genesis));
    assert_eq!(waiters.give_up(SEED), None);
    assert_eq!(receiver.try_recv().unwrap().unwrap().outcome, Outcome::Genesis);
    waiters.clear();
    assert_eq!(waiters.answers().done, 1, "it is counted for as long as the node runs");
}

#[test]
fn refusal_that_can_pass_is_not_final_while_another_copy_is_pending() {
    let last = replicator_types::Sequence(1);
    for refusal in [
        RequestRefusal::Gap { last },
        RequestRefusal::WindowFull { last },
        RequestRefusal::RepliesFull { max: 1 },
        RequestRefusal::SessionsFull { max: 1 },
        RequestRefusal::TooLarge { bytes: 2, max: 1 },
        RequestRefusal::NoGenesis,
        RequestRefusal::SessionIdTaken,
    ] {
        let waiters = Waiters::new(10, 1_000);
        let mut receiver = waiters.add(SEED, 10).unwrap();
        propose(&waiters, 1);
        propose(&waiters, 1);
        answer(&waiters, done(Outcome::Refused(refusal.clone())));
        assert!(receiver.try_recv().is_err(), "{refusal:?}");
        answer(&waiters, done(Outcome::Genesis));
        assert_eq!(receiver.try_recv().unwrap().unwrap().outcome, Outcome::Genesis);
    }
}

#[test]
fn refusal_is_an_unknown_outcome_if_a_copy_for_an_earlier_primary_is_missing() {
    for (refused_in, is_unknown) in [(&[2][..], true), (&[1, 2], false)] {
        let waiters = Waiters::new(10, 1_000);
        let mut receiver = waiters.add(SEED, 10).unwrap();
        propose(&waiters, 1);
        propose(&waiters, 2);
        for epoch in refused_in {
            let full = done(Outcome::Refused(RequestRefusal::RepliesFull { max: 8 }));
            answer(&waiters, EntryOutcome { position: Position::new(*epoch, 9), ..full });
        }
        assert_eq!(matches!(receiver.try_recv().unwrap(), Err(NodeError::OutcomeUnknown)), is_unknown);
    }
}

#[test]
fn expired_session_proves_no_effect_only_for_a_single_copy() {
    for copies in [1, 2] {
        let waiters = Waiters::new(10, 1_000);
        let mut receiver = waiters.add(SEED, 10).unwrap();
        (0..copies).for_each(|_| drop(propose(&waiters, 1)));
        answer(&waiters, done(Outcome::Refused(RequestRefusal::SessionExpired)));
        assert_eq!(matches!(receiver.try_recv().unwrap(), Err(NodeError::OutcomeUnknown)), copies > 1);
    }
}

#[test]
fn entry_is_refused_once_all_its_copies_are() {
    let waiters = Waiters::new(10, 1_000);
    let mut receiver = waiters.add(SEED, 10).unwrap();
    propose(&waiters, 1);
    propose(&waiters, 1);
    let full = || done(Outcome::Refused(RequestRefusal::SessionsFull { max: 8 }));
    assert!(waiters.complete([(SEED, full())].into_iter(), Instant::now()).is_empty());
    answer(&waiters, full());
    assert_eq!(receiver.try_recv().unwrap().unwrap(), full());
}

#[test]
fn copies_lost_with_an_old_primary_do_not_delay_a_refusal() {
    let waiters = Waiters::new(10, 1_000);
    let mut receiver = waiters.add(SEED, 10).unwrap();
    let mut refused = |epoch| {
        let full = Outcome::Refused(RequestRefusal::SessionsFull { max: 8 });
        let done = EntryOutcome { position: Position::new(epoch, 9), ..done(full) };
        answer(&waiters, done);
        receiver.try_recv().is_ok()
    };
    for epoch in [1, 1, 1, 1, 2, 2] {
        propose(&waiters, epoch);
    }
    assert!(!refused(1), "the next primary has it too");
    assert!(!refused(2), "and has it twice");
    assert!(refused(2));
}

#[test]
fn copies_lost_between_own_terms_do_not_delay_a_refusal() {
    for is_own in [true, false] {
        let waiters = Waiters::new(10, 1_000);
        let _receiver = waiters.add(SEED, 10).unwrap();
        for epoch in [1, 2] {
            waiters.mark_proposed(DiskId(1), is_own, Epoch(epoch), [SEED].into_iter());
        }
        let full = done(Outcome::Refused(RequestRefusal::SessionsFull { max: 8 }));
        let refused = EntryOutcome { position: Position::new(2, 9), ..full };
        let answers = waiters.complete([(SEED, refused)].into_iter(), Instant::now());
        assert_eq!(answers.len(), usize::from(is_own), "an old call may yet come to another node");
    }
}

#[test]
fn entry_that_may_be_in_the_log_is_not_refused() {
    let waiters = Waiters::new(10, 1_000);
    let full = NodeError::DiskFull { node: "n1".into() };
    let mut receiver = waiters.add(SEED, 10).unwrap();
    propose(&waiters, 1);
    propose(&waiters, 1);
    waiters.refuse([SEED].into_iter(), &full);
    assert!(receiver.try_recv().is_err() && waiters.contains(SEED));
    waiters.refuse([SEED].into_iter(), &full);
    assert!(matches!(receiver.try_recv(), Ok(Err(NodeError::DiskFull { node })) if node == "n1"));
    assert!(!waiters.contains(SEED));
}

#[test]
fn waiting_entries_and_bytes_are_limited() {
    let waiters = Waiters::new(2, 100);
    let one = waiters.add(SEED, 90);
    assert!(one.is_some() && waiters.add(Seed([8; 16]), 20).is_none());
    waiters.give_up(SEED);
    assert!(waiters.add(Seed([8; 16]), 20).is_some() && waiters.add(Seed([9; 16]), 20).is_some());
    assert!(waiters.add(SEED, 1).is_none());
}

#[test]
fn entries_of_the_node_itself_are_not_limited() {
    let waiters = Waiters::new(0, 0);
    let add = |kind| waiters.add_all([(SEED, 1, kind, ReplyTo::One(oneshot::channel().0))].into_iter(), Instant::now());
    assert_eq!(add(EntryKind::Session), Added { count: 0, admitted: 0 });
    assert_eq!(add(EntryKind::Node), Added { count: 1, admitted: 1 });
}

#[test]
fn session_that_is_opened_after_its_caller_gave_up_is_an_orphan() {
    let (waiters, session) = (Waiters::new(10, 1_000), SessionId([5; 16]));
    let _receiver = waiters.add(SEED, 10).unwrap();
    propose(&waiters, 1);
    waiters.give_up(SEED);
    assert!(waiters.has_any() && !waiters.contains(SEED));
    answer(&waiters, done(Outcome::SessionOpened { session, ttl_us: 1, window: 1 }));
    assert_eq!(futures::FutureExt::now_or_never(waiters.take_orphans(10)), Some(vec![session]));
    assert!(!waiters.has_any());
}

#[test]
fn outcomes_for_one_pipeline_are_sent_together() {
    let (waiters, (sender, mut outcomes)) = (Waiters::new(10, 1_000), mpsc::unbounded_channel());
    let (sender, seeds) = (Arc::new(sender), [1, 2, 3].map(|number| Seed([number; 16])));
    let entry = |(number, seed)| {
        (seed, 1, EntryKind::Request(CallerId::default(), MethodId(0)), ReplyTo::Many(sender.clone(), number))
    };
    waiters.add_all((7..).zip(seeds).map(entry), Instant::now());
    let replies = waiters.complete(seeds.map(|seed| (seed, done(Outcome::Genesis))).into_iter(), Instant::now());
    replies.into_iter().for_each(Reply::send);
    assert!(outcomes.try_recv().unwrap().iter().map(|(number, _)| *number).eq(7..10));
}

#[test]
fn flood_of_requests_leaves_places_for_other_callers_and_for_sessions() {
    let waiters = Waiters::new(100, 1_000);
    let add = |caller, numbers: std::ops::Range<u8>| {
        let kind = EntryKind::Request(CallerId::new(caller, 0), MethodId(0));
        let entries = numbers.map(|number| (Seed([number; 16]), 1, kind, ReplyTo::One(oneshot::channel().0)));
        waiters.add_all(entries, Instant::now()).count
    };
    for _ in 0..2 {
        assert_eq!([add("ann", 20..200), add("bob", 10..20), add("ann", 200..210)], [100, 10, 0]);
        assert!(waiters.add(Seed([255; 16]), 10).is_some());
        waiters.clear();
    }
}
