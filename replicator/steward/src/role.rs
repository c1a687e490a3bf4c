//! Decides about moves of the primary role: for an operator, before a stop or a removal, away from a primary that can't
//! serve clients, and back to a preferred node.
//!
//! Elections ignore the preference, so it never delays a failover. Each move pauses writes, so a preferred node must rank
//! first for a while. That wait doubles with each move that fails, and each further time that the node has become the
//! primary within an hour, like one that crashes whenever it leads. A preferred primary keeps the role.

use std::{cmp::Reverse, time::Duration};

use replicator_types::DiskId;

use crate::{
    Effect, Lag, Member, Peer, Steward,
    keeping_up::Need,
    ranking::{Fitness, is_slower},
    steward::{Hold, Obstacle, Request, Step, Task, done, refused},
};

/// How long a primary with a sound state machine must be unfit until it gives its role away. A machine that is merely busy
/// catches up by itself, and a disk may be full only for a moment.
const UNFIT_MAX: Duration = Duration::from_secs(2);
/// How long a preferred node must rank first, at least.
const PREFERRED_MIN: Duration = Duration::from_secs(30);
const DOUBLINGS_MAX: u32 = 5;

/// What a steward remembers in order to move the role by itself.
#[derive(Debug, Default)]
pub(crate) struct RoleWatch {
    /// Since when this node has been an unfit primary, or when it last tried to give its role away.
    unfit_since: Option<Duration>,
    /// The preferred replica that ranks first, the primary that it would follow, and since when that has been so.
    favourite: Option<((DiskId, DiskId), Duration)>,
    /// How often the role was to move to a preferred node since one last had it.
    attempts: u32,
}

impl Steward {
    /// Returns a move of the role that is due now, although nobody has asked for it.
    pub(crate) fn watch_role(&mut self) -> Option<Task> {
        let (now, primary) = (self.now(), self.primary().and_then(|primary| self.member(primary.disk)).cloned());
        let is_unfit = self.is_primary(self.own) && self.explain_unfitness().is_some();
        let favourite = primary.as_ref().and_then(|primary| Some((self.find_favourite(primary)?, primary.disk)));
        let elections = favourite.and_then(|(disk, _)| self.report_of(disk)).map(|it| it.condition.recent_elections);
        let (is_sound, watch) = (self.report().condition.is_sound, &mut self.role_watch);
        if primary.is_some_and(|primary| primary.is_preferred()) {
            watch.attempts = 0;
        }
        watch.favourite = favourite.map(|pair| watch.favourite.filter(|(old, _)| *old == pair).unwrap_or((pair, now)));
        let is_news = watch.unfit_since.is_none();
        watch.unfit_since = is_unfit.then(|| watch.unfit_since.unwrap_or(now));
        if watch.unfit_since.is_some_and(|since| is_news && !is_sound || now >= since + UNFIT_MAX) {
            watch.unfit_since = Some(now);
            return Some(Task::Relieve);
        }
        let doublings = elections?.saturating_sub(1).saturating_add(watch.attempts).min(DOUBLINGS_MAX);
        let ((disk, _), _) = watch.favourite.take_if(|(_, since)| now >= *since + PREFERRED_MIN * (1 << doublings))?;
        watch.attempts = watch.attempts.saturating_add(1);
        Some(Task::Prefer(disk))
    }

    /// Explains why this node shouldn't be the primary. A node that is only starting needs no relief, unless it lags.
    fn explain_unfitness(&self) -> Option<&'static str> {
        let report = self.report();
        match report.lag {
            _ if !report.is_able() => Some("can't answer clients"),
            _ if !report.condition.has_room => Some("has a full disk"),
            Some(Lag::Log) => Some("has a disk that doesn't keep up"),
            _ => None,
        }
    }

    /// Returns the preferred replica that should follow `primary`, if this steward has to see to that. It does so on the
    /// primary, and on the preferred node itself if the primary has no steward.
    fn find_favourite(&self, primary: &Member) -> Option<DiskId> {
        self.possible_primaries().find(|member| member.is_preferred() && !primary.is_preferred())?;
        let best = *self.ranking().first().filter(|best| best.is_preferred())?;
        let decides = primary.disk == self.own || best.disk == self.own && self.peer(primary.disk) == &Peer::Old;
        (decides && self.rank(best).fitness == Fitness::Fit).then_some(best.disk)
    }

    pub(crate) fn plan_transfer(&self, to: DiskId, request: &Request) -> Result<Step, Hold> {
        self.check_majority_answers()?;
        if self.is_primary(to) && self.is_heard(to) {
            return Err(done());
        }
        // In a chain, any node can ask the coordinator.
        if self.situation.chain.is_none() {
            self.check_leads()?;
        }
        let member = self.possible_primaries().find(|member| member.disk == to);
        let member = member.ok_or_else(|| refused("it is no replica with a vote"))?;
        self.check_successor(member, request).map_err(Hold::Blocked)?;
        Ok(self.transfer_to(member, request)?.into())
    }

    /// Fails if the role must not move to `member` now. A chain's coordinator waits for its own reasons too.
    fn check_successor(&self, member: &Member, request: &Request) -> Result<(), Obstacle> {
        self.check_room(member)?;
        if self.situation.chain.is_some() {
            return self.check_report(member, request);
        }
        self.check_keeps_up(member, request)?;
        self.check_serves(member)
    }

    /// Fails if `member` can't answer clients, and another replica can.
    fn check_serves(&self, member: &Member) -> Result<(), Obstacle> {
        let serves = self.report_of(member.disk).map_or(self.is_heard(member.disk), |report| report.serves());
        if serves || self.replica_reports().all(|(_, other)| !other.serves()) {
            return Ok(());
        }
        Err(Obstacle {
            why: format!("the state machine of {} can't answer clients yet, and another one's can", member.node),
            is_passing: self.is_recent(member.disk, |progress| progress.applied_at),
        })
    }

    /// Returns the transfer to `member`, once that has shown that it stores entries. The members of a chain do so with
    /// every commit.
    fn transfer_to(&self, member: &Member, request: &Request) -> Result<Effect, Hold> {
        if self.situation.chain.is_none() {
            self.check_needs(&[Need { among: vec![member], count: 1, lack: String::new() }], request)?;
        }
        Ok(Effect::Transfer(member.disk))
    }

    /// Returns the best replica that can follow the primary, and hasn't failed to for `request`.
    fn find_successor(&self, request: &Request) -> Result<&Member, Hold> {
        let mut obstacles = Vec::new();
        for member in self.ranking().into_iter().filter(|member| !self.is_primary(member.disk)) {
            let is_linked = |chain: &Vec<DiskId>| chain.contains(&member.disk) && self.is_heard(member.disk);
            obstacles.push(match self.check_successor(member, request) {
                Err(obstacle) => obstacle,
                Ok(()) if !self.situation.chain.as_ref().is_none_or(is_linked) => {
                    Obstacle::lasting(format!("{} isn't in the chain", member.node))
                }
                Ok(()) if request.failed.contains(&Effect::Transfer(member.disk)) => {
                    Obstacle::lasting(format!("{} didn't take over", member.node))
                }
                Ok(()) => return Ok(member),
            });
        }
        let Obstacle { why, is_passing } = Obstacle::join(obstacles);
        Err(Hold::Blocked(Obstacle { why: format!("no other node can be the primary now: {why}"), is_passing }))
    }

    /// Returns the transfer that must come before the member `disk` goes, if there is one. Fails if that member is the
    /// primary, and has no successor.
    pub(crate) fn plan_departure(&self, disk: DiskId, request: &Request) -> Result<Option<Effect>, Hold> {
        // The coordinator refuses to let a chain's last member go, and says why.
        if !self.is_primary(disk) || self.situation.chain.as_ref().is_some_and(|chain| chain.len() == 1) {
            return Ok(None);
        }
        let successor = self.find_successor(request)?;
        let Some(chain) = &self.situation.chain else { return self.transfer_to(successor, request).map(Some) };
        // The second member of a chain follows by itself, which saves one pause.
        let needs_transfer = chain.get(1) != Some(&successor.disk) && self.is_heard(disk) && request.is_untried();
        Ok(needs_transfer.then_some(Effect::Transfer(successor.disk)))
    }

    /// Returns the step with which the leader of a chain's Raft group leaves its own removal to another voter. A probe
    /// shows only whom the leader reaches, so a leader that goes can't know whether the others reach each other. By
    /// majority, the transfer of the primary role does the same. None if only nodes of release 0.6 could lead.
    pub(crate) fn plan_resignation(&self, request: &Request) -> Result<Option<Effect>, Hold> {
        let has_probe = |voter: &Member| request.is_probed(self.leadership().stored.get(&voter.disk));
        let able = self.voters().filter(|voter| voter.disk != self.own && self.check_keeps_up(voter, request).is_ok());
        let mut able = Vec::from_iter(able.filter(|voter| self.peer(voter.disk) != &Peer::Old));
        if self.situation.chain.is_none() || able.is_empty() {
            return Ok(None);
        }
        let reached = |voter: &Member| self.report_of(voter.disk).map(|report| report.round_trips.len());
        able.sort_by_key(|voter| Reverse((has_probe(voter), reached(voter))));
        let mut steps = able.into_iter().map(|voter| Effect::Resign(voter.disk));
        let untried = steps.find(|step| !request.completed.contains(step) && !request.failed.contains(step));
        let why = "no other node takes over as the coordinator: check the network between them";
        untried.map(Some).ok_or_else(|| Hold::Blocked(Obstacle::lasting(why)))
    }

    pub(crate) fn plan_stop(&self, request: &Request) -> Result<Step, Hold> {
        let is_linked = self.situation.chain.as_ref().is_some_and(|chain| chain.contains(&self.own));
        let has_left = [&request.completed, &request.failed].iter().any(|tried| tried.contains(&Effect::LeaveChain));
        if is_linked && !has_left {
            // The process ends with or without a successor.
            return Ok(self.plan_departure(self.own, request).unwrap_or_default().unwrap_or(Effect::LeaveChain).into());
        }
        // When all nodes stop together, none must wait for the others.
        let is_out = |other: &Member| match self.fresh_peer(other.disk, request) {
            Some(Peer::Reported(report)) => report.is_stopping,
            peer => other.disk == self.own || peer == Some(&Peer::Silent),
        };
        if !self.is_primary(self.own) || self.possible_primaries().all(is_out) {
            return Err(done());
        }
        self.hand_over(self.find_successor(request)?, request).map(Step::from)
    }

    /// Plans to give the role of this node, which is unfit, to a better one.
    pub(crate) fn plan_relief(&self, request: &Request) -> Result<Step, Hold> {
        let why = self.explain_unfitness().filter(|_| self.is_primary(self.own)).ok_or_else(done)?;
        let (best, own) = (self.find_successor(request)?, self.name(self.own));
        if self.rank(best).fitness < Fitness::Unknown {
            return Err(done());
        }
        let what = format!("make {} the primary, as {own} {why}", best.node);
        Ok(Step::recorded(self.hand_over(best, request)?, own, what))
    }

    fn hand_over(&self, successor: &Member, request: &Request) -> Result<Effect, Hold> {
        self.check_majority_answers()?;
        self.transfer_to(successor, request)
    }

    /// Plans to give the role to the preferred node `disk`, which has ranked first for long enough.
    pub(crate) fn plan_preference(&self, disk: DiskId, request: &Request) -> Result<Step, Hold> {
        let primary = self.primary().and_then(|primary| self.member(primary.disk));
        let primary = primary.filter(|primary| self.find_favourite(primary) == Some(disk) && request.is_untried());
        let effect = match primary.ok_or_else(done)?.disk {
            primary if primary == self.own => self.plan_transfer(disk, request)?.effect,
            primary => Effect::Claim(primary),
        };
        Ok(Step::recorded(effect, "prefer_primary", format!("make {} the primary", self.name(disk))))
    }

    /// Answers a preferred node of release 0.6, which judges its own health, waits, and records the move itself.
    pub(crate) fn plan_claim(&self, disk: DiskId, flush: Duration, request: &Request) -> Result<Step, Hold> {
        let name = self.name(self.own);
        if !self.is_primary(self.own) {
            return Err(refused(format!("{name} is no longer the primary")));
        }
        if self.member(self.own).is_some_and(Member::is_preferred) {
            return Err(refused(format!("{name} is preferred too")));
        }
        if is_slower(flush, self.report().condition.flush) {
            return Err(refused(format!("its disk is much slower than that of {name}")));
        }
        self.plan_transfer(disk, request)
    }
}
