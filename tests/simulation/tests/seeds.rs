//! Runs the simulation with fixed seeds, and with planted faults that it must find.

use std::{
    env, fs,
    path::PathBuf,
    process::{Command, Output},
};

/// Runs the simulation of this test's profile, or of the one that the variable `PROGRAMS` names.
fn simulate(arguments: &[&str]) -> Output {
    let mut program = PathBuf::from(env!("CARGO_BIN_EXE_simulation"));
    if let Some(profile) = env::var_os("PROGRAMS") {
        program = program.with_file_name("..").join(profile).join("simulation");
    }
    Command::new(program).args(arguments).output().expect("the program is built")
}

#[test]
fn clusters_keep_their_promises_with_fixed_seeds() {
    let output = simulate(&["--seeds", "1..5"]);
    let report = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && report.contains("progress_shown="), "{report}");
}

/// `UPDATE_GOLDEN=1` records the results anew.
#[test]
fn stories_of_majority_mode_match_their_recorded_results() {
    for file in fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/stories")).expect("the folder exists") {
        let story = file.expect("the folder is readable").file_name();
        let output = simulate(&["--seed", "1", "--story", &story.to_string_lossy()]);
        assert!(output.status.success(), "{story:?}: {}", String::from_utf8_lossy(&output.stdout));
    }
}

#[test]
#[ignore = "takes long: make test-all"]
fn seeds_that_once_found_a_fault_find_none() {
    for (seed, situation) in [
        ("92", "the primary is removed while it is cut off, and goes on as primary"),
        ("13832023", "a removal is interrupted"),
        ("100018", "an attempt to add a learner to a chain is aborted after the learner's promise"),
        ("265", "a replica joins after the replacement of another replica was interrupted"),
        ("312195236", "a primary resumes replicating entries that it has purged"),
        ("490011078", "a coordinator is cut off from all members of its chain"),
        ("539999921", "all heartbeats of the last member arrive late"),
        ("612655062", "the last two members are cut apart"),
        ("617175729", "only a slow learner can replace a member whose disk hangs"),
        ("396364162", "a transfer meets a coordinator that has just restarted"),
        ("342743726", "a chain stalls before a member reports its cut link"),
        ("716046014", "a chain's primary reaches only the coordinator"),
        ("619496657", "a primary with a fast clock sends a large entry to a follower with a slow clock"),
        ("626725511", "a fast clock lengthens the wait for a dead member"),
        ("640661416", "a coordinator with a fast clock and a cut-off witness pass the leadership back and forth"),
        ("672767409", "only a slow learner can replace one of two members that are cut apart"),
        ("673267019", "a learner needs an image during an attempt"),
        ("673521323", "a successor loses contact during a transfer"),
        ("700850479", "a chain that is too short needs a learner whose link was cut before"),
        ("714565097", "a distant successor has only just started"),
        ("714876182", "a primary's disk hangs, and only its follower reaches the third node"),
        ("859426268", "a coordinator is removed while the others are cut apart"),
        ("872344213", "a stuck coordinator with a fast clock can hand over only to a node with a slow disk"),
    ] {
        let output = simulate(&["--seed", seed]);
        assert!(output.status.success(), "{situation}: {}", String::from_utf8_lossy(&output.stdout));
    }
}

/// The deposed primary hears the new commit index before its own last entries are truncated.
#[test]
#[ignore = "takes long: make test-all"]
fn deposed_primary_is_not_taken_for_an_old_copy() {
    let output = simulate(&["--seed", "626725167", "--faults", "2,4,7,9", "--clients", "1", "--nodes", "real"]);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
}

/// Runs real nodes through the faults of `script`, and returns the output.
fn run_real_nodes(mode: &str, script: &str) -> String {
    let output = simulate(&["--nodes", "real", "--seed", "1", "--mode", mode, "--script", script]);
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{printed}");
    printed
}

/// Checks that each of these things has happened in a run.
fn assert_counted(printed: &str, names: &str) {
    for name in names.split(' ') {
        let times = printed.split_whitespace().find_map(|count| count.strip_prefix(name)?.strip_prefix('='));
        assert!(times.is_some_and(|times| times != "0"), "the run has no {name}: {printed}");
    }
}

/// The images let a minute pass.
#[test]
#[ignore = "takes long: make test-all"]
fn replica_joins_its_chain_while_all_disks_are_slow() {
    run_real_nodes("chain", "SlowDisks,Image,Image,Image,Image,Image,Image,Crash");
}

#[test]
fn real_nodes_run_a_service_through_tight_limits_power_failures_and_damage() {
    let script = "CrowdedMachine,Activation,TightLimits,Image,PowerLossOfAll,BlankDisk,FlippedBit,FullDisk";
    let printed = run_real_nodes("majority", script);
    assert_counted(&printed, "errors traps refusals timers fetches events live_results activations tight_limits");
    assert_counted(&printed, "http_calls repeated_calls logins logouts writes_of_users");
}

#[test]
#[ignore = "takes long: make test-all"]
fn real_nodes_finish_a_held_upgrade_in_the_same_way_each_time() {
    let [first, second] =
        [(); 2].map(|()| run_real_nodes("witnesses", "Image,PowerLossOfAll,FinishedUpgrade,Activation"));
    assert_counted(&first, "held_upgrades activations");
    assert_eq!(first, second);
}

fn check_access(mode: &str, seeds: &str) {
    let output = simulate(&["--nodes", "real", "--seeds", seeds, "--mode", mode, "--claim", "access"]);
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{printed}");
    assert_counted(&printed, "writes_of_users refused_topics refused_logins refused_reads");
    assert_counted(&printed, "ended_logins new_interfaces images_with_old_rules");
}

#[test]
#[ignore = "takes long: make test-all"]
fn no_node_decides_about_a_caller_from_an_old_state() {
    check_access("majority", "1..3");
    check_access("chain", "1..3");
}

#[test]
fn stale_copies_stop_and_change_nothing_in_a_grown_cluster() {
    for (mode, seed) in [("majority", "2"), ("chain", "4")] {
        let output = simulate(&["--nodes", "real", "--seed", seed, "--mode", mode, "--claim", "copies"]);
        let printed = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success(), "{printed}");
        assert_counted(&printed, "copies_put_back copies_beside rejected_copies");
        check_claims(mode, &["copies-far-away", "copies-with-learner"]);
    }
}

fn check_claims(mode: &str, claims: &[&str]) {
    for claim in claims {
        let output = simulate(&["--nodes", "real", "--seed", "1", "--mode", mode, "--claim", claim]);
        assert!(
            output.status.success(),
            "{claim}: {}",
            String::from_utf8_lossy(&[output.stdout, output.stderr].concat())
        );
    }
}

#[test]
fn claims_about_time_hold_in_majority_mode() {
    check_claims("majority", &["dead-follower", "transfer", "idle-session", "downtime", "no-majority"]);
}

#[test]
#[ignore = "takes long: make test-all"]
fn nodes_get_the_roles_that_their_placement_asks_for() {
    check_claims("majority", &["no-vote", "flapping"]);
    check_claims("chain", &["preferred"]);
}

#[test]
#[ignore = "takes long: make test-all"]
fn planned_changes_avoid_a_sick_follower() {
    for mode in ["majority", "chain"] {
        check_claims(mode, &["stuck-follower", "slow-follower"]);
    }
}

#[test]
fn claims_about_time_hold_in_a_chain() {
    check_claims("witnesses", &["transfer", "removal"]);
    check_claims("chain", &["refused-transfer"]);
}

#[test]
#[ignore = "takes long: make test-all"]
fn chain_is_repaired_although_its_coordinator_reaches_no_member() {
    check_claims("witnesses", &["cut-coordinator", "cut-witnesses"]);
}

#[test]
#[ignore = "takes long: make test-all"]
fn chain_keeps_its_epoch_after_a_power_loss_of_its_coordinator() {
    check_claims("witnesses", &["restarted-coordinator"]);
}

#[test]
#[ignore = "takes long: make test-all"]
fn new_disk_joins_after_an_undone_addition_but_never_in_place_of_the_last_copy() {
    check_claims("witnesses", &["undone-addition", "last-copy"]);
}

#[test]
#[ignore = "takes long: make test-all"]
fn removed_learner_does_not_add_itself_again() {
    check_claims("majority", &["removed-learner"]);
}

#[test]
#[ignore = "takes long: make test-all"]
fn chain_is_whole_again_soon_after_one_connection_has_died() {
    check_claims("chain", &["dead-connection"]);
}

#[test]
#[ignore = "takes long: make test-all"]
fn distance_thin_links_and_slow_disks_only_make_a_cluster_slower() {
    for mode in ["majority", "chain"] {
        check_claims(mode, &["distance", "thin-link", "slow-handover", "slow-disks"]);
    }
    check_claims("majority", &["lagging-successor"]);
}

#[test]
#[ignore = "takes long: make test-all"]
fn overload_is_refused_quickly_and_the_rest_is_served() {
    check_claims("majority", &["overload"]);
}

#[test]
#[ignore = "takes long: make test-all"]
fn overload_of_a_chain_is_refused_quickly_and_the_rest_is_served() {
    check_claims("chain", &["overload"]);
}

#[test]
#[ignore = "takes long: make test-all"]
fn writes_that_an_overloaded_chain_refuses_have_no_effect() {
    // Whether a single run has a refusal depends on its seed, and on the module's bytes.
    let output = simulate(&["--nodes", "real", "--seeds", "1..5", "--mode", "chain", "--script", "Overload"]);
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{printed}");
    assert_counted(&printed, "overload_refusals imported_writes");
}

#[test]
fn planted_fault_is_found_and_fails_in_the_same_way_each_time() {
    let found = simulate(&["--seeds", "1..21", "--bug", "skipped-flush"]);
    assert_eq!(found.status.code(), Some(1));
    let found = String::from_utf8_lossy(&found.stdout).into_owned();
    // The last line has the command that repeats the shortened timeline.
    let (_, command) = found.trim_end().rsplit_once("/simulation ").expect("it names a command");
    let [first, second] = [(); 2].map(|()| simulate(&command.split(' ').collect::<Vec<_>>()).stdout);
    assert_eq!(first, second);
    let first = String::from_utf8_lossy(&first);
    let what = first.lines().next().unwrap_or_default();
    assert!(what.contains("was answered with only") && found.contains(what), "{what}\n{found}");
}
