//! Checks the free space of a disk.

use std::{
    io::{self, ErrorKind},
    path::Path,
};

use nix::sys::statvfs::statvfs;
use rustix::process::{Resource, getrlimit};

use crate::StorageError;

const BLOCK_BYTES: u64 = 4 << 10;

/// Returns the free space that this process may use on the disk of `path`, which must exist.
pub(crate) fn free_bytes(path: &Path) -> Result<u64, StorageError> {
    // Unlike rustix, nix calls the C library, whose function the simulation replaces.
    let stat = statvfs(path).map_err(|error| StorageError::io("ask for the free space of", path)(error.into()))?;
    Ok(stat.blocks_available().saturating_mul(stat.fragment_size()))
}

/// Returns `wanted`, or the size limit for files of this process (`ulimit -f`) in whole blocks if that is less.
pub(crate) fn file_bytes(wanted: u64) -> u64 {
    let max = getrlimit(Resource::Fsize).current.unwrap_or(u64::MAX);
    wanted.min(max & !(BLOCK_BYTES - 1))
}

/// Describes what to do if there isn't enough space.
pub(crate) const fn remedy(needed: u64, free: u64) -> &'static str {
    if free < needed {
        "free some"
    } else {
        "a quota or a limit on the size of files (`ulimit -f`) is in the way: raise it"
    }
}

/// Returns an error if the file system of `dir` has less free space than `needed`. If it doesn't report its free space,
/// assumes that there is enough until a write fails.
pub(crate) fn require(dir: &Path, needed: u64) -> Result<(), StorageError> {
    let free = free_bytes(dir).unwrap_or(u64::MAX);
    if free < needed {
        return Err(StorageError::Full { path: dir.to_owned(), needed, free });
    }
    Ok(())
}

/// Whether the operating system reports that there is no space: a full disk, a quota, or a limit on file sizes.
pub(crate) fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded | ErrorKind::FileTooLarge)
}

/// Turns a failed file operation in `dir` into [`StorageError::Full`] if it failed for lack of space. The operation
/// needed `needed` bytes.
pub(crate) fn full_or(error: StorageError, dir: &Path, needed: u64) -> StorageError {
    match &error {
        StorageError::Io { source, .. } if is_full(source) => {
            StorageError::Full { path: dir.to_owned(), needed, free: free_bytes(dir).unwrap_or(0) }
        }
        _ => error,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_free_space_is_no_full_disk() {
        let scratch = tempfile::tempdir().expect("a folder");
        assert!(matches!(require(scratch.path(), u64::MAX), Err(StorageError::Full { .. })));
        let unknown = scratch.path().join("missing");
        assert!(free_bytes(&unknown).is_err() && require(&unknown, u64::MAX).is_ok());
    }
}
