//! Random runs: events and faults of all kinds in a random order, while the invariants are checked. Then the faults
//! end, and all nodes must converge.

use std::time::Duration;

use bytes::Bytes;
use replicator_chain::{ChainRole, ChainTiming, ChangeRequest, CoordinatorEvent, PersistOrder};

use crate::{
    disk::length,
    world::{Node, World},
};

/// Random numbers by SplitMix64. The seed determines all of them.
pub(crate) struct Dice(u64);

impl Dice {
    pub(crate) fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((z ^ (z >> 31)) % bound.max(1) as u64) as usize
    }
}

/// Counts what happens in random runs, to notice runs that test nothing.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct RunCounts {
    pub(crate) committed: usize,
    pub(crate) epochs: u64,
    pub(crate) reads: u64,
    /// Number of runs after which no disk of the last epoch was left.
    pub(crate) lost: usize,
}

/// Short time limits and small windows, so that much happens within few ticks.
fn timing(dice: &mut Dice) -> ChainTiming {
    ChainTiming {
        suspect_ticks: 3,
        answer_ticks: 2,
        alone_ticks: 6,
        cold_ticks: 12,
        stall_ticks: 12,
        slow_ticks: 5,
        backoff_min_ticks: 2,
        backoff_max_ticks: 10,
        join_lag_max: dice.below(6) as u64,
        window_entries_max: 1 + dice.below(6),
        message_bytes_max: 1 + dice.below(12),
        ..ChainTiming::default()
    }
}

struct Run {
    world: World,
    dice: Dice,
    replicas: usize,
    payload: u64,
    /// How rare faults are: one of `1 + peace` attempts causes one. Runs with few faults get further.
    peace: usize,
}

/// Runs `steps` random steps, and then continues without faults until all nodes have converged. With `prints`, a
/// failure prints the last events.
pub(crate) fn run(seed: u64, steps: usize, prints: bool) -> RunCounts {
    let mut dice = Dice(seed);
    let order = [PersistOrder::BackupsFirst, PersistOrder::Parallel][dice.below(2)];
    let (replicas, witnesses) = (2 + dice.below(3), dice.below(3));
    let names = ["n1", "n2", "n3", "n4", "w1", "w2"];
    let names: Vec<&str> = names[..replicas].iter().chain(&names[4..4 + witnesses]).copied().collect();
    let timing = timing(&mut dice);
    let peace = [0, 1, 4, 16][dice.below(4)];
    let mut run = Run { world: World::new(&names, witnesses, order, timing), dice, replicas, payload: 0, peace };
    run.world.replays = !seed.is_multiple_of(4);
    run.world.lines = prints.then(Vec::new);
    run.world.prints_messages = true;
    for node in 0..names.len() {
        run.world.start(node);
    }
    let founders = 1 + run.dice.below(replicas);
    run.world.found(&(0..founders).collect::<Vec<_>>(), 1);
    run.lead_somewhere();
    for _ in 0..steps {
        run.step();
    }
    let lost = run.converge();
    let committed = run.world.checks.committed.len();
    let epochs = run.world.record().configuration.as_ref().map_or(0, |c| c.epoch.0);
    RunCounts { committed, epochs, reads: run.world.reads, lost: usize::from(lost) }
}

impl Run {
    fn node(&mut self) -> usize {
        self.dice.below(self.world.nodes.len())
    }

    fn step(&mut self) {
        match self.dice.below(100) {
            0..40 => self.deliver_message(),
            40..58 => self.fsync(),
            58..66 => self.tick(),
            66..76 => self.group(),
            76..88 => self.client(),
            88..91 => {
                let node = self.node();
                self.world.deliver_leader(node);
            }
            91 => {
                let node = self.node();
                self.world.purge(node);
            }
            _ => {
                if self.dice.below(1 + self.peace) == 0 {
                    self.fault();
                }
            }
        }
    }

    fn deliver_message(&mut self) {
        for _ in 0..=self.dice.below(4) {
            let ready = self.world.network.ready();
            if ready.is_empty() {
                return;
            }
            let (pair, connections) = ready[self.dice.below(ready.len())];
            let connection = self.dice.below(connections);
            let with_entries = self.dice.below(2) == 0;
            if let Some(envelope) = self.world.network.take(pair, connection, with_entries) {
                self.world.deliver_message(pair.1, envelope);
            }
        }
    }

    fn fsync(&mut self) {
        let node = self.node();
        for _ in 0..=self.dice.below(3) {
            self.world.fsync(node);
        }
    }

    fn tick(&mut self) {
        if self.dice.below(3) == 0 {
            let node = self.node();
            return self.world.tick(node);
        }
        for node in 0..self.world.nodes.len() {
            self.world.tick(node);
        }
    }

    fn group(&mut self) {
        let at = self.dice.below(self.world.proposals.len());
        if self.dice.below(3) > 0
            && let Some((proposer, command)) = self.world.proposals.remove(at)
        {
            match self.dice.below(16) {
                0 => {} // The answer is lost too.
                1 | 2 => self.world.step_coordinator(proposer, CoordinatorEvent::ProposalRefused(command)),
                3 => {
                    self.world.commit_command(command.clone());
                    self.world.commit_command(command); // Committed twice, as if the proposer had repeated it.
                }
                _ => self.world.commit_command(command),
            }
        }
        for _ in 0..=self.dice.below(4) {
            let node = self.node();
            self.world.apply_one(node);
        }
    }

    fn client(&mut self) {
        // Clients use the primary that they heard of last, which is often outdated.
        let primaries = self.primaries();
        let node = match self.dice.below(8) {
            0 => self.node(),
            1..4 => self.believed_primary(),
            _ if primaries.is_empty() => self.node(),
            _ => primaries[self.dice.below(primaries.len())],
        };
        match self.dice.below(12) {
            0..8 => self.propose(node),
            8..11 => self.world.read(node),
            _ => {
                let request = self.dice.below(self.replicas);
                let disk = self.world.nodes[request].disk.id;
                let request =
                    if self.dice.below(2) == 0 { ChangeRequest::Primary(disk) } else { ChangeRequest::Remove(disk) };
                let node = self.world.leader.unwrap_or(node);
                self.world.request_change(node, request);
            }
        }
    }

    fn propose(&mut self, node: usize) {
        let count = 1 + self.dice.below(4);
        let mut payloads = Vec::new();
        for _ in 0..count {
            self.payload += 1;
            payloads.push(Bytes::from(self.payload.to_string()));
        }
        self.world.propose(node, payloads);
    }

    fn primaries(&self) -> Vec<usize> {
        let is_primary = |node: &&Node| node.replica.as_ref().is_some_and(|r| r.status().role == ChainRole::Primary);
        let nodes = self.world.nodes.iter().enumerate();
        nodes.filter(|(_, node)| is_primary(node)).map(|(i, _)| i).collect()
    }

    fn believed_primary(&mut self) -> usize {
        let configuration = self.world.record().configuration.as_ref();
        let disk = configuration.map(|configuration| configuration.primary().disk);
        disk.and_then(|disk| self.world.owners.get(&disk).copied()).unwrap_or(0)
    }

    fn lead_somewhere(&mut self) {
        let node = self.node();
        self.world.lead(Some(node).filter(|node| self.world.nodes[*node].is_up()));
        if self.dice.below(2) == 0 {
            self.world.deliver_leader(node);
        }
    }

    fn fault(&mut self) {
        let (node, other) = (self.node(), self.node());
        let up = self.world.nodes[node].is_up();
        match self.dice.below(28) {
            20..22 => self.isolate(node),
            22..25 => self.rejoin(node),
            25 => {
                let primary = self.believed_primary();
                self.isolate(primary);
            }
            26 => {
                self.world.slow.insert(node, Duration::from_millis(250));
            }
            27 => {
                self.world.slow.remove(&node);
            }
            0..3 if up => {
                let kept = self.dice.below(4);
                self.world.kill(node, kept);
            }
            3..8 if !up => self.world.start(node),
            8 => {
                for node in 0..self.world.nodes.len() {
                    let kept = self.dice.below(4);
                    self.world.kill(node, kept);
                }
            }
            9 if !up && self.dice.below(3) == 0 && !self.world.nodes[node].witness => self.world.wipe(node),
            10..12 if node != other => self.world.network.cut((node, other)),
            12..14 if node != other => self.heal(node, other),
            14..17 if node != other => {
                let dice = &mut self.dice;
                self.world.reconnect(node, other, |waiting| dice.below(waiting + 1));
            }
            17..19 => self.lead_somewhere(),
            19 => self.world.nodes[node].disk.held = !self.world.nodes[node].disk.held,
            _ => {}
        }
    }

    /// Cuts the node off: it receives nothing, or nothing that it sends arrives, or both. It may also get no commands
    /// of the configuration group.
    fn isolate(&mut self, node: usize) {
        let directions = 1 + self.dice.below(3);
        for other in 0..self.world.nodes.len() {
            if other != node && directions & 1 > 0 {
                self.world.network.cut((node, other));
            }
            if other != node && directions & 2 > 0 {
                self.world.network.cut((other, node));
            }
        }
        self.world.nodes[node].record_held = self.dice.below(2) == 0;
    }

    fn rejoin(&mut self, node: usize) {
        for other in 0..self.world.nodes.len() {
            self.heal(node, other);
        }
        self.world.nodes[node].record_held = false;
    }

    fn heal(&mut self, node: usize, other: usize) {
        // The messages in flight may only have been slow. Then they arrive late, and none is lost.
        if self.dice.below(3) == 0 {
            self.world.network.release((node, other));
            self.world.network.release((other, node));
        }
        if self.world.network.heal(node, other) {
            let dice = &mut self.dice;
            self.world.reconnect(node, other, |waiting| dice.below(waiting + 1));
        }
    }

    /// Ends the faults, and checks that all nodes converge. Returns whether no disk of the last epoch is left, so that
    /// the chain can't continue.
    fn converge(&mut self) -> bool {
        let nodes = self.world.nodes.len();
        self.world.slow.clear();
        for node in 0..nodes {
            self.world.nodes[node].disk.held = false;
            self.world.nodes[node].record_held = false;
            for other in 0..node {
                self.world.network.heal(node, other);
                self.world.reconnect(node, other, |_| 0);
            }
        }
        for node in 0..nodes {
            if !self.world.nodes[node].is_up() {
                self.world.start(node);
            }
        }
        self.world.lead(Some(nodes - 1));
        for node in 0..nodes {
            self.world.deliver_leader(node);
        }
        self.world.readmit_removed_disks();
        for _ in 0..150 {
            self.round();
        }
        let configuration = self.world.record().configuration.clone().expect("founded");
        if configuration.chain.iter().all(|member| self.world.checks.is_wiped(member.disk)) {
            let trouble =
                self.world.nodes[nodes - 1].coordinator.as_ref().expect("up").status().trouble.unwrap_or_default();
            assert!(trouble.contains("no disk of epoch"), "nothing can go on, and the status says {trouble:?}");
            return true;
        }
        let chain: Vec<_> = configuration.chain.clone();
        let progress = self.world.nodes[nodes - 1].coordinator.as_ref().expect("up").status();
        assert_eq!(chain.len(), self.replicas, "not everybody is in the chain {chain:?}: {progress:?}");
        let primary = self.believed_primary();
        let before = self.world.checks.committed.len();
        self.propose(primary);
        self.world.read(primary);
        for _ in 0..20 {
            self.round();
        }
        let committed = self.world.checks.committed.len();
        assert!(committed > before, "the whole chain {chain:?} commits nothing: {progress:?}");
        for node in &self.world.nodes[..self.replicas] {
            assert_eq!(length(node.commit), committed, "{} doesn't know everything that is committed", node.name);
            assert_eq!(node.disk.durable.len(), committed, "{} has more than was committed", node.name);
        }
        false
    }

    /// Lets one tick pass at all nodes, and carries out everything that follows from it.
    fn round(&mut self) {
        for node in 0..self.world.nodes.len() {
            self.world.tick(node);
        }
        self.world.settle();
    }
}
