//! The coordinator's status for operators: its phase, why it reconfigures the chain, and what it waits for.

use replicator_types::DiskId;

use super::{Coordinator, Reason, Stage};
use crate::{Configuration, ConfigurationCommand};

/// What a coordinator is currently doing, for status output.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CoordinatorPhase {
    /// This node doesn't lead the configuration group.
    Following,
    /// There is no configuration yet.
    Unfounded,
    /// The chain needs no change, or none is possible.
    Watching,
    /// Waiting for the configuration group to grant a reconfiguration attempt.
    Granting,
    /// Waiting for the members to promise that they acknowledge nothing more in this epoch.
    Sealing,
    /// Waiting for the replicas to truncate or extend their logs to the same position.
    Equalising,
    /// Waiting for the configuration group to commit the next epoch.
    Configuring,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CoordinatorStatus {
    pub phase: CoordinatorPhase,
    /// How many ticks the phase has taken so far.
    pub ticks: u64,
    /// Why the chain is being reconfigured. `None` if it isn't.
    pub reason: Option<String>,
    /// The replicas whose response or heartbeat the coordinator is waiting for.
    pub waiting_for: Vec<DiskId>,
    /// The chain's problem and its remedy, for operators. `None` if there is no problem.
    pub trouble: Option<String>,
}

fn join_ids(disks: impl IntoIterator<Item = DiskId>) -> String {
    disks.into_iter().map(|disk| disk.to_string()).collect::<Vec<_>>().join(", ")
}

impl Coordinator {
    /// This coordinator's current status. Its messages name replicas by [`DiskId`].
    #[must_use]
    pub fn status(&self) -> CoordinatorStatus {
        let phase = match (&self.stage, self.configuration()) {
            _ if !self.leading => CoordinatorPhase::Following,
            (_, None) => CoordinatorPhase::Unfounded,
            (Stage::Watching, _) => CoordinatorPhase::Watching,
            (Stage::Proposing(ConfigurationCommand::Attempt { .. }), _) => CoordinatorPhase::Granting,
            (Stage::Sealing(_), _) => CoordinatorPhase::Sealing,
            (Stage::Equalising(_), _) => CoordinatorPhase::Equalising,
            (Stage::Proposing(_), _) => CoordinatorPhase::Configuring,
        };
        let reason = self.reason.map(|reason| match reason {
            Reason::Silent(disk) => format!("{disk} sends no heartbeats"),
            Reason::Restarted(disk) => format!("{disk} has started again"),
            Reason::Sealed(disk) => format!("{disk} is sealed by an earlier attempt"),
            Reason::Stuck(from, to) => format!("{from} gets no acknowledgements from {to}"),
            Reason::Stalled(disk) => format!("nothing that {disk} sends is committed"),
            Reason::Slow(disk) => format!("{disk} is slow"),
            Reason::Learner(disk) => format!("{disk} can be let in"),
            Reason::HeldBack(disk) => format!("{disk} is held back by its promise"),
            Reason::Requested => "an operator requested it".into(),
        });
        let trouble = self.configuration().filter(|_| self.leading).and_then(|c| self.describe_problem(c));
        CoordinatorStatus {
            phase,
            ticks: self.now - self.stage_since,
            reason,
            waiting_for: self.missing_disks(),
            trouble,
        }
    }

    fn missing_disks(&self) -> Vec<DiskId> {
        let mut missing = self.unanswered();
        if self.leading && matches!(self.stage, Stage::Watching) {
            missing.extend(self.eligible().filter(|disk| !self.is_alive(*disk)));
        }
        missing
    }

    fn describe_problem(&self, configuration: &Configuration) -> Option<String> {
        let epoch = configuration.epoch;
        let chain = configuration.chain.iter().map(|member| member.disk);
        let regressed: Vec<_> = chain.clone().filter(|disk| self.is_regressed(*disk)).collect();
        if self.eligible().all(|disk| self.is_silent(disk)) {
            let lost = match join_ids(regressed.iter().copied()) {
                lost if lost.is_empty() => lost,
                lost => format!(", and {lost} lost what it had confirmed"),
            };
            let start = match join_ids(self.eligible()) {
                missing if missing.is_empty() => missing,
                missing => format!("start one of {missing}; "),
            };
            return Some(format!(
                "no disk of epoch {epoch} is there{lost}; others hold less than was acknowledged: {start}if all are lost for ever: `replicator recover`"
            ));
        }
        if self.waits_for_all() {
            let missing = join_ids(self.missing_disks());
            let left = self.cold_since.map_or(0, |since| self.return_ticks() - (self.now - since));
            return Some(format!("all members have stopped; waiting {left} heartbeats more for {missing}"));
        }
        let there: Vec<_> = chain.filter(|disk| self.is_alive(*disk)).collect();
        if let Some((from, to)) = self.find_stuck_link(configuration).filter(|_| !self.bad_links.has_good_order(&there))
        {
            return Some(format!(
                "{from} gets no acknowledgements from {to}, and no order of the chain avoids it: look at the network between them, or remove one"
            ));
        }
        if !regressed.is_empty() {
            return Some(format!("{} lost what it had confirmed: give it a new data directory", join_ids(regressed)));
        }
        let length = configuration.chain.len();
        if length < self.record.least_chain as usize {
            let least = self.record.least_chain;
            let slow = self.describe_slow_learner(configuration).unwrap_or_default();
            return Some(format!(
                "the chain has {length} of the {least} members that writes need: start or add a replica{slow}"
            ));
        }
        None
    }
}
