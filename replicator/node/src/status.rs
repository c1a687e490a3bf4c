//! Reports a node's status: what it is doing, whether it is ready, and which problems it has.

use std::{sync::Arc, time::Duration};

use replicator_machine::{free_host_memory, limits::Limit};
use replicator_replication::{ChainView, Member, ReplicaRole, SLOW_LATENCY};
use replicator_storage::{Log, LogCapacity};
use replicator_types::{ClusterId, Epoch, Lineage, LogIndex};
use tokio::time::Instant;

use crate::{
    Node,
    apply::AppliedState,
    quarantine::Divergence,
    replica::{QUORUM_SILENCE, ReplicaState, explain_unheard_peers},
    requests::MachineLoad,
};

/// So many requests in a row must fail for lack of memory until writes count as refused. A single one may just have
/// been large.
const MEMORY_REFUSALS: u32 = 3;

/// Requests wait while a node starts. After this time, it counts as refusing them.
const STARTING_MAX: Duration = Duration::from_secs(2);

/// A module that uses less memory than this is no reason to warn of the node's memory.
const SWAP_WARNING_BYTES_MIN: u64 = 16 << 20;

/// What a node is doing, as `status` reports it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeCondition {
    /// The node belongs to no cluster yet.
    Blank,
    /// The node asks its peers whether its folder is the newest copy.
    Checking,
    /// The node is a running member of the cluster, with this role.
    Running(ReplicaRole),
    /// The node has stopped applying entries, because of an error.
    Halted,
    /// The node replicates entries, but answers no client, because its state differs from that of other replicas.
    Quarantined,
}

/// The status of a node, as the node itself sees it.
#[derive(Debug, Clone)]
pub struct NodeStatus {
    /// The node's cluster and its history. None if it belongs to no cluster yet.
    pub cluster: Option<(ClusterId, Lineage)>,
    pub condition: NodeCondition,
    /// Whether the node is a running member, but hasn't been able to answer clients yet since its start.
    pub starting: bool,
    /// Whether the cluster refuses this node: it was removed or replaced, or belongs to an earlier history.
    pub excluded: bool,
    /// An explanation of the condition and of any problem, for people.
    pub detail: String,
    /// The current epoch: the Raft term, or the number of the chain's configuration.
    pub epoch: Epoch,
    pub primary: Option<Member>,
    /// The members, each with the last log index that is known to be durable on its disk, or 0 if none is known. Only
    /// the primary knows the indexes of all members.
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
    /// How this replica's state differs from that of other replicas. None if no difference was found.
    pub divergence: Option<Arc<Divergence>>,
    /// The last entry that was purged from the log. An image covers it and all earlier ones.
    pub purged: Option<LogIndex>,
    /// Why this node refuses new requests. None if it accepts them.
    pub refusal: Option<String>,
    /// Why the whole cluster takes no writes, as far as this node knows. None if it takes them, or if this node isn't
    /// in touch with a primary: then `refusal` says so.
    pub write_refusal: Option<String>,
    /// Whether this node holds the cluster's feature level, so that an older program can return.
    pub upgrade_held: bool,
    /// Version and commit of this program.
    pub build: &'static str,
    /// How far this machine's clock is ahead of the other voters' clocks, in microseconds.
    pub clock_ahead_us: i64,
    pub load: MachineLoad,
}

impl Node {
    /// Whether this node is ready ([`Self::why_not_ready`]), so that another one may be restarted.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.why_not_ready().is_none()
    }

    /// Explains why this node isn't ready. None if it is ready.
    ///
    /// A replica is ready when it can answer clients, and votes or belongs to the chain. A witness is ready when it
    /// votes. `/readyz`, gRPC's health service, systemd and the command line report this.
    #[must_use]
    pub fn why_not_ready(&self) -> Option<String> {
        let running = match self.identity.replica.stage() {
            ReplicaState::Running(running) => running,
            ReplicaState::Blank(detail) | ReplicaState::Checking(detail) => return Some(detail),
        };
        let is_witness = self.config().witness;
        let unable = match is_witness {
            true => self.identity.replica.refusal(),
            false => self.refusal(),
        };
        let votes = |member: &Member| member.disk == self.identity.disk && (member.voter || member.never_votes());
        let (health, role) = (*self.requests.health().borrow(), running.strategy.view().borrow().role);
        let why = match is_witness {
            _ if unable.is_some() => return unable,
            _ if !running.members().iter().any(votes) => "it has no vote yet",
            true if running.strategy.chain().is_some_and(|chain| chain.coordinator.is_some()) => return None,
            true => "no leader of the configuration group is known",
            // The last health check may be a second old.
            false if health.is_learner || role == ReplicaRole::Learner => "it doesn't belong to the chain yet",
            false if health.serves() => return None,
            false if !health.confirmed => "no primary has confirmed itself yet",
            false => "it still applies the log",
        };
        Some(why.to_owned())
    }

    /// Explains why clients get no answers to new requests from this node. None if they do.
    fn refusal(&self) -> Option<String> {
        let taken = self.requests.running_replica().and_then(|_| self.identity.replica.check_primary());
        taken.err().map(|error| error.to_string()).or_else(|| self.why_waiting())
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
            detail: String::new(),
            epoch: Epoch(0),
            primary: None,
            members: Vec::new(),
            last: index(ends.last),
            durable: index(ends.durable),
            committed: LogIndex(0),
            applied,
            chain: None,
            room: self.logs.application.room(),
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
        match stage {
            ReplicaState::Blank(detail) => {
                // `meta` may still name a cluster that contacted this blank disk once and never accepted it as a
                // member.
                status.cluster = None;
                status.detail = detail;
            }
            ReplicaState::Checking(detail) => (status.condition, status.detail) = (NodeCondition::Checking, detail),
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
                status.detail = self.describe_problems(&status, view.role, progress.quorum_silent_for);
                status.write_refusal = self.why_no_writes(&status, running.is_primary());
            }
        }
        let takes_part = matches!(status.condition, NodeCondition::Running(_));
        if takes_part {
            status.detail = joined([&status.detail, &self.clocks.describe_problem(status.applied.time)]);
        }
        if takes_part {
            let fullness = &status.applied.fullness;
            let memory = fullness.iter().find(|fullness| fullness.limit == Limit::MemoryPages);
            let host = memory.and_then(|memory| short_of_memory(memory.used, free_host_memory));
            let warnings = fullness.iter().filter_map(|fullness| fullness.warning()).chain(host);
            let warnings = warnings.chain(failing_timers(status.applied.failing_timers));
            status.detail = warnings.fold(status.detail, |detail, warning| joined([&detail, &warning]));
        }
        if let Some(overload) = status.load.describe_overload() {
            status.detail = joined([&overload, &status.detail]);
        }
        if let Some(full) = disk_full(&status).filter(|_| !self.config().witness) {
            status.detail = joined([&full, &status.detail]);
        }
        // In chain mode the coordinator reports slow disks, because every write waits for the slowest member.
        if let Some(slow) = slow_disk(self.logs.flush_latency()).filter(|_| takes_part && status.chain.is_none()) {
            status.detail = joined([&slow, &status.detail]);
        }
        if let Some(told) = self.applier.quarantine.why_silent().filter(|_| takes_part) {
            status.condition = NodeCondition::Quarantined;
            status.detail = if status.primary.is_some() { told } else { joined([&told, &status.detail]) };
        }
        if let Some(reason) = &status.applied.halted {
            (status.condition, status.detail) = (NodeCondition::Halted, reason.clone());
        }
        let serves_later = matches!(status.condition, NodeCondition::Running(role) if !matches!(role, ReplicaRole::Learner | ReplicaRole::Witness));
        status.excluded = takes_part && self.identity.replica.refusal().is_some();
        status.starting = serves_later && !self.requests.health().borrow().started && !status.excluded;
        if status.starting && status.refusal.is_none() && self.commits.member_for() > STARTING_MAX {
            status.refusal = Some("it is starting, and still applies the log".to_owned());
        }
        status
    }

    /// Explains why the cluster takes no writes, although its members are in touch with a primary. None if it takes
    /// them.
    fn why_no_writes(&self, status: &NodeStatus, is_primary: bool) -> Option<String> {
        self.identity.replica.check_primary().ok()?;
        let chain = status.chain.as_ref().and_then(|chain| chain.write_refusal.clone());
        let full = || why_limits_refuse(&status.applied, self.requests.refuses_sessions());
        chain.or_else(|| self.why_primary_refuses(status, is_primary)).or_else(full)
    }

    /// Explains why this node, as the primary, gets no entries committed. None if it does, or isn't the primary.
    fn why_primary_refuses(&self, status: &NodeStatus, is_primary: bool) -> Option<String> {
        if !is_primary {
            return None;
        }
        let name = &self.config().name;
        if !status.room.open {
            return Some(format!("the disk of {name}, the primary, is full"));
        }
        let (committed, waited) = self.commits.stalled(Instant::now())?;
        let lacking = status.members.iter().filter(|(member, matched)| member.voter && *matched <= committed);
        let lacking = lacking.filter(|(member, _)| member.disk != self.identity.disk);
        let lacking: Vec<&str> = lacking.map(|(member, _)| member.node.as_str()).collect();
        let lacking = if lacking.is_empty() { String::new() } else { format!(" by {}", lacking.join(", ")) };
        Some(format!("no entry has been committed for {} s: new ones aren't stored{lacking}", waited.as_secs()))
    }

    /// Describes the problems of a running member. Empty if there are none.
    fn describe_problems(&self, status: &NodeStatus, role: ReplicaRole, silent_for: Option<Duration>) -> String {
        let replica = &self.identity.replica;
        if let Some(refused) = replica.refusal() {
            return refused;
        }
        let why_waiting = self.why_waiting();
        let lacks_primary = self.lacks_primary(status, role, silent_for);
        let trouble = match why_waiting {
            Some(why) => why,
            None if lacks_primary => replica.why_no_primary(),
            None => String::new(),
        };
        let mut unheard = replica.unheard();
        if !lacks_primary {
            // While a primary is confirmed, members that are down are no problem for this node. But a peer that refuses
            // this node may be the reason why it can't serve.
            let confirmed = self.requests.health().borrow().confirmed;
            unheard.retain(|peer| !confirmed && !peer.is_down);
        }
        let voters = status.members.iter().filter(|(member, _)| member.voter).count();
        joined([&trouble, &explain_unheard_peers(&unheard, voters)])
    }

    /// Explains what this node's state machine lacks, a module or an image, before it can apply more of the log. None
    /// if it lacks nothing.
    fn why_waiting(&self) -> Option<String> {
        let applied = self.requests.applied();
        let (awaited_module, index) = {
            let applied = applied.borrow();
            (applied.awaited_module, applied.index())
        };
        if let Some(module) = awaited_module {
            let why = self.modules.shelf.why_missing(module);
            let why = if why.is_empty() { why } else { format!(" ({why})") };
            return Some(format!(
                "it stands still until it has the module {module}, which its log activates and no peer has given it yet{why}; `replicator module upload` \
                 gives it one"
            ));
        }
        let why = self.images.why_image_missing(index)?;
        Some(format!("it needs the whole state from a peer, and can't have it yet: {why}; it goes on asking"))
    }

    /// Whether this node knows no primary that has confirmed its role, or its chain has a problem.
    fn lacks_primary(&self, status: &NodeStatus, role: ReplicaRole, silent_for: Option<Duration>) -> bool {
        if let Some(chain) = &status.chain
            && !chain.detail.is_empty()
        {
            return true;
        }
        let voters = status.members.iter().filter(|(member, _)| member.voter).count();
        let unconfirmed = role != ReplicaRole::Learner
            && status.applied.genesis.is_some()
            && !self.requests.health().borrow().confirmed;
        let silent = status.chain.is_none() && voters > 1 && silent_for.is_some_and(|silent| silent > QUORUM_SILENCE);
        status.primary.is_none() || unconfirmed || silent
    }
}

/// Explains why requests are refused at a limit that the application's data has reached. None if they aren't.
fn why_limits_refuse(applied: &AppliedState, refuses_sessions: bool) -> Option<String> {
    let refusing = applied.fullness.iter().find(|fullness| match fullness.limit {
        Limit::MemoryPages => applied.memory_refusals >= MEMORY_REFUSALS,
        Limit::Sessions => refuses_sessions && fullness.used >= fullness.max,
        _ => false,
    })?;
    let whom = if refusing.limit == Limit::Sessions { "new clients" } else { "requests that need more memory" };
    Some(format!("{whom} are refused: {refusing}"))
}

/// Warns if this node would soon lack the memory for a swap, in which the module's `used` bytes are needed twice. `free`
/// returns the node's free memory.
fn short_of_memory(used: u64, free: impl FnOnce() -> u64) -> Option<String> {
    let free = (used >= SWAP_WARNING_BYTES_MIN).then(free).filter(|free| *free < used / 2 * 3)?;
    Some(format!(
        "it has {} MiB of memory free, and activating another module takes about {} MiB; give it more memory before the state grows",
        free >> 20,
        used >> 20
    ))
}

/// Warns of the module's timers that keep failing. None if there are none.
fn failing_timers(count: u64) -> Option<String> {
    match count {
        0 => None,
        1 => Some("a timer of the module keeps failing, and `replicator timers` says why".to_owned()),
        _ => Some(format!("{count} timers of the module keep failing, and `replicator timers` says why")),
    }
}

/// Joins two texts with a semicolon, unless one of them is empty.
fn joined([first, second]: [&str; 2]) -> String {
    let separator = if first.is_empty() || second.is_empty() { "" } else { "; " };
    format!("{first}{separator}{second}")
}

/// Describes this node's disk as slow. None if it isn't.
fn slow_disk(latency: Duration) -> Option<String> {
    let ms = latency.as_millis();
    (latency >= SLOW_LATENCY).then(|| format!("it is slow: its disk takes {ms} ms to make a write durable"))
}

/// Describes the effect of a full disk on this node. None if there is room.
fn disk_full(status: &NodeStatus) -> Option<String> {
    let free = status.room.free_bytes >> 20;
    match status.condition {
        _ if status.room.open => None,
        NodeCondition::Running(ReplicaRole::Primary) => {
            Some(format!("its disk is full ({free} MiB free): writes are refused until there is room, reads go on"))
        }
        _ if status.room.stalled => {
            Some(format!("its disk is full ({free} MiB free): its log waits for room, and it goes on by itself"))
        }
        _ => Some(format!("its disk is full ({free} MiB free): as primary it would refuse writes")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_warns_before_a_swap_stops_fitting_its_memory() {
        let warning = |used_mib: u64, free_mib: u64| short_of_memory(used_mib << 20, || free_mib << 20);
        assert_eq!([warning(100, 150), warning(2, 1)], [None, None]);
        assert!(warning(100, 149).is_some_and(|text| text.contains("149 MiB") && text.contains("about 100 MiB")));
    }
}
