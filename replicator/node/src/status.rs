//! Reports a node's status: what it is doing, whether it is ready, and which problems it has.

mod problems;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use replicator_replication::{
    ChainView, Member, ReplicaRole,
    steward::{HANG_MIN, Lag},
};
use replicator_storage::{Log, LogCapacity};
use replicator_types::{ClusterId, Epoch, Lineage, LogIndex, STALLED_FLUSH};

use crate::{Node, apply::AppliedState, quarantine::Divergence, replica::ReplicaState, requests::MachineLoad};

/// Requests are held while a node starts. If that takes longer than this plus [`STARTING_ROUND_TRIPS`] round trips,
/// `status` reports the node as rejecting requests.
const STARTING_MAX: Duration = Duration::from_secs(2);
/// Round trips that a start needs for the TLS handshake, the read index request and the transfer of entries.
const STARTING_ROUND_TRIPS: u32 = 6;

/// What a node is doing, as `status` reports it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeCondition {
    /// The node is uninitialised: it belongs to no cluster yet.
    Blank,
    /// The node is checking with its peers that its data directory isn't a stale copy, or is loading its state.
    Checking,
    /// The node is a running member of the cluster, with this role.
    Running(ReplicaRole),
    /// The node has stopped applying entries, because of an error.
    Halted,
    /// The node replicates entries but serves no clients, because its state differs from other replicas' state. It is
    /// either outvoted or in a tie.
    Quarantined,
}

/// The status of a node, as the node itself sees it.
#[derive(Debug, Clone)]
pub struct NodeStatus {
    /// The node's cluster id and lineage. `None` if it belongs to no cluster yet.
    pub cluster: Option<(ClusterId, Lineage)>,
    pub condition: NodeCondition,
    /// True if the node is a running member that hasn't yet caught up enough to serve clients since it started. False
    /// for learners, witnesses and excluded nodes.
    pub starting: bool,
    /// True if the cluster rejects this node: it was removed or replaced, or belongs to an earlier lineage.
    pub excluded: bool,
    /// Descriptions of current failures. Network distance or a merely slow disk is no fault.
    pub faults: Vec<String>,
    /// Warnings about things that still work, but deserve attention.
    pub advice: Vec<String>,
    /// Round-trip times to the responsive members, by node name.
    pub round_trips: BTreeMap<String, Duration>,
    /// The disk's current flush latency. It keeps growing while a flush hangs.
    pub flush_time: Duration,
    /// The current epoch: the Raft term, or the number of the chain's configuration.
    pub epoch: Epoch,
    pub primary: Option<Member>,
    /// Each member with its last log index known to be durable, or 0 if unknown. Only the primary knows the indexes of
    /// all members.
    pub members: Vec<(Member, LogIndex)>,
    /// Index of the last entry in the log.
    pub last: LogIndex,
    /// Index of the last durable entry.
    pub durable: LogIndex,
    /// Index of the last committed entry.
    pub committed: LogIndex,
    /// Progress of the state machine.
    pub applied: AppliedState,
    /// The chain's members and condition. None in majority mode.
    pub chain: Option<ChainView>,
    /// The free space on the log's disk, and whether the log accepts entries.
    pub room: LogCapacity,
    /// How this replica's state has diverged from other replicas. `None` if no divergence was found.
    pub divergence: Option<Arc<Divergence>>,
    /// Index of the last entry purged from the log. An image (snapshot) covers all entries up to this index.
    pub purged: Option<LogIndex>,
    /// Why this node rejects new requests. `None` if it accepts them.
    pub refusal: Option<String>,
    /// Why the whole cluster accepts no writes, as far as this node knows. Also `None` if this node has lost contact
    /// with the primary, which `refusal` reports.
    pub write_refusal: Option<String>,
    /// True if this node keeps the cluster's feature level from rising, so that a downgrade remains possible.
    pub upgrade_held: bool,
    /// Version and commit of this program.
    pub build: &'static str,
    /// How far this host's clock is ahead of the other voters' clocks, in microseconds.
    pub clock_ahead_us: i64,
    pub load: MachineLoad,
}

impl NodeStatus {
    /// The `flush_time` from which a disk is reported as hung instead of slow.
    pub const DISK_HANGS_AFTER: Duration = HANG_MIN;
}

const fn describe_lag(lag: Lag) -> &'static str {
    match lag {
        Lag::Machine => "its state machine is seconds behind those of other nodes",
        Lag::Log => "its disk or its link doesn't keep up with the writes",
        Lag::Room => "its disk is full",
    }
}

impl Node {
    /// Returns true if this node is ready ([`Self::why_not_ready`]), so that a rolling restart may proceed to the next
    /// node.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.why_not_ready().is_none()
    }

    /// Explains why this node isn't ready. None if it is ready.
    ///
    /// A replica is ready when it can serve clients, is caught up, and isn't a learner awaiting promotion or a place in
    /// the chain. A witness is ready when it is a voter, is caught up, and knows the configuration group's leader.
    /// `/readyz`, gRPC's health service, systemd and the CLI report this.
    #[must_use]
    pub fn why_not_ready(&self) -> Option<String> {
        let running = match self.identity.replica.stage() {
            ReplicaState::Running(running) => running,
            ReplicaState::Blank(detail) => return Some(detail),
            ReplicaState::Checking(detail) => return self.images.why_module_missing().or(Some(detail)),
        };
        let is_witness = self.config().witness;
        let unable = match is_witness {
            true => self.identity.replica.refusal(),
            false => self.refusal(),
        };
        let votes = |member: &Member| member.disk == self.identity.disk && (member.voter || member.never_votes());
        let (health, role) = (self.health.get(), running.strategy.view().borrow().role);
        let why = match is_witness {
            _ if unable.is_some() => return unable,
            // Report a full or stalled disk first, because it also keeps a node from voting or joining the chain.
            _ if health.lag == Some(Lag::Room) => describe_lag(Lag::Room),
            _ if health.lag == Some(Lag::Log) && self.logs.flush_latency() > STALLED_FLUSH => describe_lag(Lag::Log),
            _ if !running.members().iter().any(votes) => {
                let obstacle = self.identity.replica.join_obstacle();
                let separator = if obstacle.is_empty() { "" } else { ": " };
                return Some(format!("it has no vote yet{separator}{obstacle}"));
            }
            true if running.strategy.chain().is_some_and(|chain| chain.coordinator.is_some()) => {
                describe_lag(health.lag?)
            }
            true => "no leader of the configuration group is known",
            // Check the current role too, because the last health check may be a second old.
            false if health.is_learner || role == ReplicaRole::Learner => "it doesn't belong to the chain yet",
            false if health.serves() => return None,
            false if !health.confirmed => "no primary has confirmed itself yet",
            false if !health.started => {
                return self.requests.why_below_floor().or_else(|| Some("it still applies the log".into()));
            }
            false => describe_lag(health.lag?),
        };
        Some(why.to_owned())
    }

    /// Explains why this node can't serve new requests. `None` if it can.
    fn refusal(&self) -> Option<String> {
        let taken = self.requests.running_replica().and_then(|_| self.identity.replica.check_primary());
        taken.err().map(|error| error.to_string()).or_else(|| Some(self.why_waiting()?.why))
    }

    #[must_use]
    pub fn status(&self) -> NodeStatus {
        let applied = self.requests.applied().borrow().clone();
        let ends = self.logs.application.ends();
        let index = |at: Option<replicator_types::Position>| at.map_or(LogIndex(0), |at| at.index);
        let mut status = NodeStatus {
            cluster: self.identity.folder.dir.meta().cluster,
            condition: NodeCondition::Blank,
            starting: false,
            excluded: false,
            faults: Vec::new(),
            advice: Vec::new(),
            round_trips: BTreeMap::new(),
            flush_time: self.logs.flush_latency(),
            epoch: Epoch(0),
            primary: None,
            members: Vec::new(),
            last: index(ends.last),
            durable: index(ends.durable),
            committed: LogIndex(0),
            applied,
            chain: None,
            room: self.logs.application.capacity(),
            divergence: self.applier.quarantine.divergence(),
            purged: ends.purged.map(|at| at.index),
            refusal: self.refusal(),
            write_refusal: None,
            upgrade_held: self.modules.holds_upgrade(),
            build: self.environment.build,
            clock_ahead_us: self.clocks.ahead_us(),
            load: self.requests.machine_load(),
        };
        let stage = self.identity.replica.stage();
        let trouble = match stage {
            ReplicaState::Blank(detail) => {
                // `meta` may still name a cluster that once contacted this uninitialised node, but never admitted it.
                status.cluster = None;
                detail
            }
            ReplicaState::Checking(detail) => {
                status.condition = NodeCondition::Checking;
                self.images.why_module_missing().unwrap_or(detail)
            }
            ReplicaState::Running(running) => {
                let view = running.strategy.view().borrow().clone();
                let progress = running.strategy.progress();
                let matched = |disk| progress.matched.iter().find(|(d, _)| *d == disk).map_or(LogIndex(0), |(_, i)| *i);
                status.condition = NodeCondition::Running(view.role);
                status.epoch = view.epoch;
                status.chain = running.strategy.chain();
                status.primary = view.primary().cloned();
                status.members = view.members.iter().map(|m| (m.clone(), matched(m.disk))).collect();
                status.committed = progress.committed.unwrap_or_default();
                let round_trips = running.strategy.group().round_trips();
                let measured = |member: &Member| Some((member.node.clone(), *round_trips.get(&member.disk)?));
                status.round_trips = view.members.iter().filter_map(measured).collect();
                status.write_refusal = self.why_no_writes(&status, &running);
                status.advice = self.find_advice(&status);
                self.describe_trouble(&status, &running)
            }
        };
        let takes_part = matches!(status.condition, NodeCondition::Running(_));
        let quarantined = self.applier.quarantine.why_silent().filter(|_| takes_part);
        // A node that serves no clients doesn't contact the primary, so `trouble` would wrongly claim that the primary
        // is unresponsive.
        let is_silent = status.applied.halted.is_some() || (quarantined.is_some() && status.primary.is_some());
        status.faults = self.find_faults(&status, if is_silent { String::new() } else { trouble });
        let halted = status.applied.halted.clone().map(|why| (NodeCondition::Halted, why));
        if let Some((condition, why)) = halted.or_else(|| Some((NodeCondition::Quarantined, quarantined?))) {
            status.condition = condition;
            status.faults.insert(0, why);
        }
        let serves_later = matches!(status.condition, NodeCondition::Running(role) if !matches!(role, ReplicaRole::Learner | ReplicaRole::Witness));
        status.excluded = takes_part && self.identity.replica.refusal().is_some();
        status.starting = serves_later && !self.health.get().started && !status.excluded;
        let farthest = status.round_trips.values().copied().max().unwrap_or_default();
        let starting_max = STARTING_MAX + STARTING_ROUND_TRIPS * farthest;
        if status.starting && status.refusal.is_none() && self.commits.member_for() > starting_max {
            status.refusal = Some("it is starting, and still applies the log".to_owned());
        }
        status
    }
}
