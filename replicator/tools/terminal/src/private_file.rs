//! Files that hold secrets, such as session ids. Only their owner can read them, and they are replaced atomically.

use std::{
    fs::{self, File, OpenOptions, TryLockError},
    io::{self, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::Path,
};

/// Opens a private file, or creates an empty one.
pub fn open(path: &Path) -> io::Result<File> {
    OpenOptions::new().create(true).truncate(false).read(true).write(true).mode(0o600).open(path)
}

/// Tries to lock `file` until it is closed. Returns false if the lock is held elsewhere, or the call was interrupted.
pub fn try_lock(file: &File) -> io::Result<bool> {
    match file.try_lock() {
        Ok(()) => Ok(true),
        Err(TryLockError::WouldBlock) => Ok(false),
        Err(TryLockError::Error(error)) if error.kind() == io::ErrorKind::Interrupted => Ok(false),
        Err(TryLockError::Error(error)) => Err(error),
    }
}

/// Replaces the file at `path` atomically. `scratch` is a temporary path in the same directory, which no other process
/// may use concurrently. If `durable`, syncs the file and its directory. Returns the new file, which was locked before
/// the rename.
pub fn replace(path: &Path, scratch: &Path, content: &[u8], durable: bool) -> io::Result<File> {
    remove(scratch)?; // A killed process may have left this file behind.
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(scratch)?;
    file.try_lock()?;
    file.write_all(content)?;
    if durable {
        file.sync_all()?;
    }
    fs::rename(scratch, path)?;
    if durable {
        File::open(path.parent().unwrap_or(Path::new("/")))?.sync_all()?;
    }
    Ok(file)
}

/// Removes a file, if it exists.
pub fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn replaced_file_is_private_locked_and_alone_in_its_folder() {
        let folder = tempfile::tempdir().unwrap();
        let (path, scratch) = (folder.path().join("session"), folder.path().join(".session.new"));
        fs::write(&scratch, "left by a killed process").unwrap();
        for content in ["one", "two"] {
            let file = replace(&path, &scratch, content.as_bytes(), true).unwrap();
            assert_eq!(fs::read_to_string(&path).unwrap(), content);
            assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
            assert!(!try_lock(&open(&path).unwrap()).unwrap());
            drop(file);
            assert!(try_lock(&open(&path).unwrap()).unwrap());
        }
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
        remove(&path).unwrap();
        remove(&path).unwrap();
    }
}
