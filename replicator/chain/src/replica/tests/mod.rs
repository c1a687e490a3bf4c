//! Tests each transition of a single replica, with a log in memory.

mod appending;
mod fetching;
mod guards;
mod leaving;

use bytes::Bytes;
use replicator_types::{DiskId, Epoch, Incarnation, LogIndex, Position};

use super::{LogView, PersistOrder, Replica, ReplicaEffect, ReplicaEvent};
use crate::{ChainTiming, Configuration, LogEntry, MemberId, Message, Promise};

#[derive(Debug, Clone, Default)]
struct MemoryLog {
    entries: Vec<LogEntry>,
    /// The last purged entry. Purged entries stay in `entries`, but can't be found.
    purged: Option<Position>,
}

impl From<Vec<LogEntry>> for MemoryLog {
    fn from(entries: Vec<LogEntry>) -> Self {
        Self { entries, purged: None }
    }
}

impl LogView for MemoryLog {
    fn purged(&self) -> Option<Position> {
        self.purged
    }

    fn last(&self) -> Option<Position> {
        self.entries.last().map(|entry| entry.position)
    }

    fn position(&self, index: LogIndex) -> Option<Position> {
        self.entries
            .get(usize::try_from(index.0).ok()?)
            .map(|entry| entry.position)
            .filter(|at| Some(*at) >= self.purged)
    }

    fn read(&self, from: LogIndex, to: LogIndex, bytes_max: usize) -> Vec<LogEntry> {
        let mut bytes = 0;
        let wanted = self.entries.iter().skip(from.0 as usize).take((to.0 - from.0) as usize);
        let fits = |entry: &&LogEntry| {
            let fits = bytes == 0 || bytes < bytes_max;
            bytes += entry.payload.len().max(1);
            fits
        };
        wanted.take_while(fits).cloned().collect()
    }
}

impl MemoryLog {
    fn append(&mut self, entries: &[LogEntry]) {
        for entry in entries {
            assert_eq!(entry.position.index.0, self.entries.len() as u64, "a hole in the log");
            self.entries.push(entry.clone());
        }
    }

    /// Continues from an image. Entries that only the image has get empty payloads, as nobody reads them.
    fn enter(&mut self, image: Position) {
        if self.position(image.index) != Some(image) {
            let unseen =
                |index| LogEntry { position: Position { index: LogIndex(index), ..image }, payload: Bytes::new() };
            self.entries = (0..=image.index.0).map(unseen).collect();
        }
        self.purged = Some(image);
    }

    fn truncate(&mut self, last: Option<Position>) {
        let length = last.map_or(0, |last| last.index.0 as usize + 1);
        assert!(length <= self.entries.len(), "a truncation beyond the end");
        self.entries.truncate(length);
        assert_eq!(self.last(), last, "a truncation to what the log doesn't have");
    }
}

fn at(epoch: u64, index: u64) -> Option<Position> {
    Some(Position::new(epoch, index))
}

fn member_id(disk: u64) -> MemberId {
    MemberId { disk: DiskId(disk), incarnation: Incarnation(1) }
}

/// Entries at these (epoch, index). The payload of each states its position.
fn entries(positions: &[(u64, u64)]) -> Vec<LogEntry> {
    let entry = |&(epoch, index): &(u64, u64)| LogEntry {
        position: Position::new(epoch, index),
        payload: Bytes::from(format!("{index}@{epoch}")),
    };
    positions.iter().map(entry).collect()
}

fn configuration(epoch: u64, chain: &[MemberId], start: Option<Position>) -> Configuration {
    Configuration { epoch: Epoch(epoch), chain: chain.to_vec(), start }
}

fn founders() -> Configuration {
    configuration(1, &[member_id(1), member_id(2), member_id(3)], None)
}

fn seal(attempt: u64) -> Message {
    Message::Seal { configuration: founders(), attempt }
}

fn promise(epoch: u64, attempt: u64) -> Promise {
    Promise { epoch: Epoch(epoch), attempt }
}

fn append(epoch: u64, previous: Option<Position>, positions: &[(u64, u64)], commit: Option<Position>) -> Message {
    Message::Append { epoch: Epoch(epoch), previous, entries: entries(positions), commit, barrier: 0 }
}

fn acknowledged(epoch: u64, received: Option<Position>, durable: Option<Position>) -> Message {
    Message::Acknowledged { epoch: Epoch(epoch), received, durable, barrier: 0, gap: false }
}

fn send(to: u64, message: Message) -> ReplicaEffect {
    ReplicaEffect::Send { to: DiskId(to), message }
}

/// A replica with its log.
struct Harness {
    replica: Replica,
    log: MemoryLog,
}

impl Harness {
    fn new(member: MemberId, order: PersistOrder, timing: ChainTiming, log: Vec<LogEntry>) -> Self {
        let log = MemoryLog::from(log);
        Self { replica: Replica::new(member, Promise::default(), order, timing, log.last()), log }
    }

    /// The replica of `disk` in epoch 1, whose members are the disks 1 to 3, with empty logs. Its first messages are
    /// dropped.
    fn member(disk: u64, order: PersistOrder, timing: ChainTiming) -> Self {
        let mut harness = Self::new(member_id(disk), order, timing, Vec::new());
        harness.configure(configuration(1, &[member_id(1), member_id(2), member_id(3)], None));
        harness
    }

    fn configure(&mut self, configuration: Configuration) -> Vec<ReplicaEffect> {
        self.step(ReplicaEvent::Configured { configuration, least_chain: 1 })
    }

    fn step(&mut self, event: ReplicaEvent) -> Vec<ReplicaEffect> {
        let effects = self.replica.step(event, &self.log);
        for effect in &effects {
            match effect {
                ReplicaEffect::AppendLog(entries) => self.log.append(entries),
                ReplicaEffect::TruncateLog(last) => self.log.truncate(*last),
                ReplicaEffect::EnterImage(position) => self.log.enter(*position),
                _ => {}
            }
        }
        effects
    }

    fn receive(&mut self, from: u64, message: Message) -> Vec<ReplicaEffect> {
        self.step(ReplicaEvent::Received { from: DiskId(from), message })
    }

    fn propose(&mut self, payloads: &[&'static str]) -> Vec<ReplicaEffect> {
        let entries = payloads.iter().map(|payload| Bytes::from_static(payload.as_bytes())).collect();
        self.step(ReplicaEvent::Proposed(entries))
    }

    fn durable(&mut self, position: Option<Position>) -> Vec<ReplicaEffect> {
        self.step(ReplicaEvent::LogDurable(position))
    }
}
