//! The watermark: a file that records how far the log is durable.
//!
//! It is written after each flush and before the flush's callbacks, without an fsync of its own. So after a process
//! crash it covers every acknowledged record. After a power loss it may lag behind the log, but is never ahead.
//! Anything missing or invalid below the watermark is therefore corruption, and not a torn write.

use std::{
    fs::{File, OpenOptions},
    io::ErrorKind,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
};

use replicator_types::{Position, codec::CodecError};

use super::{block_file::BLOCK_BYTES, window::Window};
use crate::{StorageError, atomic_file, fixed_header::FixedHeader, latency::delay_flush, meta::LogTag};

/// Name of the watermark file in the log's directory.
pub(crate) const WATERMARK_FILE: &str = "durable";

/// Format version of all files in the log's directory.
pub(crate) const VERSION: u8 = 2;
const SLOT_BYTES: usize = 64;
const SLOT: FixedHeader<SLOT_BYTES> = FixedHeader { magic: *b"RPLMARK", version: VERSION, what: "log" };
/// The clean-shutdown marker. It follows the slot that was written on close, and repeats that slot's generation.
const CLOSED: FixedHeader<CLOSED_BYTES> = FixedHeader { magic: *b"RPLDONE", version: VERSION, what: "log" };
const CLOSED_BYTES: usize = 24;
/// File offsets of the two slots. Each has its own block, so that a torn write of one slot can't affect the other.
const SLOT_OFFSETS: [u64; 2] = [0, BLOCK_BYTES as u64];
const FILE_BYTES: usize = 2 * BLOCK_BYTES;

/// How far the log is durable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Watermark {
    /// The global offset at which the durable part of the log ends. Invariant: a record ends there.
    pub(crate) end: u64,
    /// The last entry in the durable part of the log. It may be purged.
    pub(crate) last: Option<Position>,
}

/// The open watermark file. Writes alternate between its two slots, so that a torn write leaves one slot intact.
#[derive(Debug)]
pub(crate) struct WatermarkFile {
    path: PathBuf,
    file: File,
    tag: LogTag,
    generation: u64,
    watermark: Watermark,
}

/// The content of the watermark file.
#[derive(Debug)]
pub(crate) struct FoundWatermark {
    generation: u64,
    pub(crate) watermark: Watermark,
    /// True if the log was closed cleanly at this watermark, so nothing after it was ever reported as durable. After a
    /// crash, later records may have been.
    pub(crate) is_final: bool,
    /// True if one of the file's two slots was torn or corrupt, so that the other one was used.
    pub(crate) one_slot_lost: bool,
}

impl WatermarkFile {
    /// Creates the watermark file of a new log, with a valid watermark in both slots. It is durable on return.
    pub(crate) fn create(log_dir: &Path, tag: LogTag) -> Result<(), StorageError> {
        let mut bytes = [0; FILE_BYTES];
        for (generation, at) in (0..).zip(SLOT_OFFSETS) {
            let slot = encode(generation, tag, Watermark::default());
            bytes[at as usize..][..SLOT_BYTES].copy_from_slice(&slot);
        }
        atomic_file::replace(&log_dir.join(WATERMARK_FILE), &bytes)
    }

    /// Opens the watermark file and reads its newest intact slot.
    pub(crate) fn open(log_dir: &Path, tag: LogTag) -> Result<(Self, FoundWatermark), StorageError> {
        let found = read(log_dir, tag)?;
        let path = log_dir.join(WATERMARK_FILE);
        let file = OpenOptions::new().write(true).open(&path).map_err(StorageError::io("open", &path))?;
        Ok((Self { path, file, tag, generation: found.generation, watermark: found.watermark }, found))
    }

    /// Overwrites the older slot with `watermark`, without an fsync.
    pub(crate) fn write(&mut self, watermark: Watermark) -> Result<(), StorageError> {
        self.watermark = watermark;
        self.write_slot(false)
    }

    /// Rewrites the current watermark and fsyncs it. Serves as a latency probe for the disk.
    pub(crate) fn write_again(&mut self) -> Result<(), StorageError> {
        self.write_slot(false)?;
        self.sync()
    }

    /// Rewrites the current watermark with the clean-shutdown marker, and fsyncs it.
    pub(crate) fn close(&mut self) -> Result<(), StorageError> {
        self.write_slot(true)?;
        self.sync()
    }

    fn write_slot(&mut self, is_closed: bool) -> Result<(), StorageError> {
        self.generation += 1;
        let at = SLOT_OFFSETS[(self.generation % 2) as usize];
        // Write the whole block. For a partial write, the kernel would first have to read the block, which may be a bad
        // sector.
        let mut block = [0; BLOCK_BYTES];
        block[..SLOT_BYTES].copy_from_slice(&encode(self.generation, self.tag, self.watermark));
        if is_closed {
            block[SLOT_BYTES..][..CLOSED_BYTES].copy_from_slice(&CLOSED.encode(&[self.generation]));
        }
        self.file.write_all_at(&block, at).map_err(StorageError::io("write", &self.path))
    }

    /// Makes all written watermarks durable.
    pub(crate) fn sync(&self) -> Result<(), StorageError> {
        delay_flush();
        self.file.sync_data().map_err(StorageError::io("fsync", &self.path))
    }
}

/// Reads the newest intact slot of the watermark file. Changes nothing.
pub(crate) fn read(log_dir: &Path, tag: LogTag) -> Result<FoundWatermark, StorageError> {
    let path = log_dir.join(WATERMARK_FILE);
    let mut window = match Window::open(&path) {
        Err(StorageError::Io { source, .. }) if source.kind() == ErrorKind::NotFound => {
            return Err(StorageError::damaged(&path, None, "the log's durable watermark is missing"));
        }
        opened => opened?,
    };
    if window.bytes() != FILE_BYTES as u64 {
        let what = format!("the file has {} bytes instead of {FILE_BYTES}", window.bytes());
        return Err(StorageError::damaged(path, None, what));
    }
    let bytes = window.read(0, FILE_BYTES)?;
    let slot = |at: u64| decode(&bytes[at as usize..][..SLOT_BYTES], tag).map_err(StorageError::version(&path));
    let slots = [slot(SLOT_OFFSETS[0])?, slot(SLOT_OFFSETS[1])?];
    let one_slot_lost = slots.iter().any(Option::is_none);
    let closed = SLOT_OFFSETS.map(|at| CLOSED.decode::<1>(&bytes[at as usize + SLOT_BYTES..][..CLOSED_BYTES]));
    let closed: Vec<u64> = closed.into_iter().filter_map(|closed| Some(closed.ok()??[0])).collect();
    let Some((generation, watermark)) = slots.into_iter().flatten().max_by_key(|(generation, _)| *generation) else {
        window.check_lost(|_| false)?;
        let what = "neither of its two slots is whole and of this log, so what was durable is unknown";
        return Err(StorageError::damaged(path, None, what));
    };
    // Ignore the clean-shutdown marker if a slot is invalid: that slot may be newer, written after the log was
    // reopened.
    let is_final = closed.contains(&generation) && !one_slot_lost;
    Ok(FoundWatermark { generation, watermark, is_final, one_slot_lost })
}

fn encode(generation: u64, tag: LogTag, watermark: Watermark) -> [u8; SLOT_BYTES] {
    let last = watermark.last.unwrap_or_default();
    let has_last = u64::from(watermark.last.is_some());
    SLOT.encode(&[generation, tag.0, watermark.end, has_last, last.epoch.0, last.index.0])
}

/// Decodes a slot into its generation and watermark. Returns `None` if the slot is corrupt or its log tag isn't `tag`.
fn decode(slot: &[u8], tag: LogTag) -> Result<Option<(u64, Watermark)>, CodecError> {
    let whole = SLOT.decode::<6>(slot)?.filter(|[_, of, ..]| *of == tag.0);
    Ok(whole.map(|[generation, _, end, has_last, epoch, index]| {
        (generation, Watermark { end, last: (has_last != 0).then(|| Position::new(epoch, index)) })
    }))
}
