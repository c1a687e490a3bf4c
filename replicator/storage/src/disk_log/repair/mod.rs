//! Repairs a corrupt log: intact records keep their offsets, and lost entries are fetched from peers.
//!
//! A corrupt log has *holes*: ranges that were durable but no longer hold intact records ([`survey`]). Each hole is
//! refilled to its exact size ([`fill`]), because the checksums of later records depend on their offsets. If the last
//! blocks fail with `EIO`, the log's end is restored too ([`end`]). No durable entry or truncation is ever undone, so
//! the node keeps its disk id and its promises.
//!
//! The repaired log is validated by a replay ([`rebuild`]). Each repaired segment is then written to a new file,
//! fsynced, and renamed over the old file, last segment first ([`rewrite`]). A crash leaves each segment either
//! repaired or unchanged, and the next start resumes the repair.

mod damaged;
mod end;
mod fill;
mod reading;
mod rebuild;
mod rewrite;
mod survey;

use std::{fmt, io};

use replicator_types::{LogIndex, Position};

pub use self::damaged::DamagedLog;
use self::rebuild::LogRebuilder;
use super::{
    DiskLog,
    scanner::Scan,
    watermark::{self, FoundWatermark},
};
use crate::{LogRecord, NodeDir, Repair, StorageError, error::at_byte};

/// The peers from which a repair fetches the entries that a corrupt log has lost.
pub trait EntrySource {
    /// Fetches a nonempty prefix of the entries in `from..to` from a peer whose log contains `anchor`, with the
    /// position before `from` if the peer knows it. If `from == to`, fetches only that position.
    ///
    /// # Errors
    /// If no peer can supply the entries, temporarily or permanently.
    fn entries(&mut self, from: LogIndex, to: LogIndex, anchor: Position) -> Result<PeerEntries, EntriesUnavailable>;

    /// Requests the last log position of every other voter, and returns the highest. The log that ends there contains
    /// every committed entry that this node may have lost.
    ///
    /// # Errors
    /// If a voter doesn't respond, or if this node may be the only holder of committed entries, as in a chain. The
    /// default implementation always fails.
    fn newest(&mut self) -> Result<Option<Position>, EntriesUnavailable> {
        Err(EntriesUnavailable::Never("it is unknown which entries were acknowledged".into()))
    }
}

/// A peer's response to [`EntrySource::entries`].
#[derive(Debug, Clone)]
pub struct PeerEntries {
    /// Name of the peer.
    pub from: String,
    /// The position directly before the first requested entry, which may be purged. `None` if the peer doesn't know it,
    /// or if the requested entry has index 0.
    pub before: Option<Position>,
    /// The peer's entries, with contiguous indexes.
    pub records: Vec<LogRecord>,
}

/// Why the entries that a corrupt log has lost can't be fetched.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EntriesUnavailable {
    /// A peer that may have the entries doesn't respond. A retry may succeed.
    #[error("{0}")]
    NotNow(String),
    /// Retrying is useless, for example because all peers have responded and none has the entries.
    #[error("{0}")]
    Never(String),
}

/// Why a log wasn't repaired. Parts that were already repaired stay valid.
#[derive(Debug, thiserror::Error)]
pub enum RepairError {
    /// A peer that may have the lost entries doesn't respond. A retry may succeed.
    #[error("{damage} Its entries are asked of the peers, which is tried again until it is decided: {why}")]
    NotNow {
        /// Description of the corruption.
        damage: String,
        /// Which peers were asked, and which entries are missing.
        why: String,
    },
    /// The log can't be repaired, for the reason that the error names, or a file can't be read or written.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

/// Why a repair can't continue.
#[derive(Debug, thiserror::Error)]
enum RepairObstacle {
    #[error(transparent)]
    Withheld(#[from] EntriesUnavailable),
    #[error(transparent)]
    Storage(#[from] StorageError),
}

fn permanent_obstacle(why: impl Into<String>) -> RepairObstacle {
    EntriesUnavailable::Never(why.into()).into()
}

impl DiskLog {
    /// Repairs the log called `name` if it is corrupt, so that [`Self::open`] accepts it. The result is durable on
    /// return. `images` names the directory of the log's images (state machine snapshots): lost entries that an image
    /// covers are purged instead of fetched.
    ///
    /// Returns the repairs made, which are none if the log is intact or doesn't exist.
    ///
    /// # Errors
    /// [`RepairError::NotNow`] if a retry may succeed. [`StorageError::Damaged`], with the reason, if the log is beyond
    /// repair. [`StorageError::Io`] if the disk can't read data that no peer has; a later read may succeed.
    pub fn repair_with_peers(
        dir: &NodeDir,
        name: &str,
        images: Option<&str>,
        source: &mut dyn EntrySource,
    ) -> Result<Vec<Repair>, RepairError> {
        let path = dir.path().join(name);
        let _claim = dir.claim(&path)?;
        let Some(tag) = dir.meta().logs.get(name).copied().filter(|_| path.is_dir()) else { return Ok(Vec::new()) };
        let FoundWatermark { watermark, is_final, .. } = watermark::read(&path, tag)?;
        let damage = match Scan::read(&path, tag, watermark) {
            Ok(_) => return Ok(Vec::new()),
            Err(damage) if damage.is_unread() || matches!(damage, StorageError::Damaged { .. }) => damage,
            Err(error) => return Err(error.into()),
        };
        let rebuilder = LogRebuilder {
            path: &path,
            tag,
            watermark,
            images: images.map(|images| dir.path().join(images)),
            is_final,
        };
        match rebuilder.repair(source) {
            Ok(repairs) => Ok(repairs),
            Err(RepairObstacle::Storage(error)) => Err(error.into()),
            Err(RepairObstacle::Withheld(EntriesUnavailable::NotNow(why))) => {
                Err(RepairError::NotNow { damage: place_of(&damage), why })
            }
            Err(RepairObstacle::Withheld(EntriesUnavailable::Never(why))) => Err(with_reason(damage, &why).into()),
        }
    }
}

/// Formats a corruption error with its file and offset, but without the advice to the operator.
fn place_of(damage: &StorageError) -> String {
    match damage {
        StorageError::Damaged { path, offset, what } => format!("{}{}: {what}.", path.display(), at_byte(*offset)),
        other => format!("{other}."),
    }
}

fn with_reason(damage: StorageError, why: &str) -> StorageError {
    let told = |what: &dyn fmt::Display| format!("{what}; and it can't be repaired from a peer: {why}");
    match damage {
        StorageError::Damaged { path, offset, what } => StorageError::Damaged { path, offset, what: told(&what) },
        StorageError::Io { path, action, source } => {
            StorageError::Io { path, action, source: io::Error::other(told(&source)) }
        }
        other => other,
    }
}
