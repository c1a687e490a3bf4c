//! Persists the *upgrade hold*: while it is set, this node keeps the cluster's feature level from rising, so that a
//! downgrade stays possible. The marker is an empty file.

use crate::{NodeDir, StorageError, atomic_file};

const FILE: &str = "upgrade-held";

impl NodeDir {
    /// True if this node keeps the cluster's feature level from rising.
    #[must_use]
    pub fn holds_upgrade(&self) -> bool {
        self.path().join(FILE).exists()
    }

    /// Durably sets or clears the hold that keeps the cluster's feature level from rising.
    pub fn set_upgrade_hold(&self, hold: bool) -> Result<(), StorageError> {
        let path = self.path().join(FILE);
        match hold {
            true => atomic_file::replace(&path, b""),
            false if atomic_file::remove(&path)? => atomic_file::sync_dir(self.path()),
            false => Ok(()),
        }
    }
}
