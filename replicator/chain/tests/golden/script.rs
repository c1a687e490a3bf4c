//! Reads and plays scripts. Lines that begin with `> ` are commands, and those with `# ` are comments. All other lines
//! are the results of the command above them. A result that begins with `[parallel]` or `[backups first]` occurs only
//! with this persist order.
//!
//! | command | effect |
//! |---|---|
//! | `cluster n1 n2 n3 + w1 [least 2]` | starts replicas, which form a chain, and after the + witnesses |
//! | `leader w1`, `leader none` | changes the group's leader, and tells all nodes |
//! | `leader w1 unknown to w2` | the same, but w2 isn't told |
//! | `propose n1 a b`, `read n1` | a client proposes entries, or reads |
//! | `request w1 primary n2`, `request w1 remove n2` | an operator requests a change of the chain |
//! | `request w1 leave n2` | n2 is about to stop |
//! | `tick 6` | six heartbeats at all nodes; carries out everything that follows |
//! | `tick undelivered` | one heartbeat, whose messages stay in flight |
//! | `deliver` | delivers and prints all messages |
//! | `deliver n1>n2`, `deliver n1>n2 drop` | delivers or loses the next message from n1 to n2, and prints it |
//! | `kill n1`, `kill n1 writes 1` | a crash that loses all writes in flight, or all but the first |
//! | `restart n1`, `wipe n1` | starts a node again; gives it an empty disk |
//! | `put-back n1 2` | replaces the disk's log by an old copy with two entries |
//! | `cut n1 n2`, `cut n1>n2`, `heal n1 n2` | breaks a connection; messages in flight are lost when it heals |
//! | `hold n1>n2`, `release n1>n2` | delays all messages |
//! | `entries n1>n2 hold`, `entries n1>n2 go` | delays messages with entries, as on a slow link |
//! | `reconnect n1 n2` | loses the messages in flight |
//! | `purge n1` | takes an image of all entries that n1 knows to be committed, and purges them |
//! | `fsync n2 hold`, `fsync n2 go` | delays the fsyncs of a disk |
//! | `image n2 hold`, `image n2 go` | delays the image that a node fetches |
//! | `group hold`, `group go` | delays the commits of the group |
//! | `record n2 hold`, `record n2 go` | delays the group's commands at one node |
//! | `latency n2 250` | from now on, n2's disk takes 250 ms for a write, and not 1 ms |
//! | `distance n1 n2 800`, `distance n1 * 800` | from now on, a round trip takes 800 ms; `*` is every node |
//! | `thin n1>n2 80`, `traffic` | each entry occupies the link for 80 ticks; prints how many such links have carried |
//! | `load n1 200` | 200 ticks, with a proposal at each; prints no accepted or committed entries |
//! | `state`, `phase w1` | prints the state of all nodes, or of a coordinator |
//!
//! After each command, everything that needs no message is carried out: fsyncs, and the group's commands.

use std::{collections::BTreeSet, time::Duration};

use bytes::Bytes;
use replicator_chain::{ChainTiming, ChangeRequest, MemberId, PersistOrder};

use crate::{show, transitions::Transitions, world::World};

/// The commands and comments of a file.
pub(crate) fn commands(text: &str) -> Vec<String> {
    text.lines().filter(|line| line.starts_with("> ") || line.starts_with('#')).map(str::to_owned).collect()
}

/// Plays `commands`. Returns them with their results, and the transitions that occurred.
///
/// # Panics
/// If a command is unknown, or an invariant doesn't hold.
pub(crate) fn play(commands: &[String], order: PersistOrder) -> (String, Transitions) {
    let mut remarks = String::new();
    let mut world: Option<World> = None;
    for line in commands {
        match (line.strip_prefix("> "), &mut world) {
            (Some(command), Some(world)) => {
                world.lines.as_mut().expect("asked for").push(line.clone());
                perform(world, &command.split_whitespace().collect::<Vec<_>>());
            }
            (Some(command), none) => {
                let line = format!("{remarks}{line}");
                *none = Some(begin(&command.split_whitespace().collect::<Vec<_>>(), order, line));
            }
            (None, Some(world)) => world.lines.as_mut().expect("asked for").push(line.clone()),
            (None, None) => remarks += &format!("{line}\n"),
        }
    }
    let mut world = world.expect("a script has commands");
    let transitions = world.transitions.take().unwrap_or_default();
    (world.lines.take().unwrap_or_default().join("\n") + "\n", transitions)
}

fn begin(words: &[&str], order: PersistOrder, line: String) -> World {
    let (names, least) = match words {
        ["cluster", names @ .., "least", least] => (names, least.parse().expect("a number of members")),
        ["cluster", names @ ..] => (names, 1),
        _ => panic!("a script begins with `cluster`, not with {words:?}"),
    };
    let replicas = names.iter().position(|name| *name == "+").unwrap_or(names.len());
    let all: Vec<&str> = names.iter().filter(|name| **name != "+").copied().collect();
    let mut world = World::new(
        &all,
        all.len() - replicas,
        order,
        ChainTiming { cold_ticks: 30, join_lag_max: 4, ..ChainTiming::default() },
    );
    world.lines = Some(vec![line]);
    world.transitions = Some(Transitions::default());
    for node in 0..all.len() {
        world.start(node);
    }
    world.found(&(0..replicas).collect::<Vec<_>>(), least);
    world.settle();
    world
}

fn find(world: &World, name: &str) -> usize {
    world.nodes.iter().position(|node| node.name == name).unwrap_or_else(|| panic!("no node is called {name}"))
}

fn pair(world: &World, text: &str) -> (usize, usize) {
    let (from, to) = text.split_once('>').unwrap_or_else(|| panic!("{text} isn't a pair of nodes like n1>n2"));
    (find(world, from), find(world, to))
}

fn perform(world: &mut World, words: &[&str]) {
    let node = |world: &World| find(world, words[1]);
    match words {
        ["leader", name, unknown @ ..] => {
            world.lead((*name != "none").then(|| find(world, name)));
            for node in 0..world.nodes.len() {
                if unknown.last() != Some(&world.nodes[node].name.as_str()) {
                    world.deliver_leader(node);
                }
            }
        }
        ["propose", _, payloads @ ..] => {
            let payloads = payloads.iter().map(|text| Bytes::from((*text).to_owned())).collect();
            world.propose(node(world), payloads);
        }
        ["read", _] => world.read(node(world)),
        ["request", _, what, whom] => {
            let request = change_request(what, world.nodes[find(world, whom)].member_id());
            world.request_change(node(world), request);
        }
        ["tick", "undelivered"] => (0..world.nodes.len()).for_each(|node| world.tick(node)),
        ["tick", count] => (0..number(count)).for_each(|_| tick(world)),
        ["load", _, count] => load(world, node(world), number(count)),
        ["distance", a, b, ms] => set_distance(world, [a, b], Duration::from_millis(number(ms))),
        ["thin", text, ticks] => world.routes.set_entry_ticks(pair(world, text), number(ticks)),
        ["traffic"] => world.print_line(|world| format!("entries on thin links: {}", world.routes.entries_sent)),
        ["deliver"] => {
            world.prints_messages = true;
            world.settle();
            world.prints_messages = false;
        }
        ["deliver", text, rest @ ..] => deliver(world, text, rest == ["drop"]),
        ["kill", _] => world.kill(node(world), 0),
        ["kill", _, "writes", kept] => world.kill(node(world), kept.parse().expect("a number of writes")),
        ["purge", _] => world.purge(node(world)),
        ["restart", _] => world.start(node(world)),
        ["wipe", _] => world.wipe(node(world)),
        ["put-back", _, entries] => {
            world.checks.allows_damage = true;
            let node = node(world);
            let disk = &mut world.nodes[node].disk;
            disk.durable.truncate(entries.parse().expect("a number of entries"));
            disk.crash(0);
        }
        ["cut", a, b] => {
            let (a, b) = (find(world, a), find(world, b));
            world.network.cut((a, b));
            world.network.cut((b, a));
        }
        ["cut", text] => world.network.cut(pair(world, text)),
        ["hold", text] => world.network.cut(pair(world, text)),
        ["release", text] => world.network.release(pair(world, text)),
        ["entries", text, how] => {
            let pair = pair(world, text);
            world.network.hold_entries(pair, *how == "hold");
        }
        ["heal" | "reconnect", a, b] => {
            let (a, b) = (find(world, a), find(world, b));
            world.network.heal(a, b);
            world.reconnect(a, b, |_| 0);
        }
        ["fsync", _, how] => {
            let node = node(world);
            world.nodes[node].disk.held = *how == "hold";
        }
        ["image", _, how] => {
            let node = node(world);
            world.nodes[node].disk.image_held = *how == "hold";
        }
        ["latency", _, ms] => {
            let latency = Duration::from_millis(ms.parse().expect("a number of milliseconds"));
            world.slow.insert(node(world), latency);
        }
        ["group", how] => world.group_held = *how == "hold",
        ["record", _, how] => {
            let node = node(world);
            world.nodes[node].record_held = *how == "hold";
        }
        ["state"] => {
            for node in 0..world.nodes.len() {
                world.print_line(|world| show::node(world, node));
            }
        }
        ["phase", _] => {
            let node = node(world);
            world.print_line(|world| phase(world, node));
        }
        _ => panic!("no command: {words:?}"),
    }
    world.settle_nodes();
}

fn number(text: &str) -> u64 {
    text.parse().unwrap_or_else(|_| panic!("{text} isn't a number"))
}

fn change_request(what: &str, member: MemberId) -> ChangeRequest {
    match what {
        "primary" => ChangeRequest::Primary(member.disk),
        "leave" => ChangeRequest::Leave(member),
        _ => ChangeRequest::Remove(member.disk),
    }
}

fn tick(world: &mut World) {
    world.advance_routes();
    (0..world.nodes.len()).for_each(|node| world.tick(node));
    world.settle();
}

fn load(world: &mut World, node: usize, ticks: u64) {
    let mut lines = world.lines.replace(Vec::new()).expect("asked for");
    for count in 0..ticks {
        world.propose(node, vec![count.to_string().into()]);
        tick(world);
    }
    let is_routine = |line: &String| [": accepts", ": commits", ": refuses"].iter().any(|word| line.contains(word));
    lines.extend(world.lines.take().into_iter().flatten().filter(|line| !is_routine(line)));
    world.lines = Some(lines);
}

fn set_distance(world: &mut World, ends: [&str; 2], round_trip: Duration) {
    let [from, to] =
        ends.map(|name| if name == "*" { (0..world.nodes.len()).collect() } else { vec![find(world, name)] });
    let delay = world.timing.ticks(round_trip / 2);
    let pairs: BTreeSet<_> = from.iter().flat_map(|a| to.iter().flat_map(move |b| [(*a, *b), (*b, *a)])).collect();
    pairs.into_iter().filter(|(a, b)| a != b).for_each(|pair| world.routes.set_delay(pair, delay));
}

fn deliver(world: &mut World, text: &str, lost: bool) {
    let pair = pair(world, text);
    let envelope = world.network.take_first(pair).unwrap_or_else(|| panic!("nothing is on its way {text}"));
    if lost {
        return world.print_line(|world| format!("lost: {}", show::message(world, &envelope.1)));
    }
    world.prints_messages = true;
    world.deliver_message(pair.1, envelope);
    world.prints_messages = false;
}

fn phase(world: &World, node: usize) -> String {
    let n = &world.nodes[node];
    let Some(coordinator) = &n.coordinator else { return format!("{}: down", n.name) };
    let progress = coordinator.status();
    let mut line = format!("{}: {:?} for {} ticks", n.name, progress.phase, progress.ticks);
    let waiting: Vec<String> = progress.waiting_for.iter().map(|disk| show::disk(world, *disk)).collect();
    if let Some(reason) = &progress.reason {
        line += &format!(", as {}", show::names(world, reason));
    }
    if !waiting.is_empty() {
        line += &format!(", waits for {}", waiting.join(", "));
    }
    if let Some(trouble) = &progress.trouble {
        line += &format!(": {}", show::names(world, trouble));
    }
    for advice in coordinator.advice() {
        line += &format!("\n  advice: {}", show::names(world, &advice));
    }
    line
}
