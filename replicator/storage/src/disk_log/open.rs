//! Opens a log: scans it, removes a torn tail, and starts the writer thread. No existing log is written to before the
//! scan has accepted it.

use std::{path::Path, sync::Arc, thread};

use super::{
    DiskLog, DiskLogOptions, OpenReport,
    preparation::SegmentCreator,
    record::PAYLOAD_BYTES_MAX,
    room::FreeSpaceGauge,
    scanner::Scan,
    segment,
    segment_writer::SegmentWriter,
    state::State,
    watermark::{Watermark, WatermarkFile},
    writer::{self, Shared},
};
use crate::{NodeDir, StorageError, atomic_file, disk_room, meta::LogTag, node_dir};

impl DiskLog {
    /// Opens the log called `name`, or creates it if the data directory never had it. The whole log is durable on
    /// return. A torn tail (an incomplete, unacknowledged last write) is removed and reported.
    ///
    /// # Errors
    /// [`StorageError::Damaged`] if a durable record is missing or corrupt, and [`StorageError::Version`] if the log
    /// has an unsupported format version. In both cases the files are unchanged. Unreadable disk blocks count as
    /// corruption here; [`Self::repair_with_peers`] can restore them from a peer.
    pub fn open(dir: &NodeDir, name: &str, mut options: DiskLogOptions) -> Result<(Self, OpenReport), StorageError> {
        options.record_bytes_max = options.record_bytes_max.min(PAYLOAD_BYTES_MAX);
        let path = dir.path().join(name);
        let claim = dir.claim(&path)?;
        let (tag, created) = open_or_create_tag(dir, name, &path)?;
        let (mut watermark, found) = WatermarkFile::open(&path, tag)?;
        let scan = Scan::read(&path, tag, found.watermark).map_err(StorageError::unread_is_damage)?;
        warn_of(&path, &scan, found.one_slot_lost);
        scan.recover(&path, options.direct)?;
        let gauge = Arc::<FreeSpaceGauge>::default();
        let creator = SegmentCreator {
            dir: path.clone(),
            name: name.to_owned(),
            direct: options.direct,
            segment_bytes_max: disk_room::file_bytes(options.segment_bytes_max as u64),
            gauge: gauge.clone(),
        };
        let (end, ends) = (scan.end, scan.replay.ends);
        let segments = SegmentWriter::resume(creator, tag, scan.segments.last(), scan.preallocated, end, ends)?;
        watermark.write(Watermark { end, last: ends.last })?;
        watermark.sync()?;

        let report = OpenReport {
            created,
            watermark_slot_lost: found.one_slot_lost,
            records: scan.records,
            bytes: end - scan.segments.first().map_or(end, |first| first.start),
            torn_tail: scan.torn_tail,
        };
        let state = State::new(tag, ends, scan.replay.index, scan.segments, end);
        let shared = Arc::new(Shared::new(path, state, options, gauge, claim));
        let writer = thread::Builder::new()
            .name(format!("{name}-writer"))
            .spawn({
                let shared = shared.clone();
                move || writer::run(&shared, segments, watermark)
            })
            .map_err(StorageError::io("start the writer of", &shared.dir))?;
        Ok((Self { shared, writer: Some(writer) }, report))
    }
}

/// Returns the log's tag and whether the log was just created. A log is added to `meta` only after its directory and
/// watermark are durable, so a listed log without a directory is corruption.
fn open_or_create_tag(dir: &NodeDir, name: &str, path: &Path) -> Result<(LogTag, bool), StorageError> {
    if let Some(tag) = dir.meta().logs.get(name) {
        if !path.try_exists().map_err(StorageError::io("look for", path))? {
            return Err(StorageError::damaged(path, None, "the log's directory is missing"));
        }
        return Ok((*tag, false));
    }
    if !segment::files(path)?.is_empty() {
        return Err(StorageError::damaged(
            path,
            None,
            "the data directory holds a log that the meta file doesn't know",
        ));
    }
    atomic_file::create_dir(path)?;
    let tag = LogTag(node_dir::random(path)?);
    WatermarkFile::create(path, tag)?;
    dir.update(|meta| {
        meta.logs.insert(name.to_owned(), tag);
    })?;
    Ok((tag, true))
}

fn warn_of(path: &Path, scan: &Scan, one_slot_lost: bool) {
    if let Some(tail) = &scan.torn_tail {
        tracing::warn!(
            file = %tail.file.display(), offset = tail.offset, bytes = tail.bytes, records = tail.records,
            "cutting a torn tail off the log: its entries were never acknowledged"
        );
    }
    if one_slot_lost {
        tracing::warn!(log = %path.display(), "one of two copies of the log's watermark was torn or damaged; using the other");
    }
}
