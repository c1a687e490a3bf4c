//! Errors of offline replays.

use std::path::PathBuf;

use replicator_machine::{ActivationRefusal, Halt, ImageError, ImageUnavailable, SwapError};
use replicator_storage::StorageError;
use replicator_types::{LogIndex, ModuleHash, Position, codec::CodecError};

use crate::FixtureError;

/// Why a history can't be replayed.
#[derive(Debug, thiserror::Error)]
pub enum OfflineError {
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error(transparent)]
    Fixture(#[from] FixtureError),
    /// The image that the replay should start from can't be used.
    #[error("the image at {position} can't be used: {source}")]
    Image {
        /// Position of the image's last entry.
        position: Position,
        source: ImageError,
    },
    /// An entry can't be decoded.
    #[error("entry {position} can't be read: {source}")]
    Entry { position: Position, source: CodecError },
    /// The state machine halted while applying an entry.
    #[error("entry {position} can't be applied: {source}")]
    Halt { position: Position, source: Halt },
    #[error("the query can't be answered: {0}")]
    Query(Halt),
    #[error("can't use a temporary file: {0}; TMPDIR names the folder for such files")]
    Scratch(std::io::Error),
    #[error("can't read the tables of the state: {0}")]
    Tables(#[from] rusqlite::Error),
    /// The state machine can't produce an image (a full snapshot).
    #[error(transparent)]
    NoImage(#[from] ImageUnavailable),
    /// The history has neither entries nor an image.
    #[error("there is nothing to replay: the log has no entries, and there is no image")]
    Empty,
    /// The log begins after the wanted index, and no image at or below it can be used.
    #[error(
        "index {wanted} can't be reached: the log begins after entry {purged}, and {}",
        describe_images(*purged, *first_image, damage)
    )]
    Unreachable {
        /// Log index that the replay should reach.
        wanted: LogIndex,
        /// Log index of the last purged entry.
        purged: LogIndex,
        /// Log index of the oldest image. None if there is no image.
        first_image: Option<LogIndex>,
        /// The errors of the corrupt images at or below `wanted`.
        damage: Vec<Self>,
    },
    /// The history ends before the wanted index.
    #[error("index {wanted} can't be reached: the last entry is {last}")]
    Beyond {
        /// Log index that the replay should reach.
        wanted: LogIndex,
        last: LogIndex,
    },
    /// The log lacks the entry with this index.
    #[error("entry {0} is missing in the log")]
    Missing(LogIndex),
    /// The replay has diverged: its digest after this entry differs from the cluster's.
    #[error("after entry {0}, the replay has another state than the cluster had")]
    Differs(LogIndex),
    /// The cluster would reject a swap to this module.
    #[error("the module would be rejected if it were activated: {0}")]
    ModuleRefused(ActivationRefusal),
    /// The candidate module is already the active module.
    #[error("module {0} is the one that runs: there is nothing to compare")]
    SameModule(ModuleHash),
    /// A migration's backfill, which runs in batches after the module swap, would fail.
    #[error("a migration would fail after the swap: {0}")]
    Backfill(String),
    /// The module has failed to examine its SQL statements.
    #[error("the module can't examine its statements: {0}")]
    Analysis(String),
    /// The module has failed to list the runs of its workflows.
    #[error("the runs of workflows can't be listed: {0}")]
    Runs(String),
    /// A module that the history needs is missing.
    #[error(
        "module {0} is not in the data directory; first put its file back as modules/{0}.wasm, or start the node, which fetches it from its peers"
    )]
    NoModule(ModuleHash),
    /// The file of a module that the history needs is corrupt.
    #[error("the module {} is corrupt: {what}; first put an intact copy of this file back", path.display())]
    CorruptModule { path: PathBuf, what: String },
}

/// Explains why no image helps in [`OfflineError::Unreachable`], and what to do.
fn describe_images(purged: LogIndex, first: Option<LogIndex>, damage: &[OfflineError]) -> String {
    if !damage.is_empty() {
        let damage: Vec<String> = damage.iter().map(ToString::to_string).collect();
        return format!("no image up to that index is intact: {}", damage.join("; "));
    }
    let first =
        first.map_or_else(|| "there is no image".into(), |first| format!("the first image is of entry {first}"));
    format!("{first}; give an index from {purged} on, or another node's data directory")
}

impl OfflineError {
    /// Returns a converter for errors from exporting or restoring a module's snapshot at log `position`.
    pub(crate) fn at(position: Position) -> impl Fn(SwapError) -> Self {
        move |error| match error {
            SwapError::Refused(refusal) => Self::ModuleRefused(refusal),
            SwapError::Halt(source) => Self::Halt { position, source },
        }
    }

    /// Returns true if the error indicates corrupt data rather than incorrect usage.
    #[must_use]
    pub const fn is_damage(&self) -> bool {
        match self {
            Self::Storage(error) => error.is_damage(),
            Self::Fixture(error) => error.is_damage(),
            Self::Image { source, .. } => !matches!(source, ImageError::Refused(_)),
            Self::Entry { .. } | Self::Missing(_) | Self::Differs(_) | Self::CorruptModule { .. } => true,
            _ => false,
        }
    }
}
