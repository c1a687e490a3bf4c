//! An append-only file that is written with direct I/O.
//!
//! Direct I/O needs whole blocks, so a partial last block stays in memory until it is full or the file is closed. Each
//! write reaches the device before the next one starts, so log flushes are delayed only briefly, and the final fsync is
//! short. The page cache would write the file back in bursts that delay the log.

use std::{fs::File, os::unix::fs::FileExt, path::Path};

use crate::{
    StorageError,
    disk_log::block_file::{BLOCK_BYTES, BlockBuffer, BlockFile, Durability},
};

/// Maximum size of a single write.
const PIECE_BYTES: usize = 512 << 10;

/// An append-only file. If it is dropped without [`Self::finish`], the buffered bytes are still written, but without an
/// fsync, and errors are ignored. So verify such a file before appending to it again.
#[derive(Debug)]
pub(crate) struct GrowingFile {
    file: BlockFile,
    /// How many bytes were written to the file: always whole blocks. The bytes after them wait in `filling`.
    written: u64,
    filling: BlockBuffer,
    filled: usize,
    /// True if `filling` holds bytes that aren't in the file yet.
    waiting: bool,
}

impl GrowingFile {
    /// Creates a file with mode 0600, or truncates the existing file.
    pub(crate) fn create(path: &Path) -> Result<Self, StorageError> {
        let file = BlockFile::create(path, true, Durability::OnceSynced)?;
        let filling = BlockBuffer::contiguous(PIECE_BYTES);
        Ok(Self { file, written: 0, filling, filled: 0, waiting: false })
    }

    /// Opens an existing file for appending. Its size must be exactly `bytes`.
    pub(super) fn open(path: &Path, bytes: u64) -> Result<Self, StorageError> {
        let file = BlockFile::open(path, true, Durability::OnceSynced)?;
        let filled = (bytes % BLOCK_BYTES as u64) as usize;
        let written = bytes - filled as u64;
        let mut filling = BlockBuffer::contiguous(PIECE_BYTES);
        let read = File::open(path).and_then(|file| file.read_exact_at(&mut filling[..filled], written));
        read.map_err(StorageError::io("read", path))?;
        Ok(Self { file, written, filling, filled, waiting: false })
    }

    /// Returns the size of the file, including bytes that are still in memory.
    pub(crate) const fn bytes(&self) -> u64 {
        self.written + self.filled as u64
    }

    /// Appends bytes. They are durable after [`Self::finish`].
    ///
    /// # Errors
    /// If the bytes can't be written. After that, the file's content is unknown, and nothing may be appended.
    pub(crate) fn append(&mut self, mut bytes: &[u8]) -> Result<(), StorageError> {
        while !bytes.is_empty() {
            let (now, later) = bytes.split_at(bytes.len().min(PIECE_BYTES - self.filled));
            self.filling[self.filled..][..now.len()].copy_from_slice(now);
            self.filled += now.len();
            bytes = later;
            self.write_blocks()?;
        }
        Ok(())
    }

    /// Writes the buffered bytes to the file as far as they fill whole blocks, and keeps the rest in memory.
    fn write_blocks(&mut self) -> Result<(), StorageError> {
        self.waiting = false; // don't try again on drop if this fails
        let blocks = self.filled / BLOCK_BYTES * BLOCK_BYTES;
        if blocks > 0 {
            self.file.write(&self.filling[..blocks], self.written)?;
            self.filling.copy_within(blocks..self.filled, 0);
            self.written += blocks as u64;
            self.filled -= blocks;
        }
        self.waiting = self.filled > 0;
        Ok(())
    }

    /// Writes the bytes that are still in memory, and makes the whole file durable.
    pub(crate) fn finish(&mut self) -> Result<(), StorageError> {
        self.write_rest()?;
        self.file.sync()
    }

    /// Writes the last block padded with zeros, and then truncates the file to its size.
    fn write_rest(&mut self) -> Result<(), StorageError> {
        if !self.waiting {
            return Ok(());
        }
        self.waiting = false;
        let blocks = self.filled.next_multiple_of(BLOCK_BYTES);
        self.filling[self.filled..blocks].fill(0);
        self.file.write(&self.filling[..blocks], self.written)?;
        self.file.shorten(self.bytes())
    }
}

impl Drop for GrowingFile {
    fn drop(&mut self) {
        let _ = self.write_rest();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reopened_file_continues_at_any_offset() {
        let scratch = tempfile::tempdir().unwrap();
        let path = scratch.path().join("file");
        let whole: Vec<u8> = (0..3 * PIECE_BYTES + 77).map(|at| ((at * 31) >> 3) as u8).collect();
        for ends in [
            vec![0, whole.len()],
            vec![1, BLOCK_BYTES - 1, BLOCK_BYTES, BLOCK_BYTES + 1, PIECE_BYTES - 1, 2 * PIECE_BYTES + 5, whole.len()],
            vec![PIECE_BYTES, PIECE_BYTES, 3 * PIECE_BYTES, whole.len()],
        ] {
            std::fs::write(&path, b"").unwrap();
            let mut begin = 0;
            for &end in &ends {
                let mut file = GrowingFile::open(&path, begin as u64).unwrap();
                whole[begin..end].chunks(100_003).for_each(|bytes| file.append(bytes).unwrap());
                assert_eq!(file.bytes(), end as u64);
                if end == whole.len() {
                    file.finish().unwrap()
                } else {
                    drop(file)
                }
                assert!(std::fs::read(&path).unwrap() == whole[..end], "{ends:?}, up to {end}");
                begin = end;
            }
        }
    }
}
