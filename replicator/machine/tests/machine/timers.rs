//! Tests timers and fetches with the whole machine. The table of fetches has its own tests.

use bytes::Bytes;
use replicator_machine::{AppliedEntry, Command, FetchMark, Machine, Outcome, RequestRefusal, RequestResult};
use replicator_types::{FEATURE_LEVEL, FetchId, Lineage};

use crate::harness::*;

/// The id that the module gives each of its fetches.
const TOKEN: &[u8; 16] = b"\x0b\0\0\0refused: no\0";

fn module() -> Vec<u8> {
    wat::parse_str(include_str!("timers.wat")).expect("the module is valid")
}

fn raised() -> Node {
    // There is room for the pushes of as many timers as an entry runs.
    let mut node = Node::with(&module(), replicator_machine::Limits { output_bytes: 100_000, ..limits() });
    node.apply(Command::RaiseLevel { level: FEATURE_LEVEL });
    node
}

/// Returns what the module has pushed: the timers that ran.
fn ran(applied: &AppliedEntry) -> String {
    applied.pushes.iter().map(|push| push.payload[0] as char).collect()
}

impl Node {
    fn answer(&mut self, fetch: FetchId, answer: &'static [u8]) -> AppliedEntry {
        self.apply(Command::AnswerFetch { fetch, answer: Bytes::from_static(answer) })
    }

    /// Begins a fetch, and returns its id.
    fn fetch(&mut self, client: &mut Client, request: &[u8]) -> FetchId {
        let applied = self.send(client, &[b"f", request].concat());
        assert_eq!(applied.fetches.len(), 1, "{:?}", applied.outcome);
        applied.fetches[0]
    }
}

#[test]
fn failing_timer_is_undone_without_the_others() {
    let mut node = raised();
    let mut client = node.open();
    let timers: Vec<u8> = (0..1_000).map(|timer| if timer == 500 { b'd' } else { b'a' }).collect();
    node.send(&mut client, &timers);
    let traps = node.machine.traps();
    let applied = node.apply(Command::Tick);
    assert_eq!((ran(&applied), applied.lines()), ("a".repeat(999), vec!["division by zero".to_owned()]));
    assert_eq!(node.machine.traps(), traps + 1);
    assert_eq!(ran(&node.apply(Command::Tick)), "");
}

#[test]
fn timer_that_refuses_is_no_fault() {
    let mut node = raised();
    let mut client = node.open();
    node.send(&mut client, b"arb");
    let applied = node.apply(Command::Tick);
    assert_eq!((ran(&applied).as_str(), applied.lines()), ("ab", vec!["refused: no".to_owned()]));
    assert_eq!(node.machine.traps(), 0);
}

#[test]
fn timers_beyond_the_fuel_of_a_request_wait_for_the_next_tick() {
    let mut node = raised();
    let mut client = node.open();
    node.send(&mut client, b"alb");
    for expected in ["a", "b", ""] {
        assert_eq!(ran(&node.apply(Command::Tick)), expected);
    }
    node.send(&mut client, b"eeeeeeeeee");
    let refused = [(); 5].map(|()| node.apply(Command::Tick).lines().len());
    assert!(refused[0] < 7 && refused.iter().sum::<usize>() == 10, "refusals count their fuel: {refused:?}");
    node.send(&mut client, &[b'r'; 300]);
    assert_eq!(node.apply(Command::Tick).lines().len(), 300, "cheap refusals delay no other timer");
    node.send(&mut client, &[b'd'; 150]);
    let failed = [(); 3].map(|()| node.apply(Command::Tick).lines().len());
    assert!(failed[0] < 101 && failed.iter().sum::<usize>() == 150, "{failed:?}");
}

#[test]
fn below_the_feature_level_the_module_gets_ticks_and_cannot_fetch() {
    let mut node = Node::with(&module(), limits());
    let mut client = node.open();
    node.send(&mut client, b"a");
    assert_eq!(ran(&node.apply(Command::Tick)), "\u{1}");
    let trap = node.trap(&mut client, b"fGET");
    assert_eq!(trap.message, "malformed output list: a record has the unknown tag 3");
    assert!(node.machine.pending_fetches().is_empty());
    node.apply(Command::RaiseLevel { level: FEATURE_LEVEL });
    assert_eq!(ran(&node.apply(Command::Tick)), "a");
    node.fetch(&mut client, b"GET");
}

#[test]
fn fetch_is_answered_once_and_makes_timers_due() {
    let mut node = raised();
    let mut client = node.open();
    let fetch = node.fetch(&mut client, b"GET");
    let pending = node.machine.pending_fetches();
    assert_eq!(pending.get(&fetch).map(|fetch| &fetch.request[..]), Some(&b"GET"[..]));

    let applied = node.answer(fetch, b"xdy");
    assert_eq!(applied.outcome, Outcome::FetchAnswered { was_pending: true });
    assert_eq!((ran(&applied).as_str(), applied.lines().len()), ("\u{6}xy", 1), "the timer that fails is undone alone");
    assert_eq!(&applied.pushes[0].to, TOKEN);
    assert!(node.machine.pending_fetches().is_empty());
    let repeated = node.answer(fetch, b"x");
    assert_eq!((ran(&repeated).as_str(), repeated.outcome), ("", Outcome::FetchAnswered { was_pending: false }));
}

#[test]
fn answer_that_the_module_cannot_store_becomes_an_empty_one() {
    let mut node = raised();
    let mut client = node.open();
    let fetch = node.fetch(&mut client, b"GET");
    node.send(&mut client, b"a");
    let applied = node.answer(fetch, &[b'x'; 5_001]);
    assert_eq!((ran(&applied).as_str(), applied.outcome), ("\u{6}a", Outcome::FetchAnswered { was_pending: true }));
}

#[test]
fn refused_request_and_failed_call_begin_no_fetch() {
    let mut node = raised();
    let mut client = node.open();
    let applied = node.send(&mut client, b"uGET");
    assert!(
        matches!(&applied.outcome, Outcome::Executed { result: RequestResult::Trap(trap), .. } if trap.answer() == Some("no"))
    );
    assert!(applied.fetches.is_empty() && node.machine.pending_fetches().is_empty());
    let fetch = node.fetch(&mut client, b"GET");
    let again = node.send_as(&client, client.sequence, 1, b"fGET");
    assert!(matches!(again.outcome, Outcome::Executed { .. }) && again.fetches.is_empty(), "it was executed before");
    assert_eq!(node.machine.pending_fetches().iter().map(|(id, _)| *id).collect::<Vec<_>>(), [fetch]);
}

#[test]
fn fetches_beyond_the_limit_trap() {
    let mut node = raised();
    let mut client = node.open();
    // The limit is a quarter of the memory: 128 KiB.
    let long = [&b"f"[..], &[b'x'; 39_900]].concat();
    for _ in 0..3 {
        node.reply(&mut client, &long);
    }
    let trap = node.trap(&mut client, &long);
    assert!(trap.message.contains("the limit kept_reply_bytes"), "{trap}");
    assert_eq!(node.machine.pending_fetches().len(), 3);
    assert_eq!(node.reply(&mut client, b"fGET").len(), 0, "there is room for a short one");
}

#[test]
fn answer_beyond_the_limit_is_refused_and_the_fetch_stays() {
    let mut node = raised();
    let mut client = node.open();
    let fetch = node.fetch(&mut client, b"GET");
    let refused = node.answer(fetch, &[b'x'; 50_001]).outcome;
    assert_eq!(refusal_of(refused), RequestRefusal::TooLarge { bytes: 50_001, max: 50_000 });
    assert_eq!(node.answer(fetch, b"").outcome, Outcome::FetchAnswered { was_pending: true });
}

#[test]
fn pending_fetches_outlast_images_replays_and_recoveries() {
    let mut node = raised();
    let mut client = node.open();
    let fetches = [(); 3].map(|()| node.fetch(&mut client, b"GET"));
    node.answer(fetches[0], b"x");
    let replaces = node.machine.lineages()[0];
    node.apply(Command::Recover { replaces, lineage: Lineage(5) });

    let mut image = Vec::new();
    node.machine.image().expect("no other one").write_to(&mut image).expect("a vector takes it");
    let mut restored = Machine::from_image(&mut &image[..], node.modules.clone()).expect("it is whole");
    let mut replayed = node.replayed_with(node.modules.clone()).machine;
    let (position, entry) = node.entry(Command::AnswerFetch { fetch: fetches[1], answer: Bytes::from_static(b"x") });
    for machine in [&mut node.machine, &mut restored, &mut replayed] {
        let applied = machine.apply(position, &entry).expect("it goes on");
        assert_eq!((ran(&applied).as_str(), machine.pending_fetches().len()), ("\u{6}x", 1));
    }
    for machine in [&mut restored, &mut replayed] {
        assert_eq!(machine.pending_fetches(), node.machine.pending_fetches());
        assert_eq!(machine.state_parts(), node.machine.state_parts());
        assert_eq!(machine.checkpoint().expect("it goes on"), node.machine.checkpoint().expect("it goes on"));
    }
}

#[test]
fn only_one_primary_marks_a_fetch_as_sent() {
    let mut node = raised();
    let mut client = node.open();
    let fetch = node.fetch(&mut client, b"POST");
    let (unsent, sent, taken_back) = (FetchMark::default(), FetchMark::new(true, 1), FetchMark::new(false, 2));
    let other = FetchMark::new(true, 3);
    for (from, to, has_mark) in [
        (unsent, sent, true),
        (unsent, sent, true), // The same primary repeats its entry.
        (unsent, other, false),
        (sent, taken_back, true),
        (taken_back, other, true),
        (sent, taken_back, false), // A late copy.
    ] {
        assert_eq!(node.apply(Command::MarkFetch { fetch, from, to }).outcome, Outcome::FetchMarked { has_mark });
    }
    let mut image = Vec::new();
    node.machine.image().expect("no other one").write_to(&mut image).expect("a vector takes it");
    let restored = Machine::from_image(&mut &image[..], node.modules.clone()).expect("it is whole").pending_fetches();
    assert_eq!(restored.get(&fetch).map(|fetch| (fetch.ordinal, fetch.mark)), Some((0, other)));

    let waiting = node.fetch(&mut client, b"POST");
    let replaces = node.machine.lineages()[0];
    node.apply(Command::Recover { replaces, lineage: Lineage(5) });
    assert!(node.machine.pending_fetches().get(&waiting).is_some_and(|fetch| fetch.mark.is_sent()));
}

#[test]
fn next_module_gets_the_answer_if_it_has_timers() {
    let mut node = raised();
    let mut client = node.open();
    let fetches = [(); 2].map(|()| node.fetch(&mut client, b"GET"));
    let text = include_str!("timers.wat");
    let versions = [text.replace("version=1", "version=2"), text.replace("timers=1", "timerz=1")];
    for ((version, fetch), expected) in versions.iter().zip(fetches).zip(["\u{6}x", ""]) {
        let module = node.modules.add(&wat::parse_str(version).expect("the module is valid"));
        let expected_module = node.machine.active_module().expect("it has begun");
        let activated = node.apply(Command::Activate { module, expected: expected_module }).outcome;
        assert!(matches!(activated, Outcome::Activated { .. }), "{activated:?}");
        let applied = node.answer(fetch, b"x");
        assert_eq!(applied.outcome, Outcome::FetchAnswered { was_pending: true });
        assert_eq!(ran(&applied), expected);
    }
}
