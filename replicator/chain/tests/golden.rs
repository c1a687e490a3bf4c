//! Tests whole simulated nodes with scripts and with random events. `golden/world.rs` describes these nodes.
//!
//! Each file of `golden/scripts` has the commands of a script and their expected results. Each script runs in both
//! persist orders; a result that occurs in only one of them begins with that order. `UPDATE_GOLDEN=1` writes the
//! results anew. `CHAIN_SEEDS=100000` sets the number of random runs, `CHAIN_SEEDS_FROM=5000` their first seed, and
//! `CHAIN_SEED=7` runs only this seed.

#[path = "golden/checks.rs"]
mod checks;
#[path = "golden/disk.rs"]
mod disk;
#[path = "golden/group.rs"]
mod group;
#[path = "golden/network.rs"]
mod network;
#[path = "golden/random.rs"]
mod random;
#[path = "golden/routes.rs"]
mod routes;
#[path = "golden/script.rs"]
mod script;
#[path = "golden/show.rs"]
mod show;
#[path = "golden/slow_disks.rs"]
mod slow_disks;
#[path = "golden/transitions.rs"]
mod transitions;
#[path = "golden/world.rs"]
mod world;

use std::{collections::BTreeSet, env, fs, panic, path::PathBuf};

use replicator_chain::PersistOrder;

/// Steps of a random run: enough for several epochs.
const STEPS: usize = 600;

fn number(name: &str) -> Option<u64> {
    env::var(name).ok().map(|text| text.parse().unwrap_or_else(|_| panic!("{name} is {text:?}, not a number")))
}

const UPDATE_COMMAND: &str = "UPDATE_GOLDEN=1 cargo test -p replicator-chain --test golden scripts";

const ORDERS: [PersistOrder; 2] = [PersistOrder::BackupsFirst, PersistOrder::Parallel];

fn folder() -> PathBuf {
    PathBuf::from("tests/golden/scripts")
}

/// The commands of all scripts, by name.
fn read_scripts() -> Vec<(String, Vec<String>)> {
    let folder = folder();
    let files = fs::read_dir(&folder).expect("the folder of scripts is there");
    let name = |file: fs::DirEntry| file.file_name().into_string().expect("names of scripts are text");
    let mut names: Vec<String> = files.map(|file| name(file.expect("the folder can be read"))).collect();
    names.sort();
    let read = |name: &String| fs::read_to_string(folder.join(name)).expect("the script can be read");
    names.iter().map(|name| (name.clone(), script::commands(&read(name)))).collect()
}

/// Merges the results in both [`ORDERS`] into one text. Where they differ after a command, each order's lines form a
/// block of their own.
fn merge(played: &[String; 2]) -> String {
    let [mut first, mut parallel] = played.each_ref().map(|text| text.lines().peekable());
    let mut merged = String::new();
    while let Some(command) = first.next() {
        assert_eq!(Some(command), parallel.next(), "both play the same script");
        merged += &format!("{command}\n");
        let mut follows = [Vec::new(), Vec::new()];
        for (follows, lines) in follows.iter_mut().zip([&mut first, &mut parallel]) {
            follows.extend(std::iter::from_fn(|| lines.next_if(|line| line.starts_with("  "))));
        }
        let [first, parallel] = follows;
        let before = first.iter().zip(&parallel).take_while(|(a, b)| a == b).count();
        let (one, other) = (&first[before..], &parallel[before..]);
        let after = one.iter().rev().zip(other.iter().rev()).take_while(|(a, b)| a == b).count();
        let (one, same) = one.split_at(one.len() - after);
        let only = |order, lines: &[&str]| -> String {
            lines.iter().map(|line| format!("  [{order}] {}\n", line.trim_start())).collect()
        };
        merged.extend(first[..before].iter().map(|line| format!("{line}\n")));
        merged += &only("backups first", one);
        merged += &only("parallel", &other[..other.len() - after]);
        merged.extend(same.iter().map(|line| format!("{line}\n")));
    }
    merged
}

/// The first differing line, with the lines around it.
fn difference(expected: &str, found: &str) -> String {
    let (expected, found): (Vec<&str>, Vec<&str>) = (expected.lines().collect(), found.lines().collect());
    let same = expected.iter().zip(&found).take_while(|(a, b)| a == b).count();
    let part = |lines: &[&str]| lines[same.saturating_sub(4).min(lines.len())..lines.len().min(same + 12)].join("\n");
    format!("line {}\n--- expected\n{}\n--- found\n{}", same + 1, part(&expected), part(&found))
}

#[test]
fn scripts_match_their_recorded_results() {
    let update = env::var_os("UPDATE_GOLDEN").is_some();
    let mut differences = Vec::new();
    for (name, commands) in read_scripts() {
        let path = folder().join(&name);
        let found = merge(&ORDERS.map(|order| {
            let played = panic::catch_unwind(|| script::play(&commands, order).0);
            played.unwrap_or_else(|_| panic!("{} breaks off, {order:?}; what led to it is above", path.display()))
        }));
        if update {
            fs::write(&path, &found).unwrap();
            continue;
        }
        let expected = fs::read_to_string(&path).expect("the script was read before");
        if expected != found {
            differences.push(format!("{}: {}", path.display(), difference(&expected, &found)));
        }
    }
    assert!(differences.is_empty(), "{}\n\nif this is right: {UPDATE_COMMAND}", differences.join("\n\n"));
}

#[test]
fn every_documented_transition_has_a_script() {
    for order in ORDERS {
        let mut taken = BTreeSet::new();
        for (_, commands) in read_scripts() {
            taken.extend(script::play(&commands, order).1.0.into_keys());
        }
        // Each persist order has transitions that can't occur in the other: a primary that writes backups first commits
        // when its own log is durable, and one that writes in parallel never holds entries back.
        let of_the_other: &[&str] = match order {
            PersistOrder::BackupsFirst => {
                &["proposed: parallel appends and sends", "acknowledged: the primary commits"]
            }
            PersistOrder::Parallel => {
                &["proposed: backups first holds and sends", "acknowledged: held entries are appended"]
            }
        };
        let wanted = transitions::ALL.iter().filter(|name| !of_the_other.contains(name));
        let missing: Vec<_> = wanted.filter(|name| !taken.contains(*name)).collect();
        assert!(missing.is_empty(), "no script takes, with {order:?}: {missing:#?}");
    }
}

#[test]
fn every_documented_crash_state_has_a_script() {
    let rows = [
        "primary-dies.txt",
        "middle-dies.txt",
        "tail-dies.txt",
        "two-die.txt",
        "member-restarts-at-once.txt",
        "member-returns-later.txt",
        "wiped-disk-returns.txt",
        "all-die-files-out-of-step.txt",
        "all-die-some-return.txt",
        "none-of-the-last-epoch-returns.txt",
        "group-has-no-majority.txt",
        "primary-is-cut-off.txt",
    ];
    let document =
        fs::read_to_string(PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../docs/internals/chain.md")).unwrap();
    let table = document.split("## What happens when").nth(1).unwrap().split("\n## ").next().unwrap();
    let described = table.lines().filter(|line| line.starts_with("| ")).count() - 1;
    assert_eq!(described, rows.len(), "a row of docs/internals/chain.md has no script, or the other way round");
    let stories: BTreeSet<String> = read_scripts().into_iter().map(|(name, _)| name).collect();
    let missing: Vec<_> = rows.iter().filter(|row| !stories.contains(**row)).collect();
    assert!(missing.is_empty(), "{missing:?}");
}

#[test]
fn random_faults_lose_no_committed_entry_and_replicas_converge() {
    let from = number("CHAIN_SEEDS_FROM").unwrap_or(0);
    let seeds = number("CHAIN_SEED").map_or(from..from + number("CHAIN_SEEDS").unwrap_or(300), |seed| seed..seed + 1);
    let count = seeds.end - seeds.start;
    let mut sum = random::RunCounts::default();
    for seed in seeds {
        let tally = panic::catch_unwind(|| random::run(seed, STEPS, count == 1)).unwrap_or_else(|_| {
            panic!("run it again: CHAIN_SEED={seed} cargo test -p replicator-chain --test golden random")
        });
        sum.committed += tally.committed;
        sum.epochs += tally.epochs;
        sum.reads += tally.reads;
        sum.lost += tally.lost;
    }
    println!("{count} runs: {sum:?}");
    if count >= 100 {
        assert!(sum.committed as u64 > 10 * count, "hardly anything was committed: {sum:?}");
        assert!(2 * sum.epochs > 5 * count, "hardly any epoch began: {sum:?}");
        assert!((sum.lost as u64) < count / 4, "most runs ended in loss: {sum:?}");
    }
}

#[test]
fn each_event_changes_a_far_chain_exactly_once() {
    let events = [
        ("request LEADER primary n3", 5),
        ("kill n3", 4),
        ("restart n3", 5),
        ("kill n5; restart n5", 5),
        ("request LEADER leave n4", 4),
        ("request LEADER remove n1", 3),
    ];
    let places = ["n1 *", "n2 *", "n3 *", "n5 *", "w1 *", "n1 n2", "* *"];
    for (row, far) in places.into_iter().enumerate() {
        let leader = ["w1", "n2"][row % 2];
        // No coordinator sees the jump. The first one must wait for the beats of the far nodes.
        let mut story = format!("cluster n1 n2 n3 n4 n5 + w1; distance {far} 800; tick 70; leader {leader}; tick 40");
        for (event, _) in events {
            story += &format!("; propose n1 a; propose n3 b; tick 9; {}; tick 170", event.replace("LEADER", leader));
        }
        let commands: Vec<String> = story.split("; ").map(|command| format!("> {command}")).collect();
        let played = script::play(&commands, ORDERS[row / 2 % 2]).0;
        let chains = played.lines().filter(|line| line.contains("  epoch ")).skip(1);
        let lengths: Vec<usize> = chains.map(|chain| chain.split('→').count()).collect();
        assert_eq!(lengths, events.map(|(_, length)| length), "{played}");
        assert_eq!(played.matches("group: attempt").count(), events.len(), "{played}");
    }
}

/// How many ticks of 50 ms each write takes at n1, n2, n3, w1 and w2, and within how many ticks the chain must take
/// writes again after a death, with one and with two members.
const SLOW_DISKS: [([u64; 5], [u64; 2]); 4] = [
    ([0, 0, 6, 0, 0], [20, 40]),
    ([0, 0, 20, 0, 0], [20, 100]),
    ([6, 6, 6, 0, 0], [60, 60]),
    ([20, 20, 20, 20, 20], [170, 170]),
];

#[test]
fn chain_with_slow_disks_soon_takes_writes_again_after_a_death() {
    for (row, (write_ticks, limits)) in SLOW_DISKS.into_iter().enumerate() {
        for (least_chain, limit) in [1, 2].into_iter().zip(limits) {
            let mut disks = slow_disks::SlowDisks::new(ORDERS[row % 2], least_chain);
            disks.set_write_ticks(write_ticks);
            disks.kill(row % 2);
            let outcome = disks.watch(400);
            let what = format!("writes take {write_ticks:?}, least length {least_chain}: {outcome:?}");
            println!("{what}");
            assert!(outcome.first_commit <= limit, "{what}");
            assert!(outcome.members == 2 && outcome.epochs <= 2, "the slow replica isn't taken back for good: {what}");
            assert!(outcome.longest_pause <= 100, "{what}");
        }
    }
}
