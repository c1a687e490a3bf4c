//! Stores the last vote in its own file, which is overwritten in place so that a vote costs one flush.
//!
//! Meanwhile `meta` holds the *ceiling*: a vote in a later term that this replica hasn't reached, and thus an upper
//! bound for all its votes. If the `vote` file is corrupt or lost, or an older release ignores it, the node votes only
//! above the ceiling, and so never twice in one term.

use std::path::Path;

use replicator_types::codec::Format;
use serde::{Deserialize, Serialize};

use crate::{
    StorageError, atomic_file,
    disk_log::block_file::{BLOCK_BYTES, BlockBuffer, BlockFile, Durability},
    sealed_file, spare,
};

pub(crate) const VOTE_FILE: &str = "vote";
const MAGIC: [u8; 8] = *b"RPLVOTE\n";
/// Offset of the length field in a [`sealed_file`].
const LENGTH_AT: usize = 8;
const SEAL_BYTES: usize = 8 + 4 + 32;

/// The content of the file `vote`: both votes are in the strategy's own encoding.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct StoredVote {
    /// The ceiling that `meta` holds while `vote` is valid. If `meta` holds another value, that value counts instead.
    pub(crate) ceiling: Vec<u8>,
    pub(crate) vote: Vec<u8>,
}

impl Format for StoredVote {
    const WHAT: &'static str = "file with a vote";
}

/// Reads the `vote` file. Returns `None` if it is missing, unreadable or corrupt, which is safe because the ceiling in
/// `meta` then counts.
pub(crate) fn read(dir: &Path) -> Option<StoredVote> {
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
pub(crate) fn write(dir: &Path, stored: &StoredVote) -> Result<(), StorageError> {
    let sealed = sealed_file::encode(&MAGIC, stored);
    let mut block = BlockBuffer::new(BLOCK_BYTES);
    block[..sealed.len()].copy_from_slice(&sealed);
    let path = dir.join(VOTE_FILE);
    spare::with_reserved_space(dir, || match path.is_file() {
        true => BlockFile::open(&path, true, Durability::EachWrite)?.write(&block, 0),
        false => atomic_file::replace(&path, &block),
    })
}
