//! Tests that a comparison of two modules reports all differences between their results, and no others.

use bytes::Bytes;
use replicator_machine::Command;
use replicator_offline::{
    History, Modules, OfflineError,
    module_comparison::{DifferenceKind, ModuleComparison, StateComparison, compare_modules},
};
use replicator_types::LogIndex;

use crate::{
    memory::{Client, Memory, limits},
    notes::{Notes, PANIC, REFUSE, V1, V2},
};

fn log() -> (Memory, Client) {
    let (v1, v2) = (V1.wasm(), V2.wasm());
    let mut log = Memory::new(&[&v1, &v2], limits());
    let client = log.open();
    (log, client)
}

fn compare(log: &Memory, new: &Notes) -> Result<ModuleComparison, OfflineError> {
    compare_modules(log, new.wasm().into(), LogIndex(0)..=log.last().unwrap().index, &mut |_| {}, &mut || {})
}

#[test]
fn equivalent_build_has_no_differences() {
    let (mut log, mut client) = log();
    for step in 0..50 {
        log.send(&mut client, format!("atext {step}").as_bytes());
    }
    let rebuilt = Notes { description: "app=notes version=1.0.1 schema=1 accepts_from=1", ..V1 };
    let compared = compare(&log, &rebuilt).unwrap();
    assert_eq!((compared.differences.total(), compared.tally.requests()), (0, 50));
    assert!(matches!(compared.states, StateComparison::Equal { bytes } if bytes > 300), "{:?}", compared.states);
    assert_eq!((&*compared.old.1, &*compared.new.1), (V1.description, rebuilt.description));
    assert_eq!(compared.from.index.0, 1, "from the genesis entry on");
}

#[test]
fn differing_responses_traps_and_pushes_have_examples() {
    let (mut log, mut client) = log();
    log.send(&mut client, b"abefore");
    log.take_image();
    for _ in 0..8 {
        log.send(&mut client, b"aafter");
    }
    log.send(&mut client, b"u");
    log.send(&mut client, b"Ppush");
    let compared = compare(&log, &V2).unwrap();
    assert_eq!(compared.from, log.image.as_ref().unwrap().0);
    let counts = DifferenceKind::ALL.map(|kind| compared.differences.count(kind));
    assert_eq!(counts, [8, 0, 0, 0], "it counts by tens, and traps and pushes alike");
    assert_eq!(compared.traps, (1, 1));
    let examples = compared.differences.examples();
    assert_eq!(examples.len(), 5, "the first ones");
    assert_eq!(examples[0].position.index, compared.from.index.next());
    assert_ne!(examples[0].old.outcome, examples[0].new.outcome);
    assert!(matches!(compared.states, StateComparison::Differ { at: 0, .. }), "{:?}", compared.states);
}

#[test]
fn comparison_restarts_after_an_activation() {
    let (mut log, mut client) = log();
    log.send(&mut client, b"aone");
    let module = Modules::default().add(V2.wasm().into());
    let expected = log.machine.active_module().unwrap();
    log.apply(Command::Activate { module, expected });
    let swap = log.last().unwrap();
    log.send(&mut client, b"atwo");
    // Version 3 can take over only version 2's state, so the comparison begins at the activation of version 2.
    let v3 = Notes { description: "app=notes version=3 schema=3 accepts_from=2,3", step: 10, ..V1 };
    let compared = compare(&log, &v3).unwrap();
    assert_eq!((compared.from, compared.tally.requests(), compared.differences.total()), (swap, 1, 0));
    assert_eq!(compared.old.0, module);
    // A refused activation changes nothing.
    log.apply(Command::Activate { module: expected, expected });
    log.send(&mut client, b"athree");
    assert_eq!(compare(&log, &v3).unwrap().tally.requests(), 2);
    assert!(matches!(compare(&log, &V2), Err(OfflineError::SameModule(_))));
}

#[test]
fn comparison_of_the_last_entries_names_the_costliest_call() {
    let (mut log, mut client) = log();
    for request in ["aone", "atwo", "athree"] {
        log.send(&mut client, request.as_bytes());
    }
    let last = log.last().unwrap().index;
    let compared = compare_modules(&log, V2.wasm().into(), LogIndex(last.0 - 1)..=last, &mut |_| {}, &mut || {});
    let ModuleComparison { tally, costliest_call: Some(costliest), .. } = compared.unwrap() else { panic!("no call") };
    assert_eq!(
        (tally.requests(), &costliest.request[..], costliest.fuel.limit),
        (1, &b"athree"[..], limits().apply_fuel)
    );
    assert!((1..costliest.fuel.limit).contains(&costliest.fuel.used));
}

#[test]
fn refused_module_has_a_reason() {
    let (mut log, mut client) = log();
    log.send(&mut client, b"atext");
    let restore = |hook| Notes { description: V2.description, restore: hook, ..V1 };
    for (new, why) in [
        (restore(REFUSE), "oops"),
        (restore(PANIC), "oops"),
        (Notes { description: "app=other version=1 schema=1 accepts_from=1", ..V1 }, "\"other\""),
        (Notes { description: "app=notes version=9 schema=9 accepts_from=8,9", ..V1 }, "8,9"),
    ] {
        match compare(&log, &new) {
            Err(error @ OfflineError::ModuleRefused(_)) => assert!(error.to_string().contains(why), "{error}"),
            other => panic!("{other:?}"),
        }
    }
    let garbage = compare_modules(
        &log,
        Bytes::from_static(b"no wasm"),
        LogIndex(0)..=log.last().unwrap().index,
        &mut |_| {},
        &mut || {},
    );
    assert!(matches!(garbage, Err(OfflineError::ModuleRefused(_))), "{garbage:?}");
}
