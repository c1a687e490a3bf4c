//! Fatal errors, which end the node's process.

use replicator_storage::StorageError;

/// Why a node can't start or continue.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// A thread or the replication group can't be started.
    #[error("can't start the replication group: {0}")]
    Io(#[from] std::io::Error),
    /// The data directory can't be trusted: it is corrupt or a stale copy, or its disk has failed.
    #[error("{0}")]
    Damage(String),
    /// The data directory is intact, but the node can't continue with it, for example because the disk is full or the
    /// replica was replaced.
    #[error("{0}")]
    Refused(String),
    /// A component has stopped for a reason other than storage. A restart may help.
    #[error("{0}")]
    Stopped(String),
}

impl StartError {
    /// Returns true if the data directory can't be trusted. The process then exits with code 3.
    #[must_use]
    pub const fn is_damage(&self) -> bool {
        match self {
            // The files are intact, and a newer program can read them.
            Self::Storage(StorageError::Version { .. } | StorageError::Misread { .. }) => false,
            Self::Storage(error) => error.is_damage(),
            Self::Damage(_) => true,
            Self::Io(_) | Self::Refused(_) | Self::Stopped(_) => false,
        }
    }
}
