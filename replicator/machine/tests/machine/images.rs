//! Tests images: a machine restored from one equals the original machine at that position (invariant 13 in
//! docs/internals/safety.md), whatever happened since.

use std::{
    io::{self, Write},
    sync::{Arc, mpsc},
    thread,
};

use bytes::Bytes;
use proptest::prelude::*;
use replicator_machine::{
    AppliedEntry, Command, Entry, Halt, IMAGE_VERSION, Image, ImageError, ImageSummary, ImageUnavailable, Machine,
    PushCursor,
};
use replicator_types::{Position, Sequence};

use crate::harness::*;

fn write_image(image: Image) -> (Vec<u8>, ImageSummary) {
    let mut bytes = Vec::new();
    let summary = image.write_to(&mut bytes).expect("a vector takes it");
    assert_eq!(summary.bytes, bytes.len() as u64);
    assert_eq!(summary.content_hash.to_le_bytes(), bytes[bytes.len() - 16..]);
    (bytes, summary)
}

fn image(machine: &mut Machine) -> Vec<u8> {
    write_image(machine.image().expect("there is no other one")).0
}

fn restore_image(bytes: &[u8]) -> Result<Machine, ImageError> {
    let (modules, _) = Modules::with(&hostile());
    Machine::from_image(&mut &bytes[..], modules)
}

fn assert_equal(a: &mut Machine, b: &mut Machine) {
    assert_eq!(a.state_parts(), b.state_parts());
    assert_eq!((a.applied(), a.digest(), a.state_hash()), (b.applied(), b.digest(), b.state_hash()));
    assert_eq!(a.checkpoint().expect("it goes on"), b.checkpoint().expect("it goes on"));
    assert_eq!((a.genesis(), a.wants_ticks()), (b.genesis(), b.wants_ticks()));
    let (mut x, mut y) = (a.stats(), b.stats());
    (x.traps, y.traps) = (0, 0); // counted since the machine was created
    assert_eq!(x, y);
    for cursor in [PushCursor::default(), PushCursor { index: a.applied().unwrap_or_default().index, ordinal: 0 }] {
        assert_eq!(a.pushes_after(cursor, usize::MAX), b.pushes_after(cursor, usize::MAX));
    }
    for query in [&b"c"[..], b"k", b"i", b"s", b"h", b"g", b"u"] {
        assert_eq!(a.query(None, query).expect("it goes on"), b.query(None, query).expect("it goes on"));
    }
}

/// Applies the same entries to both machines, which must have equal results.
fn assert_same_outcomes(node: &mut Node, other: &mut Machine, entries: &[(Position, Entry)]) {
    for (position, entry) in entries {
        let (a, b) = (node.machine.apply(*position, entry), other.apply(*position, entry));
        assert_eq!(a.expect("it goes on"), b.expect("it goes on"), "{entry:?}");
    }
    assert_equal(&mut node.machine, other);
}

/// A writer that waits for a token from the test before each piece that it writes, until the test drops the sender.
struct Paced {
    bytes: Vec<u8>,
    tokens: mpsc::Receiver<()>,
}

impl Write for Paced {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let _ = self.tokens.recv();
        self.bytes.write(&bytes[..bytes.len().min(3_000)])
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[derive(Debug, Clone)]
enum Step {
    Open { ttl_us: u64 },
    Close(usize),
    KeepAlive(usize),
    Send { client: usize, op: u8, body: Vec<u8>, acked: u64 },
    Repeat { client: usize, back: u64 },
    Tick { after_us: i64 },
    Query,
}

fn step() -> impl Strategy<Value = Step> {
    let body = prop::collection::vec(any::<u8>(), 0..200);
    let op = prop::sample::select(&b"echxRPPPLtupqlrmgbdofin"[..]);
    prop_oneof![
        2 => (0..20_000_000u64).prop_map(|ttl_us| Step::Open { ttl_us }),
        1 => (0..8usize).prop_map(Step::Close),
        1 => (0..8usize).prop_map(Step::KeepAlive),
        12 => (0..8usize, op, body, 0..3u64).prop_map(|(client, op, body, acked)| Step::Send { client, op, body, acked }),
        2 => (0..8usize, 0..4u64).prop_map(|(client, back)| Step::Repeat { client, back }),
        2 => (0..3_000_000i64).prop_map(|after_us| Step::Tick { after_us }),
        1 => Just(Step::Query),
    ]
}

/// A node with the clients of its sessions, some of which may have expired.
struct RandomHistory {
    node: Node,
    clients: Vec<Client>,
}

impl RandomHistory {
    fn new() -> Self {
        let mut node = Node::new();
        let clients = vec![node.open(), node.open()];
        Self { node, clients }
    }

    fn command(&mut self, step: &Step) -> Option<Command> {
        let chosen = |place: usize| place % self.clients.len();
        Some(match step {
            Step::Open { ttl_us } => Command::OpenSession { ttl_us: *ttl_us },
            Step::Close(client) => Command::CloseSession { session: self.clients[chosen(*client)].session },
            Step::KeepAlive(client) => Command::KeepAlive { session: self.clients[chosen(*client)].session },
            Step::Send { client, op, body, acked } => {
                let client = chosen(*client);
                let client = &mut self.clients[client];
                client.sequence += 1;
                Command::Request {
                    session: client.session,
                    sequence: Sequence(client.sequence),
                    acked_below: Sequence(client.sequence.saturating_sub(*acked)),
                    request: [&[*op][..], body].concat().into(),
                }
            }
            Step::Repeat { client, back } => {
                let client = &self.clients[chosen(*client)];
                Command::Request {
                    session: client.session,
                    sequence: Sequence(client.sequence.saturating_sub(*back)),
                    acked_below: Sequence(0),
                    request: Bytes::from_static(b"c"),
                }
            }
            Step::Tick { after_us } => {
                self.node.time_us += after_us;
                Command::Tick
            }
            Step::Query => {
                for query in [&b"w"[..], b"W", b"g", b"u"] {
                    self.node.machine.query(None, query).expect("it goes on");
                }
                return None;
            }
        })
    }

    fn apply(&mut self, step: &Step) -> Option<AppliedEntry> {
        let command = self.command(step)?;
        let applied = self.node.apply(command);
        if let replicator_machine::Outcome::SessionOpened { session, .. } = applied.outcome {
            self.clients.push(Client { session, sequence: 0 });
        }
        Some(applied)
    }
}

fn check_image_continues_history(before: &[Step], meanwhile: &[Step], after: &[Step]) {
    let mut history = RandomHistory::new();
    before.iter().for_each(|step| drop(history.apply(step)));
    let expected = history.node.machine.state_parts();
    let image = history.node.machine.image().expect("the first one");
    assert_eq!(Some(image.position()), history.node.machine.applied());
    let start = history.node.log.len();

    let (token, tokens) = mpsc::channel();
    let mut paced = Paced { bytes: Vec::new(), tokens };
    let outcomes: Vec<AppliedEntry> = thread::scope(|scope| {
        let writer = scope.spawn(|| image.write_to(&mut paced));
        let outcomes = meanwhile.iter().filter_map(|step| {
            let _ = token.send(());
            history.apply(step)
        });
        let outcomes = outcomes.collect();
        drop(token);
        writer.join().expect("it ends").expect("a vector takes it");
        outcomes
    });

    let mut other = restore_image(&paced.bytes).expect("a good image");
    assert_eq!(other.state_parts(), expected);
    for ((position, entry), expected) in history.node.log[start..].iter().zip(outcomes) {
        assert_eq!(other.apply(*position, entry).expect("it goes on"), expected);
    }
    assert_equal(&mut history.node.machine, &mut other);

    // Equal states have equal images, now and after further entries.
    let (mut again, mut ours) = (restore_image(&self::image(&mut other)).expect("a good image"), Vec::new());
    assert_eq!(self::image(&mut again), self::image(&mut history.node.machine));
    for step in after {
        let Some(command) = history.command(step) else { continue };
        let (position, entry) = history.node.entry(command);
        assert_same_outcomes(&mut history.node, &mut again, &[(position, entry.clone())]);
        ours.push((position, entry));
    }
    for (position, entry) in &ours {
        other.apply(*position, entry).expect("it goes on");
    }
    assert_equal(&mut again, &mut other);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn machine_restored_from_an_image_behaves_like_the_original(
        before in prop::collection::vec(step(), 0..30),
        meanwhile in prop::collection::vec(step(), 0..40),
        after in prop::collection::vec(step(), 0..10),
    ) {
        check_image_continues_history(&before, &meanwhile, &after);
    }

    #[test]
    fn machine_on_an_unusual_host_restores_from_its_image(
        before in prop::collection::vec(step(), 0..30),
        meanwhile in prop::collection::vec(step(), 0..30),
        after in prop::collection::vec(step(), 0..6),
        host in prop::sample::select(UNUSUAL_HOSTS),
    ) {
        host.runs(|| check_image_continues_history(&before, &meanwhile, &after));
    }
}

#[test]
fn new_machine_restores_from_its_image() {
    check_image_continues_history(&[], &[], &[]);
    UNUSUAL_HOSTS.iter().for_each(|host| host.runs(|| check_image_continues_history(&[], &[], &[])));
}

#[test]
fn image_excludes_traps_and_growth_during_its_writing() {
    let mut node = Node::new();
    let mut client = node.open();
    node.reply(&mut client, b"c");
    let expected = node.machine.state_parts();
    let image = node.machine.image().unwrap();
    node.trap(&mut client, b"g");
    node.reply(&mut client, b"m");
    node.trap(&mut client, b"u");
    (0..3).for_each(|_| drop(node.reply(&mut client, b"c")));
    node.query(b"W");
    node.trap(&mut client, b"b");
    let (bytes, summary) = write_image(image);
    let mut other = restore_image(&bytes).unwrap();
    assert_eq!((other.state_parts(), summary.memory_bytes), (expected, 2 << 16));
    let rest: Vec<_> = node.log.iter().filter(|(position, _)| *position > summary.position).cloned().collect();
    rest.iter().for_each(|(position, entry)| drop(other.apply(*position, entry).unwrap()));
    assert_equal(&mut node.machine, &mut other);
}

#[test]
fn only_one_image_can_be_open() {
    let mut node = Node::new();
    let first = node.machine.image().unwrap();
    let second = node.machine.image();
    assert!(matches!(second, Err(ImageUnavailable::AnotherLives)), "{second:?}");
    drop(first);
    let (bytes, summary) = write_image(node.machine.image().unwrap());
    assert_eq!((summary.position, summary.digest), (node.machine.applied().unwrap(), node.machine.digest()));
    assert_eq!(bytes, image(&mut node.machine), "and writing it ends it, too");
}

#[test]
fn failed_write_closes_the_image() {
    let mut node = Node::new();
    let failed = node.machine.image().unwrap().write_to(&mut &mut [0u8; 100][..]);
    assert_eq!(failed.unwrap_err().kind(), io::ErrorKind::WriteZero);
    image(&mut node.machine);
}

#[test]
fn no_image_exists_before_genesis() {
    let mut machine = Machine::new(Arc::new(Modules::default()));
    assert!(matches!(machine.image(), Err(ImageUnavailable::NotBegun)));
    machine.skip(Position::new(1, 1));
    assert!(matches!(machine.image(), Err(ImageUnavailable::NotBegun)));
}

#[test]
fn missing_module_is_named_in_the_error() {
    let mut node = Node::new();
    let bytes = image(&mut node.machine);
    let (_, hash) = Modules::with(&hostile());
    let missing = Machine::from_image(&mut &bytes[..], Arc::new(Modules::default())).err().unwrap();
    assert!(matches!(missing, ImageError::Refused(Halt::ModuleMissing(missing)) if missing == hash));
}

/// A small image that has every kind of content.
fn small() -> Vec<u8> {
    let mut history = RandomHistory::new();
    for op in ["c", "Ppushed", "u", "Pmore", "p", "e12"] {
        let client = usize::from(op.len() > 1);
        history.apply(&Step::Send { client, op: op.as_bytes()[0], body: op.as_bytes()[1..].into(), acked: 2 });
    }
    let bytes = image(&mut history.node.machine);
    assert!(restore_image(&bytes).is_ok());
    bytes
}

#[test]
fn every_flipped_byte_is_detected() {
    let mut bytes = small();
    for at in 0..bytes.len() {
        let flip = 1 << (at % 8);
        bytes[at] ^= flip;
        assert!(restore_image(&bytes).is_err(), "byte {at} of {} was changed", bytes.len());
        bytes[at] ^= flip;
    }
}

#[test]
fn every_truncation_and_trailing_byte_is_detected() {
    let bytes = small();
    for at in (0..bytes.len()).rev() {
        let error = restore_image(&bytes[..at]).err().unwrap_or_else(|| panic!("cut at {at}"));
        assert!(matches!(error, ImageError::Truncated { offset } if offset == at as u64), "cut at {at}: {error}");
    }
    let longer = restore_image(&[&bytes[..], b"x"].concat()).err().unwrap();
    assert!(matches!(longer, ImageError::Malformed { offset, .. } if offset == bytes.len() as u64 + 1), "{longer}");
}

#[test]
fn read_error_reports_its_offset() {
    struct Failing(usize);
    impl io::Read for Failing {
        fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
            let len = bytes.len().min(self.0);
            bytes[..len].copy_from_slice(&small()[..len]);
            self.0 -= len;
            if len == 0 { Err(io::Error::other("the cable is cut")) } else { Ok(len) }
        }
    }
    let (modules, _) = Modules::with(&hostile());
    let error = Machine::from_image(&mut Failing(3), modules).err().unwrap().to_string();
    assert_eq!(error, "the image can't be read, at byte 3: the cable is cut");
}

#[test]
fn other_files_are_refused() {
    assert!(matches!(restore_image(b"").err().unwrap(), ImageError::Truncated { offset: 0 }));
    assert!(matches!(restore_image(&[7; 100]).err().unwrap(), ImageError::NotAnImage));
    let mut other = small();
    for version in [1, IMAGE_VERSION + 1] {
        other[7] = version;
        assert!(matches!(restore_image(&other).err().unwrap(), ImageError::Version { found } if found == version));
    }
}

#[test]
fn image_has_the_documented_layout() {
    let bytes = small();
    assert_eq!(bytes[..9], *b"RPLIMAG\x02\x01");
    let head = u32::from_le_bytes(bytes[9..13].try_into().unwrap()) as usize;
    assert_eq!(bytes[13 + head], 2, "the sessions follow the head");
    let end = bytes.len() - 21;
    assert_eq!(bytes[end..end + 5], [5, 16, 0, 0, 0]);
    assert_eq!((end - 13 - head) / 4_096, 3, "three pages aren't zeros");
}
