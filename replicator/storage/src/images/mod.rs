//! Stores *images*: snapshots of the state machine at a log position. Their content is opaque to this module.
//!
//! An image consists of a data file of compressed chunks ([`chunk`]), and a manifest with its metadata and the data
//! file's SHA-256 ([`manifest`]). The manifest is written last and commits the image. Corruption is reported with its
//! file and offset. A corrupt image isn't repaired, because any peer's image can replace it.

mod background_file;
mod chunk;
mod folder;
mod growing;
mod manifest;
mod reader;
mod receiver;
mod served;
mod writer;

use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
};

use replicator_types::Position;

pub use self::{
    folder::ImageListing,
    manifest::{ImageInfo, ImageManifest},
    reader::ImageReader,
    receiver::ImageReceiver,
    served::{ImageData, ImagePiece},
    writer::ImageWriter,
};
pub(crate) use self::{
    folder::{check as check_folder, entries},
    growing::GrowingFile,
};
use crate::{
    NodeDir, StorageError, atomic_file,
    node_dir::{Claim, FileKind},
};

/// Name of the directory with the application's images. The images of another log, such as `configuration`, are in
/// `configuration-snapshots`.
pub(crate) const FOLDER: &str = "snapshots";

/// Settings for storing images. The defaults suit a node; tests use smaller values.
#[derive(Debug, Clone, Copy)]
pub struct ImageStoreOptions {
    /// Size of the chunks in which an image is compressed and verified. At most 16 MiB.
    pub chunk_bytes: usize,
    /// Disk space that must stay free beside a new image, because the log keeps growing.
    pub spare_bytes: u64,
}

impl Default for ImageStoreOptions {
    fn default() -> Self {
        Self { chunk_bytes: 1 << 20, spare_bytes: 128 << 20 }
    }
}

/// A directory of images (state machine snapshots) inside a node's data directory. Clones share it.
#[derive(Debug, Clone)]
pub struct ImageStore {
    path: PathBuf,
    options: ImageStoreOptions,
    dir: NodeDir,
    /// Prevents the directory from being opened twice.
    _claim: Arc<Claim>,
}

impl NodeDir {
    /// Opens the image store in the directory `name`: `snapshots`, or `<log>-snapshots` for another log. Deletes
    /// temporary files left by a crash, but keeps a partly received image for [`ImageStore::receive`].
    ///
    /// # Errors
    /// [`StorageError::Locked`] if the store is already open, or another error if the directory can't be created, read
    /// or cleaned.
    ///
    /// # Panics
    /// If `name` has another form, because [`Self::verify`] finds image directories by their names.
    pub fn snapshots(&self, name: &str, options: ImageStoreOptions) -> Result<ImageStore, StorageError> {
        assert!(is_folder_name(name), "{name:?} isn't the name of a folder of snapshots");
        let path = self.path().join(name);
        let claim = Arc::new(self.claim(&path)?);
        atomic_file::create_dir(&path)?;
        folder::clean(&path, false)?;
        Ok(ImageStore { path, options, dir: self.clone(), _claim: claim })
    }
}

impl ImageStore {
    /// Lists the images, oldest first. For a corrupt manifest, the entry contains the error. Data files aren't checked.
    pub fn list(&self) -> Result<Vec<ImageListing>, StorageError> {
        folder::entries(&self.path)
    }

    /// Returns the manifest of the image with the highest position. `None` if there is none.
    ///
    /// # Errors
    /// If that manifest is corrupt, or the directory can't be read.
    pub fn latest(&self) -> Result<Option<ImageManifest>, StorageError> {
        self.list()?.pop().map(|entry| entry.manifest).transpose()
    }

    /// Starts writing an image. Two images of the same position can't be written at once.
    ///
    /// # Errors
    /// [`StorageError::Full`] if less than [`ImageStoreOptions::spare_bytes`] is free, or [`StorageError::Busy`] if
    /// this image is already being written.
    pub fn begin(&self, info: ImageInfo) -> Result<ImageWriter, StorageError> {
        let path = self.path.join(manifest::unfinished_name(info.position));
        let claim = self.claim(&path, "written")?;
        ImageWriter::begin(self.clone(), info, path, claim)
    }

    /// Opens the image at `position` for reading. The reader stays usable even if the image is removed.
    ///
    /// # Errors
    /// [`StorageError::NoImage`] if there is none, or [`StorageError::DamagedImage`] or [`StorageError::Version`]
    /// if it can't be read.
    pub fn open_image(&self, position: Position) -> Result<ImageReader, StorageError> {
        self.open_listed(position, |manifest| ImageReader::open(&self.path, manifest))
    }

    /// Reads and verifies the whole image at `position`.
    ///
    /// # Errors
    /// As [`Self::open_image`].
    pub fn verify(&self, position: Position) -> Result<(), StorageError> {
        self.open_image(position)?.read_to_end_checked()
    }

    /// Opens the data file of the image at `position`, to send it to another node. The file stays readable even if the
    /// image is removed.
    ///
    /// # Errors
    /// As [`Self::open_image`].
    pub fn data_file(&self, position: Position) -> Result<ImageData, StorageError> {
        self.open_listed(position, |manifest| ImageData::open(&self.path, manifest))
    }

    /// Starts receiving a peer's image. If the same image was partly received before, even by an earlier process,
    /// verifies that part and resumes after its last intact chunk. A different partly received image is deleted. Only
    /// one image is received at a time.
    ///
    /// # Errors
    /// [`StorageError::Version`] if the peer uses another format version, [`StorageError::Full`] if the disk lacks
    /// space for the rest and [`ImageStoreOptions::spare_bytes`], or [`StorageError::Busy`] if an image is already
    /// being received.
    pub fn receive(&self, manifest: ImageManifest) -> Result<ImageReceiver, StorageError> {
        let claim = self.claim(&self.path.join(receiver::IMAGE_FILE), "received")?;
        ImageReceiver::begin(self.clone(), manifest, claim)
    }

    /// Returns the manifest of the partly received image. `None` if there is no such image, or if its manifest is
    /// corrupt.
    #[must_use]
    pub fn receiving(&self) -> Option<ImageManifest> {
        ImageManifest::read(&self.path.join(receiver::MANIFEST_FILE)).ok().flatten()
    }

    /// Returns how many bytes of the partly received image are on disk.
    #[must_use]
    pub fn received_bytes(&self) -> u64 {
        fs::metadata(self.path.join(receiver::IMAGE_FILE)).map_or(0, |file| file.len())
    }

    /// Removes the partly received image, if there is one.
    ///
    /// # Errors
    /// [`StorageError::Busy`] if its receiver still exists.
    pub fn remove_received(&self) -> Result<(), StorageError> {
        let _claim = self.claim(&self.path.join(receiver::IMAGE_FILE), "received")?;
        receiver::delete_partial_image(&self.path)
    }

    /// Durably removes an image. The caller must ensure that the log or another image covers its state.
    pub fn remove(&self, position: Position) -> Result<(), StorageError> {
        let _changing = self.dir.lock_files(FileKind::Images);
        folder::remove(&self.path, position)
    }

    /// Durably removes temporary files and data files without a manifest. The caller must ensure that the log or an
    /// image covers their state, and that no image is being written.
    pub fn remove_unlisted(&self) -> Result<(), StorageError> {
        let _changing = self.dir.lock_files(FileKind::Images);
        folder::clean(&self.path, true)
    }

    /// Keeps the `max(kept, 1)` newest images with an intact manifest, and durably removes all older images, intact or
    /// not. Returns the removed positions, oldest first.
    pub fn retain(&self, kept: usize) -> Result<Vec<Position>, StorageError> {
        let _changing = self.dir.lock_files(FileKind::Images);
        let entries = folder::entries(&self.path)?;
        let whole = entries.iter().rev().filter(|entry| entry.manifest.is_ok()).map(|entry| entry.position);
        let Some(from) = whole.take(kept.max(1)).last() else { return Ok(Vec::new()) };
        let old: Vec<_> = entries.iter().map(|entry| entry.position).filter(|position| *position < from).collect();
        for position in &old {
            folder::remove(&self.path, *position)?;
        }
        Ok(old)
    }

    /// Calls `open` with the manifest of the image at `position`, under the lock that excludes installs and removals.
    fn open_listed<T>(
        &self,
        position: Position,
        open: impl FnOnce(ImageManifest) -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        let _changing = self.dir.lock_files(FileKind::Images);
        let manifest = folder::manifest(&self.path, position)?;
        open(manifest.ok_or_else(|| StorageError::NoImage { path: self.path.clone(), position })?)
    }

    /// Claims `file` for a single writer. `what` ("written" or "received") goes into the [`StorageError::Busy`] error.
    fn claim(&self, file: &Path, what: &'static str) -> Result<Claim, StorageError> {
        let busy = |_| StorageError::Busy { path: self.path.clone(), what };
        self.dir.claim(file).map_err(busy)
    }

    /// Renames a durable data file to its final name, and writes its manifest.
    fn install(&self, from: &Path, manifest: &ImageManifest) -> Result<(), StorageError> {
        let _changing = self.dir.lock_files(FileKind::Images);
        folder::install(&self.path, from, manifest)
    }
}

/// True if a directory with this name in a node's data directory contains images.
pub(crate) fn is_folder_name(name: &str) -> bool {
    name.strip_suffix(FOLDER).is_some_and(|before| before.is_empty() || before.ends_with('-')) && !name.contains('/')
}
