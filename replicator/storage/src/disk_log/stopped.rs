//! Read-only access to the log of a stopped node.

use std::{
    collections::VecDeque,
    fmt,
    path::{Path, PathBuf},
    sync::Arc,
};

use replicator_types::LogIndex;

use super::{index::Index, reader, scanner::Scan, segment::Segment, state::ReadPlan, tear::TornTail, watermark};
use crate::{LogEnds, LogRecord, ReadLog, StorageError, meta::LogTag};

/// A read-only view of a stopped node's log. A torn tail (an incomplete, unacknowledged last write) is skipped, but
/// stays in the files.
pub struct StoppedLog {
    path: PathBuf,
    tag: LogTag,
    ends: LogEnds,
    index: Index,
    segments: VecDeque<Arc<Segment>>,
    torn_tail: Option<TornTail>,
}

impl fmt::Debug for StoppedLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StoppedLog").field("path", &self.path).field("ends", &self.ends).finish_non_exhaustive()
    }
}

impl StoppedLog {
    /// Scans and verifies the log in `dir`. The caller must hold the data directory's lock, so that no node starts
    /// meanwhile.
    pub(crate) fn read_in(dir: &Path, tag: LogTag) -> Result<Self, StorageError> {
        let watermark = watermark::read(dir, tag)?.watermark;
        let scan = Scan::read(dir, tag, watermark)?;
        let (purged, last) = (scan.replay.ends.purged, scan.replay.ends.last);
        // A record after the watermark may have truncated the last durable entry.
        let ends = LogEnds { purged, last, durable: watermark.last.min(last) };
        let (index, segments, torn_tail) = (scan.replay.index, scan.segments.into(), scan.torn_tail);
        Ok(Self { path: dir.to_owned(), tag, ends, index, segments, torn_tail })
    }

    /// Returns the torn tail, which opening the log would remove.
    #[must_use]
    pub const fn torn_tail(&self) -> Option<&TornTail> {
        self.torn_tail.as_ref()
    }
}

impl ReadLog for StoppedLog {
    fn ends(&self) -> LogEnds {
        self.ends
    }

    fn read(&self, from: LogIndex, to: LogIndex, bytes_max: usize) -> Result<Vec<LogRecord>, StorageError> {
        let plan = ReadPlan::new(&self.index, &self.segments, from, to, bytes_max);
        reader::read(&plan.on_disk, &plan.segments, self.tag)
    }
}
