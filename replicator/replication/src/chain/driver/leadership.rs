//! Moves the leadership of the configuration group to the node best suited to coordinate the chain.
//!
//! Raft elects any voter that reaches a quorum. But a coordinator can build a chain only from replicas that it reaches,
//! and should survive the primary's failure. So on each tick, the leader compares its connectivity with the other
//! voters' measurements.

use replicator_chain::{CoordinatorPhase, Measurements};
use replicator_types::DiskId;

use super::{Driver, DriverParts};
use crate::Member;

/// Ticks before the first attempt to transfer the configuration group's leadership, and the initial backoff. The
/// backoff doubles, because a successor with a slow disk needs seconds to take over, and a retry would interrupt it. An
/// allowance for network and fsync latency is added.
pub(super) const TRANSFER_TICKS: u64 = 20;
const TRANSFER_TICKS_MAX: u64 = 200;
/// Maximum extra time that a stuck coordinator gives its successor to catch up.
const GRACE_TICKS_MAX: u64 = 1_200;
/// How long after a replica's failure other nodes' measurements may still show it as reachable.
const REPORT_LAG_TICKS: u64 = 3 * Measurements::PERIOD_TICKS;

impl Driver {
    /// Transfers the configuration group's leadership to a voter that could form a longer chain. Failing that, a
    /// replica transfers it to a witness: if the primary also led the group, its failure would require an election
    /// before the chain could be repaired.
    pub(super) fn pass_leadership(&mut self) {
        let (is_witness, better) = (self.parts.replica.is_none(), self.better_connected_voter());
        self.worse_connected_ticks = if better.is_some() { self.worse_connected_ticks + 1 } else { 0 };
        if self.transfer_grace_ticks > 0 && (!self.leads() || self.is_chain_working()) {
            self.transfer_grace_ticks = 0;
        }
        if !self.leads() || is_witness && better.is_none() {
            self.next_transfer = (self.ticks + TRANSFER_TICKS, TRANSFER_TICKS);
            return;
        }
        let better = better.filter(|_| self.worse_connected_ticks >= REPORT_LAG_TICKS);
        let (next, wait) = self.next_transfer;
        if self.ticks < next || self.transfer.as_ref().is_some_and(|transfer| !transfer.is_finished()) {
            return;
        }
        let Some(disk) = better.or_else(|| self.near_witness().filter(|_| !is_witness)) else { return };
        // Don't interrupt a reconfiguration, which the successor would have to restart, unless it is stuck.
        let (status, allowance) = (self.parts.coordinator.status(), self.parts.coordinator.allowance_ticks());
        let is_changing = !matches!(status.phase, CoordinatorPhase::Watching | CoordinatorPhase::Unfounded);
        if is_changing && status.ticks < TRANSFER_TICKS + allowance {
            return;
        }
        // A successor would also restart the wait for missing members, as after a restart of all nodes.
        let waits = !is_changing && !status.waiting_for.is_empty() && status.trouble.is_some();
        if waits && better.is_none() && status.ticks < TRANSFER_TICKS_MAX + allowance {
            return;
        }
        self.next_transfer = (self.ticks + wait + allowance, (2 * wait).min(TRANSFER_TICKS_MAX));
        // A stuck chain may depend on this transfer. So the grace period grows, until even a slow disk has enough time.
        // It also doubles with each attempt, because one late measurement on a lossy link resets `worse_connected_ticks`.
        let doubled = if better.is_some() { 2 * self.transfer_grace_ticks } else { 0 };
        let grace_ticks = if is_changing { self.worse_connected_ticks.max(doubled).min(GRACE_TICKS_MAX) } else { 0 };
        self.transfer_grace_ticks = self.transfer_grace_ticks.max(grace_ticks);
        let (group, grace) = (self.parts.group.clone(), self.parts.tick * grace_ticks as u32);
        self.transfer = Some(tokio::spawn(async move {
            if let Err(error) = group.hand_over(disk, grace).await {
                tracing::debug!(%error, grace_ticks, "the configuration group's leader stays for now");
            }
        }));
    }

    /// Whether the coordinator only watches the chain, and sees no trouble.
    fn is_chain_working(&self) -> bool {
        let status = self.parts.coordinator.status();
        status.phase == CoordinatorPhase::Watching && status.trouble.is_none()
    }

    /// Returns the voter that could form the longest chain, if this node leads and could form only a shorter chain. A
    /// leader that is partitioned from replicas may keep its quorum, so no election would replace it. But that quorum
    /// intersects every other quorum, so the leader reaches a node of each.
    fn better_connected_voter(&self) -> Option<DiskId> {
        let DriverParts { coordinator, mesh, own, .. } = &self.parts;
        let own_length = self.leads().then(|| coordinator.longest_chain(own.disk))??;
        let voters = self.members.iter().filter(|member| member.voter && mesh.is_open(member.disk));
        let rank = |member: &Member| Some((coordinator.longest_chain(member.disk)?, member.witness, member.disk));
        let (length, _, disk) = voters.filter_map(rank).max()?;
        (length > own_length).then_some(disk)
    }

    /// Returns the nearest witness that could form as long a chain as this node. `None` if its round-trip time exceeds
    /// the farthest replica's by over two ticks: the four round trips of a reconfiguration would then cost more than an
    /// election.
    fn near_witness(&self) -> Option<DiskId> {
        let voters = self.members.iter().filter(|member| member.voter && self.parts.mesh.is_open(member.disk));
        let measured = |member: &Member| Some((*self.meter.last.round_trips.get(&member.disk)?, member.disk));
        let length = |disk| self.parts.coordinator.longest_chain(disk);
        let own_length = length(self.parts.own.disk).unwrap_or_default();
        // Skip a witness whose measurements are still due. It may reach fewer replicas, and would hand leadership back.
        let is_fit = |member: &&Member| {
            member.witness && length(member.disk).map_or(own_length == 0, |theirs| theirs >= own_length)
        };
        let (nearest, disk) = voters.clone().filter(is_fit).filter_map(measured).min()?;
        let (farthest, _) = voters.filter(|member| !member.witness).filter_map(measured).max().unwrap_or_default();
        (nearest <= farthest + 2 * self.parts.tick).then_some(disk)
    }
}
