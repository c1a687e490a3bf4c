//! Lists and prunes the images in the data directory, and tracks which image is reported to the replication strategy.
//!
//! *Invariant:* only images that the state machine has taken or loaded are reported. openraft requires that a snapshot
//! contains only applied entries. If it learned of a fetched image that isn't loaded yet, it would never install an
//! image at that position, and would purge beyond the end of its log.

use std::{mem, sync::PoisonError, time::Duration};

use replicator_replication::{Image, Images as _};
use replicator_storage::{ImageListing, ImageManifest, Log as _, Repair, StorageError};
use replicator_types::{LogIndex, Position};

use super::{
    KEPT, NodeImages,
    history::{Start, count_needed},
};
use crate::folder::IMAGES;

impl NodeImages {
    /// Lists the images with a readable manifest, oldest first, excluding images known to be corrupt.
    pub(super) fn list_readable_images(&self) -> Result<Vec<ImageManifest>, StorageError> {
        let mut listed = self.store.list()?;
        let damaged = self.damaged.lock().unwrap_or_else(PoisonError::into_inner);
        listed.retain(|entry| damaged.iter().all(|(position, _)| *position != entry.position));
        Ok(listed.into_iter().filter_map(|entry| entry.manifest.ok()).collect())
    }

    /// Deletes the images found corrupt at startup, and data files without a manifest. Call this once the state machine
    /// has loaded the image at `loaded`, or needs none. The image at `loaded` stays, because a peer's copy has replaced
    /// any corrupt file there.
    pub(super) fn remove_damaged(&self, loaded: Option<Position>) -> Result<(), StorageError> {
        let damaged = mem::take(&mut *self.damaged.lock().unwrap_or_else(PoisonError::into_inner));
        for (position, why) in damaged {
            if Some(position) != loaded {
                self.store.remove(position)?;
            }
            let what = format!(
                "the image of {position} was damaged ({why}) and is removed; an older one, or one of a peer's, does"
            );
            self.folder.note_repairs(&[Repair::new(&self.folder.dir.path().join(IMAGES), None, what)]);
        }
        self.store.remove_unlisted()
    }

    /// Returns the newest readable image at or before the index `good`.
    pub(super) fn newest_up_to(&self, good: LogIndex) -> Result<Option<ImageManifest>, StorageError> {
        Ok(self.list_readable_images()?.into_iter().rfind(|image| image.position().index <= good))
    }

    /// Sets `newest` to an image that the state machine has taken or loaded, unless `newest` is at a later position.
    pub(super) fn set_newest(&self, manifest: &ImageManifest) {
        let image = image(manifest.clone());
        let mut newest = self.newest.write().unwrap_or_else(PoisonError::into_inner);
        if newest.as_ref().is_none_or(|newest| newest.position <= image.position) {
            *newest = Some(image);
        }
    }

    /// Records that the state machine has loaded the image at `position`, and prunes older images. They are no use
    /// for `history` or a reservation, because the image replaces entries that this node's log may lack.
    pub(super) fn record_loaded(&self, position: Position) -> Result<(), StorageError> {
        if let Some(entered) = self.list_readable_images()?.into_iter().find(|image| image.position() == position) {
            self.set_newest(&entered);
            self.retain(KEPT, &[])?;
        }
        Ok(())
    }

    /// Deletes the image just taken at `position`, because the replica was quarantined meanwhile.
    pub(super) fn discard(&self, position: Position) -> Result<(), StorageError> {
        self.store.remove(position)?;
        let left = self.list_readable_images()?.into_iter().rfind(|image| image.position() < position);
        let mut newest = self.newest.write().unwrap_or_else(PoisonError::into_inner);
        if newest.as_ref().is_some_and(|newest| newest.position == position) {
            *newest = left.map(image);
        }
        Ok(())
    }

    /// Deletes the images that may contain divergent state. Does nothing unless this replica is outvoted and hasn't
    /// cleaned up yet.
    pub(crate) fn clean(&self) -> Result<(), StorageError> {
        let Some(good) = self.applier.quarantine.to_be_cleaned() else { return Ok(()) };
        let before = self.newest().map(|image| image.position);
        let mut left = None;
        for ImageListing { position, manifest, .. } in self.store.list()? {
            if Some(position.index) > good {
                tracing::warn!(%position, "removing an image that may have the wrong state");
                self.store.remove(position)?;
            } else if let Ok(manifest) = manifest
                && Some(position) <= before
            {
                left = Some(image(manifest));
            }
        }
        *self.newest.write().unwrap_or_else(PoisonError::into_inner) = left;
        self.purgeable.send_replace(None);
        self.applier.quarantine.cleaned()
    }

    /// Returns how many of the newest images the setting `history` requires. A result of one more than the number of
    /// replayable images means that the whole log must be retained too.
    pub(super) fn count_for_history(&self) -> Result<usize, StorageError> {
        if self.config.history.is_zero() {
            return Ok(0);
        }
        let (now_us, purged) = (self.environment.clock.now_us(), self.log.ends().purged);
        let start = |image: &ImageManifest| Start {
            age: Duration::from_micros(now_us.saturating_sub(image.info.created_us).try_into().unwrap_or(0)),
            image_bytes: image.data_bytes,
            log_bytes: self.log.bytes_from(image.position().index.next()),
        };
        let mut starts: Vec<Start> = self.list_replayable_images()?.iter().rev().map(start).collect();
        if purged.is_none() {
            starts.push(Start { age: Duration::MAX, image_bytes: 0, log_bytes: self.log.bytes_from(LogIndex(0)) });
        }
        Ok(count_needed(&starts, self.config.history, self.config.history_bytes))
    }

    /// Lists the images from which the log can be replayed, oldest first: those between the purged position and
    /// `newest`.
    pub(super) fn list_replayable_images(&self) -> Result<Vec<ImageManifest>, StorageError> {
        let replayable = self.log.ends().purged..=self.newest().map(|image| image.position);
        let mut images = self.list_readable_images()?;
        images.retain(|image| replayable.contains(&Some(image.position())));
        Ok(images)
    }

    /// Prunes images. Keeps the `count` newest images up to `newest`, the [`KEPT`] newest fetched images beyond it, and
    /// the images at the `reserved` indexes, which are being copied. If there are `count` images up to `newest`, the
    /// log becomes purgeable up to the oldest of them.
    pub(super) fn retain(&self, count: usize, reserved: &[LogIndex]) -> Result<(), StorageError> {
        let Some(newest) = self.newest().map(|image| image.position) else { return Ok(()) };
        let all = self.store.list()?;
        let (entered, ahead) = all.split_at(all.partition_point(|entry| entry.position <= newest));
        for (entries, count) in [(entered, count), (ahead, KEPT)] {
            let whole = entries.iter().rev().filter(|entry| entry.manifest.is_ok()).map(|entry| entry.position);
            let Some(oldest) = whole.take(count).nth(count - 1) else { continue };
            let old = entries.iter().map(|entry| entry.position).filter(|position| *position < oldest);
            for position in old.filter(|position| !reserved.contains(&position.index)) {
                self.store.remove(position)?;
            }
            if oldest <= newest {
                self.purgeable.send_replace(Some(oldest));
            }
        }
        Ok(())
    }
}

/// Converts `manifest` to the replication strategy's description of an image.
pub(super) fn image(manifest: ImageManifest) -> Image {
    Image { position: manifest.position(), group: manifest.info.extra }
}
