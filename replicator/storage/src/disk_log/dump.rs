//! Reads all records of a stopped node's log in order, without repairing or changing the log.

use std::{
    path::{Path, PathBuf},
    vec,
};

use bytes::Bytes;
use replicator_types::{LogIndex, Position};

pub use super::record::RecordKind;
use super::{
    segment::{self, SegmentFile},
    walk::{SegmentReader, Step},
};
use crate::{StorageError, lock::DirLock, meta::LogTag};

/// A log record and its location on disk, as yielded by [`LogDump`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DumpedRecord {
    /// Sequence number of the record's segment.
    pub segment: u64,
    /// Offset of the record in the segment's file.
    pub byte: u64,
    /// Global offset of the record: the number of record bytes before it in the log.
    pub offset: u64,
    /// The kind of change that the record makes.
    pub kind: RecordKind,
    /// Position of the appended entry, or of the truncation or purge. Zeros for [`RecordKind::TruncateAll`].
    pub position: Position,
    /// The appended entry, as the replication strategy encodes it. Empty for other kinds of records.
    pub payload: Bytes,
}

/// Iterates over the records of a stopped node's log in write order, including purged and truncated entries whose
/// segments still exist. Holds a shared lock on the data directory.
///
/// An invalid byte range yields an error with its file and offset, and iteration continues after it.
/// [`crate::NodeDir::verify`] tells corruption from a torn tail.
#[derive(Debug)]
pub struct LogDump {
    tag: LogTag,
    from: LogIndex,
    files: vec::IntoIter<(u64, PathBuf)>,
    current: Option<(u64, SegmentReader)>,
    _lock: Option<DirLock>,
}

impl LogDump {
    pub(crate) fn open(dir: &Path, tag: LogTag, from: LogIndex, lock: Option<DirLock>) -> Result<Self, StorageError> {
        Ok(Self { tag, from, files: segment::files(dir)?.into_iter(), current: None, _lock: lock })
    }

    fn step(&mut self) -> Result<Option<DumpedRecord>, StorageError> {
        loop {
            let Some((segment, walk)) = &mut self.current else {
                let Some((sequence, path)) = self.files.next() else { return Ok(None) };
                self.current = begin(sequence, &path, self.tag)?.map(|walk| (sequence, walk));
                continue;
            };
            let path = walk.window().path().to_owned();
            match walk.next()? {
                None => self.current = None,
                Some(Step::Gap { at, to }) => {
                    let what = format!("{} bytes from here on are no records", to - at);
                    return Err(StorageError::damaged(path, at, what));
                }
                Some(Step::Record { at, offset, record, .. }) => {
                    let (kind, position) = record.change.encode();
                    if kind == RecordKind::TruncateAll || position.index >= self.from {
                        return Ok(Some(DumpedRecord {
                            segment: *segment,
                            byte: at,
                            offset,
                            kind,
                            position,
                            payload: Bytes::copy_from_slice(record.payload),
                        }));
                    }
                }
            }
        }
    }
}

impl Iterator for LogDump {
    type Item = Result<DumpedRecord, StorageError>;

    fn next(&mut self) -> Option<Self::Item> {
        let step = self.step();
        if matches!(step, Err(StorageError::Io { .. })) {
            self.current = None; // Skip the segment, or the iterator would return this error forever.
        }
        step.transpose()
    }
}

/// Opens a segment file for iteration. Returns `None` if the file is preallocated and still all zeros.
fn begin(sequence: u64, path: &Path, tag: LogTag) -> Result<Option<SegmentReader>, StorageError> {
    let mut file = SegmentFile::open(sequence, path)?;
    match file.header {
        Some(header) if header.tag == tag => Ok(Some(SegmentReader::new(file.window, tag, header.start))),
        Some(_) => Err(StorageError::damaged(path, 0, "the segment belongs to another log")),
        None if file.window.written_end(0)?.is_none() => Ok(None),
        None => Err(StorageError::damaged(path, 0, "the segment's header can't be read")),
    }
}
