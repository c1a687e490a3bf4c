//! Plans leadership transfers: on an operator's request, before a stop or a removal, away from a primary that can't
//! serve clients, and back to a preferred node.
//!
//! Elections ignore the preference, so it never delays a failover. Each transfer pauses writes, so a preferred node
//! must first rank highest for a while. That delay doubles with each failed transfer, and with each repeated election
//! of the node within an hour, which damps a node that crashes whenever it leads. A preferred primary never yields to
//! another preferred node.

use std::{cmp::Reverse, time::Duration};

use replicator_types::DiskId;

use crate::{
    Effect, Lag, Member, Peer, Steward,
    keeping_up::Need,
    ranking::Fitness,
    steward::{Hold, Obstacle, Request, Step, Task, done, refused},
};

/// How long a primary with a healthy state machine must be unfit before it transfers leadership. A busy state machine
/// catches up by itself, and a disk may be full only briefly. Also the interval between attempts.
const UNFIT_MAX: Duration = Duration::from_secs(2);
/// How long a preferred node must rank first before it gets leadership. Doubled up to [`DOUBLINGS_MAX`] times.
const PREFERRED_MIN: Duration = Duration::from_secs(30);
const DOUBLINGS_MAX: u32 = 5;

/// Timers and backoff state for automatic leadership transfers.
#[derive(Debug, Default)]
pub(crate) struct RoleWatch {
    /// When this node became an unfit primary, or last tried to transfer leadership for that reason.
    unfit_since: Option<Duration>,
    /// `((candidate, primary), since)`: the preferred replica that ranks first, the primary that it would replace, and
    /// since when this pair has been unchanged.
    favourite: Option<((DiskId, DiskId), Duration)>,
    /// Number of attempted transfers to a preferred node since a preferred node was last the primary.
    attempts: u32,
}

impl Steward {
    /// Updates the timers, and returns the automatic leadership transfer that is due, if any.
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
        // An unhealthy state machine skips the grace period before the first attempt.
        if watch.unfit_since.is_some_and(|since| is_news && !is_sound || now >= since + UNFIT_MAX) {
            watch.unfit_since = Some(now);
            return Some(Task::Relieve);
        }
        let doublings = elections?.saturating_sub(1).saturating_add(watch.attempts).min(DOUBLINGS_MAX);
        let ((disk, _), _) = watch.favourite.take_if(|(_, since)| now >= *since + PREFERRED_MIN * (1 << doublings))?;
        watch.attempts = watch.attempts.saturating_add(1);
        Some(Task::Prefer(disk))
    }

    /// Returns why this node shouldn't be the primary, if there is a reason. Still starting up is no reason, unless it
    /// lags.
    fn explain_unfitness(&self) -> Option<&'static str> {
        let report = self.report();
        match report.lag {
            _ if !report.is_able() => Some("can't answer clients"),
            _ if !report.condition.has_room => Some("has a full disk"),
            Some(Lag::Log) => Some("has a disk that doesn't keep up"),
            _ => None,
        }
    }

    /// Returns the preferred replica that should replace `primary`. `None` unless this node is `primary`, whose steward
    /// decides the transfer.
    fn find_favourite(&self, primary: &Member) -> Option<DiskId> {
        self.possible_primaries().find(|member| member.is_preferred() && !primary.is_preferred())?;
        let best = *self.ranking().first().filter(|best| best.is_preferred())?;
        (primary.disk == self.own && self.rank(best).fitness == Fitness::Fit).then_some(best.disk)
    }

    pub(crate) fn plan_transfer(&self, to: DiskId, request: &Request) -> Result<Step, Hold> {
        self.check_majority_answers()?;
        if self.is_primary(to) && self.is_heard(to) {
            return Err(done());
        }
        // In chain mode, any node can request the transfer from the coordinator.
        if self.situation.chain.is_none() {
            self.check_leads()?;
        }
        let member = self.possible_primaries().find(|member| member.disk == to);
        let member = member.ok_or_else(|| refused("it is no replica with a vote"))?;
        self.check_successor(member, request).map_err(Hold::Blocked)?;
        Ok(self.transfer_to(member, request)?.into())
    }

    /// Fails if `member` must not become the primary now. In chain mode, the coordinator makes further checks.
    fn check_successor(&self, member: &Member, request: &Request) -> Result<(), Obstacle> {
        self.check_free_space(member)?;
        if self.situation.chain.is_some() {
            return self.check_report(member, request);
        }
        self.check_keeps_up(member, request)?;
        self.check_serves(member)
    }

    /// Fails if `member` can't serve clients but another replica can.
    fn check_serves(&self, member: &Member) -> Result<(), Obstacle> {
        let serves = self.report_of(member.disk).is_some_and(|report| report.serves());
        if serves || self.replica_reports().all(|(_, other)| !other.serves()) {
            return Ok(());
        }
        let why = format!("the state machine of {} can't answer clients yet, and another one's can", member.node);
        Err(Obstacle::new(why, self.is_recent(member.disk, |progress| progress.applied_at)))
    }

    /// Returns the transfer to `member` once it has persisted the canary. Chain mode needs no canary, because every
    /// commit proves that all chain members persist entries.
    fn transfer_to(&self, member: &Member, request: &Request) -> Result<Effect, Hold> {
        if self.situation.chain.is_none() {
            self.check_needs(&[Need { among: vec![member], count: 1, lack: String::new() }], request)?;
        }
        Ok(Effect::Transfer(member.disk))
    }

    /// Returns the best-ranked replica that can replace the primary, skipping those to which a transfer for `request`
    /// has failed.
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
        Err(Hold::Blocked(Obstacle::join(obstacles).with_prefix("no other node can be the primary now: ")))
    }

    /// Returns the leadership transfer, if any, that must precede the departure of the member `disk`. Fails if `disk`
    /// is the primary and has no successor.
    pub(crate) fn plan_departure(&self, disk: DiskId, request: &Request) -> Result<Option<Effect>, Hold> {
        // The coordinator rejects the departure of a chain's last member, with its own explanation.
        if !self.is_primary(disk) || self.situation.chain.as_ref().is_some_and(|chain| chain.len() == 1) {
            return Ok(None);
        }
        let successor = self.find_successor(request)?;
        let Some(chain) = &self.situation.chain else { return self.transfer_to(successor, request).map(Some) };
        // A chain's second member takes over without a transfer, which saves one pause of writes.
        let needs_transfer = chain.get(1) != Some(&successor.disk) && self.is_heard(disk) && request.is_untried();
        Ok(needs_transfer.then_some(Effect::Transfer(successor.disk)))
    }

    /// In chain mode, returns the transfer of Raft leadership that must precede the leader's own removal. A canary
    /// shows only which voters the leader reaches, not whether they reach each other, so the new leader must decide the
    /// removal. Returns `None` in majority mode, where the primary's transfer has the same effect, or if no other voter
    /// is caught up.
    pub(crate) fn plan_resignation(&self, request: &Request) -> Result<Option<Effect>, Hold> {
        let has_canary = |voter: &Member| request.has_canary(self.leadership().stored.get(&voter.disk));
        let able = self.voters().filter(|voter| voter.disk != self.own && self.check_keeps_up(voter, request).is_ok());
        let mut able = Vec::from_iter(able);
        if self.situation.chain.is_none() || able.is_empty() {
            return Ok(None);
        }
        let reached = |voter: &Member| self.report_of(voter.disk).map(|report| report.round_trips.len());
        able.sort_by_key(|voter| Reverse((has_canary(voter), reached(voter))));
        let mut steps = able.into_iter().map(|voter| Effect::Resign(voter.disk));
        let untried = steps.find(|step| !request.completed.contains(step) && !request.failed.contains(step));
        let why = "no other node takes over as the coordinator";
        untried
            .map(Some)
            .ok_or_else(|| Hold::Blocked(Obstacle::lasting(why).with_advice(": check the network between them")))
    }

    /// Plans a graceful shutdown: transfers leadership if this node is the primary, and leaves the chain.
    pub(crate) fn plan_stop(&self, request: &Request) -> Result<Step, Hold> {
        let is_linked = self.situation.chain.as_ref().is_some_and(|chain| chain.contains(&self.own));
        let has_left = [&request.completed, &request.failed].iter().any(|tried| tried.contains(&Effect::LeaveChain));
        if is_linked && !has_left {
            // The process exits anyway, so leave the chain even without a successor.
            return Ok(self.plan_departure(self.own, request).unwrap_or_default().unwrap_or(Effect::LeaveChain).into());
        }
        // If the whole cluster is shutting down, no node should wait for a successor.
        let is_out = |other: &Member| match self.fresh_peer(other.disk, request) {
            Some(Peer::Reported(report)) => report.is_stopping,
            peer => other.disk == self.own || peer == Some(&Peer::Silent),
        };
        if !self.is_primary(self.own) || self.possible_primaries().all(is_out) {
            return Err(done());
        }
        self.hand_over(self.find_successor(request)?, request).map(Step::from)
    }

    /// Plans a transfer from this node, an unfit primary, to a fitter replica.
    pub(crate) fn plan_relief(&self, request: &Request) -> Result<Step, Hold> {
        let why = self.explain_unfitness().filter(|_| self.is_primary(self.own)).ok_or_else(done)?;
        let (best, own) = (self.find_successor(request)?, self.name(self.own));
        if self.rank(best).fitness != Fitness::Fit {
            return Err(done());
        }
        let what = format!("make {} the primary, as {own} {why}", best.node);
        Ok(Step::recorded(self.hand_over(best, request)?, own, what))
    }

    fn hand_over(&self, successor: &Member, request: &Request) -> Result<Effect, Hold> {
        self.check_majority_answers()?;
        self.transfer_to(successor, request)
    }

    /// Plans a transfer to the preferred node `disk`, which has ranked first for long enough.
    pub(crate) fn plan_preference(&self, disk: DiskId, request: &Request) -> Result<Step, Hold> {
        let primary = self.primary().and_then(|primary| self.member(primary.disk));
        if primary.and_then(|primary| self.find_favourite(primary)) != Some(disk) || !request.is_untried() {
            return Err(done());
        }
        let effect = self.plan_transfer(disk, request)?.effect;
        Ok(Step::recorded(effect, "prefer_primary", format!("make {} the primary", self.name(disk))))
    }
}
