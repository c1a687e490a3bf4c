//! Tests swaps from feature level 5 on: the pipe, and the limits that grow with the memory.

use std::io::Read as _;

use replicator_machine::{ActivationRefusal as No, Command, Limits, Outcome, SwapError, TrapKind};

use crate::{
    harness::*,
    notes::*,
    swap::{NOBODY, assert_all_equal, lasting},
};

/// The exports for a pipe. The state is written in one piece, and read in pieces of 50,000 bytes.
const PIPE: &str = r#"
  (type $pipe (func (param i32 i32) (result i32)))
  (table 2 2 funcref)
  (elem (i32.const 1) $placeholder)
  (func $placeholder (type $pipe) (i32.const 77))
  (func $pipe (type $pipe) (call_indirect (type $pipe) (local.get 0) (local.get 1) (i32.const 1)))
  (func (export "rsm_pipe") (result i32) (i32.const 1))
  (func (export "rsm_write_state")
    (drop (call $pipe (i32.const 131056) (i32.add (global.get $length) (i32.const 16))))
    {write})
  (func (export "rsm_read_state") (param $schema i32) (result i32) (local $got i32)
    {read}
    (loop $more
      (call $room (i32.add (global.get $at) (i32.const 50000)))
      (local.set $got (call $pipe (i32.add (global.get $at) (i32.const 131056)) (i32.const 50000)))
      (global.set $at (i32.add (global.get $at) (local.get $got)))
      (br_if $more (local.get $got)))
    (global.set $length (i32.sub (global.get $at) (i32.const 16)))
    (global.set $at (i32.const 0))
    (i32.const 0))"#;

/// Returns `notes` with a pipe. `write` runs after the state is written, and `read` before it is read.
fn piped(notes: Notes, write: &str, read: &str) -> Vec<u8> {
    let pipe = PIPE.replace("{write}", write).replace("{read}", read);
    // The query "p" calls the pipe's place in the table.
    let query = "(if (i32.eq (local.get $op) (i32.const 0x70)) (then
        (i32.store (i32.const 600) (call $pipe (i32.const 0) (i32.const 0)))
        (return (call $reply (i32.const 600) (i32.const 4)))))";
    let text = notes.text().replace(";; The number of calls.", "").replacen(
        "(call $reply (i32.const 131056) (i32.const 8))) ",
        &format!("{query} (call $reply (i32.const 131056) (i32.const 8))) {pipe}"),
        1,
    );
    wat::parse_str(text).expect("it is valid")
}

/// A module whose swaps fail unless they use its pipe.
fn only_piped(notes: Notes) -> Vec<u8> {
    piped(Notes { snapshot: PANIC, restore: PANIC, ..notes }, "", "")
}

/// A machine at a feature `level`, whose state has a text of 160,000 bytes.
fn begun(module: &[u8], level: u8, limits: Limits) -> (Node, Client) {
    let mut node = Node::with(module, limits);
    node.apply(Command::RaiseLevel { level });
    let mut client = node.open();
    for byte in 0..4 {
        node.reply(&mut client, &[&b"a"[..], &[byte; 40_000]].concat());
    }
    (node, client)
}

#[test]
fn state_passes_between_modules_with_and_without_a_pipe() {
    let (mut node, mut client) = begun(&V1.wasm(), 5, limits());
    let state = node.machine.logical_state().unwrap();
    for module in [only_piped(V2), only_piped(V1), V2.wasm()] {
        let outcome = node.activate(&module);
        assert!(matches!(outcome, Outcome::Activated { state_bytes: 160_016, .. }), "{outcome:?}");
        assert!(node.machine.logical_state().unwrap() == state);
        assert_all_equal(&mut node);
    }
    assert_eq!(number(&node.reply(&mut client, b"c")), 14);
}

#[test]
fn table_has_its_placeholder_again_after_a_swap() {
    let (mut node, mut client) = begun(&V1.wasm(), 5, limits());
    assert!(matches!(node.activate(&only_piped(V2)), Outcome::Activated { .. }));
    assert_eq!(number(&node.reply(&mut client, b"p")), 77);
}

#[test]
fn pipe_is_unused_before_level_5() {
    let (mut node, _) = begun(&V1.wasm(), 4, limits());
    assert!(matches!(node.refused(&only_piped(V2)), No::RestoreTrapped { .. }));
    assert!(matches!(node.activate(&piped(V2, PANIC, PANIC)), Outcome::Activated { .. }));
    node.swap(V1);
}

#[test]
fn failure_at_either_end_of_the_pipe_changes_nothing() {
    let outside = "(drop (call $pipe (i32.const -8) (i32.const 16)))";
    let endless = "(loop $ever (drop (call $pipe (i32.const 0) (i32.const 65536))) (br $ever))";
    let idle = "(loop $ever (drop (call $pipe (i32.const 0) (i32.const 0))) (br $ever))";
    let drains = "(loop $all (br_if $all (call $pipe (i32.const 65536) (i32.const 50000)))) (return (i32.const 0))";
    type Expected = fn(&No) -> bool;
    let cases: [(&str, &str, Expected); 10] = [
        (PANIC, "", |no| matches!(no, No::SnapshotTrapped { bytes: 160_016, trap } if trap.message == "oops")),
        (outside, "", |no| matches!(no, No::SnapshotTrapped { trap, .. } if trap.kind == TrapKind::MemoryOutOfBounds)),
        (idle, "", |no| matches!(no, No::SnapshotOutOfFuel { bytes: 160_016, .. })),
        (endless, drains, |no| matches!(no, No::SnapshotTooLong { max: 5_242_880 })),
        // The new module's failure counts, as it comes earlier in the stream.
        (PANIC, REFUSE, |no| matches!(no, No::RestoreRefused { bytes: 0, code: 7, .. })),
        (endless, PANIC, |no| matches!(no, No::RestoreTrapped { bytes: 0, .. })),
        ("", outside, |no| matches!(no, No::RestoreTrapped { trap, .. } if trap.kind == TrapKind::MemoryOutOfBounds)),
        ("", LOOP, |no| matches!(no, No::RestoreOutOfFuel { bytes: 0, .. })),
        ("", BOMB, |no| matches!(no, No::OutOfMemory { pages: 8, .. })),
        (
            "",
            "(return (i32.const 0))",
            |no| matches!(no, No::RestoreRefused { reason, .. } if reason.contains("unread")),
        ),
    ];
    for (write, read, expected) in cases {
        let (mut node, _) = begun(&piped(V1, write, ""), 5, limits());
        let before = lasting(&mut node.machine);
        let refusal = node.refused(&piped(V2, "", read));
        assert!(expected(&refusal), "{write} | {read}: {refusal:?}");
        assert_eq!(lasting(&mut node.machine), before, "{refusal}");
    }
}

/// A hook that uses some 25,000,000 units of fuel before the first chunk.
const WORK: &str = "(if (i32.eqz (global.get $at)) (then
    (loop $more
      (i32.store (i32.const 700) (i32.add (i32.load (i32.const 700)) (i32.const 1)))
      (br_if $more (i32.lt_u (i32.load (i32.const 700)) (i32.const 2000000))))))";
/// A hook that needs more than the limit of 8 pages before the first chunk.
const GROW: &str = "(if (i32.eqz (global.get $at)) (then (call $room (i32.const 700000))))";

#[test]
fn fuel_and_memory_of_a_swap_grow_with_the_state_from_level_5_on() {
    type Expected = fn(&No) -> bool;
    let cases: [(Notes, Notes, Expected); 3] = [
        (Notes { snapshot: WORK, ..V1 }, V2, |no| matches!(no, No::SnapshotOutOfFuel { .. })),
        (V1, Notes { restore: WORK, ..V2 }, |no| matches!(no, No::RestoreOutOfFuel { .. })),
        (Notes { snapshot: GROW, ..V1 }, V2, |no| matches!(no, No::SnapshotTrapped { .. })),
    ];
    for (old, new, expected) in cases {
        let (mut node, _) = begun(&old.wasm(), 4, limits());
        let refusal = node.refused(&new.wasm());
        assert!(expected(&refusal) && refusal.to_string().contains("`replicator limits --"), "{refusal}");
        assert_eq!(node.machine.logical_state().unwrap().len(), 160_016, "tools have the allowance at any level");
        node.apply(Command::RaiseLevel { level: 5 });
        node.swap(new);
        assert_all_equal(&mut node);
    }
}

#[test]
fn state_reader_streams_and_may_be_dropped_early() {
    let mut node = Node::with_text(&mut NOBODY.clone(), V1, limits());
    let (mut reader, mut first) = (node.machine.state_reader().unwrap(), [0; 8]);
    reader.read_exact(&mut first).unwrap();
    assert_eq!((number(&first), reader.bytes_read()), (4, 8));
    assert_eq!(reader.next_chunk().unwrap().unwrap().len(), 65_536 - 8);
    drop(reader);
    let mut node = Node::with_text(&mut NOBODY.clone(), Notes { snapshot: LATE, ..V1 }, limits());
    let error = node.machine.state_reader().unwrap().read_to_end(&mut Vec::new()).unwrap_err();
    assert!(matches!(error.downcast(), Ok(SwapError::Refused(No::SnapshotTrapped { bytes: 65_536, .. }))));
}

#[test]
fn last_call_fuel_covers_requests_queries_and_traps() {
    let mut node = Node::new();
    let mut client = node.open();
    let before = node.machine.fuel();
    node.reply(&mut client, b"c");
    assert_eq!(node.machine.last_call_fuel(), node.machine.fuel() - before);
    assert_eq!(node.trap(&mut client, b"l").kind, TrapKind::OutOfFuel);
    assert_eq!(node.machine.last_call_fuel(), limits().apply_fuel);
    node.query(b"c");
    assert!((1..10_000).contains(&node.machine.last_call_fuel()));
}
