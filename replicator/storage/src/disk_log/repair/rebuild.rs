//! Reassembles a corrupt log from its intact records and the new content of its holes (the ranges of lost records). The
//! result is replayed, to check that each record is consistent with the earlier records.

use std::path::{Path, PathBuf};

use replicator_types::{LogIndex, Position};

use super::{
    super::{
        record::{self, Change},
        replay::Replay,
        segment::{Header, SEGMENT_HEADER_BYTES},
        walk::{SegmentReader, Step},
        watermark::Watermark,
        window::Window,
    },
    EntriesUnavailable, EntrySource, PeerEntries, RepairObstacle,
    end::restore_end,
    fill::HoleContext,
    permanent_obstacle,
    rewrite::RewritePlan,
    survey::{MissingStart, SegmentPlan, Survey},
};
use crate::{Repair, StorageError, images, meta::LogTag};

/// Repairs one corrupt log, using the node's images and its peers.
pub(super) struct LogRebuilder<'a> {
    pub(super) path: &'a Path,
    pub(super) tag: LogTag,
    pub(super) watermark: Watermark,
    pub(super) images: Option<PathBuf>,
    /// True if the log was closed cleanly, so nothing after the watermark was ever reported as durable.
    pub(super) is_final: bool,
}

impl LogRebuilder<'_> {
    /// Repairs the log's files. Contacts peers only if the intact records and the local images aren't enough.
    pub(super) fn repair(&self, source: &mut dyn EntrySource) -> Result<Vec<Repair>, RepairObstacle> {
        let survey = self.survey(MissingStart::Purged)?;
        if survey.unrecorded_purge.is_none() {
            return self.rebuild_with_fallbacks(&survey, source)?.commit(self.path);
        }
        // The first segments are missing: either they were lost, or they were purged and the purge record was lost.
        // Restoring purged entries is harmless, so try that first.
        let lost = self.survey(MissingStart::Lost);
        match lost.and_then(|lost| self.rebuild_with_fallbacks(&lost, source)) {
            // No peer has the entries any more, and no leftover segment file may hold them. So assume that they were
            // purged, provided that a purge record fits into a hole.
            Err(RepairObstacle::Withheld(EntriesUnavailable::Never(_))) if survey.unused_files.is_empty() => {
                self.rebuild(&survey, None, source)?.commit(self.path)
            }
            rebuilt => rebuilt?.commit(self.path),
        }
    }

    fn survey(&self, missing_start: MissingStart) -> Result<Survey, RepairObstacle> {
        Survey::read(self.path, self.tag, self.watermark, self.is_final, missing_start)
    }

    /// Tries to rebuild the log from its own records, then by purging through each intact image, newest first, and
    /// finally with entries from peers.
    fn rebuild_with_fallbacks(
        &self,
        survey: &Survey,
        source: &mut dyn EntrySource,
    ) -> Result<RewritePlan, RepairObstacle> {
        let mut nobody = NoPeers;
        match self.rebuild(survey, None, &mut nobody) {
            Err(RepairObstacle::Withheld(EntriesUnavailable::Never(_))) => {}
            rebuilt => return rebuilt,
        }
        for image in self.images()? {
            match self.rebuild(survey, Some(image), &mut nobody) {
                Err(RepairObstacle::Withheld(EntriesUnavailable::Never(_))) => {}
                rebuilt => return rebuilt,
            }
        }
        self.rebuild(survey, None, source)
    }

    /// The positions of all intact images, the newest first.
    fn images(&self) -> Result<Vec<Position>, StorageError> {
        let Some(folder) = self.images.as_ref().filter(|folder| folder.is_dir()) else { return Ok(Vec::new()) };
        let entries = images::check_folder(folder)?.snapshots;
        Ok(entries.iter().rev().filter(|entry| entry.manifest.is_ok()).map(|entry| entry.position).collect())
    }

    /// Fills all holes and replays the result, without writing any file. If `image` is set, appends a purge through
    /// that position, so that the lost entries up to it aren't needed.
    fn rebuild(
        &self,
        survey: &Survey,
        image: Option<Position>,
        source: &mut dyn EntrySource,
    ) -> Result<RewritePlan, RepairObstacle> {
        let mut log = RebuiltLog {
            tag: self.tag,
            watermark: self.watermark,
            replay: Replay::begin(survey.ends),
            durable_end: 0,
            purged_later: survey.purged.max(image),
            unrecorded_purge: survey.unrecorded_purge,
            image,
            contains_image: self.watermark.last == image,
        };
        let mut rewritten = RewritePlan::new(survey.unused_files.clone());
        for (i, plan) in survey.plans.iter().enumerate() {
            let mut patches: Vec<(u64, Vec<u8>)> = Vec::new();
            let mut start = plan.start;
            let header_ends = log.replay.ends;
            if let Some(header) = plan.header.filter(|header| header.ends != header_ends) {
                return Err(permanent_obstacle(format!(
                    "{} begins with {:?}, and before it are {header_ends:?}",
                    plan.path.display(),
                    header.ends
                )));
            }
            let mut steps = SegmentReplay::new(plan, self.tag)?;
            for hole in &plan.holes {
                let until = hole.offset.unwrap_or(hole.end);
                steps.apply_until(until, &mut log)?;
                let old = match hole.offset.filter(|_| plan.keeps_records) {
                    Some(offset) => read_old(plan, offset, hole.end)?,
                    None => Vec::new(),
                };
                let fill = HoleContext { hole, survey, log: &log, old: &old }.fill_hole(source)?;
                log.apply_all(&fill.bytes, fill.offset)?;
                start = hole.offset.map_or(fill.offset, |_| start);
                let (path, byte) = &hole.found;
                rewritten.repairs.push(Repair::new(path, Some(*byte), fill.what));
                steps.skip_until = hole.end;
                patches.push((fill.offset, fill.bytes));
            }
            steps.apply_until(plan.end, &mut log)?;
            let mut end = plan.end;
            let is_last = i + 1 == survey.plans.len();
            if survey.is_end_unknown && is_last {
                let available =
                    plan.capacity.map_or(0, |capacity| capacity.saturating_sub(SEGMENT_HEADER_BYTES + (end - start)));
                let fill = restore_end(&log, end, available, source)?;
                log.apply_all(&fill.bytes, end)?;
                rewritten.repairs.push(Repair::new(&plan.path, Some(SEGMENT_HEADER_BYTES + (end - start)), fill.what));
                end += fill.bytes.len() as u64;
                patches.push((fill.offset, fill.bytes));
            }
            if let Some(image) = image.filter(|_| is_last) {
                if !log.contains_image {
                    return Err(permanent_obstacle(format!("its entry {image} is lost too")));
                }
                let mut bytes = Vec::new();
                record::encode(&mut bytes, self.tag, end, log.durable_end, Change::PurgeThrough(image), &[]);
                log.apply_all(&bytes, end)?;
                let available =
                    plan.capacity.map_or(0, |capacity| capacity.saturating_sub(SEGMENT_HEADER_BYTES + (end - start)));
                if available < bytes.len() as u64 {
                    return Err(permanent_obstacle("the last segment is full"));
                }
                rewritten.repairs.push(Repair::new(
                    &plan.path,
                    None,
                    format!("the log begins after the image of {image}, as entries before that are lost"),
                ));
                end += bytes.len() as u64;
                patches.push((end - bytes.len() as u64, bytes));
            }
            let (sequence, capacity) = (plan.sequence, plan.capacity.unwrap_or(0));
            let header = Header { tag: self.tag, sequence, start, capacity, ends: header_ends };
            rewritten.plan(plan, header, end, patches, is_last);
        }
        if let Some(absent) = log.replay.absent() {
            return Err(permanent_obstacle(format!("the log's beginning is missing: {absent}")));
        }
        Ok(rewritten)
    }
}

/// An [`EntrySource`] that always fails, for attempting a purely local repair.
struct NoPeers;

impl EntrySource for NoPeers {
    fn entries(
        &mut self,
        _from: LogIndex,
        _to: LogIndex,
        _anchor: Position,
    ) -> Result<PeerEntries, EntriesUnavailable> {
        Err(EntriesUnavailable::Never("nobody was asked".into()))
    }
}

/// The state of the log up to the last record that was rebuilt.
pub(super) struct RebuiltLog {
    pub(super) tag: LogTag,
    watermark: Watermark,
    pub(super) replay: Replay,
    /// Global offset up to which the log was durable, according to the last record.
    pub(super) durable_end: u64,
    /// Entries up to this one are purged later in the log, so their content doesn't matter.
    pub(super) purged_later: Option<Position>,
    /// The position of a purge whose record was lost. The first hole with enough space gets a new purge record.
    pub(super) unrecorded_purge: Option<Position>,
    image: Option<Position>,
    /// True if the log contains the entry at the image's position, so that a node can continue from the image.
    contains_image: bool,
}

impl RebuiltLog {
    /// Returns the position directly before `index`: an entry or the last purged one. `None` if the log doesn't know
    /// it.
    pub(super) fn before(&self, index: LogIndex) -> Option<Position> {
        let ends = self.replay.ends;
        if index == LogIndex::after(ends.last) {
            return ends.last;
        }
        if index == LogIndex::after(ends.purged) {
            return ends.purged;
        }
        self.replay.index.position(LogIndex(index.0.checked_sub(1)?))
    }

    pub(super) fn holds(&self, position: Option<Position>) -> bool {
        position.is_some_and(|position| self.replay.index.position(position.index) == Some(position))
    }

    /// Returns an index, at most `from`, below which this log matches every log that contains `anchor`. Probes a peer
    /// backwards in exponentially growing steps, so the index isn't always the highest such index.
    pub(super) fn common_prefix_end(
        &self,
        source: &mut dyn EntrySource,
        mut from: LogIndex,
        anchor: Position,
    ) -> Result<LogIndex, RepairObstacle> {
        let begin = LogIndex::after(self.replay.ends.purged);
        let mut step = 1;
        // Purged entries were committed, so they are equal in all logs.
        while from > begin {
            let Some(ours) = self.before(from) else { break };
            if source.entries(from, from, anchor)?.before == Some(ours) {
                break;
            }
            from = LogIndex(from.0.saturating_sub(step)).max(begin);
            step *= 2;
        }
        Ok(from)
    }

    fn apply(&mut self, record: &record::Decoded<'_>, offset: u64, bytes: u64) -> Result<(), RepairObstacle> {
        let misfit = |what: String| permanent_obstacle(format!("at {offset} of the log: {what}"));
        self.replay.apply(record, offset).map_err(misfit)?;
        self.durable_end = record.durable_end;
        if let Change::PurgeThrough(_) = record.change {
            self.unrecorded_purge = self.unrecorded_purge.filter(|_| self.replay.absent().is_some());
        }
        if offset + bytes == self.watermark.end && self.replay.ends.last != self.watermark.last {
            let (found, known) = (self.replay.ends.last, self.watermark.last);
            return Err(permanent_obstacle(format!("the last entry would be {found:?}, and {known:?} was durable")));
        }
        Ok(())
    }

    fn apply_all(&mut self, bytes: &[u8], start: u64) -> Result<(), RepairObstacle> {
        let mut at = 0;
        for (taken, _) in record::walk(bytes) {
            let offset = start + at as u64;
            let record =
                record::decode(&bytes[at..at + taken], self.tag, offset).expect("it was encoded for this place");
            self.apply(&record, offset, taken as u64)?;
            at += taken;
        }
        Ok(())
    }
}

/// Replays a segment's intact records incrementally, so that the caller can replay each hole's new content in between.
struct SegmentReplay {
    walk: Option<SegmentReader>,
    /// Records before this global offset are skipped, as the content of a hole has replaced them.
    skip_until: u64,
    /// The global offset up to which the segment was read.
    read_end: u64,
}

impl SegmentReplay {
    fn new(plan: &SegmentPlan, tag: LogTag) -> Result<Self, StorageError> {
        let walk = if plan.keeps_records {
            Some(SegmentReader::new(Window::open(&plan.path)?, tag, plan.start))
        } else {
            None
        };
        Ok(Self { walk, skip_until: plan.start, read_end: plan.start })
    }

    fn apply_until(&mut self, until: u64, log: &mut RebuiltLog) -> Result<(), RepairObstacle> {
        let Some(walk) = &mut self.walk else { return Ok(()) };
        while self.read_end < until {
            let Some(step) = walk.next()? else { break };
            match step {
                Step::Record { offset, bytes, record, .. } => {
                    if offset >= self.skip_until {
                        log.apply(&record, offset, bytes)?;
                        log.contains_image |= log.replay.ends.last == log.image;
                    }
                    self.read_end = offset + bytes;
                }
                Step::Gap { .. } => self.read_end = walk.offset(walk.at()),
            }
        }
        Ok(())
    }
}

fn read_old(plan: &SegmentPlan, from: u64, to: u64) -> Result<Vec<u8>, StorageError> {
    let mut window = Window::open(&plan.path)?;
    let at = SEGMENT_HEADER_BYTES + (from - plan.start);
    let bytes = usize::try_from(to - from).unwrap_or(usize::MAX);
    if at >= window.bytes() { Ok(Vec::new()) } else { Ok(window.read(at, bytes)?.to_vec()) }
}
