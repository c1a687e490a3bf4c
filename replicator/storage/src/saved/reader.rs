//! Reads and verifies a saved snapshot.

use std::{
    fs::File,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
};

use bytes::Bytes;

use super::{SavedSnapshotHead, head::START_BYTES};
use crate::{ImageData, ImageReader, StorageError, module_store};

/// An open saved snapshot. Opening it checks only its head and length; [`Self::verify`] checks everything.
#[derive(Debug)]
pub struct SavedSnapshot {
    path: PathBuf,
    file: File,
    head: SavedSnapshotHead,
    seal: [u8; 32],
    /// File offset at which the modules begin, directly after the head.
    modules_at: u64,
}

impl SavedSnapshot {
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Opens the file.
    ///
    /// # Errors
    /// [`StorageError::DamagedSave`] if it isn't a saved snapshot, has the wrong length or a corrupt head, or
    /// [`StorageError::Version`] if it has another version.
    pub fn open(path: impl Into<PathBuf>) -> Result<Self, StorageError> {
        let path = path.into();
        let file = File::open(&path).map_err(StorageError::io("open", &path))?;
        let meta = file.metadata().map_err(StorageError::io("ask for the size of", &path))?;
        if !meta.is_file() {
            return Err(StorageError::damaged_save(&path, None, "it is no file"));
        }
        let bytes = meta.len();
        let mut start = [0; START_BYTES];
        let cut = |what: &str| StorageError::damaged_save(&path, bytes, format!("the file ends here, {what}"));
        if bytes < START_BYTES as u64 {
            return Err(cut("before its head does"));
        }
        read_exact(&path, &file, &mut start, 0)?;
        let size = SavedSnapshotHead::size(&path, &start)?;
        if bytes < size as u64 {
            return Err(cut("before its head does"));
        }
        let mut head = vec![0; size];
        read_exact(&path, &file, &mut head, 0)?;
        let (head, seal) = SavedSnapshotHead::from_bytes(&path, &head)?;
        let modules_at = size as u64;
        let whole = head.following().and_then(|following| following.checked_add(modules_at));
        match whole {
            Some(whole) if whole == bytes => Ok(Self { path, file, head, seal, modules_at }),
            Some(whole) if whole < bytes => {
                Err(StorageError::damaged_save(path, whole, format!("it continues after its end, up to byte {bytes}")))
            }
            _ => Err(cut("before what its head names does")),
        }
    }

    #[must_use]
    pub const fn head(&self) -> &SavedSnapshotHead {
        &self.head
    }

    /// Returns the *seal*: the SHA-256 of the head. The head contains the hashes of everything else, so the seal
    /// identifies the whole file.
    #[must_use]
    pub const fn seal(&self) -> [u8; 32] {
        self.seal
    }

    /// Returns the size of the whole file.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.data_at() + self.head.manifest.data_bytes
    }

    /// Reads exactly `bytes` bytes of the file at `offset`, without verifying them.
    ///
    /// # Errors
    /// If they can't be read.
    pub fn read_at(&self, offset: u64, bytes: usize) -> Result<Vec<u8>, StorageError> {
        let mut read = vec![0; bytes];
        read_exact(&self.path, &self.file, &mut read, offset).map(|()| read)
    }

    fn data_at(&self) -> u64 {
        self.modules_at + self.head.modules.iter().map(|module| module.bytes).sum::<u64>()
    }

    /// Returns the verified modules, in the order of [`SavedSnapshotHead::modules`].
    ///
    /// # Errors
    /// [`StorageError::DamagedSave`] if a module's bytes have changed.
    pub fn modules(&self) -> Result<Vec<Bytes>, StorageError> {
        let mut at = self.modules_at;
        let mut modules = Vec::with_capacity(self.head.modules.len());
        for module in &self.head.modules {
            let len = usize::try_from(module.bytes).expect("a file that was opened has them");
            let mut bytes = vec![0; len];
            read_exact(&self.path, &self.file, &mut bytes, at)?;
            let found = module_store::hash_of(&bytes);
            if found != module.hash {
                let what = format!("the module {} isn't as it was written: its SHA-256 is {found}", module.hash);
                return Err(StorageError::damaged_save(&self.path, at, what));
            }
            modules.push(bytes.into());
            at += module.bytes;
        }
        Ok(modules)
    }

    /// Opens the image for reading.
    ///
    /// # Errors
    /// [`StorageError::DamagedImage`] or [`StorageError::Version`] if its beginning can't be read.
    pub fn image(&self) -> Result<ImageReader, StorageError> {
        ImageReader::within(&self.path, self.clone_file()?, self.data_at(), self.head.manifest.clone())
    }

    /// Returns the image's data file, for [`crate::ImageStore::receive`].
    pub fn data_file(&self) -> Result<ImageData, StorageError> {
        let manifest = self.head.manifest.clone();
        Ok(ImageData::within(&self.path, self.clone_file()?, self.data_at(), manifest))
    }

    /// Reads and verifies the whole file.
    ///
    /// # Errors
    /// [`StorageError::DamagedSave`] with the position of the first corrupt byte or chunk.
    pub fn verify(&self) -> Result<(), StorageError> {
        self.modules()?;
        let read = self.image().and_then(ImageReader::read_to_end_checked);
        read.map_err(|error| match error {
            StorageError::DamagedImage { path, offset, what } => {
                StorageError::DamagedSave { path, offset: offset.or(Some(self.data_at())), what }
            }
            other => other,
        })
    }

    fn clone_file(&self) -> Result<File, StorageError> {
        self.file.try_clone().map_err(StorageError::io("open", &self.path))
    }
}

fn read_exact(path: &Path, file: &File, into: &mut [u8], at: u64) -> Result<(), StorageError> {
    file.read_exact_at(into, at).map_err(StorageError::io("read", path))
}
