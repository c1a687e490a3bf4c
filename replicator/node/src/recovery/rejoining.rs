//! Implements `--rejoin`: moves a node's data aside, so that it can rejoin its cluster as a new replica.

use std::{path::PathBuf, time::Duration};

use replicator_environment::Environment;
use replicator_storage::{NodeDir, StorageError};

use super::neighbours::is_dispensable;
use crate::config::NodeConfig;

/// Delay before the peers are queried again.
const RETRY: Duration = Duration::from_secs(1);

/// Moves the contents of the node's data directory into a new subdirectory, and returns its path. Returns `None` if
/// there was nothing to move.
///
/// First waits until the cluster works without this replica, which might otherwise hold the only copy of acknowledged
/// writes. Skips the wait if `meta` is unreadable, since no node could start from such a directory, or if the node has
/// never learned the members.
///
/// # Errors
/// If the directory is locked or isn't a node's data directory, or a file can't be moved.
pub async fn set_folder_aside(config: &NodeConfig, environment: &Environment) -> Result<Option<PathBuf>, StorageError> {
    // Release the lock right after reading `meta`, so that an operator can inspect the directory during the wait.
    let meta = match NodeDir::open_for_recovery(&config.data_dir) {
        Ok(dir) => Some(dir.meta()),
        Err(error @ StorageError::Locked { .. }) => return Err(error),
        Err(_) => None,
    };
    if let Some(meta) = meta.filter(|meta| !meta.members.is_empty()) {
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
