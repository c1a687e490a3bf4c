//! The head of a saved snapshot: a description of its content, with the length and SHA-256 of everything that follows.

use std::path::Path;

use bytes::Bytes;
use replicator_types::{ModuleHash, codec::Format};
use serde::{Deserialize, Serialize};

use crate::{ImageManifest, StorageError, module_store, sealed_file};

const MAGIC: [u8; 8] = *b"RPLSAVE\n";
/// Size of a head's magic bytes and length field, which come first.
pub(super) const START_BYTES: usize = 12;
const CHECKSUM_BYTES: usize = 32;
/// Maximum size of a head's body. A typical body has a few hundred bytes, plus the Raft membership.
const BODY_BYTES_MAX: usize = 1 << 20;

/// Where, when and by which program a snapshot was saved. Only for display.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedOrigin {
    /// Name of the node that saved the snapshot.
    pub node: String,
    /// The cluster's mode: `majority` or `chain`.
    pub mode: String,
    /// The version of the program that saved the snapshot.
    pub program: String,
    /// When the snapshot was saved, in microseconds since 1970 by the clock of the node that saved it.
    pub saved_us: i64,
}

/// A module in a saved snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedModule {
    pub hash: ModuleHash,
    /// The module's size.
    pub bytes: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedSnapshotHead {
    /// The manifest of the image, with its cluster, lineage, position, digest and time.
    pub manifest: ImageManifest,
    /// The modules in the file, in order.
    pub modules: Vec<SavedModule>,
    pub origin: SavedOrigin,
}

impl Format for SavedSnapshotHead {
    const WHAT: &'static str = "saved snapshot";
}

impl SavedSnapshotHead {
    pub(super) fn new(manifest: ImageManifest, modules: &[Bytes], origin: SavedOrigin) -> Self {
        let module = |bytes: &Bytes| SavedModule { hash: module_store::hash_of(bytes), bytes: bytes.len() as u64 };
        Self { manifest, modules: modules.iter().map(module).collect(), origin }
    }

    pub(super) fn to_bytes(&self) -> Vec<u8> {
        sealed_file::encode(&MAGIC, self)
    }

    /// Returns the total size of the modules and the data file, or `None` if it overflows, which makes the head
    /// invalid.
    pub(super) fn following(&self) -> Option<u64> {
        self.modules.iter().try_fold(self.manifest.data_bytes, |sum, module| sum.checked_add(module.bytes))
    }

    /// Returns the size of the whole head, given its first bytes. Fails if the magic is wrong or the length exceeds
    /// [`BODY_BYTES_MAX`].
    pub(super) fn size(path: &Path, start: &[u8; START_BYTES]) -> Result<usize, StorageError> {
        let damaged = |offset, what: &str| StorageError::damaged_save(path, offset, what);
        let (magic, length) = start.split_at(MAGIC.len());
        if magic != MAGIC {
            return Err(damaged(0, "it is no saved snapshot: its first bytes are not those of one"));
        }
        let body = u32::from_be_bytes(length.try_into().expect("4 of the 12 bytes")) as usize;
        if body > BODY_BYTES_MAX {
            return Err(damaged(MAGIC.len() as u64, "its head is longer than any"));
        }
        Ok(START_BYTES + body + CHECKSUM_BYTES)
    }

    /// Decodes a complete head. Also returns its SHA-256, which identifies the whole file.
    pub(super) fn from_bytes(path: &Path, bytes: &[u8]) -> Result<(Self, [u8; CHECKSUM_BYTES]), StorageError> {
        let damaged = |what: String| StorageError::damaged_save(path, 0, format!("its head: {what}"));
        let head: Self = sealed_file::decode(&MAGIC, path, bytes, damaged)?;
        head.manifest.check_version(path)?;
        let seal = bytes.last_chunk().expect("a head that was decoded has a checksum");
        Ok((head, *seal))
    }
}
