//! Detects disks that writes must not wait for even though they still persist entries: full disks, and *stalled* disks,
//! which take seconds to flush.
//!
//! No change may depend on a stalled disk, unless the primary would otherwise accept no more writes. No change may
//! depend on a full disk, unless the cluster already depends on an unhealthy disk. For example, if two of three disks
//! are full, every quorum includes a full disk, and an operator must still be able to replace the nodes. The next
//! primary always needs free space.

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
        if self.is_full_and_dispensable(member.disk) {
            return Err(explain_full(member));
        }
        let is_last_resort = self.is_unavoidable(request) && !self.hangs(member.disk);
        if self.is_stalled(member.disk) && !is_last_resort {
            let why = format!("the disk of {} hangs, or takes seconds for each write", member.node);
            return Err(Obstacle::lasting(why).with_advice(": check it"));
        }
        Ok(())
    }

    /// Fails if the disk of `member` is full. Used for the next primary, which always needs free space.
    pub(crate) fn check_free_space(&self, member: &Member) -> Result<(), Obstacle> {
        if self.is_full(member) { Err(explain_full(member)) } else { Ok(()) }
    }

    /// Returns true if `request` transfers leadership away from a primary that accepts no more writes. A stalled
    /// successor is then acceptable, because slow writes are better than none.
    fn is_unavoidable(&self, request: &Request) -> bool {
        match request.task {
            Task::Relieve => !self.report().is_able() || !self.report().condition.has_room,
            // When a chain's primary leaves, the next member takes over without a transfer.
            _ => request.is_stop() && self.situation.chain.is_none(),
        }
    }

    /// Returns true if a member's flush latency exceeds both [`HANG_MIN`] and its [lag limit](Self::lag_limit), which
    /// scales with its completed flushes.
    pub(crate) fn hangs(&self, disk: DiskId) -> bool {
        self.condition_of(disk).is_some_and(|it| it.flush > self.lag_limit(disk).max(HANG_MIN))
    }

    /// Returns true if a member's flush latency exceeds [`STALLED_FLUSH`], so that clients would time out waiting for
    /// it.
    pub(crate) fn is_stalled(&self, disk: DiskId) -> bool {
        self.condition_of(disk).is_some_and(|it| it.longest_flush() > STALLED_FLUSH)
    }

    /// Returns true if a replica's disk is full, and a quorum remains without all full and stalled disks.
    pub(crate) fn is_full_and_dispensable(&self, disk: DiskId) -> bool {
        self.member(disk).is_some_and(|member| self.is_full(member))
            && self.can_do_without(|other| self.is_full(other) || self.is_stalled(other.disk))
    }

    /// Returns true if this node's completed flushes have stalled, and a quorum has much faster disks. Affects only
    /// readiness: a stall of all disks must not make all nodes unready, because they still serve reads.
    pub(crate) fn is_too_slow_to_serve(&self) -> bool {
        let flush = self.report().condition.completed_flush;
        let flush_of = |other: &Member| self.condition_of(other.disk).map_or(Duration::ZERO, Condition::longest_flush);
        flush > STALLED_FLUSH && self.can_do_without(|other| !is_slower(flush, flush_of(other)))
    }

    /// Returns true if the responsive voters for which `is_sick` is false form a quorum that includes a non-witness.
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
    Obstacle::lasting(format!("the disk of {} is full", member.node)).with_advice(": free some space there")
}
