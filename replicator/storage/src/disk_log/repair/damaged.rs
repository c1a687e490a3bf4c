//! Serves entries to peers from a log that is itself corrupt.
//!
//! If several nodes find corruption at once, none can open its log, but each may hold the entries that another has
//! lost. An entry is served only if it is provably the lost entry. The peer names an *anchor*, an entry at or after the
//! lost entries: by log matching, two logs that contain the anchor are equal up to it. But a corrupt range between an
//! entry and the anchor may hide a truncation. The entry then counts only if a proven later entry has the same epoch,
//! because one primary creates all entries of an epoch, in order.

use std::{path::Path, sync::Arc};

use replicator_types::{Epoch, LogIndex, Position};

use super::{
    super::{
        AnchoredEntries,
        index::Index,
        reader,
        record::Change,
        segment::Segment,
        walk::{SegmentReader, Step},
        window::Window,
    },
    reading::files,
};
use crate::{NodeDir, StorageError, meta::LogTag};

/// An index of the intact records of a corrupt log, from which peers can repair their own logs.
#[derive(Debug)]
pub struct DamagedLog {
    tag: LogTag,
    segments: Vec<Arc<Segment>>,
    runs: Vec<Run>,
}

/// A sequence of entries with consecutive indexes and no corrupt bytes between their records.
#[derive(Debug, Default)]
struct Run {
    /// The entry before the run's first one, if a truncation or a segment header names it.
    previous: Option<Position>,
    index: Index,
    first: Option<Position>,
    last: Option<Position>,
}

impl Run {
    fn after(previous: Option<Position>) -> Self {
        Self { previous, ..Self::default() }
    }

    /// Returns the run's last entry before the index `end`, if that entry has the epoch `epoch`.
    fn last_of(&self, epoch: Epoch, end: LogIndex) -> Option<Position> {
        let index = LogIndex(end.0.checked_sub(1)?).min(self.last?.index);
        self.index.position(index).filter(|entry| entry.epoch == epoch)
    }
}

impl DamagedLog {
    /// Indexes the intact records of the log called `name`, without changing its files.
    ///
    /// # Errors
    /// If a file can't be opened. Unreadable blocks are skipped.
    pub fn read(dir: &NodeDir, name: &str) -> Result<Self, StorageError> {
        let path = dir.path().join(name);
        let tag = dir.meta().logs.get(name).copied().unwrap_or_default();
        let mut log = Self { tag, segments: Vec::new(), runs: vec![Run::default()] };
        let mut next_start = Some(0);
        for file in files(&path, tag)? {
            let start = file.header.map(|header| header.start).or(next_start);
            let Some(start) = start.filter(|_| file.exists) else {
                log.runs.push(Run::default());
                continue;
            };
            if next_start != Some(start) {
                log.runs.push(Run::after(file.header.and_then(|header| header.ends.last)));
            }
            next_start = log.read_segment(&file.path, file.sequence, start)?;
        }
        log.runs.retain(|run| run.last.is_some());
        Ok(log)
    }

    /// Adds the entries of one segment. Returns the global offset at which the next segment starts, or `None` if this
    /// segment ends in a gap.
    fn read_segment(&mut self, path: &Path, sequence: u64, start: u64) -> Result<Option<u64>, StorageError> {
        let window = Window::open(path)?;
        let capacity = window.bytes();
        let mut walk = SegmentReader::new(window, self.tag, start);
        let mut end = Some(start);
        while let Some(step) = walk.next()? {
            match step {
                Step::Gap { .. } => {
                    self.runs.push(Run::default());
                    end = None;
                }
                Step::Record { offset, bytes, record, .. } => {
                    end = Some(offset + bytes);
                    self.add_record(record.change, offset, record.payload.len());
                }
            }
        }
        self.segments.push(Arc::new(Segment { path: path.to_owned(), sequence, start, capacity }));
        Ok(end)
    }

    fn add_record(&mut self, change: Change, offset: u64, bytes: usize) {
        let run = self.runs.last_mut().expect("there is one from the beginning");
        match change {
            Change::Append(position) => {
                if run.last.is_some_and(|last| position.index != last.index.next()) {
                    self.runs.push(Run::default());
                }
                let run = self.runs.last_mut().expect("there is one from the beginning");
                run.index.push(position, offset, bytes);
                run.first = run.first.or(Some(position));
                run.last = Some(position);
            }
            Change::TruncateAfter(last) => {
                if run.first.is_some_and(|first| LogIndex::after(last) > first.index) {
                    run.index.truncate(LogIndex::after(last));
                    run.last = run.last.min(last);
                } else {
                    self.runs.push(Run::after(last));
                }
            }
            Change::PurgeThrough(_) => {} // Purged entries can be served as long as their records exist.
        }
    }

    /// Returns pairs `(run, end)` such that every log that contains `anchor` provably has the run's entries below the
    /// index `end`. Returns `None` if this log has no intact record of `anchor`.
    ///
    /// Starts with the anchor's run, and works backwards: from a proven run to the latest earlier entry that has the
    /// same epoch as the run's start.
    fn find_shared_runs(&self, anchor: Position) -> Option<Vec<(&Run, LogIndex)>> {
        let holds_anchor = |run: &&Run| run.index.position(anchor.index) == Some(anchor);
        let mut run = self.runs.iter().rfind(holds_anchor)?;
        let mut proven = vec![(run, anchor.index.next())];
        loop {
            let first = run.first?;
            let (epoch, end) = match run.previous {
                Some(previous) => (previous.epoch, previous.index.next()),
                None => (first.epoch, first.index),
            };
            let earlier = self.runs.iter().filter_map(|run| Some((run, run.last_of(epoch, end)?)));
            let Some((next, last)) = earlier.max_by_key(|(_, last)| last.index) else { return Some(proven) };
            proven.push((next, last.index.next()));
            run = next;
        }
    }

    /// Reads entries in `from..to` for a peer that has lost them, like [`crate::DiskLog::matching`]. Returns `None` if
    /// this log can't prove, until it is repaired itself, that its entries match a log that contains `anchor`.
    ///
    /// # Errors
    /// If an entry's record can't be read any more.
    pub fn matching(
        &self,
        from: LogIndex,
        to: LogIndex,
        anchor: Position,
        bytes_max: usize,
    ) -> Result<Option<AnchoredEntries>, StorageError> {
        if from < to && !self.runs.iter().any(|run| run.index.position(from).is_some()) {
            return Ok(Some(AnchoredEntries::Lost));
        }
        let Some(proven) = self.find_shared_runs(anchor) else { return Ok(None) };
        let known = |index: LogIndex| {
            let mut parts = proven.iter().filter(|(_, end)| index < *end);
            parts.find_map(|(run, _)| run.index.range(index, index.next()).next())
        };
        let before = from.0.checked_sub(1).and_then(|before| known(LogIndex(before))).map(|(position, ..)| position);
        let (mut wanted, mut bytes, mut at) = (Vec::new(), 0, from);
        while at < to
            && (wanted.is_empty() || bytes < bytes_max)
            && let Some((position, slot, _)) = known(at)
        {
            wanted.push((position, *slot));
            bytes += slot.length as usize;
            at = at.next();
        }
        if wanted.is_empty() && (from < to || before.is_none()) {
            return Ok(None);
        }
        let records = reader::read(&wanted, &self.segments, self.tag)?;
        Ok(Some(AnchoredEntries::Held { before, records }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Creates a log with these changes. None stands for unreadable bytes.
    fn log(changes: &[Option<Change>]) -> DamagedLog {
        let mut log = DamagedLog { tag: LogTag(1), segments: Vec::new(), runs: vec![Run::default()] };
        for (i, change) in changes.iter().enumerate() {
            match change {
                Some(change) => log.add_record(*change, 100 * i as u64, 1),
                None => log.runs.push(Run::default()),
            }
        }
        log.runs.retain(|run| run.last.is_some());
        log
    }

    fn at(epoch: u64, index: u64) -> Option<Change> {
        Some(Change::Append(Position::new(epoch, index)))
    }

    /// Returns the epoch and index of each entry that a peer with the entry `anchor` provably has, the last one first.
    fn find_shared_runs(log: &DamagedLog, anchor: Position) -> Option<Vec<(u64, u64)>> {
        let parts = log.find_shared_runs(anchor)?;
        let entries = parts.iter().flat_map(|(run, end)| {
            let entries: Vec<_> = run.index.range(LogIndex(0), *end).map(|(position, ..)| position).collect();
            entries.into_iter().rev()
        });
        Some(entries.map(|position| (position.epoch.0, position.index.0)).collect())
    }

    #[test]
    fn entries_of_one_epoch_are_proven_across_unreadable_records() {
        let log = log(&[at(1, 0), at(1, 1), None, at(1, 3), at(1, 4), None, at(1, 6)]);
        assert_eq!(find_shared_runs(&log, Position::new(1, 4)), Some(vec![(1, 4), (1, 3), (1, 1), (1, 0)]));
        assert_eq!(find_shared_runs(&log, Position::new(1, 5)), None, "the anchor itself is lost");
    }

    #[test]
    fn earlier_epochs_are_not_proven_across_unreadable_records() {
        // The peer has the entries 1 and 2 of epoch 2. The unreadable bytes contained the truncation of entries 1 and 2
        // of epoch 1.
        let log = log(&[at(1, 0), at(1, 1), at(1, 2), None, at(2, 2)]);
        assert_eq!(find_shared_runs(&log, Position::new(2, 2)), Some(vec![(2, 2)]));
    }

    #[test]
    fn readable_truncation_proves_the_entries_before_it() {
        let cut = Some(Change::TruncateAfter(Some(Position::new(1, 1))));
        let log = log(&[at(1, 0), at(1, 1), None, at(1, 3), cut, at(2, 2), at(2, 3)]);
        assert_eq!(find_shared_runs(&log, Position::new(2, 3)), Some(vec![(2, 3), (2, 2), (1, 1), (1, 0)]));
    }
}
