//! Applies the records of a log one by one, and checks that each is consistent with the previous ones.

use replicator_types::{LogIndex, Position};

use super::{
    index::Index,
    record::{Change, Decoded},
};

/// The bounds of a log: its last purged entry and its last entry. A segment's header stores the bounds at the segment's
/// start.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Ends {
    pub(crate) purged: Option<Position>,
    /// The last entry, or `purged` if the log is empty. Invariant: `purged <= last`.
    pub(crate) last: Option<Position>,
}

impl Ends {
    /// Updates the bounds for `change`, which the caller must have validated.
    pub(crate) fn apply(&mut self, change: Change) {
        match change {
            Change::Append(position) => self.last = Some(position),
            Change::TruncateAfter(last) => self.last = last,
            Change::PurgeThrough(through) => {
                self.purged = Some(through);
                self.last = self.last.max(self.purged);
            }
        }
    }
}

/// The state of a log while its records are replayed.
#[derive(Debug, Default)]
pub(crate) struct Replay {
    pub(crate) ends: Ends,
    pub(crate) index: Index,
    /// Entries up to this index were in segments that no longer exist. The log is valid only if a later record purges
    /// or truncates them.
    absent_through: Option<LogIndex>,
}

impl Replay {
    /// Starts a replay. `ends` comes from the header of the log's first segment.
    pub(crate) fn begin(ends: Ends) -> Self {
        let absent_through = ends.last.filter(|_| ends.last != ends.purged).map(|last| last.index);
        Self { ends, index: Index::default(), absent_through }
    }

    /// Describes the entries whose segments are missing, for an error message. Returns `None` if no such entry is still
    /// part of the log.
    pub(crate) fn absent(&self) -> Option<String> {
        let first = LogIndex::after(self.ends.purged);
        self.absent_through.filter(|through| *through >= first).map(|through| format!("entries {first} to {through}"))
    }

    /// Applies the record at the global offset `offset`. The error says why the record is inconsistent.
    pub(crate) fn apply(&mut self, record: &Decoded<'_>, offset: u64) -> Result<(), String> {
        if record.durable_end > offset {
            let durable_end = record.durable_end;
            return Err(format!("the record says that the log was durable up to {durable_end}, beyond it"));
        }
        let Ends { purged, last } = self.ends;
        match record.change {
            Change::Append(position) => {
                if !follows(position, last) {
                    return Err(format!("entry {position} after {last:?}"));
                }
                self.index.push(position, offset, record.payload.len());
            }
            Change::TruncateAfter(kept) => {
                let known = match kept {
                    None => purged.is_none(),
                    Some(_) if kept == purged || kept == last => true,
                    Some(kept) => self.holds(kept),
                };
                if !known {
                    return Err(format!("a truncation after {kept:?}, and the log holds {purged:?} to {last:?}"));
                }
                self.index.truncate(LogIndex::after(kept));
                self.absent_through = self.absent_through.and_then(|absent| Some(absent.min(kept?.index)));
            }
            Change::PurgeThrough(through) => {
                let newer = purged.is_none_or(|purged| through.index > purged.index && through.epoch >= purged.epoch);
                let known = last == purged || self.holds(through);
                if !newer || !known {
                    return Err(format!("a purge through {through}, and the log holds {purged:?} to {last:?}"));
                }
                self.index.purge(through.index);
            }
        }
        self.ends.apply(record.change);
        Ok(())
    }

    /// True if the log contains the entry at `position`, or may have contained it in a removed segment.
    fn holds(&self, position: Position) -> bool {
        let absent = self.absent_through.is_some_and(|through| position.index <= through);
        (absent && position.index >= LogIndex::after(self.ends.purged))
            || self.index.position(position.index) == Some(position)
    }
}

/// True if an entry at `position` may be appended after `last`.
pub(crate) fn follows(position: Position, last: Option<Position>) -> bool {
    position.index == LogIndex::after(last) && last.is_none_or(|last| position.epoch >= last.epoch)
}
