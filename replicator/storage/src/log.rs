//! The log storage interface that the replication strategies (Raft and chain replication) use.

use std::time::Duration;

use bytes::Bytes;
use replicator_types::{LogIndex, Position};
use serde::{Deserialize, Serialize};

use crate::StorageError;

/// An entry, as stored in the log and sent between nodes. Only the replication strategy interprets the payload.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogRecord {
    pub position: Position,
    pub payload: Bytes,
}

/// The bounds of a log, and its durable prefix.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LogEnds {
    /// The last purged entry. The log begins after it.
    pub purged: Option<Position>,
    /// The last appended entry, durable or not. Equals `purged` if the log is empty.
    pub last: Option<Position>,
    /// The last entry known to be durable. Invariant: `durable <= last`.
    pub durable: Option<Position>,
}

/// The disk space available to a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogCapacity {
    /// False while disk space is low. The node should then reject client requests, because the remaining space is
    /// needed for entries already in flight between replicas. Advisory: [`Log::append`] doesn't check it.
    pub open: bool,
    /// True while a flush is blocked on a full disk. The appended entries stay in memory, unacknowledged, and become
    /// durable once space is freed.
    pub stalled: bool,
    /// Bytes that can still be appended to the log's preallocated files.
    pub reserved_bytes: u64,
    /// Free space on the log's file system, or `u64::MAX` if unknown.
    pub free_bytes: u64,
}

impl Default for LogCapacity {
    /// Unlimited space.
    fn default() -> Self {
        Self { open: true, stalled: false, reserved_bytes: u64::MAX, free_bytes: u64::MAX }
    }
}

/// Callback that receives `Ok` once all earlier appends are durable, or an error if their durability is unknown. After
/// an error the log rejects all writes, and the process must exit.
///
/// The callback runs on the log's writer thread, so it must return quickly and must not call the log. It may drop the
/// last handle to the log.
pub type OnDurable = Box<dyn FnOnce(Result<(), StorageError>) + Send>;

/// A durable log that supports appends, suffix truncation and prefix purging.
///
/// `DiskLog` implements it on files, and tests can simulate a disk. Methods may be called from any thread, and take
/// effect in call order.
pub trait Log: Send + Sync + 'static {
    /// Returns the log's bounds. They reflect all earlier calls, including changes that aren't durable yet.
    fn ends(&self) -> LogEnds;

    /// Returns the disk space available to the log, unlimited by default. Cheap enough to call for each batch of
    /// entries.
    fn capacity(&self) -> LogCapacity {
        LogCapacity::default()
    }

    /// True while a flush is blocked on a full disk ([`LogCapacity::stalled`]). Cheaper than [`Self::capacity`].
    fn is_stalled(&self) -> bool {
        self.capacity().stalled
    }

    /// Returns the current flush latency, or zero if the log doesn't measure it.
    fn flush_time(&self) -> Duration {
        Duration::ZERO
    }

    /// Appends `records`. They are readable immediately, and `done` is called once they are durable. Flushes are
    /// batched: one is in flight at a time, and covers everything appended before it started. May block while too many
    /// bytes await a flush.
    ///
    /// # Errors
    /// If the records don't extend the log (indexes are consecutive from 0, and epochs never decrease), if a record is
    /// too large, if the log has failed, or if both the disk and the write buffer are full ([`StorageError::Full`]).
    /// Nothing is appended then, and `done` isn't called.
    fn append(&self, records: Vec<LogRecord>, done: OnDurable) -> Result<(), StorageError>;

    /// Calls `done` once all earlier changes to the log are durable.
    ///
    /// # Errors
    /// If the log has failed, or if both the disk and the write buffer are full.
    fn flush(&self, done: OnDurable) -> Result<(), StorageError> {
        self.append(Vec::new(), done)
    }

    /// Reads the records in `from..to` that the log contains. Stops before the payloads exceed `bytes_max` in total,
    /// but always includes the first record.
    fn read(&self, from: LogIndex, to: LogIndex, bytes_max: usize) -> Result<Vec<LogRecord>, StorageError>;

    /// Like [`Self::read`], but returns `None` if that needs disk I/O. The default implementation just calls `read`, so
    /// a log whose reads can block must override it.
    fn read_cached(&self, from: LogIndex, to: LogIndex, bytes_max: usize) -> Option<Vec<LogRecord>> {
        self.read(from, to, bytes_max).ok()
    }

    /// True if the log has an entry with the index and epoch of `position`, or if `position` is the last purged entry.
    /// `DiskLog` needs no disk I/O for this.
    fn holds(&self, position: Position) -> Result<bool, StorageError> {
        if self.ends().purged == Some(position) {
            return Ok(true);
        }
        let found = self.read(position.index, position.index.next(), 0)?;
        Ok(found.first().is_some_and(|record| record.position == position))
    }

    /// Removes all records after `last`, or all records if `last` is `None`. The truncation is durable after the next
    /// flush. Until then, a crash may bring the records back.
    ///
    /// # Errors
    /// If the log has failed, if both the disk and the write buffer are full, or if `last` is neither in the log nor
    /// the last purged entry.
    fn truncate_after(&self, last: Option<Position>) -> Result<(), StorageError>;

    /// Removes all records up to and including `through`, and frees their space later. The caller must have a durable
    /// image (state machine snapshot) that covers `through` (safety rule 22). The purge is durable after the next
    /// flush.
    ///
    /// If the log doesn't contain `through`, because it is too short or has diverged, it is emptied and continues after
    /// `through`. A no-op if the log is already purged that far.
    ///
    /// # Errors
    /// If the log has failed, if both the disk and the write buffer are full, or if `through` conflicts with the last
    /// purged position.
    fn purge_through(&self, through: Position) -> Result<(), StorageError>;
}

/// Read access to a log, whether it belongs to a running node ([`Log`]) or a stopped one ([`crate::StoppedLog`]).
pub trait ReadLog {
    /// See [`Log::ends`].
    fn ends(&self) -> LogEnds;

    /// See [`Log::read`].
    fn read(&self, from: LogIndex, to: LogIndex, bytes_max: usize) -> Result<Vec<LogRecord>, StorageError>;
}

impl<L: Log + ?Sized> ReadLog for L {
    fn ends(&self) -> LogEnds {
        Log::ends(self)
    }

    fn read(&self, from: LogIndex, to: LogIndex, bytes_max: usize) -> Result<Vec<LogRecord>, StorageError> {
        Log::read(self, from, to, bytes_max)
    }
}
