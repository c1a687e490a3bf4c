//! Scans the segments of a corrupt log for intact records, and collects what they imply about the lost records between
//! them.

use std::path::{Path, PathBuf};

use replicator_types::Position;

use super::super::{
    block_file::BLOCK_BYTES,
    record::Change,
    segment::{self, Header, SEGMENT_HEADER_BYTES, SegmentFile},
    walk::{SegmentReader, Step},
    watermark::Watermark,
    window::Window,
};
use crate::{StorageError, meta::LogTag};

/// What is known about the log's last entry at the end of a hole (a range of lost records).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum HoleEnd {
    /// The first append after the hole has this position, so the log ended at the preceding index.
    Entry(Position),
    /// A segment header or the watermark names the log's last entry where the hole ends. That entry may be purged.
    Last(Option<Position>),
    /// The record after the hole truncates the log after this entry, so later entries in the hole don't matter.
    Truncation(Option<Position>),
}

#[derive(Default)]
pub(super) struct FoundSegment {
    pub(super) sequence: u64,
    pub(super) path: PathBuf,
    /// Size of the file. 0 if it is missing.
    pub(super) bytes: u64,
    pub(super) header: Option<Header>,
    pub(super) exists: bool,
    /// True if the file contains any nonzero byte.
    pub(super) written: bool,
    /// The `EIO` error, if bad sectors may hide records after the last intact record.
    pub(super) read_error: Option<StorageError>,
    /// The scan of the segment's records. `None` before the scan, or if the segment's start offset is unknown.
    pub(super) read: Option<ScannedSegment>,
}

impl FoundSegment {
    pub(super) fn missing(dir: &Path, sequence: u64) -> Self {
        Self { sequence, path: segment::path(dir, sequence), ..Self::default() }
    }

    pub(super) fn following(&self) -> Self {
        Self::missing(self.path.parent().expect("a segment is in a folder"), self.sequence + 1)
    }
}

/// Lists the segment files of the log in `dir` in order, with a placeholder for each missing sequence number in
/// between. Returns a single placeholder if there are no files.
pub(super) fn files(dir: &Path, tag: LogTag) -> Result<Vec<FoundSegment>, StorageError> {
    let mut found: Vec<FoundSegment> = Vec::new();
    for (sequence, path) in segment::files(dir)? {
        while let Some(before) = found.last().filter(|before| before.sequence + 1 < sequence) {
            let missing = before.following();
            found.push(missing);
        }
        let SegmentFile { mut window, header, .. } = SegmentFile::open(sequence, &path)?;
        let header = header.filter(|header| header.tag == tag && header.sequence == sequence);
        let written = header.is_some() || window.written_end(0)?.is_some();
        let read_error = if header.is_none() { window.check_end(SEGMENT_HEADER_BYTES).err() } else { None };
        let bytes = window.bytes();
        found.push(FoundSegment { sequence, path, bytes, header, exists: true, written, read_error, read: None });
    }
    if found.is_empty() {
        found.push(FoundSegment::missing(dir, 0));
    }
    Ok(found)
}

/// The result of scanning one segment of a corrupt log. All offsets are global.
#[derive(Default)]
pub(super) struct ScannedSegment {
    pub(super) start: u64,
    /// Hints from the records before the first gap, for a hole at the end of the previous segment.
    pub(super) first: RecordHints,
    /// The ranges without intact records, in order. The last one may have no record after it.
    pub(super) gaps: Vec<Gap>,
    /// Global offset at which the last intact record ends.
    pub(super) end: u64,
    pub(super) records: u64,
    /// Global offset up to which the log must be treated as durable, judging by the segment's intact records.
    pub(super) durable_end: u64,
    pub(super) purges: Vec<(u64, Position)>,
    pub(super) truncations: Vec<(u64, Option<Position>)>,
}

/// A range of global offsets without an intact record, with hints from the records after it.
#[derive(Clone, Copy)]
pub(super) struct Gap {
    pub(super) from: u64,
    pub(super) to: u64,
    pub(super) hints: RecordHints,
}

/// What the intact records after a hole imply about the log's state at the hole's end.
#[derive(Default, Clone, Copy)]
pub(super) struct RecordHints {
    pub(super) hole_end: Option<HoleEnd>,
    pub(super) durable_end: Option<u64>,
}

impl ScannedSegment {
    pub(super) fn new(
        file: &mut FoundSegment,
        tag: LogTag,
        start: u64,
        watermark: Watermark,
        known_positions: &mut Vec<Position>,
    ) -> Result<Self, StorageError> {
        let mut read = Self { start, end: start, ..Self::default() };
        if file.bytes == 0 {
            return Ok(read);
        }
        let mut walk = SegmentReader::new(Window::open(&file.path)?, tag, start);
        let (mut last_byte, mut lost) = (SEGMENT_HEADER_BYTES, false);
        while let Some(step) = walk.next()? {
            match step {
                Step::Gap { at, to } => {
                    let whole = |block| block + BLOCK_BYTES as u64 <= at || to <= block;
                    lost |= walk.window().check_lost(whole).is_err();
                    read.gaps.push(Gap { from: walk.offset(at), to: walk.offset(to), hints: RecordHints::default() });
                }
                Step::Record { at, offset, bytes, record } => {
                    last_byte = at + bytes;
                    (read.end, read.records) = (offset + bytes, read.records + 1);
                    // A record after unreadable blocks may have been acknowledged, so treat it as durable.
                    let durable_end = if lost { read.end } else { record.durable_end };
                    read.durable_end = read.durable_end.max(durable_end);
                    let hints = read.gaps.last_mut().map_or(&mut read.first, |gap| &mut gap.hints);
                    hints.durable_end.get_or_insert(record.durable_end);
                    match record.change {
                        Change::Append(position) => {
                            hints.hole_end.get_or_insert(HoleEnd::Entry(position));
                        }
                        Change::TruncateAfter(last) => {
                            hints.hole_end.get_or_insert(HoleEnd::Truncation(last));
                            read.truncations.push((offset, last));
                        }
                        Change::PurgeThrough(through) => {
                            known_positions.push(through);
                            read.purges.push((offset, through));
                        }
                    }
                    if read.end == watermark.end {
                        hints.hole_end.get_or_insert(HoleEnd::Last(watermark.last));
                    }
                }
            }
        }
        file.read_error = walk.window().check_end(last_byte).err();
        Ok(read)
    }

    /// True if the segment ends with a gap that no intact record follows.
    pub(super) fn is_torn(&self) -> bool {
        self.gaps.last().is_some_and(|gap| gap.from >= self.end)
    }

    /// Returns the segment's gaps. A trailing gap is made to end at the global offset `end`, or omitted if it starts at
    /// or after `end`.
    pub(super) fn holes(&self, end: u64) -> Vec<Gap> {
        let gaps = self.gaps.iter().filter_map(|gap| {
            if gap.from < self.end { Some(*gap) } else { (gap.from < end).then_some(Gap { to: end, ..*gap }) }
        });
        gaps.collect()
    }
}
