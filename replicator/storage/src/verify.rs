//! Read-only verification of a stopped node's data directory. Reports every corruption, not just the first.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

use replicator_types::{LogIndex, ModuleHash};

use crate::{
    ImageListing, LogDump, LogReport, Meta, NodeDir, StorageError, atomic_file, disk_log, images,
    lock::{DirLock, LOCK_FILE},
    meta::{self, FoundMeta},
    module_store, repairs,
};

/// The result of verifying a node's data directory.
#[derive(Debug)]
pub struct NodeReport {
    pub path: PathBuf,
    /// The content of `meta`, or why it can't be read.
    pub meta: Result<Meta, StorageError>,
    /// The error for a corrupt, missing or stale `meta` file, whose content the other file still has.
    pub meta_damages: Vec<StorageError>,
    /// Earlier repairs, oldest first. Each line begins with its time in seconds since 1970.
    pub repairs: Vec<String>,
    /// The logs, sorted by name.
    pub logs: Vec<LogReport>,
    pub modules: ModulesReport,
    /// The directories with images, sorted by name.
    pub snapshots: Vec<ImagesReport>,
    /// Errors for directories that can't be read at all, and for logs that `meta` doesn't list.
    pub unreadable: Vec<StorageError>,
}

/// The result of verifying the module store.
#[derive(Debug, Default)]
pub struct ModulesReport {
    /// The hashes of the intact modules, sorted.
    pub whole: Vec<ModuleHash>,
    /// The errors of corrupt module files.
    pub damages: Vec<StorageError>,
}

/// The result of verifying a directory with images.
#[derive(Debug)]
pub struct ImagesReport {
    pub path: PathBuf,
    /// The images, oldest first. If the manifest or the data file is corrupt, the image's `manifest` is the error.
    pub snapshots: Vec<ImageListing>,
    /// Files that don't belong to an image. They do no harm.
    pub foreign: Vec<PathBuf>,
}

impl NodeReport {
    /// Iterates over the errors for all corruption that was found.
    pub fn damages(&self) -> impl Iterator<Item = &StorageError> {
        let logs = self.logs.iter().flat_map(|log| &log.damages);
        let entries = self.snapshots.iter().flat_map(|folder| &folder.snapshots);
        let snapshots = entries.filter_map(|entry| entry.manifest.as_ref().err());
        let others = self.modules.damages.iter().chain(&self.unreadable);
        self.meta.as_ref().err().into_iter().chain(&self.meta_damages).chain(logs).chain(others).chain(snapshots)
    }

    /// True if no file is corrupt. A torn tail of a log isn't corruption, because its entries were never acknowledged.
    #[must_use]
    pub fn is_whole(&self) -> bool {
        self.damages().next().is_none()
    }
}

impl NodeDir {
    /// Reads and verifies every byte of a stopped node's data directory. Changes nothing. No node can start there
    /// meanwhile.
    ///
    /// # Errors
    /// [`StorageError::Locked`] if a node is running there, or another error if the directory can't be read. Corruption
    /// is part of the report.
    pub fn verify(path: impl AsRef<Path>) -> Result<NodeReport, StorageError> {
        let path = path.as_ref();
        let _lock = DirLock::observe(path)?;
        let folders = folders(path)?;
        let (meta, meta_damages) = match read_meta(path) {
            Ok(found) => (Ok(found.meta), found.damages),
            Err(error @ StorageError::NoNode { .. }) => return Err(error),
            Err(error) => (Err(error), Vec::new()),
        };
        let repairs = repairs::read(path);
        let tag = |name: &str| meta.as_ref().ok().and_then(|meta| meta.logs.get(name).copied());
        let found = folders.iter().filter(|name| disk_log::is_log(&path.join(name)));
        let known = meta.iter().flat_map(|meta| meta.logs.keys());
        let logs: BTreeSet<_> = found.chain(known).cloned().collect();
        let mut unreadable = Vec::new();
        for name in logs.iter().filter(|name| meta.is_ok() && tag(name).is_none()) {
            let what = "the data directory holds a log that the meta file doesn't know";
            unreadable.push(StorageError::damaged(path.join(name), None, what));
        }
        let modules = module_store::check(path).unwrap_or_else(|error| {
            unreadable.push(error);
            ModulesReport::default()
        });
        let mut snapshots = Vec::new();
        for folder in folders.iter().filter(|name| images::is_folder_name(name)).map(|name| path.join(name)) {
            match images::check_folder(&folder) {
                Ok(report) => snapshots.push(report),
                Err(error) => unreadable.push(error),
            }
        }
        let logs = logs.iter().map(|name| disk_log::inspect(&path.join(name), tag(name))).collect();
        Ok(NodeReport { path: path.to_owned(), meta, meta_damages, repairs, logs, modules, snapshots, unreadable })
    }

    /// Reads a stopped node's identity, votes and promises from its `meta` files.
    ///
    /// # Errors
    /// [`StorageError::Locked`] if a node is running there, [`StorageError::NoNode`] if no node ever ran there, or
    /// [`StorageError::Damaged`] if both files are corrupt or lost.
    pub fn verify_meta(path: impl AsRef<Path>) -> Result<Meta, StorageError> {
        let path = path.as_ref();
        let _lock = DirLock::observe(path)?;
        Ok(read_meta(path)?.meta)
    }

    /// Iterates over the records of the log called `log` in a stopped node's data directory, including truncations and
    /// purges. Skips records whose index is below `from`.
    ///
    /// # Errors
    /// [`StorageError::Locked`] if a node is running there, [`StorageError::Damaged`] if `meta` is corrupt, or
    /// [`StorageError::NotOurs`] if `meta` lists no such log.
    pub fn dump(path: impl AsRef<Path>, log: &str, from: LogIndex) -> Result<LogDump, StorageError> {
        let path = path.as_ref();
        let lock = DirLock::observe(path)?;
        let meta = read_meta(path)?.meta;
        let Some(tag) = meta.logs.get(log) else {
            let known = meta.logs.keys().cloned().collect::<Vec<_>>().join(", ");
            let what = format!("it has no log {log:?}; it has: {known}");
            return Err(StorageError::NotOurs { path: path.to_owned(), what });
        };
        LogDump::open(&path.join(log), *tag, from, lock)
    }
}

fn read_meta(path: &Path) -> Result<FoundMeta, StorageError> {
    meta::read(path)?.ok_or_else(|| match path.join(LOCK_FILE).is_file() {
        true => StorageError::damaged(path.join(meta::META_FILE), None, "the file is missing"),
        false => StorageError::NoNode(path.to_owned()),
    })
}

/// Lists the directories inside the node's data directory, except those that were set aside.
fn folders(path: &Path) -> Result<Vec<String>, StorageError> {
    if !path.is_dir() {
        let source = std::io::ErrorKind::NotFound.into();
        return Err(StorageError::Io { path: path.to_owned(), action: "read the directory", source });
    }
    let names = atomic_file::names(path)?.into_iter();
    Ok(names.filter(|name| !crate::node_dir::is_set_aside(name) && path.join(name).is_dir()).collect())
}
