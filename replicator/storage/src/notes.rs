//! Stores what a node must still know after a restart, each note in a file of its own. A note that can't be read counts
//! as missing.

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

/// The encoded records of the stores of continuous backups.
#[derive(Serialize, Deserialize)]
struct BackupStores(Vec<u8>);

impl Format for BackupStores {
    const WHAT: &'static str = "note of backups' stores";
}

impl Note for BackupStores {
    const FILE: &'static str = "backup-stores";
    const MAGIC: [u8; 8] = *b"RPLSTOR\n";
}

/// The note of release 0.6: until when the continuous backup is complete, in microseconds since 1970. None if the
/// operator has ended it.
#[derive(Serialize, Deserialize)]
struct ContinuousBackup(Option<i64>);

impl Format for ContinuousBackup {
    const WHAT: &'static str = "note of a continuous backup";
}

impl Note for ContinuousBackup {
    const FILE: &'static str = "continuous-backup";
    const MAGIC: [u8; 8] = *b"RPLCONT\n";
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

    /// Notes when a complete backup began. Durable on return.
    ///
    /// # Errors
    /// If the note can't be written.
    pub fn set_last_backup_us(&self, began_us: i64) -> Result<(), StorageError> {
        self.set_note(&LastBackup(began_us))
    }

    /// Returns until when release 0.6 has seen a complete continuous backup, in microseconds since 1970.
    #[must_use]
    pub fn continuous_backup_us(&self) -> Option<i64> {
        self.note().and_then(|ContinuousBackup(complete_us)| complete_us)
    }

    /// Returns the encoded records of the stores of continuous backups.
    #[must_use]
    pub fn backup_stores(&self) -> Option<Vec<u8>> {
        self.note().map(|BackupStores(encoded)| encoded)
    }

    /// Notes the value of [`Self::backup_stores`]. Durable on return.
    ///
    /// # Errors
    /// If the note can't be written.
    pub fn set_backup_stores(&self, encoded: Vec<u8>) -> Result<(), StorageError> {
        self.set_note(&BackupStores(encoded))
    }

    /// Returns the last log entry that ended the process by a panic. If the same entry does so again, the node halts at
    /// it instead of ending again and again. If the note can't be read, the entry is tried once more.
    #[must_use]
    pub fn panicked_entry(&self) -> Option<Position> {
        self.note().map(|PanickedEntry(position)| position)
    }

    /// Notes the log entry that ends the process by a panic. Durable on return.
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
