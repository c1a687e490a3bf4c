//! Simulates whole nodes, connected by a network and a configuration group. Each node has a replica and a coordinator;
//! a witness has only a coordinator.
//!
//! The group is a list of commands, which determine its record. Each node has applied some of them, from the first one
//! on. Every effect of a node is checked at once (`checks.rs`).

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use bytes::Bytes;
use replicator_chain::{
    ChainTiming, ChangeRequest, ConfigurationCommand, ConfigurationRecord, Coordinator, CoordinatorEffect,
    CoordinatorEvent, LogEntry, MemberId, Message, PersistOrder, Replica, ReplicaEffect, ReplicaEvent,
};
use replicator_types::{DiskId, Incarnation, Position};

use crate::{
    checks::Checks,
    disk::{Disk, Write, end_of},
    network::{Envelope, Network},
    routes::Routes,
    show,
    transitions::Transitions,
};

pub(crate) struct Node {
    pub(crate) name: String,
    pub(crate) disk: Disk,
    /// The node's replica. None for a witness, and while the node is down.
    pub(crate) replica: Option<Replica>,
    /// None while the node is down.
    pub(crate) coordinator: Option<Coordinator>,
    pub(crate) witness: bool,
    /// How many of the configuration group's commands this node has applied.
    pub(crate) applied: usize,
    /// Whether a script delays the configuration group's commands at this node.
    pub(crate) record_held: bool,
    /// Whether this node believes that it leads the configuration group.
    pub(crate) leads: bool,
    /// The last position that the node knows to be committed. None after its start, unless it has an image.
    pub(crate) commit: Option<Position>,
}

impl Node {
    pub(crate) fn is_up(&self) -> bool {
        self.coordinator.is_some()
    }

    pub(crate) fn member_id(&self) -> MemberId {
        MemberId { disk: self.disk.id, incarnation: self.disk.incarnation }
    }
}

pub(crate) struct World {
    pub(crate) nodes: Vec<Node>,
    pub(crate) network: Network,
    pub(crate) routes: Routes,
    /// The configuration record after each command of the group, beginning with the empty record.
    pub(crate) records: Vec<ConfigurationRecord>,
    /// Proposed commands that aren't committed yet, each with its proposer.
    pub(crate) proposals: VecDeque<(usize, ConfigurationCommand)>,
    pub(crate) group_held: bool,
    pub(crate) leader: Option<usize>,
    pub(crate) order: PersistOrder,
    pub(crate) timing: ChainTiming,
    pub(crate) checks: Checks,
    /// The write latencies of the nodes whose disks don't take 1 ms.
    pub(crate) slow: BTreeMap<usize, Duration>,
    /// Whether a starting node replays all commands of the configuration group one by one. Otherwise it begins with the
    /// record that it had last applied.
    pub(crate) replays: bool,
    /// The lines that a script prints. None if nobody reads them.
    pub(crate) lines: Option<Vec<String>>,
    /// Whether messages are printed too.
    pub(crate) prints_messages: bool,
    pub(crate) transitions: Option<Transitions>,
    disks: u64,
    pub(crate) reads: u64,
    /// The node that each disk belongs to, or belonged to.
    pub(crate) owners: BTreeMap<DiskId, usize>,
}

impl World {
    /// Creates nodes that are down. The last `witnesses` of them have no log.
    pub(crate) fn new(names: &[&str], witnesses: usize, order: PersistOrder, timing: ChainTiming) -> Self {
        let mut world = Self {
            nodes: Vec::new(),
            network: Network::default(),
            routes: Routes::default(),
            records: vec![ConfigurationRecord::default()],
            proposals: VecDeque::new(),
            group_held: false,
            leader: None,
            order,
            timing,
            checks: Checks::default(),
            slow: BTreeMap::new(),
            replays: false,
            lines: None,
            prints_messages: false,
            transitions: None,
            disks: 0,
            reads: 0,
            owners: BTreeMap::new(),
        };
        for (i, name) in names.iter().enumerate() {
            let witness = i + witnesses >= names.len();
            world.nodes.push(Node {
                name: (*name).into(),
                disk: Disk::default(),
                replica: None,
                coordinator: None,
                witness,
                applied: 0,
                record_held: false,
                leads: false,
                commit: None,
            });
            world.blank(i);
        }
        world
    }

    pub(crate) fn print_line(&mut self, line: impl FnOnce(&Self) -> String) {
        let Some(mut lines) = self.lines.take() else { return };
        lines.push(format!("  {}", line(self)));
        self.lines = Some(lines);
    }

    /// Gives the node an empty disk.
    fn blank(&mut self, node: usize) {
        self.disks += 1;
        let id = DiskId(self.disks);
        self.owners.insert(id, node);
        self.nodes[node].disk = Disk { id, ..Disk::default() };
        self.nodes[node].applied = 0;
    }

    pub(crate) fn start(&mut self, node: usize) {
        assert!(!self.nodes[node].is_up(), "{} is up", self.nodes[node].name);
        let (order, timing, n) = (self.order, self.timing, &mut self.nodes[node]);
        n.disk.incarnation = Incarnation(n.disk.incarnation.0 + 1);
        let member = n.member_id();
        n.coordinator = Some(Coordinator::new(member.disk, member.incarnation.0 << 32, timing));
        n.commit = None;
        if self.replays {
            n.applied = 0;
        }
        if !n.witness {
            let image = end_of(&n.disk.image);
            let replica = Replica::new(member, n.disk.promise, order, timing, end_of(&n.disk.durable));
            n.replica = Some(replica.with_image(image));
            n.commit = image;
        }
        for other in 0..self.nodes.len() {
            if other != node {
                self.reconnect(node, other, |_| 0);
            }
        }
        self.deliver_voters();
        self.deliver_record(node);
        self.deliver_leader(node);
    }

    pub(crate) fn kill(&mut self, node: usize, kept_writes: usize) {
        let n = &mut self.nodes[node];
        n.disk.crash(kept_writes);
        n.replica = None;
        n.coordinator = None;
        n.leads = false;
        self.network.forget_to(node);
        if self.leader == Some(node) {
            self.leader = None;
        }
    }

    /// Replaces the node's disk by an empty one, which also takes the old one's place among the voters.
    pub(crate) fn wipe(&mut self, node: usize) {
        assert!(!self.nodes[node].is_up(), "{} is up", self.nodes[node].name);
        self.checks.record_wipe(self.nodes[node].disk.id);
        self.blank(node);
        self.deliver_voters();
    }

    pub(crate) fn reconnect(&mut self, a: usize, b: usize, keeps: impl FnMut(usize) -> usize) {
        self.network.reconnect(a, b, keeps);
        if self.nodes[a].is_up()
            && self.nodes[b].is_up()
            && !self.network.is_cut((a, b))
            && !self.network.is_cut((b, a))
        {
            let (of_a, of_b) = (self.nodes[a].disk.id, self.nodes[b].disk.id);
            self.step_replica(a, ReplicaEvent::Connected(of_b));
            self.step_replica(b, ReplicaEvent::Connected(of_a));
        }
    }

    pub(crate) fn tick(&mut self, node: usize) {
        let replicas = self.nodes.iter().enumerate().filter(|(_, other)| other.is_up() && !other.witness);
        let latency = |other| self.slow.get(&other).copied().unwrap_or(Duration::from_millis(1));
        let latencies = replicas.map(|(other, n)| (n.disk.id, latency(other))).collect();
        self.step_coordinator(node, CoordinatorEvent::DiskLatencies(latencies));
        self.step_replica(node, ReplicaEvent::Tick);
        self.step_coordinator(node, CoordinatorEvent::Tick);
    }

    pub(crate) fn propose(&mut self, node: usize, payloads: Vec<Bytes>) {
        self.step_replica(node, ReplicaEvent::Proposed(payloads));
    }

    pub(crate) fn read(&mut self, node: usize) {
        self.reads += 1;
        let number = self.reads;
        self.checks.record_read(number);
        self.step_replica(node, ReplicaEvent::ReadRequested { number });
    }

    pub(crate) fn request_change(&mut self, node: usize, request: ChangeRequest) {
        self.step_coordinator(node, CoordinatorEvent::ChangeRequested(request));
    }

    pub(crate) fn fsync(&mut self, node: usize) -> bool {
        let n = &mut self.nodes[node];
        if !n.is_up() || n.disk.held {
            return false;
        }
        if let Some(promise) = n.disk.keep_promise() {
            self.step_replica(node, ReplicaEvent::PromiseStored(promise));
            return true;
        }
        if let Some((source, at_least)) = n.disk.wants_image.take_if(|_| !n.disk.image_held) {
            let image = self.image_of(source, at_least);
            let position = image.as_ref().and_then(|image| end_of(image));
            self.nodes[node].disk.image = image.unwrap_or_else(|| std::mem::take(&mut self.nodes[node].disk.image));
            self.step_replica(node, ReplicaEvent::ImageReceived(position));
            return true;
        }
        let Some(durable) = n.disk.fsync() else { return false };
        self.step_replica(node, ReplicaEvent::LogDurable(durable));
        true
    }

    /// Returns the entries that the disk's newest image covers, if its node is up and the image reaches `at_least`.
    fn image_of(&self, disk: DiskId, at_least: Position) -> Option<Vec<LogEntry>> {
        let source = &self.nodes[*self.owners.get(&disk)?];
        let serves = source.is_up() && source.disk.id == disk && end_of(&source.disk.image) >= Some(at_least);
        serves.then(|| source.disk.image.clone())
    }

    /// Takes an image of what the node knows to be committed, and drops the log before it.
    pub(crate) fn purge(&mut self, node: usize) {
        let n = &mut self.nodes[node];
        if let Some(commit) = n.commit.filter(|commit| n.is_up() && Some(*commit) > n.disk.log.1) {
            n.disk.purge(commit);
            self.print_line(|world| format!("{}: purges through {commit}", world.nodes[node].name));
        }
    }

    /// Delivers a message to the coordinator and to the replica. Each ignores messages for the other one, but both use
    /// beats, as both can answer with a configuration.
    pub(crate) fn deliver_message(&mut self, to: usize, (from, message): Envelope) {
        if self.prints_messages && show::is_news(&message) {
            self.print_line(|world| {
                let (from, to) = (show::disk(world, from), &world.nodes[to].name);
                format!("{from} > {to}: {}", show::message(world, &message))
            });
        }
        self.step_coordinator(to, CoordinatorEvent::Received { from, message: message.clone() });
        self.step_replica(to, ReplicaEvent::Received { from, message });
    }

    pub(crate) fn step_replica(&mut self, node: usize, event: ReplicaEvent) {
        let n = &mut self.nodes[node];
        let Some(replica) = &mut n.replica else { return };
        let before = self.transitions.is_some().then(|| (replica.status(), event.clone()));
        let effects = replica.step(event, &n.disk.log);
        if let (Some(transitions), Some((before, event))) = (&mut self.transitions, before) {
            transitions.note_replica_step(&before, &event, &effects, &replica.status(), self.order);
        }
        for effect in effects {
            self.carry_out(node, effect);
        }
    }

    fn carry_out(&mut self, node: usize, effect: ReplicaEffect) {
        let record = self.records.last().expect("never empty");
        self.checks.check_effect(&self.nodes[node], &effect, record);
        if let Some(line) = self.lines.is_some().then(|| show::effect(&effect)).flatten() {
            self.print_line(|world| format!("{}: {line}", world.nodes[node].name));
        }
        let n = &mut self.nodes[node];
        match effect {
            ReplicaEffect::AppendLog(entries) => n.disk.write(Write::Append(entries)),
            ReplicaEffect::TruncateLog(position) => n.disk.write(Write::Truncate(position)),
            ReplicaEffect::StorePromise(promise) => n.disk.promises.push_back(promise),
            ReplicaEffect::Send { to, message } => self.send(node, to, message),
            ReplicaEffect::Committed(position) => {
                n.commit = Some(position);
                let status = n.replica.as_ref().map(Replica::status);
                let primary = status.filter(|s| s.chain.first() == Some(&n.member_id()) && s.epoch == position.epoch);
                let chain = primary.as_ref().map(|status| &status.chain[..]);
                let record = self.records.last().expect("never empty");
                self.checks.check_commit(node, position, chain, &self.nodes, &self.owners, record);
            }
            ReplicaEffect::GetImage { from, at_least } => n.disk.wants_image = Some((from, at_least)),
            ReplicaEffect::EnterImage(position) => {
                n.commit = Some(position);
                let image = n.disk.image.clone();
                n.disk.write(Write::Enter(image));
            }
            ReplicaEffect::ReadConfirmed { number, index } => self.checks.check_read(number, index),
            ReplicaEffect::Damaged(_) => self.kill(node, 0),
            ReplicaEffect::Accepted(_)
            | ReplicaEffect::Refused(_)
            | ReplicaEffect::ReadRefused { .. }
            | ReplicaEffect::Entered(_)
            | ReplicaEffect::Left(_) => {}
        }
    }

    pub(crate) fn step_coordinator(&mut self, node: usize, event: CoordinatorEvent) {
        let Some(coordinator) = &mut self.nodes[node].coordinator else { return };
        let recorded = matches!(event, CoordinatorEvent::Recorded(_));
        let before = self.transitions.is_some().then(|| coordinator.status());
        let effects = coordinator.step(event);
        if let (Some(transitions), Some(before)) = (&mut self.transitions, before) {
            transitions.note_coordinator_step(&before, recorded, &effects, &coordinator.status());
        }
        for effect in effects {
            if let Some(line) = self.lines.is_some().then(|| show::coordinator_effect(self, &effect)).flatten() {
                self.print_line(|world| format!("{}: {line}", world.nodes[node].name));
            }
            match effect {
                CoordinatorEffect::Propose(command) => self.propose_to_group(node, command),
                CoordinatorEffect::Send { to, message } => self.send(node, to, message),
                CoordinatorEffect::ChangeDone(_)
                | CoordinatorEffect::ChangeRefused(..)
                | CoordinatorEffect::Regressed { .. } => {}
            }
        }
    }

    fn send(&mut self, from: usize, to: DiskId, message: Message) {
        let Some(&owner) = self.owners.get(&to) else { return };
        if self.nodes[owner].disk.id == to && self.nodes[owner].is_up() {
            let disk = self.nodes[from].disk.id;
            self.send_on_route((from, owner), (disk, message));
        }
    }
}
