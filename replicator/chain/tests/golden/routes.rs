//! Routes on which messages need time, and the nodes' measurements of them. Only the ticks of scripts move this clock.

use std::{collections::BTreeMap, time::Duration};

use replicator_chain::{ConfigurationCommand, CoordinatorEvent, Measurements, Message, ReplicaEvent};
use replicator_types::DiskId;

use crate::{
    network::{Envelope, NodePair},
    world::World,
};

/// The way from one node to another. All times are in ticks.
#[derive(Debug, Default, Clone, Copy)]
struct Route {
    delay: u64,
    /// The delay that the sender believes in until `measured_at`.
    old_delay: u64,
    measured_at: u64,
    /// How long each entry occupies the route.
    entry_ticks: u64,
    /// From when and until when entries are arriving.
    busy: (u64, u64),
}

enum Delayed {
    Message(NodePair, Envelope),
    Report(usize, DiskId, Measurements),
    Proposal(usize, ConfigurationCommand),
}

#[derive(Default)]
pub(crate) struct Routes {
    now: u64,
    by_pair: BTreeMap<NodePair, Route>,
    /// What is under way, by the tick of its arrival.
    delayed: BTreeMap<u64, Vec<Delayed>>,
    reported: BTreeMap<usize, Measurements>,
    /// When each record of the configuration group was committed.
    committed_at: BTreeMap<usize, u64>,
    /// How many entries have been sent over thin routes.
    pub(crate) entries_sent: u64,
}

impl Routes {
    fn get(&self, pair: NodePair) -> Route {
        self.by_pair.get(&pair).copied().unwrap_or_default()
    }

    /// Changes a route at once. The sender measures it as late as a real node may: after a period and two round trips.
    pub(crate) fn set_delay(&mut self, pair: NodePair, delay: u64) {
        let route = self.by_pair.entry(pair).or_default();
        let measured_at = self.now + Measurements::PERIOD_TICKS + 4 * delay;
        *route = Route { delay, old_delay: route.delay, measured_at, ..*route };
    }

    pub(crate) fn set_entry_ticks(&mut self, pair: NodePair, ticks: u64) {
        self.by_pair.entry(pair).or_default().entry_ticks = ticks;
    }

    pub(crate) fn record_commit(&mut self, record: usize) {
        self.committed_at.insert(record, self.now);
    }

    /// Whether the news of a record's commit has crossed the route.
    pub(crate) fn has_record_crossed(&self, record: usize, pair: NodePair) -> bool {
        self.committed_at.get(&record).is_none_or(|at| at + self.get(pair).delay <= self.now)
    }
}

impl World {
    pub(crate) fn send_on_route(&mut self, pair: NodePair, envelope: Envelope) {
        let route = self.routes.by_pair.entry(pair).or_default();
        let mut due = self.routes.now + route.delay;
        let replica = self.nodes[pair.0].replica.as_ref();
        if route.entry_ticks > 0
            && replica.is_some_and(|replica| replica.must_follow_entries(&envelope.1))
            && let Message::Append { entries, .. } | Message::Fetched { entries, .. } = &envelope.1
        {
            let (from, free) = if route.busy.1 < due { (due, due) } else { route.busy };
            due = free + route.entry_ticks * entries.len() as u64;
            if !entries.is_empty() {
                route.busy = (from, due);
            }
            self.routes.entries_sent += entries.len() as u64;
        }
        self.arrive_at(due, Delayed::Message(pair, envelope));
    }

    /// Passes a command to the configuration group, after a round trip to the nearest majority.
    pub(crate) fn propose_to_group(&mut self, node: usize, command: ConfigurationCommand) {
        let mut delays: Vec<u64> = self.running().iter().map(|to| self.routes.get((node, *to)).delay).collect();
        delays.sort_unstable();
        let delay = delays.get(self.nodes.len() / 2).copied().unwrap_or_default();
        self.arrive_at(self.routes.now + 2 * delay, Delayed::Proposal(node, command));
    }

    fn running(&self) -> Vec<usize> {
        (0..self.nodes.len()).filter(|node| self.nodes[*node].is_up()).collect()
    }

    fn arrive_at(&mut self, due: u64, what: Delayed) {
        match what {
            _ if due > self.routes.now => self.routes.delayed.entry(due).or_default().push(what),
            Delayed::Message(pair, envelope) => self.network.send(pair, envelope),
            Delayed::Proposal(node, command) => self.proposals.push_back((node, command)),
            Delayed::Report(to, by, measurements) => {
                self.step_coordinator(to, CoordinatorEvent::Measured { by, measurements });
            }
        }
    }

    /// Lets one tick pass on all routes, and lets the nodes report what they measure.
    pub(crate) fn advance_routes(&mut self) {
        self.routes.now += 1;
        let (now, running) = (self.routes.now, self.running());
        for what in self.routes.delayed.remove(&now).unwrap_or_default() {
            self.arrive_at(now, what);
        }
        for &node in &running {
            let measurements = self.measure(node, &running);
            if self.routes.reported.get(&node) == Some(&measurements) && !now.is_multiple_of(Measurements::PERIOD_TICKS)
            {
                continue;
            }
            for &to in &running {
                let report = Delayed::Report(to, self.nodes[node].disk.id, measurements.clone());
                self.arrive_at(now + self.routes.get((node, to)).delay, report);
            }
            self.step_replica(node, ReplicaEvent::Measured(measurements.clone()));
            self.routes.reported.insert(node, measurements);
        }
    }

    fn measure(&self, node: usize, running: &[usize]) -> Measurements {
        let (now, flush) = (self.routes.now, self.slow.get(&node).copied().unwrap_or(Duration::ZERO));
        let mut measurements = Measurements { flush, ..Measurements::default() };
        for &other in running.iter().filter(|other| **other != node) {
            let (disk, route) = (self.nodes[other].disk.id, self.routes.get((other, node)));
            let delay = if now < route.measured_at { route.old_delay } else { route.delay };
            measurements.round_trips.insert(disk, self.timing.tick * u32::try_from(2 * delay).expect("few ticks"));
            if (route.busy.0..=route.busy.1).contains(&now) {
                measurements.receiving_from.insert(disk);
            }
        }
        measurements
    }
}
