//! Writes each repaired segment to a temporary file, fsyncs it, and renames it over the corrupt file.

use std::{
    fs,
    io::Write,
    path::{Path, PathBuf},
};

use super::{
    super::{
        segment::{Header, SEGMENT_BYTES_MIN, SEGMENT_HEADER_BYTES},
        window::{Window, overlay},
    },
    RepairObstacle,
    survey::SegmentPlan,
};
use crate::{Repair, StorageError, atomic_file};

const CHUNK_BYTES: usize = 1 << 20;

/// The file changes that complete a repair: segments to rewrite, and files to delete.
pub(super) struct RewritePlan {
    segments: Vec<RewrittenSegment>,
    unused_files: Vec<PathBuf>,
    pub(super) repairs: Vec<Repair>,
}

/// A segment of the repaired log that is written to a new file.
struct RewrittenSegment {
    path: PathBuf,
    header: Header,
    /// File offset at which the records end.
    end: u64,
    /// The new content of the file's holes, each with its offset in the file, in order.
    patches: Vec<(u64, Vec<u8>)>,
    /// True if the records outside the holes are copied from the old file.
    keeps_records: bool,
    /// True if the bytes after the last record are copied from the old file too. They may be a torn tail, which is
    /// reported when the log is opened.
    keeps_tail: bool,
}

impl RewritePlan {
    pub(super) fn new(unused_files: Vec<PathBuf>) -> Self {
        Self { segments: Vec::new(), unused_files, repairs: Vec::new() }
    }

    /// Schedules a segment for rewriting, unless its file needs no change. `patches` are the new contents of its holes.
    /// Their offsets and `end` are global. The header's capacity is raised if the records need more space.
    pub(super) fn plan(
        &mut self,
        plan: &SegmentPlan,
        header: Header,
        end: u64,
        patches: Vec<(u64, Vec<u8>)>,
        last: bool,
    ) {
        if patches.is_empty() && !plan.must_rewrite && !plan.is_end_lost {
            return;
        }
        if patches.is_empty() {
            let what = "the header or the zeros around the records were written again".to_owned();
            self.repairs.push(Repair::new(&plan.path, Some(0), what));
        }
        let byte = |offset: u64| SEGMENT_HEADER_BYTES + (offset - header.start);
        let needed = byte(end).next_multiple_of(SEGMENT_HEADER_BYTES).max(SEGMENT_BYTES_MIN);
        self.segments.push(RewrittenSegment {
            path: plan.path.clone(),
            header: Header { capacity: header.capacity.max(needed), ..header },
            end: byte(end),
            patches: patches.into_iter().map(|(offset, bytes)| (byte(offset), bytes)).collect(),
            keeps_records: plan.keeps_records,
            keeps_tail: last && plan.keeps_records && !plan.is_end_lost,
        });
    }

    /// Writes all new files, renames them over the corrupt files, and deletes the unused files. Durable on return. The
    /// last segment is renamed first: after a crash, the remaining corrupt segments can still be repaired, because the
    /// later segments are intact.
    pub(super) fn commit(self, dir: &Path) -> Result<Vec<Repair>, RepairObstacle> {
        for segment in &self.segments {
            segment.write()?;
        }
        for segment in self.segments.iter().rev() {
            fs::rename(segment.unfinished_path(), &segment.path)
                .map_err(StorageError::io("rename the repaired", &segment.path))?;
            atomic_file::sync_dir(dir)?;
        }
        for path in self.unused_files.iter().rev() {
            atomic_file::remove(path)?;
        }
        atomic_file::sync_dir(dir)?;
        Ok(self.repairs)
    }
}

impl RewrittenSegment {
    /// Returns the temporary name of the new file, which it has until it is complete. Opening the log removes files
    /// with such names.
    fn unfinished_path(&self) -> PathBuf {
        atomic_file::temporary_name(&self.path)
    }

    fn write(&self) -> Result<(), StorageError> {
        let path = self.unfinished_path();
        let mut file = atomic_file::create(&path).map_err(StorageError::io("create", &path))?;
        let mut source = self.keeps_records.then(|| Window::open(&self.path)).transpose()?;
        let mut chunk = vec![0; CHUNK_BYTES];
        let mut at = 0;
        while at < self.header.capacity {
            let bytes = usize::try_from(self.header.capacity - at).map_or(CHUNK_BYTES, |rest| rest.min(CHUNK_BYTES));
            let chunk = &mut chunk[..bytes];
            chunk.fill(0);
            if let Some(source) = &mut source {
                let there = source.read(at, bytes)?; // Fewer bytes if the file was truncated.
                chunk[..there.len()].copy_from_slice(there);
            }
            if !self.keeps_tail {
                let kept = usize::try_from(self.end.saturating_sub(at)).map_or(bytes, |kept| kept.min(bytes));
                chunk[kept..].fill(0);
            }
            overlay(chunk, at, 0, &self.header.encode());
            for (place, patch) in &self.patches {
                overlay(chunk, at, *place, patch);
            }
            file.write_all(chunk).map_err(StorageError::io("write", &path))?;
            at += bytes as u64;
        }
        if let Some(source) = source {
            source.check_lost(|block| self.replaces(block) && self.replaces(block + SEGMENT_HEADER_BYTES - 1))?;
        }
        file.sync_all().map_err(StorageError::io("fsync", &path))
    }

    /// True if the new file needs no record data from the file offset `byte` of the old file, so a bad sector there is
    /// harmless.
    fn replaces(&self, byte: u64) -> bool {
        let patched = |(place, patch): &(u64, Vec<u8>)| (*place..place + patch.len() as u64).contains(&byte);
        byte < SEGMENT_HEADER_BYTES || byte >= self.end || self.patches.iter().any(patched)
    }
}
