//! Removes purged entries from the log's first segment. An *erasure* (removing all traces of deleted data) needs this,
//! because a purge deletes only whole segments.
//!
//! The segment's file is replaced by a copy that begins with the first needed record. The result looks as if a segment
//! had started at that record, so no other code needs to know about trimming. Records keep their global offsets, and
//! therefore their checksums. Only a finished segment is replaced, so the writer thread never waits for the copy.

use std::{
    fs::{self, File},
    io::{self, Write as _},
    os::unix::fs::FileExt as _,
    path::Path,
    sync::Arc,
};

use super::{
    DiskLog,
    record::Change,
    segment::{self, Header, SEGMENT_HEADER_BYTES, Segment, SegmentFile},
    walk::{SegmentReader, Step},
};
use crate::{StorageError, atomic_file, disk_room};

const COPY_BYTES: usize = 256 << 10;

impl DiskLog {
    /// Removes the purged entries from the log's files. Returns false if the writer thread must act first; retry
    /// shortly. Blocks while it copies up to one segment. Calls must not overlap.
    ///
    /// # Errors
    /// If the first segment can't be read or replaced. The log stays usable.
    pub fn trim(&self) -> Result<bool, StorageError> {
        let (first, end, cut, is_purge_durable) = {
            let state = self.shared.lock();
            let Some(first) = state.segments.front().cloned() else { return Ok(true) };
            let end = state.segments.get(1).map(|next| next.start);
            (first, end, state.durable_needed_from, state.durable_needed_from == state.needed_from())
        };
        if segment::files(&self.shared.dir)?.first().is_some_and(|(sequence, _)| *sequence < first.sequence) {
            // The writer thread is still deleting purged segments. If one of them survived a crash, trimming now would
            // leave a gap after it.
            return Ok(false);
        }
        if end.is_some_and(|end| end <= cut) {
            // The whole segment is purged, but a crash prevented its deletion. Trigger a flush, which deletes it.
            return self.write_filler().map(|()| false);
        }
        let trimmed = header_at(&first, cut).and_then(|header| match (header, end) {
            (None, _) => Ok(is_purge_durable),
            (Some(header), Some(end)) => Ok(self.replace_first(&first, header, end)? && is_purge_durable),
            (Some(_), None) => {
                self.end_segment();
                self.write_filler().map(|()| false)
            }
        });
        // Another purge may have deleted the segment meanwhile.
        trimmed.or_else(|error| if first.path.exists() { Err(error) } else { Ok(false) })
    }

    /// Triggers a flush with a no-op record, unless the disk is full. Only a flush starts or deletes segments, and an
    /// idle log never flushes.
    fn write_filler(&self) -> Result<(), StorageError> {
        if !self.shared.gauge.is_disk_full() {
            let mut state = self.shared.lock_for_change()?;
            state.write_filler();
            self.shared.wake_writer(state);
        }
        Ok(())
    }

    /// Replaces the file of `first` by a copy of the global range `header.start..end`. Returns false if the segment was
    /// purged meanwhile.
    fn replace_first(&self, first: &Arc<Segment>, header: Header, end: u64) -> Result<bool, StorageError> {
        let (path, unfinished) = (&first.path, atomic_file::temporary_name(&first.path));
        let capacity = (SEGMENT_HEADER_BYTES + end - header.start).next_multiple_of(SEGMENT_HEADER_BYTES);
        disk_room::require(&self.shared.dir, capacity + self.shared.options.reserve_bytes)?;
        // Make earlier deletions durable: a segment that reappeared after a power loss would be followed by a gap.
        atomic_file::sync_dir(&self.shared.dir)?;
        // Keep the old file open, so that the rename doesn't free its blocks while the state lock is held.
        let old = File::open(path).map_err(StorageError::io("open", path))?;
        let replace = || {
            copy(&old, first, &Header { capacity, ..header }, end, &unfinished)?;
            let mut state = self.shared.lock();
            let Some(front) = state.segments.front_mut().filter(|front| **front == *first) else { return Ok(false) };
            fs::rename(&unfinished, path)?;
            *front = Arc::new(Segment { start: header.start, capacity, ..Segment::clone(first) });
            io::Result::Ok(true)
        };
        let replaced = replace().map_err(StorageError::io("trim", path));
        atomic_file::remove(&unfinished)?;
        atomic_file::sync_dir(&self.shared.dir)?;
        replaced
    }
}

/// Returns the header that `segment` would have if it began at the global offset `cut`, or `None` if the segment has no
/// entry before `cut`.
fn header_at(segment: &Segment, cut: u64) -> Result<Option<Header>, StorageError> {
    let damaged = |at: u64| StorageError::damaged(&segment.path, at, "durable bytes can't be read");
    let file = SegmentFile::open(segment.sequence, &segment.path)?;
    let mut header = file.header.ok_or_else(|| damaged(0))?;
    let (mut reader, mut has_entry) = (SegmentReader::new(file.window, header.tag, header.start), false);
    while header.start < cut {
        let Some(Step::Record { bytes, record, .. }) = reader.next()? else {
            return Err(damaged(segment.byte_of(header.start)));
        };
        has_entry |= matches!(record.change, Change::Append(_));
        header.ends.apply(record.change);
        header.start += bytes;
    }
    Ok(has_entry.then_some(header))
}

/// Creates a durable file at `path` with `header` and the global range `header.start..end` of `segment`, read from its
/// file `old`.
fn copy(old: &File, segment: &Segment, header: &Header, end: u64, path: &Path) -> io::Result<()> {
    let (mut file, mut buffer) = (atomic_file::create(path)?, vec![0; COPY_BYTES]);
    file.write_all(&header.encode())?;
    for offset in (header.start..end).step_by(COPY_BYTES) {
        let part = &mut buffer[..(end - offset).min(COPY_BYTES as u64) as usize];
        old.read_exact_at(part, segment.byte_of(offset))?;
        file.write_all(part)?;
    }
    file.set_len(header.capacity)?;
    file.sync_all()
}
