//! Reads every byte of a log before it is opened, and distinguishes corruption from a *torn tail*: a last write that a
//! crash left incomplete.
//!
//! - Everything below the *floor* was durable, so anything invalid there is corruption. The floor is
//!   `max(watermark, start of the last segment)`, because a segment's header is written only after the previous segment
//!   is durable.
//! - Above the floor, invalid bytes are a torn tail, unless a later intact record has a `durable_end` beyond them. That
//!   happens when a power loss leaves the watermark behind the last flush.
//! - A size field of zero ends the log. The rest of the file must be zeros too, because segments are zero-filled before
//!   use.
//! - An intact record that contradicts the earlier records is corruption anywhere.
//! - Blocks that fail with `EIO` may contain acknowledged records. They never count as a torn tail, unless a zero size
//!   field ends the log before them.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use replicator_types::Position;

use super::{
    record::Decoded,
    replay::Replay,
    segment::{self, Header, Segment, SegmentFile},
    tear::{self, LogTear, TornTail},
    walk::{SegmentReader, Step},
    watermark::Watermark,
    window::Window,
};
use crate::{StorageError, meta::LogTag};

/// The result of scanning a log. The log can be opened after [`Self::repair`].
#[derive(Debug, Default)]
pub(crate) struct Scan {
    tag: LogTag,
    pub(crate) watermark: Watermark,
    /// The state of the log after all of its records.
    pub(crate) replay: Replay,
    /// Global offset at which the log ends, without the torn tail.
    pub(crate) end: u64,
    /// Number of records, including purged and truncated entries.
    pub(crate) records: u64,
    /// The segments that contain records, in order.
    pub(crate) segments: Vec<Arc<Segment>>,
    pub(crate) torn_tail: Option<TornTail>,
    /// File offset in the last segment up to which the torn tail must be zeroed, or 0 if that segment has no torn tail.
    pub(crate) torn_to: u64,
    /// Capacity of the preallocated segment. `None` if it is missing or unusable.
    pub(crate) preallocated: Option<u64>,
    /// Files to delete, in descending order: all segments without a valid header, except a usable preallocated segment.
    pub(crate) removed: Vec<PathBuf>,
}

/// A segment file without a valid header, after the last segment with a valid header. Either preallocated, or torn
/// during its first write, or corrupt.
#[derive(Debug)]
pub(crate) struct HeaderlessSegment {
    pub(crate) window: Window,
    /// End of the last nonzero byte. `None` if the file contains only zeros.
    pub(crate) written_end: Option<u64>,
}

impl Scan {
    /// Reads the log in `dir`, and changes nothing.
    pub(crate) fn read(dir: &Path, tag: LogTag, watermark: Watermark) -> Result<Self, StorageError> {
        let (started, headerless) = files(dir, tag)?;
        let first = started.first().map(|(_, header)| *header);
        let mut scan = Self {
            tag,
            watermark,
            replay: Replay::begin(first.map(|header| header.ends).unwrap_or_default()),
            end: first.map_or(0, |header| header.start),
            ..Self::default()
        };
        let mut tear = None;
        let mut started = started.into_iter().peekable();
        while let Some((window, header)) = started.next() {
            tear = scan.read_segment(window, &header, started.peek().map(|(_, next)| next))?;
        }
        scan.check_ends(dir, &headerless)?;
        scan.torn_to = tear.as_ref().map_or(0, |tear| tear.rest.to);
        scan.torn_tail = tear::check_torn_tail(tag, scan.end, tear, &headerless)?;
        let blank = headerless.first().filter(|file| file.written_end.is_none()).map(|file| file.window.bytes());
        scan.preallocated = blank.filter(|bytes| segment::is_capacity(*bytes));
        let kept = usize::from(scan.preallocated.is_some());
        scan.removed = headerless[kept..].iter().rev().map(|file| file.window.path().to_owned()).collect();
        Ok(scan)
    }
}

/// The segment files of a log, in order: those with a valid header, and then those without one.
type Files = (Vec<(Window, Header)>, Vec<HeaderlessSegment>);

fn files(dir: &Path, tag: LogTag) -> Result<Files, StorageError> {
    let (mut started, mut headerless) = (Vec::new(), Vec::<HeaderlessSegment>::new());
    let mut expected = None;
    for (sequence, path) in segment::files(dir)? {
        if expected.is_some_and(|expected| expected != sequence) {
            return Err(StorageError::damaged(path, None, "the segment before it is missing"));
        }
        expected = Some(sequence + 1);
        let mut file = SegmentFile::open(sequence, &path)?;
        let Some(header) = file.header else {
            let written_end = file.window.written_end(0)?;
            file.window.check_end(segment::SEGMENT_HEADER_BYTES)?;
            headerless.push(HeaderlessSegment { window: file.window, written_end });
            continue;
        };
        if let Some(lost) = headerless.first() {
            let what = "its header can't be read, and the one of a later segment can: so it was durable";
            return Err(StorageError::damaged(lost.window.path(), 0, what));
        }
        if let Some(what) = file.header_mismatch(tag) {
            return Err(StorageError::damaged(path, 0, what));
        }
        started.push((file.window, header));
    }
    Ok((started, headerless))
}

impl Scan {
    /// Replays one segment, and returns the tear after its last intact record, if any. `next` is the following
    /// segment's header. Only the last segment may be torn, and only above the watermark.
    fn read_segment(
        &mut self,
        window: Window,
        header: &Header,
        next: Option<&Header>,
    ) -> Result<Option<LogTear>, StorageError> {
        let path = window.path().to_owned();
        let Header { sequence, start, capacity, .. } = *header;
        self.segments.push(Arc::new(Segment { path: path.clone(), sequence, start, capacity }));
        if header.start != self.end || header.ends != self.replay.ends {
            let (found, known) = (header.ends, self.replay.ends);
            let what = format!(
                "begins at {} of the log with {found:?}, and before are {} with {known:?}",
                header.start, self.end
            );
            return Err(StorageError::damaged(path, 0, what));
        }
        self.check_last(&path, 0)?;
        let mut walk = SegmentReader::new(window, self.tag, header.start);
        let mut gap = None;
        while let Some(step) = walk.next()? {
            match step {
                Step::Record { at, offset, bytes, record } => self.take(&path, at, offset + bytes, &record)?,
                Step::Gap { at, .. } => {
                    gap = Some(at);
                    break;
                }
            }
        }
        let at = gap.unwrap_or_else(|| walk.at());
        walk.window().check_end(at)?;
        let unreadable = gap.is_some() && !walk.window().is_blank(at)?;
        if unreadable && (next.is_some() || self.end < self.watermark.end) {
            return Err(StorageError::damaged(path, at, "a durable record can't be read"));
        }
        if let Some(next) = next.filter(|next| next.start != self.end) {
            let what = format!("the records end here, and the next segment begins at {} of the log", next.start);
            return Err(StorageError::damaged(path, at, what));
        }
        // If the log ends below the watermark, the caller reports that instead.
        if gap.is_none() || (next.is_none() && self.end < self.watermark.end) {
            return Ok(None);
        }
        let rest = walk.rest(at)?;
        match next {
            Some(_) => Err(StorageError::damaged(path, rest.to - 1, "not zero, after the last record")),
            None => Ok(Some(LogTear { file: path, at, unreadable, rest })),
        }
    }

    /// Applies the next record, which starts at the file offset `at` and ends at the global offset `end`.
    fn take(&mut self, path: &Path, at: u64, end: u64, record: &Decoded<'_>) -> Result<(), StorageError> {
        let damaged = |what: String| StorageError::damaged(path, at, what);
        if self.end < self.watermark.end && self.watermark.end < end {
            return Err(damaged(format!("durable was the log up to {}, amid this record", self.watermark.end)));
        }
        self.replay.apply(record, self.end).map_err(damaged)?;
        self.records += 1;
        self.end = end;
        self.check_last(path, at)
    }

    /// If the scan is exactly at the watermark, checks that the log's last entry equals the watermark's.
    fn check_last(&self, path: &Path, at: u64) -> Result<(), StorageError> {
        let (found, known) = (self.replay.ends.last, self.watermark.last);
        if self.end == self.watermark.end && found != known {
            let show = |last: Option<Position>| last.map_or("none".to_owned(), |last| last.to_string());
            let what = format!("the last entry is {} here, and {} was durable", show(found), show(known));
            return Err(StorageError::damaged(path, at, what));
        }
        Ok(())
    }

    fn check_ends(&self, dir: &Path, headerless: &[HeaderlessSegment]) -> Result<(), StorageError> {
        if self.end < self.watermark.end {
            let missing = self.watermark.end - self.end;
            if let Some(lost) = headerless.first().filter(|file| file.written_end.is_some()) {
                let what = format!("its header can't be read, and {missing} durable bytes should follow it");
                return Err(StorageError::damaged(lost.window.path(), 0, what));
            }
            let what = format!("the log ends here, and {missing} durable bytes are missing");
            return Err(match self.segments.last() {
                Some(last) => StorageError::damaged(&last.path, last.byte_of(self.end), what),
                None => match headerless.first() {
                    Some(blank) => StorageError::damaged(blank.window.path(), 0, what),
                    None => StorageError::damaged(dir, None, what),
                },
            });
        }
        let absent = self.replay.absent();
        let first = self.segments.first();
        let begins_late = first.is_some_and(|first| first.sequence > 0 && self.replay.ends.purged.is_none());
        if begins_late || absent.is_some() {
            let absent = absent.unwrap_or_else(|| "its first segments, and nothing was purged".into());
            return Err(StorageError::damaged(dir, None, format!("the log's beginning is missing: {absent}")));
        }
        Ok(())
    }
}
