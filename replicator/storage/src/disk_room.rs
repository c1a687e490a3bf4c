//! Checks the free space of a disk.

use std::{
    io::{self, ErrorKind},
    path::Path,
};

use nix::sys::statvfs::statvfs;
use rustix::process::{Resource, getrlimit};

use crate::StorageError;

const BLOCK_BYTES: u64 = 4 << 10;

/// Returns the bytes available to unprivileged users on the file system of `path`, which must exist.
pub(crate) fn free_bytes(path: &Path) -> Result<u64, StorageError> {
    // Use nix because, unlike rustix, it calls libc's `statvfs`, which the simulation intercepts.
    let stat = statvfs(path).map_err(|error| StorageError::io("ask for the free space of", path)(error.into()))?;
    Ok(stat.blocks_available().saturating_mul(stat.fragment_size()))
}

/// Returns `wanted`, capped at the process's file size limit (`ulimit -f`) rounded down to whole blocks.
pub(crate) fn file_bytes(wanted: u64) -> u64 {
    let max = getrlimit(Resource::Fsize).current.unwrap_or(u64::MAX);
    wanted.min(max & !(BLOCK_BYTES - 1))
}

/// Returns the advice for a [`StorageError::Full`] message. If enough space is free, a quota or limit must be the
/// cause.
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

/// True for `ENOSPC`, `EDQUOT` and `EFBIG`: a full disk, an exhausted quota, or a file size limit.
pub(crate) fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded | ErrorKind::FileTooLarge)
}

/// Converts an out-of-space I/O error into [`StorageError::Full`] for `dir` and `needed` bytes. Returns other errors
/// unchanged.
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
