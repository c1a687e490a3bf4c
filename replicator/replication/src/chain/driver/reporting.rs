//! Publishes the driver's view of the chain, with diagnostics for operators.

use replicator_chain::{ChainRole, MemberId, Replica};

use super::Driver;
use crate::{ChainView, GroupView, Member, ReplicaRole};

/// Ticks without a connected quorum of the configuration group before that is reported. An allowance for network and
/// fsync latency is added.
const CUT_OFF_TICKS: u64 = 20;
/// Ticks for which the chain may be interrupted before it is reported as rejecting writes. A normal reconfiguration is
/// faster. An allowance for network and fsync latency is added.
const INTERRUPTED_TICKS: u64 = 20;

impl Driver {
    pub(super) fn chain_names(&self, chain: &[MemberId]) -> String {
        let name = |member_id: &MemberId| {
            let member = self.members.iter().find(|member| member.disk == member_id.disk);
            member.map_or_else(|| member_id.disk.to_string(), |member| member.node.clone())
        };
        chain.iter().map(name).collect::<Vec<_>>().join(" → ")
    }

    /// Returns true if `ticks` exceeds `limit`, which suits a LAN, plus the allowance for network and fsync latency.
    fn exceeds(&self, ticks: u64, limit: u64) -> bool {
        ticks > limit && ticks - limit > self.parts.coordinator.allowance_ticks()
    }

    /// Returns a message for operators if this node has been cut off from a quorum of the configuration group. Judges
    /// by open connections, because Raft remembers the last leader long after it has died.
    fn group_trouble(&self) -> Option<String> {
        if !self.exceeds(self.cut_off_ticks, CUT_OFF_TICKS) {
            return None;
        }
        let away: Vec<&str> = self.voters_away().map(|member| member.node.as_str()).collect();
        let voters = self.members.iter().filter(|member| member.voter);
        let (count, witnesses) = (voters.clone().count(), voters.filter(|member| member.witness).count());
        let help = match witnesses {
            0 => "; a chain with witnesses (`replicator witness`) outlives more deaths",
            _ => "",
        };
        Some(format!(
            "no majority of the {count} nodes that decide about the chain can be reached ({} away): it can't be changed, so writes and linearizable reads wait \
             while a member of it is dead. Start nodes again, or fix this node's network, until it \
             reaches {} of the {count}{help}",
            away.join(", "),
            count / 2 + 1
        ))
    }

    pub(super) fn voters_away(&self) -> impl Iterator<Item = &Member> {
        let away = |member: &&Member| member.disk != self.parts.own.disk && !self.parts.mesh.is_open(member.disk);
        self.members.iter().filter(|member| member.voter).filter(away)
    }

    /// Describes why the coordinator is stuck or, failing that, why it is reconfiguring. Empty if neither applies.
    fn trouble(&self) -> String {
        let progress = self.parts.coordinator.status();
        self.replace_disk_ids(progress.trouble.or(progress.reason).unwrap_or_default())
    }

    /// Replaces the members' replica ids in the text `told` with their node names.
    pub(super) fn replace_disk_ids(&self, told: String) -> String {
        self.members.iter().fold(told, |told, member| told.replace(&member.disk.to_string(), &member.node))
    }

    /// Returns true if this replica is a chain member that can't replicate: it is sealed, or its successor's response
    /// is overdue. A sealed learner doesn't count.
    pub(super) fn is_interrupted(&self) -> bool {
        let is_member =
            self.record.configuration.as_ref().is_some_and(|now| now.member_id(self.parts.own.disk).is_some());
        let status = self.parts.replica.as_ref().filter(|_| is_member).map(Replica::status);
        status.is_some_and(|status| {
            status.role == ChainRole::Sealed
                || status.link.is_some_and(|link| self.parts.coordinator.is_overdue(self.parts.own.disk, link))
        })
    }

    /// Returns why the chain rejects writes, as far as this node knows, or `None` if it accepts them.
    fn why_no_writes(&self, detail: &str) -> Option<String> {
        let Some(configuration) = &self.record.configuration else {
            // A member may lack the configuration record, for example after losing the group's log, and still know the
            // chain from its predecessor.
            let is_member = self.parts.replica.as_ref().is_some_and(|replica| !replica.status().chain.is_empty());
            return (!is_member).then(|| "there is no chain yet".to_owned());
        };
        let (length, least) = (configuration.chain.len(), self.least_in_force as usize);
        if length < least {
            let members = self.chain_names(&configuration.chain);
            return Some(format!(
                "the chain has {length} of the {least} replicas that writes need ({members}): start or add a replica, \
                 or accept fewer copies with `replicator limits --least-length {length}`"
            ));
        }
        let seconds = (self.parts.tick * u32::try_from(self.interrupted_ticks).unwrap_or(u32::MAX)).as_secs();
        let why = if detail.is_empty() { "a member doesn't answer, or the chain is being changed" } else { detail };
        self.exceeds(self.interrupted_ticks, INTERRUPTED_TICKS)
            .then(|| format!("the chain has not worked for {seconds} s: {why}"))
    }

    /// Publishes this node's [`GroupView`] and [`ChainView`].
    pub(super) fn publish_state(&mut self) {
        let status = self.parts.replica.as_ref().map(Replica::status);
        let configuration = self.record.configuration.as_ref();
        // A witness has no `Replica`, so it takes the chain from the configuration record.
        let (epoch, chain) = match &status {
            Some(status) => (status.epoch, status.chain.clone()),
            None => configuration.map_or_else(Default::default, |now| (now.epoch, now.chain.clone())),
        };
        let role = match status.as_ref().map(|status| status.role) {
            None => ReplicaRole::Witness,
            Some(ChainRole::Primary) => ReplicaRole::Primary,
            Some(ChainRole::Middle | ChainRole::Tail) => ReplicaRole::Follower,
            Some(ChainRole::Sealed) if chain.contains(&self.parts.own) => ReplicaRole::Candidate,
            // A learner is also sealed before it joins, for seconds if its disk is slow. It must not count as ready
            // yet.
            Some(ChainRole::Idle | ChainRole::Learner | ChainRole::Sealed) => ReplicaRole::Learner,
        };
        let primary = chain.first().map(|member_id| member_id.disk);
        let view = GroupView { role, epoch, primary, members: self.members.clone() };
        view.publish(&self.parts.view);
        let detail = match self.group_trouble() {
            Some(trouble) => trouble,
            // An isolated coordinator would mistake its own disconnection for the failure of all others.
            None if self.leads() && self.cut_off_ticks == 0 => self.trouble(),
            None => String::new(),
        };
        let write_refusal = self.why_no_writes(&detail);
        self.parts.chain.send_replace(ChainView {
            epoch,
            members: chain,
            least_length: self.record.least_chain,
            sealed: status.as_ref().map(|status| status.promise.epoch).unwrap_or_default(),
            committed: status.as_ref().and_then(|status| Some(status.commit?.index)),
            link: status.and_then(|status| status.link),
            tick: self.parts.tick,
            detail,
            advice: self.advice.clone(),
            write_refusal,
            // Raft remembers the last leader long after it has died.
            coordinator: self.leader.filter(|_| !self.exceeds(self.cut_off_ticks, CUT_OFF_TICKS)),
        });
    }
}
