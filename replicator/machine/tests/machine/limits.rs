//! Tests feature levels, changes of limits and of the configuration, and erasures on a running machine.

use replicator_machine::{
    ActivationRefusal, Command, Halt, ImageError, LimitsRefusal, Machine, Outcome, PushCursor, RequestRefusal,
    RequestResult, TrapKind,
    limits::{Limit, LimitUse},
};
use replicator_types::{FEATURE_LEVEL, LogIndex, Seed, codec};

use crate::{harness::*, notes::*};

impl Node {
    fn raised(mut self) -> Self {
        let outcome = self.apply(Command::RaiseLevel { level: FEATURE_LEVEL }).outcome;
        assert_eq!(outcome, Outcome::LevelRaised { level: FEATURE_LEVEL });
        self
    }

    fn set(&mut self, limit: Limit, value: u64) -> Outcome {
        self.apply(Command::SetLimits { changes: vec![(limit, value)] }).outcome
    }

    fn used(&self, limit: Limit) -> u64 {
        let used = self.machine.limits_in_use().into_iter().find(|used| used.limit == limit);
        used.and_then(|used| used.used).expect("it is counted")
    }

    /// Checks that a machine that replays the log, and one that starts from an image, equal this one and continue
    /// equally.
    fn assert_lasts(&mut self) {
        let mut image = Vec::new();
        self.machine.image().expect("no other one").write_to(&mut image).expect("a vector takes it");
        let mut restored = Machine::from_image(&mut &image[..], self.modules.clone()).expect("it is whole");
        let mut replayed = self.replayed_with(self.modules.clone());
        let (position, entry) = self.entry(Command::OpenSession { ttl_us: 0 });
        for machine in [&mut restored, &mut replayed.machine, &mut self.machine] {
            machine.apply(position, &entry).expect("it goes on");
        }
        self.log.push((position, entry));
        for machine in [&mut restored, &mut replayed.machine] {
            assert_eq!(machine.state_parts(), self.machine.state_parts());
            assert_eq!(machine.checkpoint().expect("it goes on"), self.machine.checkpoint().expect("it goes on"));
            assert_eq!(machine.genesis(), self.machine.genesis());
            assert_eq!(machine.level(), self.machine.level());
            assert_eq!(machine.last_erasure(), self.machine.last_erasure());
        }
    }
}

fn image_version(node: &mut Node) -> u8 {
    let mut image = Vec::new();
    node.machine.image().expect("no other one").write_to(&mut image).expect("a vector takes it");
    image[7]
}

#[test]
fn entries_and_images_stay_compatible_until_the_level_is_raised() {
    let mut node = Node::new();
    node.open();
    assert!(node.log.iter().all(|(_, entry)| codec::encode(entry)[0] == 2));
    assert_eq!((node.machine.level(), image_version(&mut node)), (Some(1), 2));
    let refused = node.set(Limit::Sessions, 9);
    assert_eq!(refused, Outcome::LimitsRefused(LimitsRefusal::Level { level: 1 }));
    let mut node = node.raised();
    assert_eq!((node.machine.level(), image_version(&mut node)), (Some(FEATURE_LEVEL), FEATURE_LEVEL + 1));
    let (_, raised) = node.log.last().expect("there is an entry");
    assert_eq!(codec::encode(raised)[0], 3, "released programs name the version that they don't know");
    assert_eq!(codec::decode::<replicator_machine::Entry>(&codec::encode(raised)).expect("this one does"), *raised);
    node.assert_lasts();
}

#[test]
fn program_of_a_lower_feature_level_halts_with_a_remedy() {
    let mut node = Node::new();
    let level = FEATURE_LEVEL + 1;
    let halt = node.try_apply(Command::RaiseLevel { level }).expect_err("this program doesn't know the level");
    assert!(matches!(halt, Halt::FeatureLevel { needed, known: FEATURE_LEVEL } if needed == level), "{halt:?}");
    assert!(halt.to_string().contains("start this node with the program that the other nodes run"), "{halt}");
    let lower = node.replayed(&hostile()).apply(Command::RaiseLevel { level: 1 }).outcome;
    assert_eq!(lower, Outcome::LevelRaised { level: 1 });
}

#[test]
fn every_limit_can_be_raised_and_lowered() {
    let mut node = Node::with(&V1.wasm(), limits()).raised();
    let mut client = node.open();
    node.reply(&mut client, b"a text");
    let before = node.machine.genesis().expect("it has begun").limits.clone();
    for LimitUse { limit, value, .. } in node.machine.limits_in_use() {
        for value in [value + (value / 8).max(1), value] {
            assert_eq!(node.set(limit, value), Outcome::LimitsSet, "{} {value}", limit.name());
            let now = node.machine.limits_in_use().into_iter().find(|used| used.limit == limit);
            assert_eq!(now.map(|now| now.value), Some(value));
            node.reply(&mut client, b"more");
        }
    }
    assert_eq!(node.machine.genesis().expect("it has begun").limits, before);
    node.assert_lasts();
}

#[test]
fn limit_below_current_use_is_refused_with_the_value() {
    let mut node = Node::new().raised();
    let mut clients = [node.open(), node.open(), node.open()];
    node.send_as(&clients[0], 1, 0, &[b'e'; 3_000]);
    node.send_as(&clients[0], 2, 0, b"e");
    node.reply(&mut clients[1], b"m");
    for (limit, used) in [
        (Limit::MemoryPages, 8),
        (Limit::Sessions, 3),
        (Limit::SessionWindow, 2),
        (Limit::OutputBytes, node.used(Limit::OutputBytes)),
    ] {
        let refused = LimitsRefusal::InUse { limit, value: used - 1, used };
        assert_eq!(node.set(limit, used - 1), Outcome::LimitsRefused(refused.clone()));
        assert_eq!(
            refused.to_string(),
            format!("{} can't be lowered to {}: {used} are in use", limit.name(), used - 1)
        );
    }
    assert_eq!(node.set(Limit::SessionWindow, 2), Outcome::LimitsSet);
    let refused = node.set(Limit::MemoryPages, 70_000);
    assert!(matches!(refused, Outcome::LimitsRefused(LimitsRefusal::OutOfRange(_))), "{refused:?}");
    node.assert_lasts();
}

#[test]
fn repeated_limit_change_has_no_effect() {
    let mut node = Node::new().raised();
    let changes = vec![(Limit::Sessions, 9)];
    let (position, entry) = node.entry(Command::SetLimits { changes });
    node.machine.apply(position, &entry).expect("it goes on");
    assert_eq!(node.set(Limit::Sessions, 10), Outcome::LimitsSet);
    let (position, _) = node.entry(Command::Tick);
    let repeated = node.machine.apply(position, &entry).expect("it goes on").outcome;
    assert_eq!(repeated, Outcome::LimitsRefused(LimitsRefusal::Repeated));
    assert_eq!(node.used(Limit::Sessions), 0);
    assert_eq!(node.machine.genesis().expect("it has begun").limits.sessions, 10);
    assert_ne!(entry.seed, Seed::default());
}

#[test]
fn full_memory_is_reported_from_level_2_on_and_can_be_enlarged() {
    let mut node = Node::new();
    let mut client = node.open();
    node.reply(&mut client, b"m");
    assert_eq!(node.trap(&mut client, b"g").to_string(), "the module panicked");
    let mut node = node.raised();
    let trap = node.trap(&mut client, b"g");
    assert_eq!(trap.kind, TrapKind::OutOfMemory);
    assert_eq!(
        trap.to_string(),
        "the module's memory is full: it needs more than the 8 pages that the limit memory_pages allows"
    );
    assert_eq!(node.trap(&mut client, b"u").kind, TrapKind::Unreachable, "this one needs no memory");
    assert_eq!(node.trap(&mut client, b"p").kind, TrapKind::Unreachable, "this one has its own message");
    assert_eq!(node.set(Limit::MemoryPages, 20), Outcome::LimitsSet);
    assert_eq!(node.trap(&mut client, b"g").kind, TrapKind::Unreachable, "there is room again");
    node.reply(&mut client, b"m");
    assert_eq!(node.used(Limit::MemoryPages), 20);
    assert!(matches!(node.query(b"s"), RequestResult::Reply(pages) if number(&pages) == 20));
    node.assert_lasts();
}

#[test]
fn long_reply_is_refused_when_kept_replies_exceed_their_limit() {
    let mut node = Node::new().raised();
    assert_eq!(node.set(Limit::KeptReplyBytes, 64 << 10), Outcome::LimitsSet);
    let mut clients = [node.open(), node.open(), node.open()];
    let long = [&b"e"[..], &[7; 30_000]].concat();
    node.reply(&mut clients[0], &long);
    node.reply(&mut clients[1], &long);
    let counted = number(&node.query_reply(b"c"));
    let refused = refusal_of(node.send(&mut clients[2], &long).outcome);
    assert_eq!(refused, RequestRefusal::RepliesFull { max: 64 << 10 });
    assert_eq!(number(&node.query_reply(b"c")), counted, "it left an effect");
    clients[2].sequence -= 1;
    assert_eq!(node.reply(&mut clients[2], b"eshort"), "short", "short replies always fit");
    node.reply(&mut clients[0], b"e"); // Acknowledges the long reply.
    assert_eq!(node.reply(&mut clients[2], &long).len(), 30_000);
    node.apply(Command::CloseSession { session: clients[1].session });
    assert!(node.used(Limit::KeptReplyBytes) < 31_000);
    node.assert_lasts();
}

#[test]
fn empty_replies_count_towards_their_limit_from_level_4_on() {
    for (level, stored) in [(3, 300), (4, 256)] {
        let mut node = Node::with(&hostile(), replicator_machine::Limits { session_window: 300, ..limits() });
        node.apply(Command::RaiseLevel { level });
        assert_eq!(node.set(Limit::KeptReplyBytes, 64 << 10), Outcome::LimitsSet);
        let (client, mut other) = (node.open(), node.open());
        let outcomes = (1..=300).map(|sequence| node.send_as(&client, sequence, 0, b"e").outcome);
        assert_eq!(outcomes.filter(|outcome| matches!(outcome, Outcome::Executed { .. })).count() as u64, stored);
        assert_eq!(node.reply(&mut other, &[b'e'; 4_097]).len(), 4_096, "other clients aren't locked out");
        node.send_as(&client, stored + 1, stored + 1, b"e");
        assert_eq!(node.used(Limit::KeptReplyBytes), 4_096 + if level == 4 { 2 * 256 } else { 0 });
        node.assert_lasts();
    }
}

#[test]
fn sessions_expire_at_later_ticks_once_the_output_of_a_tick_is_full() {
    for (level, expected) in [(3, [5, 0, 0]), (4, [2, 2, 1])] {
        // The module pushes one byte at each disconnect.
        let mut node = Node::with(&hostile(), replicator_machine::Limits { output_bytes: 100, ..limits() });
        node.apply(Command::RaiseLevel { level });
        for _ in 0..5 {
            node.apply(Command::OpenSession { ttl_us: 1 });
        }
        let expired = [(); 4].map(|()| {
            node.time_us += 2 * TICK_US;
            node.tick()
        });
        assert_eq!(expired[1..], expected);
    }
}

#[test]
fn image_of_a_higher_feature_level_is_refused() {
    let mut node = Node::new().raised();
    let mut image = Vec::new();
    node.machine.image().expect("no other one").write_to(&mut image).expect("a vector takes it");
    image[7] = FEATURE_LEVEL + 2;
    let refused = Machine::from_image(&mut &image[..], node.modules.clone()).err().expect("it is of a later program");
    assert!(matches!(refused, ImageError::Version { found } if found == image[7]), "{refused}");
}

#[test]
fn requests_fail_and_queries_work_while_the_fuel_limit_is_too_low_to_start_the_module() {
    let data = format!("(memory (export \"memory\") 4) (data (i32.const 131072) \"{}\")", "x".repeat(100_000));
    let module = include_str!("guest.wat").replace("(memory (export \"memory\") 2)", &data);
    let mut node = Node::with(&wat::parse_str(module).expect("it is valid"), limits()).raised();
    let mut client = node.open();
    node.reply(&mut client, b"c");
    assert_eq!(node.set(Limit::ApplyFuel, 10_000), Outcome::LimitsSet);
    assert_eq!(number(&node.query_reply(b"c")), 2);
    assert_eq!(node.trap(&mut client, b"l").kind, TrapKind::OutOfFuel);
    node.trap(&mut client, b"g"); // A rollback after growth needs another instance too.
    node.assert_lasts();
    assert_eq!(node.set(Limit::ApplyFuel, 1_000_000), Outcome::LimitsSet);
    assert_eq!(number(&node.reply(&mut client, b"c")), 4, "another session was opened");
}

#[test]
fn erasure_drops_earlier_replies_and_pushes_and_executes_nothing_twice() {
    let mut node = Node::new().raised();
    let mut client = node.open();
    node.send_as(&client, 1, 1, b"Pearlier push");
    node.send_as(&client, 2, 1, b"eearlier reply");
    let before = LogIndex::after(node.machine.applied());
    node.send_as(&client, 3, 1, b"Plater push");
    let later = node.send_as(&client, 4, 1, b"elater reply").outcome;
    let texts = ["earlier push", "earlier reply", "later push", "later reply"];
    let in_image = |node: &mut Node| {
        let mut image = Vec::new();
        node.machine.image().expect("no other one").write_to(&mut image).expect("a vector takes it");
        texts.map(|text| image.windows(text.len()).any(|window| window == text.as_bytes()))
    };
    assert_eq!(in_image(&mut node), [true; 4]);

    let (position, entry) = node.entry(Command::Erase { before });
    assert_eq!(node.apply(entry.command.clone()).outcome, Outcome::Erased);
    assert_eq!(in_image(&mut node), [false, false, true, true]);
    assert_eq!(node.machine.last_erasure().index, position.index);
    assert!(node.machine.pushes_after(PushCursor::default(), 9).is_err(), "subscribers must learn of the gap");
    assert_eq!(refusal_of(node.send_as(&client, 2, 1, b"eearlier reply").outcome), RequestRefusal::SessionExpired);
    assert_eq!(node.send_as(&client, 4, 1, b"elater reply").outcome, later);
    client.sequence = 4;
    assert_eq!(node.reply(&mut client, b"enext"), "next");
    node.assert_lasts();

    let (position, _) = node.entry(Command::Tick);
    let repeated = node.machine.apply(position, &entry).expect("it goes on").outcome;
    assert_eq!(repeated, Outcome::ActivationRefused(ActivationRefusal::Repeated));
}

#[test]
fn erasure_changes_nothing_if_the_module_cannot_read_its_own_state() {
    let mut node = Node::with(&Notes { restore: REFUSE, ..V1 }.wasm(), limits()).raised();
    let client = node.open();
    let first = node.send_as(&client, 1, 1, b"a note").outcome;
    let refused = node.apply(Command::Erase { before: LogIndex(u64::MAX) }).outcome;
    assert!(matches!(refused, Outcome::ActivationRefused(ActivationRefusal::RestoreRefused { .. })), "{refused:?}");
    assert_eq!(node.send_as(&client, 1, 1, b"a note").outcome, first);
    assert_eq!(node.machine.last_erasure().index, LogIndex(0));
}

/// A hook for `rsm_init` that rejects a configuration unless it has `bytes` bytes, or none.
macro_rules! wants_config_of {
    ($bytes:literal) => {
        concat!(
            "(if (i32.and (i32.ne (local.get 1) (i32.const 0)) (i32.ne (local.get 1) (i32.const ",
            $bytes,
            "))) (then (call $panic_text) (return (i32.const 7))))"
        )
    };
}

#[test]
fn new_configuration_lasts_and_reaches_later_modules_and_a_rejected_one_changes_nothing() {
    let mut node = Node::with(&Notes { init: wants_config_of!(3), ..V1 }.wasm(), limits()).raised();
    let mut client = node.open();
    node.reply(&mut client, b"a note");
    let state = node.machine.logical_state().expect("it is written");
    let set = |config: &[u8]| Command::SetAppConfig { config: config.to_vec().into() };
    let (_, first) = node.entry(set(b"one"));
    assert_eq!(first.encode()[0], 7);
    assert!(first.encode().ends_with(b"\x14\x03one"), "as in docs/formats.md");
    assert_eq!(node.apply(set(b"one")).outcome, Outcome::AppConfigSet);
    assert_eq!(codec::encode(&Outcome::AppConfigSet), [1, 22]);
    assert_eq!(node.apply(set(b"two")).outcome, Outcome::AppConfigSet);

    let rejected = node.apply(set(b"three")).outcome;
    assert!(matches!(rejected, Outcome::ActivationRefused(ActivationRefusal::Begin { .. })), "{rejected:?}");
    assert_eq!(
        refusal_of(node.apply(set(&[0; 50_001])).outcome),
        RequestRefusal::TooLarge { bytes: 50_001, max: 50_000 }
    );
    assert_eq!(node.machine.logical_state().expect("it is written"), state);
    node.assert_lasts();

    let expected = node.machine.active_module().expect("it has begun");
    let module = node.modules.add(&Notes { init: wants_config_of!(4), ..V2 }.wasm());
    let later = node.apply(Command::Activate { module, expected }).outcome;
    assert!(matches!(later, Outcome::ActivationRefused(ActivationRefusal::Begin { .. })), "{later:?}");

    let (position, _) = node.entry(Command::Tick);
    let repeated = node.machine.apply(position, &first).expect("it goes on").outcome;
    assert_eq!(repeated, Outcome::ActivationRefused(ActivationRefusal::Repeated));
    assert_eq!(node.machine.genesis().expect("it has begun").app_config, "two");
}
