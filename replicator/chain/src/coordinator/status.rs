//! The coordinator's status, and its handling of planned reconfigurations ([`ChangeRequest`]).

use replicator_types::DiskId;

use super::{ChangeRequest, Coordinator, CoordinatorEffect, Reason, Stage};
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
            Reason::Silent(disk) => format!("{disk} is silent"),
            Reason::Restarted(disk) => format!("{disk} has started again"),
            Reason::Sealed(disk) => format!("{disk} is sealed by an earlier attempt"),
            Reason::Stuck(from, to) => format!("{from} doesn't hear {to}"),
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
                "{from} doesn't hear {to}, and no order of the chain avoids it: look at the network between them, or remove one"
            ));
        }
        if !regressed.is_empty() {
            return Some(format!("{} lost what it had confirmed: give it a new folder", join_ids(regressed)));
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

    /// Accepts, completes or rejects `request`. Ignores it if this node isn't the leader, another request is pending,
    /// or a member's first heartbeat is still due.
    pub(super) fn request_change(&mut self, request: ChangeRequest) {
        let awaits_first_beat = self.eligible().any(|disk| !self.is_alive(disk) && !self.is_silent(disk));
        // A request that is possible now replaces a primary transfer whose candidate isn't ready.
        let gives_way =
            self.leaves_members_alone() && self.candidate_obstacle().is_some() && self.check_request(request).is_ok();
        if !self.leading || self.request.is_some() && !gives_way || awaits_first_beat {
            return; // The caller repeats the request.
        }
        let may_get_ready = |disk| {
            self.voters.contains(&disk)
                && !self.is_unwanted(disk)
                && self.configuration().is_some_and(|now| !request.is_done(now))
        };
        match (request, self.check_request(request)) {
            (ChangeRequest::Primary(disk), _) if may_get_ready(disk) => self.rejoins.reset_delay(disk),
            (_, Err(why)) => return self.effects.push(CoordinatorEffect::ChangeRefused(request, why)),
            (ChangeRequest::Remove(disk), Ok(())) => drop(self.rejoins.removed.insert(disk, 0)),
            (_, Ok(())) => {}
        }
        if self.configuration().is_some_and(|now| request.is_done(now)) {
            self.effects.push(CoordinatorEffect::ChangeDone(request));
        } else {
            self.request = Some((request, self.now));
        }
    }

    /// Checks that `request` is possible now. The error is a message for the operator.
    pub(super) fn check_request(&self, request: ChangeRequest) -> Result<(), String> {
        let configuration = self.configuration().ok_or("there is no chain yet; run `replicator init` first")?;
        let members = configuration.chain.len();
        let serves = |disk| self.is_alive(disk) && !self.unable.contains(&disk);
        match request {
            ChangeRequest::Primary(disk)
                if configuration.member_id(disk).is_none()
                    && self.is_alive(disk)
                    && self.is_held_off(configuration, disk) =>
            {
                Err(format!("{disk} is not in the chain, because its disk is slow: choose another"))
            }
            ChangeRequest::Primary(disk) if configuration.member_id(disk).is_none() => {
                Err(format!("{disk} is not in the chain: see to its node, and wait until it has joined"))
            }
            ChangeRequest::Primary(disk) if !self.is_alive(disk) => {
                Err(format!("{disk} is silent: wait until it is heard of, or choose another"))
            }
            ChangeRequest::Primary(disk) if self.unable.contains(&disk) => Err(format!(
                "{disk} can't answer clients yet: wait until its state machine is as far as the others', or choose another"
            )),
            ChangeRequest::Remove(disk) if configuration.member_id(disk).is_none() => Ok(()),
            ChangeRequest::Remove(disk) if !self.eligible().any(|other| other != disk && self.is_alive(other)) => {
                Err(format!("without {disk} nobody holds what was acknowledged: add a replica first"))
            }
            ChangeRequest::Remove(disk)
                if serves(disk) && !self.eligible().any(|other| other != disk && serves(other)) =>
            {
                Err(format!(
                    "only {disk} can answer clients: wait until the state machine of another replica is as far"
                ))
            }
            ChangeRequest::Remove(_) | ChangeRequest::Leave(_)
                if members <= self.record.least_chain as usize && members > 1 =>
            {
                Err(format!(
                    "the chain has {members} members, and takes writes from {} on: add a replica first",
                    self.record.least_chain
                ))
            }
            // Two members must remain: if all nodes shut down at once, the last epoch must not exist on only one
            // replica.
            ChangeRequest::Leave(member)
                if self.eligible().filter(|other| *other != member.disk && self.is_alive(*other)).count() < 2 =>
            {
                Err(format!("without {} fewer than two members would be left", member.disk))
            }
            ChangeRequest::Primary(_) | ChangeRequest::Remove(_) | ChangeRequest::Leave(_) => Ok(()),
        }
    }

    /// Rejects the pending request on timeout: its candidate or links stay unusable, no attempt starts for it, or the
    /// configuration group commits nothing. Sealing and equalising have their own timeouts.
    pub(super) fn refuse_stalled_change(&mut self) {
        let Some((_, arrived)) = self.request else { return };
        let limit = self.cold_ticks();
        if let Some(why) = self.candidate_obstacle().filter(|_| self.leaves_members_alone()) {
            self.last_blocked = self.now;
            if self.now - arrived >= limit {
                self.refuse_change(why);
            }
            return;
        }
        if let Some(disk) = self.blocked_primary() {
            self.last_blocked = self.now;
            // Probes may need `limit` to notice that a link has recovered. The requester's timeout is about
            // `2 * limit`.
            if self.now - arrived >= limit + limit / 2 {
                self.refuse_change(format!("no order that begins with {disk} avoids the links that are stuck"));
            }
            return;
        }
        let since = match self.stage {
            Stage::Sealing(_) | Stage::Equalising(_) => return,
            Stage::Proposing(ConfigurationCommand::Configure { .. }) => arrived.max(self.stage_since),
            Stage::Watching | Stage::Proposing(_) => arrived.max(self.last_blocked),
        };
        if self.now - since >= limit {
            self.refuse_change(format!("not done within {limit} heartbeats; the status says what it waits for"));
        }
    }

    /// Rejects the pending request, if any, for the reason `why`.
    pub(super) fn refuse_change(&mut self, why: String) {
        let refused = self.clear_request().map(|request| CoordinatorEffect::ChangeRefused(request, why));
        self.effects.extend(refused);
    }

    pub(super) fn clear_request(&mut self) -> Option<ChangeRequest> {
        let (request, _) = self.request.take()?;
        if let ChangeRequest::Remove(disk) = request {
            self.rejoins.removed.remove(&disk);
        }
        Some(request)
    }

    /// Updates the pending request for a new `configuration`: completes it, rejects it if its own attempt didn't fulfil
    /// it, or keeps it pending.
    pub(super) fn check_change(&mut self, configuration: &Configuration) {
        let Some((request, _)) = self.request else { return };
        let epoch = configuration.epoch;
        if request.is_done(configuration) {
            self.request = None;
            if let ChangeRequest::Leave(member) = request {
                self.rejoins.record_stop(member.disk, &self.timing);
            }
            self.effects.push(CoordinatorEffect::ChangeDone(request));
        } else if self.candidate_obstacle().is_some() {
            // Restart the timeout if the candidate missed the attempt, or has just joined and must replay its log.
            let has_joined =
                |disk| self.reason == Some(Reason::Learner(disk)) && configuration.member_id(disk).is_some();
            if self.reason == Some(Reason::Requested) || self.candidate().is_some_and(has_joined) {
                self.request = Some((request, self.now));
            }
        } else if self.reason == Some(Reason::Requested) {
            // The chain was changed for this request, and another attempt would have the same result.
            self.refuse_change(format!("no order of epoch {epoch} with it avoids the links that are stuck"));
        } else {
            self.request = Some((request, self.now));
        }
    }
}
