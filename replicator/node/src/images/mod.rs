//! The images of this node. An image contains the machine's whole state, so that the log before it can be deleted, and
//! a new disk doesn't have to replay that log.
//!
//! Images are taken while the machine runs ([`taking`]), fetched from peers if their logs don't go back far enough
//! ([`fetching`]), sent to peers ([`serving`]), and saved to a file for operators ([`saving`]). Two images are kept,
//! with the log from the older one on. So a follower that was away for a while needs only the log, and a damaged image
//! only makes the next replay longer. An operator can have more of them kept ([`history`]). After an erasure, there
//! may be only one ([`erasing`]).
//!
//! *Invariant:* an image is deleted, and the log before it purged, only when this program has read a replacement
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
use replicator_types::{LogIndex, Position, is_planted};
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
    shelf::ModuleCache,
};

/// How many images a node keeps.
const KEPT: usize = 2;
/// The pauses between the attempts to load an image while memory is short.
const MEMORY_PAUSES_SECS: &[u64] = &[1, 2, 4, 8, 15, 30];

/// The transfer of the last image that this node needed to catch up.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ImageTransfer {
    /// Name of the peer that sent the image.
    pub from: String,
    pub position: Position,
    /// Bytes received, and total bytes.
    pub bytes: (u64, u64),
    /// How long the transfer has taken so far, or in total.
    pub took: Duration,
    /// Whether the machine has loaded the image.
    pub is_loaded: bool,
}

/// Why the machine can't load an image.
#[derive(Debug, thiserror::Error)]
enum ImageUnusable {
    /// The image file is damaged.
    #[error("{0}")]
    Damaged(String),
    /// The checksums of the file are right, and this program refuses its content. All replicas probably have such an
    /// image.
    #[error(
        "this program can't read it, although its checksums are right: {0}. The program is at fault, and not the disk"
    )]
    Misread(String),
    /// The disk can't read the file, at least now.
    #[error(transparent)]
    Unread(StorageError),
    /// The image is undamaged, but this program or machine can't use it.
    #[error("{0}")]
    Refused(String),
    /// The image is undamaged, but the host has too little memory for it.
    #[error("{0}")]
    TooLarge(String),
}

impl From<StorageError> for ImageUnusable {
    fn from(error: StorageError) -> Self {
        match error {
            StorageError::DamagedSnapshot { .. } | StorageError::NoSnapshot { .. } => Self::Damaged(error.to_string()),
            StorageError::Misread { what, .. } => Self::Misread(what),
            error if error.is_unread() => Self::Unread(error),
            _ => Self::Refused(error.to_string()),
        }
    }
}

impl From<ImageError> for ImageUnusable {
    fn from(error: ImageError) -> Self {
        match error {
            // Errors of the image store arrive wrapped in those of the image's reader.
            ImageError::Read { source, offset } => match source.downcast::<StorageError>() {
                Ok(error) => error.into(),
                Err(source) => Self::Refused(format!("at byte {offset}: {source}")),
            },
            ImageError::Malformed { .. } if is_planted("strict-image-reader") => Self::Damaged(error.to_string()),
            // The store has verified each byte that it gave to the machine.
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

/// The images of a node, and the tasks that take, fetch and send them.
pub struct NodeImages {
    folder: NodeFolder,
    store: ImageStore,
    log: Arc<DiskLog>,
    shelf: Arc<ModuleCache>,
    applier: ApplyHandle,
    addresses: Addresses,
    environment: Environment,
    config: ImageConfig,
    /// The runtime for transfers and files, so that they don't block the replication thread.
    runtime: Handle,
    /// The newest image that the machine has taken or loaded.
    newest: RwLock<Option<Image>>,
    /// The images that were found damaged at the start, with the reasons. They aren't offered to peers, and are kept
    /// until the machine has its state from elsewhere.
    damaged: Mutex<Vec<(Position, String)>>,
    /// The log up to this position is replaced by images, and may be purged.
    purgeable: watch::Sender<Option<Position>>,
    history: RwLock<ImageHistory>,
    /// The next image is due when this many bytes of log have been applied since the last one.
    due_at: AtomicU64,
    /// Locked for reading while an image is being taken. A write lock waits until that is done.
    taking: tokio::sync::RwLock<()>,
    /// Locked while an image is being fetched from a peer. Holds the partly fetched image.
    fetching: Arc<tokio::sync::Mutex<Option<ImageReceiver>>>,
    /// When the last piece of an image was received, or else when this process started.
    received_at: Mutex<Instant>,
    /// The least position of an image that this node can use, because the group's log begins after it.
    wanted: watch::Sender<Position>,
    /// When this node last gave its state for a backup, in microseconds since 1970.
    last_backup_us: RwLock<Option<i64>>,
    /// Locked while `last_backup_us` is written to the disk, as two backups may end together.
    last_backup_note: std::sync::Mutex<()>,
    backup: ContinuousBackup,
    /// The last image transfer since this node's start that the node needed to catch up.
    catch_up: watch::Sender<Option<ImageTransfer>>,
    /// The least position of the image that this node needed last, and why it couldn't be fetched.
    lacking: watch::Sender<Option<(Position, String)>>,
}

impl NodeImages {
    /// Opens the folder with this node's images. All work with files and peers will run on the caller's runtime.
    pub(crate) fn open(
        folder: NodeFolder,
        log: Arc<DiskLog>,
        shelf: Arc<ModuleCache>,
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
            shelf,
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
        }))
    }

    /// Returns why a needed image can't be fetched. None if no image is needed after `applied`.
    pub(crate) fn why_image_missing(&self, applied: Option<LogIndex>) -> Option<String> {
        let needed = self.lacking.borrow().clone();
        needed.filter(|(at_least, _)| applied < Some(at_least.index)).map(|(_, why)| why)
    }

    /// Returns the images that this node has taken since it started.
    pub fn history(&self) -> ImageHistory {
        *self.history.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the last image transfer since this node's start that the node needed to catch up.
    pub(crate) fn catch_up(&self) -> Option<ImageTransfer> {
        self.catch_up.borrow().clone()
    }

    /// Loads the newest undamaged image into the machine, if there is one. If the log ends before the image, it is
    /// emptied and continues after the image (safety rule 22). If all images are damaged and the log can't replace
    /// them, fetches one from a peer.
    ///
    /// # Errors
    /// If the log can't be changed, an undamaged image can't be loaded, or the disk can't read the needed image and no
    /// peer provides one.
    pub(crate) async fn load_initial_image(self: &Arc<Self>) -> Result<(), StartError> {
        let purged = self.log.ends().purged;
        let (mut from, unread) = self.newest_here(purged).await?;
        while let Some(needed) = purged.filter(|_| from.is_none()) {
            tracing::warn!(%needed, "the log begins after this entry, and no image is intact: asking peers for one");
            let mut receiver = self.fetching.lock().await;
            match self.fetch_first(needed, true, &mut receiver).await {
                Ok((peer, manifest)) => {
                    let what = format!("no image was whole; {peer} gave that of {}", manifest.position());
                    self.folder.note_repairs(&[Repair::new(&self.folder.dir.path().join(IMAGES), None, what)]);
                    from = Some(manifest);
                }
                Err(why) => {
                    tracing::warn!(%why, "no peer has sent an image yet");
                    if let Some(error) = unread {
                        return Err(error.into()); // The next start may be able to read the image.
                    }
                    tokio::time::sleep(fetching::RETRY).await;
                }
            }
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

    /// Loads the newest usable image from which on the log is complete, and returns its manifest. Also returns the
    /// error of an image that the disk couldn't read.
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
                        ImageUnusable::Misread(_) => "keep the folder, report this, and use a newer program",
                        _ => "use the program that wrote it",
                    };
                    return Err(StartError::Refused(format!(
                        "can't go on from the image of {position} in this node's folder: {error}. It is left as it is; {remedy}"
                    )));
                }
            }
        }
        Ok((None, unread))
    }

    /// Loads the image of this position into the machine. If the host has too little memory for it, the machine halts,
    /// and the node goes on replicating without it.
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

    /// Creates a machine from the image of this position. If the host has too little memory for two machines, the
    /// current one is dropped first; with `only_wrong`, only if its state is known to be wrong. If memory is still
    /// short then, that may be a peak of the node's other memory, so the attempt is repeated for a minute.
    async fn load_machine(self: &Arc<Self>, position: Position, only_wrong: bool) -> Result<Machine, ImageUnusable> {
        let mut pauses = [].iter();
        loop {
            let images = self.clone();
            // Use a thread of normal priority: the node can't answer clients before this is done.
            let read = move || {
                let mut reader = images.store.open_image(position)?;
                match Machine::from_image(&mut reader, images.shelf.clone()) {
                    Ok(machine) => Ok(Ok(machine)),
                    Err(ImageError::Refused(Halt::ModuleMissing(hash))) => Ok(Err(hash)),
                    Err(error) => Err(ImageUnusable::from(error)),
                }
            };
            // A panic doesn't end the process, because it would load the same image again after each restart.
            let read = self.runtime.spawn_blocking(|| {
                catch_panic(read).unwrap_or_else(|panicked| Err(ImageUnusable::Refused(panicked.to_string())))
            });
            match read.await.map_err(|ended| ImageUnusable::Refused(ended.to_string()))? {
                Ok(Ok(machine)) => return Ok(machine),
                Ok(Err(hash)) => self.shelf.fetch_until_found(hash).await,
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

    /// Drops the current machine to free its memory. Returns false if there was none to free.
    async fn drop_machine(&self, only_wrong: bool) -> bool {
        // None means that the machine has halted.
        let freed = self.applier.ask(|done| Work::DropMachine { only_wrong, done }).await.unwrap_or(false);
        drop(self.taking.write().await); // An image that is being written shares some of the memory.
        freed
    }

    /// Creates a machine to replace one whose state is wrong, and describes its source: a peer's image, a remaining
    /// good image of this node, or nothing if the log is complete. `purged` is the last position that has left the log.
    pub(crate) async fn create_replacement_machine(
        self: &Arc<Self>,
        purged: Option<Position>,
    ) -> Result<(Machine, String), ImagesError> {
        let mut receiver = self.fetching.lock().await;
        let fetched = self.fetch_first(purged.unwrap_or_default(), false, &mut receiver).await;
        let own = self.list_readable_images()?.pop().filter(|own| Some(own.position()) >= purged);
        let (whose, position) = match (fetched, own) {
            (Ok((peer, manifest)), _) => (format!("{peer}'s image"), manifest.position()),
            (Err(_), Some(own)) => ("its own image".to_owned(), own.position()),
            (Err(_), None) if purged.is_none() => {
                return Ok((Machine::new(self.shelf.clone()), "the whole log".into()));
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

    /// Fetches the image in a task of its own, which continues if the caller gives up, because the primary repeats its
    /// request during a long transfer.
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
                        // The transfer was interrupted after making progress, so it continues.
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
