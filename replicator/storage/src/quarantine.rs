//! Persists the *quarantine*: a note that this node's state has diverged from the other replicas. It must survive a
//! restart, because the node's images may contain the diverged state.

use replicator_types::codec::Format;
use serde::{Deserialize, Serialize};

use crate::{NodeDir, StorageError, atomic_file, sealed_file};

const FILE: &str = "quarantine";
const MAGIC: [u8; 8] = *b"RPLQUAR\n";

/// The content of the quarantine file: the note, in the node's own encoding.
#[derive(Serialize, Deserialize)]
struct Stored(Vec<u8>);

impl Format for Stored {
    const WHAT: &'static str = "quarantine note";
}

impl NodeDir {
    /// Returns the quarantine note, encoded by the node, or `None` if the state isn't known to have diverged.
    ///
    /// # Errors
    /// If the note can't be read or is corrupt. The node must then assume that it is quarantined.
    pub fn quarantine(&self) -> Result<Option<Vec<u8>>, StorageError> {
        let path = self.path().join(FILE);
        let Some(bytes) = atomic_file::read(&path)? else { return Ok(None) };
        let Stored(note) = sealed_file::decode(&MAGIC, &path, &bytes, |what| StorageError::damaged(&path, None, what))?;
        Ok(Some(note))
    }

    /// Replaces the quarantine note, or removes it if `note` is `None`. Durable on return.
    pub fn set_quarantine(&self, note: Option<Vec<u8>>) -> Result<(), StorageError> {
        let path = self.path().join(FILE);
        match note {
            Some(note) => atomic_file::replace(&path, &sealed_file::encode(&MAGIC, &Stored(note))),
            None if atomic_file::remove(&path)? => atomic_file::sync_dir(self.path()),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn quarantine_record_persists_until_removed() {
        let scratch = tempfile::tempdir().expect("a folder");
        let dir = NodeDir::open(scratch.path(), "a").expect("it opens");
        assert_eq!(dir.quarantine().expect("it is read"), None);
        dir.set_quarantine(None).expect("nothing is removed");
        dir.set_quarantine(Some(vec![1, 2, 3])).expect("it is written");
        drop(dir);
        let dir = NodeDir::open(scratch.path(), "a").expect("it opens");
        assert_eq!(dir.quarantine().expect("it is read"), Some(vec![1, 2, 3]));
        let path = scratch.path().join(FILE);
        let mut bytes = fs::read(&path).expect("a file");
        bytes[14] ^= 1;
        fs::write(&path, bytes).expect("a file");
        assert!(matches!(dir.quarantine(), Err(StorageError::Damaged { .. })));
        dir.set_quarantine(None).expect("it is removed");
        assert_eq!(dir.quarantine().expect("it is read"), None);
        // If a node's folder is set aside so that it can join again, the note is no longer in force.
        dir.set_quarantine(Some(vec![4])).expect("it is written");
        drop(dir);
        NodeDir::set_aside(scratch.path()).expect("it moves");
        let dir = NodeDir::open(scratch.path(), "a").expect("it opens");
        assert_eq!(dir.quarantine().expect("it is read"), None);
    }
}
