//! Tests the time and the seed that a module gets for its initialisation.

use replicator_machine::{Command, Outcome, QueryOutcome, RequestResult, limits::Limit, precompile};
use replicator_types::LogIndex;

use crate::harness::*;

/// The address of the module's reply to all queries.
const REPLY: u32 = 1_048;

/// Returns a module that takes its setup at `address`, and refuses to begin at a time before `earliest_us`.
fn module(address: u32, earliest_us: i64) -> Vec<u8> {
    module_with(address, earliest_us, "")
}

/// Like [`module`], with instructions that its snapshot executes in an erasure.
fn module_with(address: u32, earliest_us: i64, in_erasure: &str) -> Vec<u8> {
    let text = format!(
        r#"(module
          (memory (export "memory") 2)
          (global (export "rsm_setup") i32 (i32.const {address}))
          (data (i32.const 0) "app=setup version=1 schema=1 accepts_from=1")
          (data (i32.const 1028) "\20")
          (func (export "rsm_abi_1"))
          (func (export "rsm_describe") (result i64) (i64.const 43))
          (func (export "rsm_input") (param i32) (result i32) (i32.const 65536))
          (func (export "rsm_init") (param i32 i32) (result i32)
            (i64.lt_s (i64.load offset=8 (i32.const {REPLY})) (i64.const {earliest_us})))
          (func (export "rsm_apply") (param i32 i32) (result i64) (i64.const 0))
          (func (export "rsm_query") (param i32 i32) (result i64) (i64.const 0x0000040000000038))
          (func (export "rsm_snapshot") (param i32) (result i64)
            (if (i64.eq (i64.load (i32.const {REPLY})) (i64.const 2)) (then {in_erasure}))
            (i64.const 0))
          (func (export "rsm_restore") (param i32 i32 i32 i32) (result i32) (i32.const 0)))"#
    );
    wat::parse_str(text).expect("the guest is valid")
}

fn setup_of(node: &mut Node) -> Vec<u8> {
    match node.machine.query(None, b"").expect("the node goes on") {
        QueryOutcome::Answered { result: RequestResult::Reply(reply), .. } => reply.to_vec(),
        other => panic!("{other:?}"),
    }
}

fn assert_setup_is_from_last_entry(node: &mut Node) {
    let (_, entry) = node.log.last().cloned().expect("a log has a genesis");
    assert_eq!(setup_of(node), [&1_u64.to_le_bytes()[..], &entry.time_us.to_le_bytes(), &entry.seed.0].concat());
    assert_eq!(node.replayed_with(node.modules.clone()).machine.state_hash(), node.machine.state_hash());
}

fn activate(node: &mut Node, module: &[u8]) -> bool {
    let (module, expected) = (node.modules.add(module), node.machine.active_module().expect("it has begun"));
    matches!(node.apply(Command::Activate { module, expected }).outcome, Outcome::Activated { .. })
}

#[test]
fn genesis_has_a_setup_only_where_earlier_programs_halt() {
    assert_eq!(setup_of(&mut Node::with(&module(REPLY, 0), limits())), [0; 32]);
    let mut node = Node::with(&module(REPLY, 1), limits());
    node.log[0].1.seed.0 = [7; 16];
    assert_setup_is_from_last_entry(&mut node.replayed_with(node.modules.clone()));
}

#[test]
fn every_swap_has_a_setup_from_level_6_on() {
    let mut node = Node::with(&module(REPLY, 0), limits());
    node.apply(Command::RaiseLevel { level: 5 });
    assert!(!activate(&mut node, &module(REPLY, 1)));
    assert!(activate(&mut node, &module(REPLY, -1)));
    assert_eq!(setup_of(&mut node), [0; 32]);

    node.apply(Command::RaiseLevel { level: 6 });
    node.time_us += TICK_US;
    assert!(activate(&mut node, &module(REPLY, 1)));
    assert_setup_is_from_last_entry(&mut node);
    let changes = vec![(Limit::RequestBytes, 1_000)];
    for swap in [Command::Erase { before: LogIndex(0) }, Command::SetLimits { changes }] {
        node.time_us += TICK_US;
        node.apply(swap);
        assert_setup_is_from_last_entry(&mut node);
    }
    assert!(activate(&mut node, &module((2 << 16) - 31, 0)), "a place beyond the memory is ignored");
}

#[test]
fn rehearsals_run_at_the_present_time() {
    let mut node = Node::with(&module(REPLY, 0), limits());
    node.apply(Command::RaiseLevel { level: 6 });
    let now_us = node.time_us + TICK_US;
    let next = module(REPLY, now_us);
    for (time_us, succeeds) in [(now_us - 1, false), (now_us, true)] {
        let rehearsal = node.machine.rehearse_activation(precompile(&next).unwrap(), time_us).unwrap();
        assert_eq!(rehearsal.run().is_ok(), succeeds);
        node.machine.skip_time(time_us);
        assert_eq!(node.machine.replace_module(node.modules.add(&next)).is_ok(), succeeds);
    }
}

#[test]
fn snapshot_learns_of_an_erasure_and_its_rehearsal_from_level_6_on() {
    let mut node = Node::with(&module_with(REPLY, 0, "unreachable"), limits());
    for (level, is_told) in [(5, false), (6, true)] {
        node.apply(Command::RaiseLevel { level });
        assert_eq!(node.machine.rehearse_erasure(0).unwrap().run().is_err(), is_told);
        let outcome = node.apply(Command::Erase { before: LogIndex(1) }).outcome;
        assert_eq!(matches!(outcome, Outcome::ActivationRefused(_)), is_told, "{outcome:?}");
        assert_eq!(setup_of(&mut node), [0; 32], "only the copy is told");
    }
    assert!(activate(&mut node, &module(REPLY, 1)));
}
