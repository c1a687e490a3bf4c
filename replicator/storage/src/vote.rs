//! Stores the last vote in its own file, which is overwritten in place so that a vote costs one flush.
//!
//! Meanwhile `meta` holds the *ceiling*: a vote in a later term that this replica hasn't reached, and thus an upper
//! bound for all its votes. If the `vote` file is corrupt or lost, the node votes only above the ceiling, and so never
//! twice in one term.

use std::path::Path;

use replicator_types::codec::Format;
use serde::{Deserialize, Serialize};

use crate::{
    FirstFailure, NodeDir, StorageError, atomic_file,
    disk_log::block_file::{BLOCK_BYTES, BlockBuffer, BlockFile, Durability},
    sealed_file, spare,
};

const VOTE_FILE: &str = "vote";
const MAGIC: [u8; 8] = *b"RPLVOTE\n";
/// Offset of the length field in a [`sealed_file`].
const LENGTH_AT: usize = 8;
const SEAL_BYTES: usize = 8 + 4 + 32;

/// The content of the file `vote`: both votes are in the strategy's own encoding.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct StoredVote {
    /// The ceiling that `meta` holds while `vote` is valid. If `meta` holds another value, that value counts instead.
    ceiling: Vec<u8>,
    vote: Vec<u8>,
}

impl Format for StoredVote {
    const WHAT: &'static str = "file with a vote";
}

/// The cached state of the `vote` file.
pub(crate) struct VoteFile {
    stored: Option<StoredVote>,
    /// The first failed write of the file. After it, its content is unknown.
    failed: Option<FirstFailure>,
}

impl VoteFile {
    pub(crate) fn open(dir: &Path) -> Self {
        Self { stored: read(dir), failed: None }
    }
}

impl NodeDir {
    /// Returns the strategy's last vote in its own encoding, or the ceiling ([`Self::save_vote`]) if the `vote` file
    /// was lost.
    #[must_use]
    pub fn vote(&self) -> Option<Vec<u8>> {
        let (file, meta) = (self.vote_file(), self.meta());
        let valid = file.stored.as_ref().filter(|stored| Some(&stored.ceiling) == meta.vote.as_ref());
        valid.map(|stored| stored.vote.clone()).or_else(|| meta.vote.clone())
    }

    /// Persists `vote`, usually with a single flush. Blocks while the disk is full.
    ///
    /// `ceiling` is a higher vote that is never cast itself. It takes the place of `vote` if the `vote` file is lost or
    /// corrupt. Reuse one ceiling for many votes, because each new ceiling costs an update of `meta`.
    ///
    /// # Errors
    /// As [`Self::update`], except for a full disk.
    pub fn save_vote(&self, vote: Vec<u8>, ceiling: Vec<u8>) -> Result<(), StorageError> {
        let stored = StoredVote { ceiling, vote };
        spare::wait_for_space(|| self.try_save_vote(&stored))
    }

    fn try_save_vote(&self, stored: &StoredVote) -> Result<(), StorageError> {
        let mut file = self.vote_file();
        if let Some(first) = &file.failed {
            return Err(StorageError::failed(first.clone()));
        }
        // Write the vote even if it is unchanged. A vote that was read on open may be only in the page cache, if the
        // previous process died during its flush.
        if let Err(error) = write(self.path(), stored) {
            if !error.is_full() {
                file.failed = Some(FirstFailure::of(&error));
            }
            return Err(error);
        }
        file.stored = Some(stored.clone());
        if self.meta().vote.as_ref() == Some(&stored.ceiling) {
            return Ok(()); // Skip `update`, whose lock may be held for several flushes.
        }
        // Update `meta` last. In the opposite order, a crash could make a stale vote in the `vote` file valid again.
        self.update(|meta| meta.vote = Some(stored.ceiling.clone()))
    }
}

/// Reads the `vote` file. Returns `None` if it is missing, unreadable or corrupt, which is safe because the ceiling in
/// `meta` then counts.
fn read(dir: &Path) -> Option<StoredVote> {
    let path = dir.join(VOTE_FILE);
    let damaged = |what| StorageError::damaged(&path, None, what);
    let read = atomic_file::read(&path).transpose()?.and_then(|block| {
        // Zeros follow the value up to the end of the block.
        let length = block.get(LENGTH_AT..).and_then(|rest| rest.first_chunk()).map_or(0, |n| u32::from_be_bytes(*n));
        let sealed = block.get(..SEAL_BYTES.saturating_add(length as usize)).unwrap_or(&block);
        sealed_file::decode(&MAGIC, &path, sealed, damaged)
    });
    read.inspect_err(|error| tracing::warn!(%error, "the last vote is lost; this node votes in later terms")).ok()
}

/// Durably writes the `vote` file. An existing file is overwritten in place, so a crash may tear it.
fn write(dir: &Path, stored: &StoredVote) -> Result<(), StorageError> {
    let sealed = sealed_file::encode(&MAGIC, stored);
    let mut block = BlockBuffer::new(BLOCK_BYTES);
    block[..sealed.len()].copy_from_slice(&sealed);
    let path = dir.join(VOTE_FILE);
    spare::with_reserved_space(dir, || match path.is_file() {
        true => BlockFile::open(&path, true, Durability::EachWrite)?.write(&block, 0),
        false => atomic_file::replace(&path, &block),
    })
}
