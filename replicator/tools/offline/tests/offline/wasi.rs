//! Tests the linker of WASI: what it keeps, what it refuses, and what `module check` says of its results.

mod setup;
mod shim;

use std::{env, fs, path::Path};

use bytes::Bytes;
use replicator_machine::load;
use replicator_offline::{
    check::{Finding, Workload, check},
    wasi::link,
};
use wasmparser::{Parser, Payload};

/// Returns the module of `wasi/guest.wat`, before linking.
fn guest(fields: &str, body: &str) -> Vec<u8> {
    wat::parse_str(include_str!("wasi/guest.wat").replace("{fields}", fields).replace("{body}", body)).unwrap()
}

fn linked(fields: &str, body: &str) -> Vec<u8> {
    link(&guest(fields, body)).unwrap().unwrap()
}

fn payloads(module: &[u8]) -> impl Iterator<Item = Payload<'_>> {
    Parser::new(0).parse_all(module).map(Result::unwrap)
}

#[test]
fn committed_shim_is_what_its_source_gives() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/wasi");
    let files = ["calls", "clock", "files", "memory", "message", "output", "random", "setup"];
    let source = files.map(|name| fs::read_to_string(folder.join(format!("shim/{name}.wat"))).unwrap());
    let (built, file) = (wat::parse_str(source.concat()).unwrap(), folder.join("generated/shim.wasm"));
    if env::var_os("UPDATE_SHIM").is_some() {
        fs::write(&file, &built).unwrap();
    }
    assert!(fs::read(file).unwrap() == built, "the source has changed: run this test with UPDATE_SHIM=1");
}

#[test]
fn bytes_without_imports_are_left_alone() {
    let linked_before = linked("", "(i64.const 0)");
    for bytes in [&linked_before[..], b"\0asm\x01\0\0\0", b"\0asm\x0d\0\x01\0", b"#!/bin/sh", b""] {
        assert_eq!(link(bytes), Ok(None));
    }
}

#[test]
fn names_and_page_are_kept_and_debug_information_is_dropped() {
    let fields = r#"(@custom "rsm_web" (before first) "page") (@custom ".debug_line" "offsets")"#;
    let custom_sections = |module: &[u8]| -> Vec<(String, Vec<u8>)> {
        let sections = payloads(module).filter_map(|payload| match payload {
            Payload::CustomSection(section) => Some((section.name().to_owned(), section.data().to_vec())),
            _ => None,
        });
        sections.collect()
    };
    let mut expected = custom_sections(&guest(fields, "(i64.const 0)"));
    expected.retain(|(name, _)| name == "rsm_web" || name == "name");
    expected.insert(0, ("rsm_wasi".to_owned(), Vec::new()));
    assert_eq!((expected.len(), custom_sections(&linked(fields, "(i64.const 0)"))), (3, expected));
}

#[test]
fn imports_that_nothing_provides_are_named_with_advice() {
    for (fields, name, advice) in [
        (r#"(import "env" "now" (func))"#, "env.now", "link the library"),
        (r#"(import "env" "memory" (memory 1))"#, "env.memory", "--import-memory"),
        (r#"(import "wasi" "thread-spawn" (func))"#, "wasi.thread-spawn", "without threads"),
        (r#"(import "gojs" "runtime.wasmExit" (func))"#, "gojs.runtime.wasmExit", "GOOS=wasip1"),
        (r#"(import "wasi:io/poll@0.2.0" "poll" (func))"#, "wasi:io/poll@0.2.0.poll", "only preview 1"),
        (r#"(import "wasi_snapshot_preview1" "sock_open" (func))"#, "sock_open", "only the functions"),
        (r#"(import "wasi_snapshot_preview1" "rsm_panic_buf" (func (result i32)))"#, "rsm_panic_buf", "only the"),
        (r#"(import "wasi_snapshot_preview1" "proc_exit" (func))"#, "another type than (func (param i32))", ""),
        (r#"(func (export "_start"))"#, "`_start`", "-buildmode=c-shared"),
    ] {
        let message = link(&guest(fields, "(i64.const 0)")).unwrap_err().to_string();
        assert!(message.contains(name) && message.contains(advice) && !message.contains("fd_write"), "{message}");
    }
}

#[test]
fn missing_export_is_left_to_the_load_checks() {
    let text = include_str!("wasi/guest.wat").replace("{fields}", "").replace("{body}", "(i64.const 0)");
    let module = wat::parse_str(text.replace("\"rsm_query\"", "\"rsm_qwery\"")).unwrap();
    let error = load::check(&link(&module).unwrap().unwrap()).unwrap_err();
    assert_eq!(error, load::LoadError::MissingExport { name: "rsm_query" });
}

#[test]
fn damaged_modules_cause_no_panic() {
    let module = guest("", "(i64.const 0)");
    for at in (8..module.len()).step_by(7) {
        let mut damaged = module.clone();
        damaged[at] ^= 0x45;
        let _ = (link(&damaged), link(&module[..at]));
    }
}

#[test]
fn data_segments_are_merged_unless_they_overlap() {
    let segments = |data: &[(u32, &str)]| -> Vec<Vec<u8>> {
        let data: String = data.iter().map(|(at, text)| format!("(data (i32.const {at}) {text:?})")).collect();
        let text = format!(r#"(import "wasi_snapshot_preview1" "sched_yield" (func (result i32))) (memory 1) {data}"#);
        let module = link(&wat::parse_str(text).unwrap()).unwrap().unwrap();
        let section = payloads(&module).find_map(|payload| match payload {
            Payload::DataSection(section) => Some(section),
            _ => None,
        });
        section.unwrap().into_iter().map(|segment| segment.unwrap().data.to_vec()).collect()
    };
    assert_eq!(segments(&[(8, "a"), (9_000, "d"), (12, "c"), (11, "b")]), [&b"a\0\0bc"[..], b"d"]);
    assert_eq!(segments(&[(9, "aa"), (8, "bb")]), [b"aa", b"bb"]);
}

#[test]
fn check_accepts_randomness_from_the_log_and_explains_a_generator_in_memory() {
    // The check's input buffer needs more memory.
    let fields = r#"(global $state (mut i64) (i64.const 0))
        (func (export "_initialize") (drop (memory.grow (i32.const 20))))"#;
    let checked = |number: &str| {
        let body = format!("(i64.store (i32.const 1024) {number}) (call $reply (i32.const 8))");
        let workload = Workload::Generated { requests: 40, given: Vec::new(), config: Bytes::new() };
        check(&guest(fields, &body).into(), &workload, &mut |_| {}).unwrap()
    };
    let report = checked("(i64.add (call $random) (call $time (i32.const 1)))");
    assert!(report.results.iter().all(|result| result.finding == Finding::Ok), "{report:#?}");
    let report = checked("(global.set $state (i64.add (global.get $state) (call $random))) (global.get $state)");
    let restore = report.results.iter().find(|result| result.name == "restore").unwrap();
    assert!(restore.finding == Finding::Nondeterministic && restore.message.contains("Go's maps"), "{restore:?}");
}
