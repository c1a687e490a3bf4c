//! Linearizable reads: each waits until a *barrier*, a number that travels down the chain, has passed all members
//! (safety rule 11).

use std::collections::VecDeque;

use replicator_types::LogIndex;

use super::ReplicaEffect;

/// How many linearizable reads may wait for their barrier.
const READS_MAX: usize = 1 << 16;

/// The linearizable reads that wait at a primary. Reads that arrive while a barrier is in flight share the next one. It
/// begins when a barrier returns or at the next tick. On a long way, each read gets its own barrier at once.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Reads {
    waiting: Vec<u64>,
    /// The reads whose barriers are in flight, oldest first.
    in_barrier: VecDeque<Read>,
    /// How many reads of `in_barrier` were in flight at the last tick.
    ticked: usize,
    /// Whether the last barrier that returned was in flight at a tick, which is rare in one room.
    is_way_long: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Read {
    number: u64,
    barrier: u64,
    /// The commit index when the barrier began, so at least the one at which the read arrived.
    index: LogIndex,
}

impl Reads {
    /// Adds a read. Returns false if too many wait.
    pub(super) fn add(&mut self, number: u64) -> bool {
        let room = self.waiting.len() + self.in_barrier.len() < READS_MAX;
        if room {
            self.waiting.push(number);
        }
        room
    }

    /// Whether a new read needn't wait for the barriers in flight.
    pub(super) fn may_begin_barrier(&self) -> bool {
        self.in_barrier.is_empty() || self.is_way_long
    }

    pub(super) fn tick(&mut self) {
        self.ticked = self.in_barrier.len();
    }

    /// Assigns all waiting reads to a new barrier, which begins at the commit index `index`. Returns false if no read
    /// waits.
    pub(super) fn begin_barrier(&mut self, barrier: u64, index: LogIndex) -> bool {
        let is_needed = !self.waiting.is_empty();
        self.in_barrier.extend(self.waiting.drain(..).map(|number| Read { number, barrier, index }));
        is_needed
    }

    /// Confirms the reads of the barriers up to `passed`, which all members have passed. Returns false if none wait.
    pub(super) fn confirm_passed(&mut self, passed: u64, effects: &mut Vec<ReplicaEffect>) -> bool {
        let count = self.in_barrier.partition_point(|read| read.barrier <= passed);
        if count > 0 {
            (self.is_way_long, self.ticked) = (count <= self.ticked, self.ticked.saturating_sub(count));
        }
        let confirmed = self.in_barrier.drain(..count);
        effects.extend(confirmed.map(|Read { number, index, .. }| ReplicaEffect::ReadConfirmed { number, index }));
        count > 0
    }

    /// Refuses all waiting reads, as the epoch is over.
    pub(super) fn refuse(self, effects: &mut Vec<ReplicaEffect>) {
        let all = self.in_barrier.into_iter().map(|read| read.number).chain(self.waiting);
        effects.extend(all.map(|number| ReplicaEffect::ReadRefused { number }));
    }
}
