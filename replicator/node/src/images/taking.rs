//! Takes images of the machine while it keeps running.

use std::{
    sync::{Arc, PoisonError, atomic::Ordering},
    time::{Duration, Instant},
};

use replicator_machine::{Halt, ImageChecker, ImageError, ImageUnavailable};
use replicator_replication::{Image, Images as _};
use replicator_storage::{ImageInfo, ImageReader, StorageError};
use replicator_types::{Position, is_planted};

use super::{KEPT, NodeImages};
use crate::{
    apply::Work,
    error::NodeError,
    folder::{IMAGES, run_low_priority},
    replica::RunningReplica,
};

/// The shortest time between two images, however small `log_bytes` is. A node that has fetched an image also needs the
/// log after it. If newer images let this log be purged before the node asks for it, the node would need a newer image,
/// and so on for ever.
pub(super) const BETWEEN: Duration = Duration::from_secs(1);
/// The delay between attempts to take the image from which programs with a new wasm engine will continue.
const RETRY: Duration = Duration::from_millis(200);
/// How long an operator's command waits while another image is being taken.
const BUSY_WAIT_MAX: Duration = Duration::from_secs(60);
/// The delay between the attempts of an operator's command.
const BUSY_RETRY: Duration = Duration::from_millis(100);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TakenImage {
    /// The last log entry that the image includes.
    pub position: Position,
    /// When the image was begun, in microseconds since 1970, by this machine's clock.
    pub created_us: i64,
    /// The size of the module's memory.
    pub state_bytes: u64,
    pub file_bytes: u64,
    /// How long it took to take the image and make it durable.
    pub took: Duration,
    /// The longest pause of the apply loop since the image was begun, for copying the machine's memory.
    pub paused: Duration,
    /// The CPU time of the pause that `paused` measures. It is less than `paused` if the thread had to wait for a core.
    pub paused_cpu: Duration,
}

/// The images that this node has taken since it started.
#[derive(Debug, Clone, Copy, Default)]
pub struct ImageHistory {
    pub taken: u64,
    /// Images that couldn't be stored, for example because the disk was full.
    pub failed: u64,
    /// Whether the last attempt has failed, so that the log isn't purged.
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
    /// No image of the machine can be taken now.
    #[error(transparent)]
    Unavailable(#[from] ImageUnavailable),
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error("this node has taken no image yet; leave out --newest, and it takes one")]
    NoImage,
    /// The machine has stopped applying entries, or the node is stopping.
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
    /// Takes an image whenever one is due, and purges the log that images replace. If no image can be taken, for
    /// example because the disk is full, the log grows, and the next attempt follows after a quarter of `log_bytes`.
    pub(crate) async fn take_images_periodically(self: Arc<Self>, running: Arc<RunningReplica>) {
        self.runtime.spawn(self.clone().keep_purging(running.clone()));
        self.runtime.spawn(self.clone().keep_reserving(running.clone()));
        self.runtime.spawn(self.clone().follow_erasures(running.clone()));
        let mut slow_state = self.applier.slow_state.clone();
        self.due_at.store(self.first_due(self.config.log_bytes), Ordering::Relaxed);
        let mut not_before = tokio::time::Instant::now();
        // The last costly swap after which an image was attempted.
        let mut covered_swap = None;
        loop {
            let due =
                slow_state.wait_for(|now| self.is_due(now.bytes_since_image) || now.last_costly_swap > covered_swap);
            let Ok(swap) = due.await.map(|now| now.last_costly_swap) else { return };
            tokio::time::sleep_until(not_before).await;
            not_before = tokio::time::Instant::now() + BETWEEN;
            match self.take_image_and_purge(&running).await {
                Ok(_) => {}
                Err(TakeImageError::Halted) => return,
                Err(error) if error.is_busy() => continue,
                Err(error) => tracing::warn!(%error, "failed to take an image; the log isn't purged, and grows"),
            }
            covered_swap = swap;
        }
    }

    /// Whether an image is due after `bytes` bytes of log. If the machine was replaced, `bytes` starts at 0 again, and
    /// the next image is due after `log_bytes` at the latest.
    pub(super) fn is_due(&self, bytes: u64) -> bool {
        let usual = bytes.saturating_add(self.config.log_bytes);
        self.due_at.fetch_min(usual, Ordering::Relaxed) <= bytes
    }

    /// Returns after how many bytes of log the first image is due. This differs from node to node. Otherwise all nodes
    /// would take their images at the same time, since they apply the same entries.
    fn first_due(&self, log_bytes: u64) -> u64 {
        let meta = self.folder.dir.meta();
        let before = self.addresses.configured().filter(|peer| *peer < &*meta.node).count() as u64;
        let share = log_bytes / (self.addresses.configured().count() as u64 + 1);
        log_bytes - before * share
    }

    /// Like [`Self::take_image_and_purge`], but first waits for an image that is being taken. That image is no
    /// substitute, because it may lack the latest writes.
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

    /// Takes an image now and purges the log before the previous one. Completes even if the caller gives up.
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
        let (position, created_us) = (image.position(), self.environment.clock.now_us());
        let info = ImageInfo {
            position,
            lineage: running.envelope.lineage,
            cluster: running.envelope.cluster,
            module: image.module(),
            engine: image.engine().to_owned(),
            digest: image.digest().0.into(),
            extra: running.strategy.group_state_at(position),
            created_us,
        };
        let reserved = running.strategy.group().reserved_log().after(Instant::now());
        let images = self.clone();
        // Use a low-priority thread: the log and the clients go first, and an image can take longer.
        let written = run_low_priority(&*self.environment.threads, "image-write", move || {
            let (mut writer, checker) = (images.store.begin(info)?, image.checker());
            let summary = image.write_to(&mut writer).map_err(|error| images.write_error(error))?;
            let manifest = writer.finish_checked(|written| images.check_written(checker, written))?;
            images.set_newest(&manifest);
            if images.applier.quarantine.is_silent() {
                // The state was found wrong while this image was written, so the deletion of untrusted images has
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

    /// Checks that this program can read a new image. Otherwise the image must not replace the log or an older image.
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

    /// On a full disk, deletes all images but the newest undamaged one, and purges the log before it.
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

    /// Waits until a log entry upgrades the cluster to another wasm engine. Then takes an image for the programs with
    /// the new engine, and halts the machine once the image is durable.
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
             program, and start the one with that engine on this folder",
            taken.position.index
        );
        self.applier.send_work(Work::Halt(why)).await;
    }

    /// Converts an error of writing an image. Errors of the storage crate arrive wrapped in an [`std::io::Error`].
    fn write_error(&self, error: std::io::Error) -> StorageError {
        let path = self.folder.dir.path().to_owned();
        error.downcast().unwrap_or_else(|source| StorageError::Io { path, action: "write an image to", source })
    }
}
