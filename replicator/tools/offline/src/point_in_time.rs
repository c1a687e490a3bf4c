//! Finds the last entry that a cluster had written at a point in time.

use replicator_types::LogIndex;

use crate::{History, OfflineError, replay::READ_BYTES_MAX};

/// Where a point in time lies in a history. All times are entry timestamps, in microseconds since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PointInTime {
    /// The history has entries from before and after that time.
    Within {
        /// The last entry that was written by then. A replay up to it gives the state of that time.
        last: LogIndex,
        last_us: i64,
        /// Timestamp of the first entry after the requested time.
        next_us: i64,
    },
    /// The requested time precedes the log, because older entries were purged or the cluster didn't exist yet.
    TooEarly {
        /// Time of the first entry in the log.
        first_us: i64,
    },
    /// No committed entry is later than the requested time.
    TooLate {
        /// Time of the last committed entry. None if the log has no entries after the image.
        last_us: Option<i64>,
    },
}

impl PointInTime {
    /// Scans the committed entries of `history` up to the first entry later than `time_us`. Timestamps can be set back,
    /// so entries after that point are excluded even if their time is earlier.
    ///
    /// # Errors
    /// If an entry is missing or can't be read.
    pub fn find(history: &dyn History, time_us: i64) -> Result<Self, OfflineError> {
        let mut next = LogIndex::after(history.purged());
        let end = history.committed().ok_or(OfflineError::Empty)?.next();
        let mut before = None;
        while next < end {
            let batch = history.entries(next, end, READ_BYTES_MAX)?;
            next = batch.last().ok_or(OfflineError::Missing(next))?.position.index.next();
            for logged in batch {
                match (logged.decode()?, before) {
                    (Some(entry), _) if entry.time_us <= time_us => {
                        before = Some((logged.position.index, entry.time_us))
                    }
                    (Some(entry), Some((last, last_us))) => {
                        return Ok(Self::Within { last, last_us, next_us: entry.time_us });
                    }
                    (Some(entry), None) => return Ok(Self::TooEarly { first_us: entry.time_us }),
                    (None, _) => {}
                }
            }
        }
        Ok(Self::TooLate { last_us: before.map(|(_, last_us)| last_us) })
    }
}

#[cfg(test)]
mod tests {
    use replicator_machine::{Command, Entry};
    use replicator_types::{Position, Seed, codec};

    use super::*;
    use crate::{HistoryEntry, InMemoryHistory};

    #[test]
    fn entries_after_a_later_one_are_left_out() {
        let times = [Some(10), None, Some(20), Some(20), Some(40), Some(25)];
        let entries = (0..).zip(times).map(|(index, time_us)| HistoryEntry {
            position: Position::new(1, index),
            entry: time_us
                .map(|time_us| codec::encode(&Entry { time_us, seed: Seed([0; 16]), command: Command::Tick }).into()),
        });
        let history = InMemoryHistory::default().followed_by(entries.collect(), Vec::new()).unwrap();
        let at = |time_us| PointInTime::find(&history, time_us).unwrap();
        assert_eq!(at(9), PointInTime::TooEarly { first_us: 10 });
        assert_eq!(at(19), PointInTime::Within { last: LogIndex(0), last_us: 10, next_us: 20 });
        assert_eq!(at(30), PointInTime::Within { last: LogIndex(3), last_us: 20, next_us: 40 });
        assert_eq!(at(40), PointInTime::TooLate { last_us: Some(25) });
    }
}
