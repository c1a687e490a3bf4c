//! Linearizable reads on the primary of a chain.
//!
//! Before confirming a read, the primary checks that it is still the primary: it sends a *barrier*, a sequence number,
//! down the chain and waits until every member has acknowledged it. The barrier must start after the read arrived
//! (safety rule 11).

use std::collections::VecDeque;

use replicator_types::LogIndex;

use super::ReplicaEffect;

/// Maximum number of unconfirmed reads, queued or in flight.
const READS_MAX: usize = 1 << 16;

/// The primary's unconfirmed linearizable reads.
///
/// Reads that arrive while a barrier is in flight are batched into the next barrier, which starts when a barrier is
/// acknowledged or at the next heartbeat tick. If latency is high, each read starts its own barrier immediately.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Reads {
    /// Request numbers of the reads that have no barrier yet.
    queued: Vec<u64>,
    /// Reads whose barrier awaits acknowledgement, in ascending barrier order.
    in_flight: VecDeque<Read>,
    /// Length of the prefix of `in_flight` that was already in flight at the last heartbeat tick.
    in_flight_at_tick: usize,
    /// True if the last acknowledged barrier was in flight across a heartbeat tick, which is rare on a LAN.
    has_high_latency: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Read {
    number: u64,
    barrier: u64,
    /// The read index: the commit index when the barrier started, which is >= the commit index when the read arrived.
    index: LogIndex,
}

impl Reads {
    /// Queues a read for the next barrier. Returns false, without queuing it, if `READS_MAX` reads are unconfirmed.
    pub(super) fn add(&mut self, number: u64) -> bool {
        let has_capacity = self.queued.len() + self.in_flight.len() < READS_MAX;
        if has_capacity {
            self.queued.push(number);
        }
        has_capacity
    }

    /// True if a new read should start a barrier immediately instead of being batched.
    pub(super) fn may_begin_barrier(&self) -> bool {
        self.in_flight.is_empty() || self.has_high_latency
    }

    pub(super) fn tick(&mut self) {
        self.in_flight_at_tick = self.in_flight.len();
    }

    /// Assigns all queued reads to `barrier`, with the commit index `index` as their read index. Returns false if no
    /// read was queued.
    pub(super) fn begin_barrier(&mut self, barrier: u64, index: LogIndex) -> bool {
        let is_needed = !self.queued.is_empty();
        self.in_flight.extend(self.queued.drain(..).map(|number| Read { number, barrier, index }));
        is_needed
    }

    /// Confirms the reads of all barriers up to `passed`, which every member has acknowledged. Returns true if any read
    /// was confirmed.
    pub(super) fn confirm_passed(&mut self, passed: u64, effects: &mut Vec<ReplicaEffect>) -> bool {
        let count = self.in_flight.partition_point(|read| read.barrier <= passed);
        if count > 0 {
            (self.has_high_latency, self.in_flight_at_tick) =
                (count <= self.in_flight_at_tick, self.in_flight_at_tick.saturating_sub(count));
        }
        let confirmed = self.in_flight.drain(..count);
        effects.extend(confirmed.map(|Read { number, index, .. }| ReplicaEffect::ReadConfirmed { number, index }));
        count > 0
    }

    /// Rejects all queued and in-flight reads. Called when the epoch ends.
    pub(super) fn refuse(self, effects: &mut Vec<ReplicaEffect>) {
        let all = self.in_flight.into_iter().map(|read| read.number).chain(self.queued);
        effects.extend(all.map(|number| ReplicaEffect::ReadRefused { number }));
    }
}
