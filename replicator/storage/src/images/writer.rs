//! Writes an image, compressing it chunk by chunk.

use std::{
    fs::File,
    io::{self, Write},
    mem,
    path::{Path, PathBuf},
};

use super::{
    ImageData, ImageInfo, ImageManifest, ImageReader, ImageStore,
    background_file::BackgroundFile,
    chunk::{self, CHUNK_BYTES_MAX, ChunkHeader, FileHeader, HEADER_BYTES},
};
use crate::{
    StorageError, atomic_file, disk_room,
    node_dir::{self, Claim},
};

/// Compresses and stores the content of a new image, supplied through [`Write`]. If it is dropped before
/// [`Self::finish`], it leaves no file.
///
/// Nothing is durable before `finish` returns. After the first error, all later writes fail, and so does `finish`.
#[derive(Debug)]
pub struct ImageWriter {
    store: ImageStore,
    info: ImageInfo,
    path: PathBuf,
    /// The image's data file. `None` after it was finished, or after a write has failed.
    file: Option<BackgroundFile>,
    header: FileHeader,
    /// Bytes of the next chunk, until it is full.
    filling: Vec<u8>,
    /// The encoded chunk: its header and stored bytes.
    stored: Vec<u8>,
    image_bytes: u64,
    data_bytes: u64,
    _claim: Claim,
}

impl ImageWriter {
    pub(super) fn begin(store: ImageStore, info: ImageInfo, path: PathBuf, claim: Claim) -> Result<Self, StorageError> {
        disk_room::require(&store.path, store.options.spare_bytes)?;
        let file = Some(BackgroundFile::create(&path)?);
        let chunk_bytes = store.options.chunk_bytes.clamp(1, CHUNK_BYTES_MAX);
        let header = FileHeader { tag: node_dir::random(&path)?, chunk_bytes };
        let mut writer = Self {
            store,
            info,
            path,
            file,
            header,
            filling: Vec::with_capacity(chunk_bytes),
            stored: Vec::new(),
            image_bytes: 0,
            data_bytes: 0,
            _claim: claim,
        };
        writer.store_bytes(&header.encode())?;
        Ok(writer)
    }

    /// Installs the image, durably. After that the log may be purged up to the image's position. Replaces another image
    /// of the same position.
    ///
    /// # Errors
    /// If something can't be written or fsynced, or [`StorageError::Full`] if the disk has no space. The file is
    /// deleted.
    pub fn finish(self) -> Result<ImageManifest, StorageError> {
        self.finish_after(|_, _| Ok(()))
    }

    /// Like [`Self::finish`], but first lets `check` read the image back from disk. The image is installed only if
    /// `check` succeeds, so an unreadable image never replaces anything (safety rule 22).
    ///
    /// # Errors
    /// As [`Self::finish`], or the error of `check`.
    pub fn finish_checked<E: From<StorageError>>(
        self,
        check: impl FnOnce(ImageReader) -> Result<(), E>,
    ) -> Result<ImageManifest, E> {
        self.finish_after(|path, manifest| {
            let file = atomic_file::retry_shortage(|| File::open(path)).map_err(StorageError::io("open", path))?;
            check(ImageReader::within(path, file, 0, manifest.clone())?)
        })
    }

    /// Returns the image's data file without installing the image. The file has no name, so closing it frees its space.
    ///
    /// # Errors
    /// As [`Self::finish`].
    pub fn finish_temporary(mut self) -> Result<ImageData, StorageError> {
        let manifest = self.finish_file().map_err(|error| self.full_or(error))?;
        let file =
            atomic_file::retry_shortage(|| File::open(&self.path)).map_err(StorageError::io("open", &self.path))?;
        Ok(ImageData::within(&self.path, file, 0, manifest))
    }

    fn finish_after<E: From<StorageError>>(
        mut self,
        check: impl FnOnce(&Path, &ImageManifest) -> Result<(), E>,
    ) -> Result<ImageManifest, E> {
        let manifest = self.finish_file().map_err(|error| self.full_or(error))?;
        check(&self.path, &manifest)?;
        self.store.install(&self.path, &manifest).map_err(|error| self.full_or(error))?;
        Ok(manifest)
    }

    fn finish_file(&mut self) -> Result<ImageManifest, StorageError> {
        let rest = mem::take(&mut self.filling);
        if !rest.is_empty() {
            self.write_chunk(&rest)?;
        }
        let end = ChunkHeader::end(self.header.tag, self.image_bytes).encode(self.header.tag);
        self.store_bytes(&end)?;
        let written = self.file.take().expect("it is finished once").finish()?;
        assert_eq!(written.bytes, self.data_bytes, "all of the file was written");
        Ok(ImageManifest {
            info: self.info.clone(),
            data_version: chunk::VERSION,
            image_bytes: self.image_bytes,
            data_bytes: self.data_bytes,
            data_sha256: written.sha256,
        })
    }

    /// Compresses and writes one chunk. Stores it uncompressed unless compression makes it smaller.
    fn write_chunk(&mut self, image: &[u8]) -> Result<(), StorageError> {
        // Check the free space for each chunk: the compressed size isn't known in advance, and the log grows in the
        // meantime.
        disk_room::require(&self.store.path, self.store.options.spare_bytes)?;
        let mut stored = mem::take(&mut self.stored);
        // Never shrink the buffer, because growing it again would clear bytes that are overwritten anyway.
        let capacity = HEADER_BYTES + lz4_flex::block::get_maximum_output_size(image.len());
        stored.resize(capacity.max(stored.len()), 0);
        let mut bytes = lz4_flex::block::compress_into(image, &mut stored[HEADER_BYTES..])
            .expect("there is room for the largest output");
        if bytes >= image.len() {
            bytes = image.len();
            stored[HEADER_BYTES..HEADER_BYTES + bytes].copy_from_slice(image);
        }
        let (tag, whole) = (self.header.tag, &mut stored[..HEADER_BYTES + bytes]);
        let header = ChunkHeader::of(tag, &whole[HEADER_BYTES..], image.len(), self.image_bytes);
        whole[..HEADER_BYTES].copy_from_slice(&header.encode(tag));
        self.store_bytes(whole)?;
        self.stored = stored;
        self.image_bytes += image.len() as u64;
        Ok(())
    }

    fn store_bytes(&mut self, bytes: &[u8]) -> Result<(), StorageError> {
        self.data_bytes += bytes.len() as u64;
        let Some(file) = &mut self.file else {
            let what = format!("the snapshot {} couldn't be written, and so can't be finished", self.path.display());
            return Err(StorageError::failed(what));
        };
        let written = file.write(bytes);
        written.map_err(|error| self.full_or(error))
    }

    fn full_or(&self, error: StorageError) -> StorageError {
        disk_room::full_or(error, &self.store.path, self.data_bytes)
    }
}

impl Write for ImageWriter {
    /// Appends bytes to the image. Errors contain a [`StorageError`].
    fn write(&mut self, mut bytes: &[u8]) -> io::Result<usize> {
        if self.file.is_none() {
            return Err(io::Error::other("the snapshot couldn't be written; begin it again"));
        }
        let taken = bytes.len();
        while !bytes.is_empty() {
            let capacity = self.header.chunk_bytes - self.filling.len();
            let (now, later) = bytes.split_at(capacity.min(bytes.len()));
            self.filling.extend_from_slice(now);
            bytes = later;
            if now.len() == capacity {
                let mut chunk = mem::take(&mut self.filling);
                if let Err(error) = self.write_chunk(&chunk) {
                    self.file = None;
                    return Err(into_io(error));
                }
                chunk.clear();
                self.filling = chunk;
            }
        }
        Ok(taken)
    }

    /// Does nothing: an incomplete chunk stays in memory until it is full, and only `finish` makes the image durable.
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for ImageWriter {
    fn drop(&mut self) {
        drop(self.file.take()); // this waits until the thread that writes the file has ended
        // After a successful `finish` the file has its final name, and this does nothing.
        if let Err(error) = atomic_file::remove(&self.path) {
            tracing::warn!(file = %self.path.display(), %error, "can't remove an unfinished snapshot; the next start does");
        }
    }
}

/// Wraps `error` in an `io::Error` with a matching kind, for the `Read` and `Write` implementations.
pub(super) fn into_io(error: StorageError) -> io::Error {
    let kind = match &error {
        StorageError::Io { source, .. } => source.kind(),
        StorageError::Full { .. } => io::ErrorKind::StorageFull,
        StorageError::DamagedImage { .. } => io::ErrorKind::InvalidData,
        _ => io::ErrorKind::Other,
    };
    io::Error::new(kind, error)
}

#[cfg(test)]
mod tests {
    use replicator_types::{ClusterId, Lineage, ModuleHash, Position};

    use super::*;
    use crate::{ImageStoreOptions, NodeDir};

    #[test]
    fn image_that_leaves_too_little_space_is_abandoned() {
        let scratch = tempfile::tempdir().unwrap();
        let dir = NodeDir::open(scratch.path(), "n1").unwrap();
        let store = dir.snapshots("snapshots", ImageStoreOptions { chunk_bytes: 4096, spare_bytes: 0 }).unwrap();
        let info = ImageInfo {
            position: Position::new(1, 2),
            lineage: Lineage(3),
            cluster: ClusterId([4; 16]),
            module: ModuleHash([5; 32]),
            engine: String::new(),
            digest: 6,
            extra: Vec::new(),
            created_us: 7,
        };
        let mut writer = store.begin(info).unwrap();
        writer.write_all(&[8; 10_000]).unwrap();
        writer.store.options.spare_bytes = u64::MAX; // simulate a disk that other programs have filled
        let error = writer.write_all(&[8; 10_000]).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::StorageFull, "{error}");
        assert!(writer.finish().is_err());
        assert_eq!(std::fs::read_dir(&store.path).unwrap().count(), 0);
    }
}
