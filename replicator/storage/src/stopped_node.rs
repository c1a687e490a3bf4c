//! Read-only access to a stopped node's data directory. Repairs and writes nothing, whatever it finds.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use replicator_types::ModuleHash;

use crate::{
    ImageListing, ImageManifest, ImageReader, Meta, StoppedLog, StorageError, disk_log, images,
    lock::DirLock,
    meta::{self, FoundMeta},
    module_store,
};

/// A read-only handle to a stopped node's data directory. If the directory has a lock file, the handle holds a shared
/// lock, which keeps nodes out but admits other readers.
#[derive(Debug)]
pub struct StoppedNode {
    path: PathBuf,
    meta: Meta,
    _lock: Option<DirLock>,
}

impl StoppedNode {
    /// Opens the directory at `path`.
    ///
    /// # Errors
    /// [`StorageError::Locked`] if a node is running there, [`StorageError::NoNode`] if it isn't a node's data
    /// directory, [`StorageError::Recovering`] if a recovery was interrupted, or [`StorageError::Damaged`] if both
    /// `meta` files are corrupt.
    pub fn open(path: impl Into<PathBuf>) -> Result<Self, StorageError> {
        let path = path.into();
        let lock = DirLock::observe(&path)?;
        let Some(FoundMeta { meta, .. }) = meta::read(&path)? else { return Err(StorageError::NoNode(path)) };
        if meta.recovery.is_some() {
            return Err(StorageError::Recovering(path));
        }
        Ok(Self { path, meta, _lock: lock })
    }

    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    #[must_use]
    pub const fn meta(&self) -> &Meta {
        &self.meta
    }

    /// Opens and verifies the log called `name`.
    ///
    /// # Errors
    /// [`StorageError::NotOurs`] if the directory never had such a log, or [`StorageError::Damaged`] if anything
    /// durable in it has changed.
    pub fn log(&self, name: &str) -> Result<StoppedLog, StorageError> {
        let Some(tag) = self.meta.logs.get(name) else {
            let what =
                format!("it has no log {name:?}: this node never took part in a cluster, or has another part in it");
            return Err(StorageError::NotOurs { path: self.path.clone(), what });
        };
        let dir = self.path.join(name);
        if !disk_log::is_log(&dir) {
            return Err(StorageError::damaged(dir, None, "the log's directory is missing"));
        }
        StoppedLog::read_in(&dir, *tag)
    }

    /// Lists the images in the directory, oldest first, without checking their data files.
    pub fn images(&self) -> Result<Vec<ImageListing>, StorageError> {
        images::entries(&self.path.join(images::FOLDER))
    }

    /// Opens an image for reading.
    ///
    /// # Errors
    /// [`StorageError::DamagedImage`] or [`StorageError::Version`] if its beginning can't be read.
    pub fn image(&self, manifest: ImageManifest) -> Result<ImageReader, StorageError> {
        ImageReader::open(&self.path.join(images::FOLDER), manifest)
    }

    /// Returns a module's verified bytes, or `None` if the directory doesn't have it.
    ///
    /// # Errors
    /// [`StorageError::Damaged`] if the file's bytes have changed.
    pub fn module(&self, hash: ModuleHash) -> Result<Option<Bytes>, StorageError> {
        module_store::get_in(&self.path, hash)
    }
}
