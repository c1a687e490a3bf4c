//! The steward's view of the members, built from local observations and from their reports.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use replicator_types::{DiskId, LogIndex};

use super::{Hold, Obstacle, Request, Steward, WAIT_MAX};
use crate::{ChangeResult, Leadership, Member, MembershipState, Peer, Report, Situation, Tenure, keeping_up::Marks};

/// The empty leader state, used while this node isn't the Raft leader.
static NO_LEADERSHIP: Leadership = Leadership {
    last: LogIndex(0),
    stored: BTreeMap::new(),
    in_contact: BTreeSet::new(),
    may_be_alive: BTreeSet::new(),
    membership: MembershipState::Committed,
};

/// The last result of polling a member for its report, and its arrival time.
#[derive(Debug)]
pub(super) struct PeerRecord {
    peer: Peer,
    at: Duration,
}

/// When a member was last seen to make progress.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    /// When its match index in the Raft log last rose.
    pub(crate) stored_at: Option<Duration>,
    /// When its applied index last rose, or its reports resumed.
    pub(crate) applied_at: Option<Duration>,
}

impl Steward {
    pub(super) fn observe(&mut self, mut next: Situation) {
        let (now, before) = (next.now, &self.situation);
        assert!(now >= before.now, "the time goes back from {:?} to {now:?}", before.now);
        next.report.is_stopping = before.report.is_stopping;
        if next.report.leader != before.report.leader {
            self.logged = Marks::default(); // Another leader may have truncated the log.
        }
        if let Some(leadership) = &next.leadership {
            self.logged.record(leadership.last, now);
            for (disk, stored) in &leadership.stored {
                if before.leadership.as_ref().and_then(|before| before.stored.get(disk)) < Some(stored) {
                    self.progress.entry(*disk).or_default().stored_at = Some(now);
                }
            }
        }
        let is_member = |disk: &DiskId| next.members.iter().any(|member| member.disk == *disk);
        self.peers.retain(|disk, _| is_member(disk));
        self.progress.retain(|disk, _| is_member(disk));
        self.committed.record(next.report.committed, now);
        self.situation = next;
        self.situation.report.lag = self.find_own_lag();
    }

    pub(super) fn record_report(&mut self, disk: DiskId, peer: Peer) {
        let (Some(member), now) = (self.member(disk), self.now()) else { return };
        if let Peer::Reported(Report { condition, committed, .. }) = &peer {
            let applied = if member.may_lead() && condition.is_sound { condition.applied } else { LogIndex(0) };
            // Without a recent report, as after a start or a partition, the age of these indexes is unknown. They then
            // count as old.
            let lag_limit = self.lag_limit(self.own);
            if self.peers.values().any(|known| matches!(known.peer, Peer::Reported(_)) && now < known.at + lag_limit) {
                self.committed.record(*committed, now);
                self.applied.record(applied, now);
            } else {
                self.committed.record_old(*committed);
                self.applied.record_old(applied);
            }
            if self.report_of(disk).is_none_or(|before| before.condition.applied < condition.applied) {
                self.progress.entry(disk).or_default().applied_at = Some(now);
            }
        }
        self.peers.insert(disk, PeerRecord { peer, at: now });
    }

    pub(crate) const fn now(&self) -> Duration {
        self.situation.now
    }

    pub(crate) fn member(&self, disk: DiskId) -> Option<&Member> {
        self.situation.members.iter().find(|member| member.disk == disk)
    }

    pub(crate) fn name(&self, disk: DiskId) -> String {
        self.member(disk).map_or_else(|| disk.to_string(), |member| member.node.clone())
    }

    pub(crate) fn voters(&self) -> impl Iterator<Item = &Member> {
        self.situation.members.iter().filter(|member| member.voter)
    }

    pub(crate) fn possible_primaries(&self) -> impl Iterator<Item = &Member> {
        self.situation.members.iter().filter(|member| member.may_lead())
    }

    /// Returns each possible primary that has a report, with its report.
    pub(crate) fn replica_reports(&self) -> impl Iterator<Item = (&Member, &Report)> {
        self.possible_primaries().filter_map(|member| Some((member, self.report_of(member.disk)?)))
    }

    pub(crate) fn peer(&self, disk: DiskId) -> &Peer {
        self.peers.get(&disk).map_or(&Peer::Silent, |known| &known.peer)
    }

    /// Returns a member's last poll result, if it arrived after `request.waits_since`.
    pub(crate) fn fresh_peer(&self, disk: DiskId, request: &Request) -> Option<&Peer> {
        self.peers.get(&disk).filter(|known| known.at > request.waits_since).map(|known| &known.peer)
    }

    /// Returns the last report of a member, which may be this node.
    pub(crate) fn report_of(&self, disk: DiskId) -> Option<&Report> {
        match self.peer(disk) {
            _ if disk == self.own => Some(self.report()),
            Peer::Reported(report) => Some(report),
            Peer::Silent => None,
        }
    }

    /// Returns true if `disk` is this node, or responded to the last poll for its report.
    pub(crate) fn is_heard(&self, disk: DiskId) -> bool {
        disk == self.own || self.peer(disk) != &Peer::Silent
    }

    /// Returns true if a member [responds to polls](Self::is_heard), or acknowledges this node's heartbeats.
    pub(crate) fn answers(&self, disk: DiskId) -> bool {
        self.is_heard(disk) || self.leadership().in_contact.contains(&disk)
    }

    /// Returns true if the timestamp that `progress` selects is younger than [`WAIT_MAX`] plus [`Self::allowance`].
    pub(crate) fn is_recent(&self, disk: DiskId, progress: impl Fn(&Progress) -> Option<Duration>) -> bool {
        let at = self.progress.get(&disk).and_then(progress);
        at.is_some_and(|at| self.now() < at + WAIT_MAX + self.allowance(disk))
    }

    pub(crate) fn leadership(&self) -> &Leadership {
        self.situation.leadership.as_ref().unwrap_or(&NO_LEADERSHIP)
    }

    /// Returns the newest tenure in any member's report. `role` selects the primary or the Raft leader.
    pub(super) fn latest(&self, role: impl Fn(&Report) -> Option<Tenure>) -> Option<Tenure> {
        let reports = self.peers.keys().chain([&self.own]).filter_map(|disk| self.report_of(*disk));
        reports.filter_map(role).max()
    }

    pub(crate) fn primary(&self) -> Option<Tenure> {
        self.latest(|report| report.primary)
    }

    pub(crate) fn is_primary(&self, disk: DiskId) -> bool {
        self.primary().is_some_and(|primary| primary.disk == disk)
    }

    /// Fails unless a quorum of the voters responds to this node. Without a quorum, this node's view may be stale too.
    pub(crate) fn check_majority_answers(&self) -> Result<(), Hold> {
        let silent: Vec<&str> = self.voters().filter(|it| !self.answers(it.disk)).map(|it| it.node.as_str()).collect();
        if silent.is_empty() || 2 * silent.len() < self.voters().count() {
            return Ok(());
        }
        let names = silent.join(", ");
        let why = format!("no majority of the nodes that vote answers without {names}, and each change needs one");
        let advice = format!(
            ". Start {names}, or fix the network. Only if too many nodes are lost for ever: `replicator recover`"
        );
        Err(Hold::Blocked(Obstacle::lasting(why).with_advice(&advice)))
    }

    /// Succeeds if this node is the Raft leader and a quorum responds. Redirects if another reachable node leads, and
    /// blocks otherwise.
    pub(crate) fn check_leads(&self) -> Result<(), Hold> {
        match self.latest(|report| report.leader).map(|leader| leader.disk) {
            Some(leader) if leader != self.own && self.is_heard(leader) => {
                Err(Hold::Answer(ChangeResult::Elsewhere(leader)))
            }
            leader => {
                self.check_majority_answers()?;
                let leads = leader == Some(self.own) && self.situation.leadership.is_some();
                if leads { Ok(()) } else { Err(Hold::Blocked(Obstacle::passing("the nodes are electing a leader"))) }
            }
        }
    }
}
