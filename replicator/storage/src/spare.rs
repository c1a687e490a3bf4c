//! The spare file: ballast that reserves disk space for writes that must succeed even on a full disk.
//!
//! A node's votes, promises and incarnation must be durable before peers learn of them. If other programs have filled
//! the disk, the node deletes the spare file, writes `meta` or `vote`, and recreates the spare file immediately. The
//! log leaves that much space free.

use std::{
    fs::{self, File},
    io::{self, Write},
    path::Path,
    thread,
};

use xxhash_rust::xxh3::xxh3_64;

use crate::{Meta, NodeDir, StorageError, atomic_file, disk_log::SPACE_RETRY, disk_room};

pub(crate) const SPARE_FILE: &str = "spare";
/// Size of the spare file, which reserves space for `meta`: several times the size of any `meta` file.
pub(crate) const SPARE_BYTES: u64 = 256 << 10;

/// Calls `write`, which must write only a small file in `dir`. If the disk is full, frees the spare file and retries
/// once. The retry must rewrite all data, because the first attempt may have failed in an fsync.
///
/// # Errors
/// [`StorageError::Full`] if there isn't enough space even without the spare file, or any other error of `write`.
pub(crate) fn with_reserved_space(
    dir: &Path,
    mut write: impl FnMut() -> Result<(), StorageError>,
) -> Result<(), StorageError> {
    let written = match write() {
        Err(error) if error.is_full() && release(dir).is_ok() => {
            tracing::warn!(dir = %dir.display(), "the disk is full: using the space reserved for votes and promises");
            let written = write();
            // Reserve the space again before another program takes it.
            if let Err(error) = create(dir) {
                tracing::warn!(%error, "can't reserve disk space for this node's votes and promises again");
            }
            written
        }
        written => written,
    };
    written.map_err(|error| disk_room::full_or(error, dir, SPARE_BYTES))
}

/// Frees the spare file's space. Truncates it first, because deleting frees nothing while another process, such as a
/// backup program, has it open.
fn release(dir: &Path) -> io::Result<()> {
    let path = dir.join(SPARE_FILE);
    let truncated = File::options().write(true).truncate(true).open(&path).map(drop);
    // On a full copy-on-write file system either operation may fail, and one success is enough.
    fs::remove_file(path).or(truncated)
}

/// Creates the spare file, or as much of it as fits. It needs no fsync, because it can be recreated after a power loss.
fn create(dir: &Path) -> Result<(), StorageError> {
    let path = dir.join(SPARE_FILE);
    // Use varying bytes, since some file systems allocate no space for zeros or repeated blocks.
    let fill: Vec<u8> = (0..SPARE_BYTES / 8).flat_map(|at| xxh3_64(&at.to_be_bytes()).to_be_bytes()).collect();
    match atomic_file::create(&path).and_then(|mut file| file.write_all(&fill)) {
        Err(error) if !disk_room::is_full(&error) => Err(StorageError::io("write", &path)(error)),
        _ => Ok(()),
    }
}

impl NodeDir {
    /// Creates the spare file if it is missing or too small and the disk has enough space. Cheap if it exists, so call
    /// it periodically.
    ///
    /// # Errors
    /// If it can't be written although the disk has space.
    pub fn reserve_disk_space(&self) -> Result<(), StorageError> {
        let _excluded = self.meta_files();
        let is_there = fs::metadata(self.path().join(SPARE_FILE)).is_ok_and(|file| file.len() == SPARE_BYTES);
        // Create the spare file only if many times its size is free.
        if is_there || disk_room::require(self.path(), 16 * SPARE_BYTES).is_err() {
            return Ok(());
        }
        create(self.path())
    }

    /// Like [`Self::update`], but if the disk is full and even the spare file's space isn't enough, blocks and retries
    /// until space is freed.
    ///
    /// # Errors
    /// As [`Self::update`], except for a full disk.
    pub fn update_when_possible(&self, change: impl Fn(&mut Meta)) -> Result<(), StorageError> {
        wait_for_space(|| self.update(&change))
    }
}

/// Retries `write`, which persists a vote or promise, every [`SPACE_RETRY`] while the disk is full.
pub(crate) fn wait_for_space(mut write: impl FnMut() -> Result<(), StorageError>) -> Result<(), StorageError> {
    let mut has_waited = false;
    loop {
        match write() {
            Err(error @ StorageError::Full { .. }) => {
                if !has_waited {
                    tracing::error!(%error, "the disk is full: a vote or promise waits for free space");
                }
                has_waited = true;
                thread::sleep(SPACE_RETRY);
            }
            written => return written,
        }
    }
}
