//! The errors that end a node's process.

use replicator_storage::StorageError;

/// Why a node can't start or continue.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// A thread or the replication group can't be started.
    #[error("can't start the replication group: {0}")]
    Io(#[from] std::io::Error),
    /// The disk can't be trusted any more.
    #[error("{0}")]
    Damage(String),
    /// The disk is intact, but this node can't continue with its current content.
    #[error("{0}")]
    Refused(String),
    /// A part of the node has ended for another reason than its disk. A restart may help.
    #[error("{0}")]
    Stopped(String),
}

impl StartError {
    /// Whether the disk can't be trusted, so that the process exits with 3.
    #[must_use]
    pub const fn is_damage(&self) -> bool {
        match self {
            // A newer program can read the files.
            Self::Storage(StorageError::Version { .. } | StorageError::Misread { .. }) => false,
            Self::Storage(error) => error.is_damage(),
            Self::Damage(_) => true,
            Self::Io(_) | Self::Refused(_) | Self::Stopped(_) => false,
        }
    }
}
