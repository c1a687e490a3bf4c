//! Handles a full disk: reserves some space for this node's votes and promises, and frees space where possible.
//!
//! The node waits until there is space again. Meanwhile a primary refuses new entries, until its steward gives the role
//! to a member with free space; any other member just falls behind. Reads continue.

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

/// Checks the disk periodically while the node runs.
pub(crate) async fn keep_room(identity: Arc<NodeIdentity>, images: Arc<NodeImages>, running: Arc<RunningReplica>) {
    let NodeFolder { dir, .. } = &identity.folder;
    let mut was_full = false;
    loop {
        tokio::time::sleep(PERIOD).await;
        let keeping = dir.clone();
        if let Err(error) = blocking(move || keeping.reserve_disk_space()).await {
            tracing::warn!(%error, "can't reserve disk space for this node's votes and promises");
        }
        let room = identity.logs.application.room();
        if room.open {
            if was_full {
                tracing::warn!(free_bytes = room.free_bytes, "the disk has free space again");
            }
            was_full = false;
            continue;
        }
        if !was_full {
            tracing::error!(
                dir = %dir.path().display(),
                free_bytes = room.free_bytes,
                "the disk is full: as primary, this node refuses new entries until there is free space"
            );
            if let Err(error) = images.delete_older_images(&running).await {
                tracing::warn!(%error, "can't remove the older image");
            }
        }
        was_full = true;
    }
}
