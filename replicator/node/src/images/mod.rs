//! Manages this node's *images*: snapshots of the whole state machine. An image allows the log before it to be purged,
//! and lets a new replica skip that log.
//!
//! Images are taken while the state machine runs ([`taking`]), fetched from peers whose logs don't reach back far
//! enough ([`fetching`]), sent to peers ([`serving`]), and exported for operators ([`saving`]). A node retains two
//! images, and the log after the older image. So a follower that was briefly down needs only the log, and a corrupt
//! image only lengthens the next replay. An operator can retain more images ([`history`]). After an erasure, only one
//! may remain ([`erasing`]).
//!
//! *Invariant:* an image is deleted, and the log before it purged, only after this binary has read back a replacement
//! (safety rule 22).

mod backup;
mod catalog;
mod distance;
mod erasing;
mod fetching;
mod history;
mod keeping_log;
#[cfg(test)]
mod node_tests;
mod outgoing;
mod reading;
mod saving;
mod serving;
mod taking;
#[cfg(test)]
mod test_network;
#[cfg(test)]
mod transfer_tests;

use std::{
    sync::{Arc, Mutex, PoisonError, RwLock, atomic::AtomicU64},
    time::{Duration, Instant},
};

use futures::{FutureExt, future::BoxFuture};
use replicator_environment::{Environment, catch_panic};
use replicator_machine::{Halt, ImageError, Machine};
use replicator_replication::{Image, Images, ImagesError, Member};
use replicator_storage::{
    DiskLog, ImageManifest, ImageReceiver, ImageStore, ImageStoreOptions, Log, Repair, StorageError,
};
use replicator_types::{LogIndex, ModuleHash, Position, is_planted};
use tokio::{
    runtime::Handle,
    sync::{oneshot, watch},
};

use self::{backup::ContinuousBackup, outgoing::TransferPace};
pub use self::{
    outgoing::OutgoingImage,
    reading::{LogReading, ReadLogError},
    taking::{ImageHistory, TakeImageError, TakenImage},
};
use crate::{
    addresses::Addresses,
    apply::{ApplyHandle, Work},
    config::ImageConfig,
    folder::{IMAGES, NodeFolder, StartError},
    module_cache::ModuleCache,
};

/// Default number of retained images.
const KEPT: usize = 2;
/// Delays between attempts to load an image while memory is short.
const MEMORY_PAUSES_SECS: &[u64] = &[1, 2, 4, 8, 15, 30];

/// Progress of the latest image transfer from a peer to this node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ImageTransfer {
    /// Name of the peer that sent the image.
    pub from: String,
    pub position: Position,
    /// Bytes received, and total bytes.
    pub bytes: (u64, u64),
    /// How long the transfer has taken so far, or in total.
    pub took: Duration,
    /// True once the state machine has loaded the image.
    pub is_loaded: bool,
}

/// Why the state machine can't load an image.
#[derive(Debug, thiserror::Error)]
enum ImageUnusable {
    /// The image's file is corrupt or missing.
    #[error("{0}")]
    Damaged(String),
    /// The checksums match, but this binary rejects the content, which is a bug. All replicas probably have such an
    /// image, so it must not be deleted as corrupt (safety rule 22).
    #[error(
        "this program can't read it, although its checksums are right: {0}. The program is at fault, and not the disk"
    )]
    Misread(String),
    /// Reading the file failed with an I/O error, which may be transient.
    #[error(transparent)]
    Unread(StorageError),
    /// The image isn't known to be corrupt, but can't be used, for example because of its format version.
    #[error("{0}")]
    Refused(String),
    /// The image is intact, but the host has too little memory for it.
    #[error("{0}")]
    TooLarge(String),
}

impl From<StorageError> for ImageUnusable {
    fn from(error: StorageError) -> Self {
        match error {
            StorageError::DamagedImage { .. } | StorageError::NoImage { .. } => Self::Damaged(error.to_string()),
            StorageError::Misread { what, .. } => Self::Misread(what),
            error if error.is_unread() => Self::Unread(error),
            _ => Self::Refused(error.to_string()),
        }
    }
}

impl From<ImageError> for ImageUnusable {
    fn from(error: ImageError) -> Self {
        match error {
            // The image reader wraps the store's errors in an `io::Error`.
            ImageError::Read { source, offset } => match source.downcast::<StorageError>() {
                Ok(error) => error.into(),
                Err(source) => Self::Refused(format!("at byte {offset}: {source}")),
            },
            ImageError::Malformed { .. } if is_planted("strict-image-reader") => Self::Damaged(error.to_string()),
            // The store has verified every byte that it returned, so these errors aren't disk corruption.
            ImageError::Truncated { .. }
            | ImageError::NotAnImage
            | ImageError::Malformed { .. }
            | ImageError::Damaged { .. } => Self::Misread(error.to_string()),
            ImageError::Refused(halt @ Halt::HostMemory(_)) => Self::TooLarge(halt.to_string()),
            ImageError::Version { .. } | ImageError::Refused(_) => Self::Refused(error.to_string()),
        }
    }
}

impl From<ImageUnusable> for ImagesError {
    fn from(error: ImageUnusable) -> Self {
        match error {
            ImageUnusable::Unread(error) => error.into(),
            error => Self::Unsuitable(error.to_string()),
        }
    }
}

/// A node's images (snapshots of the state machine), and the tasks that take, fetch and send them.
pub struct NodeImages {
    folder: NodeFolder,
    store: ImageStore,
    log: Arc<DiskLog>,
    module_cache: Arc<ModuleCache>,
    applier: ApplyHandle,
    addresses: Addresses,
    environment: Environment,
    config: ImageConfig,
    /// The runtime for transfers and file I/O, which must not block the replication thread.
    runtime: Handle,
    /// The newest image that the state machine has taken or loaded.
    newest: RwLock<Option<Image>>,
    /// The images found corrupt at startup, with the reasons. They aren't offered to peers, and are deleted only once
    /// the state machine has got its state elsewhere.
    damaged: Mutex<Vec<(Position, String)>>,
    /// The position up to which images replace the log, so that it may be purged.
    purgeable: watch::Sender<Option<Position>>,
    history: RwLock<ImageHistory>,
    /// The value of `bytes_since_image` at which the next image is due.
    due_at: AtomicU64,
    /// Read-locked while an image is being taken. Acquire the write lock to wait until no image is being taken.
    taking: tokio::sync::RwLock<()>,
    /// Locked while an image is being fetched. Holds the partially received image between attempts.
    fetching: Arc<tokio::sync::Mutex<Option<ImageReceiver>>>,
    /// When the last transfer that made progress ended, or initially when this process started.
    received_at: Mutex<Instant>,
    /// The minimum position of a useful image, because the primary's log begins after it. A transfer of an older image
    /// is aborted.
    wanted: watch::Sender<Position>,
    /// The time of the last new snapshot that an operator downloaded completely, in microseconds since the Unix epoch.
    last_backup_us: RwLock<Option<i64>>,
    /// Serializes the writes of `last_backup_us` to disk, because two backups may finish concurrently.
    last_backup_note: std::sync::Mutex<()>,
    backup: ContinuousBackup,
    /// The latest image transfer from a peer since this node started.
    catch_up: watch::Sender<Option<ImageTransfer>>,
    /// The minimum position and the error of the last failed attempt to fetch an image.
    lacking: watch::Sender<Option<(Position, String)>>,
    /// The module that is being fetched, because an image can't be loaded without it.
    awaited_module: watch::Sender<Option<ModuleHash>>,
}

impl NodeImages {
    /// Opens this node's image store. File I/O and RPCs will run on the current runtime.
    pub(crate) fn open(
        folder: NodeFolder,
        log: Arc<DiskLog>,
        module_cache: Arc<ModuleCache>,
        applier: ApplyHandle,
        addresses: Addresses,
        environment: Environment,
        config: ImageConfig,
    ) -> Result<Arc<Self>, StorageError> {
        Ok(Arc::new(Self {
            store: folder.dir.snapshots(IMAGES, ImageStoreOptions::default())?,
            last_backup_us: RwLock::new(folder.dir.last_backup_us()),
            last_backup_note: std::sync::Mutex::default(),
            backup: ContinuousBackup::open(&folder.dir),
            folder,
            log,
            module_cache,
            applier,
            addresses,
            environment,
            config,
            runtime: Handle::current(),
            newest: RwLock::default(),
            damaged: Mutex::default(),
            purgeable: watch::Sender::new(None),
            history: RwLock::default(),
            due_at: AtomicU64::new(config.log_bytes),
            taking: tokio::sync::RwLock::default(),
            fetching: Arc::default(),
            received_at: Mutex::new(Instant::now()),
            wanted: watch::Sender::default(),
            catch_up: watch::Sender::new(None),
            lacking: watch::Sender::new(None),
            awaited_module: watch::Sender::new(None),
        }))
    }

    /// Returns why the last fetch of an image failed, unless the applied index `applied` shows that it is no longer
    /// needed.
    pub(crate) fn why_image_missing(&self, applied: Option<LogIndex>) -> Option<String> {
        let needed = self.lacking.borrow().clone();
        needed.filter(|(at_least, _)| applied < Some(at_least.index)).map(|(_, why)| why)
    }

    /// Explains which module the loading of an image waits for, if any.
    pub(crate) fn why_module_missing(&self) -> Option<String> {
        let hash = (*self.awaited_module.borrow())?;
        let why = self.module_cache.why_missing(hash);
        let why = if why.is_empty() { why } else { format!(" ({why})") };
        Some(format!(
            "its image needs the module {hash}, which no peer has given it yet{why}. If no peer has it, put the \
             module's file back as modules/{hash}.wasm in the data directory"
        ))
    }

    /// Returns statistics on the images that this node has taken since it started.
    pub fn history(&self) -> ImageHistory {
        *self.history.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the latest image transfer from a peer since this node started.
    pub(crate) fn catch_up(&self) -> Option<ImageTransfer> {
        self.catch_up.borrow().clone()
    }

    /// Loads the newest intact image at startup, if there is one. If the log doesn't contain the image's position, the
    /// log is reset to continue after the image (safety rule 22). If the log was purged and no usable image is left,
    /// fetches an image from a peer, and tells `waiting` why that lasts.
    ///
    /// # Errors
    /// If the log can't be written, an intact image can't be loaded, or reading the needed image fails and no peer
    /// provides another.
    pub(crate) async fn load_initial_image(self: &Arc<Self>, waiting: impl Fn(&str)) -> Result<(), StartError> {
        let purged = self.log.ends().purged;
        let (mut from, unread) = self.newest_here(purged).await?;
        if let Some(needed) = purged.filter(|_| from.is_none()) {
            from = Some(self.load_from_peers(needed, unread, &waiting).await?);
            waiting("starting");
        }
        self.remove_damaged(from.as_ref().map(ImageManifest::position))?;
        let Some(manifest) = from else { return Ok(()) };
        let position = manifest.position();
        self.set_newest(&manifest);
        if self.log.holds(position)? {
            return Ok(());
        }
        tracing::info!(%position, "the log ends before the image; starting a new log after the image");
        self.log.purge_through(position)?;
        let (done, durable) = oneshot::channel();
        self.log.flush(Box::new(move |result| drop(done.send(result))))?;
        Ok(durable.await.unwrap_or(Ok(()))?)
    }

    /// Loads a peer's image at or after `needed`, and asks the peers to take one if they serve none. Retries until that
    /// succeeds, unless there is an `unread` error of a local image, which the next start may be able to read.
    async fn load_from_peers(
        self: &Arc<Self>,
        needed: Position,
        unread: Option<StorageError>,
        waiting: impl Fn(&str),
    ) -> Result<ImageManifest, StorageError> {
        tracing::warn!(%needed, "the log begins after this entry, and no image is intact: asking peers for one");
        waiting("no image is intact: getting one from a peer");
        let mut receiver = self.fetching.lock().await;
        let mut requested_at = None::<Instant>;
        loop {
            let mut fetched = self.fetch_first(needed, true, &mut receiver).await;
            let is_due = requested_at.is_none_or(|at| at.elapsed() >= fetching::TAKE_INTERVAL_MIN);
            if fetched.is_err() && is_due {
                let requested = self.request_image(needed).await;
                requested_at = Some(Instant::now());
                fetched = match requested {
                    Ok(()) => self.fetch_first(needed, true, &mut receiver).await,
                    Err(why) => Err(why),
                };
            }
            match fetched {
                Ok((peer, manifest)) => {
                    let what = format!("no image was whole; {peer} gave that of {}", manifest.position());
                    self.folder.note_repairs(&[Repair::new(&self.folder.dir.path().join(IMAGES), None, what)]);
                    return Ok(manifest);
                }
                Err(why) if is_due => {
                    let advice = match self.addresses.others().is_empty() {
                        true => {
                            ". If there is no other node, keep this data directory, and restore a backup into another"
                        }
                        false => "",
                    };
                    let why = format!("{why}{advice}");
                    tracing::warn!(%why, "no peer has sent an image yet");
                    waiting(&format!("no image is intact, and no peer has sent one yet: {why}"));
                }
                Err(_) => {}
            }
            if let Some(error) = unread {
                return Err(error);
            }
            tokio::time::sleep(fetching::RETRY).await;
        }
    }

    /// Loads the newest usable local image at or after `purged`, and returns its manifest. If there is none, returns
    /// instead the I/O error of an unreadable image, if any.
    async fn newest_here(
        self: &Arc<Self>,
        purged: Option<Position>,
    ) -> Result<(Option<ImageManifest>, Option<StorageError>), StartError> {
        let mut unread = None;
        for entry in self.store.list()?.into_iter().rev() {
            let position = entry.position;
            if Some(position) < purged {
                break;
            }
            let entered = match entry.manifest {
                Ok(manifest) => self.load_into_machine(position).await.map(|()| manifest),
                Err(error) => Err(error.into()),
            };
            match entered {
                Ok(manifest) => return Ok((Some(manifest), None)),
                Err(ImageUnusable::Unread(error)) => {
                    tracing::error!(%position, %error, "can't read an image; leaving it unchanged");
                    unread = Some(error);
                }
                Err(ImageUnusable::Damaged(error)) => {
                    tracing::error!(%position, error, "an image is damaged, and is removed once it is replaced");
                    self.damaged.lock().unwrap_or_else(PoisonError::into_inner).push((position, error));
                    if is_planted("strict-image-reader") {
                        self.remove_damaged(None)?;
                    }
                }
                Err(error) => {
                    let remedy = match error {
                        ImageUnusable::Misread(_) => "keep the data directory, report this, and use a newer program",
                        _ => "use the program that wrote it",
                    };
                    return Err(StartError::Refused(format!(
                        "can't go on from the image of {position} in this node's data directory: {error}. It is left as it is; {remedy}"
                    )));
                }
            }
        }
        Ok((None, unread))
    }

    /// Loads the image at `position`, and installs it in the apply loop. If the host has too little memory, halts the
    /// state machine and returns `Ok`, so that replication continues (safety rule 18).
    async fn load_into_machine(self: &Arc<Self>, position: Position) -> Result<(), ImageUnusable> {
        let began = Instant::now();
        let machine = match self.load_machine(position, false).await {
            Err(ImageUnusable::TooLarge(why)) => {
                self.applier.send_work(Work::Halt(why)).await;
                return Ok(());
            }
            machine => machine?,
        };
        if self.applier.ask(|done| Work::AdoptMachine(Box::new(machine), done)).await.is_none() {
            return Err(ImageUnusable::Refused("the state machine stands still".into()));
        }
        tracing::info!(%position, took_ms = began.elapsed().as_millis(), "the state machine continues from an image");
        Ok(())
    }

    /// Creates a state machine from the image at `position`, fetching its module if necessary.
    ///
    /// If memory is short, drops the current state machine (with `only_wrong`, only if it is divergent). After such a
    /// drop, retries for a minute, because the remaining shortage may be a transient peak.
    async fn load_machine(self: &Arc<Self>, position: Position, only_wrong: bool) -> Result<Machine, ImageUnusable> {
        let mut pauses = [].iter();
        loop {
            let images = self.clone();
            // Use a normal-priority thread, because the node can't serve clients until the image is loaded.
            let read = move || {
                let mut reader = images.store.open_image(position)?;
                match Machine::from_image(&mut reader, images.module_cache.clone()) {
                    Ok(machine) => Ok(Ok(machine)),
                    Err(ImageError::Refused(Halt::ModuleMissing(hash))) => Ok(Err(hash)),
                    Err(error) => Err(ImageUnusable::from(error)),
                }
            };
            // Catch panics: a crash would recur at every restart, which loads the same image.
            let read = self.runtime.spawn_blocking(|| {
                catch_panic(read).unwrap_or_else(|panicked| Err(ImageUnusable::Refused(panicked.to_string())))
            });
            match read.await.map_err(|ended| ImageUnusable::Refused(ended.to_string()))? {
                Ok(Ok(machine)) => return Ok(machine),
                Ok(Err(hash)) => {
                    self.awaited_module.send_replace(Some(hash));
                    self.module_cache.fetch_until_found(hash).await;
                    self.awaited_module.send_replace(None);
                }
                Err(ImageUnusable::TooLarge(why)) => {
                    if self.drop_machine(only_wrong).await {
                        tracing::warn!(%position, why, "freed the old state machine to load an image");
                        pauses = MEMORY_PAUSES_SECS.iter();
                    } else {
                        let pause = pauses.next().ok_or(ImageUnusable::TooLarge(why))?;
                        tokio::time::sleep(Duration::from_secs(*pause)).await;
                    }
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Drops the current state machine, and waits until its memory is released. Returns false if there was nothing to
    /// free.
    async fn drop_machine(&self, only_wrong: bool) -> bool {
        // `None` means that the state machine has halted.
        let freed = self.applier.ask(|done| Work::DropMachine { only_wrong, done }).await.unwrap_or(false);
        drop(self.taking.write().await); // An image that is being written shares some of the memory.
        freed
    }

    /// Creates the replacement for a divergent state machine, and describes its source. In order of preference, that is
    /// a peer's image, a remaining local image, or the empty state if the log was never purged. Failing those, a peer
    /// takes an image. `purged` is the last purged position.
    pub(crate) async fn create_replacement_machine(
        self: &Arc<Self>,
        purged: Option<Position>,
    ) -> Result<(Machine, String), ImagesError> {
        let mut receiver = self.fetching.lock().await;
        let mut fetched = self.fetch_first(purged.unwrap_or_default(), false, &mut receiver).await;
        let own = self.list_readable_images()?.pop().filter(|own| Some(own.position()) >= purged);
        if let (Err(_), None, Some(needed)) = (&fetched, &own, purged) {
            self.request_image(needed).await?;
            fetched = self.fetch_first(needed, false, &mut receiver).await;
        }
        let (whose, position) = match (fetched, own) {
            (Ok((peer, manifest)), _) => (format!("{peer}'s image"), manifest.position()),
            (Err(_), Some(own)) => ("its own image".to_owned(), own.position()),
            (Err(_), None) if purged.is_none() => {
                return Ok((Machine::new(self.module_cache.clone()), "the whole log".into()));
            }
            (Err(error), None) => return Err(error),
        };
        let source = format!("{whose} of {position}");
        match self.load_machine(position, true).await {
            Ok(machine) => Ok((machine, source)),
            Err(error) => Err(ImagesError::Unsuitable(format!("{source}: {error}"))),
        }
    }
}

impl Images for NodeImages {
    fn newest(&self) -> Option<Image> {
        self.newest.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns an image at or after `at_least`, fetching it if necessary. The transfer runs in its own task and
    /// survives cancellation, because the primary retries its request during a long transfer.
    fn get(
        self: Arc<Self>,
        at_least: Position,
        members: Vec<Member>,
    ) -> BoxFuture<'static, Result<Image, ImagesError>> {
        self.addresses.learn_members(&members);
        self.wanted.send_replace(at_least);
        async move {
            let mut receiver = self.fetching.clone().lock_owned().await;
            let runtime = self.runtime.clone();
            let got = runtime.spawn(async move {
                loop {
                    let (received, wanted) = (self.store.received_bytes(), *self.wanted.borrow());
                    match self.fetch(wanted, &mut receiver).await {
                        // The transfer made progress before it failed, so resume it.
                        Err(_) if self.store.received_bytes() > received => tokio::time::sleep(fetching::RETRY).await,
                        got => return got,
                    }
                }
            });
            let image = got.await??;
            if image.position < at_least {
                return Err(ImagesError::Unsuitable(format!(
                    "this image is of {}, for another primary that has more of the log",
                    image.position
                )));
            }
            Ok(image)
        }
        .boxed()
    }

    fn enter(self: Arc<Self>, at: Position) -> BoxFuture<'static, Result<(), ImagesError>> {
        async move {
            if let Err(error) = self.load_into_machine(at).await {
                if self.applier.state.borrow().halted.is_some() {
                    std::future::pending::<()>().await; // Replication continues without the machine (safety rule 18).
                }
                return Err(error.into());
            }
            if let Err(error) = self.record_loaded(at) {
                tracing::warn!(%error, "can't remove older images");
            }
            self.catch_up.send_modify(|catch_up| {
                if let Some(catch_up) = catch_up.as_mut().filter(|catch_up| catch_up.position == at) {
                    catch_up.is_loaded = true;
                }
            });
            Ok(())
        }
        .boxed()
    }
}
