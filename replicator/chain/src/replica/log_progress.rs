//! The ends of the log: last, durable and committed. Also finds positions that two logs have in common.

use replicator_types::{Epoch, LogIndex, Position};

use super::LogView;
use crate::LogEntry;

/// The positions of the log's last entry, of the last durable one and of the last committed one.
///
/// Invariant 7 of docs/internals/safety.md: `commit <= durable <= last`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct LogProgress {
    /// The last entry given to the log.
    pub(super) last: Option<Position>,
    pub(super) durable: Option<Position>,
    pub(super) commit: Option<Position>,
    /// Payload bytes appended since the whole log was last durable.
    pub(super) unflushed_bytes: usize,
    /// Whether a truncation isn't durable yet. Until it is, nothing is appended: a late report that the log is durable
    /// could be taken for that of another write.
    pub(super) truncating: bool,
}

impl LogProgress {
    /// Whether the whole log is durable.
    pub(super) fn is_settled(&self) -> bool {
        self.durable == self.last && !self.truncating
    }

    /// Notes that `entries` are appended. There is at least one.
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

    /// Notes that everything after `position`, which the log holds, is cut off.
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

    /// Notes that an image replaces the log up to `position`. If the log doesn't hold this position, the image replaces
    /// all of it.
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

    /// Takes the log's report that it is durable up to `position`.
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

    /// Commits everything up to `position`. Returns None if that was committed before.
    pub(super) fn commit_to(&mut self, position: Option<Position>) -> Option<Position> {
        assert!(position <= self.durable, "a commit of {position:?} above the durable {:?} (7)", self.durable);
        if position <= self.commit {
            return None;
        }
        self.commit = position;
        position
    }
}

/// Whether the log has an entry with exactly this position. True for None, the beginning of every log.
pub(super) fn holds(log: &dyn LogView, position: Option<Position>) -> bool {
    position.is_none_or(|position| log.position(position.index) == Some(position))
}

/// The last position of the log, or its purged end, whose epoch and index are both at most those of `bound`. None if
/// there is no such position, or if the bound is the beginning.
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

/// Whether `entries` can follow `previous` in a log: their indexes are contiguous, and their epochs never decrease and
/// are at most `epoch`. Entries from a correct sender always can.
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
