//! Runs the simulation with fixed seeds, and with planted faults that it must find.

use std::process::{Command, Output};

fn simulate(arguments: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_simulation")).args(arguments).output().expect("the program starts")
}

#[test]
fn clusters_keep_their_promises_with_fixed_seeds() {
    let output = simulate(&["--seeds", "1..21"]);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
}

/// In seed 92 the primary is removed while it is cut off, and goes on as if it were one. In seed 13832023 a removal is
/// interrupted. In seed 100018 an attempt to add a learner to a chain is given up after the learner's promise.
#[test]
fn seeds_that_once_found_a_fault_find_none() {
    for seed in ["92", "13832023", "100018"] {
        let output = simulate(&["--seed", seed]);
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
    }
}

/// With the planted fault `busy-meta`, a replica never joins its chain in this seed.
#[test]
fn replica_joins_its_chain_while_all_disks_are_slow() {
    let output = simulate(&["--seed", "48", "--nodes", "real"]);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
}

/// Seed 1090 runs in majority mode. The other seeds with real nodes run chains.
#[test]
fn real_nodes_survive_power_failures_a_blank_disk_and_a_new_module() {
    let output = simulate(&["--seed", "1090", "--nodes", "real"]);
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{printed}");
    for fault in ["PowerLossOfAll=", "BlankDisk=", "Activation=", "FlippedBit=", "FullDisk="] {
        assert!(printed.contains(fault), "the seed has no {fault} any more, so choose another one: {printed}");
    }
}

#[test]
fn real_nodes_survive_many_faults_in_the_same_way_each_time() {
    let [first, second] = [(); 2].map(|()| simulate(&["--seed", "1103", "--nodes", "real"]));
    let printed = String::from_utf8_lossy(&first.stdout);
    assert!(first.status.success(), "{printed}");
    for fault in ["PowerLossOfAll=", "BlankDisk=", "Activation=", "FlippedBit=", "FullDisk=", "Image="] {
        assert!(printed.contains(fault), "the seed has no {fault} any more, so choose another one: {printed}");
    }
    assert_eq!(printed, String::from_utf8_lossy(&second.stdout));
}

#[test]
fn planted_fault_is_found_and_fails_in_the_same_way_each_time() {
    let found = simulate(&["--seeds", "1..21", "--bug", "skipped-flush"]);
    assert_eq!(found.status.code(), Some(1));
    let found = String::from_utf8_lossy(&found.stdout).into_owned();
    // The last line has the command that repeats the shortened timeline.
    let (_, command) = found.trim_end().rsplit_once("target/release/simulation ").expect("it names a command");
    let [first, second] = [(); 2].map(|()| simulate(&command.split(' ').collect::<Vec<_>>()).stdout);
    assert_eq!(first, second);
    let first = String::from_utf8_lossy(&first);
    let what = first.lines().next().unwrap_or_default();
    assert!(what.contains("was answered with only") && found.contains(what), "{what}\n{found}");
}
