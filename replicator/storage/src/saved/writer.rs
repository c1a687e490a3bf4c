//! Writes a saved snapshot to a temporary file, verifies it, and renames it to its final path.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use rustix::fs::{CWD, RenameFlags, renameat_with};

use super::{SavedSnapshot, SavedSnapshotHead};
use crate::{ImagePiece, StorageError, atomic_file, disk_room, images::GrowingFile};

/// Receives the bytes of a saved snapshot piece by piece. If it is dropped before [`Self::finish`], it leaves no file.
#[derive(Debug)]
pub struct SavedSnapshotWriter {
    path: PathBuf,
    temporary: PathBuf,
    file: GrowingFile,
    replace: bool,
}

impl SavedSnapshotWriter {
    /// Starts writing the file at `path`, whose directory must exist. With `replace`, [`Self::finish`] replaces an
    /// existing file.
    ///
    /// # Errors
    /// [`StorageError::Exists`] if a file exists that may not be replaced, or another error if nothing can be written
    /// there.
    pub fn begin(path: impl Into<PathBuf>, replace: bool) -> Result<Self, StorageError> {
        let path = path.into();
        if !replace && exists(&path) {
            return Err(StorageError::Exists(path));
        }
        let mut name = path.as_os_str().to_owned();
        // Include the process id, so that two processes that save to the same path don't share a temporary file.
        name.push(format!(".{}.{}", std::process::id(), atomic_file::TEMPORARY));
        let temporary = PathBuf::from(name);
        let file = GrowingFile::create(&temporary)?;
        Ok(Self { path, temporary, file, replace })
    }

    /// Returns how many bytes are written, which is the offset of the next piece.
    #[must_use]
    pub const fn written(&self) -> u64 {
        self.file.bytes()
    }

    /// Writes the next piece of the file. It is durable after [`Self::finish`].
    ///
    /// # Errors
    /// [`StorageError::PieceOutOfOrder`] if it has the wrong offset, [`StorageError::PieceDamaged`] if its checksum is
    /// wrong, or [`StorageError::Full`] or another error if it can't be written.
    pub fn take(&mut self, piece: &ImagePiece) -> Result<(), StorageError> {
        piece.check(self.written())?;
        self.file.append(&piece.bytes).map_err(|error| self.full_or(error))
    }

    /// Verifies the written file and moves it into place, durably.
    ///
    /// # Errors
    /// [`StorageError::DamagedSave`] if the bytes aren't a complete saved snapshot, [`StorageError::Exists`] if such a
    /// file was created meanwhile, or another error if it can't be fsynced or renamed. The temporary file is deleted.
    pub fn finish(mut self) -> Result<SavedSnapshotHead, StorageError> {
        self.file.finish().map_err(|error| self.full_or(error))?;
        let saved = SavedSnapshot::open(&self.temporary)?;
        saved.verify()?;
        match self.take_place() {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                return Err(StorageError::Exists(self.path.clone()));
            }
            renamed => renamed.map_err(StorageError::io("rename the new", &self.path))?,
        }
        atomic_file::sync_dir(atomic_file::parent_of(&self.path))?;
        Ok(saved.head().clone())
    }

    fn take_place(&self) -> io::Result<()> {
        if self.replace {
            return fs::rename(&self.temporary, &self.path);
        }
        match renameat_with(CWD, &self.temporary, CWD, &self.path, RenameFlags::NOREPLACE) {
            // Some file systems don't support `RENAME_NOREPLACE`. Fall back to a non-atomic check for an existing file.
            Err(rustix::io::Errno::INVAL | rustix::io::Errno::NOSYS) if !exists(&self.path) => {
                fs::rename(&self.temporary, &self.path)
            }
            renamed => Ok(renamed?),
        }
    }

    fn full_or(&self, error: StorageError) -> StorageError {
        disk_room::full_or(error, atomic_file::parent_of(&self.temporary), self.written())
    }
}

fn exists(path: &Path) -> bool {
    fs::symlink_metadata(path).is_ok()
}

impl Drop for SavedSnapshotWriter {
    fn drop(&mut self) {
        // After a successful `finish` the file has its final name, and this does nothing.
        let _ = fs::remove_file(&self.temporary);
    }
}
