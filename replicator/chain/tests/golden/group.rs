//! The simulated configuration group: its commands, its leader, and what each node knows of both. Also runs the world
//! until nothing is left to do.

use replicator_chain::{CommandResult, ConfigurationCommand, ConfigurationRecord, CoordinatorEvent, ReplicaEvent};
use replicator_types::{DiskId, Epoch};

use crate::{show, world::World};

impl World {
    pub(crate) fn record(&self) -> &ConfigurationRecord {
        self.records.last().expect("the empty one is there")
    }

    pub(crate) fn found(&mut self, members: &[usize], least_chain: u32) {
        let chain = members.iter().map(|node| self.nodes[*node].member_id()).collect();
        self.commit_command(ConfigurationCommand::Found { epoch: Epoch(1), chain, start: None, least_chain });
    }

    pub(crate) fn lead(&mut self, leader: Option<usize>) {
        self.leader = leader;
    }

    /// Tells a node who leads the configuration group.
    pub(crate) fn deliver_leader(&mut self, node: usize) {
        let leads = self.leader == Some(node);
        let disk = self.leader.map(|leader| self.nodes[leader].disk.id);
        if self.nodes[node].leads != leads {
            self.nodes[node].leads = leads;
            self.step_coordinator(node, CoordinatorEvent::Leading(leads));
        }
        self.step_replica(node, ReplicaEvent::Coordinator(disk));
    }

    pub(crate) fn commit_command(&mut self, command: ConfigurationCommand) {
        let mut record = self.record().clone();
        let before = record.clone();
        let verdict = record.apply(command.clone());
        self.checks.check_record(&before, &record, &command, verdict, &self.nodes, &self.owners);
        if verdict == CommandResult::Done && record.configuration != before.configuration {
            self.print_line(|world| show::chain(world, &record));
        } else {
            let verdict = if verdict == CommandResult::Done { "" } else { ", too late" };
            self.print_line(|world| format!("group: {}{verdict}", show::command(world, &command)));
        }
        self.routes.record_commit(self.records.len());
        self.records.push(record);
    }

    /// Applies the next command of the configuration group at a node.
    pub(crate) fn apply_one(&mut self, node: usize) -> bool {
        let n = &mut self.nodes[node];
        let has_crossed = self.routes.has_record_crossed(n.applied + 1, (self.leader.unwrap_or(node), node));
        if !n.is_up() || n.record_held || !has_crossed || n.applied + 1 >= self.records.len() {
            return false;
        }
        n.applied += 1;
        self.deliver_record(node);
        true
    }

    pub(crate) fn deliver_record(&mut self, node: usize) {
        let record = self.records[self.nodes[node].applied].clone();
        if let Some(configuration) = record.configuration.clone() {
            self.step_replica(node, ReplicaEvent::Configured { configuration, least_chain: record.least_chain });
        }
        self.step_coordinator(node, CoordinatorEvent::Recorded(record));
    }

    pub(crate) fn deliver_voters(&mut self) {
        let voters: Vec<DiskId> = self.nodes.iter().filter(|node| !node.witness).map(|node| node.disk.id).collect();
        for node in 0..self.nodes.len() {
            self.step_coordinator(node, CoordinatorEvent::Voters(voters.clone()));
        }
    }

    /// Lets removed disks join the configuration group again, by making all disks voters anew.
    pub(crate) fn readmit_removed_disks(&mut self) {
        for node in 0..self.nodes.len() {
            self.step_coordinator(node, CoordinatorEvent::Voters(Vec::new()));
        }
        self.deliver_voters();
    }
}

/// Prints the last lines of a run that has failed.
impl Drop for World {
    fn drop(&mut self) {
        if std::thread::panicking()
            && let Some(lines) = &self.lines
        {
            let first = lines.len().saturating_sub(400);
            println!("... {first} lines before\n{}", lines[first..].join("\n"));
        }
    }
}

impl World {
    /// Carries out everything that is in flight, in a fair order, except what a script delays.
    ///
    /// # Panics
    /// If it doesn't come to an end.
    pub(crate) fn settle(&mut self) {
        for _ in 0..100_000 {
            self.settle_nodes();
            let Some((pair, _)) = self.network.ready().first().copied() else { return };
            if let Some(envelope) = self.network.take_first(pair) {
                self.deliver_message(pair.1, envelope);
            }
        }
        panic!("a hundred thousand messages, and there are more: {:?}", self.network.ready());
    }

    /// Carries out the fsyncs and the configuration group's commands, and delivers no messages.
    pub(crate) fn settle_nodes(&mut self) {
        for _ in 0..10_000 {
            let mut busy = false;
            for node in 0..self.nodes.len() {
                while self.fsync(node) || self.apply_one(node) {
                    busy = true;
                }
            }
            while !self.group_held
                && let Some((from, command)) = self.proposals.pop_front()
            {
                busy = true;
                if self.leader == Some(from) {
                    self.commit_command(command);
                } else {
                    self.step_coordinator(from, CoordinatorEvent::ProposalRefused(command));
                }
            }
            if !busy {
                return;
            }
        }
        panic!("ten thousand commands of the group, and there are more: {:?}", self.proposals);
    }
}
