//! Tests that the machine finds whatever a module writes, with any instruction and across the borders of pages:
//! rollbacks, queries, detached queries, images and checkpoints all depend on that.

use std::{
    sync::{Arc, LazyLock},
    thread,
};

use bytes::Bytes;
use proptest::prelude::*;
use replicator_machine::{
    Command, DetachedQuery, Limits, Machine, Outcome, QueryOutcome, RequestResult, TrapKind, bench::ImitatedHost,
};
use replicator_types::Seed;

use crate::harness::*;

static MODULE: LazyLock<Vec<u8>> = LazyLock::new(|| wat::parse_str(include_str!("pages.wat")).expect("it is valid"));

/// The part of the memory that the module hashes.
const START: u32 = 128 << 10;
const BYTES: usize = 64 << 10;
/// The operation that changes a byte in every other page.
const SCATTER: u32 = 15;

/// The input of `pages.wat`.
#[derive(Debug, Clone, Copy)]
struct Write {
    operation: u32,
    address: u32,
    length: u32,
    value: u32,
    then: u32,
}

/// Writes nothing new: zeros to a place outside of the hashed part.
const READ: Write = Write { operation: 0, address: 1_024, length: 0, value: 0, then: 0 };

impl Write {
    fn encode(self) -> Vec<u8> {
        [self.operation, self.address, self.length, self.value, self.then].map(u32::to_le_bytes).concat()
    }

    const fn traps(self) -> bool {
        matches!(self.then, 1 | 2)
    }

    /// Does to the hashed part of the memory what the module does.
    fn apply_to(self, memory: &mut [u8]) {
        let (at, length) = ((self.address - START) as usize, self.length as usize);
        let wide = [self.value.to_le_bytes(); 2].concat();
        let stores = [(0, 4), (1, 1), (505, 2), (504, 8), (506, 8), (9_000, 1), (0, 2), (4_096, 4), (0, 4), (0, 8)];
        match self.operation {
            10 => {
                memory[at..][..length].fill(self.value as u8);
                memory[at..][..length >> 4].fill(10);
            }
            11 => memory.copy_within(..length, at),
            12 => memory[at..][..512].fill(self.value as u8),
            13 => memory[at..][..514].fill(self.value as u8),
            14 => memory[at..][..length & 15].copy_from_slice(&b"0123456789abcdef"[..length & 15]),
            store => {
                let (offset, bytes) = stores[store as usize];
                memory[at + offset..][..bytes].copy_from_slice(&wide[..bytes]);
            }
        }
    }
}

/// Returns the module's reply for this content of the hashed part.
fn hashed(memory: &[u8]) -> RequestResult {
    let words = memory.as_chunks().0.iter().map(|word| u64::from_le_bytes(*word));
    let hash = words.fold(0u64, |hash, word| hash.wrapping_mul(31).wrapping_add(word));
    RequestResult::Reply(Bytes::copy_from_slice(&hash.to_le_bytes()))
}

fn result_of(outcome: QueryOutcome) -> RequestResult {
    match outcome {
        QueryOutcome::Answered { result, .. } => result,
        QueryOutcome::Refused(refusal) => panic!("refused: {refusal}"),
    }
}

fn detach(node: &mut Node, query: Write) -> DetachedQuery {
    node.machine.detach_query(None, None, &query.encode(), 0, Seed::default()).expect("the node goes on")
}

/// Most addresses are at the end of a page, and some values change nothing.
fn write() -> impl Strategy<Value = Write> {
    let before_end = prop_oneof![4 => 1..9u32, 1 => 500..520u32, 1 => 1..=4_096u32];
    let value = prop_oneof![1 => Just(0), 3 => any::<u32>()];
    let then = prop_oneof![8 => Just(0), 3 => Just(1), 1 => 2..4u32];
    (0..SCATTER, 1..8u32, before_end, 0..20_000u32, value, then).prop_map(
        |(operation, page, before_end, length, value, then)| Write {
            operation,
            address: START + page * 4_096 - before_end,
            length,
            value,
            then,
        },
    )
}

#[derive(Debug, Clone, Copy)]
enum Step {
    Request(Write),
    Query(Write),
    /// Runs a query twice on each of so many threads.
    Brief(Write, usize),
    Detach(Write),
    /// Runs the oldest detached query.
    Finish,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        5 => write().prop_map(Step::Request),
        3 => write().prop_map(Step::Query),
        2 => (write(), 1..4usize).prop_map(|(write, threads)| Step::Brief(write, threads)),
        1 => write().prop_map(Step::Detach),
        1 => Just(Step::Finish),
    ]
}

fn check_result(result: &RequestResult, write: Write, memory: &[u8]) {
    if write.traps() {
        assert!(matches!(result, RequestResult::Trap(trap) if trap.kind == TrapKind::Unreachable), "{result:?}");
    } else {
        assert_eq!(*result, hashed(memory), "{write:?}");
    }
}

fn check_steps(steps: &[Step]) {
    let mut node = Node::with(&MODULE, limits());
    let (mut client, mut memory, mut detached) = (node.open(), vec![0; BYTES], Vec::new());
    let finish = |(query, write, memory): (DetachedQuery, Write, Vec<u8>)| {
        check_result(&result_of(outcome_of(query)), write, &memory);
    };
    for step in steps {
        match *step {
            Step::Request(write) => {
                let Outcome::Executed { result, .. } = node.send(&mut client, &write.encode()).outcome else {
                    panic!("it wasn't executed")
                };
                check_result(&result, write, &memory);
                if !write.traps() {
                    write.apply_to(&mut memory);
                }
            }
            Step::Query(write) => check_result(&node.query(&write.encode()), write, &memory),
            Step::Brief(write, threads) => thread::scope(|scope| {
                for mut queries in
                    node.machine.brief_queries(threads).expect("the node goes on").expect("it has memory")
                {
                    let memory = &memory;
                    scope.spawn(move || {
                        for _ in 0..2 {
                            let outcome =
                                queries.query(None, None, &write.encode(), 0, Seed::default()).expect("it is brief");
                            check_result(&result_of(outcome), write, memory);
                        }
                    });
                }
            }),
            Step::Detach(write) => detached.push((detach(&mut node, write), write, memory.clone())),
            Step::Finish if detached.is_empty() => {}
            Step::Finish => finish(detached.remove(0)),
        }
    }
    assert_eq!(node.query(&READ.encode()), hashed(&memory));

    // A machine from an image has read and hashed all of its memory.
    let mut image = Vec::new();
    node.machine.image().expect("there is no other").write_to(&mut image).expect("a vector takes all");
    let mut restored = Machine::from_image(&mut &image[..], Arc::clone(&node.modules) as _).expect("it is whole");
    assert_eq!(restored.state_parts(), node.machine.state_parts());
    assert_eq!(restored.checkpoint().expect("it goes on"), node.machine.checkpoint().expect("it goes on"));
    drop(node);
    detached.into_iter().for_each(finish);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    #[test]
    fn every_reader_sees_exactly_the_successful_writes_before_it(
        steps in prop::collection::vec(step(), 1..50),
        second_copy_max in prop::sample::select(&[u64::MAX, 0, 40 << 10, 128 << 10][..]),
    ) {
        ImitatedHost::SecondCopyUpTo(second_copy_max).runs(|| check_steps(&steps));
    }

    /// While traps are frequent, every query takes a rollback copy. So here only the last requests may trap.
    #[test]
    fn queries_see_writes_that_no_rollback_copy_has(mut steps in prop::collection::vec(step(), 40)) {
        for step in &mut steps[..30] {
            if let Step::Request(write) = step && write.traps() {
                write.then = 0;
            }
        }
        check_steps(&steps);
    }
}

#[test]
fn detached_queries_keep_their_states_while_requests_and_a_swap_go_on() {
    let mut node = Node::with(&MODULE, limits());
    let mut client = node.open();
    let fill = |value| Write { operation: 10, address: START, length: BYTES as u32, value, then: 0 };
    thread::scope(|scope| {
        for value in 0..50 {
            node.reply(&mut client, &fill(value).encode());
            let (expected, query) = (node.query(&READ.encode()), detach(&mut node, fill(99)));
            scope.spawn(move || assert_eq!(result_of(outcome_of(query)), expected));
        }
    });
    let (expected, query) = (node.query(&READ.encode()), detach(&mut node, READ));
    // The new instance begins with zeros, as the module's logical state is empty.
    let module = node.modules.add(&[&MODULE[..], &[0, 2, 1, b'x']].concat());
    node.apply(Command::Activate { module, expected: hash(&MODULE) });
    assert_eq!(node.query(&READ.encode()), hashed(&vec![0; BYTES]));
    assert_eq!(result_of(outcome_of(query)), expected);
}

#[test]
fn query_that_writes_more_pages_than_are_kept_has_no_effect() {
    let mut node = Node::with(&MODULE, Limits { memory_pages: 1_024, ..limits() });
    let mut client = node.open();
    let scatter = |length| Write { operation: SCATTER, address: START, length, value: 0, then: 0 }.encode();
    node.reply(&mut client, &scatter(600));
    let expected = node.query(&READ.encode());
    assert_eq!([node.query(&scatter(0)), node.query(&scatter(0))], [expected.clone(), expected.clone()]);
    assert_eq!(RequestResult::Reply(node.reply(&mut client, &scatter(0))), expected);
    assert_eq!(node.query(&READ.encode()), RequestResult::Reply(node.reply(&mut client, &READ.encode())));
}

#[test]
fn only_a_query_that_may_use_more_fuel_counts_as_long() {
    for (query_fuel, is_long) in [(1_000_000, false), (20_000_000, true)] {
        let mut node = Node::with(&hostile(), Limits { query_fuel, ..limits() });
        let whole = node.machine.query(None, b"l").unwrap();
        assert!(matches!(result_of(whole.clone()), RequestResult::Trap(trap) if trap.kind == TrapKind::OutOfFuel));
        assert_eq!(
            node.machine.brief_queries(1).unwrap().unwrap()[0].query(None, None, b"l", 0, Seed::default()),
            (!is_long).then(|| whole.clone())
        );
        assert_eq!(outcome_of(node.machine.detach_query(None, None, b"l", 0, Seed::default()).unwrap()), whole);
        let brief = node.machine.brief_queries(1).unwrap().unwrap()[0].query(None, None, b"c", 0, Seed::default());
        assert_eq!(brief.map(result_of), Some(RequestResult::Reply(vec![0; 8].into())), "the attempt has no effect");
    }
}

/// wasmtime 49 checks the fuel after a bulk write. The pages would then have no marks, and outlast the rollback.
#[test]
fn call_that_runs_out_of_fuel_within_a_bulk_write_has_no_effect() {
    let fill = Write { operation: 10, address: START, length: 1_000, value: 7, then: 0 };
    let mut measuring = Node::with(&MODULE, limits());
    measuring.query(&fill.encode());
    let fuel = measuring.machine.last_call_fuel() + 5_000;
    let mut node = Node::with(&MODULE, Limits { apply_fuel: fuel, query_fuel: fuel, ..limits() });
    let mut client = node.open();
    node.reply(&mut client, &fill.encode());
    let expected = node.query(&READ.encode());
    for operation in [10, 11] {
        let write = Write { operation, address: START + 16_384, length: 40_000, ..fill };
        let applied = node.send(&mut client, &write.encode());
        assert_eq!(applied.lines(), ["out of fuel in write"]);
        let Outcome::Executed { result, .. } = applied.outcome.clone() else { panic!("it wasn't executed") };
        let results = [result, node.query(&write.encode()), result_of(outcome_of(detach(&mut node, write)))];
        let messages = results.map(|result| match result {
            RequestResult::Trap(trap) => trap.message,
            RequestResult::Reply(_) => panic!("the fuel was enough"),
        });
        assert_eq!(messages, ["out of fuel"; 3]);
        let queried = outcome_of(detach(&mut node, write));
        assert!(matches!(queried, QueryOutcome::Answered { logs, .. } if logs == applied.lines()));
        assert_eq!(node.query(&READ.encode()), expected);
        assert_eq!(result_of(outcome_of(detach(&mut node, READ))), expected);
        assert_eq!(RequestResult::Reply(node.reply(&mut client, &READ.encode())), expected);
    }
}

#[test]
fn query_in_slices_needs_exactly_the_fuel_of_a_whole_one() {
    let fill = Write { operation: 10, address: START, length: BYTES as u32, value: 7, then: 0 };
    let mut measuring = Node::with(&MODULE, limits());
    measuring.query(&fill.encode());
    let used = measuring.machine.last_call_fuel();
    let mut outcomes: Vec<_> = (used - 60..used + 2)
        .map(|query_fuel| {
            let mut node = Node::with(&MODULE, Limits { query_fuel, ..limits() });
            let whole = node.query(&fill.encode());
            assert_eq!(result_of(outcome_of(detach(&mut node, fill))), whole, "{query_fuel}");
            matches!(whole, RequestResult::Reply(_))
        })
        .collect();
    outcomes.dedup();
    assert_eq!(outcomes, [false, true]);
}

#[test]
fn frequent_traps_leave_no_trace_when_their_saved_pages_overflow() {
    let run = |has_traps: bool| {
        let mut node = Node::with(&MODULE, Limits { memory_pages: 256, apply_fuel: 10_000_000, ..limits() });
        let mut client = node.open();
        node.reply(&mut client, &Write { operation: SCATTER, address: START, length: 200, ..READ }.encode());
        for number in 0..1_200 {
            // Some calls write more pages than can be saved. A run of traps fills the room without a copy between.
            let length = if number % 500 == 100 { 5 << 20 } else { 5_000 };
            let write = Write { operation: 10, address: START + number * 6_000, length, value: number, then: 0 };
            if has_traps && number % 7 != 0 {
                node.send(&mut client, &Write { address: write.address - 3_000, value: 1, then: 1, ..write }.encode());
            }
            if !(150..900).contains(&number) {
                node.reply(&mut client, &write.encode());
            }
        }
        let mut image = Vec::new();
        node.machine.image().expect("there is no other").write_to(&mut image).expect("a vector takes all");
        let mut restored = Machine::from_image(&mut &image[..], Arc::clone(&node.modules) as _).expect("it is whole");
        assert_eq!(restored.state_parts(), node.machine.state_parts());
        // The input buffer before these pages has the position of the last entry.
        node.machine.hash_state_pages().pages.split_off(START as usize / replicator_machine::SURVEY_PAGE_BYTES)
    };
    assert!(run(true) == run(false));
}
