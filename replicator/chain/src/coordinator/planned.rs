//! Planned reconfigurations ([`ChangeRequest`]): a primary transfer, a removal, or the departure of a node that stops.
//!
//! The coordinator keeps at most one request pending. The request ends when a configuration fulfils it, or with a
//! rejection that tells the operator why.

use super::{ChangeRequest, Coordinator, CoordinatorEffect, Reason, Stage};
use crate::{Configuration, ConfigurationCommand};

impl Coordinator {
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
                Err(format!("{disk} sends no heartbeats: wait until it is back, or choose another"))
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
            // The minimum doesn't apply to a cluster with one replica, so one of two replicas may be removed.
            ChangeRequest::Remove(_) | ChangeRequest::Leave(_)
                if members <= self.record.least_chain as usize && members > 1 && self.voters.len() > 2 =>
            {
                Err(format!(
                    "the chain has {members} members, and takes writes from {} on: add a replica first, or lower \
                     `replicator limits --least-length`",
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
