//! A buffered file reader for sequential scans, which tolerates bad sectors.

use std::{
    fs::{File, OpenOptions},
    io,
    os::unix::fs::{FileExt, OpenOptionsExt},
    path::{Path, PathBuf},
};

use rustix::{fs::OFlags, io::Errno};

use super::{
    block_file::{BLOCK_BYTES, BlockBuffer},
    record::SIZE_FIELD_BYTES,
};
use crate::{StorageError, atomic_file::retry_shortage, error::is_lost};

const READ_BYTES: usize = 1 << 20;

/// Fill byte that stands in for blocks that fail with `EIO`. A block of it fails validation, and isn't mistaken for the
/// zeros after the log's end. A repair rewrites the block, which lets the disk remap the bad sector.
const LOST: u8 = 0xff;

/// A file that is open for reading, with a sliding window of its content buffered.
#[derive(Debug)]
pub(crate) struct Window {
    path: PathBuf,
    file: File,
    bytes: u64,
    buffer: Vec<u8>,
    /// File offset at which the buffered part begins.
    begin: u64,
    filled: usize,
    /// File offsets of the blocks that have failed with `EIO` so far.
    lost: Vec<u64>,
}

impl Window {
    pub(crate) fn open(path: &Path) -> Result<Self, StorageError> {
        let file = retry_shortage(|| File::open(path)).map_err(StorageError::io("open", path))?;
        let bytes = file.metadata().map_err(StorageError::io("ask for the size of", path))?.len();
        let path = path.to_owned();
        Ok(Self { path, file, bytes, buffer: Vec::new(), begin: 0, filled: 0, lost: Vec::new() })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the file's size.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Frees the buffer. It is filled again by the next read.
    pub(crate) fn release(&mut self) {
        (self.buffer, self.filled) = (Vec::new(), 0);
    }

    /// Returns `bytes` bytes from offset `at`, or fewer at the end of the file. Unreadable blocks are filled with
    /// [`LOST`].
    pub(crate) fn read(&mut self, at: u64, bytes: usize) -> Result<&[u8], StorageError> {
        if at >= self.bytes || bytes == 0 {
            return Ok(&[]);
        }
        let bytes = usize::try_from(self.bytes - at).unwrap_or(usize::MAX).min(bytes);
        let held = at.checked_sub(self.begin).is_some_and(|skipped| skipped + bytes as u64 <= self.filled as u64);
        if !held {
            self.fill(at, bytes)?;
        }
        let from = (at - self.begin) as usize;
        Ok(&self.buffer[from..from + bytes])
    }

    fn fill(&mut self, at: u64, bytes: usize) -> Result<(), StorageError> {
        let rest = usize::try_from(self.bytes - at).unwrap_or(usize::MAX);
        let wanted = bytes.max(READ_BYTES).min(rest);
        if self.buffer.len() < wanted {
            self.buffer.resize(wanted, 0);
        }
        self.filled = 0;
        let read = match read_exact(&self.file, &mut self.buffer[..wanted], at) {
            Err(error) if is_lost(&error) => self.read_blocks(at, wanted),
            read => read,
        };
        read.map_err(StorageError::io("read", &self.path))?;
        (self.begin, self.filled) = (at, wanted);
        Ok(())
    }

    /// Fills the buffer with `bytes` bytes from offset `at`, block by block. Records the blocks that fail with `EIO` in
    /// `lost`, and fills them with [`LOST`].
    fn read_blocks(&mut self, at: u64, bytes: usize) -> io::Result<()> {
        // The page cache may read several blocks at once, and fails them all if one is bad. A direct read recovers the
        // good blocks.
        let direct = OpenOptions::new().read(true).custom_flags(OFlags::DIRECT.bits().cast_signed()).open(&self.path);
        let mut block = BlockBuffer::new(BLOCK_BYTES);
        let first = at / BLOCK_BYTES as u64 * BLOCK_BYTES as u64;
        for place in (first..at + bytes as u64).step_by(BLOCK_BYTES) {
            let there = usize::try_from(self.bytes - place).map_or(BLOCK_BYTES, |rest| rest.min(BLOCK_BYTES));
            let given = match read_exact(&self.file, &mut block[..there], place) {
                Err(error) if is_lost(&error) => {
                    direct.as_ref().is_ok_and(|direct| read_exact(direct, &mut block[..there], place).is_ok())
                }
                read => read.map(|()| true)?,
            };
            if !given {
                self.lost.push(place);
                block.fill(LOST);
            }
            overlay(&mut self.buffer[..bytes], at, place, &block);
        }
        Ok(())
    }

    /// Checks that the caller needs none of the blocks that have failed with `EIO` so far. `replaced` returns true for
    /// the file offset of a block whose content isn't needed.
    ///
    /// # Errors
    /// `EIO` if a needed block was unreadable. A retry may succeed; otherwise the next start detects the corruption.
    pub(crate) fn check_lost(&self, replaced: impl Fn(u64) -> bool) -> Result<(), StorageError> {
        match self.lost.iter().all(|block| replaced(*block)) {
            true => Ok(()),
            false => Err(StorageError::io("read", &self.path)(Errno::IO.into())),
        }
    }

    /// Checks that no bad sector can hide records after the last intact record, which ends at the file offset `at`.
    ///
    /// # Errors
    /// `EIO` if a block from `at` on was unreadable, because it may contain acknowledged records. A zero size field at
    /// `at` proves that no further record was started, so later blocks then don't matter.
    pub(crate) fn check_end(&mut self, at: u64) -> Result<(), StorageError> {
        let blank = self.is_blank(at)?;
        self.check_lost(|block| blank || block + (BLOCK_BYTES as u64) < at)
    }

    /// True if the size field at the file offset `at` is zero, so no record starts there.
    pub(crate) fn is_blank(&mut self, at: u64) -> Result<bool, StorageError> {
        Ok(self.read(at, SIZE_FIELD_BYTES)?.iter().all(|byte| *byte == 0))
    }

    /// Returns the end of the last nonzero byte after offset `from`. `None` if all bytes are zero.
    pub(crate) fn written_end(&mut self, from: u64) -> Result<Option<u64>, StorageError> {
        let mut end = None;
        let mut at = from;
        while at < self.bytes {
            let chunk = self.read(at, READ_BYTES)?;
            // This fold is vectorized, and the search for the position isn't. So search only in chunks that aren't all
            // zeros.
            if chunk.iter().fold(0, |all, byte| all | byte) != 0 {
                end = chunk.iter().rposition(|byte| *byte != 0).map(|last| at + last as u64 + 1);
            }
            at += chunk.len() as u64;
        }
        Ok(end)
    }
}

fn read_exact(file: &File, into: &mut [u8], at: u64) -> io::Result<()> {
    retry_shortage(|| file.read_exact_at(into, at))?;
    #[cfg(test)]
    tests::check_disk(into)?;
    Ok(())
}

/// Copies `bytes`, located at the file offset `place`, over `chunk`, located at the file offset `at`, where the two
/// ranges overlap.
pub(crate) fn overlay(chunk: &mut [u8], at: u64, place: u64, bytes: &[u8]) {
    let from = place.max(at);
    let to = (place + bytes.len() as u64).min(at + chunk.len() as u64);
    if from < to {
        chunk[(from - at) as usize..(to - at) as usize]
            .copy_from_slice(&bytes[(from - place) as usize..(to - place) as usize]);
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// In tests, reading a block with this content fails like a bad sector.
    const BAD: [u8; 8] = *b"bad disk";

    /// Makes a block of the file at `path` unreadable until it is written again.
    pub(crate) fn lose(path: &Path, block: u64) {
        let file = OpenOptions::new().write(true).open(path).unwrap();
        file.write_all_at(&BAD.repeat(BLOCK_BYTES / BAD.len()), block * BLOCK_BYTES as u64).unwrap();
    }

    pub(super) fn check_disk(read: &[u8]) -> io::Result<()> {
        if read.as_chunks::<{ BAD.len() }>().0.contains(&BAD) { Err(Errno::IO.into()) } else { Ok(()) }
    }

    #[test]
    fn unreadable_block_does_not_affect_its_neighbours() {
        let scratch = tempfile::tempdir().unwrap();
        let path = scratch.path().join("file");
        std::fs::write(&path, [7; 5 * BLOCK_BYTES]).unwrap();
        lose(&path, 2);
        for begin in [0, 8, BLOCK_BYTES, 2 * BLOCK_BYTES + 24] {
            let mut window = Window::open(&path).unwrap();
            let read = window.read(begin as u64, usize::MAX).unwrap();
            let lost = 2 * BLOCK_BYTES..3 * BLOCK_BYTES;
            let expected: Vec<_> =
                (begin..5 * BLOCK_BYTES).map(|at| if lost.contains(&at) { LOST } else { 7 }).collect();
            assert!(read == expected, "from {begin}");
            assert!(window.check_lost(|block| block == lost.start as u64).is_ok());
            assert!(window.check_lost(|block| block != lost.start as u64).is_err());
        }
    }
}
