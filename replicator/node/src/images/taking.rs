//! Takes images (snapshots) of the state machine while it keeps running.

use std::{
    sync::{Arc, PoisonError, atomic::Ordering},
    time::{Duration, Instant},
};

use replicator_machine::{Halt, ImageChecker, ImageError, ImageUnavailable};
use replicator_replication::{Image, Images as _};
use replicator_storage::{ImageData, ImageInfo, ImageReader, StorageError};
use replicator_types::{Position, is_planted};

use super::{KEPT, NodeImages};
use crate::{
    apply::Work,
    error::NodeError,
    folder::{IMAGES, run_low_priority},
    replica::RunningReplica,
};

/// Minimum interval between periodic images, however small `log_bytes` is. A node that has fetched an image also needs
/// the log after it. If newer images always purged that log first, the node would never catch up.
pub(super) const IMAGE_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// Delay between attempts to take the image at an engine barrier.
const RETRY: Duration = Duration::from_millis(200);
/// How long an operator's command waits for another image to finish.
const BUSY_WAIT_MAX: Duration = Duration::from_secs(60);
/// Retry interval of an operator's or a peer's request while another image is being taken.
pub(super) const BUSY_RETRY: Duration = Duration::from_millis(100);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TakenImage {
    /// The last log entry that the image includes.
    pub position: Position,
    /// When the image was started, in microseconds since the Unix epoch, by this host's clock.
    pub created_us: i64,
    /// The size of the module's memory.
    pub state_bytes: u64,
    pub file_bytes: u64,
    /// How long it took to take the image and make it durable.
    pub took: Duration,
    /// The apply loop's longest pause for copying the module's memory since the image was started.
    pub paused: Duration,
    /// The CPU time of the pause that `paused` measures. It is less than `paused` if the thread had to wait for a core.
    pub paused_cpu: Duration,
}

/// Statistics on the images that this node has taken since it started.
#[derive(Debug, Clone, Copy, Default)]
pub struct ImageHistory {
    pub taken: u64,
    /// Number of images that couldn't be persisted, for example because the disk was full.
    pub failed: u64,
    /// True if the last attempt to persist an image failed. The log then keeps growing.
    pub is_failing: bool,
    pub last: Option<TakenImage>,
}

impl ImageHistory {
    fn add(&mut self, result: &Result<TakenImage, TakeImageError>) {
        match result {
            Ok(taken) => *self = Self { taken: self.taken + 1, is_failing: false, last: Some(*taken), ..*self },
            Err(TakeImageError::Storage(_)) => *self = Self { failed: self.failed + 1, is_failing: true, ..*self },
            Err(_) => {} // There was nothing to store.
        }
    }
}

/// Why no image was taken or saved.
#[derive(Debug, thiserror::Error)]
pub enum TakeImageError {
    /// This node isn't a running member.
    #[error(transparent)]
    Node(#[from] NodeError),
    /// The state machine can't provide an image now.
    #[error(transparent)]
    Unavailable(#[from] ImageUnavailable),
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error("this node has taken no image yet; leave out --newest, and it takes one")]
    NoImage,
    /// A peer needs an image of a later position.
    #[error("this node hasn't applied {0}")]
    Behind(Position),
    /// The state machine has halted, or the node is shutting down.
    #[error("the state machine stands still")]
    Halted,
    #[error("this node's state isn't what other replicas have; it takes no images of it")]
    Quarantined,
}

impl TakeImageError {
    /// Whether taking an image failed only because another one is being taken.
    pub(super) const fn is_busy(&self) -> bool {
        matches!(self, Self::Unavailable(ImageUnavailable::AnotherLives) | Self::Storage(StorageError::Busy { .. }))
    }
}

impl NodeImages {
    /// Takes an image whenever one is due, and purges the log that images replace. After a failure, such as a full
    /// disk, retries when another `log_bytes / 4` bytes are applied. Also spawns the tasks for purging, log
    /// reservations and erasures.
    pub(crate) async fn take_images_periodically(self: Arc<Self>, running: Arc<RunningReplica>) {
        self.runtime.spawn(self.clone().keep_purging(running.clone()));
        self.runtime.spawn(self.clone().keep_reserving(running.clone()));
        self.runtime.spawn(self.clone().follow_erasures(running.clone()));
        let mut slow_state = self.applier.slow_state.clone();
        self.due_at.store(self.first_due(self.config.log_bytes), Ordering::Relaxed);
        let mut not_before = tokio::time::Instant::now();
        // The index of the last costly swap that has triggered an attempt.
        let mut covered_swap = None;
        loop {
            let due =
                slow_state.wait_for(|now| self.is_due(now.bytes_since_image) || now.last_costly_swap > covered_swap);
            let Ok(swap) = due.await.map(|now| now.last_costly_swap) else { return };
            tokio::time::sleep_until(not_before).await;
            not_before = tokio::time::Instant::now() + IMAGE_INTERVAL_MIN;
            match self.take_image_and_purge(&running).await {
                Ok(_) => {}
                Err(TakeImageError::Halted) => return,
                Err(error) if error.is_busy() => continue,
                Err(error) => tracing::warn!(%error, "failed to take an image; the log isn't purged, and grows"),
            }
            covered_swap = swap;
        }
    }

    /// Returns true if an image is due when `bytes_since_image` is `bytes`. Also caps `due_at` at `bytes + log_bytes`,
    /// because the counter restarts at 0 when the state machine is replaced.
    pub(super) fn is_due(&self, bytes: u64) -> bool {
        let usual = bytes.saturating_add(self.config.log_bytes);
        self.due_at.fetch_min(usual, Ordering::Relaxed) <= bytes
    }

    /// Returns the number of applied log bytes at which the first image is due, staggered by the order of the node
    /// names. All nodes apply the same entries, so they would otherwise take their images simultaneously.
    fn first_due(&self, log_bytes: u64) -> u64 {
        let meta = self.folder.dir.meta();
        let before = self.addresses.configured().filter(|peer| *peer < &*meta.node).count() as u64;
        let share = log_bytes / (self.addresses.configured().count() as u64 + 1);
        log_bytes - before * share
    }

    /// Like [`Self::take_image_and_purge`], but first waits up to [`BUSY_WAIT_MAX`] for an image in progress. That
    /// image is no substitute, because it may lack the latest writes.
    pub(crate) async fn take_image_in_turn(
        self: &Arc<Self>,
        running: &Arc<RunningReplica>,
    ) -> Result<TakenImage, TakeImageError> {
        let deadline = Instant::now() + BUSY_WAIT_MAX;
        loop {
            match self.take_image_and_purge(running).await {
                Err(error) if error.is_busy() && Instant::now() < deadline => tokio::time::sleep(BUSY_RETRY).await,
                result => return result,
            }
        }
    }

    /// Takes an image now, and purges the log up to the oldest retained image. Completes even if the caller is
    /// cancelled.
    pub(crate) async fn take_image_and_purge(
        self: &Arc<Self>,
        running: &Arc<RunningReplica>,
    ) -> Result<TakenImage, TakeImageError> {
        let (images, running) = (self.clone(), running.clone());
        let taking = self.runtime.spawn(async move {
            let taken = images.take_image(&running).await;
            let log_bytes = images.config.log_bytes;
            let due_at = match taken {
                Ok(_) => log_bytes,
                Err(_) => images.applier.slow_state.borrow().bytes_since_image + log_bytes / 4,
            };
            images.due_at.store(due_at, Ordering::Relaxed);
            let taken = taken?;
            images.purge_log(&running).await;
            Ok(taken)
        });
        taking.await.unwrap_or(Err(TakeImageError::Halted)) // Fails only when the node ends.
    }

    /// Takes an image now, which is durable on return. Doesn't purge the log.
    async fn take_image(self: &Arc<Self>, running: &RunningReplica) -> Result<TakenImage, TakeImageError> {
        let taken = self.write_image(running).await;
        self.history.write().unwrap_or_else(PoisonError::into_inner).add(&taken);
        taken
    }

    async fn write_image(self: &Arc<Self>, running: &RunningReplica) -> Result<TakenImage, TakeImageError> {
        if self.applier.quarantine.is_silent() {
            return Err(TakeImageError::Quarantined);
        }
        let _taking = self.taking.read().await;
        let began = Instant::now();
        let image = self.applier.ask(Work::Image).await.ok_or(TakeImageError::Halted)??;
        let info = self.describe_image(&image, running);
        let (position, created_us) = (info.position, info.created_us);
        let reserved = running.strategy.group().reserved_log().after(Instant::now());
        let images = self.clone();
        // Use a low-priority thread, so that replication and clients take precedence.
        let written = run_low_priority(&*self.environment.threads, "image-write", move || {
            let (mut writer, checker) = (images.store.begin(info)?, image.checker());
            let summary = image.write_to(&mut writer).map_err(|error| images.write_error(error))?;
            let manifest = writer.finish_checked(|written| images.check_written(checker, written))?;
            images.set_newest(&manifest);
            if images.applier.quarantine.is_silent() {
                // The replica was quarantined while this image was written, so the cleanup of untrusted images may have
                // missed it.
                images.discard(position)?;
                return Ok(None);
            }
            images.retain(images.count_for_history()?.max(KEPT), &reserved)?;
            Ok::<_, StorageError>(Some((summary, manifest)))
        });
        let written = written.map_err(|error| self.write_error(error))?;
        let written = written.await.expect("writing an image doesn't panic");
        let written = written.map_err(|error| self.folder.stop_on_failed_fsync(error))?;
        let (summary, manifest) = written.ok_or(TakeImageError::Quarantined)?;
        let longest_copy = self.applier.state.borrow().longest_copy;
        let taken = TakenImage {
            position,
            created_us,
            state_bytes: summary.memory_bytes,
            file_bytes: manifest.data_bytes,
            took: began.elapsed(),
            paused: longest_copy.clock,
            paused_cpu: longest_copy.thread,
        };
        tracing::info!(
            %position,
            state_bytes = taken.state_bytes,
            file_bytes = taken.file_bytes,
            took_ms = taken.took.as_millis(),
            paused_us = taken.paused.as_micros(),
            paused_cpu_us = taken.paused_cpu.as_micros(),
            "took an image"
        );
        Ok(taken)
    }

    /// Takes an image that isn't stored. It replaces no older image, so none of the log is purged.
    pub(super) async fn take_temporary_image(
        self: &Arc<Self>,
        running: &Arc<RunningReplica>,
    ) -> Result<ImageData, TakeImageError> {
        let (images, running) = (self.clone(), running.clone());
        // A task holds `taking` until the image is written, even if the caller is cancelled.
        let writing = self.runtime.spawn(async move { images.write_temporary_image(&running).await });
        writing.await.unwrap_or(Err(TakeImageError::Halted)) // Fails only when the node ends.
    }

    async fn write_temporary_image(self: &Arc<Self>, running: &RunningReplica) -> Result<ImageData, TakeImageError> {
        let _taking = self.taking.read().await;
        let image = self.applier.ask(Work::TemporaryImage).await.ok_or(TakeImageError::Halted)??;
        let (info, images) = (self.describe_image(&image, running), self.clone());
        let written = run_low_priority(&*self.environment.threads, "image-write", move || {
            let mut writer = images.store.begin(info)?;
            image.write_to(&mut writer).map_err(|error| images.write_error(error))?;
            writer.finish_temporary()
        });
        let written = written.map_err(|error| self.write_error(error))?.await.expect("writing an image doesn't panic");
        let data = written.map_err(|error| self.folder.stop_on_failed_fsync(error))?;
        if self.applier.quarantine.is_silent() { Err(TakeImageError::Quarantined) } else { Ok(data) }
    }

    fn describe_image(&self, image: &replicator_machine::Image, running: &RunningReplica) -> ImageInfo {
        ImageInfo {
            position: image.position(),
            lineage: running.envelope.lineage,
            cluster: running.envelope.cluster,
            module: image.module(),
            engine: image.engine().to_owned(),
            digest: image.digest().0.into(),
            extra: running.strategy.group_state_at(image.position()),
            created_us: self.environment.clock.now_us(),
        }
    }

    /// Reads back a new image. An image that this binary can't read must not replace the log or an older image (safety
    /// rule 22).
    pub(super) fn check_written(&self, checker: ImageChecker, mut written: ImageReader) -> Result<(), StorageError> {
        match checker.check(&mut written) {
            Ok(()) => Ok(()),
            Err(_) if is_planted("strict-image-reader") => Ok(()),
            Err(ImageError::Read { source, .. }) => Err(self.write_error(source)),
            Err(ImageError::Refused(halt @ Halt::HostMemory(_))) => Err(self.write_error(std::io::Error::other(halt))),
            Err(error) => {
                let what = format!("the new image is dropped, because {error}");
                Err(StorageError::Misread { path: self.folder.dir.path().join(IMAGES), what })
            }
        }
    }

    /// Frees space on a full disk: verifies the newest image, deletes all older images, cancels all log reservations,
    /// and purges the log up to the newest image.
    pub(crate) async fn delete_older_images(self: &Arc<Self>, running: &RunningReplica) -> Result<(), StorageError> {
        let images = self.clone();
        let removed = self.runtime.spawn_blocking(move || {
            let Some(Image { position, .. }) =
                images.newest().filter(|_| images.store.list().is_ok_and(|all| all.len() > 1))
            else {
                return Ok(());
            };
            images.store.verify(position)?;
            tracing::warn!(kept = %position, "the disk is full: removing older images and the log before this one");
            images.retain(1, &[])
        });
        removed.await.expect("reading an image doesn't panic")?;
        running.strategy.group().reserved_log().clear();
        self.backup.reserved.clear();
        self.purge_log(running).await;
        Ok(())
    }

    /// Waits for an engine barrier, the entry that switches the cluster to another wasm engine. Then takes the image
    /// from which the new binary will continue, and halts the state machine once the image is durable.
    pub(crate) async fn watch_barrier(self: Arc<Self>, running: Arc<RunningReplica>) {
        let mut slow_state = self.applier.slow_state.clone();
        let awaited = slow_state.wait_for(|now| now.awaited_engine.is_some()).await;
        let Some(engine) = awaited.ok().and_then(|now| now.awaited_engine.clone()) else { return };
        let mut told = String::new();
        let taken = loop {
            match self.take_image(&running).await {
                Ok(taken) => break taken,
                Err(error) => {
                    if error.to_string() != told {
                        tracing::error!(%error, "can't take the image at the engine barrier yet");
                        told = error.to_string();
                    }
                    tokio::time::sleep(RETRY).await;
                }
            }
        };
        let why = format!(
            "the cluster was upgraded to the wasm engine {engine:?}, and everything up to the barrier at log index {} is in a durable image: stop this \
             program, and start the one with that engine on this data directory",
            taken.position.index
        );
        self.applier.send_work(Work::Halt(why)).await;
    }

    /// Converts an image write error to a [`StorageError`], unwrapping it if the [`std::io::Error`] contains one.
    fn write_error(&self, error: std::io::Error) -> StorageError {
        let path = self.folder.dir.path().to_owned();
        error.downcast().unwrap_or_else(|source| StorageError::Io { path, action: "write an image to", source })
    }
}
