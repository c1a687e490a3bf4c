//! Reads and verifies an image.

use std::{
    fs::File,
    io::{self, Read},
    mem,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
};

use sha2::{Digest, Sha256};

use super::{
    ImageManifest,
    chunk::{ChunkHeader, FileHeader, HEADER_BYTES},
    writer::into_io,
};
use crate::{StorageError, atomic_file::none_if_missing};

/// Reads the uncompressed content of an image. Each chunk is verified before it is returned, but the whole file's
/// SHA-256 only at the end. So don't trust the content until a read has returned 0. I/O errors wrap a [`StorageError`].
#[derive(Debug)]
pub struct ImageReader {
    manifest: ImageManifest,
    data: DataFile,
    /// The current chunk, decompressed. Its first `returned` bytes were returned to the caller.
    chunk: Vec<u8>,
    returned: usize,
    stored: Vec<u8>,
    ended: bool,
}

/// Reads a data file chunk by chunk.
#[derive(Debug)]
pub(super) struct DataFile {
    path: PathBuf,
    file: File,
    /// Where the data file begins in `file`, which may be a saved snapshot.
    base: u64,
    bytes: u64,
    header: FileHeader,
    /// The offset of the next chunk in the data file.
    pub(super) at: u64,
    image_at: u64,
    /// The SHA-256 of all bytes before the next chunk.
    pub(super) sha256: Sha256,
}

impl DataFile {
    /// Opens a data file and checks its header.
    pub(super) fn open(path: &Path, file: File) -> Result<Self, StorageError> {
        let bytes = file.metadata().map_err(StorageError::io("ask for the size of", path))?.len();
        Self::within(path, file, 0, bytes)
    }

    /// Opens a data file that occupies `bytes` bytes of `file`, beginning at `base`.
    fn within(path: &Path, file: File, base: u64, bytes: u64) -> Result<Self, StorageError> {
        let damaged = |what: &str| StorageError::damaged_image(path, base, what);
        let start = read_header(path, &file, base, base + bytes)?.ok_or_else(|| damaged("its header is cut"))?;
        let header = FileHeader::decode(&start)
            .map_err(StorageError::version(path))?
            .ok_or_else(|| damaged("its header isn't as it was written"))?;
        let (path, sha256) = (path.to_owned(), Sha256::new_with_prefix(start));
        Ok(Self { path, file, base, bytes, header, at: HEADER_BYTES as u64, image_at: 0, sha256 })
    }

    /// Creates the error for corruption of the chunk at offset `at` of the data file.
    fn damaged(&self, at: u64, what: impl Into<String>) -> StorageError {
        StorageError::damaged_image(&self.path, self.base + at, what)
    }

    /// Reads and verifies the next chunk or the end mark. Returns its header, and puts its payload, still compressed,
    /// into `stored`.
    ///
    /// # Errors
    /// [`StorageError::DamagedImage`] if the chunk is corrupt. The next call reads the same chunk again.
    pub(super) fn next(&mut self, stored: &mut Vec<u8>) -> Result<ChunkHeader, StorageError> {
        let damaged = |what: &str| self.damaged(self.at, what);
        let start = read_header(&self.path, &self.file, self.base + self.at, self.base + self.bytes)?;
        let start = start.ok_or_else(|| damaged("the file ends amid the image"))?;
        let header = ChunkHeader::decode(&start, self.header, self.image_at)
            .ok_or_else(|| damaged("the header of a chunk isn't as it was written"))?;
        let from = self.at + HEADER_BYTES as u64;
        let end = from + header.stored_bytes as u64;
        if end > self.bytes {
            return Err(damaged("the file ends amid a chunk"));
        }
        stored.resize(header.stored_bytes, 0);
        self.file.read_exact_at(stored, self.base + from).map_err(StorageError::io("read", &self.path))?;
        if !header.matches(stored, self.header.tag) {
            return Err(damaged("a chunk isn't as it was written"));
        }
        self.sha256.update(start);
        self.sha256.update(&*stored);
        self.at = end;
        self.image_at += header.image_bytes as u64;
        Ok(header)
    }
}

/// Reads the chunk or file header at offset `at` of `file`. `None` if it would extend beyond `end`.
fn read_header(path: &Path, file: &File, at: u64, end: u64) -> Result<Option<[u8; HEADER_BYTES]>, StorageError> {
    let mut header = [0; HEADER_BYTES];
    if at + HEADER_BYTES as u64 > end {
        return Ok(None);
    }
    file.read_exact_at(&mut header, at).map_err(StorageError::io("read", path))?;
    Ok(Some(header))
}

impl ImageReader {
    /// Opens the data file of `manifest` in `dir`.
    pub(crate) fn open(dir: &Path, manifest: ImageManifest) -> Result<Self, StorageError> {
        let path = dir.join(manifest.image_name());
        let file = open_image(&path, &manifest)?;
        Self::within(&path, file, 0, manifest)
    }

    /// Opens the data file of `manifest`, which begins at offset `base` of `file`.
    pub(crate) fn within(path: &Path, file: File, base: u64, manifest: ImageManifest) -> Result<Self, StorageError> {
        let data = DataFile::within(path, file, base, manifest.data_bytes)?;
        Ok(Self { manifest, data, chunk: Vec::new(), returned: 0, stored: Vec::new(), ended: false })
    }

    /// Reads and verifies the rest of the image.
    pub(crate) fn read_to_end_checked(mut self) -> Result<(), StorageError> {
        while !self.ended {
            self.next_chunk()?;
        }
        Ok(())
    }

    /// Reads the next chunk. At the end mark, verifies the SHA-256 of the whole file.
    fn next_chunk(&mut self) -> Result<(), StorageError> {
        let at = self.data.at;
        let header = self.data.next(&mut self.stored)?;
        if header.is_end() {
            let ImageManifest { image_bytes, data_bytes, data_sha256, .. } = self.manifest;
            if header.image_offset != image_bytes || self.data.at != data_bytes {
                let found = header.image_offset;
                let what = format!("the image ends here, after {found} bytes of {image_bytes}");
                return Err(self.data.damaged(at, what));
            }
            if <[u8; 32]>::from(mem::take(&mut self.data.sha256).finalize()) != data_sha256 {
                return Err(StorageError::damaged_image(&self.data.path, None, "its SHA-256 is not its manifest's"));
            }
            self.ended = true;
        }
        self.chunk.resize(header.image_bytes, 0);
        self.returned = 0;
        if header.stored_bytes == header.image_bytes {
            self.chunk.copy_from_slice(&self.stored);
        } else if lz4_flex::block::decompress_into(&self.stored, &mut self.chunk).ok() != Some(header.image_bytes) {
            return Err(StorageError::misread(
                &self.data.path,
                format!("the chunk at byte {at} can't be decompressed"),
            ));
        }
        Ok(())
    }
}

impl Read for ImageReader {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        while self.returned == self.chunk.len() && !self.ended && !into.is_empty() {
            self.next_chunk().map_err(into_io)?;
        }
        let rest = &self.chunk[self.returned..];
        let taken = rest.len().min(into.len());
        into[..taken].copy_from_slice(&rest[..taken]);
        self.returned += taken;
        Ok(taken)
    }
}

/// Opens the data file of a manifest. Fails if the file is missing or has another size.
pub(super) fn open_image(path: &Path, manifest: &ImageManifest) -> Result<File, StorageError> {
    let missing = || StorageError::damaged_image(path, None, "the file is missing, and its manifest is there");
    let file = none_if_missing(File::open(path)).map_err(StorageError::io("open", path))?.ok_or_else(missing)?;
    let bytes = file.metadata().map_err(StorageError::io("ask for the size of", path))?.len();
    if bytes != manifest.data_bytes {
        let at = bytes.min(manifest.data_bytes);
        let what = format!("the file has {bytes} bytes, and was written with {}", manifest.data_bytes);
        return Err(StorageError::damaged_image(path, at, what));
    }
    Ok(file)
}
