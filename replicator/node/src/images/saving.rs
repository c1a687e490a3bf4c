//! Exports *saved snapshots* for operators: an image with its modules in one file, from which a cluster can be
//! restored.

use std::{
    sync::{Arc, PoisonError},
    time::Duration,
};

use replicator_machine::ModuleSource as _;
use replicator_replication::Images as _;
use replicator_storage::{ImageData, ImageStore, SavedOrigin, SavedSnapshotSource, StorageError};
use replicator_types::{LogIndex, Position};

use super::{NodeImages, keeping_log::reserve_for_tool, outgoing::OutgoingImage, taking::TakeImageError};
use crate::{
    config::Mode,
    replica::RunningReplica,
    requests::{ReadConsistency, Requests},
};

/// Timeout for catching up with all acknowledged writes. The measured write latency is added.
const CATCH_UP_MAX: Duration = Duration::from_secs(5);

impl NodeImages {
    /// Streams a saved snapshot of a new image or, if `newest` is set, of the newest existing image. The returned flag
    /// is true if the snapshot is known to include every write acknowledged before this call. That takes a new image,
    /// and a linearizable read that succeeds in time.
    ///
    /// # Errors
    /// If this node isn't a running member or is a witness, no image exists, or none can be taken.
    pub async fn save(
        self: &Arc<Self>,
        requests: &Requests,
        mode: Mode,
        newest: bool,
    ) -> Result<(OutgoingImage, bool), TakeImageError> {
        // A node that has halted at an engine barrier still has a valid image, from which a backup can continue.
        let is_at_barrier =
            self.applier.state.borrow().awaited_engine.is_some() && !self.applier.quarantine.is_silent();
        let running = if newest && is_at_barrier { requests.replica.running()? } else { requests.running_replica()? };
        if newest {
            let position = self.newest().ok_or(TakeImageError::NoImage)?.position;
            return Ok((
                self.send_to_tool(&running, position, mode, move |store| store.data_file(position)).await?,
                false,
            ));
        }
        let deadline = requests.deadline(CATCH_UP_MAX);
        let up_to_date = requests.wait_for_consistency(ReadConsistency::Acknowledged, deadline).await.is_ok();
        let position = self.take_image_in_turn(&running).await?.position;
        let (images, saved_us) = (self.clone(), self.environment.clock.now_us());
        let file = self.send(self.clone().source(mode, move |store| store.data_file(position)).await?, || ());
        Ok((file.when_sent(move || images.record_backup(saved_us)), up_to_date))
    }

    /// Streams a saved snapshot of an existing image after which the log is complete. Picks the newest image for which
    /// `is_old_enough(index, created_us)` is true, or else the oldest image. Takes no new image, because that would
    /// purge more of the log. The returned flag is always false.
    ///
    /// # Errors
    /// If this node isn't a running member or is a witness, or has no image.
    pub async fn save_older(
        self: &Arc<Self>,
        requests: &Requests,
        mode: Mode,
        is_old_enough: impl Fn(LogIndex, i64) -> bool,
    ) -> Result<(OutgoingImage, bool), TakeImageError> {
        let running = requests.running_replica()?;
        let images = self.clone();
        let listed = self.runtime.spawn_blocking(move || images.list_replayable_images()).await;
        let listed = listed.unwrap_or(Ok(Vec::new()))?;
        let old_enough = listed.iter().rfind(|image| is_old_enough(image.position().index, image.info.created_us));
        let position = old_enough.or(listed.first()).ok_or(TakeImageError::NoImage)?.position();
        Ok((self.send_to_tool(&running, position, mode, move |store| store.data_file(position)).await?, false))
    }

    /// Streams a saved snapshot of a new image that this node doesn't keep, for a tool that needs the present state.
    /// The returned flag is always false.
    ///
    /// # Errors
    /// If this node isn't a running member or is a witness, or can't take an image now.
    pub async fn save_temporary(
        self: &Arc<Self>,
        requests: &Requests,
        mode: Mode,
    ) -> Result<(OutgoingImage, bool), TakeImageError> {
        let running = requests.running_replica()?;
        let data = self.take_temporary_image(&running).await?;
        let position = data.manifest().position();
        Ok((self.send_to_tool(&running, position, mode, |_| Ok(data)).await?, false))
    }

    /// Streams the image at `position`, whose data file `open` returns. Reserves the log after it meanwhile, because
    /// the receiver may read that next.
    async fn send_to_tool(
        self: &Arc<Self>,
        running: &Arc<RunningReplica>,
        position: Position,
        mode: Mode,
        open: impl FnOnce(&ImageStore) -> Result<ImageData, StorageError> + Send + 'static,
    ) -> Result<OutgoingImage, TakeImageError> {
        let running = running.clone();
        let reserve = move || reserve_for_tool(&running, position.index);
        reserve();
        Ok(self.send(self.clone().source(mode, open).await?, reserve))
    }

    /// Starts sending a saved snapshot. Calls `before_read` before each part of the file is read.
    fn send(&self, source: SavedSnapshotSource, before_read: impl Fn() + Send + Sync + 'static) -> OutgoingImage {
        let (manifest, bytes) = (source.manifest().clone(), source.bytes());
        self.outgoing(manifest, bytes, 0, move |offset, bytes| {
            before_read();
            source.read_at(offset, bytes)
        })
    }

    /// Returns the time of the last new snapshot that an operator downloaded completely from this node, in microseconds
    /// since the Unix epoch.
    pub fn last_backup_us(&self) -> Option<i64> {
        *self.last_backup_us.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records that an operator has received the whole snapshot of time `saved_us`. Persists the time in the
    /// background.
    fn record_backup(self: &Arc<Self>, saved_us: i64) {
        *self.last_backup_us.write().unwrap_or_else(PoisonError::into_inner) = Some(saved_us);
        let images = self.clone();
        self.runtime.spawn_blocking(move || {
            let _writing = images.last_backup_note.lock();
            if let Err(error) = images.folder.dir.set_last_backup_us(saved_us) {
                tracing::warn!(%error, "can't note the time of this backup, so it is forgotten at the next restart");
            }
        });
    }

    /// Opens an image by `open`, and its modules, for reading.
    async fn source(
        self: Arc<Self>,
        mode: Mode,
        open: impl FnOnce(&ImageStore) -> Result<ImageData, StorageError> + Send + 'static,
    ) -> Result<SavedSnapshotSource, TakeImageError> {
        let origin = SavedOrigin {
            node: self.folder.dir.meta().node.clone(),
            mode: mode.to_string(),
            program: env!("CARGO_PKG_VERSION").to_owned(),
            saved_us: self.environment.clock.now_us(),
        };
        let runtime = self.runtime.clone();
        let opened = runtime.spawn_blocking(move || {
            let data = open(&self.store)?;
            let hash = data.manifest().info.module;
            let module = self.module_cache.module(&hash);
            let module =
                module.ok_or_else(|| StorageError::NoModule { path: self.folder.dir.path().to_owned(), hash })?;
            // Include the previous module if it is available, so that the new cluster can roll back.
            let previous = self.applier.state.borrow().previous_module().filter(|previous| *previous != hash);
            let previous = previous.and_then(|previous| self.module_cache.module(&previous));
            Ok(SavedSnapshotSource::new(data, [module].into_iter().chain(previous).collect(), origin))
        });
        opened.await.unwrap_or(Err(TakeImageError::Halted)) // Fails only when the node ends.
    }
}
