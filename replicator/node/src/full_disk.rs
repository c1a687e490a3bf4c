//! Handles a full disk: reserves some space for this node's votes and promises, and frees space where possible.
//!
//! The node waits until there is space again. Meanwhile a primary refuses new entries, and hands its role over to a
//! member with free space; any other member just falls behind. Reads continue.

use std::{sync::Arc, time::Duration};

use replicator_storage::Log as _;

use crate::{
    folder::{NodeFolder, blocking},
    identity::NodeIdentity,
    images::NodeImages,
    replica::RunningReplica,
};

/// The interval between two checks of the disk.
const PERIOD: Duration = Duration::from_secs(1);
/// How many checks must find a full disk before the primary role is handed over. The cause may be temporary.
const LOOKS: u32 = 2;

/// Checks the disk periodically while the node runs.
pub(crate) async fn keep_room(identity: Arc<NodeIdentity>, images: Arc<NodeImages>, running: Arc<RunningReplica>) {
    let NodeFolder { dir, .. } = &identity.folder;
    let mut full_for = 0;
    loop {
        tokio::time::sleep(PERIOD).await;
        let keeping = dir.clone();
        if let Err(error) = blocking(move || keeping.reserve_disk_space()).await {
            tracing::warn!(%error, "can't reserve disk space for this node's votes and promises");
        }
        let room = identity.logs.application.room();
        if room.open {
            if full_for > 0 {
                tracing::warn!(free_bytes = room.free_bytes, "the disk has free space again");
            }
            full_for = 0;
            continue;
        }
        if full_for == 0 {
            tracing::error!(
                dir = %dir.path().display(),
                free_bytes = room.free_bytes,
                "the disk is full: as primary, this node refuses new entries until there is free space"
            );
            if let Err(error) = images.delete_older_images(&running).await {
                tracing::warn!(%error, "can't remove the older image");
            }
        }
        full_for += 1;
        if full_for >= LOOKS && running.is_primary() {
            identity.hand_over(&running, "this disk is full").await;
        }
    }
}
