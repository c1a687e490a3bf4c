//! The lock that keeps a second process out of a node's data directory.

use std::{
    fs::{File, OpenOptions, TryLockError},
    io::Read,
    os::unix::fs::{FileExt, OpenOptionsExt},
    path::Path,
};

use crate::{StorageError, atomic_file::none_if_missing};

/// The name of the lock file. It contains the holder's process id, for error messages only.
pub(crate) const LOCK_FILE: &str = "lock";

/// An exclusive or shared `flock` on the data directory's lock file. The kernel releases it however the process exits.
#[derive(Debug)]
pub(crate) struct DirLock {
    file: File,
}

impl Drop for DirLock {
    /// Unlocks explicitly. A forked child holds a copy of the file descriptor until its `exec`, so closing this
    /// descriptor alone might not release the lock.
    fn drop(&mut self) {
        let _ = self.file.unlock();
    }
}

impl DirLock {
    /// Takes the exclusive lock on `dir`, which must exist, and records this process's id. Doesn't block.
    pub(crate) fn acquire(dir: &Path) -> Result<Self, StorageError> {
        let path = dir.join(LOCK_FILE);
        let mut file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false) // keep the holder's process id
            .mode(0o600)
            .open(&path)
            .map_err(StorageError::io("open", &path))?;
        file.try_lock().map_err(|error| lock_error(error, &mut file, dir))?;
        // Overwrite the old process id before truncating the file, so that its space stays reserved on a full disk.
        let id = format!("{}\n", std::process::id());
        let named = file.write_all_at(id.as_bytes(), 0).and_then(|()| file.set_len(id.len() as u64));
        named.map_err(StorageError::io("write", &path))?;
        Ok(Self { file })
    }

    /// Takes a shared lock on `dir`, which keeps nodes out but admits other readers. Writes nothing. Returns `None`,
    /// and locks nothing, if there is no lock file, as in some copies of a data directory.
    pub(crate) fn observe(dir: &Path) -> Result<Option<Self>, StorageError> {
        let path = dir.join(LOCK_FILE);
        let opened = none_if_missing(File::open(&path)).map_err(StorageError::io("open", &path))?;
        let Some(mut file) = opened else { return Ok(None) };
        file.try_lock_shared().map_err(|error| lock_error(error, &mut file, dir))?;
        Ok(Some(Self { file }))
    }
}

/// Converts a failed attempt to lock `dir` into an error, with the holder's process id if known.
fn lock_error(error: TryLockError, file: &mut File, dir: &Path) -> StorageError {
    match error {
        TryLockError::WouldBlock => StorageError::Locked { path: dir.to_owned(), pid: holder(file) },
        TryLockError::Error(source) => StorageError::Io { path: dir.join(LOCK_FILE), action: "lock", source },
    }
}

/// Reads the process id that the holder of the lock has written.
fn holder(file: &mut File) -> Option<u32> {
    let mut text = String::new();
    file.read_to_string(&mut text).ok()?;
    text.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lock_is_released_despite_an_inherited_descriptor() {
        let dir = tempfile::tempdir().unwrap();
        let lock = DirLock::acquire(dir.path()).unwrap();
        let _of_a_child = lock.file.try_clone().unwrap();
        assert!(matches!(DirLock::acquire(dir.path()), Err(StorageError::Locked { .. })));
        drop(lock);
        DirLock::acquire(dir.path()).unwrap();
    }
}
