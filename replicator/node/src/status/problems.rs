//! Diagnoses a node's problems, and classifies them as faults or advice.
//!
//! A *fault* is a current failure. *Advice* warns of something that works, but slowly or not for much longer. Network
//! latency alone is never a fault.

use std::time::Duration;

use replicator_machine::{free_host_memory, limits::Limit};
use replicator_replication::{ReplicaRole, SLOW_LATENCY};
use tokio::time::Instant;

use super::{NodeCondition, NodeStatus, describe_lag};
use crate::{
    Node,
    apply::AppliedState,
    replica::{QUORUM_SILENCE, RunningReplica, explain_unheard_peers},
    requests::Health,
    stewardship::explain_placement,
};

/// Writes are reported as rejected once this many consecutive requests have run out of memory. A single failure may
/// just be a large request.
const MEMORY_REFUSALS: u32 = 3;

/// No warning about the memory for a module swap is given while the module uses less than this.
const SWAP_WARNING_BYTES_MIN: u64 = 16 << 20;

/// What a state machine is waiting for before it can apply more entries.
pub(super) struct Wait {
    /// The reason alone, which readiness reports. Every node that joins waits like this for a moment.
    pub(super) why: String,
    /// What the operator can do if the wait lasts. May be empty.
    advice: &'static str,
}

impl Node {
    /// Lists this node's faults, causes before effects. `trouble` describes its problem with the replication group, or
    /// is empty.
    pub(super) fn find_faults(&self, status: &NodeStatus, trouble: String) -> Vec<String> {
        let full = disk_full(status).filter(|_| !self.config().witness);
        let faults = [hung_disk(status.flush_time), full, status.load.describe_overload(), Some(trouble)];
        let mut faults: Vec<String> = faults.into_iter().flatten().filter(|fault| !fault.is_empty()).collect();
        if faults.is_empty() {
            let Health { started, is_learner, lag, .. } = self.health.get();
            let lag =
                lag.filter(|_| started && !is_learner).map(|lag| format!("it isn't ready: {}", describe_lag(lag)));
            faults.extend(status.write_refusal.clone().or(lag));
        }
        faults.extend(failing_timers(status.applied.failing_timers));
        faults
    }

    /// Lists the warnings for a running member.
    pub(super) fn find_advice(&self, status: &NodeStatus) -> Vec<String> {
        let mut advice = match &status.chain {
            // In a chain, the coordinator reports all slow disks, because every write waits for the slowest member.
            Some(chain) => chain.advice.clone(),
            None => slow_disk(status.flush_time).into_iter().collect(),
        };
        advice.extend(Some(self.clocks.describe_problem(status.applied.time)).filter(|text| !text.is_empty()));
        let fullness = &status.applied.fullness;
        advice.extend(fullness.iter().filter_map(|fullness| fullness.warning()));
        let memory = fullness.iter().find(|fullness| fullness.limit == Limit::MemoryPages);
        advice.extend(memory.and_then(|memory| short_of_memory(memory.used, free_host_memory)));
        // Omit the timer's arguments, because clients may read the status.
        advice.extend(status.applied.costly_timer.as_ref().map(|timer| {
            format!(
                "a timer or a workflow step has used {} % of its fuel, and the node's log names it; \
                 split its work, or raise the fuel with `replicator limits --apply-fuel`",
                timer.percent
            )
        }));
        advice.extend(explain_placement(&self.identity));
        advice
    }

    /// Explains why the cluster accepts no writes although it has a primary. `None` if it accepts writes, or this node
    /// has lost contact with the primary.
    pub(super) fn why_no_writes(&self, status: &NodeStatus, running: &RunningReplica) -> Option<String> {
        self.identity.replica.check_primary().ok()?;
        let chain = status.chain.as_ref().and_then(|chain| chain.write_refusal.clone());
        let full = || why_limits_refuse(&status.applied, self.sessions.refuses_sessions());
        chain.or_else(|| self.why_primary_refuses(status, running)).or_else(full)
    }

    /// Explains why this node, as the primary, can't commit entries. `None` if it can, or isn't the primary.
    fn why_primary_refuses(&self, status: &NodeStatus, running: &RunningReplica) -> Option<String> {
        if !running.is_primary() {
            return None;
        }
        let name = &self.config().name;
        if !status.room.open {
            return Some(format!("the disk of {name}, the primary, is full"));
        }
        let stall = self.commits.stalled(Instant::now(), running.strategy.group().round_trip_max())?;
        let needed = status.members.iter().filter(|(member, _)| match &status.chain {
            Some(chain) => chain.members.iter().any(|linked| linked.disk == member.disk),
            None => member.voter,
        });
        let durable = needed.map(|(member, matched)| {
            (member.node.as_str(), if member.disk == self.identity.disk { status.durable } else { *matched })
        });
        Some(stall.describe(durable, status.chain.is_some()))
    }

    /// Describes why a running member is excluded, can't apply the log or has no primary. Empty if there is no such
    /// problem.
    pub(super) fn describe_trouble(&self, status: &NodeStatus, running: &RunningReplica) -> String {
        let replica = &self.identity.replica;
        if let Some(refused) = replica.refusal() {
            return refused;
        }
        let why_waiting = self.why_waiting();
        let lacks_primary = self.lacks_primary(status, running);
        let trouble = match why_waiting {
            Some(Wait { why, advice }) => joined([&why, advice]),
            None if lacks_primary => replica.why_no_primary(),
            None => String::new(),
        };
        let mut unheard = replica.unheard();
        if !lacks_primary {
            // With a primary, members that are down don't affect this node. But if its health check fails, a peer that
            // rejects it may be the cause.
            let confirmed = self.health.get().confirmed;
            unheard.retain(|peer| !confirmed && !peer.is_down);
        }
        // Don't report permanent non-voters: starting them wouldn't restore a quorum.
        unheard
            .retain(|peer| !status.members.iter().any(|(member, _)| member.node == peer.node && member.never_votes()));
        let voters = status.members.iter().filter(|(member, _)| member.voter).count();
        joined([&trouble, &explain_unheard_peers(&unheard, voters)])
    }

    /// Explains which module or image the state machine is waiting for before it can apply more entries. `None` if it
    /// isn't blocked.
    pub(super) fn why_waiting(&self) -> Option<Wait> {
        let applied = self.requests.applied();
        let (awaited_module, index) = {
            let applied = applied.borrow();
            (applied.awaited_module, applied.index())
        };
        if let Some(module) = awaited_module {
            let why = self.modules.module_cache.why_missing(module);
            let why = if why.is_empty() { why } else { format!(" ({why})") };
            let why = format!(
                "it stands still until it has the module {module}, which its log activates and no peer has given it yet{why}"
            );
            return Some(Wait { why, advice: "`replicator module upload` gives it one" });
        }
        let why = self.images.why_image_missing(index)?;
        let why = format!("it needs the whole state from a peer, and can't have it yet: {why}; it goes on asking");
        Some(Wait { why, advice: "" })
    }

    /// Returns true if no primary is known or confirmed, this primary has lost contact with its quorum, or the chain
    /// reports a problem.
    fn lacks_primary(&self, status: &NodeStatus, running: &RunningReplica) -> bool {
        if let Some(chain) = &status.chain
            && !chain.detail.is_empty()
        {
            return true;
        }
        let voters = status.members.iter().filter(|(member, _)| member.voter).count();
        let unconfirmed = status.condition != NodeCondition::Running(ReplicaRole::Learner)
            && status.applied.genesis.is_some()
            && !self.health.get().confirmed;
        let silence_max = QUORUM_SILENCE + 2 * running.strategy.group().round_trip_max();
        let silent_for = running.strategy.progress().quorum_silent_for;
        let silent = status.chain.is_none() && voters > 1 && silent_for.is_some_and(|silent| silent > silence_max);
        status.primary.is_none() || unconfirmed || silent
    }
}

/// Explains that requests are rejected because the application has reached its memory or session limit. `None`
/// otherwise.
fn why_limits_refuse(applied: &AppliedState, refuses_sessions: bool) -> Option<String> {
    let refusing = applied.fullness.iter().find(|fullness| match fullness.limit {
        Limit::MemoryPages => applied.memory_refusals >= MEMORY_REFUSALS,
        Limit::Sessions => refuses_sessions && fullness.used >= fullness.max,
        _ => false,
    })?;
    let whom = if refusing.limit == Limit::Sessions { "new clients" } else { "requests that need more memory" };
    Some(format!("{whom} are refused: {refusing}"))
}

/// Warns if `free() < 1.5 * used`, where `used` is the module's memory and `free` returns the node's free memory, in
/// bytes. A swap (module replacement) needs about `used` more bytes.
fn short_of_memory(used: u64, free: impl FnOnce() -> u64) -> Option<String> {
    let free = (used >= SWAP_WARNING_BYTES_MIN).then(free).filter(|free| *free < used / 2 * 3)?;
    Some(format!(
        "it has {} MiB of memory free, and activating another module takes about {} MiB; give it more memory before the state grows",
        free >> 20,
        used >> 20
    ))
}

/// Reports that `count` of the module's timers keep failing. `None` if `count` is 0.
fn failing_timers(count: u64) -> Option<String> {
    match count {
        0 => None,
        1 => Some("a timer of the module keeps failing, and `replicator timers` says why".to_owned()),
        _ => Some(format!("{count} timers of the module keep failing, and `replicator timers` says why")),
    }
}

/// Joins two strings, with a semicolon if both are non-empty.
fn joined([first, second]: [&str; 2]) -> String {
    let separator = if first.is_empty() || second.is_empty() { "" } else { "; " };
    format!("{first}{separator}{second}")
}

/// Describes a slow disk, given its flush `latency`. `None` if the disk is fast or hung.
fn slow_disk(latency: Duration) -> Option<String> {
    let ms = latency.as_millis();
    let is_slow = (SLOW_LATENCY..NodeStatus::DISK_HANGS_AFTER).contains(&latency);
    is_slow.then(|| format!("it is slow: its disk takes {ms} ms to make a write durable"))
}

/// Describes a hung disk, given its flush `latency`. `None` if the disk isn't hung.
fn hung_disk(latency: Duration) -> Option<String> {
    let (hangs, seconds) = (latency >= NodeStatus::DISK_HANGS_AFTER, latency.as_secs());
    hangs.then(|| format!("its disk hangs: it takes {seconds} s or more to make a write durable"))
}

/// Describes the effect of a full disk on this node. `None` if the disk has free space.
fn disk_full(status: &NodeStatus) -> Option<String> {
    let free = status.room.free_bytes >> 20;
    match status.condition {
        _ if status.room.open => None,
        NodeCondition::Running(ReplicaRole::Primary) => Some(format!(
            "its disk is full ({free} MiB free): writes are refused until there is free space, reads go on"
        )),
        _ if status.room.stalled => {
            Some(format!("its disk is full ({free} MiB free): its log waits for free space, and it goes on by itself"))
        }
        _ => Some(format!("its disk is full ({free} MiB free): as primary it would refuse writes")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disk_is_either_slow_or_hung() {
        let found = |time| (slow_disk(time).is_some(), hung_disk(time).is_some());
        let times = [5, 4_200, 14_000].map(Duration::from_millis);
        assert_eq!(times.map(found), [(false, false), (true, false), (false, true)]);
    }

    #[test]
    fn node_warns_before_a_swap_stops_fitting_its_memory() {
        let warning = |used_mib: u64, free_mib: u64| short_of_memory(used_mib << 20, || free_mib << 20);
        assert_eq!([warning(100, 150), warning(2, 1)], [None, None]);
        assert!(warning(100, 149).is_some_and(|text| text.contains("149 MiB") && text.contains("about 100 MiB")));
    }
}
