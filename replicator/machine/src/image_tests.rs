//! Tests with forged images: the hash is right, but the content is impossible.

use std::sync::Arc;

use bytes::Bytes;
use replicator_module::{limits::Limits, load};
use replicator_runtime::{engine_fingerprint, precompile};
use replicator_types::{ClusterId, Lineage, Seed, codec};
use xxhash_rust::xxh3::xxh3_128;

use super::*;
use crate::{
    entry::{Command, Entry, Genesis},
    frames::ImageError,
    history::History,
    machine::{Machine, ModuleSource},
};

const PAGE: usize = 4 << 10;

struct OneModule(Bytes);

impl ModuleSource for OneModule {
    fn module(&self, hash: &ModuleHash) -> Option<Bytes> {
        (load::hash(&self.0) == *hash).then(|| self.0.clone())
    }
}

fn modules() -> Arc<OneModule> {
    Arc::new(OneModule(wat::parse_str(include_str!("../tests/machine/guest.wat")).expect("it is valid").into()))
}

/// Returns the first frame of a new machine's image: no sessions, no pushes, two pages of memory, and three globals.
fn head() -> Head {
    let limits = Limits {
        memory_pages: 300,
        request_bytes: 100,
        output_bytes: 100,
        sessions: 2,
        session_window: 2,
        ..Limits::default()
    };
    let genesis = Genesis {
        cluster: ClusterId([1; 16]),
        lineage: Lineage(7),
        module: load::hash(&modules().0),
        app_config: Bytes::new(),
        limits: Limits { retained_push_bytes: 300, ..limits },
        engine: engine_fingerprint(),
    };
    let mut machine = Machine::new(modules());
    let entry = Entry { time_us: 5, seed: Seed::default(), command: Command::Genesis(Box::new(genesis)) };
    machine.apply(Position::new(1, 1), &entry).expect("it begins");
    machine.image().expect("the first").head
}

type Section = (u8, Vec<u8>);

fn forged(head: &Head, sections: &[Section]) -> Vec<u8> {
    let mut bytes = [&b"RPLIMAG"[..], &[head.version()]].concat();
    let mut section = |(kind, payload): &Section| {
        bytes.push(*kind);
        bytes.extend((payload.len() as u32).to_le_bytes());
        bytes.extend(payload);
    };
    section(&(1, head.encode()));
    sections.iter().for_each(section);
    bytes.extend([5, 16, 0, 0, 0]);
    let hash = xxh3_128(&bytes);
    bytes.extend(hash.to_le_bytes());
    bytes
}

/// Restores a machine, and asserts that the checker of written images agrees about their format.
fn read(bytes: &[u8]) -> Result<Machine, ImageError> {
    let restored = Machine::from_image(&mut &bytes[..], modules());
    if !matches!(restored, Err(ImageError::Refused(Halt::EngineMismatch { .. } | Halt::ModuleMissing(_)))) {
        let module = precompile(&modules().0).expect("it is valid");
        let checked = ImageChecker { module }.check(&mut &bytes[..]);
        assert_eq!(checked.err().map(|error| error.to_string()), restored.as_ref().err().map(ToString::to_string));
    }
    restored
}

/// Checks that the image is refused with the expected error.
fn assert_refused(head: &Head, sections: &[Section], expected: &str) {
    let error = read(&forged(head, sections)).err().unwrap_or_else(|| panic!("taken, instead of {expected:?}"));
    assert!(matches!(error, ImageError::Malformed { .. }), "{error:?}");
    assert!(error.to_string().contains(expected), "{error}; expected {expected:?}");
}

fn head_with(change: impl FnOnce(&mut Head)) -> Head {
    let mut head = head();
    change(&mut head);
    head
}

/// A run of pages in which every byte is `byte`.
fn run(first: u32, pages: usize, byte: u8) -> Section {
    (4, [&first.to_le_bytes()[..], &vec![byte; pages * PAGE]].concat())
}

fn session(id: u8, floor: u64, outcomes: u32) -> Vec<u8> {
    [&[id; 16][..], &[0; 16], &floor.to_le_bytes(), &outcomes.to_le_bytes()].concat()
}

fn outcome(tag: u8, text: &[u8]) -> Vec<u8> {
    [&[0; 40][..], &[tag], &(text.len() as u32).to_le_bytes(), text].concat()
}

fn push(index: u64, bytes: usize) -> Vec<u8> {
    [&index.to_le_bytes()[..], &[0; 20], &(bytes as u32).to_le_bytes(), &vec![1; bytes]].concat()
}

#[test]
fn valid_image_is_accepted() {
    let head = head_with(|head| (head.sessions, head.pushes, head.memory_bytes) = (2, 2, 258 << 16));
    let sessions = [session(3, 1, 2), outcome(0, &[7; 99]), outcome(10, b"too large"), session(4, 9, 0)].concat();
    let pushes = [push(1, 100), push(2, 72)].concat();
    let pages = [run(0, 1, 1), run(255, 1, 1), run(256, 256, 2), run(512, 1, 3), run(4_127, 1, 4)];
    let machine = read(&forged(&head, &[vec![(2, sessions), (3, pushes)], pages.to_vec()].concat()));
    let mut machine = machine.expect("there is nothing wrong with it");
    assert_eq!((machine.stats().sessions, machine.stats().memory_bytes), (2, 258 << 16));
    assert_eq!(machine.pushes_after(PushCursor::default(), 9).expect("they are kept").len(), 2);
    let mut bytes = Vec::new();
    machine.image().expect("the first").write_to(&mut bytes).expect("a vector takes it");
    assert!(read(&bytes).is_ok_and(|mut again| again.state_hash() == machine.state_hash()));
}

#[test]
fn sections_in_the_wrong_order_are_refused() {
    let (mut bytes, one) = (forged(&head(), &[]), || session(3, 1, 0));
    let head_again = (1, codec::encode(&head()));
    assert_refused(&head(), &[head_again], "Head after");
    assert_refused(&head(), &[run(0, 1, 1), (3, push(1, 1))], "Pushes after Pages");
    assert_refused(
        &head_with(|head| (head.sessions, head.pushes) = (1, 1)),
        &[(3, push(1, 1)), (2, one())],
        "0 sessions instead of 1",
    );
    assert_refused(&head(), &[(8, vec![])], "unknown kind 8");
    assert_refused(&head(), &[(5, vec![0; 15])], "hash of 15 bytes");
    for kind in [0, 2, 3, 4, 5, 99] {
        bytes[8] = kind;
        assert!(read(&bytes).is_err());
    }
}

#[test]
fn excessive_lengths_are_refused_before_allocation() {
    for kind in [1, 2, 3, 4, 5] {
        let mut bytes = if kind == 1 { b"RPLIMAG\x02".to_vec() } else { forged(&head(), &[]) };
        bytes.truncate(if kind == 1 { 8 } else { bytes.len() - 21 });
        bytes.extend([kind, 255, 255, 255, 255]);
        let error = read(&bytes).err().expect("refused");
        assert!(matches!(error, ImageError::Malformed { .. }), "kind {kind}: {error:?}");
    }
    let lots = |head: &mut Head| (head.sessions, head.pushes) = (u64::MAX, u64::MAX);
    assert_refused(&head_with(lots), &[], "0 sessions instead of");
}

#[test]
fn memory_and_globals_must_fit_the_module() {
    assert_refused(&head_with(|head| head.memory_bytes = 0), &[], "memory of 0 bytes");
    assert_refused(&head_with(|head| head.memory_bytes = 1 << 16), &[], "it can have 131072 to");
    assert_refused(&head_with(|head| head.memory_bytes += 4_096), &[], "memory of");
    assert_refused(&head_with(|head| head.memory_bytes = 301 << 16), &[], "memory of");
    assert_refused(&head_with(|head| head.memory_bytes = u64::MAX << 16), &[], "memory of");
    assert_refused(&head_with(|head| head.globals.truncate(2)), &[], "2 mutable globals");
    assert_refused(&head_with(|head| head.globals.push(1)), &[], "4 mutable globals");
    assert_refused(&head_with(|head| head.globals[2] |= 1 << 40), &[], "such values in its globals");
    for input in [0, (2 << 16) - 163, 2 << 16, u64::MAX] {
        assert_refused(&head_with(|head| head.input = input), &[], "its input there");
    }
}

#[test]
fn pages_must_have_the_canonical_encoding() {
    assert_refused(&head(), &[run(32, 1, 1)], "page 32 and so on, beyond the memory");
    assert_refused(&head(), &[run(31, 2, 1)], "beyond the memory");
    assert_refused(&head(), &[run(u32::MAX, 1, 1)], "beyond the memory");
    assert_refused(&head(), &[run(5, 1, 1), run(5, 1, 1)], "page 5 after page 5");
    assert_refused(&head(), &[run(5, 2, 1), run(6, 1, 1)], "page 6 after page 6");
    assert_refused(&head(), &[run(5, 1, 1), run(4, 1, 1)], "page 4 after page 5");
    assert_refused(&head(), &[run(5, 1, 1), run(6, 1, 1)], "isn't cut where it should be");
    assert_refused(&head(), &[run(5, 1, 0)], "page 5 is there, and zero");
    assert_refused(&head(), &[run(5, 0, 0)], "run of pages of 4 bytes");
    assert_refused(&head(), &[(4, vec![])], "run of pages of 0 bytes");
    assert_refused(&head(), &[(4, vec![1; 4_101])], "run of pages of 4101 bytes");
    let large = head_with(|head| head.memory_bytes = 300 << 16);
    assert_refused(&large, &[run(0, 257, 1)], "run of pages of");
    assert_refused(&large, &[run(1, 256, 1)], "isn't cut where it should be");
}

#[test]
fn sessions_must_be_ordered_and_complete() {
    let of = |count| head_with(|head| head.sessions = count);
    let sessions = |records: &[Vec<u8>]| [(2, records.concat())];
    assert_refused(&of(2), &sessions(&[session(3, 1, 0)]), "1 sessions instead of 2");
    assert_refused(&of(1), &sessions(&[session(3, 1, 0), session(4, 1, 0)]), "more than 1 sessions");
    assert_refused(&of(2), &sessions(&[session(4, 1, 0), session(3, 1, 0)]), "isn't in its place");
    assert_refused(&of(2), &sessions(&[session(3, 1, 0), session(3, 1, 0)]), "isn't in its place");
    assert_refused(&of(1), &sessions(&[session(3, 0, 0)]), "0 outcomes, from 0 on");
    assert_refused(&of(1), &sessions(&[session(3, u64::MAX, 1)]), "1 outcomes, from 18446744073709551615 on");
    assert_refused(&of(1), &sessions(&[session(3, 1, 65_537)]), "65537 outcomes");
    assert_refused(&of(1), &sessions(&[session(3, 1, 1)]), "isn't complete");
    assert_refused(&of(1), &sessions(&[session(3, 1, 1), outcome(12, b"")]), "outcome of the kind 12");
    assert_refused(&of(1), &sessions(&[session(3, 1, 1), outcome(1, &[255])]), "no text");
    assert_refused(&of(1), &sessions(&[session(3, 1, 0)[..43].to_vec()]), "cut off by its section's end");
    assert_refused(
        &of(1),
        &sessions(&[session(3, 1, 1), outcome(0, b"abc")[..47].to_vec()]),
        "longer than its section",
    );
    assert_refused(&of(0), &sessions(&[]), "section without records");
}

#[test]
fn logins_must_be_ordered_and_complete() {
    let of = |count| head_with(|head| (head.metadata.level, head.logins) = (3, count));
    let login = |hash, name: &[u8]| [&[hash; 32][..], &[0; 8], &(name.len() as u32).to_le_bytes(), name].concat();
    let logins = |records: &[Vec<u8>]| [(6, records.concat())];
    let [ann, ended] = [login(1, b"ann"), login(2, b"")];
    assert!(read(&forged(&of(2), &logins(&[ann.clone(), ended.clone()]))).is_ok());
    assert_refused(&of(2), &logins(std::slice::from_ref(&ann)), "1 logins instead of 2");
    assert_refused(&of(1), &logins(&[ann.clone(), ended.clone()]), "more than 1 logins");
    assert_refused(&of(2), &logins(&[ended, ann.clone()]), "isn't in its place");
    assert_refused(&of(2), &logins(&[ann.clone(), ann]), "isn't in its place");
    assert_refused(&of(1), &logins(&[login(1, &[b'a'; 513])]), "513 bytes");
    assert_refused(&of(1), &logins(&[login(1, &[255])]), "no text");
}

#[test]
fn fetches_must_be_ordered_and_complete() {
    let of = |count| head_with(|head| (head.metadata.level, head.fetches) = (3, count));
    let fetch = |id, bytes: usize| [&[id; 16][..], &[0; 36], &(bytes as u32).to_le_bytes(), &vec![1; bytes]].concat();
    let fetches = |records: &[Vec<u8>]| [(7, records.concat())];
    assert!(read(&forged(&of(2), &fetches(&[fetch(1, 76), fetch(2, 76)]))).is_ok());
    assert_refused(&of(2), &fetches(&[fetch(1, 1)]), "1 fetches instead of 2");
    assert_refused(&of(1), &fetches(&[fetch(1, 1), fetch(2, 1)]), "more than 1 fetches");
    assert_refused(&of(2), &fetches(&[fetch(2, 1), fetch(1, 1)]), "isn't in its place");
}

#[test]
fn pushes_must_be_ordered_and_complete() {
    let of = |count| head_with(|head| head.pushes = count);
    let pushes = |records: &[Vec<u8>]| [(3, records.concat())];
    assert_refused(&of(2), &pushes(&[push(1, 1)]), "1 pushes instead of 2");
    assert_refused(&of(1), &pushes(&[push(1, 1), push(2, 1)]), "more than 1 pushes");
    assert_refused(&of(3), &pushes(&[push(1, 100), push(2, 9)]), "2 pushes instead of 3");
    assert_refused(&of(2), &pushes(&[push(2, 1), push(1, 1)]), "isn't in its place");
    assert_refused(&of(2), &pushes(&[push(2, 1), push(2, 1)]), "isn't in its place");
    let trimmed =
        head_with(|head| (head.pushes, head.trimmed) = (1, Some(PushCursor::end_of(replicator_types::LogIndex(2)))));
    assert_refused(&trimmed, &pushes(&[push(2, 1)]), "isn't in its place");
}

#[test]
fn state_beyond_the_current_limits_is_accepted() {
    let head = head_with(|head| {
        (head.metadata.level, head.metadata.kept_reply_bytes) = (3, 1_000);
        (head.sessions, head.fetches, head.pushes) = (3, 1, 2);
    });
    let overfull = [session(3, 1, 3), outcome(0, &[0; 100]), outcome(0, &[]), outcome(0, &[0; 101])].concat();
    let sessions = [overfull, session(4, 1, 0), session(5, 1, 0)].concat();
    let fetch = [&[1; 52][..], &101_u32.to_le_bytes(), &[1; 101]].concat();
    let pushes = [push(1, 200), push(2, 200)].concat();
    let machine = read(&forged(&head, &[(2, sessions), (7, fetch), (3, pushes)])).expect("limits can be lowered");
    assert_eq!((machine.stats().sessions, machine.pending_fetches().len()), (3, 1));
}

#[test]
fn image_with_an_invalid_genesis_is_refused() {
    let refusal = |head: &Head| read(&forged(head, &[])).err().expect("refused");
    let begun = |change: fn(&mut Genesis)| {
        head_with(|head| {
            change(&mut head.metadata.genesis);
            head.metadata.history = History::begin(&head.metadata.genesis);
        })
    };
    let other = refusal(&begun(|genesis| genesis.engine = "wasmtime-1.0.0".to_owned()));
    assert!(matches!(other, ImageError::Refused(Halt::EngineMismatch { logged, .. }) if logged == "wasmtime-1.0.0"));
    let out_of_range = refusal(&head_with(|head| head.metadata.genesis.limits.memory_pages = 65_536));
    assert!(matches!(out_of_range, ImageError::Refused(Halt::LimitsRefused(why)) if why.contains("memory_pages")));
    let too_small = refusal(&head_with(|head| head.metadata.genesis.limits.memory_pages = 1));
    assert!(matches!(too_small, ImageError::Refused(Halt::ModuleRefused(_))), "{too_small:?}");
    let missing = refusal(&begun(|genesis| genesis.module = ModuleHash([9; 32])));
    assert!(matches!(missing, ImageError::Refused(Halt::ModuleMissing(ModuleHash(hash))) if hash == [9; 32]));
}

#[test]
fn image_is_checked_against_the_upgraded_engine() {
    let upgraded = head_with(|head| {
        head.metadata.genesis.engine = "the first one".to_owned();
        head.metadata.history = History::begin(&head.metadata.genesis);
        assert!(head.metadata.history.upgrade("the first one", &engine_fingerprint()));
    });
    let mut machine = read(&forged(&upgraded, &[])).expect("this program is the one to go on with it");
    assert_eq!((machine.engine(), machine.awaits_engine()), (Some(&*engine_fingerprint()), None));
    assert_eq!(machine.genesis().map(|genesis| &*genesis.engine), Some("the first one"));
    let entry = |command| Entry { time_us: 6, seed: Seed::default(), command };
    machine.apply(Position::new(1, 2), &entry(Command::Tick)).expect("it goes on");
    // A repeated copy of the earlier upgrade.
    let again = Command::Upgrade { from: "the first one".to_owned(), to: engine_fingerprint() };
    let again = machine.apply(Position::new(1, 3), &entry(again)).expect("it goes on").outcome;
    assert_eq!(again, crate::Outcome::UpgradeRefused { engine: engine_fingerprint() });
}

#[test]
fn module_history_must_be_consistent() {
    let at = Position::new;
    let spans = |position: Position, spans: &[(Position, u8)]| {
        head_with(|head| {
            head.position = position;
            spans
                .iter()
                .for_each(|(from, module)| head.metadata.history.record_activation(*from, ModuleHash([*module; 32])));
        })
    };
    let good = spans(at(3, 9), &[(at(1, 2), 1), (at(1, 3), 2), (at(3, 9), 1)]);
    let missing = read(&forged(&good, &[])).err().expect("that module isn't there");
    assert!(matches!(missing, ImageError::Refused(Halt::ModuleMissing(ModuleHash(hash))) if hash == [1; 32]));
    for bad in [
        &[(at(1, 2), 1), (at(1, 2), 2)][..],
        &[(at(1, 3), 1), (at(1, 2), 2)],
        &[(at(2, 3), 1), (at(1, 4), 2)],
        &[(at(1, 2), 1), (at(1, 3), 1)],
        &[(at(1, 0), 1)],
        &[(at(3, 10), 1)],
        &[(at(4, 9), 1)],
    ] {
        assert_refused(&spans(at(3, 9), bad), &[], "can't have followed one another");
    }
    let other = head_with(|head| head.metadata.genesis.module = ModuleHash([9; 32]));
    assert_refused(&other, &[], "don't begin with that of the genesis");
    // Even the longest history of modules fits into the first frame of an image.
    let long: Vec<_> = (1..3_000u64).map(|index| (at(1, index << 40), (index % 2) as u8)).collect();
    let long = spans(at(1, 3_000 << 40), &long);
    assert_eq!(long.metadata.history.modules().len(), 1_024);
    assert!(codec::encode(&long).len() < 64 << 10);
    let missing = read(&forged(&long, &[])).err().expect("that module isn't there");
    assert!(matches!(missing, ImageError::Refused(Halt::ModuleMissing(_))), "{missing:?}");
}

#[test]
fn wrong_hash_is_detected() {
    let mut bytes = forged(&head(), &[run(3, 1, 1)]);
    assert!(read(&bytes).is_ok());
    let last = bytes.len() - 1;
    bytes[last] ^= 1;
    assert!(matches!(read(&bytes).err().expect("refused"), ImageError::Damaged { .. }));
}
