//! Decides which members are caught up.
//!
//! Entry sizes vary, so lag is measured in time, not in entries. [`Marks`] records when the log reached each index, and
//! a member is caught up if it has all entries older than its [lag limit](Steward::lag_limit). For example, a learner
//! on a low-bandwidth link that lacks only 20 entries of 1 MB, written a minute ago, is lagging. A distant follower
//! that always lacks the 5,000 entries of the last 200 ms is caught up.
//!
//! The leader judges its followers by the Raft log. Each node judges itself by the application's log and its state
//! machine. Both tests are relative: overload slows all replicas, and the most advanced replica never lags. A disk can
//! also be too full or too slow, regardless of lag ([`crate::disks`]).

use std::{collections::VecDeque, time::Duration};

use replicator_types::{DiskId, LogIndex};

use crate::{
    Lag, Member, Report, Steward,
    ranking::is_slower,
    steward::{Hold, Obstacle, Request},
};

/// The base of [`Steward::lag_limit`], to which a member's [`Steward::allowance`] is added.
const LAG_MAX: Duration = Duration::from_secs(3);
/// Cap on the flush latency and the round-trip time that count towards [`Steward::allowance`].
const DELAY_MAX: Duration = Duration::from_secs(10);
/// Upper bound of [`Steward::lag_limit`].
const LAG_LIMIT_CAP: Duration = LAG_MAX.saturating_add(DELAY_MAX.saturating_mul(5));
/// Indexes recorded within this interval share one mark, which bounds the number of marks.
const MARK_PERIOD: Duration = Duration::from_millis(100);

/// A history of when a log or state machine reached each index.
#[derive(Debug, Default)]
pub(crate) struct Marks {
    /// The highest index that counts as older than every lag limit.
    old: LogIndex,
    /// `(first seen, index)` for recent indexes. Invariant: both components increase.
    recent: VecDeque<(Duration, LogIndex)>,
}

impl Marks {
    /// Records that `index` is reached `now`.
    pub(crate) fn record(&mut self, index: LogIndex, now: Duration) {
        while let Some((_, old)) = self.recent.pop_front_if(|(seen, _)| *seen + LAG_LIMIT_CAP < now) {
            self.old = self.old.max(old);
        }
        match self.recent.back_mut() {
            Some((_, last)) if index <= *last => {}
            Some((seen, last)) if now < *seen + MARK_PERIOD => *last = index,
            _ => self.recent.push_back((now, index)),
        }
    }

    /// Records that `index` was reached at an unknown time, such as during a partition. It counts as old.
    pub(crate) fn record_old(&mut self, index: LogIndex) {
        self.old = self.old.max(index);
    }

    /// Returns true if a member at `index` lacks an entry older than `lag_limit`.
    fn is_behind(&self, index: LogIndex, now: Duration, lag_limit: Duration) -> bool {
        let oldest_lacked = self.recent.iter().find(|(_, marked)| *marked > index);
        index < self.old || oldest_lacked.is_some_and(|(seen, _)| *seen + lag_limit < now)
    }
}

/// A precondition of a change: `count` of the members in `among` must be caught up.
pub(crate) struct Need<'a> {
    pub(crate) among: Vec<&'a Member>,
    pub(crate) count: usize,
    /// Prefix of the error message, which the names of the unavailable members follow. May be empty.
    pub(crate) lack: String,
}

impl<'a> Need<'a> {
    pub(crate) fn majority(among: Vec<&'a Member>, lack: String) -> Self {
        Self { count: among.len() / 2 + 1, among, lack }
    }
}

impl Steward {
    /// Returns the extra time that timeouts grant a member: `2 * round trip + 3 * flush latency`. This covers an
    /// entry's transmission, the flush already in flight, and the entry's own flush.
    pub(crate) fn allowance(&self, disk: DiskId) -> Duration {
        let report = self.report_of(disk).unwrap_or(self.report());
        let own_round_trip = self.report().round_trips.get(&disk);
        let round_trip = own_round_trip.or(report.round_trips.values().max()).copied().unwrap_or_default();
        2 * round_trip.min(DELAY_MAX) + 3 * report.condition.completed_flush.min(DELAY_MAX)
    }

    /// Returns the maximum age of the entries that a caught-up member may lack.
    pub(crate) fn lag_limit(&self, disk: DiskId) -> Duration {
        LAG_MAX + self.allowance(disk)
    }

    /// Returns why this node isn't caught up, or `None` if it is.
    pub(crate) fn find_own_lag(&self) -> Option<Lag> {
        let (Report { condition, stored, .. }, lag_limit) = (self.report(), self.lag_limit(self.own));
        let is_replica = self.member(self.own).is_some_and(|own| !own.witness);
        // A hang counts only if another disk is much faster: if all disks stall, the nodes still serve reads.
        let is_faster = |other: &Report| is_slower(condition.flush, other.condition.longest_flush());
        let hangs = self.hangs(self.own) && self.replica_reports().any(|(_, other)| is_faster(other));
        if hangs
            || self.is_too_slow_to_serve()
            || is_replica && self.committed.is_behind(*stored, self.now(), lag_limit)
        {
            return Some(Lag::Log);
        }
        let is_ahead = |other: &Report| other.condition.is_sound && other.condition.applied > condition.applied;
        let is_overtaken = self.replica_reports().any(|(_, other)| is_ahead(other));
        if is_replica && is_overtaken && self.applied.is_behind(condition.applied, self.now(), lag_limit) {
            return Some(Lag::Machine);
        }
        (is_replica && self.is_full_and_dispensable(self.own)).then_some(Lag::Room)
    }

    /// Fails, with the reason and a remedy, unless `member` is reachable, healthy and caught up. Only for the Raft
    /// leader.
    pub(crate) fn check_keeps_up(&self, member: &Member, request: &Request) -> Result<(), Obstacle> {
        let (Member { node, disk, .. }, leadership) = (member, self.leadership());
        if *disk != self.own && !leadership.in_contact.contains(disk) {
            let advice = format!(". Start {node} first, or fix the network");
            return Err(Obstacle::lasting(format!("{node} doesn't answer")).with_advice(&advice));
        }
        self.check_report(member, request)?;
        let stored = leadership.stored.get(disk).copied().unwrap_or_default();
        if !self.logged.is_behind(stored, self.now(), self.lag_limit(*disk)) {
            return Ok(());
        }
        let behind = match leadership.last.0.saturating_sub(stored.0) {
            1 => format!("{node} is 1 entry behind"),
            entries => format!("{node} is {entries} entries behind"),
        };
        Err(match self.is_recent(*disk, |progress| progress.stored_at) {
            true => Obstacle::passing(format!("{behind}, and is catching up")),
            false => {
                Obstacle::lasting(format!("{behind}, and stores no more")).with_advice(": check its disk and link")
            }
        })
    }

    /// Fails if the report of `member` says that it is stopping, or that `request` must not depend on its disk.
    pub(crate) fn check_report(&self, member: &Member, request: &Request) -> Result<(), Obstacle> {
        if self.report_of(member.disk).is_some_and(|report| report.is_stopping) {
            return Err(Obstacle::lasting(format!("{} is stopping", member.node)));
        }
        self.check_disk(member, request)
    }

    /// Succeeds if every need is met by caught-up members that have persisted the canary of `request`. Returns
    /// [`Hold::AwaitingCanary`] if only the canary is outstanding. Only for the Raft leader.
    pub(crate) fn check_needs(&self, needs: &[Need], request: &Request) -> Result<(), Hold> {
        let mut is_confirmed = true;
        for Need { among, count, lack } in needs {
            let (mut missed, mut with_canary) = (Vec::new(), 0);
            for member in among {
                match self.check_keeps_up(member, request) {
                    Ok(()) => {
                        with_canary += usize::from(request.has_canary(self.leadership().stored.get(&member.disk)));
                    }
                    Err(obstacle) => missed.push((member.node.as_str(), obstacle)),
                }
            }
            if among.len() - missed.len() < *count {
                let (names, obstacles): (Vec<_>, Vec<_>) = missed.into_iter().unzip();
                let prefix = if lack.is_empty() { String::new() } else { format!("{lack} {}; ", names.join(", ")) };
                return Err(Hold::Blocked(Obstacle::join(obstacles).with_prefix(&prefix)));
            }
            is_confirmed &= with_canary >= *count;
        }
        if is_confirmed { Ok(()) } else { Err(Hold::AwaitingCanary) }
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
        assert!(marks.is_behind(LogIndex(40_000), Duration::from_secs(100), LAG_LIMIT_CAP));
    }
}
