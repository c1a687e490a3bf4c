//! Small values that must survive a restart, each in its own file. An unreadable *note* counts as missing.

use replicator_types::{Position, codec::Format};
use serde::{Deserialize, Serialize};

use crate::{NodeDir, StorageError, atomic_file, sealed_file};

trait Note: Format {
    const FILE: &'static str;
    const MAGIC: [u8; 8];
}

/// When the last backup began, in microseconds since 1970.
#[derive(Serialize, Deserialize)]
struct LastBackup(i64);

impl Format for LastBackup {
    const WHAT: &'static str = "note of a backup";
}

impl Note for LastBackup {
    const FILE: &'static str = "backup";
    const MAGIC: [u8; 8] = *b"RPLBACK\n";
}

/// What the node knows about the stores (buckets or directories) of continuous backups, encoded by the node.
#[derive(Serialize, Deserialize)]
struct BackupStores(Vec<u8>);

impl Format for BackupStores {
    const WHAT: &'static str = "note of backups' stores";
}

impl Note for BackupStores {
    const FILE: &'static str = "backup-stores";
    const MAGIC: [u8; 8] = *b"RPLSTOR\n";
}

/// When the backup stores were last verified, encoded by the node.
#[derive(Serialize, Deserialize)]
struct BackupVerifications(Vec<u8>);

impl Format for BackupVerifications {
    const WHAT: &'static str = "note of backups' verifications";
}

impl Note for BackupVerifications {
    const FILE: &'static str = "backup-verifications";
    const MAGIC: [u8; 8] = *b"RPLVERI\n";
}

/// The position of the last entry whose execution ended the process by a panic.
#[derive(Serialize, Deserialize)]
struct PanickedEntry(Position);

impl Format for PanickedEntry {
    const WHAT: &'static str = "note of a panic";
}

impl Note for PanickedEntry {
    const FILE: &'static str = "panicked";
    const MAGIC: [u8; 8] = *b"RPLPANIC";
}

impl NodeDir {
    fn note<N: Note>(&self) -> Option<N> {
        let path = self.path().join(N::FILE);
        let bytes = atomic_file::read(&path).ok()??;
        sealed_file::decode(&N::MAGIC, &path, &bytes, |what| StorageError::damaged(&path, None, what)).ok()
    }

    fn set_note<N: Note>(&self, note: &N) -> Result<(), StorageError> {
        atomic_file::replace(&self.path().join(N::FILE), &sealed_file::encode(&N::MAGIC, note))
    }

    /// Returns when the last backup of this node began, in microseconds since 1970, for monitoring.
    #[must_use]
    pub fn last_backup_us(&self) -> Option<i64> {
        self.note().map(|LastBackup(began_us)| began_us)
    }

    /// Durably records the start time of a completed backup.
    ///
    /// # Errors
    /// If the note can't be written.
    pub fn set_last_backup_us(&self, began_us: i64) -> Result<(), StorageError> {
        self.set_note(&LastBackup(began_us))
    }

    /// Returns the node's encoded records about the stores (buckets or directories) of continuous backups.
    #[must_use]
    pub fn backup_stores(&self) -> Option<Vec<u8>> {
        self.note().map(|BackupStores(encoded)| encoded)
    }

    /// Durably stores the value for [`Self::backup_stores`].
    ///
    /// # Errors
    /// If the note can't be written.
    pub fn set_backup_stores(&self, encoded: Vec<u8>) -> Result<(), StorageError> {
        self.set_note(&BackupStores(encoded))
    }

    /// Returns the node's encoded verification times of the backup stores.
    #[must_use]
    pub fn backup_verifications(&self) -> Option<Vec<u8>> {
        self.note().map(|BackupVerifications(encoded)| encoded)
    }

    /// Durably stores the value for [`Self::backup_verifications`].
    ///
    /// # Errors
    /// If the note can't be written.
    pub fn set_backup_verifications(&self, encoded: Vec<u8>) -> Result<(), StorageError> {
        self.set_note(&BackupVerifications(encoded))
    }

    /// Returns the last log entry whose execution crashed the process with a panic. If the same entry panics again, the
    /// node halts its state machine instead of crash-looping. If the note is unreadable, the entry gets another
    /// attempt.
    #[must_use]
    pub fn panicked_entry(&self) -> Option<Position> {
        self.note().map(|PanickedEntry(position)| position)
    }

    /// Durably records the log entry whose execution panicked, before the process exits.
    ///
    /// # Errors
    /// If the note can't be written.
    pub fn set_panicked_entry(&self, position: Position) -> Result<(), StorageError> {
        self.set_note(&PanickedEntry(position))
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn notes_are_known_after_a_restart_unless_they_are_damaged() {
        let scratch = tempfile::tempdir().expect("a folder");
        let open = || NodeDir::open(scratch.path(), "a").expect("it opens");
        let dir = open();
        assert_eq!((dir.last_backup_us(), dir.panicked_entry()), (None, None));
        for number in [7, 9] {
            dir.set_last_backup_us(number).expect("it is written");
            dir.set_panicked_entry(Position::new(2, number.unsigned_abs())).expect("it is written");
        }
        drop(dir);
        let dir = open();
        assert_eq!((dir.last_backup_us(), dir.panicked_entry()), (Some(9), Some(Position::new(2, 9))));
        for file in [LastBackup::FILE, PanickedEntry::FILE] {
            fs::write(scratch.path().join(file), "damaged").expect("a file");
        }
        assert_eq!((dir.last_backup_us(), dir.panicked_entry()), (None, None));
    }
}
