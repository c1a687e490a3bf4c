//! Tests the marks, and compares modules that set them with unchanged ones on an engine with the usual costs of fuel.

use replicator_module::{layout::BUDGET_BYTES, marking::add_marking, trap::TrapKind};
use wasmtime::{Config, Engine, Instance, Module, Store};

use super::*;
use crate::{compile::precompile, engine, guest, memory::with_memory};

const PAGE: u32 = PAGE_BYTES as u32;

/// Calls the export `run` with `fuel`. Returns its trap or the fuel left, and the memory.
fn run(store: &mut Store<()>, instance: Instance, arguments: (u32, u32), fuel: u64) -> (Result<u64, String>, Vec<u8>) {
    store.set_fuel(fuel).unwrap();
    let called = instance.get_typed_func::<_, ()>(&mut *store, "run").unwrap().call(&mut *store, arguments);
    let left = called.map(|()| store.get_fuel().unwrap()).map_err(|error| error.root_cause().to_string());
    (left, instance.get_memory(&mut *store, "memory").unwrap().data(&*store).to_vec())
}

/// Runs `body` with and without marking, which must make no difference. Returns the marked pages, as (first, end).
fn marked(body: &str, arguments: (u32, u32)) -> Vec<(usize, usize)> {
    let text = format!(
        r#"(module (memory (export "memory") 1) (data (i32.const 0) "some bytes") (data "passive")
             (func (export "run") (param $at i32) (param $len i32) {body}))"#
    );
    let wasm = wat::parse_str(text).unwrap();
    let usual = Engine::new(Config::new().consume_fuel(true).memory_init_cow(false)).unwrap();
    let plain = Module::new(&usual, &wasm).unwrap();
    let marking = Module::new(engine::engine(), add_marking(&wasm).unwrap()).unwrap();
    let instantiate = |module: &Module| {
        let mut store = Store::new(module.engine(), ());
        store.set_fuel(1_000).unwrap();
        let (instance, created) = with_memory(None, || Instance::new(&mut store, module, &[]).unwrap());
        (store, instance, created)
    };
    let ((mut a, plain, _), (mut b, marking, created)) = (instantiate(&plain), instantiate(&marking));
    assert_eq!(a.get_fuel().unwrap(), b.get_fuel().unwrap(), "instantiation");
    // With little fuel, the result also depends on where the engine checks it.
    for fuel in (0..24).chain([100_000]) {
        assert!(run(&mut a, plain, arguments, fuel) == run(&mut b, marking, arguments, fuel), "{body}, with {fuel}");
    }
    let (_, mut marks) = created.unwrap();
    let ranges = marks.ranges(1 << 16);
    marks.clear(&ranges);
    assert!(marks.parts().0[..16] == [0; 16] && marks.parts().1[..16] == [[0; 4]; 16], "they are cleared");
    ranges.iter().map(pages).map(|pages| (pages.start, pages.end)).collect()
}

#[test]
fn stores_mark_one_page_and_cost_the_usual_fuel() {
    let store = |offset| format!("nop (i64.store offset={offset} (local.get $at) (i64.const -1)) nop");
    assert_eq!(marked(&store(504), (3 * PAGE - 1, 0)), [(2, 3)], "the store is in the overhang");
    assert_eq!(marked(&store(505), (3 * PAGE - 1, 0)), [(3, 4)]);
    assert_eq!(marked(&store(0), (u32::MAX, 0)), [], "it traps");
    let all_free =
        "(i32.store (local.get $at) (select (i32.shl (i32.load (i32.const 0)) (local.tee $len (i32.const 1)))
        (i32.shr_u (local.get $at) (i32.const 1)) (i32.gt_u (local.get $at) (i32.add (local.get $len) (i32.const 1)))))
        (local.set $len (i32.const 7)) (i32.store8 (i32.const 20000) (local.get $len)) (loop)";
    assert_eq!(marked(all_free, (PAGE, 0)), [(1, 2), (4, 5)]);
}

#[test]
fn bulk_instructions_mark_their_ranges_and_cost_the_usual_fuel() {
    let fill = |length: &str| format!("(memory.fill (local.get $at) (i32.const 7) ({length}))");
    assert_eq!(marked(&fill("local.get $len"), (PAGE + 1, 3 * PAGE)), [(1, 5)]);
    assert_eq!(marked(&fill("local.get $len"), (PAGE, 15 * PAGE + 1)), [], "it traps before it writes");
    assert_eq!(marked(&fill("local.get $len"), (16 * PAGE, 0)), []);
    assert_eq!(marked(&fill("i32.const 16"), (2 * PAGE - 1, 0)), [(1, 2)]);
    assert_eq!(marked(&fill("i32.const 513"), (2 * PAGE - 1, 0)), [(1, 3)]);
    let copy = "(local.set $len (i32.const 9)) (memory.copy (local.get $at) (i32.const 0) (local.get $len))";
    assert_eq!(marked(copy, (2 * PAGE - 1, 0)), [(1, 3)]);
    let init = "(memory.init 1 (local.get $at) (i32.const 0) (local.get $len))";
    assert_eq!(marked(init, (2 * PAGE - 1, 7)), [(1, 3)]);
}

/// Calls the export `run` in an instance of the machine. Returns its result or trap, and the fuel that is left.
fn run_with_host(memory: &str, body: &str, fuel: u64) -> (Result<i32, TrapKind>, u64) {
    let guest = include_str!("../../machine/tests/machine/guest.wat").trim_end().strip_suffix(')').unwrap();
    let guest = guest.replace(r#""memory") 2)"#, &format!(r#""memory") {memory})"#));
    let wasm = wat::parse_str(format!(r#"{guest} (func (export "run") (result i32) {body}))"#)).unwrap();
    let mut instance = guest::Instance::new(&precompile(&wasm).unwrap().program, 1 << 30, 1_000, None).unwrap();
    instance.store.set_fuel(fuel).unwrap();
    let called = instance.function::<u32, i32>("run").unwrap().call(&mut instance.store, BUDGET_BYTES);
    (called.map_err(|error| instance.trap(&error).unwrap()), instance.store.get_fuel().unwrap())
}

#[test]
fn refusal_without_a_signal_has_the_same_trap_and_fuel() {
    let [quick, by_signal] = ["call $panic_text unreachable", "call $panic_text unreachable unreachable"];
    for fuel in (0..40).chain([1_000]) {
        assert_eq!(run_with_host("2", quick, fuel), run_with_host("2", by_signal, fuel), "with {fuel}");
    }
    assert_eq!(run_with_host("2", quick, 1_000).0, Err(TrapKind::Unreachable));
}

#[test]
fn memory_with_the_size_of_the_marks_is_not_taken_for_them() {
    for (memory, result) in [("80 80", -1), ("80 81", 80), ("81 81", -1), ("80", 80)] {
        assert_eq!(run_with_host(memory, "(memory.grow (i32.const 1))", 1_000).0, Ok(result), "{memory}");
    }
}
