//! Read-only inspection of a stopped node's log. Unlike the scanner, it continues after the first corruption.
//!
//! The scanner ([`Scan`]) still decides whether the log can be opened. If it accepts the log, the report lists no
//! corruption. If it rejects the log, the report includes its error.

use std::path::{Path, PathBuf};

use replicator_types::Position;

use super::{
    record::Change,
    replay::{Ends, Replay},
    scanner::Scan,
    segment::{self, SegmentFile},
    tear::TornTail,
    walk::{SegmentReader, Step},
    watermark::{self, Watermark},
};
use crate::{StorageError, meta::LogTag};

/// The result of inspecting a log's files.
#[derive(Debug, Default)]
pub struct LogReport {
    pub path: PathBuf,
    pub segments: Vec<SegmentReport>,
    /// The last purged entry, according to the last purge record or the last segment's header.
    pub purged: Option<Position>,
    /// The last entry, according to the last record or the last segment's header.
    pub last: Option<Position>,
    /// The last durable entry according to the watermark file. Also `None` if that file is corrupt, which is then
    /// listed in `damages`.
    pub durable: Option<Position>,
    /// Global offset up to which the log is durable, according to the watermark.
    pub durable_end: u64,
    /// The torn tail (an incomplete, unacknowledged last write), which opening the log would remove.
    pub torn_tail: Option<TornTail>,
    /// One error per corruption found. The log can be opened only if this is empty.
    pub damages: Vec<StorageError>,
}

/// The result of inspecting one segment file.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SegmentReport {
    pub path: PathBuf,
    /// Sequence number of the segment.
    pub sequence: u64,
    pub bytes: u64,
    /// Global offset of the segment's first record in the log. `None` if the header is missing, as in a preallocated
    /// segment, or corrupt.
    pub start: Option<u64>,
    /// Number of intact records, including purged and truncated entries.
    pub records: u64,
    /// Total size of the segment's intact records.
    pub record_bytes: u64,
    /// The first entry that was appended to this segment.
    pub first: Option<Position>,
    /// The last entry that was appended to this segment.
    pub last: Option<Position>,
}

/// True if `dir` contains a watermark file or segment files.
pub(crate) fn is_log(dir: &Path) -> bool {
    dir.join(watermark::WATERMARK_FILE).exists() || segment::list_named_files(dir).is_ok_and(|files| !files.is_empty())
}

/// Inspects the log in `dir`. If `tag` is unknown, the first intact segment header determines it.
pub(crate) fn inspect(dir: &Path, tag: Option<LogTag>) -> LogReport {
    let mut report = LogReport { path: dir.to_owned(), ..LogReport::default() };
    let files = files(dir, &mut report.damages);
    let Some(tag) = tag.or_else(|| files.iter().find_map(|file| Some(file.header?.tag))) else {
        report.segments.extend(files.iter().map(blank));
        return report;
    };
    let known = watermark::read(dir, tag).map(|found| found.watermark);
    let watermark = known.unwrap_or_else(|error| {
        report.damages.push(error);
        Watermark::default()
    });
    (report.durable, report.durable_end) = (watermark.last, watermark.end);
    let verdict = Scan::read(dir, tag, watermark);
    let mut inspector =
        Inspector { tag, watermark, report, ends: Ends::default(), before: None, refused: verdict.is_err() };
    let last_header = files.iter().rposition(|file| file.header.is_some());
    for (i, file) in files.into_iter().enumerate() {
        inspector.segment(file, last_header.is_some_and(|last| last > i));
    }
    let Inspector { mut report, mut ends, .. } = inspector;
    match verdict {
        Ok(scan) => (report.torn_tail, ends) = (scan.torn_tail, scan.replay.ends),
        Err(error) if !report.damages.iter().any(|known| same_place(known, &error)) => report.damages.push(error),
        Err(_) => {}
    }
    (report.purged, report.last) = (ends.purged, ends.last);
    report
}

/// Creates the report of a segment whose records aren't counted yet.
fn blank(file: &SegmentFile) -> SegmentReport {
    SegmentReport {
        path: file.window.path().to_owned(),
        sequence: file.sequence,
        bytes: file.window.bytes(),
        start: file.header.map(|header| header.start),
        ..SegmentReport::default()
    }
}

/// Opens the files that are named like segments. Those that can't be opened are added to `damages`.
fn files(dir: &Path, damages: &mut Vec<StorageError>) -> Vec<SegmentFile> {
    let mut found = Vec::new();
    for file in segment::list_named_files(dir).unwrap_or_else(|error| vec![Err(error)]) {
        match file.and_then(|(sequence, path)| SegmentFile::open(sequence, &path)) {
            Ok(file) => found.push(file),
            Err(error) => damages.push(error),
        }
    }
    found.sort_by_key(|file| file.sequence);
    found
}

/// Builds a [`LogReport`] by inspecting the log's segments in order.
struct Inspector {
    tag: LogTag,
    watermark: Watermark,
    report: LogReport,
    /// The log's bounds after the records read so far.
    ends: Ends,
    /// The global offset and the log's bounds at the end of the previous segment. `None` if corruption left them
    /// unknown.
    before: Option<(u64, Ends)>,
    /// True if the scanner rejected the log. Only then are gaps classified here, as corruption or as a torn tail.
    refused: bool,
}

impl Inspector {
    fn segment(&mut self, file: SegmentFile, later_header: bool) {
        let mut end = self.before.take();
        let path = file.window.path().to_owned();
        let expected = self.report.segments.last().map_or(file.sequence, |before| before.sequence + 1);
        if expected < file.sequence {
            end = None;
            let what = format!("the segments {expected} to {} before it are missing", file.sequence - 1);
            self.damage(&path, None, what);
        }
        let mut segment = blank(&file);
        if let Some(what) = file.header_mismatch(self.tag) {
            self.damage(&path, Some(0), what);
        }
        let start = match file.header {
            Some(header) => {
                if let Some((end, _)) = end.filter(|end| *end != (header.start, header.ends)) {
                    let what = format!("begins at {} of the log, and the segment before ends at {end}", header.start);
                    self.damage(&path, Some(0), what);
                }
                (header.tag == self.tag).then_some((header.start, Some(header.ends)))
            }
            None => {
                if later_header {
                    let what = "its header can't be read, and the one of a later segment can: so it was durable";
                    self.damage(&path, Some(0), what.into());
                }
                // Without a header, the segment's start follows from the previous segment, but the log's bounds aren't
                // checked.
                end.map(|(end, _)| (end, None))
            }
        };
        self.before = start.and_then(|(start, ends)| {
            let walk = SegmentReader::new(file.window, self.tag, start);
            self.records(walk, &mut segment, ends, later_header).unwrap_or_else(|error| {
                self.report.damages.push(error);
                None
            })
        });
        self.report.segments.push(segment);
    }

    /// Reads all records of a segment into the report. Returns the global offset and the log's bounds after the last
    /// record, or `None` if `ends` is unknown or there was a gap or an inconsistent record.
    fn records(
        &mut self,
        mut walk: SegmentReader,
        segment: &mut SegmentReport,
        ends: Option<Ends>,
        later_header: bool,
    ) -> Result<Option<(u64, Ends)>, StorageError> {
        let path = segment.path.clone();
        let mut replay = ends.map(Replay::begin);
        let mut gaps = Vec::new();
        // The number of intact records after the first gap, and the highest `durable_end` among them.
        let (mut later_records, mut later_durable_end) = (0, 0);
        while let Some(step) = walk.next()? {
            match step {
                Step::Gap { at, to } => {
                    gaps.push((at, to));
                    replay = None;
                }
                Step::Record { at, offset, bytes, record } => {
                    segment.records += 1;
                    segment.record_bytes += bytes;
                    if !gaps.is_empty() {
                        later_records += 1;
                        later_durable_end = record.durable_end.max(later_durable_end);
                    }
                    self.ends.apply(record.change);
                    if let Change::Append(position) = record.change {
                        segment.first.get_or_insert(position);
                        segment.last = Some(position);
                    }
                    if let Some(Err(what)) = replay.as_mut().map(|replay| replay.apply(&record, offset)) {
                        replay = None;
                        self.damage(&path, Some(at), what);
                    }
                }
            }
        }
        // The scanner stopped at the first corruption, which may be elsewhere. So this gap may still be a torn tail.
        if let Some(&(at, _)) = gaps.first().filter(|_| self.refused) {
            let offset = walk.offset(at);
            let may_be_torn = !later_header && offset >= self.watermark.end && later_durable_end <= offset;
            if may_be_torn && walk.window().check_end(at).is_ok() {
                let tail = TornTail { file: path, offset: at, bytes: walk.written_end() - at, records: later_records };
                self.report.torn_tail.get_or_insert(tail);
                return Ok(None);
            }
            for (at, to) in gaps {
                self.damage(&path, Some(at), format!("{} bytes from here on can't be read", to - at));
            }
        }
        Ok(replay.map(|replay| (walk.offset(walk.at()), replay.ends)))
    }

    fn damage(&mut self, path: &Path, offset: Option<u64>, what: String) {
        self.report.damages.push(StorageError::damaged(path, offset, what));
    }
}

/// True if both errors report corruption in the same file, and at the same offset if both have an offset.
fn same_place(one: &StorageError, other: &StorageError) -> bool {
    match (one, other) {
        (StorageError::Damaged { path, offset, .. }, StorageError::Damaged { path: path2, offset: offset2, .. }) => {
            path == path2 && (offset == offset2 || offset.is_none() || offset2.is_none())
        }
        _ => false,
    }
}
