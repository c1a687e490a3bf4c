//! Serves entries to a peer that is repairing its corrupt log. The peer names an *anchor*: the position of an entry at
//! or after the lost entries. By the log matching property, any log that contains the anchor has the same entries
//! before it.

use replicator_types::{LogIndex, Position};

use super::{DiskLog, state::ReadPlan};
use crate::{LogRecord, StorageError};

/// The response to a peer's request for entries that its corrupt log has lost. The request names an *anchor*: the
/// position of an entry at or after the lost entries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AnchoredEntries {
    /// This log contains the anchor, so by log matching its entries up to the anchor equal the peer's entries.
    Held {
        /// The position directly before the first requested entry, if this log knows it. May be the last purged
        /// position.
        before: Option<Position>,
        /// A prefix of the requested entries, limited by the response size.
        records: Vec<LogRecord>,
    },
    /// This log has purged the anchor or some of the requested entries. Contains its last purged position.
    Purged(Position),
    /// This log has a different entry at the anchor's index. Contains that entry's position.
    Other(Position),
    /// This log ends before the peer's anchor. Contains the log's last position.
    Short(Option<Position>),
    /// This log is corrupt too, and has no readable record of the first requested entry.
    Lost,
}

impl DiskLog {
    /// Reads the entries in `from..to` for a peer's repair, provided that this log contains `anchor`. Stops before the
    /// payloads exceed `bytes_max` in total, but always includes the first entry.
    pub fn matching(
        &self,
        from: LogIndex,
        to: LogIndex,
        anchor: Position,
        bytes_max: usize,
    ) -> Result<AnchoredEntries, StorageError> {
        loop {
            // Look up everything under one lock, because a truncation in between could replace the entries.
            let (plan, before, tag) = {
                let state = self.shared.lock();
                let (purged, last) = (state.ends.purged, state.ends.last);
                let at = |index: LogIndex| {
                    let purged = purged.filter(|purged| purged.index == index);
                    purged.or_else(|| state.index.position(index))
                };
                if let Some(purged) =
                    purged.filter(|purged| purged.index >= from && from < to || purged.index > anchor.index)
                {
                    return Ok(AnchoredEntries::Purged(purged));
                }
                match at(anchor.index) {
                    None => return Ok(AnchoredEntries::Short(last)),
                    Some(other) if other != anchor => return Ok(AnchoredEntries::Other(other)),
                    Some(_) => {}
                }
                let before = from.0.checked_sub(1).and_then(|before| at(LogIndex(before)));
                (ReadPlan::new(&state.index, &state.segments, from, to, bytes_max), before, state.tag)
            };
            if let Some(records) = self.read_planned(plan, tag)? {
                return Ok(AnchoredEntries::Held { before, records });
            }
        }
    }
}
