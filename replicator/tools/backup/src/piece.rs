//! A piece of the log: consecutive entries, with all that is needed to replay them and to check the result.

use bytes::Bytes;
use replicator_machine::{Command, Entry};
use replicator_offline::{HistoryEntry, RecordedDigest};
use replicator_types::codec::{self, Format};
use serde::{Deserialize, Serialize};

use crate::{
    BackupError, HistoryId, Store,
    names::{ObjectName, PieceName},
    store::OBJECT_BYTES_MAX,
};

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Piece {
    pub(crate) entries: Vec<HistoryEntry>,
    /// The replica's digests after some of the entries, in log order.
    pub(crate) digests: Vec<RecordedDigest>,
    /// The wasm module, if the first entry activates one. No other entry of a piece is an activation.
    pub(crate) module: Option<Bytes>,
}

impl Format for Piece {
    const WHAT: &'static str = "piece of a backup's log";
}

impl Piece {
    pub(crate) fn encode(self) -> Vec<u8> {
        let encoded = codec::encode(&self);
        drop(self);
        lz4_flex::block::compress_prepend_size(&encoded)
    }

    /// Decodes the content of the object `name`.
    pub(crate) fn decode(history: HistoryId, name: PieceName, content: &[u8]) -> Result<Self, BackupError> {
        let sized = lz4_flex::block::uncompressed_size(content).ok().filter(|(bytes, _)| *bytes <= OBJECT_BYTES_MAX);
        let encoded = sized.and_then(|(bytes, block)| lz4_flex::block::decompress(block, bytes).ok());
        let fits = |piece: &Self| piece.entries.iter().map(|entry| entry.position.index.0).eq(name.first..=name.last);
        encoded.and_then(|encoded| codec::decode(&encoded).ok()).filter(fits).ok_or_else(|| {
            BackupError::Damaged(format!(
                "{history}/{} doesn't have the entries that it names",
                ObjectName::Piece(name)
            ))
        })
    }

    pub(crate) async fn get(store: &Store, history: HistoryId, name: PieceName) -> Result<Self, BackupError> {
        Self::decode(history, name, &store.get(history, ObjectName::Piece(name)).await?)
    }

    /// Returns the running digest after the last entry, if the replica still had it.
    pub(crate) fn last_digest(&self) -> Option<u64> {
        let (recorded, last) = self.digests.last().zip(self.entries.last())?;
        (recorded.index == last.position.index).then_some(recorded.digest.0)
    }
}

/// Returns the first index at which two overlapping runs of consecutive entries differ.
pub(crate) fn find_difference(one: &[HistoryEntry], other: &[HistoryEntry]) -> Option<u64> {
    let first = one.first()?.position.index.max(other.first()?.position.index);
    let [one, other] = [one, other].map(|run| &run[run.partition_point(|entry| entry.position.index < first)..]);
    one.iter().zip(other).find(|(one, other)| one != other).map(|(entry, _)| entry.position.index.0)
}

/// Returns the log's timestamp after `entry`, given the timestamp `before_us`. Mirrors the state machine's computation.
pub(crate) fn time_after(before_us: i64, entry: Option<&Entry>) -> i64 {
    match entry {
        Some(&Entry { time_us, command: Command::SetBack { from_us }, .. })
            if before_us >= from_us && from_us > time_us =>
        {
            time_us.max(0)
        }
        entry => before_us.max(entry.map_or(0, |entry| entry.time_us)),
    }
}
