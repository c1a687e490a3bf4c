//! The proposer's queue: tracks which pending entries were sent to the primary, and forms the next batch.

use std::{collections::VecDeque, time::Duration};

use replicator_types::{LogIndex, transmission_time};

use crate::{
    apply::Waiters,
    requests::{gate::Gate, pacer::Pacer, proposals::Proposal},
};

const BATCH_ENTRIES_MAX: usize = 1_024;
/// A batch of this size is sent without delay, except by a follower that has a batch in flight.
const BATCH_ENTRIES_FULL: usize = 256;
/// Minimum size at which the primary immediately pipelines a second batch.
const PIPELINED_ENTRIES_MIN: usize = 8;
/// Maximum size of a batch, unless its only entry is larger.
const BATCH_BYTES_MAX: usize = 4 << 20;

/// The pending entries, in submission order. An entry's *offset* is `pruned_count` plus its index in `queue`.
#[derive(Default)]
pub(super) struct Unapplied {
    pub(super) queue: VecDeque<Proposal>,
    /// The first `sent_count` entries of `queue` were sent to the current primary.
    sent_count: usize,
    /// Total number of entries pruned from the front of `queue`.
    pruned_count: usize,
    /// The sent batches that still have entries in `queue`, oldest first.
    sent: VecDeque<SentBatch>,
}

struct SentBatch {
    /// Offset one past the batch's last entry.
    end: usize,
    bytes: usize,
    /// The primary's last log index when it accepted the batch, or 0 if not reported. `None` until then.
    logged_by: Option<LogIndex>,
}

impl Unapplied {
    /// Removes the leading entries that no longer have a waiter.
    pub(super) fn prune(&mut self, waiters: &Waiters) {
        let finished = waiters.count_finished(self.queue.iter().map(|proposal| proposal.seed));
        self.queue.drain(..finished);
        self.sent_count = self.sent_count.saturating_sub(finished);
        self.pruned_count += finished;
        self.sent.drain(..self.sent.partition_point(|batch| batch.end <= self.pruned_count));
        let (sent, pending) = (self.sent_count, self.queue.len());
        assert!(sent <= pending, "{sent} entries count as sent, but only {pending} are pending");
    }

    pub(super) fn has_capacity(&self) -> bool {
        self.queue.len() < 16 * BATCH_ENTRIES_MAX
    }

    /// Marks the next `entries` unsent entries as one sent batch.
    pub(super) fn mark_sent(&mut self, entries: usize, bytes: usize) {
        let (last_end, start) = (self.sent.back().map_or(0, |batch| batch.end), self.next_offset());
        assert!(last_end <= start, "the batch at offset {start} overlaps the batch that ends at {last_end}");
        self.sent_count += entries;
        self.sent.push_back(SentBatch { end: self.next_offset(), bytes, logged_by: None });
    }

    /// Records that the primary has accepted the batch that ends at offset `end`.
    pub(super) fn mark_accepted(&mut self, end: usize, logged_by: LogIndex) {
        if let Some(batch) = self.sent.iter_mut().find(|batch| batch.end == end) {
            batch.logged_by = Some(logged_by);
        }
    }

    /// Returns true if the oldest entry is slow rather than lost: the primary hasn't responded, or has reported a log
    /// index above `applied`.
    pub(super) fn is_oldest_in_transit(&self, applied: LogIndex) -> bool {
        self.sent.front().is_some_and(|batch| batch.logged_by.is_none_or(|index| index > applied))
    }

    /// Returns true if all entries before `offset` were pruned.
    pub(super) fn is_oldest_batch(&self, offset: usize) -> bool {
        offset <= self.pruned_count
    }

    /// Returns the offset of the first unsent entry.
    pub(super) fn next_offset(&self) -> usize {
        self.pruned_count + self.sent_count
    }

    /// Marks the rejected batch at `offset`, and all later batches, as unsent.
    pub(super) fn mark_unsent_from(&mut self, offset: usize) {
        self.sent_count = self.sent_count.min(offset.saturating_sub(self.pruned_count));
        self.sent.retain(|batch| batch.end <= offset);
    }

    /// Marks all entries as unsent, and drops those without a waiter. This shifts offsets, so the caller must discard
    /// any in-flight batches.
    pub(super) fn mark_all_unsent(&mut self, waiters: &Waiters) {
        self.queue.retain(|proposal| waiters.contains(proposal.seed));
        self.sent_count = 0;
        self.sent.clear();
    }

    /// Returns the transmission time of the sent batches on the slowest supported link.
    pub(super) fn transmission_time(&self) -> Duration {
        transmission_time(self.sent.iter().map(|batch| batch.bytes).sum())
    }

    pub(super) fn unsent_count(&self) -> usize {
        self.queue.len() - self.sent_count
    }

    /// Returns how many more entries the next batch needs, with `in_flight` batches outstanding. 0 means send now.
    /// Time-triggered pipelining may send the batch sooner.
    pub(super) fn missing_entries(&self, in_flight: usize, pacer: &Pacer, gate: &Gate, is_primary: bool) -> usize {
        let enough = match (in_flight, is_primary) {
            (0, _) | (_, true) if !gate.is_empty() => 1, // The batch can't grow before earlier entries are applied.
            (0, _) => pacer.entries_needed().min(BATCH_ENTRIES_FULL),
            (1, true) => self.sent_count.clamp(PIPELINED_ENTRIES_MIN, BATCH_ENTRIES_FULL),
            (_, true) => BATCH_ENTRIES_FULL,
            (_, false) => usize::MAX, // Followers pipeline only by time.
        };
        enough.saturating_sub(self.unsent_count())
    }

    /// Returns the entries of the next batch, without removing them.
    pub(super) fn batch(&self) -> impl Iterator<Item = &Proposal> {
        let mut bytes = 0;
        self.queue.iter().skip(self.sent_count).take(BATCH_ENTRIES_MAX).take_while(move |proposal| {
            let first = bytes == 0;
            bytes += proposal.encoded.len();
            first || bytes <= BATCH_BYTES_MAX
        })
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use replicator_types::Seed;

    use super::*;

    #[test]
    fn entry_is_lost_only_once_the_machine_has_passed_its_batch() {
        let mut pending = Unapplied::default();
        pending.mark_sent(2, 10);
        pending.mark_sent(1, 10);
        pending.mark_accepted(3, LogIndex(8));
        assert!(pending.is_oldest_in_transit(LogIndex(99)), "the primary hasn't answered");
        pending.mark_accepted(2, LogIndex(7));
        assert_eq!([6, 7].map(|applied| pending.is_oldest_in_transit(LogIndex(applied))), [true, false]);
    }

    #[test]
    fn refused_entry_is_proposed_again_with_all_later_ones() {
        let (waiters, mut pending) = (Waiters::new(10, 1_000), Unapplied::default());
        let seeds: Vec<Seed> = (0..7).map(|i| Seed([i; 16])).collect();
        let waiting: Vec<_> = seeds.iter().map(|seed| waiters.add(*seed, 1)).collect();
        pending.queue.extend(seeds.iter().map(|seed| Proposal {
            seed: *seed,
            encoded: Bytes::from_static(b"x"),
            ticket: None,
            _held: Default::default(),
        }));
        let mut give = |entries| {
            let offset = pending.next_offset();
            pending.mark_sent(entries, entries);
            offset
        };
        let (first, refused, behind) = (give(2), give(2), give(2));
        waiters.give_up(seeds[0]);
        pending.prune(&waiters);
        assert_eq!([first, refused].map(|offset| pending.is_oldest_batch(offset)), [true, false]);
        for offset in [refused, behind] {
            pending.mark_unsent_from(offset);
            assert_eq!(pending.batch().map(|proposal| proposal.seed).collect::<Vec<_>>(), seeds[2..]);
        }
        drop(waiting);
    }
}
