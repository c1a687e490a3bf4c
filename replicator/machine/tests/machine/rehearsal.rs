//! Tests rehearsals of swaps, which run on a copy of the state while the machine goes on.

use replicator_machine::{
    ActivationRefusal as No, Command, Rehearsal, SwapError, limits::Limit, precompile, with_apply_stack,
};

use crate::{
    harness::*,
    notes::*,
    swap::{NOBODY, assert_all_equal},
};

/// A hook that refuses the state unless it has four calls, and its text ends with the byte 3 before a page of zeros.
const EXPECTS_FOUR_CALLS: &str = "(if (i32.eqz (global.get $at)) (then
    (if (i64.ne (i64.load (i32.const 131056)) (i64.const 4)) (then unreachable))
    (if (i32.ne (i32.load (i32.const 291071)) (i32.const 3)) (then unreachable))
    (drop (memory.grow (i32.const 1)))
    (if (i32.load (i32.const 327680)) (then unreachable))))";

fn run(rehearsal: Rehearsal) -> Result<u64, SwapError> {
    with_apply_stack(|| rehearsal.run()).expect("there is a thread")
}

fn rehearse(node: &mut Node, module: Notes) -> Result<Rehearsal, SwapError> {
    node.machine.rehearse_activation(precompile(&module.wasm()).expect("it is good"), 0)
}

#[test]
fn rehearsal_sees_the_state_of_its_beginning_and_changes_nothing() {
    let test = || {
        let mut client = NOBODY;
        let mut node = Node::with_text(&mut client, Notes { snapshot: EXPECTS_FOUR_CALLS, ..V1 }, limits());
        let rehearsal = rehearse(&mut node, V2).unwrap();
        // The machine writes, grows, rolls back and answers a query meanwhile.
        node.reply(&mut client, &[&b"a"[..], &[9; 45_000]].concat());
        node.trap(&mut client, b"g");
        assert_eq!(number(&node.query_reply(b"l")), 205_000);
        let needed = run(rehearsal).unwrap();
        assert!((160_000..400_000).contains(&needed), "{needed}");
        let later = run(rehearse(&mut node, V2).unwrap());
        assert!(matches!(later, Err(SwapError::Refused(No::SnapshotTrapped { .. }))), "{later:?}");
        assert_eq!(number(&node.reply(&mut client, b"c")), 6);
        assert_all_equal(&mut node);
    };
    test();
    UNUSUAL_HOSTS.iter().for_each(|host| host.runs(test));
}

#[test]
fn rehearsal_is_refused_like_the_activation() {
    let other = "app=other version=2 schema=1 accepts_from=1";
    for module in [Notes { restore: LATE, ..V2 }, Notes { init: REFUSE, ..V2 }, Notes { description: other, ..V2 }] {
        let mut node = Node::with_text(&mut NOBODY.clone(), V1, limits());
        let Err(SwapError::Refused(rehearsed)) = rehearse(&mut node, module).and_then(run) else { panic!("accepted") };
        assert_eq!(rehearsed, node.refused(&module.wasm()));
    }
}

#[test]
fn only_another_request_size_needs_a_rehearsal() {
    let mut node = Node::with_text(&mut NOBODY.clone(), Notes { restore: REFUSE, ..V1 }, limits());
    node.apply(Command::RaiseLevel { level: 5 });
    assert!(node.machine.rehearse_limits(&[(Limit::MemoryPages, 9)], 0).unwrap().is_none());
    let rehearsal = node.machine.rehearse_limits(&[(Limit::RequestBytes, 1_000)], 0).unwrap().unwrap();
    assert!(matches!(run(rehearsal), Err(SwapError::Refused(No::RestoreRefused { .. }))));
}
