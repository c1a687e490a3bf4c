//! Formats states, messages and effects as short lines.

use replicator_chain::{
    ChainRole, ChangeRequest, ConfigurationCommand, ConfigurationRecord, CoordinatorEffect, LogEntry, Message, Promise,
    ReplicaEffect,
};
use replicator_types::{DiskId, Position};

use crate::{disk::length, world::World};

/// Names a disk after its node. A disk that its node has lost is called the node's old disk.
pub(crate) fn disk(world: &World, disk: DiskId) -> String {
    match world.owners.get(&disk) {
        Some(&node) if world.nodes[node].disk.id == disk => world.nodes[node].name.clone(),
        Some(&node) => format!("{}'s old disk", world.nodes[node].name),
        None => disk.to_string(),
    }
}

pub(crate) fn at(position: Option<Position>) -> String {
    position.map_or("-".into(), |position| position.to_string())
}

/// Formats a log as the number of entries of each epoch, such as `3 of e1 + 2 of e4`.
pub(crate) fn log(entries: &[LogEntry]) -> String {
    let mut runs: Vec<(u64, usize)> = Vec::new();
    for entry in entries {
        match runs.last_mut() {
            Some((epoch, count)) if *epoch == entry.position.epoch.0 => *count += 1,
            _ => runs.push((entry.position.epoch.0, 1)),
        }
    }
    let runs: Vec<String> = runs.iter().map(|(epoch, count)| format!("{count} of e{epoch}")).collect();
    if runs.is_empty() { "empty".into() } else { runs.join(" + ") }
}

/// Formats the chain, such as `n1(primary) → n2 → n3(tail)  epoch 4  start 5@3`.
pub(crate) fn chain(world: &World, record: &ConfigurationRecord) -> String {
    let Some(configuration) = &record.configuration else { return "no chain".into() };
    let last = configuration.chain.len() - 1;
    let members = configuration.chain.iter().enumerate().map(|(i, member)| {
        let role = match i {
            0 => "(primary)",
            i if i == last => "(tail)",
            _ => "",
        };
        format!("{}{role}", disk(world, member.disk))
    });
    let members: Vec<String> = members.collect();
    format!("{}  epoch {}  start {}", members.join(" → "), configuration.epoch, at(configuration.start))
}

pub(crate) fn command(world: &World, command: &ConfigurationCommand) -> String {
    match command {
        ConfigurationCommand::Found { .. } => "found".into(),
        ConfigurationCommand::Attempt { epoch, by } => {
            format!("attempt to leave epoch {epoch}, by {}", disk(world, by.0))
        }
        ConfigurationCommand::Configure { epoch, attempt, chain, start } => {
            let chain: Vec<String> = chain.iter().map(|member| disk(world, member.disk)).collect();
            format!("configure {} after epoch {epoch} by attempt {attempt}, start {}", chain.join(" → "), at(*start))
        }
        ConfigurationCommand::SetLeastChain(least) => format!("least length {least}"),
    }
}

fn promise(promise: Promise) -> String {
    format!("({}, {})", promise.epoch, promise.attempt)
}

fn entries(entries: &[LogEntry]) -> String {
    let texts = entries.iter().map(|entry| format!("{} {}", entry.position, String::from_utf8_lossy(&entry.payload)));
    format!("[{}]", texts.collect::<Vec<_>>().join(", "))
}

pub(crate) fn message(world: &World, message: &Message) -> String {
    match message {
        Message::Append { epoch, previous, entries: some, commit, barrier } => {
            let some = if some.is_empty() { "nothing".into() } else { entries(some) };
            format!("append e{epoch} {some} after {}, commit {}, barrier {barrier}", at(*previous), at(*commit))
        }
        Message::Acknowledged { epoch, received, durable, barrier, gap } => {
            let gap = if *gap { ", gap" } else { "" };
            format!(
                "acknowledged e{epoch} received {}, durable {}, barrier {barrier}{gap}",
                at(*received),
                at(*durable)
            )
        }
        Message::Seal { configuration, attempt } => format!("seal ({}, {attempt})", configuration.epoch),
        Message::Sealed { promise: p, last, .. } => format!("sealed {}, ends at {}", promise(*p), at(*last)),
        Message::Equalise { promise: p, target, source } => {
            format!("equalise {} to {} from {}", promise(*p), at(*target), disk(world, *source))
        }
        Message::Equal { promise: p, last, .. } => format!("equal {} at {}", promise(*p), at(*last)),
        Message::Fetch { epoch, attempt, last, .. } => {
            let what = attempt.map_or("committed".into(), |attempt| format!("for attempt {attempt}"));
            format!("fetch e{epoch} {what} after {}", at(*last))
        }
        Message::Fetched { epoch, previous, entries: some, commit, .. } => {
            format!("fetched e{epoch} {} after {}, commit {}", entries(some), at(*previous), at(*commit))
        }
        Message::Purged { epoch, through, .. } => format!("purged e{epoch} through {through}"),
        Message::Beat { epoch, last, commit, .. } => {
            format!("beat e{epoch} ends at {}, commit {}", at(*last), at(*commit))
        }
        Message::Configured { configuration } => format!("configured e{}", configuration.epoch),
    }
}

/// Whether scripts print the message. They leave out beats.
pub(crate) fn is_news(message: &Message) -> bool {
    !matches!(message, Message::Beat { .. })
}

pub(crate) fn effect(effect: &ReplicaEffect) -> Option<String> {
    Some(match effect {
        ReplicaEffect::AppendLog(_) | ReplicaEffect::Send { .. } => return None,
        ReplicaEffect::TruncateLog(position) => format!("truncates to {}", at(*position)),
        ReplicaEffect::StorePromise(p) => format!("promises {}", promise(*p)),
        ReplicaEffect::GetImage { at_least, .. } => format!("wants an image of {at_least}"),
        ReplicaEffect::EnterImage(position) => format!("goes on from an image of {position}"),
        ReplicaEffect::Committed(position) => format!("commits {position}"),
        ReplicaEffect::Accepted(last) => format!("accepts up to {last}"),
        ReplicaEffect::Refused(reason) => format!("refuses: {reason:?}"),
        ReplicaEffect::ReadConfirmed { number, index } => format!("read {number} at {index}"),
        ReplicaEffect::ReadRefused { number } => format!("refuses read {number}"),
        ReplicaEffect::Entered(configuration) => format!("enters epoch {}", configuration.epoch),
        ReplicaEffect::Left(configuration) => format!("learns in epoch {}", configuration.epoch),
        ReplicaEffect::Damaged(_) => "stops: its disk is damaged".into(),
    })
}

fn request(world: &World, request: ChangeRequest) -> String {
    match request {
        ChangeRequest::Primary(id) => format!("primary {}", disk(world, id)),
        ChangeRequest::Remove(id) => format!("remove {}", disk(world, id)),
        ChangeRequest::Leave(member) => format!("{} leaves", disk(world, member.disk)),
    }
}

pub(crate) fn coordinator_effect(world: &World, effect: &CoordinatorEffect) -> Option<String> {
    Some(match effect {
        CoordinatorEffect::Propose(_) | CoordinatorEffect::Send { .. } => return None,
        CoordinatorEffect::ChangeDone(done) => format!("request done: {}", request(world, *done)),
        CoordinatorEffect::ChangeRefused(refused, why) => {
            format!("request refused: {}: {}", request(world, *refused), names(world, why))
        }
        CoordinatorEffect::Regressed { disk: id, last, start } => {
            format!("{} has regressed: it ends at {}, and confirmed {}", disk(world, *id), at(*last), at(*start))
        }
    })
}

/// Replaces the ids of disks in a sentence by the names of their nodes.
pub(crate) fn names(world: &World, sentence: &str) -> String {
    world.owners.keys().fold(sentence.to_owned(), |text, id| text.replace(&id.to_string(), &disk(world, *id)))
}

/// Formats the state of a node, for the command `state`.
pub(crate) fn node(world: &World, node: usize) -> String {
    let n = &world.nodes[node];
    let Some(replica) = &n.replica else {
        let (log, end) = (log(&n.disk.durable), if n.is_up() { "a witness" } else { "down" });
        return if n.witness { format!("{}: {end}", n.name) } else { format!("{}: {end}, log {log}", n.name) };
    };
    let status = replica.status();
    let role = match status.role {
        ChainRole::Idle => "idle",
        ChainRole::Primary => "primary",
        ChainRole::Middle => "middle",
        ChainRole::Tail => "tail",
        ChainRole::Sealed => "sealed",
        ChainRole::Learner => "learner",
    };
    let mut line = format!("{}: {role} in epoch {}, log {}", n.name, status.epoch, log(&n.disk.log.0));
    if n.disk.durable.len() != n.disk.log.0.len() {
        line += &format!(" ({} durable)", n.disk.durable.len());
    }
    if status.held > 0 {
        line += &format!(", holds {}", status.held);
    }
    line + &format!(", {} committed", length(status.commit))
}
