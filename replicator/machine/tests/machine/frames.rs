//! Tests stack limits: the computed size of each frame covers what the compiler uses, and recursion always ends at the
//! same call.

use std::fmt::Write as _;

use replicator_machine::{TrapKind, bare::BareModule, with_apply_stack};

use crate::corpus::files;

fn module(fields: &str) -> Vec<u8> {
    wat::parse_str(files::expand(&format!("(module (memory (export \"memory\") 8) {{{{abi}}}} {fields})")))
        .expect("the test's own text")
}

fn lines(count: usize, mut line: impl FnMut(usize) -> String) -> String {
    (0..count).fold(String::new(), |mut text, i| {
        writeln!(text, "{}", line(i)).expect("a string takes all");
        text
    })
}

/// Functions for which the compiler might use more stack than computed: a name, the definition, and a call.
fn adversaries() -> Vec<(&'static str, String, String)> {
    let load = |i: usize| format!("(f64.load offset={} (local.get $p))", 8 * i);
    vec![
        (
            "trivial",
            "(func $f (param i32) (result i32) (i32.add (call $f (local.get 0)) (i32.const 1)))".to_owned(),
            "(drop (call $f (i32.const 0)))".to_owned(),
        ),
        ("nothing", "(func $f (call $f))".to_owned(), "(call $f)".to_owned()),
        (
            "locals that live across a call",
            format!(
                "(func $f (param $p i32) (result f64) (local {}) {} (drop (call $f (local.get $p))) (f64.const 0) {})",
                "f64 ".repeat(5_000),
                lines(5_000, |i| format!("(local.set {} {})", i + 1, load(i))),
                lines(5_000, |i| format!("(f64.add (local.get {}))", i + 1)),
            ),
            "(drop (call $f (i32.const 0)))".to_owned(),
        ),
        (
            "values on the operand stack",
            format!(
                "(func $f (param $p i32) (result f64) {} (call $f (local.get $p)) {})",
                lines(2_000, load),
                "f64.add ".repeat(2_000)
            ),
            "(drop (call $f (i32.const 0)))".to_owned(),
        ),
        (
            "values that are equal before and after a call",
            format!(
                "(func $f (param $p i32) (result i64) (local $x f64) (local.set $x {}) {} (drop (call $f (local.get $p))) {} (i64.const 0))",
                load(0),
                lines(6_000, |i| format!("(f64.store (i32.const 8) (f64.mul (local.get $x) (f64.const {}.5)))", i + 1)),
                lines(6_000, |i| format!(
                    "(f64.store (i32.const 16) (f64.mul (local.get $x) (f64.const {}.5)))",
                    i + 1
                )),
            ),
            "(drop (call $f (i32.const 0)))".to_owned(),
        ),
        (
            "values that don't change in a loop with a call",
            format!(
                "(func $f (param $p i32) (param $x i64) (loop $l {} (call $f (local.get $p) (local.get $x)) (br_if $l (local.get $p))))",
                lines(8_000, |i| format!(
                    "(i64.store (i32.const 8) (i64.mul (local.get $x) (i64.const {})))",
                    3 * i + 7
                )),
            ),
            "(call $f (i32.const 0) (i64.const 3))".to_owned(),
        ),
        (
            "addresses that don't change in a loop with a call",
            format!(
                "(func $f (param $p i32) (param $x i32) (loop $l {} (call $f (local.get $p) (local.get $x)) (br_if $l (local.get $p))))",
                lines(8_000, |i| format!(
                    "(i32.store (i32.mul (local.get $x) (i32.const {})) (i32.load (i32.mul (local.get $p) (i32.const {}))))",
                    2 * i + 3,
                    2 * i + 5
                )),
            ),
            "(call $f (i32.const 0) (i32.const 0))".to_owned(),
        ),
        (
            "wide calls",
            format!(
                "(func $f (param {0}) (result {0}) (call $f {1}) (call $f) (call $f))",
                "f64 ".repeat(128),
                lines(128, |i| format!("(f64.load offset={} (i32.const 0))", 8 * i))
            ),
            format!("{} (call $f) {}", "(f64.const 0) ".repeat(128), "drop ".repeat(128)),
        ),
        (
            "marks of stores that are equal before and after a call",
            format!(
                "(func $f (param $p i32) {0} (call $f (local.get $p)) {0})",
                lines(500, |i| format!("(i32.store offset={} (local.get $p) (local.get $p))", 1_000 + 8 * i))
            ),
            "(call $f (i32.const 0))".to_owned(),
        ),
        (
            "wide results that all live",
            format!(
                "(func $f (result {}) {} {})",
                "f64 ".repeat(128),
                "(call $f) ".repeat(15),
                "f64.add ".repeat(14 * 128)
            ),
            format!("(call $f) {}", "drop ".repeat(128)),
        ),
        (
            "locals that nested loops change",
            format!(
                "(func $f (param $p i32) (result f64) (local {}) {} {} (drop (call $f (local.get $p))) {} {})",
                "f64 ".repeat(300),
                "(loop ".repeat(30),
                lines(300, |i| format!("(local.set {0} (f64.add (local.get {0}) {1}))", i + 1, load(i))),
                "(br_if 0 (local.get $p)))".repeat(30),
                "(local.get 1) ".to_owned(),
            ),
            "(drop (call $f (i32.const 0)))".to_owned(),
        ),
        (
            "ifs with results",
            format!(
                "(func $f (param $p i32) (result f64) (f64.const 0) {} )",
                lines(1_500, |i| format!(
                    "(if (result f64) (local.get $p) (then (call $f (local.get $p))) (else {})) f64.add",
                    load(i)
                )),
            ),
            "(drop (call $f (i32.const 1)))".to_owned(),
        ),
        (
            "indirect calls",
            format!(
                "(type $t (func (param i32) (result i64))) (table 1 funcref) (elem (i32.const 0) $f) \
                 (func $f (param $p i32) (result i64) (i64.const 0) {} {})",
                "(call_indirect (type $t) (local.get $p) (i32.const 0)) ".repeat(2_000),
                "i64.add ".repeat(2_000),
            ),
            "(drop (call $f (i32.const 1)))".to_owned(),
        ),
        (
            "divisions and conversions",
            format!(
                "(func $f (param $p i32) (param $x f64) (result i64) (i64.const 0) {} (drop (call $f (local.get $p) (local.get $x))) {})",
                lines(2_000, |i| format!(
                    "(i64.rem_s (i64.trunc_sat_f64_s (f64.min (local.get $x) (f64.const {i}.25))) (i64.const {}))",
                    i + 2
                )),
                "i64.xor ".repeat(2_000),
            ),
            "(drop (call $f (i32.const 1) (f64.const 2)))".to_owned(),
        ),
    ]
}

#[test]
#[ignore = "takes long: make test-all"]
fn no_frame_uses_more_stack_than_calculated_and_the_deepest_recursion_fits() {
    let (mut worst, mut worst_module, mut largest) = (0.0f64, None, 0);
    for (name, text, call) in adversaries() {
        let text = format!("{text} (func (export \"rsm_panic_buf\") (result i32) {call} (i32.const 0))");
        let trial = BareModule::load(&module(&text)).unwrap_or_else(|error| panic!("{name}: {error}"));
        let frames = trial.frames();
        assert!(!frames.is_empty(), "{name}: no native frame size can be read on this processor");
        // Each function calls the host when its fuel runs out, so none is a leaf with only the 16 bytes of linkage.
        assert!(frames.iter().all(|frame| frame.2 > 16), "{name}: a prologue is misread: {frames:?}");
        let worst_before = worst;
        for &(counted, most, native) in &frames {
            assert!(native <= most, "{name}: a frame of {native} bytes counts as {counted}, which covers {most}");
            worst = worst.max(native as f64 / most as f64);
            largest = largest.max(native);
        }
        if let Some((counted, _, native)) = frames.iter().max_by_key(|frame| frame.2) {
            let each = *native as f64 / *counted as f64;
            println!("{name}: {native} bytes of stack, counted as {counted}: {each:.2} each");
        }
        let deep = || trial.run(true, &[("rsm_panic_buf", vec![])], 64, 1 << 40);
        let steps = with_apply_stack(deep).unwrap().unwrap_or_else(|error| panic!("{name}: {error}"));
        assert_eq!(steps[0].result, Err(TrapKind::StackOverflow), "{name}");
        if worst > worst_before {
            worst_module = Some(trial);
        }
    }
    println!("at most {:.0} % of what is covered", worst * 100.0);
    assert!(largest >= 5_000 * 8, "5,000 live locals can't fit into {largest} bytes: the frame sizes are misread");
    // The largest budget fills hundreds of MiB of stack, so it is tried only with the largest frames.
    if let Some(mut trial) = worst_module {
        trial.level = crate::harness::LARGE_PROGRAMS_LEVEL;
        let steps = with_apply_stack(|| trial.run(true, &[("rsm_panic_buf", vec![])], 64, 1 << 40)).unwrap().unwrap();
        assert_eq!(steps[0].result, Err(TrapKind::StackOverflow));
    }
}

#[test]
fn recursion_traps_at_the_calculated_depth() {
    // The counted frame size of `$f`: 128 for each frame, 16 for the parameter, 32 for the parameter and the result of
    // the call, and 2 for each of 8 values.
    let text = "(global $depth (mut i32) (i32.const 0)) (func $f (param i32) (result i32) \
                (global.set $depth (i32.add (global.get $depth) (i32.const 1))) \
                (i32.add (call $f (local.get 0)) (i32.const 1))) \
                (func (export \"rsm_panic_buf\") (result i32) (call $f (i32.const 1)))";
    let trial = BareModule::load(&module(text)).unwrap();
    let run = || trial.run(true, &[("rsm_panic_buf", vec![]), ("rsm_panic_buf", vec![])], 64, 1 << 40);
    let steps = with_apply_stack(run).unwrap().unwrap();
    assert_eq!(steps[0].result, Err(TrapKind::StackOverflow));
    println!("{} calls, then {}", steps[0].globals[0], steps[1].globals[0]);
    assert_eq!(steps[0].globals[0] * 2, steps[1].globals[0], "each call from the host has all of the budget");
    assert_eq!(with_apply_stack(run).unwrap().unwrap(), steps);
}
