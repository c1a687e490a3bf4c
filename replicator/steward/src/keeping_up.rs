//! Decides who keeps up.
//!
//! Entries may have any size, so their number says little about how far a member is behind. Time does. [`Marks`] remember
//! when the log had reached which index, and a member keeps up if it has all entries that are older than its
//! [`patience`](Steward::patience). For example, a learner on a thin link that lacks only 20 entries of 1 MB each, which
//! were written a minute ago, doesn't keep up. A far follower that always lacks the 5,000 entries of the last 200 ms does.
//!
//! The leader judges its followers by the Raft log, and each node judges itself by the application's log and its state
//! machine. Both tests are relative: overload slows down all replicas, and the best one always keeps up.
//! A disk can also be too full or too slow, however much it has stored ([`crate::disks`]).

use std::{collections::VecDeque, time::Duration};

use replicator_types::{DiskId, LogIndex};

use crate::{
    Lag, Member, Report, Steward,
    ranking::is_slower,
    steward::{Hold, Obstacle, Request},
};

/// How far a member with a fast disk may be behind, in one room.
const LAG_MAX: Duration = Duration::from_secs(3);
/// A longer flush or round trip adds no further time to the limits.
const DELAY_MAX: Duration = Duration::from_secs(10);
/// The longest [`Steward::patience`].
const PATIENCE_MAX: Duration = LAG_MAX.saturating_add(DELAY_MAX.saturating_mul(5));
/// Indexes that are seen within this period share a mark.
const MARK_PERIOD: Duration = Duration::from_millis(100);

/// When a log, or a state machine, had reached which index.
#[derive(Debug, Default)]
pub(crate) struct Marks {
    /// The highest index that is too old for any patience.
    old: LogIndex,
    /// Later indexes, each with the time at which it was first seen. Invariant: times and indexes rise.
    recent: VecDeque<(Duration, LogIndex)>,
}

impl Marks {
    /// Records that `index` is reached `now`.
    pub(crate) fn record(&mut self, index: LogIndex, now: Duration) {
        while let Some((_, old)) = self.recent.pop_front_if(|(seen, _)| *seen + PATIENCE_MAX < now) {
            self.old = self.old.max(old);
        }
        match self.recent.back_mut() {
            Some((_, last)) if index <= *last => {}
            Some((seen, last)) if now < *seen + MARK_PERIOD => *last = index,
            _ => self.recent.push_back((now, index)),
        }
    }

    /// Records that `index` was reached at an unknown time, such as during a cut.
    pub(crate) fn record_old(&mut self, index: LogIndex) {
        self.old = self.old.max(index);
    }

    /// Whether a member at `index` lacks an entry that is older than `patience`.
    fn is_behind(&self, index: LogIndex, now: Duration, patience: Duration) -> bool {
        let oldest_lacked = self.recent.iter().find(|(_, marked)| *marked > index);
        index < self.old || oldest_lacked.is_some_and(|(seen, _)| *seen + patience < now)
    }
}

/// A group of members, of which a change needs some to keep up.
pub(crate) struct Need<'a> {
    pub(crate) among: Vec<&'a Member>,
    pub(crate) count: usize,
    /// Begins the explanation if the need isn't met. The names of the members that are missed follow.
    pub(crate) lack: String,
}

impl<'a> Need<'a> {
    pub(crate) fn majority(among: Vec<&'a Member>, lack: String) -> Self {
        Self { count: among.len() / 2 + 1, among, lack }
    }
}

impl Steward {
    /// How much longer than in one room a member may need for an entry: for its way, the flush in flight and its own.
    pub(crate) fn allowance(&self, disk: DiskId) -> Duration {
        let report = self.report_of(disk).unwrap_or(self.report());
        let own_round_trip = self.report().round_trips.get(&disk);
        let round_trip = own_round_trip.or(report.round_trips.values().max()).copied().unwrap_or_default();
        2 * round_trip.min(DELAY_MAX) + 3 * report.condition.completed_flush.min(DELAY_MAX)
    }

    /// How old the entries may be that a member lacks.
    pub(crate) fn patience(&self, disk: DiskId) -> Duration {
        LAG_MAX + self.allowance(disk)
    }

    /// Finds out whether this node keeps up.
    pub(crate) fn find_own_lag(&self) -> Option<Lag> {
        let (Report { condition, stored, .. }, patience) = (self.report(), self.patience(self.own));
        let is_replica = self.member(self.own).is_some_and(|own| !own.witness);
        // If all disks stall together, the nodes still answer reads.
        let is_faster = |other: &Report| is_slower(condition.flush, other.condition.longest_flush());
        let hangs = self.hangs(self.own) && self.replica_reports().any(|(_, other)| is_faster(other));
        if hangs || self.is_too_slow_to_serve() || is_replica && self.committed.is_behind(*stored, self.now(), patience)
        {
            return Some(Lag::Log);
        }
        let is_ahead = |other: &Report| other.condition.is_sound && other.condition.applied > condition.applied;
        let is_overtaken = self.replica_reports().any(|(_, other)| is_ahead(other));
        if is_replica && is_overtaken && self.applied.is_behind(condition.applied, self.now(), patience) {
            return Some(Lag::Machine);
        }
        (is_replica && self.lacks_room(self.own)).then_some(Lag::Room)
    }

    /// On the leader, fails with the reason and the remedy if a member doesn't keep up.
    pub(crate) fn check_keeps_up(&self, member: &Member, request: &Request) -> Result<(), Obstacle> {
        let (Member { node, disk, .. }, leadership) = (member, self.leadership());
        if *disk != self.own && !leadership.in_contact.contains(disk) {
            return Err(Obstacle::lasting(format!("{node} doesn't answer. Start {node} first, or mend the network")));
        }
        self.check_report(member, request)?;
        let stored = leadership.stored.get(disk).copied().unwrap_or_default();
        if !self.logged.is_behind(stored, self.now(), self.patience(*disk)) {
            return Ok(());
        }
        let behind = match leadership.last.0.saturating_sub(stored.0) {
            1 => format!("{node} is 1 entry behind"),
            entries => format!("{node} is {entries} entries behind"),
        };
        Err(match self.is_recent(*disk, |progress| progress.stored_at) {
            true => Obstacle::passing(format!("{behind}, and is catching up")),
            false => Obstacle::lasting(format!("{behind}, and stores no more: check its disk and link")),
        })
    }

    /// Fails if the report of `member` says that it is stopping, or that `request` must not depend on its disk.
    pub(crate) fn check_report(&self, member: &Member, request: &Request) -> Result<(), Obstacle> {
        if self.report_of(member.disk).is_some_and(|report| report.is_stopping) {
            return Err(Obstacle::lasting(format!("{} is stopping", member.node)));
        }
        self.check_disk(member, request)
    }

    /// On the leader, succeeds when the members that keep up and have stored the probe of `request` meet all `needs`.
    pub(crate) fn check_needs(&self, needs: &[Need], request: &Request) -> Result<(), Hold> {
        let mut is_confirmed = true;
        for Need { among, count, lack } in needs {
            let (mut missed, mut probed) = (Vec::new(), 0);
            for member in among {
                match self.check_keeps_up(member, request) {
                    Ok(()) => probed += usize::from(request.is_probed(self.leadership().stored.get(&member.disk))),
                    Err(obstacle) => missed.push((member.node.as_str(), obstacle)),
                }
            }
            if among.len() - missed.len() < *count {
                let (names, obstacles): (Vec<_>, Vec<_>) = missed.into_iter().unzip();
                let Obstacle { why, is_passing } = Obstacle::join(obstacles);
                let why = if lack.is_empty() { why } else { format!("{lack} {}; {why}", names.join(", ")) };
                return Err(Hold::Blocked(Obstacle { why, is_passing }));
            }
            is_confirmed &= probed >= *count;
        }
        if is_confirmed { Ok(()) } else { Err(Hold::Probing) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_is_behind_by_the_age_of_the_first_entry_that_it_lacks() {
        let (mut marks, at) = (Marks::default(), Duration::from_secs);
        marks.record(LogIndex(10), at(1));
        marks.record(LogIndex(5_000), at(4));
        let is_behind = |index, now| marks.is_behind(LogIndex(index), at(now), LAG_MAX);
        assert_eq!([is_behind(9, 4), is_behind(9, 5)], [false, true]);
        assert_eq!([is_behind(10, 7), is_behind(10, 8), is_behind(5_000, 99)], [false, true, false]);
    }

    #[test]
    fn marks_stay_few_and_forget_no_index() {
        let mut marks = Marks::default();
        (0..100_000).for_each(|ms| marks.record(LogIndex(ms), Duration::from_millis(ms)));
        assert!(marks.recent.len() <= 531, "{} marks", marks.recent.len());
        assert!(marks.is_behind(LogIndex(40_000), Duration::from_secs(100), PATIENCE_MAX));
    }
}
