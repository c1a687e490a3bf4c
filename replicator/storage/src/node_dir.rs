//! A node's data folder: locked, private, and accepted only if it is blank or complete.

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
    meta::{
        self, FoundMeta,
        vote::{self, StoredVote},
    },
    spare,
};

/// The prefix of the folders made by [`NodeDir::set_aside`]. A number follows.
const SET_ASIDE: &str = "set-aside-";
/// The folder for compiled modules in a container, whose only volume is the data folder. Any command may create it,
/// also before the node's first start.
const CACHE_DIR: &str = "cache";

/// An open and locked data folder. Clones share it. The lock is held until all clones, and every log opened in the
/// folder, are dropped.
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
    /// Locked while modules, images or the list of repairs change, so that two writers of the same file don't use the
    /// same temporary file.
    file_locks: [Mutex<()>; 3],
    mended: Vec<Repair>,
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

/// The file `vote`.
struct VoteFile {
    stored: Option<StoredVote>,
    /// The first failed write of the file. After it, its content is unknown.
    failed: Option<FirstFailure>,
}

impl Drop for Shared {
    /// Replaces the ceiling in the `meta` files by the last vote itself. Otherwise an older program, which doesn't know
    /// the file `vote`, would begin in a later term than the other nodes, and cause an election.
    fn drop(&mut self) {
        let files = self.meta_files.get_mut().unwrap_or_else(PoisonError::into_inner);
        let votes = self.vote_file.get_mut().unwrap_or_else(PoisonError::into_inner);
        let meta = self.meta.get_mut().unwrap_or_else(PoisonError::into_inner);
        let last = votes.last(meta);
        if files.failed.is_some() || votes.failed.is_some() || last == meta.vote {
            return;
        }
        let closed = Meta { vote: last, ..Meta::clone(meta) };
        if let Err(error) = meta::write(&self.path, files.generation + 1, &closed) {
            tracing::warn!(%error, "the last vote isn't in meta; an older program would begin in a later term");
        }
    }
}

impl VoteFile {
    /// Returns the last vote, given the content of the `meta` files.
    fn last(&self, meta: &Meta) -> Option<Vec<u8>> {
        let valid = self.stored.as_ref().filter(|stored| Some(&stored.ceiling) == meta.vote.as_ref());
        valid.map(|stored| stored.vote.clone()).or_else(|| meta.vote.clone())
    }
}

impl fmt::Debug for NodeDir {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeDir").field("path", &self.shared.path).finish_non_exhaustive()
    }
}

impl NodeDir {
    /// Opens and locks the folder of the node called `node`. Creates it with a new disk id if it is blank; this is
    /// durable on return.
    ///
    /// # Errors
    /// [`StorageError::Locked`] if another process uses it, [`StorageError::NotOurs`] if it belongs to another node,
    /// [`StorageError::Foreign`] if its content isn't a node's, [`StorageError::Damaged`] if `meta` is damaged, or
    /// missing although there are other files, so that the disk's promises are unknown, and
    /// [`StorageError::Recovering`] if a recovery was interrupted.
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

    /// Opens and locks an existing folder for an operator's recovery, whatever its node's name is, even if a recovery
    /// was interrupted.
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

    /// Creates and locks the folder of a node that will be restored, with a new disk id. `plan` turns this id into the
    /// plan of the recovery. Until the recovery ends, no node can start with the folder. If a recovery was already
    /// begun there, opens the folder unchanged. Durable on return.
    ///
    /// # Errors
    /// [`StorageError::NotEmpty`] if the folder has other content; [`StorageError::Locked`] and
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

    /// Checks that a folder is blank, or doesn't exist. Changes nothing.
    ///
    /// # Errors
    /// [`StorageError::NotEmpty`] if it has other content.
    pub fn check_blank(path: &Path) -> Result<(), StorageError> {
        content(path)?.map_or(Ok(()), |what| Err(StorageError::NotEmpty { path: path.to_owned(), what }))
    }

    /// Creates the handle of an open folder with the `meta` that was found in it. Repairs a damaged `meta` file, and
    /// creates a missing one.
    fn of(path: PathBuf, found: FoundMeta, lock: DirLock) -> Result<Self, StorageError> {
        let FoundMeta { meta, mut generation, damages, outdated } = found;
        let created = generation == 0;
        if outdated || !damages.is_empty() {
            generation += 1;
            meta::write(&path, generation, &meta)?;
        }
        let meta = RwLock::new(Arc::new(meta));
        let meta_files = Mutex::new(MetaFiles { generation, failed: None });
        let vote_file = Mutex::new(VoteFile { stored: vote::read(&path), failed: None });
        let (file_locks, claimed) = (Default::default(), Mutex::default());
        let mended = damages.into_iter().filter_map(|damage| match damage {
            StorageError::Damaged { path, offset, what } => {
                Some(Repair { path, offset, what: format!("{what}; written again from its copy") })
            }
            _ => None, // META_FILES has no others
        });
        let mended = mended.collect();
        let dir = Self {
            shared: Arc::new(Shared {
                path,
                created,
                meta,
                meta_files,
                vote_file,
                file_locks,
                mended,
                claimed,
                _lock: lock,
            }),
        };
        if !dir.shared.mended.is_empty() {
            for repair in &dir.shared.mended {
                tracing::warn!("mended {repair}");
            }
            dir.note_repairs(&dir.shared.mended)?;
        }
        Ok(dir)
    }

    /// The repairs made when the folder was opened: a damaged `meta` file was replaced by its copy.
    #[must_use]
    pub fn mended(&self) -> &[Repair] {
        &self.shared.mended
    }

    /// Whether [`Self::open`] created the folder, so that no other node knows this disk.
    #[must_use]
    pub fn created(&self) -> bool {
        self.shared.created
    }

    #[must_use]
    pub fn path(&self) -> &Path {
        &self.shared.path
    }

    /// Returns the node's identity, votes and promises as they are on the disk. Never waits for an update in progress.
    #[must_use]
    pub fn meta(&self) -> Arc<Meta> {
        self.shared.meta.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Changes the content of the `meta` files, durably. Concurrent updates are carried out in the order of the calls.
    /// Writes nothing if nothing changes.
    ///
    /// # Errors
    /// [`StorageError::Full`] if the disk is full: nothing has changed, and a later attempt may succeed. After any
    /// other error the content of the files is unknown, all later updates fail too, and the process must end.
    ///
    /// # Panics
    /// If the change would break a promise of the disk: another node or disk id (except at the end of a recovery), or a
    /// lower incarnation, sealed epoch or attempt.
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
                // The files may have been replaced before the disk was full. Use their generation for nothing else.
                files.generation = found.generation;
            }
            return Err(error);
        }
        files.generation += 1;
        *self.shared.meta.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(next);
        Ok(())
    }

    /// Returns the strategy's last vote, in its own encoding.
    #[must_use]
    pub fn vote(&self) -> Option<Vec<u8>> {
        self.vote_file().last(&self.meta())
    }

    /// Stores a vote, durably and with a single flush. `ceiling` is a later vote, which covers this one and is never
    /// given itself: it counts if the vote is lost by damage. It should be the same for many votes, since each new one
    /// costs further flushes.
    /// While the disk is full, waits for space.
    ///
    /// # Errors
    /// As [`Self::update`], except for a full disk.
    pub fn save_vote(&self, vote: Vec<u8>, ceiling: Vec<u8>) -> Result<(), StorageError> {
        let stored = StoredVote { ceiling, vote };
        spare::wait_for_space(|| self.try_save_vote(&stored))
    }

    fn try_save_vote(&self, stored: &StoredVote) -> Result<(), StorageError> {
        let mut file = self.vote_file();
        if let Some(first) = &file.failed {
            return Err(StorageError::failed(first.clone()));
        }
        // Write even the same vote again. One that was found when the folder was opened may be only in memory, if the
        // process before ended during its flush.
        if let Err(error) = vote::write(&self.shared.path, stored) {
            if !error.is_full() {
                file.failed = Some(FirstFailure::of(&error));
            }
            return Err(error);
        }
        file.stored = Some(stored.clone());
        if self.meta().vote.as_ref() == Some(&stored.ceiling) {
            return Ok(()); // Without waiting for another update of `meta`, which takes several flushes.
        }
        // Change `meta` last. In the other order, an old vote in the file could become valid again by a crash.
        self.update(|meta| meta.vote = Some(stored.ceiling.clone()))
    }

    fn vote_file(&self) -> MutexGuard<'_, VoteFile> {
        self.shared.vote_file.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Raises the incarnation by one, durably (safety rule 2). Call it once at each start, before any network I/O.
    ///
    /// # Errors
    /// As [`Self::update`].
    pub fn raise_incarnation(&self) -> Result<Incarnation, StorageError> {
        let mut raised = Incarnation(0);
        self.update(|meta| {
            meta.incarnation = Incarnation(meta.incarnation.0 + 1);
            raised = meta.incarnation;
        })?;
        Ok(raised)
    }

    /// Moves the whole content of the folder at `path` into `set-aside-<n>` inside it, so that its node can join again
    /// with a blank folder. Deletes nothing. Durable on return. Returns the new folder, or None if there was nothing to
    /// move.
    ///
    /// If this is interrupted, the folder is refused as damaged, because its log is missing. Call it again.
    ///
    /// # Errors
    /// If the folder is in use or isn't a node's, or something can't be moved.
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
        // Move `meta` last: while anything else remains, it shows that the folder isn't blank.
        let (metas, others): (Vec<_>, Vec<_>) =
            moving.into_iter().partition(|name| meta::META_FILES.contains(&name.as_str()));
        for name in others.iter().chain(&metas) {
            fs::rename(path.join(name), target.join(name)).map_err(StorageError::io("move away", path.join(name)))?;
            atomic_file::sync_dir(path)?;
        }
        atomic_file::sync_dir(&target)?;
        Ok(Some(target))
    }

    /// Reserves a file or folder inside the node's folder, so that this process opens it only once. A second opening
    /// would repair it while it is being written.
    pub(crate) fn claim(&self, path: &Path) -> Result<Claim, StorageError> {
        if !self.claimed().insert(path.to_owned()) {
            return Err(StorageError::Locked { path: path.to_owned(), pid: Some(std::process::id()) });
        }
        Ok(Claim { dir: self.clone(), path: path.to_owned() })
    }

    fn claimed(&self) -> MutexGuard<'_, BTreeSet<PathBuf>> {
        self.shared.claimed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Locks one kind of files against other changes. Other kinds can still change, since writing an image takes long.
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
    Snapshots,
    Repairs,
}

/// The exclusive right to open a file or folder inside the node's folder. Also keeps the node's folder locked.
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

/// Creates the folder if necessary, makes it private, and locks it.
fn lock_folder(path: &Path) -> Result<DirLock, StorageError> {
    atomic_file::create_dir(path)?;
    match fs::set_permissions(path, fs::Permissions::from_mode(0o700)) {
        // The folder belongs to another user, and this process has access through its group, as with container volumes.
        // The files in the folder are private anyway.
        Err(error) if error.kind() == ErrorKind::PermissionDenied => {}
        made => made.map_err(StorageError::io("make private", path))?,
    }
    DirLock::acquire(path)
}

/// Refuses a folder without a lock file or `meta`, because every folder in which a node was started has a lock file.
fn refuse_foreign(path: &Path) -> Result<(), StorageError> {
    match content(path)? {
        Some(what) if !meta::exists(path) && !path.join(LOCK_FILE).is_file() => {
            Err(StorageError::Foreign { path: path.to_owned(), what })
        }
        _ => Ok(()),
    }
}

/// Creates the identity of a new node, with a random disk id. Returns an error if the folder isn't blank.
fn create_meta(path: &Path, node: &str) -> Result<FoundMeta, StorageError> {
    if let Some(others) = content(path)? {
        let what = format!("the file is missing, though the folder holds {others}");
        return Err(StorageError::damaged(path.join(meta::META_FILE), None, what));
    }
    Ok(FoundMeta::blank(Meta::new(node, DiskId(random(path)?))))
}

/// How many files of a folder an error lists.
const NAMED_MAX: usize = 8;

/// Lists content that a blank folder can't have. None if there is none.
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

/// Whether a file's name belongs to a node's data, and not to what a blank folder may contain.
fn is_content(name: &str) -> bool {
    ![LOCK_FILE, spare::SPARE_FILE, CACHE_DIR, "lost+found"].contains(&name) && !is_set_aside(name)
}

/// Whether the name belongs to a folder made by [`NodeDir::set_aside`].
pub(crate) fn is_set_aside(name: &str) -> bool {
    name.starts_with(SET_ASIDE)
}

/// Returns a number from the operating system's random generator.
pub(crate) fn random(path: &Path) -> Result<u64, StorageError> {
    getrandom::u64().map_err(|error| {
        let source = std::io::Error::other(error.to_string());
        StorageError::Io { path: path.to_owned(), action: "draw a random number for", source }
    })
}

/// Makes all files that this process creates from now on private to their owner. Files in the data folder are private
/// anyway; this covers all others.
pub fn restrict_umask() {
    rustix::process::umask(rustix::fs::Mode::RWXG | rustix::fs::Mode::RWXO);
}
