//! A node's data directory. Opening it locks it, makes it private, and checks that it is either *blank* (without node
//! data) or has a valid `meta` file.

use std::{
    collections::BTreeSet,
    fmt, fs,
    io::ErrorKind,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock},
};

use replicator_types::{DiskId, Incarnation};

use crate::{
    FirstFailure, Meta, Repair, StorageError, atomic_file,
    lock::{DirLock, LOCK_FILE},
    meta::{self, FoundMeta},
    spare,
    vote::VoteFile,
};

/// The prefix of the directories made by [`NodeDir::set_aside`]. A number follows.
const SET_ASIDE: &str = "set-aside-";
/// The directory for compiled modules in a container, whose only volume is the data directory. Any command may create
/// it, even before the node's first start.
const CACHE_DIR: &str = "cache";

/// An open and locked data directory. Clones share it. The lock is held until all clones, and all logs and stores
/// opened in it, are dropped.
#[derive(Clone)]
pub struct NodeDir {
    shared: Arc<Shared>,
}

struct Shared {
    path: PathBuf,
    created: bool,
    /// The content of the `meta` files, replaced only while `meta_files` is locked. It has its own lock, so that
    /// readers don't wait for an fsync.
    meta: RwLock<Arc<Meta>>,
    meta_files: Mutex<MetaFiles>,
    vote_file: Mutex<VoteFile>,
    /// One lock per [`FileKind`], so that two writers of a file never share its temporary file.
    file_locks: [Mutex<()>; 3],
    repaired: Vec<Repair>,
    /// Paths of the open logs and image stores, and of the images that are being written.
    claimed: Mutex<BTreeSet<PathBuf>>,
    _lock: DirLock,
}

pub(crate) struct MetaFiles {
    /// The generation of the `meta` files, which increases with each update.
    generation: u64,
    /// The first failed write of the `meta` files. After it, their content is unknown.
    failed: Option<FirstFailure>,
}

impl fmt::Debug for NodeDir {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeDir").field("path", &self.shared.path).finish_non_exhaustive()
    }
}

impl NodeDir {
    /// Opens and locks the data directory of the node called `node`. If the directory is missing or has no node data,
    /// durably initializes it with a new disk id.
    ///
    /// # Errors
    /// [`StorageError::Locked`] if another process uses it, [`StorageError::NotOurs`] if it belongs to another node,
    /// [`StorageError::Foreign`] if it holds unrelated files, [`StorageError::Damaged`] if both `meta` files are
    /// corrupt or lost, so that the replica's promises are unknown, and [`StorageError::Recovering`] if a recovery was
    /// interrupted.
    pub fn open(path: impl Into<PathBuf>, node: &str) -> Result<Self, StorageError> {
        let path = path.into();
        refuse_foreign(&path)?;
        let lock = lock_folder(&path)?;
        let found = match meta::read(&path)? {
            Some(found) => found,
            None => create_meta(&path, node)?,
        };
        let meta = &found.meta;
        if meta.node != node {
            let what = format!("it belongs to the node {:?}, and this one is {node:?}", meta.node);
            return Err(StorageError::NotOurs { path, what });
        }
        if meta.recovery.is_some() {
            return Err(StorageError::Recovering(path));
        }
        Self::of(path, found, lock)
    }

    /// Opens and locks an existing data directory for an operator's recovery. Unlike [`Self::open`], accepts any node
    /// name and an unfinished recovery.
    ///
    /// # Errors
    /// [`StorageError::NoNode`] if there is no `meta`; [`StorageError::Locked`] and [`StorageError::Damaged`] as for
    /// [`Self::open`].
    pub fn open_for_recovery(path: impl Into<PathBuf>) -> Result<Self, StorageError> {
        let path = path.into();
        if !meta::exists(&path) {
            return Err(StorageError::NoNode(path));
        }
        let lock = lock_folder(&path)?;
        match meta::read(&path)? {
            Some(found) => Self::of(path, found, lock),
            None => Err(StorageError::NoNode(path)),
        }
    }

    /// Durably creates and locks a data directory for a restore, with a new disk id. `plan` encodes the restore's plan
    /// for that id ([`Meta::recovery`]), which keeps nodes from starting until the restore ends. If the directory
    /// already has an unfinished plan, opens it unchanged.
    ///
    /// # Errors
    /// [`StorageError::NotEmpty`] if the directory has other content; [`StorageError::Locked`] and
    /// [`StorageError::Damaged`] as for [`Self::open`].
    pub fn open_for_restore(
        path: impl Into<PathBuf>,
        node: &str,
        plan: impl FnOnce(DiskId) -> Vec<u8>,
    ) -> Result<Self, StorageError> {
        let path = path.into();
        if let Some(what) = content(&path)?.filter(|_| !meta::exists(&path)) {
            return Err(StorageError::NotEmpty { path, what });
        }
        let lock = lock_folder(&path)?;
        if let Some(found) = meta::read(&path)? {
            if found.meta.recovery.is_none() {
                let what = format!("the node {:?}", found.meta.node);
                return Err(StorageError::NotEmpty { path, what });
            }
            return Self::of(path, found, lock);
        }
        let disk = DiskId(random(&path)?);
        let meta = Meta { recovery: Some(plan(disk)), ..Meta::new(node, disk) };
        Self::of(path, FoundMeta::blank(meta), lock)
    }

    /// Checks that the directory at `path` is missing or has no content that would prevent a new node. Changes nothing.
    ///
    /// # Errors
    /// [`StorageError::NotEmpty`] if it has other content.
    pub fn check_blank(path: &Path) -> Result<(), StorageError> {
        content(path)?.map_or(Ok(()), |what| Err(StorageError::NotEmpty { path: path.to_owned(), what }))
    }

    /// Creates the handle for a locked data directory. Rewrites both `meta` files if either is corrupt, missing or
    /// outdated.
    fn of(path: PathBuf, found: FoundMeta, lock: DirLock) -> Result<Self, StorageError> {
        let FoundMeta { meta, mut generation, damages, outdated } = found;
        let created = generation == 0;
        if outdated || !damages.is_empty() {
            generation += 1;
            meta::write(&path, generation, &meta)?;
        }
        let meta = RwLock::new(Arc::new(meta));
        let meta_files = Mutex::new(MetaFiles { generation, failed: None });
        let vote_file = Mutex::new(VoteFile::open(&path));
        let (file_locks, claimed) = (Default::default(), Mutex::default());
        let repaired = damages.into_iter().filter_map(|damage| match damage {
            StorageError::Damaged { path, offset, what } => {
                Some(Repair { path, offset, what: format!("{what}; written again from its copy") })
            }
            _ => None, // `meta::read` reports only `Damaged` here.
        });
        let repaired = repaired.collect();
        let dir = Self {
            shared: Arc::new(Shared {
                path,
                created,
                meta,
                meta_files,
                vote_file,
                file_locks,
                repaired,
                claimed,
                _lock: lock,
            }),
        };
        if !dir.shared.repaired.is_empty() {
            for repair in &dir.shared.repaired {
                tracing::warn!("repaired {repair}");
            }
            dir.note_repairs(&dir.shared.repaired)?;
        }
        Ok(dir)
    }

    /// Returns the repairs made on open, where a corrupt `meta` file was restored from its copy.
    #[must_use]
    pub fn repaired(&self) -> &[Repair] {
        &self.shared.repaired
    }

    /// True if opening the data directory initialized it, so that no peer knows its disk id yet.
    #[must_use]
    pub fn created(&self) -> bool {
        self.shared.created
    }

    #[must_use]
    pub fn path(&self) -> &Path {
        &self.shared.path
    }

    /// Returns the node's identity, votes and promises as they are on disk. Never waits for an update in progress.
    #[must_use]
    pub fn meta(&self) -> Arc<Meta> {
        self.shared.meta.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Applies `change` to the [`Meta`] and persists the result. Concurrent updates are serialized. Writes nothing if
    /// nothing changes.
    ///
    /// # Errors
    /// [`StorageError::Full`] if the disk is full: [`Self::meta`] is unchanged, though the files may already have the
    /// change, and a retry may succeed. After any other error the files' content is unknown, all later updates fail
    /// too, and the process must exit.
    ///
    /// # Panics
    /// If the change breaks an invariant of [`Meta`]: another node name, another disk id (except at the end of a
    /// recovery), or a lower incarnation, sealed epoch or seal attempt.
    pub fn update(&self, change: impl FnOnce(&mut Meta)) -> Result<(), StorageError> {
        let mut files = self.meta_files();
        if let Some(first) = &files.failed {
            return Err(StorageError::failed(first.clone()));
        }
        let meta = self.meta();
        let mut next = Meta::clone(&meta);
        change(&mut next);
        if next == *meta {
            return Ok(());
        }
        if let Err(broken) = meta.may_become(&next) {
            panic!("{broken}"); // This is a bug, and continuing could lose acknowledged writes.
        }
        if let Err(error) = meta::write(&self.shared.path, files.generation + 1, &next) {
            if !error.is_full() {
                files.failed = Some(FirstFailure::of(&error));
            } else if let Ok(Some(found)) = meta::read(&self.shared.path) {
                // The files may have been replaced before the error. Never reuse their generation for other content.
                files.generation = found.generation;
            }
            return Err(error);
        }
        files.generation += 1;
        *self.shared.meta.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(next);
        Ok(())
    }

    /// Locks the `vote` file.
    pub(crate) fn vote_file(&self) -> MutexGuard<'_, VoteFile> {
        self.shared.vote_file.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Durably increments the incarnation (safety rule 2). Call it once at each start, before any network I/O.
    ///
    /// # Errors
    /// As [`Self::update`].
    pub fn raise_incarnation(&self) -> Result<Incarnation, StorageError> {
        let mut raised = Incarnation(0);
        self.update(|meta| {
            let lone_start = meta.lone_start();
            meta.incarnation = Incarnation(meta.incarnation.0 + 1);
            meta.set_lone_start(lone_start);
            raised = meta.incarnation;
        })?;
        Ok(raised)
    }

    /// Durably moves all node data at `path` into a new subdirectory `set-aside-<n>`, so that the node can rejoin as a
    /// new replica. Deletes nothing. Returns the subdirectory, or `None` if there was nothing to move.
    ///
    /// If this is interrupted, call it again. Until then, a node may reject the directory as corrupt, because its log
    /// is missing.
    ///
    /// # Errors
    /// If the directory is in use or isn't a node's, or something can't be moved.
    pub fn set_aside(path: impl AsRef<Path>) -> Result<Option<PathBuf>, StorageError> {
        let path = path.as_ref();
        refuse_foreign(path)?;
        let _lock = lock_folder(path)?;
        let moving: Vec<_> = atomic_file::names(path)?.into_iter().filter(|name| is_content(name)).collect();
        if moving.is_empty() {
            return Ok(None);
        }
        let target = (1_u32..)
            .map(|n| path.join(format!("{SET_ASIDE}{n}")))
            .find(|target| !target.exists())
            .expect("a folder has fewer than 2^32 entries");
        atomic_file::create_dir(&target)?;
        // Move `meta` last: while anything else remains, it shows that the directory isn't blank.
        let (metas, others): (Vec<_>, Vec<_>) =
            moving.into_iter().partition(|name| meta::META_FILES.contains(&name.as_str()));
        for name in others.iter().chain(&metas) {
            fs::rename(path.join(name), target.join(name)).map_err(StorageError::io("move away", path.join(name)))?;
            atomic_file::sync_dir(path)?;
        }
        atomic_file::sync_dir(&target)?;
        Ok(Some(target))
    }

    /// Claims `path` inside the data directory, so that this process opens it only once. A second open would run crash
    /// recovery on files that are being written.
    pub(crate) fn claim(&self, path: &Path) -> Result<Claim, StorageError> {
        if !self.claimed().insert(path.to_owned()) {
            return Err(StorageError::Locked { path: path.to_owned(), pid: Some(std::process::id()) });
        }
        Ok(Claim { dir: self.clone(), path: path.to_owned() })
    }

    fn claimed(&self) -> MutexGuard<'_, BTreeSet<PathBuf>> {
        self.shared.claimed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Locks the files of one `kind` against concurrent changes. Each kind has its own lock, because changing images
    /// can be slow.
    pub(crate) fn lock_files(&self, kind: FileKind) -> MutexGuard<'_, ()> {
        self.shared.file_locks[kind as usize].lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Locks the `meta` files for an update. Ignores poisoning, because a panic during an update leaves the old state
    /// in place.
    pub(crate) fn meta_files(&self) -> MutexGuard<'_, MetaFiles> {
        self.shared.meta_files.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The kinds of files that are changed by one writer at a time.
#[derive(Debug, Clone, Copy)]
pub(crate) enum FileKind {
    Modules,
    Images,
    Repairs,
}

/// The exclusive right to open one path inside the data directory, released on drop. Also keeps the data directory
/// locked.
#[derive(Debug)]
pub(crate) struct Claim {
    dir: NodeDir,
    path: PathBuf,
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.dir.claimed().remove(&self.path);
    }
}

/// Creates the directory if necessary, makes it private, and locks it.
fn lock_folder(path: &Path) -> Result<DirLock, StorageError> {
    atomic_file::create_dir(path)?;
    match fs::set_permissions(path, fs::Permissions::from_mode(0o700)) {
        // The directory belongs to another user, and this process has access through its group, as with container
        // volumes. The files in the directory are private anyway.
        Err(error) if error.kind() == ErrorKind::PermissionDenied => {}
        made => made.map_err(StorageError::io("make private", path))?,
    }
    DirLock::acquire(path)
}

/// Rejects a directory that has content but neither a lock file nor `meta`. No node ever ran there, because starting a
/// node creates the lock file.
fn refuse_foreign(path: &Path) -> Result<(), StorageError> {
    match content(path)? {
        Some(what) if !meta::exists(path) && !path.join(LOCK_FILE).is_file() => {
            Err(StorageError::Foreign { path: path.to_owned(), what })
        }
        _ => Ok(()),
    }
}

/// Creates the identity of a new node, with a random disk id. Returns an error if the directory isn't blank.
fn create_meta(path: &Path, node: &str) -> Result<FoundMeta, StorageError> {
    if let Some(others) = content(path)? {
        let what = format!("the file is missing, though the data directory holds {others}");
        return Err(StorageError::damaged(path.join(meta::META_FILE), None, what));
    }
    Ok(FoundMeta::blank(Meta::new(node, DiskId(random(path)?))))
}

/// Maximum number of file names listed in an error message.
const NAMED_MAX: usize = 8;

/// Lists the names in `path` that keep it from being a blank data directory, for an error message. Returns `None` if
/// there are none.
fn content(path: &Path) -> Result<Option<String>, StorageError> {
    let leftovers = meta::META_FILES.map(|name| format!("{name}.{}", atomic_file::TEMPORARY));
    let names = atomic_file::names(path)?.into_iter();
    let content: Vec<_> = names.filter(|name| is_content(name) && !leftovers.contains(name)).collect();
    Ok(match content.len() {
        0 => None,
        n if n > NAMED_MAX => Some(format!("{}, and {} more", content[..NAMED_MAX].join(", "), n - NAMED_MAX)),
        _ => Some(content.join(", ")),
    })
}

/// False for the names that a blank data directory may contain, and true for all others.
fn is_content(name: &str) -> bool {
    ![LOCK_FILE, spare::SPARE_FILE, CACHE_DIR, "lost+found"].contains(&name) && !is_set_aside(name)
}

/// True if the name belongs to a directory made by [`NodeDir::set_aside`].
pub(crate) fn is_set_aside(name: &str) -> bool {
    name.starts_with(SET_ASIDE)
}

/// Returns a random number from the operating system. `path` is only for the error message.
pub(crate) fn random(path: &Path) -> Result<u64, StorageError> {
    getrandom::u64().map_err(|error| {
        let source = std::io::Error::other(error.to_string());
        StorageError::Io { path: path.to_owned(), action: "draw a random number for", source }
    })
}

/// Sets the umask to 077, so that all files that this process creates are private. Files in the data directory are
/// private regardless.
pub fn restrict_umask() {
    rustix::process::umask(rustix::fs::Mode::RWXG | rustix::fs::Mode::RWXO);
}
