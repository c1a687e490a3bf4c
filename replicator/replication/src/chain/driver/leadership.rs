//! Moves the leadership of the configuration group to the node that can best coordinate the chain.
//!
//! An election picks any voter that reaches a majority. But a coordinator can only use the replicas that it hears, and
//! should outlive the primary. So at each tick the leader compares itself with the other voters, by their measurements.

use replicator_chain::{CoordinatorPhase, Measurements};
use replicator_types::DiskId;

use super::{Driver, DriverParts};
use crate::Member;

/// Ticks between the first two attempts to transfer the configuration group's leadership to a witness. Doubles each
/// time, because a witness with a slow disk needs seconds to take over, and another attempt would interrupt it.
/// Measured round trips and flushes are added.
pub(super) const TRANSFER_TICKS: u64 = 20;
const TRANSFER_TICKS_MAX: u64 = 200;
/// How much longer than usual a stuck coordinator waits for its successor's disk, at most.
const GRACE_TICKS_MAX: u64 = 1_200;
/// For this long after a replica's death, other nodes may still report that they reach it.
const REPORT_LAG_TICKS: u64 = 3 * Measurements::PERIOD_TICKS;

impl Driver {
    /// Transfers the configuration group's leadership to a node that could make a longer chain. Otherwise a replica
    /// transfers it to a witness: if the chain's primary led the group too, its death would cost an election before the
    /// chain could be repaired.
    pub(super) fn pass_leadership(&mut self) {
        let (is_witness, better) = (self.parts.replica.is_none(), self.better_connected_voter());
        self.worse_connected_ticks = if better.is_some() { self.worse_connected_ticks + 1 } else { 0 };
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
        // The successor would have to begin the attempt anew. One that is stuck may go better there.
        let (status, allowance) = (self.parts.coordinator.status(), self.parts.coordinator.allowance_ticks());
        let is_changing = !matches!(status.phase, CoordinatorPhase::Watching | CoordinatorPhase::Unfounded);
        if is_changing && status.ticks < TRANSFER_TICKS + allowance {
            return;
        }
        // The successor would also begin anew to wait for the members, as after a start of all nodes.
        let waits = !is_changing && !status.waiting_for.is_empty() && status.trouble.is_some();
        if waits && better.is_none() && status.ticks < TRANSFER_TICKS_MAX + allowance {
            return;
        }
        self.next_transfer = (self.ticks + wait + allowance, (2 * wait).min(TRANSFER_TICKS_MAX));
        // A stuck chain may depend on this transfer. Each attempt then waits longer, so that no disk is too slow for all.
        let grace_ticks = if is_changing { self.worse_connected_ticks.min(GRACE_TICKS_MAX) } else { 0 };
        let (group, grace) = (self.parts.group.clone(), self.parts.tick * grace_ticks as u32);
        self.transfer = Some(tokio::spawn(async move {
            if let Err(error) = group.hand_over(disk, grace).await {
                tracing::debug!(%error, "the configuration group's leader stays for now");
            }
        }));
    }

    /// The voter that could make the longest chain, if this node leads and could only make a shorter one. A leader that
    /// is cut off from replicas may keep its majority, so no election replaces it. But every other majority shares a
    /// node with that one.
    fn better_connected_voter(&self) -> Option<DiskId> {
        let DriverParts { coordinator, mesh, own, .. } = &self.parts;
        let own_length = self.leads().then(|| coordinator.longest_chain(own.disk))??;
        let voters = self.members.iter().filter(|member| member.voter && mesh.is_open(member.disk));
        let rank = |member: &Member| Some((coordinator.longest_chain(member.disk)?, member.witness, member.disk));
        let (length, _, disk) = voters.filter_map(rank).max()?;
        (length > own_length).then_some(disk)
    }

    /// The nearest witness, unless it is farther away than the replicas: the four round trips of each change would then
    /// cost more than an election.
    fn near_witness(&self) -> Option<DiskId> {
        let voters = self.members.iter().filter(|member| member.voter && self.parts.mesh.is_open(member.disk));
        let measured = |member: &Member| Some((*self.meter.last.round_trips.get(&member.disk)?, member.disk));
        let length = |disk| self.parts.coordinator.longest_chain(disk);
        let own_length = length(self.parts.own.disk).unwrap_or_default();
        // A witness whose report is only late may reach fewer replicas, and would pass the leadership back.
        let is_late = |disk| own_length > 0 && self.parts.mesh.measuring_disks().any(|measuring| measuring == disk);
        let is_fit = |member: &&Member| {
            member.witness && length(member.disk).map_or(!is_late(member.disk), |theirs| theirs >= own_length)
        };
        let (nearest, disk) = voters.clone().filter(is_fit).filter_map(measured).min()?;
        let (farthest, _) = voters.filter(|member| !member.witness).filter_map(measured).max().unwrap_or_default();
        (nearest <= farthest + 2 * self.parts.tick).then_some(disk)
    }
}
