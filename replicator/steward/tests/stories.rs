//! Plays the stories in `tests/stories` on real stewards, in the model of a cluster that [`group`] describes.
//!
//! A story has comments, commands after `>`, and their indented effects with the time since the story's start.
//! `UPDATE_GOLDEN=1 cargo test -p replicator-steward --test stories` records the effects anew.
//!
//! | command | meaning |
//! |---|---|
//! | `majority 3`, `chain 3` | starts a story with the voters n1 to n3; n1 is the leader and the primary |
//! | `wait 5`, `wait 0.1` | lets this many seconds pass; nothing else does |
//! | `n2 is hung`, `n2 is not hung`, `n2 n3 are hung` | gives nodes one of the [`STATES`], or ends it |
//! | `cut n2 n3` | cuts the link between two nodes |
//! | `prefer n2` | makes n2 a preferred primary |
//! | `witness n3` | makes n3 a witness; `link` takes it out of the chain |
//! | `elect n2` | n2 wins an election of the Raft group |
//! | `link n1 n3` | the coordinator makes this the chain |
//! | `joint n1 n2` | the leader finds a joint configuration that leads to these voters |
//! | `join n4`, `join n4 without-vote` | starts a node, which asks to join each second; `n3b` is a new disk of n3 |
//! | `n1 remove n3`, `n1 promote n4`, `n1 transfer n2`, `n1 stop` | asks the steward of n1 |
//! | `n1 is-interrupted`, `n1 is-rejected` | the running operation of n1 fails, with `Waiting` or `Refused` |
//! | `show` | prints the primary and the members |

mod group;

use std::{env, fs, time::Duration};

use group::{Group, STATES, disk};
use replicator_steward::{Change, ChangeResult, Placement};

#[test]
fn stories_match_their_recorded_effects() {
    for file in fs::read_dir("tests/stories").unwrap() {
        let path = file.unwrap().path();
        let recorded = fs::read_to_string(&path).unwrap();
        println!("playing {}", path.display());
        let played = play(&recorded);
        if env::var_os("UPDATE_GOLDEN").is_some() {
            fs::write(&path, played).unwrap();
        } else {
            assert!(played == recorded, "{} differs; UPDATE_GOLDEN=1 records this:\n{played}", path.display());
        }
    }
}

/// Returns `story` with the effects that its commands have now.
fn play(story: &str) -> String {
    let (mut group, mut played) = (Group::default(), String::new());
    for line in story.lines().filter(|line| !line.starts_with("  ")) {
        played += &format!("{line}\n");
        if let Some(command) = line.strip_prefix("> ") {
            run(&mut group, &command.split(' ').collect::<Vec<_>>());
            played += &std::mem::take(&mut group.output);
        }
    }
    played
}

fn run(group: &mut Group, command: &[&str]) {
    match *command {
        [mode @ ("majority" | "chain"), size] => *group = Group::new(size.parse().expect("a size"), mode == "chain"),
        ["wait", seconds] => group.wait(Duration::from_secs_f64(seconds.parse().expect("seconds"))),
        [ref nodes @ .., "is" | "are", state] => set_state(group, nodes, state, true),
        [ref nodes @ .., "is" | "are", "not", state] => set_state(group, nodes, state, false),
        ["cut", a, b] => group.cuts.extend([(disk(a), disk(b)), (disk(b), disk(a))]),
        ["prefer", node] => group.members.get_mut(&disk(node)).expect("a member").placement = Placement::Preferred,
        ["witness", node] => group.members.get_mut(&disk(node)).expect("a member").witness = true,
        ["elect", node] => group.elect(disk(node)),
        ["link", ref nodes @ ..] => group.link(nodes.iter().copied().map(disk).collect()),
        ["joint", ref nodes @ ..] => group.joint = Some(nodes.iter().copied().map(disk).collect()),
        ["join", node] => group.join(disk(node), Placement::Ordinary),
        ["join", node, "without-vote"] => group.join(disk(node), Placement::NeverVotes),
        [at, "remove", node] => group.ask(disk(at), command[1..].join(" "), Change::Remove(disk(node))),
        [at, "promote", node] => group.ask(disk(at), command[1..].join(" "), Change::Promote(disk(node))),
        [at, "transfer", node] => group.ask(disk(at), command[1..].join(" "), Change::Transfer(disk(node))),
        [at, "stop"] => group.ask(disk(at), "stop".into(), Change::Stop),
        [at, "is-interrupted"] => group.fail(disk(at), ChangeResult::Waiting("it was interrupted".into())),
        [at, "is-rejected"] => group.fail(disk(at), ChangeResult::Refused("it was rejected".into())),
        ["show"] => group.show(),
        _ => panic!("unknown command {command:?}"),
    }
}

fn set_state(group: &mut Group, nodes: &[&str], state: &str, has_state: bool) {
    let state = *STATES.iter().find(|known| **known == state).expect("a known state");
    for node in nodes {
        match has_state {
            true => group.states.insert((disk(node), state)),
            false => group.states.remove(&(disk(node), state)),
        };
    }
}
