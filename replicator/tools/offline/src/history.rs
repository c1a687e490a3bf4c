//! What a replay needs: images to start from, the log, and the modules.

use std::{collections::BTreeMap, io::Read, sync::Arc};

use bytes::Bytes;
use replicator_machine::{Entry, ModuleSource};
use replicator_types::{Digest, LogIndex, ModuleHash, Position, codec};
use serde::{Deserialize, Serialize};

use crate::OfflineError;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryEntry {
    pub position: Position,
    /// The encoded [`Entry`]. None for entries that only replication uses, and that reach no machine.
    pub entry: Option<Bytes>,
}

impl HistoryEntry {
    pub(crate) fn decode(&self) -> Result<Option<Entry>, OfflineError> {
        let decoded = self.entry.as_deref().map(codec::decode).transpose();
        decoded.map_err(|source| OfflineError::Entry { position: self.position, source })
    }
}

/// What a replica of the cluster had computed after a log entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordedDigest {
    pub index: LogIndex,
    /// The running digest.
    pub digest: Digest,
    /// The hash of the state, if the entry is a checkpoint.
    pub checkpoint: Option<Digest>,
}

/// A log, and the images from which it can be replayed.
pub trait History: Send + Sync {
    /// Positions of the images, oldest first.
    fn images(&self) -> Vec<Position>;

    /// Opens an image. The caller must read it to its end, because only there is the checksum of the whole file
    /// verified.
    ///
    /// # Errors
    /// If the image can't be opened.
    fn image(&self, at: Position) -> Result<Box<dyn Read + '_>, OfflineError>;

    /// The last purged entry. None if the log is complete.
    fn purged(&self) -> Option<Position>;

    /// Index of the oldest image, before which no replay can begin. None if the log is complete, because then a replay
    /// needs no image, or if there is no image.
    #[must_use]
    fn earliest_start(&self) -> Option<LogIndex> {
        self.images().first().filter(|_| self.purged().is_some()).map(|image| image.index)
    }

    /// The last entry of the log or of the newest image, whichever is later.
    fn last(&self) -> Option<Position>;

    /// The last index that is known to be committed, if any is.
    fn committed(&self) -> Option<LogIndex>;

    /// Reads existing entries of `from..to`: at least one if there are any, and no more once `bytes_max` bytes have
    /// been read.
    ///
    /// # Errors
    /// If an entry can't be read or is damaged.
    fn entries(&self, from: LogIndex, to: LogIndex, bytes_max: usize) -> Result<Vec<HistoryEntry>, OfflineError>;

    fn modules(&self) -> Arc<dyn ModuleSource>;

    /// The digests that the cluster had after the entry at `index`. A replay fails unless it reproduces all of them.
    fn recorded_digests(&self, _index: LogIndex) -> &[RecordedDigest] {
        &[]
    }

    /// The error for a module that [`Self::modules`] didn't return: it can't be read, or it doesn't exist.
    fn no_module(&self, hash: ModuleHash) -> OfflineError {
        OfflineError::NoModule(hash)
    }
}

/// Finds the first entry of `from..=until` that is for the machine. In a complete log, that is the genesis entry.
pub(crate) fn first_entry(
    history: &dyn History,
    from: LogIndex,
    until: LogIndex,
) -> Result<Option<(Position, Entry)>, OfflineError> {
    let mut next = from;
    while next <= until {
        let batch = history.entries(next, until.next(), 0)?;
        next = batch.last().ok_or(OfflineError::Missing(next))?.position.index.next();
        for logged in batch {
            if let Some(entry) = logged.decode()? {
                return Ok(Some((logged.position, entry)));
            }
        }
    }
    Ok(None)
}

/// Modules in memory, and those of another source.
#[derive(Default)]
pub struct Modules {
    own: BTreeMap<ModuleHash, Bytes>,
    others: Option<Arc<dyn ModuleSource>>,
}

impl Modules {
    /// Looks for added modules first, and then in `others`.
    #[must_use]
    pub fn with_fallback(others: Arc<dyn ModuleSource>) -> Self {
        Self { own: BTreeMap::new(), others: Some(others) }
    }

    /// Adds a module, and returns its hash.
    pub fn add(&mut self, bytes: Bytes) -> ModuleHash {
        let hash = replicator_machine::load::hash(&bytes);
        self.own.insert(hash, bytes);
        hash
    }
}

impl ModuleSource for Modules {
    fn module(&self, hash: &ModuleHash) -> Option<Bytes> {
        let own = self.own.get(hash).cloned();
        own.or_else(|| self.others.as_ref().and_then(|others| others.module(hash)))
    }
}
