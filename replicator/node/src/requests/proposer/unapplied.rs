//! The proposer's queue: which entries the primary has, and which ones form the next batch.

use std::{collections::VecDeque, time::Duration};

use replicator_types::{LogIndex, crossing_time};

use crate::{
    apply::Waiters,
    requests::{gate::Gate, pacer::Pacer, proposals::Proposal},
};

/// The most entries in a batch.
const BATCH_ENTRIES_MAX: usize = 1_024;
/// A batch with this many entries is sent immediately.
const BATCH_ENTRIES_FULL: usize = 256;
/// A batch with fewer entries waits until no other one is in flight.
const BATCH_ENTRIES_FEW: usize = 8;
/// The most bytes in a batch, unless a single entry is larger.
const BATCH_BYTES_MAX: usize = 4 << 20;

/// The pending entries, and how many of them the current primary has.
#[derive(Default)]
pub(super) struct Unapplied {
    pub(super) queue: VecDeque<Proposal>,
    given: usize,
    /// How many entries have left the front of the queue since the start. Added to an index in the queue, this gives
    /// the entry's permanent place.
    dropped: usize,
    /// The batches of the `given` entries, in order.
    sent: VecDeque<SentBatch>,
}

/// A batch of which entries are pending.
struct SentBatch {
    /// The place after the batch's last entry.
    end: usize,
    bytes: usize,
    /// The batch is in the primary's log at or before this index. None until the primary has answered.
    logged_by: Option<LogIndex>,
}

impl Unapplied {
    /// Removes the entries at the front of the queue that no client waits for any more.
    pub(super) fn prune(&mut self, waiters: &Waiters) {
        let finished = waiters.count_finished(self.queue.iter().map(|proposal| proposal.seed));
        self.queue.drain(..finished);
        self.given = self.given.saturating_sub(finished);
        self.dropped += finished;
        self.sent.drain(..self.sent.partition_point(|batch| batch.end <= self.dropped));
    }

    pub(super) fn has_room(&self) -> bool {
        self.queue.len() < 16 * BATCH_ENTRIES_MAX
    }

    /// Marks the next `entries` as one batch that was sent.
    pub(super) fn mark_sent(&mut self, entries: usize, bytes: usize) {
        self.given += entries;
        self.sent.push_back(SentBatch { end: self.next_place(), bytes, logged_by: None });
    }

    /// Records that the primary has taken the batch that ends before the place `end`.
    pub(super) fn mark_taken(&mut self, end: usize, logged_by: LogIndex) {
        if let Some(batch) = self.sent.iter_mut().find(|batch| batch.end == end) {
            batch.logged_by = Some(logged_by);
        }
    }

    /// Whether the first entry is merely slow: it is on its way to the primary, or ahead of the `applied` index.
    pub(super) fn is_first_coming(&self, applied: LogIndex) -> bool {
        self.sent.front().is_some_and(|batch| batch.logged_by.is_none_or(|index| index > applied))
    }

    /// Whether all entries sent before the batch at `place` are finished.
    pub(super) fn is_first(&self, place: usize) -> bool {
        place <= self.dropped
    }

    /// Returns the place of the next entry to send, in the sequence of all entries ever queued.
    pub(super) fn next_place(&self) -> usize {
        self.dropped + self.given
    }

    /// Marks the refused batch at `place`, and everything behind it, as not sent.
    pub(super) fn take_back(&mut self, place: usize) {
        self.given = self.given.min(place.saturating_sub(self.dropped));
        self.sent.retain(|batch| batch.end <= place);
    }

    pub(super) fn mark_unsent(&mut self, waiters: &Waiters) {
        self.queue.retain(|proposal| waiters.contains(proposal.seed));
        self.given = 0;
        self.sent.clear();
    }

    /// How long the sent entries may take over a thin link.
    pub(super) fn crossing_time(&self) -> Duration {
        crossing_time(self.sent.iter().map(|batch| batch.bytes).sum())
    }

    /// The number of entries that weren't sent yet.
    pub(super) fn waiting(&self) -> usize {
        self.queue.len() - self.given
    }

    /// Returns how many more entries are needed before the next batch may be sent, unless earlier ones are slow.
    pub(super) fn missing_entries(&self, under_way: usize, pacer: &Pacer, gate: &Gate, primary: bool) -> usize {
        let enough = match (under_way, primary) {
            (0, _) | (_, true) if !gate.is_empty() => 1, // The batch can't grow before earlier entries are applied.
            (0, _) => pacer.entries_needed().min(BATCH_ENTRIES_FULL),
            (1, true) => self.given.clamp(BATCH_ENTRIES_FEW, BATCH_ENTRIES_FULL),
            (_, true) => BATCH_ENTRIES_FULL,
            (_, false) => usize::MAX,
        };
        enough.saturating_sub(self.waiting())
    }

    /// Returns the entries of the next batch, without removing them.
    pub(super) fn batch(&self) -> impl Iterator<Item = &Proposal> {
        let mut bytes = 0;
        self.queue.iter().skip(self.given).take(BATCH_ENTRIES_MAX).take_while(move |proposal| {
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
        pending.mark_taken(3, LogIndex(8));
        assert!(pending.is_first_coming(LogIndex(99)), "the primary hasn't answered");
        pending.mark_taken(2, LogIndex(7));
        assert_eq!([6, 7].map(|applied| pending.is_first_coming(LogIndex(applied))), [true, false]);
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
            let place = pending.next_place();
            pending.mark_sent(entries, entries);
            place
        };
        let (first, refused, behind) = (give(2), give(2), give(2));
        waiters.give_up(seeds[0]);
        pending.prune(&waiters);
        assert_eq!([first, refused].map(|place| pending.is_first(place)), [true, false]);
        for place in [refused, behind] {
            pending.take_back(place);
            assert_eq!(pending.batch().map(|proposal| proposal.seed).collect::<Vec<_>>(), seeds[2..]);
        }
        drop(waiting);
    }
}
