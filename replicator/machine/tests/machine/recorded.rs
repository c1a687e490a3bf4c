//! Compares results of modules, including the fuel they use, with recorded ones of wasmtime 48.0.8: the engine of the
//! first released clusters. As long as the numbers are equal, a newer wasmtime counts as the same engine, and clusters
//! needn't be upgraded to it by a log entry (docs/internals/decisions.md).
//!
//! If they differ, the test prints the results of each module. Compare them with those that it prints with the older
//! wasmtime, to find the module.

use std::fmt::Write as _;

use replicator_machine::{bare::BareModule, with_apply_stack};
use xxhash_rust::xxh3::xxh3_64;

use self::{generated::generated, random::Random};
use crate::{corpus::corpus, harness::hostile};

#[path = "../fuzz/generated.rs"]
mod generated;
#[path = "../fuzz/random.rs"]
#[allow(dead_code)] // other tests use the rest
mod random;

const PAGES: u64 = 64;
const FUEL: u64 = 300_000;
/// Number of generated modules.
const GENERATED: u64 = 60;

/// The functions that the host calls, with their numbers of parameters.
const CALLS: [(&str, usize); 7] = [
    ("rsm_input", 1),
    ("rsm_init", 2),
    ("rsm_apply", 2),
    ("rsm_query", 2),
    ("rsm_snapshot", 1),
    ("rsm_restore", 4),
    ("rsm_apply", 2),
];

#[test]
fn corpus_modules_use_the_recorded_fuel() {
    let written = corpus().into_iter().map(|hostile| (hostile.name, hostile.wasm));
    let written = written.chain([("guest".to_owned(), hostile())]);
    assert_eq!(recorded(written), (6_754_901_987_947_889_642, 7_346_747_095_611_636_304));
}

#[test]
fn generated_modules_use_the_recorded_fuel() {
    let made = (0..GENERATED).map(|case| (case.to_string(), generated(&mut Random::new(1, case))));
    assert_eq!(recorded(made), (14_908_835_688_964_873_095, 1_434_979_032_631_739_143));
}

/// Hashes the modules, and all their results. If the first hash changes, the modules themselves have changed (a new
/// file in the corpus, or another `wasm-smith`). Then record both hashes anew, in a change that leaves the engine
/// alone.
fn recorded(modules: impl Iterator<Item = (String, Vec<u8>)>) -> (u64, u64) {
    let (mut bytes, mut all) = (Vec::new(), String::new());
    for (name, wasm) in modules {
        bytes.extend(xxh3_64(&wasm).to_le_bytes());
        let results = with_apply_stack(|| describe_results(&wasm)).expect("the system gives a thread");
        println!("{name}: {:016x}", xxh3_64(results.as_bytes()));
        all.push_str(&results);
    }
    (xxh3_64(&bytes), xxh3_64(all.as_bytes()))
}

/// Results, fuel, memory and globals after each of some calls. Empty for a module that can't be run; other tests check
/// its refusal.
fn describe_results(wasm: &[u8]) -> String {
    let mut text = String::new();
    let Ok(module) = BareModule::load(wasm) else { return text };
    let mut random = Random::of(wasm);
    for _ in 0..4 {
        let calls = CALLS.map(|(name, arguments)| (name, (0..arguments).map(|_| random.boundary_number()).collect()));
        // Include only values, because names of types and words of errors may change.
        for call in module.run(true, &calls, PAGES, FUEL).unwrap_or_default() {
            let state = (call.fuel_left, call.memory, call.pages, call.globals);
            write!(text, "{:?} {state:?}", call.result).expect("a string takes all");
        }
    }
    text
}
