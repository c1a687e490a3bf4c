//! Stores wasm modules in files that are named by the SHA-256 of their bytes: `modules/<sha256>.wasm`.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use bytes::Bytes;
use replicator_types::ModuleHash;
use ring::digest::{SHA256, digest};
use xxhash_rust::xxh3::xxh3_128;

use crate::{ModulesReport, NodeDir, StorageError, atomic_file, disk_room, node_dir::FileKind};

const FOLDER: &str = "modules";
const ENDING: &str = ".wasm";

/// The content-addressed store of wasm modules in a node's data directory. Clones share the store.
#[derive(Debug, Clone)]
pub struct ModuleStore {
    path: PathBuf,
    /// Keeps the directory locked.
    dir: NodeDir,
    /// The xxh3-128 of each module that this store has written. A swap reads a module several times, and verifying this
    /// checksum is much faster than SHA-256.
    checksums: Arc<Mutex<BTreeMap<ModuleHash, u128>>>,
}

impl NodeDir {
    /// Opens the module store of this directory.
    pub fn modules(&self) -> Result<ModuleStore, StorageError> {
        let path = self.path().join(FOLDER);
        let _changing = self.lock_files(FileKind::Modules);
        atomic_file::create_dir(&path)?;
        for name in atomic_file::names(&path)?.iter().filter(|name| name.ends_with(atomic_file::TEMPORARY)) {
            atomic_file::remove(&path.join(name))?; // left by an interrupted `put`
        }
        Ok(ModuleStore { path, dir: self.clone(), checksums: Arc::default() })
    }
}

impl ModuleStore {
    /// Durably stores a module, and returns its hash. An existing file is kept if it is intact, and replaced otherwise.
    ///
    /// # Errors
    /// If the file can't be written, and [`StorageError::Full`] if the disk has too little space.
    pub fn put(&self, bytes: &[u8]) -> Result<ModuleHash, StorageError> {
        let hash = hash_of(bytes);
        let path = path_in(&self.path, hash);
        let _changing = self.dir.lock_files(FileKind::Modules);
        // An earlier `put` may have crashed before the file was durable, so fsync even an existing, intact file.
        if atomic_file::read(&path).is_ok_and(|found| found.is_some_and(|found| found == bytes)) {
            let file =
                atomic_file::retry_shortage(|| fs::File::open(&path)).map_err(StorageError::io("open", &path))?;
            file.sync_all().map_err(StorageError::io("fsync", &path))?;
            atomic_file::sync_dir(&self.path)?;
        } else {
            let needed = bytes.len() as u64;
            disk_room::require(&self.path, needed)?;
            atomic_file::replace(&path, bytes).map_err(|error| disk_room::full_or(error, &self.path, needed))?;
        }
        let checksum = xxh3_128(bytes);
        self.checksums().insert(hash, checksum);
        Ok(hash)
    }

    /// The module's bytes, checked against its hash. `None` if the module isn't stored.
    ///
    /// # Errors
    /// [`StorageError::Damaged`] if the content is wrong. To repair it, [`Self::put`] the right bytes from a peer.
    pub fn get(&self, hash: ModuleHash) -> Result<Option<Bytes>, StorageError> {
        let checksum = self.checksums().get(&hash).copied();
        read(&self.path, hash, checksum)
    }

    fn checksums(&self) -> MutexGuard<'_, BTreeMap<ModuleHash, u128>> {
        self.checksums.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The size of a module's file, whose content isn't checked. `None` if the module isn't stored.
    pub fn bytes(&self, hash: ModuleHash) -> Result<Option<u64>, StorageError> {
        let path = path_in(&self.path, hash);
        let file = atomic_file::none_if_missing(fs::metadata(&path)).map_err(StorageError::io("look at", path))?;
        Ok(file.map(|file| file.len()))
    }

    /// The sorted hashes of all stored modules, whose content isn't checked. Files with other names are left out, with
    /// a warning.
    pub fn list(&self) -> Result<Vec<ModuleHash>, StorageError> {
        let known = |name: Result<_, StorageError>| name.inspect_err(|error| tracing::warn!(%error, "ignored")).ok();
        Ok(list(&self.path)?.into_iter().filter_map(known).collect())
    }

    /// Removes a module, durably. The caller must know that no log entry and no image needs it any more.
    pub fn remove(&self, hash: ModuleHash) -> Result<(), StorageError> {
        let path = path_in(&self.path, hash);
        let _changing = self.dir.lock_files(FileKind::Modules);
        self.checksums().remove(&hash);
        atomic_file::remove(&path)?;
        atomic_file::sync_dir(&self.path)
    }
}

/// Checks every module in the node's data directory `dir`, without changing anything.
pub(crate) fn check(dir: &Path) -> Result<ModulesReport, StorageError> {
    let dir = dir.join(FOLDER);
    let mut report = ModulesReport::default();
    for name in list(&dir)? {
        match name.and_then(|hash| read(&dir, hash, None).map(|_| hash)) {
            Ok(hash) => report.whole.push(hash),
            Err(error) => report.damages.push(error),
        }
    }
    Ok(report)
}

/// The bytes of a module in the node's data directory `dir`, checked against its hash. `None` if the module isn't
/// stored.
pub(crate) fn get_in(dir: &Path, hash: ModuleHash) -> Result<Option<Bytes>, StorageError> {
    read(&dir.join(FOLDER), hash, None)
}

/// Parses the file names in the module directory, in sorted order: a hash for each module, and an error for each
/// foreign name. Skips temporary files.
fn list(dir: &Path) -> Result<Vec<Result<ModuleHash, StorageError>>, StorageError> {
    let names = atomic_file::names(dir)?;
    let hashes = names.iter().filter(|name| !name.ends_with(atomic_file::TEMPORARY)).map(|name| {
        let hash = name.strip_suffix(ENDING).and_then(|hash| hash.parse().ok());
        let foreign = || StorageError::damaged(dir.join(name), None, "its name is not of a module");
        hash.filter(|hash| path_in(dir, *hash).ends_with(name)).ok_or_else(foreign)
    });
    Ok(hashes.collect())
}

/// Reads a module and verifies it against `hash`. If `checksum`, the xxh3-128 of the correct bytes, is given and
/// matches, skips the SHA-256.
fn read(dir: &Path, hash: ModuleHash, checksum: Option<u128>) -> Result<Option<Bytes>, StorageError> {
    let path = path_in(dir, hash);
    // Treat a file that the disk can't read as corrupt, because any peer with the module can replace it.
    let Some(bytes) = atomic_file::read(&path).map_err(StorageError::unread_is_damage)? else { return Ok(None) };
    let found = if checksum.is_some_and(|known| known == xxh3_128(&bytes)) { hash } else { hash_of(&bytes) };
    if found != hash {
        return Err(StorageError::damaged(path, None, format!("its SHA-256 is {found}")));
    }
    Ok(Some(bytes.into()))
}

fn path_in(dir: &Path, hash: ModuleHash) -> PathBuf {
    dir.join(format!("{hash}{ENDING}"))
}

pub(crate) fn hash_of(bytes: &[u8]) -> ModuleHash {
    // On CPUs without SHA instructions, ring is faster than sha2.
    ModuleHash(digest(&SHA256, bytes).as_ref().try_into().expect("SHA-256 has 32 bytes"))
}
