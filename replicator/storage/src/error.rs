//! The storage errors. Their messages tell the operator what to do next.

use std::{fmt, io, path::PathBuf, sync::Arc};

use replicator_types::{ModuleHash, Position, codec::CodecError};

/// Advice about a corrupt directory, for error messages.
const DAMAGE_REMEDY: &str = "Nothing was changed. If the disk is healthy and other nodes have the data, start the node with --rejoin: it takes \
                            everything from its peers, and keeps this data directory's content. If this is the only copy, keep it, and restore a \
                            backup into another directory";

/// Advice about a corrupt image.
const IMAGE_DAMAGE_REMEDY: &str = "Nothing was changed. Fetch this snapshot again from a peer, or take an older one, if the log \
                                     reaches back to it";

/// Advice about a corrupt saved snapshot.
const SAVED_SNAPSHOT_DAMAGE_REMEDY: &str =
    "Nothing was changed. Use another copy of the file, or save the snapshot again";

/// Why a file operation failed, or why files can't be used.
#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    /// The operating system reported an error.
    #[error("can't {action} {}: {source}", path.display())]
    Io {
        path: PathBuf,
        /// The failed operation, as a verb.
        action: &'static str,
        source: io::Error,
    },
    /// An fsync failed for a reason other than a full disk. The disk's content is then unknown, and a retry may falsely
    /// succeed, so the process must exit immediately.
    #[error("can't fsync {}: {source}", path.display())]
    NotDurable { path: PathBuf, source: io::Error },
    /// Durable data is corrupt or missing. The files are left unchanged. If they belong to a log,
    /// [`crate::DiskLog::repair_with_peers`] may be able to repair it.
    #[error("{}{}: {what}. {DAMAGE_REMEDY}", path.display(), at_byte(*offset))]
    Damaged {
        path: PathBuf,
        /// Where in the file the corruption begins, if known.
        offset: Option<u64>,
        /// Description of the corruption.
        what: String,
    },
    /// Another process has locked the data directory, or this process already has the log or image store open.
    #[error("{} is in use by {}; two nodes can't share a data directory", path.display(), holder(*pid))]
    Locked {
        path: PathBuf,
        /// Process id of the lock's holder, if known.
        pid: Option<u32>,
    },
    /// The directory isn't a node's data directory: it has no `meta` file.
    #[error("{} holds no node: it has no file {:?}; name the directory that is `data_dir` in the node's configuration", .0.display(), crate::meta::META_FILE)]
    NoNode(PathBuf),
    /// The directory isn't empty, but its files don't belong to a node.
    #[error("{} is no node's data directory: it holds {what}; name an empty directory, or the one that the node had", path.display())]
    Foreign {
        path: PathBuf,
        /// The names of some files in the directory.
        what: String,
    },
    /// An operator's recovery or restore of the data directory is unfinished.
    #[error(
        "{}: a recovery or restore of this data directory was begun and has not ended; run the same command with it again: `replicator recover`, or \
         `replicator snapshot restore`",
        .0.display()
    )]
    Recovering(PathBuf),
    /// The data directory belongs to another node, or lacks the requested log.
    #[error("{}: {what}; give this node its own data directory, or correct its configuration", path.display())]
    NotOurs {
        path: PathBuf,
        /// Description of the mismatch.
        what: String,
    },
    /// The file has a format version that this program doesn't support.
    #[error("{}: {source}", path.display())]
    Version {
        path: PathBuf,
        /// The version in the file, and the supported one.
        source: CodecError,
    },
    /// The file's checksums are valid, but this program can't decode it. That is a bug, not corruption. All replicas
    /// may have the same file, so it must never be deleted or overwritten.
    #[error(
        "{}: this program can't read it, although its checksums are right: {what}. The program is at fault, and not the disk. Nothing was \
         changed; keep the data directory, report this, and start the node with a newer program",
        path.display()
    )]
    Misread { path: PathBuf, what: String },
    /// An append, truncation or purge conflicts with the log's positions. The log is unchanged.
    #[error("the log ends at {}: {what}", end(*last))]
    NotContiguous {
        /// The last position of the log.
        last: Option<Position>,
        /// The rejected operation.
        what: String,
    },
    /// A record's payload exceeds the log's size limit. The log is unchanged.
    #[error("a record of {bytes} bytes; the log takes at most {bytes_max}")]
    TooLarge { bytes: usize, bytes_max: usize },
    /// An image (state machine snapshot) is corrupt. The caller may fall back to an older image, or fetch one from a
    /// peer.
    #[error("{}{}: {what}. {IMAGE_DAMAGE_REMEDY}", path.display(), at_byte(*offset))]
    DamagedImage {
        path: PathBuf,
        /// Where in the file the corruption begins, if known.
        offset: Option<u64>,
        /// Description of the corruption.
        what: String,
    },
    /// A saved snapshot (a backup file) is corrupt.
    #[error("{}{}: {what}. {SAVED_SNAPSHOT_DAMAGE_REMEDY}", path.display(), at_byte(*offset))]
    DamagedSave {
        path: PathBuf,
        /// Where in the file the corruption begins, if known.
        offset: Option<u64>,
        /// Description of the corruption.
        what: String,
    },
    /// The file exists already and may not be replaced.
    #[error("{} exists already, and is left as it is; name another file, or say that it may be replaced", .0.display())]
    Exists(PathBuf),
    /// The directory for a new node isn't empty.
    #[error("{} isn't empty: it holds {what}. Nothing was changed; name an empty directory, or one that doesn't exist", path.display())]
    NotEmpty {
        path: PathBuf,
        /// The names of some files in the directory.
        what: String,
    },
    /// The node's store lacks a module that an image needs.
    #[error("{} doesn't hold the module {hash}, which its image needs; take the image of another node", path.display())]
    NoModule { path: PathBuf, hash: ModuleHash },
    /// There is no image at this position.
    #[error("{} has no snapshot at {position}; list what it has", path.display())]
    NoImage { path: PathBuf, position: Position },
    /// A received piece of an image has the wrong offset. Nothing was written.
    #[error("a piece at byte {offset} of a snapshot, and the next one wanted is at {wanted}; send from there")]
    PieceOutOfOrder {
        /// The offset of the piece.
        offset: u64,
        /// The offset at which the received part ends, where the next piece must begin.
        wanted: u64,
    },
    /// A piece of an image was corrupted in transit. Nothing was written.
    #[error("the piece at byte {offset} of a snapshot was damaged on its way; send it again")]
    PieceDamaged { offset: u64 },
    /// Another task of this process is writing or receiving the same image.
    #[error("{} is being {what} by somebody else in this process; wait for that to end", path.display())]
    Busy {
        path: PathBuf,
        /// The other task's activity, for the message: "written" or "received".
        what: &'static str,
    },
    /// The disk is full, or a quota or file size limit was reached. The operation may succeed once space is freed.
    #[error("the disk of {} is full: {needed} bytes are needed, and {free} are free; {}", path.display(), crate::disk_room::remedy(*needed, *free))]
    Full {
        path: PathBuf,
        /// How many bytes are needed.
        needed: u64,
        /// How many bytes the file system reports as free for this process. This can be more than needed if a quota is
        /// exhausted.
        free: u64,
    },
    /// An earlier write or fsync failed, so the disk's content is unknown. The process must be restarted.
    #[error("storage has failed, and takes no more writes until the node is started again: {0}")]
    Failed(FirstFailure),
}

/// The error that made a log or file stop accepting writes. All later writes return it as [`StorageError::Failed`].
#[derive(Debug, Clone)]
pub struct FirstFailure {
    what: Arc<str>,
    /// The original error's [`StorageError::is_damage`].
    is_damage: bool,
}

impl FirstFailure {
    /// Captures the message and classification of `error`, which can't be cloned itself.
    pub(crate) fn of(error: &StorageError) -> Self {
        match error {
            StorageError::Failed(first) => first.clone(),
            error => Self { what: error.to_string().into(), is_damage: error.is_damage() },
        }
    }
}

impl<T: Into<Arc<str>>> From<T> for FirstFailure {
    fn from(what: T) -> Self {
        Self { what: what.into(), is_damage: false }
    }
}

impl fmt::Display for FirstFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.what)
    }
}

impl StorageError {
    /// True if a file is corrupt, has unknown content after a failed fsync, or has a format that this program can't
    /// read. False for other I/O errors, which may be transient.
    #[must_use]
    pub const fn is_damage(&self) -> bool {
        matches!(
            self,
            Self::Damaged { .. }
                | Self::DamagedImage { .. }
                | Self::DamagedSave { .. }
                | Self::Version { .. }
                | Self::Misread { .. }
                | Self::NotDurable { .. }
                | Self::Failed(FirstFailure { is_damage: true, .. })
        )
    }

    /// True if an fsync has failed for another reason than a full disk ([`Self::NotDurable`]).
    #[must_use]
    pub const fn is_failed_fsync(&self) -> bool {
        matches!(self, Self::NotDurable { .. })
    }

    /// True if opening or reading a file failed with `EIO`. The data may be replaced from a copy. But the error may be
    /// transient, so it never justifies deleting data that could be intact.
    #[must_use]
    pub fn is_unread(&self) -> bool {
        matches!(self, Self::Io { action: "open" | "read", source, .. } if is_lost(source))
    }

    /// True if the disk was full. The operation can then be repeated.
    #[must_use]
    pub fn is_full(&self) -> bool {
        match self {
            Self::Full { .. } => true,
            Self::Io { source, .. } => crate::disk_room::is_full(source),
            _ => false,
        }
    }

    /// Returns a `map_err` adapter for a file operation. `action` is a verb for the message, and also classifies the
    /// error: a failed "fsync" becomes [`Self::NotDurable`], unless the disk was full, in which case the data can be
    /// rewritten.
    pub(crate) fn io(action: &'static str, path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> Self {
        let path = path.into();
        move |source| {
            if action == "fsync" && !crate::disk_room::is_full(&source) {
                Self::NotDurable { path, source }
            } else {
                Self::Io { path, action, source }
            }
        }
    }

    /// Converts an `EIO` on read into [`Self::Damaged`]. Use it for files that can be restored from a copy.
    pub(crate) fn unread_is_damage(self) -> Self {
        match &self {
            Self::Io { path, source, .. } if self.is_unread() => {
                Self::damaged(path, None, format!("the disk can't read it: {source}"))
            }
            _ => self,
        }
    }

    pub(crate) fn version(path: impl Into<PathBuf>) -> impl FnOnce(CodecError) -> Self {
        let path = path.into();
        move |source| Self::Version { path, source }
    }

    pub(crate) fn misread(path: impl Into<PathBuf>, what: impl Into<String>) -> Self {
        Self::Misread { path: path.into(), what: what.into() }
    }

    pub(crate) fn damaged(path: impl Into<PathBuf>, offset: impl Into<Option<u64>>, what: impl Into<String>) -> Self {
        Self::Damaged { path: path.into(), offset: offset.into(), what: what.into() }
    }

    pub(crate) fn damaged_image(
        path: impl Into<PathBuf>,
        offset: impl Into<Option<u64>>,
        what: impl Into<String>,
    ) -> Self {
        Self::DamagedImage { path: path.into(), offset: offset.into(), what: what.into() }
    }

    pub(crate) fn damaged_save(
        path: impl Into<PathBuf>,
        offset: impl Into<Option<u64>>,
        what: impl Into<String>,
    ) -> Self {
        Self::DamagedSave { path: path.into(), offset: offset.into(), what: what.into() }
    }

    pub(crate) fn failed(first: impl Into<FirstFailure>) -> Self {
        Self::Failed(first.into())
    }
}

/// True for `EIO`: a bad sector, a checksum failure in the file system, or a temporarily unavailable disk.
pub(crate) fn is_lost(error: &io::Error) -> bool {
    error.raw_os_error() == Some(rustix::io::Errno::IO.raw_os_error())
}

/// Formats an offset as a suffix for a file name, such as `, byte 4096`. Empty for `None`.
pub(crate) fn at_byte(offset: Option<u64>) -> String {
    offset.map_or_else(String::new, |offset| format!(", byte {offset}"))
}

fn holder(pid: Option<u32>) -> String {
    pid.map_or_else(|| "another process".into(), |pid| format!("process {pid}"))
}

fn end(last: Option<Position>) -> String {
    last.map_or_else(|| "its beginning".into(), |last| last.to_string())
}
