//! Judges the disks that still store entries, but that writes must not wait for: full ones, and *stalled* ones, which take
//! seconds to flush.
//!
//! No change may depend on a stalled disk, unless the primary takes no more writes without that change. The same holds for a full disk, unless the
//! cluster depends on one already. For example, if two disks of three are full, no majority is without one, and an
//! operator must still be able to replace the nodes. The next primary always needs room.

use std::time::Duration;

use replicator_types::{DiskId, STALLED_FLUSH};

use crate::{
    Condition, HANG_MIN, Member, Steward,
    ranking::is_slower,
    steward::{Obstacle, Request, Task},
};

impl Steward {
    /// Fails if `request` must not depend on the disk of `member`.
    pub(crate) fn check_disk(&self, member: &Member, request: &Request) -> Result<(), Obstacle> {
        if self.lacks_room(member.disk) {
            return Err(explain_full(member));
        }
        let is_last_resort = self.is_unavoidable(request) && !self.hangs(member.disk);
        if self.is_stalled(member.disk) && !is_last_resort {
            let why = format!("the disk of {} hangs, or takes seconds for each write: check it", member.node);
            return Err(Obstacle::lasting(why));
        }
        Ok(())
    }

    /// Fails if the disk of `member` is full, as the next primary's must not be.
    pub(crate) fn check_room(&self, member: &Member) -> Result<(), Obstacle> {
        if self.is_full(member) { Err(explain_full(member)) } else { Ok(()) }
    }

    /// Whether `request` moves the role away from a primary that takes no more writes. Slow writes are better than none.
    fn is_unavoidable(&self, request: &Request) -> bool {
        match request.task {
            Task::Relieve => !self.report().is_able() || !self.report().condition.has_room,
            // When the primary of a chain leaves, the next member follows without a transfer.
            _ => request.is_stop() && self.situation.chain.is_none(),
        }
    }

    /// Whether a member's flush in flight takes far longer than its last one did.
    pub(crate) fn hangs(&self, disk: DiskId) -> bool {
        self.condition_of(disk).is_some_and(|it| it.flush > self.patience(disk).max(HANG_MIN))
    }

    /// Whether a member's flushes take so long that clients would give up if writes had to wait for them.
    pub(crate) fn is_stalled(&self, disk: DiskId) -> bool {
        self.condition_of(disk).is_some_and(|it| it.longest_flush() > STALLED_FLUSH)
    }

    /// Whether a replica's disk is full, and the cluster can do without both the full and the stalled disks.
    pub(crate) fn lacks_room(&self, disk: DiskId) -> bool {
        self.member(disk).is_some_and(|member| self.is_full(member))
            && self.can_do_without(|other| self.is_full(other) || self.is_stalled(other.disk))
    }

    /// Whether this node's last flush has stalled, and the cluster can do without the disks that are about as slow. This
    /// decides only about readiness: a stall of all disks must not make all nodes unready, as they still answer reads.
    pub(crate) fn is_too_slow_to_serve(&self) -> bool {
        let flush = self.report().condition.completed_flush;
        let flush_of = |other: &Member| self.condition_of(other.disk).map_or(Duration::ZERO, Condition::longest_flush);
        flush > STALLED_FLUSH && self.can_do_without(|other| !is_slower(flush, flush_of(other)))
    }

    /// Whether the voters that answer, except for those that `is_sick` selects, are a majority and include a replica.
    fn can_do_without(&self, is_sick: impl Fn(&Member) -> bool) -> bool {
        let others: Vec<&Member> = self.voters().filter(|voter| self.answers(voter.disk) && !is_sick(voter)).collect();
        2 * others.len() > self.voters().count() && others.iter().any(|other| other.may_lead())
    }

    fn is_full(&self, member: &Member) -> bool {
        !member.witness && self.condition_of(member.disk).is_some_and(|it| !it.has_room)
    }

    fn condition_of(&self, disk: DiskId) -> Option<&Condition> {
        self.report_of(disk).map(|report| &report.condition)
    }
}

fn explain_full(member: &Member) -> Obstacle {
    Obstacle::lasting(format!("the disk of {} is full: free some space there", member.node))
}
