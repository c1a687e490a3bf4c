//! Sends an image to a peer, and takes one for a peer that finds none.

use std::sync::Arc;

use replicator_storage::{ImageManifest, StorageError};
use replicator_types::{Position, codec};

use super::{NodeImages, TakeImageError, outgoing::OutgoingImage, taking::BUSY_RETRY};
use crate::{folder::blocking, replica::RunningReplica};

impl NodeImages {
    /// Opens an image at or after `at_least` for a peer's `FetchImage` RPC. Resumes at `offset` if the image that
    /// `known_manifest` describes is still available. Returns `None` if this node has no such image that it may serve.
    pub async fn serve(
        self: &Arc<Self>,
        at_least: Position,
        known_manifest: &[u8],
        offset: u64,
    ) -> Result<Option<OutgoingImage>, StorageError> {
        // A manifest from another release may be undecodable. The transfer then restarts from the beginning.
        let known = codec::decode(known_manifest).ok();
        let images = self.clone();
        blocking(move || images.open_for(at_least, known, offset)).await
    }

    /// Handles a peer's `TakeImage` RPC: returns once [`Self::serve`] has an image at or after `at_least`. Takes an
    /// image only if necessary, so a repeated request costs nothing.
    ///
    /// # Errors
    /// If the state machine hasn't reached `at_least`, or the image can't be taken.
    pub async fn take_for_peer(
        self: &Arc<Self>,
        running: &Arc<RunningReplica>,
        at_least: Position,
    ) -> Result<(), TakeImageError> {
        while self.serve(at_least, &[], 0).await?.is_none() {
            if self.applier.state.borrow().position < Some(at_least) {
                return Err(TakeImageError::Behind(at_least));
            }
            match self.take_image_and_purge(running).await {
                Err(error) if error.is_busy() => tokio::time::sleep(BUSY_RETRY).await, // That image may suffice.
                taken => return taken.map(drop),
            }
        }
        Ok(())
    }

    /// Opens the partially transferred image `known` at `offset` if possible, and otherwise the newest image from its
    /// start. Returns `None` if this node has no trusted image at or after `at_least`.
    pub(super) fn open_for(
        self: &Arc<Self>,
        at_least: Position,
        known: Option<ImageManifest>,
        offset: u64,
    ) -> Result<Option<OutgoingImage>, StorageError> {
        let Some(good) = self.applier.quarantine.gives_images_to() else { return Ok(None) };
        let known = known.filter(|known| known.position().index <= good);
        let opened = known.and_then(|known| {
            let data = self.store.data_file(known.position()).ok()?;
            (*data.manifest() == known && known.position() >= at_least).then_some((data, offset))
        });
        let (data, offset) = match opened {
            Some(opened) => opened,
            None => {
                let newest = self.newest_up_to(good)?.filter(|newest| newest.position() >= at_least);
                let Some(newest) = newest else { return Ok(None) };
                (self.store.data_file(newest.position())?, 0)
            }
        };
        let manifest = data.manifest().clone();
        let bytes = manifest.data_bytes;
        Ok(Some(self.outgoing(manifest, bytes, offset, move |offset, bytes| data.read_at(offset, bytes))))
    }
}
