//! Tests the load checks: each refusal says what is wrong and what to do.

use replicator_machine::{Halt, LoadError, load, precompile};

use crate::harness::hostile;

const EXPORTS: [&str; 8] = [
    r#"(func (export "rsm_abi_1"))"#,
    r#"(func (export "rsm_describe") (result i64) (i64.const 0))"#,
    r#"(func (export "rsm_input") (param i32) (result i32) (i32.const 1024))"#,
    r#"(func (export "rsm_init") (param i32 i32) (result i32) (i32.const 0))"#,
    r#"(func (export "rsm_apply") (param i32 i32) (result i64) (i64.const 0))"#,
    r#"(func (export "rsm_query") (param i32 i32) (result i64) (i64.const 0))"#,
    r#"(func (export "rsm_snapshot") (param i32) (result i64) (i64.const 0))"#,
    r#"(func (export "rsm_restore") (param i32 i32 i32 i32) (result i32) (i32.const 0))"#,
];

const MEMORY: &str = r#"(memory (export "memory") 1)"#;

fn refusal(fields: &str) -> LoadError {
    let module = wat::parse_str(format!("(module {fields})")).expect("wat can write it");
    load::check(&module).expect_err("it is refused")
}

/// The refusal of a module that is valid except for `more`.
fn refused_with(more: &str) -> LoadError {
    refusal(&format!("{more} {MEMORY} {}", EXPORTS.concat()))
}

/// Checks that a module is refused for its form, with these words in the error.
fn assert_mentions(error: &LoadError, words: &str) {
    let LoadError::Form(told) = error else { panic!("{error}, expected {words:?}") };
    assert!(told.contains(words), "{told}, expected {words:?}");
}

/// Why a module that passes the load checks can't be run.
fn refused_by_trial(module: &[u8]) -> LoadError {
    match precompile(module) {
        Err(Halt::ModuleRefused(error)) => error,
        other => panic!("{other:?}"),
    }
}

#[test]
fn valid_module_is_accepted_with_its_description() {
    let compiled = precompile(&hostile()).unwrap();
    let info = compiled.info();
    assert_eq!(info.description, "app=hostile version=1 schema=1 accepts_from=1 ticks=1");
    assert_eq!((info.word("schema"), info.word("ticks"), info.word("none")), (Some("1"), Some("1"), None));
    assert_eq!((info.mutable_globals, info.memory_pages_min), (3, 2));
    assert_eq!(load::check(&hostile()).unwrap().description, "");
}

#[test]
fn files_other_than_wasm_modules_are_refused() {
    for bytes in [&b""[..], b"\0as", b"not wasm at all"] {
        assert_mentions(&load::check(bytes).unwrap_err(), "it is no wasm module");
    }
    assert_mentions(&load::check(b"\0asm").unwrap_err(), "not a module that can be run");
    assert_mentions(&load::check(b"\0asm\x0d\0\x01\0").unwrap_err(), "it is a component");
    let whole = hostile();
    // After the code and the data, wat writes one section with names. The module is valid without it too.
    let taken = (0..whole.len()).filter(|&cut| load::check(&whole[..cut]).is_ok()).count();
    assert!(taken <= 2, "{taken}");
    assert_mentions(
        &load::check(&vec![0; load::MODULE_BYTES_MAX + 1]).unwrap_err(),
        "has 16777217 bytes, at most 16777216",
    );
}

#[test]
fn module_with_a_flipped_bit_never_panics() {
    let whole = hostile();
    for bit in (0..whole.len() * 8).step_by(7) {
        let mut flipped = whole.clone();
        flipped[bit / 8] ^= 1 << (bit % 8);
        let _ = load::check(&flipped);
    }
}

#[test]
fn imports_are_refused_by_name() {
    let error = refused_with(r#"(import "wasi_snapshot_preview1" "fd_write" (func))"#);
    assert_eq!(error, LoadError::Import { module: "wasi_snapshot_preview1".into(), name: "fd_write".into() });
    assert!(error.to_string().contains("replicator module build"));
    assert!(matches!(refusal(r#"(import "env" "memory" (memory 1))"#), LoadError::Import { .. }));
}

#[test]
fn start_function_is_refused() {
    assert_mentions(&refused_with("(func $start) (start $start)"), "start function; export it as `_initialize`");
}

#[test]
fn module_must_have_exactly_one_memory() {
    assert_mentions(&refusal(&EXPORTS.concat()), "has 0 memories");
    assert_mentions(&refused_with("(memory 1)"), "multiple memories");
    assert_eq!(refusal(&format!("(memory 1) {}", EXPORTS.concat())), LoadError::MissingExport { name: "memory" });
}

#[test]
fn rsm_where_of_any_type_is_accepted_as_by_earlier_releases() {
    for export in [
        r#"(func (export "rsm_where") (result i32) (i32.const 0))"#,
        r#"(func (export "rsm_where") (param f32))"#,
        r#"(global (export "rsm_where") i32 (i32.const 1))"#,
    ] {
        load::check(&wat::parse_str(format!("(module {MEMORY} {} {export})", EXPORTS.concat())).unwrap()).unwrap();
    }
}

#[test]
fn every_required_export_must_have_its_type() {
    for (missing, _) in EXPORTS.iter().enumerate() {
        let others: Vec<&str> =
            EXPORTS.iter().enumerate().filter(|(i, _)| *i != missing).map(|(_, text)| *text).collect();
        let error = refusal(&format!("{MEMORY} {}", others.concat()));
        let LoadError::MissingExport { name } = error else { panic!("{error}") };
        assert!(EXPORTS[missing].contains(name));
        let wrong = refusal(&format!(r#"{MEMORY} {} (func (export "{name}") (param f32))"#, others.concat()));
        assert_mentions(&wrong, &format!("the export {name:?} must be a function"));
        let global = refusal(&format!(r#"{MEMORY} {} (global (export "{name}") i32 (i32.const 1))"#, others.concat()));
        assert_mentions(&global, &format!("the export {name:?} must be a function"));
    }
    assert_mentions(&refused_with(r#"(func (export "rsm_panic_buf"))"#), r#"the export "rsm_panic_buf" must be"#);
    assert_mentions(
        &refused_with(r#"(func (export "_initialize") (param i32))"#),
        r#"the export "_initialize" must be"#,
    );
    assert_mentions(
        &refused_with(r#"(func (export "__wizer_global_0"))"#),
        r#"the export "__wizer_global_0" begins with"#,
    );
}

#[test]
fn instructions_that_images_cannot_hold_are_refused() {
    let table = "(table 2 funcref) (elem $e func 0) (data $d \"x\")";
    for (text, name) in [
        ("(table.set 0 (i32.const 0) (ref.null func))", "table.set"),
        ("(drop (table.grow 0 (ref.null func) (i32.const 1)))", "table.grow"),
        ("(table.fill 0 (i32.const 0) (ref.null func) (i32.const 1))", "table.fill"),
        ("(table.copy 0 0 (i32.const 0) (i32.const 1) (i32.const 1))", "table.copy"),
        ("(table.init 0 $e (i32.const 0) (i32.const 0) (i32.const 1))", "table.init"),
        ("(elem.drop $e)", "elem.drop"),
        ("(data.drop $d)", "data.drop"),
    ] {
        assert_mentions(&refused_with(&format!("{table} (func {text})")), &format!("uses `{name}`"));
    }
    let reference = refused_with("(global i32 (i32.const 0)) (global (mut funcref) (ref.null func))");
    assert_mentions(&reference, "global 1 is mutable and no number");
}

#[test]
fn bulk_memory_instructions_are_accepted() {
    let fields = "(data $d \"x\") (func (memory.copy (i32.const 0) (i32.const 8) (i32.const 8)) \
                  (memory.fill (i32.const 0) (i32.const 1) (i32.const 8)) \
                  (memory.init $d (i32.const 0) (i32.const 0) (i32.const 1)))";
    let module = wat::parse_str(format!("(module {MEMORY} {fields} {})", EXPORTS.concat())).unwrap();
    assert!(load::check(&module).is_ok());
}

#[test]
fn disabled_wasm_features_are_refused() {
    for text in [
        "(func (drop (v128.const i64x2 0 0)))",
        "(func (return_call 0))",
        "(func (drop (i32.atomic.load (i32.const 0))))",
        "(tag)",
        "(func (param externref))",
        "(type (struct))",
        "(table i64 1 funcref)",
        "(func (drop (i64.add128 (i64.const 0) (i64.const 0) (i64.const 0) (i64.const 0))) (drop))",
    ] {
        assert_mentions(&refused_with(text), "not a module that can be run");
    }
    let memory64 = refusal(&format!(r#"(memory (export "memory") i64 1) {}"#, EXPORTS.concat()));
    assert_mentions(&memory64, "not a module that can be run");
    let shared = refusal(&format!(r#"(memory (export "memory") 1 2 shared) {}"#, EXPORTS.concat()));
    assert_mentions(&shared, "not a module that can be run");
}

#[test]
fn sizes_past_their_limits_are_refused() {
    let nested = |n: usize| format!("(func {} {})", "(block ".repeat(n), ")".repeat(n));
    let targets = "0 ".repeat(load::BR_TABLE_TARGETS_MAX as usize + 2);
    for (text, expected) in [
        ("(func)".repeat(load::FUNCTIONS_MAX), "functions"),
        (format!("(func {})", "(drop (i64.const 0x7fffffffffffffff))".repeat(30_000)), "bytes in a function"),
        (format!("(func (local {}))", "i32 ".repeat(load::LOCALS_MAX as usize + 1)), "locals in a function"),
        (nested(load::NESTING_MAX + 1), "blocks within blocks"),
        (format!("(func (block (br_table {targets} (i32.const 0))))"), "targets of a br_table"),
        (format!("(func {} {})", "i32.const 1 ".repeat(2_049), "drop ".repeat(2_049)), "values on the operand stack"),
        (format!("(func {} {})", "loop ".repeat(101), "end ".repeat(101)), "loops within loops"),
        (
            format!("(func {})", "(loop (drop (local.get 0)))".repeat(20_001)).replace("(func ", "(func (param i32) "),
            "locals in loops of a function",
        ),
        (
            "(type $w (func (result i64 i64 i64 i64))) (func $w (type $w) unreachable) ".to_owned()
                + &format!("(func {})", "(call $w) drop drop drop drop ".repeat(40_000)),
            "values in a function",
        ),
        (format!("(func {})", ("block ".repeat(4_000) + &"end ".repeat(4_000)).repeat(3)), "values in a function"),
        ("(global i32 (i32.const 0))".repeat(load::GLOBALS_MAX + 1), "globals"),
        ("(table 1 funcref)".repeat(load::TABLES_MAX + 1), "tables"),
        (format!("(table {} funcref)", load::TABLE_ELEMENTS_MAX + 1), "elements in a table"),
        (format!("(func (param {}))", "i32 ".repeat(load::ARITY_MAX + 1)), "parameters of a type"),
        ("(data \"\")".repeat(load::SEGMENTS_MAX + 1), "data segments"),
    ] {
        assert_mentions(&refused_with(&text), &format!(" {expected}, at most "));
    }
    let module =
        wat::parse_str(format!("(module {MEMORY} {} {})", nested(load::NESTING_MAX), EXPORTS.concat())).unwrap();
    load::check(&module).unwrap();
}

#[test]
fn module_with_many_functions_exceeds_the_first_limits() {
    let excess = |functions: usize| {
        let more = "(func)".repeat(functions - EXPORTS.len());
        load::check(&wat::parse_str(format!("(module {MEMORY} {more} {})", EXPORTS.concat())).unwrap()).unwrap().excess
    };
    assert_eq!(excess(10_000), None);
    assert!(excess(10_001).unwrap().contains("10001 functions, at most 10000"));
}

#[test]
fn refusal_names_the_function_and_its_true_size() {
    let blocks = load::NESTING_MAX + 500;
    let nested = format!("{} {}", "block ".repeat(blocks), "end ".repeat(blocks));
    let operands = format!("{} {}", "i32.const 1 ".repeat(3_000), "drop ".repeat(3_000));
    for (body, words) in [
        (nested.as_str(), format!("has {blocks} blocks within blocks")),
        (&operands, "has 3000 values on the operand stack".to_owned()),
        ("(drop (table.grow 0 (ref.null func) (i32.const 1)))", "uses `table.grow`".to_owned()),
        ("(drop (i32.add (i64.const 1) (i32.const 1)))", "type mismatch".to_owned()),
    ] {
        for (id, name) in [("$parse_rule", r#"the function "parse_rule""#), ("", "function 1")] {
            let error = refused_with(&format!("(table 1 funcref) (func $first) (func {id} {body})"));
            assert_mentions(&error, &words);
            assert_mentions(&error, name);
        }
    }
}

#[test]
fn description_must_be_short_printable_and_terminate() {
    for body in [
        "(i64.const 0x100000000fffffff)",
        "(loop (br 0)) (i64.const 0)",
        "unreachable",
        "(i64.const 0x0000001000000001)",
    ] {
        let mut exports = EXPORTS.map(str::to_owned);
        exports[1] = format!(r#"(data (i32.const 16) "\01") (func (export "rsm_describe") (result i64) {body})"#);
        let module = wat::parse_str(format!("(module {MEMORY} {})", exports.concat())).unwrap();
        let error = refused_by_trial(&module);
        assert!(matches!(error, LoadError::Call { call: "rsm_describe", .. }), "{error}");
    }
}

#[test]
fn data_segment_outside_of_memory_is_refused() {
    let fields = format!("{MEMORY} (data (i32.const 65536) \"x\") {}", EXPORTS.concat());
    let error = refused_by_trial(&wat::parse_str(format!("(module {fields})")).unwrap());
    assert!(matches!(error, LoadError::Call { .. }), "{error}");
}
