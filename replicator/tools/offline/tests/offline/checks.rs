//! Tests that `module check` accepts good modules, and finds each planted fault.

use bytes::Bytes;
use replicator_machine::Command;
use replicator_offline::{
    Modules,
    check::{CheckResult, Finding, Report, Workload, check},
};

use crate::{
    memory::{Memory, limits},
    notes::{Notes, PANIC, V1, V2},
};

const GENERATED: Workload<'_> = Workload::Generated { requests: 400, given: Vec::new(), config: Bytes::new() };

fn hazards(key: &str, snapshot: &str, restore: &str) -> Bytes {
    let text = include_str!("hazards.wat");
    let text = text.replace("{key}", key).replace("{snapshot}", snapshot).replace("{restore}", restore);
    wat::parse_str(text).unwrap().into()
}

fn checked(module: &Bytes) -> Report {
    check(module, &GENERATED, &mut |_| {}).unwrap()
}

fn result<'r>(report: &'r Report, name: &str) -> &'r CheckResult {
    report
        .results
        .iter()
        .find(|result| result.name == name)
        .unwrap_or_else(|| panic!("no result {name} in {report:#?}"))
}

/// The checks that found a problem.
fn wrong(report: &Report) -> Vec<(&'static str, Finding)> {
    let wrong = report.results.iter().filter(|result| result.finding != Finding::Ok);
    wrong.map(|result| (result.name, result.finding)).collect()
}

#[test]
fn module_with_an_interface_but_no_sdk_gets_the_advice_to_rebuild() {
    let has_advice = |interface: &str, more_words: &str| {
        let description = format!("app=heap version=1 schema=1 accepts_from=1{more_words}");
        let (described, length) = (description.len(), interface.len());
        let exports = format!(
            r#"(data (i32.const 512) "{description}") (data (i32.const 768) "{interface}")
            (func (export "rsm_interface") (result i64) (i64.const 0x300_{length:08x}))
            (func (export "rsm_describe") (result i64) (i64.const 0x200_{described:08x}))"#
        );
        let text = include_str!("hazards.wat")
            .replace(r#"(func (export "rsm_describe") (result i64) (i64.const 0x000002000000002a))"#, &exports);
        let text = text.replace("{key}", "(i32.const 0)").replace("{snapshot}", "").replace("{restore}", "");
        wrong(&checked(&wat::parse_str(text).unwrap().into())).contains(&("sdk", Finding::Warn))
    };
    assert!(has_advice("{}", ""));
    assert!(!has_advice("{}", " sdk=none"));
    assert!(!has_advice("", ""));
}

#[test]
fn good_module_passes_every_check() {
    let report = checked(&hazards("(i32.const 0)", "", ""));
    assert_eq!(wrong(&report), [], "{report:#?}");
    let what: Vec<_> = report.results.iter().map(|result| result.name).collect();
    assert_eq!(
        what,
        [
            "imports",
            "exports",
            "form",
            "limits",
            "compile",
            "description",
            "run",
            "twice",
            "image",
            "snapshot",
            "restore",
            "layout"
        ]
    );
    assert!(report.compile_time.is_some() && report.info.is_some());
}

#[test]
fn echo_of_the_manual_passes_every_check() {
    let report = checked(&wat::parse_str(include_str!("../../../../../docs/reference/echo.wat")).unwrap().into());
    assert_eq!(wrong(&report), [], "{report:#?}");
}

#[test]
fn few_made_up_requests_that_all_trap_only_warn() {
    let echo = include_str!("../../../../../docs/reference/echo.wat");
    let module: Bytes = wat::parse_str(echo.replace("(call $echo", "(unreachable) (call $echo")).unwrap().into();
    for (requests, finding) in [(1, Finding::Warn), (19, Finding::Warn), (20, Finding::Refused)] {
        let workload = Workload::Generated { requests, given: Vec::new(), config: Bytes::new() };
        let report = check(&module, &workload, &mut |_| {}).unwrap();
        assert_eq!(wrong(&report), [("run", finding)], "{report:#?}");
    }
}

#[test]
fn order_by_address_is_found_by_another_memory_layout() {
    // In this module the order of a hash map depends on addresses.
    let report = checked(&hazards("(i32.shr_u (global.get $end) (i32.const 4))", "", ""));
    assert_eq!(wrong(&report), [("layout", Finding::Nondeterministic)], "{report:#?}");
    let told = &result(&report, "layout").message;
    assert!(told.contains("HashMap") && told.contains("BTreeMap") && told.contains("request"), "{told}");
}

#[test]
fn incomplete_snapshots_are_found() {
    // The order of this module's answers depends on a global that its snapshot lacks, and that a restore changes.
    let forgets = hazards("(global.get $end)", "", "(global.set $end (i32.add (global.get $end) (i32.const 1)))");
    assert_eq!(wrong(&checked(&forgets)), [("restore", Finding::Nondeterministic)]);
    // This module loses a byte when it restores a snapshot.
    let loses =
        hazards("(i32.const 0)", "", "(i32.store (i32.const 32) (i32.sub (i32.load (i32.const 32)) (i32.const 1)))");
    let report = checked(&loses);
    assert_eq!(wrong(&report), [("snapshot", Finding::Nondeterministic), ("restore", Finding::Nondeterministic)]);
    assert!(result(&report, "snapshot").message.contains("from byte 0"), "{report:#?}");
    // This module writes to its memory when it takes a snapshot. That is harmless, because the host takes snapshots of
    // a copy of the instance.
    let counts = hazards("(i32.const 0)", "(i32.store8 (i32.const 300) (i32.const 1))", "");
    assert_eq!(wrong(&checked(&counts)), []);
}

#[test]
fn module_that_refuses_its_own_state_is_reported() {
    let mut log = Memory::new(&[&V1.wasm()], limits());
    let mut client = log.open();
    for _ in 0..9 {
        log.send(&mut client, b"atext");
    }
    let report = |module: Notes| {
        let module = module.wasm();
        check(&module.into(), &Workload::Log(&log), &mut |_| {}).unwrap()
    };
    let good = report(V1);
    assert_eq!(wrong(&good), [], "{good:#?}");
    assert!(result(&good, "run").message.starts_with("9 requests of the log"), "{good:#?}");
    for (module, what) in
        [(Notes { restore: PANIC, ..V1 }, "rsm_restore"), (Notes { snapshot: PANIC, ..V1 }, "rsm_snapshot")]
    {
        let report = report(module);
        assert!(report.has(Finding::Refused) && !report.has(Finding::Nondeterministic), "{report:#?}");
        assert!(result(&report, "snapshot").message.contains(what), "{report:#?}");
    }
    let other_schema = report(Notes { description: "app=notes version=1 schema=3 accepts_from=1,2", ..V1 });
    assert_eq!(result(&other_schema, "compile").finding, Finding::Refused);
    assert!(result(&other_schema, "compile").message.contains("own schema 3"), "{other_schema:#?}");
}

#[test]
fn modules_are_checked_with_a_backup_that_ends_at_an_activation() {
    let mut log = Memory::new(&[&V1.wasm(), &V2.wasm()], limits());
    let mut client = log.open();
    log.send(&mut client, b"atext");
    let (module, expected) = (Modules::default().add(V2.wasm().into()), log.machine.active_module().unwrap());
    log.apply(Command::Activate { module, expected });
    log.take_image();
    for module in [V1, V2, Notes { step: 100, ..V2 }] {
        let report = check(&module.wasm().into(), &Workload::Log(&log), &mut |_| {}).unwrap();
        // Another memory layout can be tried only from the genesis entry on.
        assert_eq!(wrong(&report), [("layout", Finding::Warn)], "{report:#?}");
    }
}

#[test]
fn all_imports_and_missing_exports_are_named_together() {
    let module = wat::parse_str(
        r#"(module
            (import "wasi_snapshot_preview1" "fd_write" (func (param i32) (result i32)))
            (import "env" "now" (func (result i64)))
            (memory (export "memory") 1)
            (func (export "rsm_apply") (param i32 i32) (result i64) (i64.const 0)))"#,
    );
    let report = checked(&module.unwrap().into());
    assert!(report.has(Finding::Refused) && report.info.is_none());
    let imports = &result(&report, "imports").message;
    assert!(imports.contains("wasi_snapshot_preview1.fd_write") && imports.contains("env.now"), "{imports}");
    let exports = &result(&report, "exports").message;
    assert!(exports.contains("rsm_describe") && exports.contains("rsm_restore"), "{exports}");

    for (garbage, word) in [(&b"GIF89a"[..], "wasm"), (b"\0asm\x01\0\0\0", "memories"), (b"", "wasm")] {
        let report = checked(&Bytes::from_static(garbage));
        assert!(report.has(Finding::Refused), "{report:#?}");
        assert!(result(&report, "form").message.contains(word), "{report:#?}");
    }
}

#[test]
fn refused_configuration_is_reported() {
    let module = Notes { init: "(call $panic_text) (return (i32.const 1))", ..V1 }.wasm();
    let report = check(&module.into(), &GENERATED, &mut |_| {}).unwrap();
    assert_eq!(wrong(&report), [("begin", Finding::Refused)], "{report:#?}");
}
