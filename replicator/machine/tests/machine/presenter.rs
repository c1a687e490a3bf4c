//! Tests the optional export by which modules show their bytes to people.

use replicator_machine::{Presenter, Shown, precompile, with_apply_stack};

/// Returns its input after two digits: the kind, and the length of the request. Some first letters make it misbehave.
const SHOW: &str = r#"
  (func $recurse (call $recurse))
  (func (export "rsm_show") (param $ptr i32) (param $len i32) (param $kind i32) (param $request i32) (result i64)
    (local $first i32)
    (local.set $first (i32.load8_u (local.get $ptr)))
    (if (i32.eq (local.get $first) (i32.const 76)) (then (loop (br 0))))            ;; L
    (if (i32.eq (local.get $first) (i32.const 82)) (then (call $recurse)))          ;; R
    (if (i32.eq (local.get $first) (i32.const 79)) (then (return (i64.const -1))))  ;; O
    (if (i32.eq (local.get $first) (i32.const 69)) (then (return (i64.const 0))))   ;; E
    (i32.store8 (i32.const 1022) (i32.add (local.get $kind) (i32.const 48)))
    (i32.store8 (i32.const 1023) (i32.add (local.get $request) (i32.const 48)))
    (i64.or (i64.const 0x3fe00000000) (i64.extend_i32_u (i32.add (local.get $len) (i32.const 2)))))"#;

/// Shows each of `inputs`, with one presenter of a module that has these further functions.
fn show_all(functions: &str, inputs: &[Shown<'_>]) -> Vec<Option<String>> {
    let module = format!(
        r#"(module
          (memory (export "memory") 1)
          (data (i32.const 0) "app=a version=1 schema=1 accepts_from=1")
          (func (export "rsm_abi_1"))
          (func (export "rsm_describe") (result i64) (i64.const 39))
          (func (export "rsm_input") (param i32) (result i32)
            (drop (memory.grow (i32.shr_u (local.get 0) (i32.const 16))))
            (i32.const 1024))
          (func (export "rsm_init") (param i32 i32) (result i32) unreachable)
          (func (export "rsm_apply") (export "rsm_query") (param i32 i32) (result i64) unreachable)
          (func (export "rsm_snapshot") (param i32) (result i64) unreachable)
          (func (export "rsm_restore") (param i32 i32 i32 i32) (result i32) unreachable)
          {functions})"#
    );
    let module = wat::parse_str(module).expect("the text is valid");
    let mut presenter = Presenter::new(precompile(&module).expect("the module loads"));
    let show = || inputs.iter().map(|shown| presenter.show(*shown).expect("the host can run it")).collect();
    with_apply_stack(show).expect("a thread starts")
}

#[test]
fn module_gets_the_kind_and_the_request_of_an_answer() {
    let long = "x".repeat(3 << 20);
    let answer = Shown::Answer { request: b"ask", answer: b"yes" };
    let inputs = [Shown::Request(b"ask"), answer, Shown::Event(b"news"), Shown::Record(long.as_bytes())];
    let expected = ["03ask", "13askyes", "20news", &format!("30{long}")].map(|text| Some(text.to_owned()));
    assert!(show_all(SHOW, &inputs) == expected);
}

#[test]
fn failed_call_shows_nothing_and_the_next_one_works() {
    let inputs = [&b"Loop"[..], b"Recurse", b"Outside", b"Empty", b"\xff", b"fine"].map(Shown::Event);
    assert_eq!(show_all(SHOW, &inputs), [None, None, None, None, None, Some("20fine".to_owned())]);
}

#[test]
fn module_without_a_fitting_export_loads_and_shows_nothing() {
    for functions in ["", r#"(func (export "rsm_show"))"#] {
        assert_eq!(show_all(functions, &[Shown::Request(b"ask")]), [None]);
    }
}
