//! Tests of the coordinator alone, with members that answer at once. The golden scripts test whole nodes.

mod answers;
mod joining;
mod leaving;
mod slow;
mod trouble;

use std::collections::BTreeMap;

use replicator_types::{Incarnation, Position};

use super::*;
use crate::{LinkStatus, MemberId, Promise};

const LEAST_CHAIN: u32 = 1;

struct SimulatedReplica {
    member: MemberId,
    last: Option<Position>,
    commit: Option<Position>,
    epoch: u64,
    promise: Promise,
    link: Option<LinkStatus>,
    is_alive: bool,
    answers: bool,
}

struct Harness {
    coordinator: Coordinator,
    record: ConfigurationRecord,
    replicas: BTreeMap<u64, SimulatedReplica>,
    effects: Vec<CoordinatorEffect>,
    done: Vec<CoordinatorEffect>,
    grants: bool,
    /// A disk from which no replica can fetch.
    isolated: Option<DiskId>,
}

fn member_id(disk: u64, incarnation: u64) -> MemberId {
    MemberId { disk: DiskId(disk), incarnation: Incarnation(incarnation) }
}

impl Harness {
    /// Creates a chain of `members`, each with entries 0 to 4 of epoch 1, and the coordinator of a witness that leads
    /// the configuration group.
    fn new(members: &[u64]) -> Self {
        let mut record = ConfigurationRecord::default();
        let chain = members.iter().map(|disk| member_id(*disk, 1)).collect();
        record.apply(ConfigurationCommand::Found { epoch: Epoch(1), chain, start: None, least_chain: LEAST_CHAIN });
        let mut harness = Self {
            coordinator: Coordinator::new(DiskId(9), 0, ChainTiming::default()),
            record,
            replicas: BTreeMap::new(),
            effects: Vec::new(),
            done: Vec::new(),
            grants: true,
            isolated: None,
        };
        for disk in members {
            harness.add(*disk);
        }
        harness.step(CoordinatorEvent::Recorded(harness.record.clone()));
        harness.step(CoordinatorEvent::Leading(true));
        harness.ticks(1);
        harness
    }

    fn add(&mut self, disk: u64) {
        let last = Some(Position::new(1, 4));
        let replica = SimulatedReplica {
            member: member_id(disk, 1),
            last,
            commit: last,
            epoch: self.record.configuration.as_ref().map_or(0, |c| c.epoch.0),
            promise: Promise::default(),
            link: None,
            is_alive: true,
            answers: true,
        };
        self.replicas.insert(disk, replica);
        self.step(CoordinatorEvent::Voters(self.replicas.keys().copied().map(DiskId).collect()));
    }

    fn replica(&mut self, disk: u64) -> &mut SimulatedReplica {
        self.replicas.get_mut(&disk).unwrap()
    }

    fn step(&mut self, event: CoordinatorEvent) {
        self.effects.extend(self.coordinator.step(event));
        while !self.effects.is_empty() {
            let effect = self.effects.remove(0);
            match effect {
                CoordinatorEffect::Propose(command) if self.grants => {
                    self.record.apply(command);
                    self.effects.extend(self.coordinator.step(CoordinatorEvent::Recorded(self.record.clone())));
                }
                CoordinatorEffect::Propose(command) => {
                    self.effects.extend(self.coordinator.step(CoordinatorEvent::ProposalRefused(command)));
                }
                CoordinatorEffect::Send { to, message } => self.answer(to, message),
                other => self.done.push(other),
            }
        }
    }

    fn answer(&mut self, to: DiskId, message: Message) {
        let Some(replica) = self.replicas.get_mut(&to.0).filter(|replica| replica.is_alive) else { return };
        let member = replica.member;
        let answer = match message {
            Message::Configured { configuration } => {
                replica.epoch = configuration.epoch.0;
                replica.link = None;
                return;
            }
            Message::Seal { configuration, attempt } => {
                if replica.answers {
                    replica.promise = replica.promise.max(Promise { epoch: configuration.epoch, attempt });
                }
                Message::Sealed { promise: replica.promise, member, last: replica.last }
            }
            Message::Equalise { target, source, .. } if replica.last < target && self.isolated == Some(source) => {
                return;
            }
            Message::Equalise { promise, target, .. } => {
                replica.last = target;
                Message::Equal { promise, member, last: target }
            }
            other => panic!("a coordinator sent {other:?}"),
        };
        if replica.answers {
            self.effects.extend(self.coordinator.step(CoordinatorEvent::Received { from: to, message: answer }));
        }
    }

    fn beat(&mut self, disk: u64) {
        let SimulatedReplica { member, last, commit, epoch, promise, link, .. } = self.replicas[&disk];
        let message = Message::Beat { member, epoch: Epoch(epoch), promise, last, commit, link };
        self.step(CoordinatorEvent::Received { from: member.disk, message });
    }

    fn ticks(&mut self, ticks: u64) {
        for _ in 0..ticks {
            let beating: Vec<u64> =
                self.replicas.iter().filter(|(_, replica)| replica.is_alive).map(|(disk, _)| *disk).collect();
            beating.into_iter().for_each(|disk| self.beat(disk));
            self.step(CoordinatorEvent::Tick);
        }
    }

    /// Lets time pass until `epoch` is recorded. Returns the number of ticks.
    fn ticks_to(&mut self, epoch: u64, ticks_max: u64) -> u64 {
        for ticks in 0..=ticks_max {
            if self.epoch() >= epoch {
                return ticks;
            }
            self.ticks(1);
        }
        panic!("epoch {epoch} not within {ticks_max} ticks: {:?}", self.coordinator.status());
    }

    fn epoch(&self) -> u64 {
        self.record.configuration.as_ref().unwrap().epoch.0
    }

    fn chain(&self) -> Vec<String> {
        let chain = &self.record.configuration.as_ref().unwrap().chain;
        chain.iter().map(|member| format!("{}.{}", member.disk.0, member.incarnation.0)).collect()
    }

    fn restart(&mut self, disk: u64) {
        let replica = self.replica(disk);
        replica.member.incarnation.0 += 1;
        replica.promise = Promise { epoch: Epoch(replica.epoch), attempt: replica.promise.attempt };
        replica.is_alive = true;
    }

    fn break_link(&mut self, from: u64, to: u64) {
        let index = replicator_types::LogIndex(4);
        let link = LinkStatus { to: DiskId(to), sent: index, received: index, durable: index, silent_ticks: 6 };
        self.replica(from).link = Some(link);
    }
}
