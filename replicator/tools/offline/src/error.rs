//! Errors of the offline engine.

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
        /// Reason for the failure.
        source: ImageError,
    },
    /// An entry can't be decoded.
    #[error("entry {position} can't be read: {source}")]
    Entry {
        /// Position of the entry that can't be decoded.
        position: Position,
        source: CodecError,
    },
    /// The machine stopped at an entry.
    #[error("entry {position} can't be applied: {source}")]
    Halt {
        position: Position,
        /// Reason why the machine stopped.
        source: Halt,
    },
    #[error("the query can't be answered: {0}")]
    Query(Halt),
    #[error("can't use a temporary file: {0}; TMPDIR names the folder for such files")]
    Scratch(std::io::Error),
    #[error("can't read the tables of the state: {0}")]
    Tables(#[from] rusqlite::Error),
    /// The machine can't write an image.
    #[error(transparent)]
    NoImage(#[from] ImageUnavailable),
    /// The history has neither entries nor an image.
    #[error("there is nothing to replay: the log has no entries, and there is no image")]
    Empty,
    /// The log begins after the wanted index, and no image at or below it can be used.
    #[error(
        "index {wanted} can't be reached: the log begins after entry {purged}, and {}; give an index from {purged} on, or another node's folder",
        images(*first_image)
    )]
    Unreachable {
        /// Log index that the replay should reach.
        wanted: LogIndex,
        /// Log index of the last purged entry.
        purged: LogIndex,
        /// Log index of the oldest image. None if there is no image.
        first_image: Option<LogIndex>,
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
    /// The replay has another digest than the cluster had.
    #[error("after entry {0}, the replay has another state than the cluster had")]
    Differs(LogIndex),
    /// The module can't replace the active one.
    #[error("the module would be refused if it were activated: {0}")]
    ModuleRefused(ActivationRefusal),
    /// The module would be compared with itself.
    #[error("module {0} is the one that runs: there is nothing to compare")]
    SameModule(ModuleHash),
    /// A statement of a migration would fail in a step after its swap.
    #[error("a migration would fail after the swap: {0}")]
    Backfill(String),
    /// The module has failed to list the runs of its workflows.
    #[error("the runs of workflows can't be listed: {0}")]
    Runs(String),
    /// A module that the history needs is missing.
    #[error(
        "module {0} is not in the folder; start the node, which fetches it from its peers, or take another node's folder"
    )]
    NoModule(ModuleHash),
}

fn images(first: Option<LogIndex>) -> String {
    first.map_or_else(|| "there is no image".into(), |first| format!("the first image is of entry {first}"))
}

impl OfflineError {
    /// Returns a function that converts errors of writing or restoring a logical state, for a machine at `position`.
    pub(crate) fn at(position: Position) -> impl Fn(SwapError) -> Self {
        move |error| match error {
            SwapError::Refused(refusal) => Self::ModuleRefused(refusal),
            SwapError::Halt(source) => Self::Halt { position, source },
        }
    }

    /// Whether the error means damaged files, and not a wrong request.
    #[must_use]
    pub const fn is_damage(&self) -> bool {
        match self {
            Self::Storage(error) => error.is_damage(),
            Self::Fixture(error) => error.is_damage(),
            Self::Image { source, .. } => !matches!(source, ImageError::Refused(_)),
            Self::Entry { .. } | Self::Missing(_) | Self::Differs(_) => true,
            _ => false,
        }
    }
}
