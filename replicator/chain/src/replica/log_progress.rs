//! Tracks the log's last, durable and committed positions, and finds positions that two logs have in common.

use replicator_types::{Epoch, LogIndex, Position};

use super::LogView;
use crate::LogEntry;

/// The log's last, last durable and last committed positions.
///
/// Invariant 7 of docs/internals/safety.md: `commit <= durable <= last`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct LogProgress {
    /// The last appended entry, which may not be durable yet.
    pub(super) last: Option<Position>,
    pub(super) durable: Option<Position>,
    pub(super) commit: Option<Position>,
    /// Payload bytes appended since the whole log was last durable.
    pub(super) unflushed_bytes: usize,
    /// True while a truncation, or the switch to an image (snapshot), isn't durable. Nothing may be appended meanwhile,
    /// or its `LogDurable` could be mistaken for the append's `LogDurable`.
    pub(super) truncating: bool,
}

impl LogProgress {
    /// True if no write to the log is in flight.
    pub(super) fn is_settled(&self) -> bool {
        self.durable == self.last && !self.truncating
    }

    /// Records an append of `entries`, which must directly follow `last`.
    pub(super) fn append(&mut self, entries: &[LogEntry]) {
        let (Some(first), Some(end)) = (entries.first(), entries.last()) else { return };
        assert!(
            !self.truncating,
            "an append at {} before the truncation to {:?} is durable",
            first.position, self.last
        );
        assert_eq!(first.position.index, LogIndex::after(self.last), "an append that doesn't follow {:?}", self.last);
        self.last = Some(end.position);
        self.unflushed_bytes += entries.iter().map(|entry| entry.payload.len()).sum::<usize>();
    }

    /// Records the truncation of all entries after `position`, which must be in the log and not below `commit`.
    pub(super) fn truncate(&mut self, position: Option<Position>) {
        assert!(
            self.is_settled(),
            "a truncation to {position:?} while {:?} of {:?} is durable",
            self.durable,
            self.last
        );
        assert!(self.commit <= position, "a truncation to {position:?}, below the commit {:?} (7)", self.commit);
        self.last = position;
        self.durable = position;
        self.truncating = true;
    }

    /// Records that an image (snapshot) replaces the log up to `position`. `holds` is false if the log doesn't contain
    /// `position`; the image then replaces the whole log.
    pub(super) fn enter(&mut self, position: Position, holds: bool) {
        let image = Some(position);
        assert!(self.is_settled(), "an image of {position} while {:?} of {:?} is durable", self.durable, self.last);
        assert!(self.commit <= image, "an image of {position}, below the commit {:?} (7)", self.commit);
        if !holds {
            self.last = image;
            self.durable = image;
        }
        self.commit = image;
        self.truncating = true;
    }

    /// Records that the log is durable up to `position`.
    pub(super) fn on_flushed(&mut self, position: Option<Position>) {
        if self.truncating {
            self.truncating = position != self.last;
            return;
        }
        assert!(position <= self.last, "the log says that {position:?} is durable, and ends at {:?} (7)", self.last);
        self.durable = self.durable.max(position);
        if self.durable == self.last {
            self.unflushed_bytes = 0;
        }
    }

    /// Advances the commit index to `position`, and returns it. Returns `None` if `position` was already committed.
    pub(super) fn commit_to(&mut self, position: Option<Position>) -> Option<Position> {
        assert!(position <= self.durable, "a commit of {position:?} above the durable {:?} (7)", self.durable);
        if position <= self.commit {
            return None;
        }
        self.commit = position;
        position
    }
}

/// True if `log` has an entry at exactly `position`. Also true for `None`, the beginning of every log.
pub(super) fn holds(log: &dyn LogView, position: Option<Position>) -> bool {
    position.is_none_or(|position| log.position(position.index) == Some(position))
}

/// Returns the last position in `log`, including the last purged entry, with `epoch <= bound.epoch` and
/// `index <= bound.index`. It is the next candidate for a position shared with a log that contains `bound`.
pub(super) fn last_not_above(log: &dyn LogView, bound: Option<Position>) -> Option<Position> {
    let (bound, end) = (bound?, log.last()?);
    // Epochs never decrease, so a binary search finds the first entry of a later epoch, `above`.
    let mut below = log.purged().map_or(0, |purged| purged.index.0);
    let mut above = bound.index.min(end.index).0 + 1;
    while below < above {
        let middle = below + (above - below) / 2;
        match log.position(LogIndex(middle)) {
            Some(position) if position.epoch > bound.epoch => above = middle,
            _ => below = middle + 1,
        }
    }
    log.position(LogIndex(above.checked_sub(1)?))
        .filter(|found| found.epoch <= bound.epoch && found.index <= bound.index)
}

/// True if `entries` can follow `previous` in a log: indexes are contiguous, and epochs never decrease or exceed
/// `epoch`. Entries from a correct sender always pass.
pub(super) fn continues(previous: Option<Position>, entries: &[LogEntry], epoch: Epoch) -> bool {
    let mut before = previous;
    for entry in entries {
        let position = entry.position;
        if position.index != LogIndex::after(before) || before.is_some_and(|before| position.epoch < before.epoch) {
            return false;
        }
        before = Some(position);
    }
    before.is_none_or(|last| last.epoch <= epoch)
}
