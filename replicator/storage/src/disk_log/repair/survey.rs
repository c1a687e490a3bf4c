//! Finds the holes of a corrupt log, and what the surrounding records imply about their content.
//!
//! Every byte below the durable end belongs either to an intact record or to a hole. If a segment's header is corrupt,
//! its records count only if they validate at the offset where the previous segment ends. Otherwise the whole segment
//! is lost, and the hole extends to the start of the next readable segment.

use std::{
    mem,
    path::{Path, PathBuf},
    slice,
};

use replicator_types::Position;

use super::{
    super::{
        replay::Ends,
        segment::{Header, SEGMENT_HEADER_BYTES, is_capacity},
        watermark::Watermark,
    },
    RepairObstacle, permanent_obstacle,
    reading::{FoundSegment, Gap, HoleEnd, RecordHints, ScannedSegment, files},
};
use crate::meta::LogTag;

/// A range of the log that was durable and has no intact records any more.
#[derive(Debug)]
pub(super) struct Hole {
    /// Global offset at which the hole starts. `None` if unknown: the hole then has the size of its new content.
    pub(super) offset: Option<u64>,
    /// The global offset at which the hole ends.
    pub(super) end: u64,
    pub(super) hole_end: HoleEnd,
    /// The last purged entry according to the next segment's header, if the purge record may have been in the hole.
    pub(super) purged: Option<Position>,
    /// Global offset up to which the log was durable, according to the first intact record after the hole.
    pub(super) durable_end: Option<u64>,
    /// File and offset of the corruption, for the report of the repair.
    pub(super) found: (PathBuf, u64),
}

/// The layout that a segment must have after the repair.
#[derive(Debug)]
pub(super) struct SegmentPlan {
    pub(super) path: PathBuf,
    pub(super) sequence: u64,
    /// Global offset of the segment's first record in the log.
    pub(super) start: u64,
    /// Global offset at which the segment's records end.
    pub(super) end: u64,
    /// Size of the repaired file. `None` if it depends on the content.
    pub(super) capacity: Option<u64>,
    /// The old file's header, if it is intact.
    pub(super) header: Option<Header>,
    /// True if the old file has intact records, which the new one keeps.
    pub(super) keeps_records: bool,
    /// True if the file must be rewritten even without holes: its header or size is wrong, or garbage follows its
    /// records.
    pub(super) must_rewrite: bool,
    /// True if the disk can't read some blocks after the last record.
    pub(super) is_end_lost: bool,
    pub(super) holes: Vec<Hole>,
}

/// What to assume about a log's missing first segments, if no remaining record says that they were purged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MissingStart {
    /// The segments were purged, and the purge record is lost.
    Purged,
    /// The segments weren't purged, so their entries are lost.
    Lost,
}

/// What is known about a corrupt log: its segments and their holes, and its purges and truncations.
#[derive(Debug, Default)]
pub(super) struct Survey {
    watermark: Watermark,
    /// The segments that hold records, in order.
    pub(super) plans: Vec<SegmentPlan>,
    /// The last purged and the last entry of the log where its first segment begins.
    pub(super) ends: Ends,
    /// The greatest purged position in any intact purge record or segment header.
    pub(super) purged: Option<Position>,
    /// The last entry of segments that are assumed to be purged, if the purge record is lost.
    pub(super) unrecorded_purge: Option<Position>,
    /// All positions in purge records and segment headers, sorted. A filler entry at one of these indexes must have the
    /// same epoch.
    pub(super) known_positions: Vec<Position>,
    /// The global offset of each intact truncation record, and the last entry that it keeps.
    pub(super) truncations: Vec<(u64, Option<Position>)>,
    /// True if acknowledged entries may have followed the last readable one, because the disk can't read the blocks
    /// after it.
    pub(super) is_end_unknown: bool,
    /// Files that the repair removes, because nothing in them is needed.
    pub(super) unused_files: Vec<PathBuf>,
}

impl Survey {
    /// Surveys the log in `dir`, without changing it. `is_final` is true if the log was closed cleanly, so that nothing
    /// after the watermark was ever reported as durable.
    pub(super) fn read(
        dir: &Path,
        tag: LogTag,
        watermark: Watermark,
        is_final: bool,
        missing_start: MissingStart,
    ) -> Result<Self, RepairObstacle> {
        let mut known_positions = Vec::new();
        let mut files = files(dir, tag)?;
        let mut before = None;
        for file in &mut files {
            let start = match file.header {
                Some(header) => Some(header.start),
                None if file.sequence == 0 => Some(0),
                None => before,
            };
            let read = start
                .map(|start| ScannedSegment::new(file, tag, start, watermark, &mut known_positions))
                .transpose()?;
            // If a segment's header is lost, its start is a guess. Only intact records prove it, because their
            // checksums depend on it.
            file.read = read.filter(|read| file.header.is_some() || read.records > 0);
            before = file.read.as_ref().filter(|read| !read.is_torn()).map(|read| read.end);
        }
        let last = files.iter().rposition(|file| file.read.is_some()).unwrap_or(0);
        let is_end_unknown = !is_final && files[last].read_error.is_some() && files[last].read.is_some();
        // Give up if bad sectors hide a segment's start: even the other members' logs don't show how much of that
        // segment was acknowledged.
        let lost = &mut files[last + usize::from(is_end_unknown)..];
        if !is_final && let Some(read_error) = lost.iter_mut().find_map(|file| file.read_error.take()) {
            return Err(read_error.into());
        }
        let reads = || files.iter().filter_map(|file| file.read.as_ref());
        let headers = || files.iter().filter_map(|file| file.header);
        known_positions.extend(headers().flat_map(|header| [header.ends.purged, header.ends.last]).flatten());
        known_positions.sort_unstable();
        known_positions.dedup();
        // The watermark may lag. A segment header or a record's `durable_end` can prove that more was durable.
        let last_start = headers().map(|header| header.start).max().unwrap_or(0);
        let reported_end = reads().map(|read| read.durable_end).max().unwrap_or(0);
        let durable_end = watermark.end.max(last_start).max(reported_end);
        // Ignore purges and truncations that may not be durable. If a crash removed one of them, the filler entries
        // that it should drop would stay in the log.
        let purges = reads().flat_map(|read| &read.purges).filter(|(offset, _)| *offset < durable_end);
        let truncations = reads().flat_map(|read| &read.truncations).filter(|(offset, _)| *offset < durable_end);
        let truncations = truncations.copied().collect();
        let purged = purges.map(|(_, through)| Some(*through)).chain(headers().map(|header| header.ends.purged)).max();
        let mut survey = Self {
            watermark,
            purged: purged.flatten(),
            known_positions,
            truncations,
            is_end_unknown,
            ..Self::default()
        };
        survey.arrange(&files, durable_end, missing_start)?;
        Ok(survey)
    }

    fn arrange(
        &mut self,
        files: &[FoundSegment],
        durable_end: u64,
        missing_start: MissingStart,
    ) -> Result<(), RepairObstacle> {
        let is_read = |file: &FoundSegment| file.read.is_some();
        let (first, last) = match files.iter().position(is_read).zip(files.iter().rposition(is_read)) {
            Some(both) => both,
            // No segment is readable, so all entries must come from a peer. That fails if the peers have purged the
            // first entries.
            None if (files[0].sequence == 0 || files.iter().all(|file| !file.written)) && self.watermark.end > 0 => {
                let first = FoundSegment::missing(files[0].path.parent().expect("a segment is in a folder"), 0);
                let first = if files[0].sequence == 0 { &files[0] } else { &first };
                self.record_missing_range(
                    slice::from_ref(first),
                    &first.path,
                    0,
                    self.watermark.end,
                    self.durable_ends(),
                );
                self.drop_files(&files[usize::from(files[0].sequence == 0)..]);
                return Ok(());
            }
            None => {
                return Err(permanent_obstacle("no segment's header can be read, so where it began isn't known"));
            }
        };
        self.arrange_start(&files[..first], &files[first], missing_start)?;
        // Each segment before the last must end where the next readable segment starts. Any shortfall is a hole.
        for i in first..last {
            let Some(read) = &files[i].read else { continue };
            let next = (i + 1..=last).find(|next| is_read(&files[*next])).expect("the last one can be read");
            let start = files[next].read.as_ref().map_or(0, |read| read.start);
            let end = if next == i + 1 { start } else { read.end };
            if read.end > end {
                return Err(permanent_obstacle(format!(
                    "{} has records beyond the next segment's start",
                    files[i].path.display()
                )));
            }
            let mut holes = read.holes(end);
            if !read.is_torn() && read.end < end {
                holes.push(Gap { from: read.end, to: end, hints: RecordHints::default() });
            }
            self.keep_segment(files, i, end, read.is_torn(), &holes)?;
            if next > i + 1 {
                let header = files[next].header.ok_or_else(too_damaged)?;
                self.record_missing_range(&files[i + 1..next], &files[i + 1].path, end, start, header.ends);
            }
        }
        self.last_segment(files, last, durable_end)
    }

    /// Plans for the `lost` segments before `first`, the first readable segment: they are either dropped as purged, or
    /// restored as a hole.
    fn arrange_start(
        &mut self,
        lost: &[FoundSegment],
        first: &FoundSegment,
        missing_start: MissingStart,
    ) -> Result<(), RepairObstacle> {
        let Some(header) = first.header else {
            return Ok(()); // This is the first segment of the log, so nothing is missing before it.
        };
        self.ends = header.ends;
        let absent = header.ends.last.filter(|_| header.ends.last != header.ends.purged);
        let covered = absent.is_none_or(|absent| self.purged.is_some_and(|purged| purged.index >= absent.index));
        if covered || missing_start == MissingStart::Purged {
            self.unrecorded_purge = absent.filter(|_| !covered);
            self.drop_files(lost);
            return Ok(());
        }
        let sequence = first.sequence.checked_sub(1).ok_or_else(too_damaged)?;
        let before = FoundSegment::missing(first.path.parent().expect("a segment is in a folder"), sequence);
        if lost.first().unwrap_or(&before).sequence == 0 {
            self.ends = Ends::default();
            let lost = if lost.is_empty() { slice::from_ref(&before) } else { lost };
            self.record_missing_range(lost, &before.path, 0, header.start, header.ends);
        } else {
            self.ends.last = header.ends.purged;
            self.drop_files(&lost[..lost.len().saturating_sub(1)]);
            self.record_missing_range(slice::from_ref(&before), &before.path, 0, header.start, header.ends);
            let hole = self.plans.last_mut().and_then(|plan| plan.holes.last_mut());
            hole.ok_or_else(too_damaged)?.offset = None;
        }
        Ok(())
    }

    /// Plans the repair of the last readable segment, and of durable records that were lost after it.
    fn last_segment(&mut self, files: &[FoundSegment], i: usize, durable_end: u64) -> Result<(), RepairObstacle> {
        let read = files[i].read.as_ref().expect("it can be read");
        let (mut end, mut holes) = (read.end, Vec::new());
        for gap in read.holes(self.watermark.end) {
            if gap.from >= durable_end {
                end = gap.from; // The rest is a torn tail.
                break;
            }
            if durable_end == self.watermark.end && self.watermark.end < gap.to {
                holes.push(Gap { to: self.watermark.end, ..gap });
                end = self.watermark.end;
                break;
            }
            holes.push(gap);
            end = end.max(gap.to);
        }
        if end < self.watermark.end {
            holes.push(Gap { from: end, to: self.watermark.end, hints: RecordHints::default() });
            end = self.watermark.end;
        }
        // If a trailing hole overflows this segment, or a later file was written, move that hole to the next segment.
        let later = &files[i + 1..];
        let capacity = files[i].header.map_or(files[i].bytes, |header| header.capacity);
        let fits = SEGMENT_HEADER_BYTES + (end - read.start) <= capacity && later.iter().all(|file| !file.written);
        match holes.pop_if(|gap| gap.to == end && gap.to > read.end && !fits) {
            Some(Gap { from, to, .. }) => {
                self.keep_segment(files, i, from, read.is_torn(), &holes)?;
                let following = files[i].following();
                let target = later.first().unwrap_or(&following);
                self.record_missing_range(slice::from_ref(target), &target.path, from, to, self.durable_ends());
                self.drop_files(later.get(1..).unwrap_or_default());
            }
            None => {
                self.keep_segment(files, i, end, false, &holes)?;
                if later.iter().any(|file| !file.exists || file.read_error.is_some()) {
                    self.drop_files(later); // They were only preallocated, and one is missing or unreadable.
                }
            }
        }
        Ok(())
    }

    fn drop_files(&mut self, files: &[FoundSegment]) {
        self.unused_files.extend(files.iter().filter(|file| file.exists).map(|file| file.path.clone()));
    }

    /// Returns the log's bounds at the watermark. `purged` is `None`, because the watermark doesn't record it.
    fn durable_ends(&self) -> Ends {
        Ends { purged: None, last: self.watermark.last }
    }

    /// Plans the replacement of the lost segments `files`, which covered the global range `from..to`. The first file
    /// gets all records, and the others stay empty. `found` is the file to name in the repair report. The last argument
    /// is the log's bounds at `to`.
    fn record_missing_range(
        &mut self,
        files: &[FoundSegment],
        found: &Path,
        from: u64,
        to: u64,
        Ends { purged, last }: Ends,
    ) {
        let found = (found.to_owned(), 0);
        let hole =
            Hole { offset: Some(from), end: to, hole_end: HoleEnd::Last(last), purged, durable_end: None, found };
        let mut holes: Vec<_> = (from < to).then_some(hole).into_iter().collect();
        let mut start = from;
        for file in files {
            let large = file.bytes >= SEGMENT_HEADER_BYTES + (to - start);
            self.plans.push(SegmentPlan {
                path: file.path.clone(),
                sequence: file.sequence,
                start,
                end: to,
                capacity: (is_capacity(file.bytes) && large).then_some(file.bytes),
                header: None,
                keeps_records: false,
                must_rewrite: true,
                is_end_lost: false,
                holes: mem::take(&mut holes),
            });
            start = to;
        }
    }

    /// Plans a segment that keeps its intact records up to the global offset `end`, and turns its `gaps` into holes.
    /// Two gaps are merged if no record between them determines the log's last entry there.
    fn keep_segment(
        &mut self,
        files: &[FoundSegment],
        i: usize,
        end: u64,
        is_torn: bool,
        gaps: &[Gap],
    ) -> Result<(), RepairObstacle> {
        let (file, following) = (&files[i], files.get(i + 1));
        let read = file.read.as_ref().expect("it can be read");
        let header = following.and_then(|file| file.header);
        let (mut holes, mut began) = (Vec::new(), None);
        for (n, &Gap { from, to, hints }) in gaps.iter().enumerate() {
            let from = began.take().unwrap_or(from);
            let hole_end = match hints.hole_end {
                _ if to == self.watermark.end => Some(HoleEnd::Last(self.watermark.last)),
                None if n + 1 < gaps.len() => {
                    began = Some(from);
                    continue;
                }
                None => following.and_then(|file| file.read.as_ref()).and_then(|read| match header {
                    Some(header) => Some(HoleEnd::Last(header.ends.last)),
                    None => read.first.hole_end,
                }),
                known => known,
            };
            let has_purge_record = read.purges.iter().any(|(offset, _)| *offset >= to);
            let purged = header.filter(|_| !has_purge_record).and_then(|header| header.ends.purged);
            holes.push(Hole {
                offset: Some(from),
                end: to,
                hole_end: hole_end.ok_or_else(too_damaged)?,
                purged,
                durable_end: hints.durable_end,
                found: (file.path.clone(), SEGMENT_HEADER_BYTES + (from - read.start)),
            });
        }
        let capacity = file.header.map_or(file.bytes, |header| header.capacity);
        self.plans.push(SegmentPlan {
            path: file.path.clone(),
            sequence: file.sequence,
            start: read.start,
            end,
            capacity: Some(capacity).filter(|capacity| is_capacity(*capacity)),
            header: file.header,
            keeps_records: true,
            must_rewrite: file.header.is_none() || capacity != file.bytes || is_torn,
            is_end_lost: file.read_error.is_some(),
            holes,
        });
        Ok(())
    }
}

fn too_damaged() -> RepairObstacle {
    permanent_obstacle("too much of it is damaged to find the positions of its records")
}
