//! Drives each limit of the machine to ten times its value, and measures the heap.
//!
//! This is a program of its own, because it replaces the allocator. The module's memory and its rollback copy aren't on
//! the heap.

use std::{
    alloc::{GlobalAlloc, Layout, System},
    cell::Cell,
};

use bytes::Bytes;
use replicator_machine::{AppliedEntry, Command, LOGINS_MAX, Limits, Outcome, RequestRefusal, limits::Limit};
use replicator_types::{FEATURE_LEVEL, LoginHash, Sequence, SessionId, User};

use self::harness::*;

#[expect(dead_code, reason = "the other test program uses the rest")]
#[path = "machine/harness.rs"]
mod harness;

const LIMIT: u64 = 1 << 20;

thread_local! {
    /// The bytes that this thread has allocated and not freed, and their maximum.
    static HEAP: Cell<(i64, i64)> = const { Cell::new((0, 0)) };
}

struct CountingAllocator;

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

/// Counts an allocation, which allocators round up to a multiple of 16 bytes.
fn count(layout: Layout, sign: i64) {
    let (bytes, peak) = HEAP.get();
    let bytes = bytes + sign * layout.size().next_multiple_of(16) as i64;
    HEAP.set((bytes, peak.max(bytes)));
}

// SAFETY: the system's allocator does all the work, and counting allocates nothing.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(layout, 1);
        // SAFETY: the caller's promises are passed on.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        count(layout, -1);
        // SAFETY: the caller's promises are passed on.
        unsafe { System.dealloc(pointer, layout) }
    }
}

/// Asserts that the heap never grows by more than `bytes_max` during `drive`.
#[track_caller]
fn assert_within(bytes_max: u64, drive: impl FnOnce()) {
    HEAP.set((0, 0));
    drive();
    let (_, peak) = HEAP.get();
    println!("{peak} bytes of {bytes_max}");
    assert!(peak as u64 <= bytes_max, "the heap has grown by {peak} bytes, and may by {bytes_max}");
}

fn node(module: &str, limits: Limits) -> Node {
    let mut node = Node::with(&wat::parse_str(module).expect("it is valid"), limits);
    node.apply(Command::RaiseLevel { level: FEATURE_LEVEL });
    node.apply(Command::SetLimits { changes: vec![(Limit::KeptReplyBytes, LIMIT)] });
    node
}

/// Applies a command without keeping its entry. Takes a rollback copy often, so that the calls since the last one,
/// which have a limit of their own, don't count.
fn apply(node: &mut Node, command: Command) -> AppliedEntry {
    let (position, entry) = node.entry(command);
    let applied = node.machine.apply(position, &entry).expect("it goes on");
    if position.index.0.is_multiple_of(256) {
        node.machine.checkpoint().expect("it goes on");
    }
    applied
}

fn send(node: &mut Node, session: SessionId, sequence: u64, acked_below: u64, request: Bytes) -> Outcome {
    let (sequence, acked_below) = (Sequence(sequence), Sequence(acked_below));
    apply(node, Command::Request { session, sequence, acked_below, request }).outcome
}

const GUEST: &str = include_str!("machine/guest.wat");
const TIMERS: &str = include_str!("machine/timers.wat");

#[test]
fn stored_replies_stay_within_their_limit() {
    for reply_bytes in [0, 1, 100, 10_000] {
        let limits = Limits { sessions: 64, session_window: 4_096, output_bytes: 8 << 20, ..limits() };
        let mut node = node(GUEST, limits);
        let request = Bytes::from(vec![b'e'; 1 + reply_bytes]);
        let requests = 10 * LIMIT / (100 + reply_bytes as u64) / 64;
        // The last 256 requests are kept for a rollback.
        assert_within(LIMIT + 64 * (4 << 10) + 256 * (request.len() as u64 + 256), || {
            for _ in 0..64 {
                let (session, mut sequence) = (node.open().session, 1);
                for _ in 0..requests {
                    let outcome = send(&mut node, session, sequence, 0, request.clone());
                    sequence += u64::from(matches!(outcome, Outcome::Executed { .. }));
                }
            }
        });
    }
}

#[test]
fn acknowledged_windows_are_freed() {
    let mut node = node(GUEST, Limits { sessions: 128, session_window: 1_024, ..limits() });
    assert_within(LIMIT, || {
        for _ in 0..128 {
            let session = node.open().session;
            for sequence in 1..=1_025 {
                let acked_below = if sequence > 1_024 { sequence } else { 0 };
                reply_of(send(&mut node, session, sequence, acked_below, Bytes::from_static(b"e")));
            }
        }
    });
}

#[test]
fn sessions_stay_within_their_limit() {
    let mut node = node(GUEST, Limits { sessions: 4_096, ..limits() });
    assert_within(4_096 * 256, || {
        let opened = (0..10 * 4_096).map(|_| apply(&mut node, Command::OpenSession { ttl_us: 0 }).outcome);
        let refused = Outcome::Refused(RequestRefusal::SessionsFull { max: 4_096 });
        assert_eq!(opened.filter(|outcome| *outcome == refused).count(), 9 * 4_096);
    });
}

#[test]
fn retained_pushes_take_at_most_twice_their_limit() {
    for push_bytes in [0, 1, 1_000] {
        let mut node = node(GUEST, Limits { retained_push_bytes: LIMIT, ..limits() });
        let (session, request) = (node.open().session, Bytes::from(vec![b'P'; 1 + push_bytes]));
        assert_within(2 * LIMIT, || {
            for sequence in 1..=10 * LIMIT / (64 + push_bytes as u64) {
                reply_of(send(&mut node, session, sequence, sequence, request.clone()));
            }
        });
    }
}

#[test]
fn pending_fetches_stay_within_their_limit() {
    let mut node = node(TIMERS, limits());
    let session = node.open().session;
    assert_within(LIMIT, || {
        for sequence in 1..=10 * LIMIT / 1_024 {
            send(&mut node, session, sequence, sequence, Bytes::from_static(b"f1"));
        }
    });
    assert_eq!(node.machine.pending_fetches().len() as u64, LIMIT / 1_025);
}

#[test]
fn logins_stay_within_their_limit() {
    let mut node = node(GUEST, limits());
    assert_within(LOGINS_MAX as u64 * 512, || {
        for number in 0..10 * LOGINS_MAX as u64 {
            let mut login = LoginHash([0; 32]);
            login.0[..8].copy_from_slice(&number.to_le_bytes());
            let user = User::try_from(format!("user-{number}@example.com")).expect("it is short");
            apply(&mut node, Command::LogIn { login, user, lasts_us: (1 << 40) + number });
        }
    });
}

#[test]
fn timers_of_one_entry_stay_within_the_output_limit() {
    // Each timer logs 32 KiB, which costs almost no fuel.
    let at_each_timer = "(if (i32.eqz (i32.load (i32.const 512))) (then (return (i64.const 0))))";
    let logs = "(drop (call $record (i32.const 8192) (i32.const 0) (i32.const 600) (i32.const 516) (i32.const 1)))
        (i64.store (i32.const 8224) (i64.const 0x0000800000000002)) (return (call $region (i32.const 41016)))";
    let mut node = node(&TIMERS.replace(at_each_timer, logs), Limits { output_bytes: LIMIT as u32, ..limits() });
    let count_lines = |applied: AppliedEntry| applied.logs.iter().map(|call| call.lines.len()).sum::<usize>();
    assert_within(2 * LIMIT, || assert_eq!(count_lines(apply(&mut node, Command::Tick)), 32));
}

#[test]
fn calls_that_are_kept_for_a_rollback_do_not_keep_their_batches() {
    let mut node = node(GUEST, limits());
    let session = node.open().session;
    assert_within(2 * LIMIT, || {
        for sequence in 1..=100 {
            let batch = Bytes::from(vec![b'e'; LIMIT as usize]);
            reply_of(send(&mut node, session, sequence, sequence, batch.slice(..1)));
        }
    });
}
