//! Runs whole clusters from a seed: both replication strategies with real elections, streams and configuration groups,
//! over logs, disks and a network in memory. One thread runs everything in virtual time, so each seed always has the
//! same result. docs/internals/testing.md, "The simulation", says how to use it.

mod bugs;
mod calm;
mod clients;
mod cluster;
mod disk;
mod events;
mod faults;
mod history;
mod links;
mod log;
mod machine;
mod network;
mod node;
mod operators;
mod peer_api;
mod progress;
mod run;
mod seeds;
mod stories;
mod system;
mod ways;
mod whole;

use std::{
    env, process,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use crate::{run::Run, seeds::Search};

const USAGE: &str = "usage: simulation [--seeds N | --seeds FROM..TO | --seconds N] [--bug NAME] [--nodes real]
       simulation --seed N [--faults N,N,…] [--clients N] [--bug NAME] [--nodes real]
       simulation [--nodes real] --list-bugs | --bugs [NAME…]
Without a choice, it runs new seeds for a minute. --seed runs a single cluster in this process, with all faults of the seed or
some of them. --bugs looks for the named planted bugs, or for all, with 1,000 seeds each, or 30 of real nodes.
LOG=info or LOG=replicator_replication=debug shows the nodes' logs.
With real nodes, --mode majority|chain|witnesses chooses the cluster, and --script Crash,Image,… the kinds of faults and their order.
--claim NAME checks one of the claims in whole/timing.rs instead.
--story NAME plays a file of tests/simulation/stories.";

fn main() {
    let (mut run, mut is_single, mut search) = (Run::default(), false, Search::default());
    let (mut searches_bugs, mut named_bugs) = (false, Vec::new());
    let mut arguments = env::args().skip(1);
    while let Some(name) = arguments.next() {
        if name == "--list-bugs" {
            return println!("{}", bugs::names_for(run.are_real).join("\n"));
        }
        if name == "--bugs" {
            searches_bugs = true;
            continue;
        }
        if let Some(bug) = bugs::names().into_iter().find(|bug| searches_bugs && *bug == name) {
            named_bugs.push(bug);
            continue;
        }
        let value = arguments.next().unwrap_or_else(|| usage());
        let number = |value: &str| value.parse::<u64>().unwrap_or_else(|_| usage());
        match name.as_str() {
            "--seed" => (run.seed, is_single) = (number(&value), true),
            "--faults" if value == "none" => run.faults = Some(Vec::new()),
            "--faults" => run.faults = Some(value.split(',').map(number).collect()),
            "--clients" => run.clients = Some(number(&value)),
            "--bug" if bugs::names().contains(&value.as_str()) => run.bug = Some(value),
            "--nodes" if value == "real" => run.are_real = true,
            "--mode" | "--claim" | "--script" | "--story" => run.choose(&name, &value).unwrap_or_else(|| usage()),
            "--seconds" => search.time = Duration::from_secs(number(&value)),
            "--seeds" => {
                let (from, to) = value
                    .split_once("..")
                    .map_or_else(|| (number(&value), number(&value) + 1), |(from, to)| (number(from), number(to)));
                search.seeds = Some(from..to);
            }
            _ => usage(),
        }
    }
    if is_single {
        run::simulate(&run);
    }
    if searches_bugs {
        if !replicator_types::planted::IS_AVAILABLE {
            eprintln!("a release build lacks the bugs that are planted in the nodes; run `make sim BUGS=all`");
            process::exit(2);
        }
        // A fault that can't be found any more must be reported within minutes.
        search.seeds.get_or_insert(if run.are_real { 1..31 } else { 1..1_001 });
        if named_bugs.is_empty() {
            named_bugs = bugs::names_for(run.are_real);
        }
    }
    if search.seeds.is_none() {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        search.first = now.as_secs() % 1_000_000 * 1_000;
    }
    let is_found = if searches_bugs { !search.find_bugs(&run, &named_bugs) } else { search.find(&run) };
    process::exit(i32::from(is_found));
}

fn usage() -> ! {
    eprintln!("{USAGE}");
    eprintln!("Planted bugs: {}", bugs::names().join(", "));
    process::exit(2)
}
