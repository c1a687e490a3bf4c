//! Tests what large programs get from feature level 5 on: deeper calls, larger functions, and more fuel to start. Below
//! that level, a machine must have the results of the programs that know only the first limits.

use replicator_machine::{
    ActivationRefusal, Command, Limits, Machine, Outcome, QueryOutcome, RequestResult, Sandbox, SandboxError,
    SwapError, TrapKind, precompile, with_apply_stack,
};

use crate::{
    corpus::files,
    harness::{LARGE_PROGRAMS_LEVEL, Node, hash, number, outcome_of},
};

fn module(fields: &str) -> Vec<u8> {
    wat::parse_str(files::expand(&format!("(module {{{{abi}}}} {fields})"))).expect("the test's own text")
}

/// A function with the size of an interpreter, 25,000 instructions, which calls itself as often as its argument says.
const INTERPRET: &str = "(func $interpret (param i32) (result i32) {{25000 nop }}
    (if (result i32) (local.get 0)
      (then (i32.add (call $interpret (i32.sub (local.get 0) (i32.const 1))) (i32.const 1)))
      (else (i32.const 0))))";

/// A module whose requests and queries are a depth of calls, as a u32. A depth of 0 grows the memory, and traps.
fn interpreter() -> Vec<u8> {
    module(&format!(
        r#"{INTERPRET}
        (func (export "rsm_apply") (export "rsm_query") (param i32 i32) (result i64)
          (if (i32.load offset=4 (local.get 0)) (then (return (i64.const 0))))
          (if (i32.eqz (i32.load offset=64 (local.get 0))) (then (drop (memory.grow (i32.const 1))) unreachable))
          (call $reply (i64.extend_i32_u (call $interpret (i32.load offset=64 (local.get 0))))))"#
    ))
}

fn node_at(level: u8, module: &[u8]) -> Node {
    let mut node = Node::with(module, Limits { request_bytes: 50_000, ..Limits::default() });
    node.apply(Command::RaiseLevel { level });
    node
}

fn depth_of(result: RequestResult) -> Result<u64, TrapKind> {
    match result {
        RequestResult::Reply(reply) => Ok(number(&reply)),
        RequestResult::Trap(trap) => Err(trap.kind),
    }
}

/// Nests `depth` calls in a request, a query and a detached query, which must all have the same result.
fn nest(node: &mut Node, depth: u32) -> Result<u64, TrapKind> {
    let (mut client, request) = (node.open(), depth.to_le_bytes());
    let Outcome::Executed { result, .. } = node.send(&mut client, &request).outcome else { panic!("not executed") };
    assert_eq!(node.query(&request), result);
    let detached = outcome_of(
        node.machine
            .detach_query(None, None, &request, 0, replicator_types::Seed::default())
            .expect("the node goes on"),
    );
    assert!(matches!(&detached, QueryOutcome::Answered { result: same, .. } if *same == result), "{detached:?}");
    depth_of(result)
}

fn activate(node: &mut Node, module: &[u8]) -> Outcome {
    let (module, expected) = (node.modules.add(module), node.machine.active_module().expect("it has begun"));
    node.apply(Command::Activate { module, expected }).outcome
}

#[test]
fn interpreter_nests_thousands_of_calls_from_level_5_on() {
    let run = || {
        let mut node = node_at(LARGE_PROGRAMS_LEVEL - 1, &interpreter());
        assert_eq!([82, 83].map(|depth| nest(&mut node, depth)), [Ok(82), Err(TrapKind::StackOverflow)]);
        assert_eq!(nest(&mut node, 0), Err(TrapKind::Unreachable), "the rollback creates another instance");
        assert_eq!(nest(&mut node, 83), Err(TrapKind::StackOverflow));
        nest(&mut node, 50).unwrap();
        let fuel = node.machine.last_call_fuel();

        node.apply(Command::RaiseLevel { level: LARGE_PROGRAMS_LEVEL });
        assert_eq!([2_500, 2_700].map(|depth| nest(&mut node, depth)), [Ok(2_500), Err(TrapKind::StackOverflow)]);
        assert_eq!(nest(&mut node, 0), Err(TrapKind::Unreachable));
        assert_eq!([2_500, 50].map(|depth| nest(&mut node, depth)), [Ok(2_500), Ok(50)]);
        assert_eq!(node.machine.last_call_fuel(), fuel);
        assert_eq!(node.replayed(&interpreter()).machine.digest(), node.machine.digest());
    };
    with_apply_stack(run).unwrap();
}

#[test]
fn depth_follows_the_level_after_an_image_and_a_swap() {
    let run = |level, expected| {
        let mut node = node_at(level, &interpreter());
        let mut image = Vec::new();
        node.machine.image().unwrap().write_to(&mut image).unwrap();
        node.machine = Machine::from_image(&mut &image[..], node.modules.clone()).unwrap();
        assert_eq!(nest(&mut node, 1_000), expected);
        let with_page = [&interpreter()[..], b"\0\x05\x04page"].concat();
        assert!(matches!(activate(&mut node, &with_page), Outcome::Activated { .. }));
        assert_eq!(nest(&mut node, 1_000), expected);
    };
    with_apply_stack(|| run(LARGE_PROGRAMS_LEVEL - 1, Err(TrapKind::StackOverflow))).unwrap();
    with_apply_stack(|| run(LARGE_PROGRAMS_LEVEL, Ok(1_000))).unwrap();
}

#[test]
fn deep_initialization_works_at_genesis_and_in_swaps_from_level_5_on() {
    let deep = module(&format!(
        r#"{INTERPRET} (func (export "rsm_init") (param i32 i32) (result i32)
             (i32.ne (call $interpret (i32.const 1000)) (i32.const 1000)))"#
    ));
    let run = || {
        node_at(1, &deep);
        let mut node = node_at(LARGE_PROGRAMS_LEVEL - 1, &module(""));
        let refusal = ActivationRefusal::Begin { call: "rsm_init".into(), reason: "call stack exhausted".into() };
        assert_eq!(activate(&mut node, &deep), Outcome::ActivationRefused(refusal));
        node.apply(Command::RaiseLevel { level: LARGE_PROGRAMS_LEVEL });
        assert!(matches!(activate(&mut node, &deep), Outcome::Activated { .. }));
    };
    with_apply_stack(run).unwrap();
}

#[test]
fn module_beyond_the_first_limits_is_activated_from_level_5_on() {
    let slow = r#"(func (export "_initialize") (local i32)
        (loop (br_if 0 (i32.lt_u (local.tee 0 (i32.add (local.get 0) (i32.const 1))) (i32.const 3000000)))))"#;
    let deep = format!(r#"{INTERPRET} (func (export "_initialize") (drop (call $interpret (i32.const 100))))"#);
    let run = |fields: &str, words: &str| {
        let (large, mut node) = (module(fields), node_at(LARGE_PROGRAMS_LEVEL - 1, &module("")));
        let rehearsed = node.machine.rehearse_activation(precompile(&large).unwrap(), 0).err();
        assert!(matches!(rehearsed, Some(SwapError::Refused(ActivationRefusal::Load { .. }))), "{words}");
        let outcome = activate(&mut node, &large);
        let Outcome::ActivationRefused(ActivationRefusal::Load { reason }) = outcome else { panic!("{outcome:?}") };
        assert!(reason.contains("it needs feature level 5") && reason.contains(words), "{reason}");
        node.apply(Command::RaiseLevel { level: LARGE_PROGRAMS_LEVEL });
        assert!(matches!(activate(&mut node, &large), Outcome::Activated { .. }), "{words}");
        assert_eq!(node_at(1, &large).machine.active_module(), Some(hash(&large)), "a cluster can begin with it");
    };
    let switch = "(func $parse {{1500 block }} {{1500 end }})";
    let nesting = r#"1500 blocks within blocks, at most 1024 are taken; split or simplify the function "parse". If it is a debug build, use `cargo build --release`"#;
    for (fields, words) in [
        (switch, nesting),
        // The code of this one is compiled already.
        (&format!(r#"{switch} (data (i32.const 100) "other")"#), nesting),
        (slow, "_initialize: out of fuel: it has 10000000 units"),
        (&deep, "_initialize: call stack exhausted"),
    ] {
        with_apply_stack(|| run(fields, words)).unwrap();
    }
}

#[test]
fn module_whose_code_is_compiled_already_is_still_checked() {
    precompile(&module("")).unwrap();
    for (fields, words) in [
        (r#"(data (i32.const 131072) "x")"#, "instantiation: memory access out of bounds"),
        (r#"(data (memory 1) (i32.const 0) "x")"#, "unknown memory 1"),
        (r#"(data (i32.const 16) "?")"#, "rsm_describe"),
        (r#"(memory (export "memory") 65536)"#, "begins with 65536 pages"),
    ] {
        let refusal = precompile(&module(fields)).unwrap_err().to_string();
        assert!(refusal.contains(words), "{refusal}");
    }
}

#[test]
fn sandbox_calls_exports_by_name_and_shares_its_memory() {
    let wasm = module(&format!(
        r#"{INTERPRET} (export "interpret" (func $interpret))
        (func (export "add") (param i32 i64) (i64.store (local.get 0) (i64.add (i64.load (local.get 0)) (local.get 1))))"#
    ));
    let mut sandbox = Sandbox::new(&precompile(&wasm).unwrap(), 1 << 20).unwrap();
    assert_eq!(sandbox.call("rsm_input", &[10], 1_000).unwrap(), 65_536);
    assert_eq!(sandbox.call("interpret", &[2_000], 1_000_000).unwrap(), 2_000);
    assert!(sandbox.fuel_left() < 990_000);
    sandbox.memory_mut()[800] = 2;
    sandbox.call("add", &[800, 1 << 40], 1_000).unwrap();
    assert_eq!(number(&sandbox.memory()[800..808]), (1 << 40) + 2);
    assert!(matches!(sandbox.call("interpret", &[2_000], 1_000), Err(SandboxError::Trap(TrapKind::OutOfFuel))));
    for (export, arguments) in [("none", &[][..]), ("add", &[1]), ("memory", &[])] {
        assert!(matches!(sandbox.call(export, arguments, 1_000), Err(SandboxError::NoFunction { .. })), "{export}");
    }
}
