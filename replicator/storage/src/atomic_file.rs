//! Atomic file replacement (write a temporary file, fsync it, rename it, fsync the directory), and other file system
//! helpers.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, ErrorKind},
    os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt},
    path::{Path, PathBuf},
    thread,
    time::Duration,
};

use rustix::io::Errno;

use crate::{StorageError, latency::delay_flush};

/// Extension of a temporary file that is still being written. Nothing in such a file was ever reported as durable.
pub(crate) const TEMPORARY: &str = "new";

/// Replaces the content of `path` by `bytes`, durably. A crash leaves either the old or the new content.
pub(crate) fn replace(path: &Path, bytes: &[u8]) -> Result<(), StorageError> {
    replace_all(&[path.to_owned()], bytes)
}

/// Durably replaces the content of each of `paths`, which must share one directory, by `bytes`. A crash leaves each
/// file with either its old or its new content.
pub(crate) fn replace_all(paths: &[PathBuf], bytes: &[u8]) -> Result<(), StorageError> {
    let write = |path: &PathBuf| {
        let temporary = temporary_name(path);
        let file = create(&temporary).map_err(StorageError::io("create", &temporary))?;
        retry_shortage(|| file.write_all_at(bytes, 0)).map_err(StorageError::io("write", &temporary))?;
        delay_flush();
        file.sync_all().map_err(StorageError::io("fsync", &temporary))
    };
    if let Err(error) = paths.iter().try_for_each(write) {
        // Free the space of the unfinished files, as the disk may be full. A file that can't be removed does no harm.
        for path in paths {
            let _ = fs::remove_file(temporary_name(path));
        }
        return Err(error);
    }
    for path in paths {
        retry_shortage(|| fs::rename(temporary_name(path), path)).map_err(StorageError::io("rename the new", path))?;
    }
    paths.first().map_or(Ok(()), |path| sync_dir(path.parent().expect("a file in a node's folder has a parent")))
}

/// Creates a file with mode 0600, or truncates the existing file.
pub(crate) fn create(path: &Path) -> io::Result<File> {
    retry_shortage(|| OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(path))
}

/// Delay between the attempts of [`retry_shortage`].
const RETRY: Duration = Duration::from_millis(50);

/// Retries a file operation, without limit, while it fails for lack of file descriptors or memory. That isn't a disk
/// failure, so it must not stop the node. Never use this for an fsync: a retry may succeed although data was lost.
pub(crate) fn retry_shortage<T>(mut attempt: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    let mut has_warned = false;
    loop {
        match attempt() {
            Err(error) if is_shortage(&error) => {
                if !has_warned {
                    tracing::warn!(%error, "a file operation lacks a system resource; trying again until it succeeds");
                }
                has_warned = true;
                thread::sleep(RETRY);
            }
            done => return done,
        }
    }
}

fn is_shortage(error: &io::Error) -> bool {
    let code = error.raw_os_error().map(Errno::from_raw_os_error);
    matches!(code, Some(Errno::MFILE | Errno::NFILE | Errno::NOMEM | Errno::AGAIN | Errno::NOBUFS))
}

/// Maps a `NotFound` error to `None`.
pub(crate) fn none_if_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Removes a file, and returns whether it existed. The removal is durable only after an fsync of the directory.
pub(crate) fn remove(path: &Path) -> Result<bool, StorageError> {
    let removed = none_if_missing(fs::remove_file(path)).map_err(StorageError::io("remove", path))?;
    Ok(removed.is_some())
}

/// Returns the temporary name under which a file is written before it replaces `path`.
pub(crate) fn temporary_name(path: &Path) -> PathBuf {
    path.with_added_extension(TEMPORARY)
}

/// Reads a whole file. `None` if it doesn't exist.
pub(crate) fn read(path: &Path) -> Result<Option<Vec<u8>>, StorageError> {
    none_if_missing(retry_shortage(|| fs::read(path))).map_err(StorageError::io("read", path))
}

/// Fsyncs the directory `dir`, which makes file creations, renames and deletions in it durable.
pub(crate) fn sync_dir(dir: &Path) -> Result<(), StorageError> {
    delay_flush();
    retry_shortage(|| File::open(dir)).and_then(|dir| dir.sync_all()).map_err(StorageError::io("fsync", dir))
}

/// Durably creates `dir` and its missing parents, with mode 0700. Existing directories stay unchanged.
pub(crate) fn create_dir(dir: &Path) -> Result<(), StorageError> {
    if dir.is_dir() {
        return Ok(());
    }
    if let Some(parent) = dir.parent().filter(|parent| !parent.as_os_str().is_empty()) {
        create_dir(parent)?;
    }
    match fs::DirBuilder::new().mode(0o700).create(dir) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists || !dir.is_dir() => {
            return Err(StorageError::io("create", dir)(error));
        }
        _ => {}
    }
    sync_dir(parent_of(dir))
}

/// The parent directory. For a plain file name that is `.`, the current directory.
pub(crate) fn parent_of(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    }
}

/// The sorted names in `dir`. Empty if the directory doesn't exist.
pub(crate) fn names(dir: &Path) -> Result<Vec<String>, StorageError> {
    let entries = none_if_missing(retry_shortage(|| fs::read_dir(dir))).map_err(StorageError::io("list", dir))?;
    let mut names = Vec::new();
    for entry in entries.into_iter().flatten() {
        let entry = entry.map_err(StorageError::io("list", dir))?;
        names.push(entry.file_name().to_string_lossy().into_owned());
    }
    names.sort();
    Ok(names)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resource_shortages_are_retried_and_other_errors_returned() {
        for (first, tries_expected) in [(Errno::MFILE, 3), (Errno::NOMEM, 3), (Errno::IO, 1), (Errno::NOSPC, 1)] {
            let mut tries = 0;
            let done = retry_shortage(|| {
                tries += 1;
                if tries < 3 { Err(io::Error::from(first)) } else { Ok(()) }
            });
            assert_eq!((done.is_ok(), tries), (tries_expected == 3, tries_expected), "{first}");
        }
    }
}
