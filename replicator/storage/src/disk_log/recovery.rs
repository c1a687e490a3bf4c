//! Prepares a scanned log for appending: removes its torn tail, and makes the rest durable.

use std::path::Path;

use super::{
    block_file::{BLOCK_BYTES, BlockBuffer, BlockFile, Durability},
    scanner::Scan,
    segment::{self, Segment},
    window::Window,
};
use crate::{StorageError, atomic_file};

const REWRITE_BYTES: usize = 1 << 20;

impl Scan {
    /// Prepares the log for appends: deletes unused files, rewrites everything above the watermark, and zeroes the torn
    /// tail so that it can never reappear. All of this is durable on return.
    pub(crate) fn recover(&self, dir: &Path, direct: bool) -> Result<(), StorageError> {
        for path in self.removed.iter().chain(&segment::unfinished(dir)?) {
            atomic_file::remove(path)?;
        }
        atomic_file::sync_dir(dir)?;
        for (i, segment) in self.segments.iter().enumerate() {
            let next = self.segments.get(i + 1);
            let end = next.map_or(self.end, |next| next.start);
            let torn_to = if next.is_none() { self.torn_to } else { 0 };
            if end > self.watermark.end || torn_to > 0 {
                rewrite(segment, self.watermark.end, end, torn_to, direct)?;
            }
        }
        Ok(())
    }
}

/// Rewrites the segment's bytes in the global range `from..end`, zeroes the rest up to the file offset `torn_to`, and
/// fsyncs.
///
/// An fsync alone isn't enough: if an earlier process's fsync failed, the kernel may have marked the unwritten pages as
/// clean, and would skip them.
fn rewrite(segment: &Segment, from: u64, end: u64, torn_to: u64, direct: bool) -> Result<(), StorageError> {
    let mut source = Window::open(&segment.path)?;
    let mut file = BlockFile::open(&segment.path, direct, Durability::OnceSynced)?;
    let mut buffer = BlockBuffer::new(REWRITE_BYTES);
    let block = BLOCK_BYTES as u64;
    // If the segment starts above the watermark, its header may not be durable either.
    let mut at = if from > segment.start { segment.byte_of(from) / block * block } else { 0 };
    let kept_to = segment.byte_of(end);
    let to = kept_to.max(torn_to).next_multiple_of(block);
    while at < to {
        let bytes = (to - at).min(REWRITE_BYTES as u64) as usize;
        let kept = kept_to.saturating_sub(at).min(bytes as u64) as usize;
        buffer[..kept].copy_from_slice(source.read(at, kept)?);
        source.check_lost(|block| block >= kept_to)?;
        buffer[kept..bytes].fill(0);
        file.write(&buffer[..bytes], at)?;
        at += bytes as u64;
    }
    file.sync()
}
