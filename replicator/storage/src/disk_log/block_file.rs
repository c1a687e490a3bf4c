//! Block-aligned file writes, with direct I/O if the file system supports it.
//!
//! Overwriting allocated blocks needs no metadata update. So with `O_DIRECT` and `O_DSYNC`, a flush is a single disk
//! command. If the file system rejects direct I/O (`EINVAL`), writes fall back to the page cache and `fdatasync`.

use std::{
    fs::{File, OpenOptions},
    io::{self, ErrorKind},
    ops::{Deref, DerefMut},
    os::unix::fs::{FileExt, OpenOptionsExt},
    path::{Path, PathBuf},
};

use rustix::fs::OFlags;

use super::huge_page::{HUGE_PAGE_BYTES, HugePage};
use crate::{StorageError, atomic_file::retry_shortage, latency::delay_flush};

/// Size and alignment of all writes. Sufficient for direct I/O on common disks and file systems, and equal to the usual
/// page size.
pub(crate) const BLOCK_BYTES: usize = 4096;

/// A buffer aligned to the block size, as direct writes require.
pub(crate) struct BlockBuffer {
    memory: Box<dyn DerefMut<Target = [u8]> + Send + Sync>,
    begin: usize,
    bytes: usize,
}

impl BlockBuffer {
    /// Creates a buffer of `bytes` zeros.
    pub(crate) fn new(bytes: usize) -> Self {
        let memory = vec![0; bytes + BLOCK_BYTES];
        let begin = memory.as_ptr().align_offset(BLOCK_BYTES);
        assert!(begin < BLOCK_BYTES, "bytes can be aligned to anything");
        Self { memory: Box::new(memory), begin, bytes }
    }

    /// Creates a buffer of `bytes` zeros, backed by a huge page if possible, which speeds up large direct writes. The
    /// huge page takes 2 MiB of memory regardless of `bytes`.
    pub(crate) fn contiguous(bytes: usize) -> Self {
        assert!(bytes <= HUGE_PAGE_BYTES, "{bytes} bytes fit into a huge page");
        HugePage::new().map_or_else(|_| Self::new(bytes), |page| Self { memory: Box::new(page), begin: 0, bytes })
    }
}

impl Deref for BlockBuffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.memory[self.begin..self.begin + self.bytes]
    }
}

impl DerefMut for BlockBuffer {
    fn deref_mut(&mut self) -> &mut [u8] {
        &mut self.memory[self.begin..self.begin + self.bytes]
    }
}

impl std::fmt::Debug for BlockBuffer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "BlockBuffer({})", self.bytes)
    }
}

/// When written blocks become durable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Durability {
    /// Blocks are durable when the write returns.
    EachWrite,
    /// Blocks are durable after [`BlockFile::sync`] or [`BlockFile::sync_data`].
    OnceSynced,
}

/// A file of whole blocks that is open for writing.
#[derive(Debug)]
pub(crate) struct BlockFile {
    path: PathBuf,
    file: File,
    direct: bool,
    durable: Durability,
}

impl BlockFile {
    /// Opens an existing file. If `direct` is set, uses direct I/O where the file system supports it.
    pub(crate) fn open(path: &Path, direct: bool, durable: Durability) -> Result<Self, StorageError> {
        Self::open_with("open", OpenOptions::new().write(true), path, direct, durable)
    }

    /// Creates a file with mode 0600, or truncates the existing file.
    pub(crate) fn create(path: &Path, direct: bool, durable: Durability) -> Result<Self, StorageError> {
        let options = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).clone();
        Self::open_with("create", &options, path, direct, durable)
    }

    fn open_with(
        action: &'static str,
        options: &OpenOptions,
        path: &Path,
        direct: bool,
        durable: Durability,
    ) -> Result<Self, StorageError> {
        let flags = OFlags::DIRECT | if durable == Durability::EachWrite { OFlags::DSYNC } else { OFlags::empty() };
        let open = |options: &OpenOptions| retry_shortage(|| options.open(path));
        let opened = match direct.then(|| open(options.clone().custom_flags(flags.bits().cast_signed()))) {
            Some(Err(error)) if is_direct_io_rejected(&error) => None,
            opened => opened,
        };
        let direct = opened.is_some();
        let file = opened.unwrap_or_else(|| open(options)).map_err(StorageError::io(action, path))?;
        Ok(Self { path: path.to_owned(), file, direct, durable })
    }

    /// Writes `blocks`, a slice of a [`BlockBuffer`], at the file offset `at`. Both must be block-aligned.
    ///
    /// # Errors
    /// If the write fails. The disk can be full even when overwriting, on a copy-on-write file system. Each block then
    /// has its old or its new content, possibly only in the page cache, and the caller may retry the whole write.
    pub(crate) fn write(&mut self, blocks: &[u8], at: u64) -> Result<(), StorageError> {
        assert_eq!(blocks.len() % BLOCK_BYTES, 0, "whole blocks are written");
        let action = match self.durable {
            Durability::EachWrite => {
                delay_flush();
                "fsync"
            }
            Durability::OnceSynced => "write",
        };
        let mut written = retry_shortage(|| self.file.write_all_at(blocks, at));
        if self.direct && written.as_ref().is_err_and(is_direct_io_rejected) {
            let opened = retry_shortage(|| OpenOptions::new().write(true).open(&self.path));
            self.file = opened.map_err(StorageError::io("open", &self.path))?;
            self.direct = false;
            written = retry_shortage(|| self.file.write_all_at(blocks, at));
        }
        if !self.direct && self.durable == Durability::EachWrite {
            written = written.and_then(|()| self.file.sync_data());
        }
        written.map_err(StorageError::io(action, &self.path))
    }

    /// Makes all written blocks and the file's size durable.
    pub(crate) fn sync(&self) -> Result<(), StorageError> {
        delay_flush();
        self.file.sync_all().map_err(StorageError::io("fsync", &self.path))
    }

    /// Makes all written blocks durable with `fdatasync`, which skips the file's timestamps.
    pub(crate) fn sync_data(&self) -> Result<(), StorageError> {
        delay_flush();
        self.file.sync_data().map_err(StorageError::io("fsync", &self.path))
    }

    /// Truncates the file to `bytes` bytes.
    pub(crate) fn shorten(&self, bytes: u64) -> Result<(), StorageError> {
        self.file.set_len(bytes).map_err(StorageError::io("shorten", &self.path))
    }

    /// Allocates the file's first `bytes` bytes with `fallocate`. A no-op if the file system doesn't support that.
    pub(crate) fn reserve(&self, bytes: u64) -> Result<(), StorageError> {
        match rustix::fs::fallocate(&self.file, rustix::fs::FallocateFlags::empty(), 0, bytes) {
            Err(rustix::io::Errno::OPNOTSUPP | rustix::io::Errno::NOSYS) => Ok(()),
            reserved => reserved.map_err(|error| StorageError::io("reserve space for", &self.path)(error.into())),
        }
    }
}

/// True for `EINVAL`, with which a file system rejects direct I/O.
fn is_direct_io_rejected(error: &io::Error) -> bool {
    error.kind() == ErrorKind::InvalidInput
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn direct_and_buffered_writes_store_the_same_blocks() {
        let scratch = tempfile::tempdir().unwrap();
        for (direct, durable) in [true, false]
            .into_iter()
            .flat_map(|direct| [Durability::EachWrite, Durability::OnceSynced].map(|durable| (direct, durable)))
        {
            let path = scratch.path().join(format!("{direct}-{durable:?}"));
            let mut buffer = BlockBuffer::new(2 * BLOCK_BYTES);
            assert!(buffer.iter().all(|byte| *byte == 0));
            buffer.fill(7);
            let mut file = BlockFile::create(&path, direct, durable).unwrap();
            file.reserve(4 * BLOCK_BYTES as u64).unwrap();
            file.write(&buffer, BLOCK_BYTES as u64).unwrap();
            file.sync().unwrap();
            let found = std::fs::read(&path).unwrap();
            let expected: Vec<_> = [0, 7, 7, 0].into_iter().flat_map(|byte| [byte; BLOCK_BYTES]).collect();
            assert!(found == expected, "direct: {direct}, {durable:?}");
        }
    }

    #[test]
    fn refused_direct_write_falls_back_to_buffered_io() {
        let scratch = tempfile::tempdir().unwrap();
        let path = scratch.path().join("refused");
        let mut file = BlockFile::create(&path, true, Durability::EachWrite).unwrap();
        let buffer = BlockBuffer::new(2 * BLOCK_BYTES);
        // Write from unaligned memory: the system refuses that as it would refuse blocks that are too small for the
        // disk.
        let askew = vec![3; BLOCK_BYTES + 1];
        let begin = usize::from(askew.as_ptr().align_offset(512) == 0);
        file.write(&askew[begin..begin + BLOCK_BYTES], 0).unwrap();
        file.write(&buffer, BLOCK_BYTES as u64).unwrap();
        let found = std::fs::read(&path).unwrap();
        assert_eq!((found.len(), found[0], found[BLOCK_BYTES - 1], found[BLOCK_BYTES]), (3 * BLOCK_BYTES, 3, 3, 0));
    }
}
