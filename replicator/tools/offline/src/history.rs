//! The input of a replay: images (state machine snapshots) to start from, the log, and the wasm modules.

use std::{collections::BTreeMap, io::Read, sync::Arc};

use bytes::Bytes;
use replicator_machine::{Entry, ModuleSource};
use replicator_types::{Digest, LogIndex, ModuleHash, Position, codec};
use serde::{Deserialize, Serialize};

use crate::OfflineError;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryEntry {
    pub position: Position,
    /// The encoded [`Entry`]. `None` for replication-internal entries, which the state machine never sees.
    pub entry: Option<Bytes>,
}

impl HistoryEntry {
    pub(crate) fn decode(&self) -> Result<Option<Entry>, OfflineError> {
        let decoded = self.entry.as_deref().map(codec::decode).transpose();
        decoded.map_err(|source| OfflineError::Entry { position: self.position, source })
    }
}

/// The hashes that a live replica computed after a log entry. A replay must reproduce them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordedDigest {
    pub index: LogIndex,
    /// The running digest.
    pub digest: Digest,
    /// The hash of the state, if the entry is a checkpoint.
    pub checkpoint: Option<Digest>,
}

/// A log, and the images (state machine snapshots) from which a replay can start.
pub trait History: Send + Sync {
    /// Positions of the images, oldest first.
    fn images(&self) -> Vec<Position>;

    /// Opens an image. The caller must read it to its end, where the file's checksum is verified.
    ///
    /// # Errors
    /// If the image can't be opened.
    fn image(&self, at: Position) -> Result<Box<dyn Read + '_>, OfflineError>;

    /// The last purged entry. None if the log is complete.
    fn purged(&self) -> Option<Position>;

    /// Returns the index of the oldest image if the log has been purged, since no replay can start earlier. Returns
    /// `None` if the log is complete or there is no image.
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
    /// If an entry can't be read or is corrupt.
    fn entries(&self, from: LogIndex, to: LogIndex, bytes_max: usize) -> Result<Vec<HistoryEntry>, OfflineError>;

    fn modules(&self) -> Arc<dyn ModuleSource>;

    /// The digests that the cluster had after the entry at `index`. A replay fails unless it reproduces all of them.
    fn recorded_digests(&self, _index: LogIndex) -> &[RecordedDigest] {
        &[]
    }

    /// Returns the error that explains why [`Self::modules`] didn't return the module `hash`: unreadable or missing.
    fn no_module(&self, hash: ModuleHash) -> OfflineError {
        OfflineError::NoModule(hash)
    }
}

/// Finds the first entry of `from..=until` that isn't replication-internal. In a complete log, that is the genesis
/// entry.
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

/// An in-memory set of wasm modules, with an optional fallback source.
#[derive(Default)]
pub struct Modules {
    own: BTreeMap<ModuleHash, Bytes>,
    others: Option<Arc<dyn ModuleSource>>,
}

impl Modules {
    /// Creates an empty set that falls back to `others` for unknown hashes.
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
