//! Reads an image's data file in pieces, for transfer to a peer.

use std::{
    fs::{File, OpenOptions},
    io::{self, ErrorKind},
    ops::Range,
    os::unix::fs::{FileExt, OpenOptionsExt},
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
};

use bytes::Bytes;
use rustix::fs::OFlags;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{ImageManifest, reader::open_image};
use crate::{
    StorageError,
    disk_log::block_file::{BLOCK_BYTES, BlockBuffer},
};

/// A checksummed byte range of an image's data file or of a saved snapshot: the unit of transfer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImagePiece {
    pub offset: u64,
    pub bytes: Bytes,
    /// The xxh3-64 of the bytes, seeded with the offset.
    pub checksum: u64,
}

impl ImagePiece {
    /// Creates a piece of the bytes at `offset`, with their checksum.
    #[must_use]
    pub fn new(offset: u64, bytes: Bytes) -> Self {
        let checksum = xxh3_64_with_seed(&bytes, offset);
        Self { offset, bytes, checksum }
    }

    /// Checks that the piece begins at offset `wanted`, and wasn't corrupted in transit.
    pub(crate) fn check(&self, wanted: u64) -> Result<(), StorageError> {
        let offset = self.offset;
        if offset != wanted {
            return Err(StorageError::PieceOutOfOrder { offset, wanted });
        }
        let whole = xxh3_64_with_seed(&self.bytes, offset) == self.checksum;
        if whole { Ok(()) } else { Err(StorageError::PieceDamaged { offset }) }
    }
}

/// The open data file of an image. It can be read to its end even if the image is removed in the meantime.
#[derive(Debug)]
pub struct ImageData {
    manifest: ImageManifest,
    path: PathBuf,
    file: File,
    /// Where the data file begins in `file`, which may be a saved snapshot.
    base: u64,
    /// The data file, opened a second time to bypass the page cache. `None` if the file system doesn't support that.
    direct: Option<File>,
    buffers: Buffers,
}

/// A pool of read buffers. Fresh memory would cost more, because the kernel zeroes it page by page.
type Buffers = Arc<Mutex<Vec<BlockBuffer>>>;
/// How many unused buffers are kept for reuse.
const BUFFERS_MAX: usize = 4;

/// The bytes of a piece, in a buffer that returns to the pool when it is dropped.
struct BorrowedBuffer {
    /// The buffer with the piece's bytes. `None` after it was returned to the pool.
    buffer: Option<BlockBuffer>,
    bytes: Range<usize>,
    buffers: Buffers,
}

impl AsRef<[u8]> for BorrowedBuffer {
    fn as_ref(&self) -> &[u8] {
        self.buffer.as_ref().map_or(&[], |buffer| &buffer[self.bytes.clone()])
    }
}

impl Drop for BorrowedBuffer {
    fn drop(&mut self) {
        let mut buffers = self.buffers.lock().unwrap_or_else(PoisonError::into_inner);
        if buffers.len() < BUFFERS_MAX {
            buffers.extend(self.buffer.take());
        }
    }
}

impl ImageData {
    pub(crate) fn open(dir: &Path, manifest: ImageManifest) -> Result<Self, StorageError> {
        let path = dir.join(manifest.image_name());
        let file = open_image(&path, &manifest)?;
        let direct = OpenOptions::new().read(true).custom_flags(OFlags::DIRECT.bits().cast_signed()).open(&path).ok();
        Ok(Self { direct, ..Self::within(&path, file, 0, manifest) })
    }

    /// Serves the data file that begins at offset `base` of `file`, which may be a saved snapshot.
    pub(crate) fn within(path: &Path, file: File, base: u64, manifest: ImageManifest) -> Self {
        Self { manifest, path: path.to_owned(), file, base, direct: None, buffers: Buffers::default() }
    }

    #[must_use]
    pub fn manifest(&self) -> &ImageManifest {
        &self.manifest
    }

    /// Reads up to `bytes_max` bytes at `offset`. The piece is shorter at the end of the file, and empty beyond it. The
    /// receiver verifies the content; this method doesn't.
    pub fn read_at(&self, offset: u64, bytes_max: usize) -> Result<ImagePiece, StorageError> {
        let rest = self.manifest.data_bytes.saturating_sub(offset);
        let bytes = usize::try_from(rest).unwrap_or(usize::MAX).min(bytes_max);
        if bytes == 0 {
            return Ok(ImagePiece::new(offset, Bytes::new()));
        }
        // Align the offset, because direct reads need whole blocks.
        let from = (self.base + offset) / BLOCK_BYTES as u64 * BLOCK_BYTES as u64;
        let skipped = (self.base + offset - from) as usize;
        let mut buffer = self.buffer((skipped + bytes).next_multiple_of(BLOCK_BYTES));
        self.read_blocks(&mut buffer, from, skipped + bytes).map_err(StorageError::io("read", &self.path))?;
        let borrowed =
            BorrowedBuffer { buffer: Some(buffer), bytes: skipped..skipped + bytes, buffers: self.buffers.clone() };
        Ok(ImagePiece::new(offset, Bytes::from_owner(borrowed)))
    }

    fn buffer(&self, bytes: usize) -> BlockBuffer {
        let mut buffers = self.buffers.lock().unwrap_or_else(PoisonError::into_inner);
        let found = buffers.iter().position(|buffer| buffer.len() >= bytes);
        found.map_or_else(|| BlockBuffer::new(bytes), |found| buffers.swap_remove(found))
    }

    /// Reads at least `least` bytes at offset `from`, bypassing the page cache if possible.
    fn read_blocks(&self, buffer: &mut BlockBuffer, from: u64, least: usize) -> io::Result<()> {
        let mut read = 0;
        while let Some(direct) = self.direct.as_ref().filter(|_| read < least) {
            match direct.read_at(&mut buffer[read..], from + read as u64) {
                // The end of the file, or an offset from which a direct read can't continue.
                Ok(more) if more % BLOCK_BYTES != 0 || more == 0 => {
                    read += more;
                    break;
                }
                Ok(more) => read += more,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::InvalidInput => break,
                Err(error) => return Err(error),
            }
        }
        if read < least {
            self.file.read_exact_at(&mut buffer[read..least], from + read as u64)?;
        }
        Ok(())
    }
}
