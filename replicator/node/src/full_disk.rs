//! Handles a full disk: keeps space reserved for this node's votes and promises, and deletes older images when the disk
//! fills up.
//!
//! The node then waits for free space. Meanwhile, a primary rejects new entries until its steward transfers leadership
//! to a member with free space. Any other member just falls behind. Reads continue.

use std::{sync::Arc, time::Duration};

use replicator_storage::Log as _;

use crate::{
    folder::{NodeFolder, blocking},
    identity::NodeIdentity,
    images::NodeImages,
    replica::RunningReplica,
};

/// Interval between disk space checks.
const PERIOD: Duration = Duration::from_secs(1);

/// Periodically renews the disk space reservation, and deletes older images each time the disk becomes full.
pub(crate) async fn watch_disk_space(
    identity: Arc<NodeIdentity>,
    images: Arc<NodeImages>,
    running: Arc<RunningReplica>,
) {
    let NodeFolder { dir, .. } = &identity.folder;
    let mut was_full = false;
    loop {
        tokio::time::sleep(PERIOD).await;
        let keeping = dir.clone();
        if let Err(error) = blocking(move || keeping.reserve_disk_space()).await {
            tracing::warn!(%error, "can't reserve disk space for this node's votes and promises");
        }
        let room = identity.logs.application.capacity();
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
