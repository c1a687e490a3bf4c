//! Sets a folder aside, so that its node can join its cluster again with a new disk.

use std::{path::PathBuf, time::Duration};

use replicator_environment::Environment;
use replicator_storage::{NodeDir, StorageError};

use super::neighbours::is_dispensable;
use crate::config::NodeConfig;

/// How long to wait before the peers are asked again.
const RETRY: Duration = Duration::from_secs(1);

/// Moves the content of the node's folder into a new folder inside it, and returns that folder's path. Returns None if
/// there was nothing to move.
///
/// First waits until the cluster works without this folder, because the folder may otherwise hold the only copy of some
/// acknowledged writes. A folder without a readable `meta` isn't checked, since no node could continue from it.
///
/// # Errors
/// If the folder is in use or isn't a node's, or something can't be moved.
pub async fn set_folder_aside(config: &NodeConfig, environment: &Environment) -> Result<Option<PathBuf>, StorageError> {
    // This unlocks the folder again, so that an operator can look into it in the meantime.
    let meta = match NodeDir::open_for_recovery(&config.data_dir) {
        Ok(dir) => Some(dir.meta()),
        Err(error @ StorageError::Locked { .. }) => return Err(error),
        Err(_) => None,
    };
    if let Some(meta) = meta.filter(|meta| meta.cluster.is_some()) {
        let mut was_told = false;
        while !is_dispensable(&meta, config, environment).await {
            if !was_told {
                tracing::warn!(
                    "{} isn't set aside yet: no other node confirms that the cluster works without it, so it may hold the only copy of the data. Start the \
                     other nodes. If there are none, start this one without --rejoin, or see `replicator recover`",
                    config.data_dir.display()
                );
                was_told = true;
            }
            tokio::time::sleep(RETRY).await;
        }
    }
    NodeDir::set_aside(&config.data_dir)
}
