//! The on-disk log: one sequence of records, stored in segment files that are preallocated with zeros. A record's
//! *global offset* is the number of record bytes written before it since the log was created.
//!
//! - Overwriting a preallocated file changes no file system metadata, so a typical flush is a single disk command
//!   ([`block_file`], [`preparation`]).
//! - A change takes effect in memory immediately ([`state`], [`index`]). The writer thread then persists it, with one
//!   flush in flight at a time ([`writer`], [`segment_writer`]).
//! - Opening a log scans every byte. The [`watermark`] records how far the log was durable, which distinguishes
//!   corruption from a torn tail ([`scanner`], [`tear`]).
//!
//! `docs/formats.md` specifies the files, and `docs/internals/decisions.md` explains why we don't use a log library.

pub(crate) mod block_file;
mod dump;
mod flush_times;
mod huge_page;
mod index;
mod inspect;
#[cfg(test)]
mod lost_tests;
mod matching;
mod open;
mod options;
mod preparation;
mod queue;
mod reader;
mod record;
mod recovery;
mod repair;
mod replay;
mod room;
mod scanner;
mod segment;
mod segment_writer;
mod state;
mod stopped;
mod tear;
mod trim;
mod walk;
mod watermark;
mod window;
mod writer;

use std::{
    fmt, fs,
    io::ErrorKind,
    sync::Arc,
    thread::{self, JoinHandle},
    time::Duration,
};

use replicator_types::{LogIndex, Position};

pub(crate) use self::inspect::{inspect, is_log};
pub(crate) use self::preparation::RETRY as SPACE_RETRY;
pub use self::{
    dump::{DumpedRecord, LogDump, RecordKind},
    flush_times::FlushLatency,
    inspect::{LogReport, SegmentReport},
    matching::AnchoredEntries,
    options::{DiskLogOptions, OpenReport},
    repair::{DamagedLog, EntriesUnavailable, EntrySource, PeerEntries, RepairError},
    stopped::StoppedLog,
    tear::TornTail,
    writer::FlushCheck,
};
use self::{state::ReadPlan, writer::Shared};
use crate::{Log, LogCapacity, LogEnds, LogRecord, OnDurable, StorageError, disk_room, meta::LogTag};

/// A [`Log`] stored in a node's data directory. Dropping it flushes the pending records and waits for their callbacks,
/// unless a callback itself drops it.
pub struct DiskLog {
    shared: Arc<Shared>,
    /// The writer thread. `None` only during `drop`.
    writer: Option<JoinHandle<()>>,
}

impl fmt::Debug for DiskLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DiskLog").field("ends", &self.ends()).finish_non_exhaustive()
    }
}

impl Log for DiskLog {
    fn ends(&self) -> LogEnds {
        let state = self.shared.lock();
        LogEnds { purged: state.ends.purged, last: state.ends.last, durable: state.durable }
    }

    fn capacity(&self) -> LogCapacity {
        let (pending, stalled) = {
            let state = self.shared.lock();
            (state.pending.len() as u64, state.stalled)
        };
        let gauge = &self.shared.gauge;
        let reserved_bytes = gauge.reserved_bytes().saturating_sub(pending);
        // If the file system doesn't report its free space, assume that there is enough until a write fails.
        let free_bytes = disk_room::free_bytes(&self.shared.dir).unwrap_or(u64::MAX);
        let enough = reserved_bytes.saturating_add(free_bytes) >= self.shared.options.reserve_bytes;
        LogCapacity { open: enough && !stalled && !gauge.is_disk_full(), stalled, reserved_bytes, free_bytes }
    }

    fn is_stalled(&self) -> bool {
        self.shared.lock().stalled
    }

    fn flush_time(&self) -> Duration {
        self.flush_latency().recent
    }

    fn append(&self, records: Vec<LogRecord>, done: OnDurable) -> Result<(), StorageError> {
        let mut state = self.shared.lock_for_change()?;
        state.append(records, self.shared.options.record_bytes_max)?;
        if state.register_callback(done) {
            self.shared.wake_writer(state);
        }
        Ok(())
    }

    fn read(&self, from: LogIndex, to: LogIndex, bytes_max: usize) -> Result<Vec<LogRecord>, StorageError> {
        // Plan under the lock, but read the files without it. Retry if a concurrent purge or trim removed a segment.
        loop {
            let (plan, tag) = {
                let state = self.shared.lock();
                (ReadPlan::new(&state.index, &state.segments, from, to, bytes_max), state.tag)
            };
            if let Some(records) = self.read_planned(plan, tag)? {
                return Ok(records);
            }
        }
    }

    fn read_cached(&self, from: LogIndex, to: LogIndex, bytes_max: usize) -> Option<Vec<LogRecord>> {
        let state = self.shared.lock();
        let plan = ReadPlan::new(&state.index, &state.segments, from, to, bytes_max);
        plan.on_disk.is_empty().then_some(plan.in_memory)
    }

    fn holds(&self, position: Position) -> Result<bool, StorageError> {
        let state = self.shared.lock();
        Ok(state.ends.purged == Some(position) || state.index.position(position.index) == Some(position))
    }

    fn truncate_after(&self, last: Option<Position>) -> Result<(), StorageError> {
        self.shared.lock_for_change()?.truncate_after(last)
    }

    fn purge_through(&self, through: Position) -> Result<(), StorageError> {
        let mut state = self.shared.lock_for_change()?;
        if state.purge_through(through)? {
            self.shared.wake_writer(state); // so that it frees the purged segments
        }
        Ok(())
    }
}

impl DiskLog {
    /// Returns latency statistics for this log's flushes.
    #[must_use]
    pub fn flush_latency(&self) -> FlushLatency {
        self.shared.flushes.latency()
    }

    /// Requests a rollover to a new segment as soon as one is preallocated, so that a purge can delete the file that
    /// holds the current entries. Appends don't wait for the rollover.
    pub fn end_segment(&self) {
        self.shared.end_segment();
    }

    /// Returns the total size of the log's segment files, including their preallocated space.
    ///
    /// # Errors
    /// If the log's directory can't be listed.
    pub fn file_bytes(&self) -> Result<u64, StorageError> {
        let files = segment::files(&self.shared.dir)?;
        // A concurrently deleted file counts as empty.
        Ok(files.iter().filter_map(|(_, path)| Some(fs::metadata(path).ok()?.len())).sum())
    }

    /// Returns the encoded size of the log from the first entry at or after `index` to the end, or 0 if there is no
    /// such entry.
    #[must_use]
    pub fn bytes_from(&self, index: LogIndex) -> u64 {
        self.shared.lock().bytes_from(index)
    }

    /// Reads the entries of `plan`. Returns `None` if the read failed and the plan's first segment has since been
    /// purged or trimmed. The caller must then plan again.
    fn read_planned(&self, plan: ReadPlan, tag: LogTag) -> Result<Option<Vec<LogRecord>>, StorageError> {
        let Some(first) = plan.segments.first() else { return Ok(Some(plan.in_memory)) };
        match reader::read(&plan.on_disk, &plan.segments, tag) {
            Err(_) if !self.shared.lock().segments.contains(first) => Ok(None),
            Err(StorageError::Io { path, source, .. }) if source.kind() == ErrorKind::NotFound => {
                Err(StorageError::damaged(path, None, "the segment is missing"))
            }
            read => {
                let mut records = read?;
                records.extend(plan.in_memory);
                Ok(Some(records))
            }
        }
    }
}

impl Drop for DiskLog {
    fn drop(&mut self) {
        self.shared.close();
        let Some(writer) = self.writer.take() else { return };
        // If a callback drops the last handle to the log, this code runs on the writer thread, which can't join itself.
        // The thread then exits on its own.
        if writer.thread().id() != thread::current().id() && writer.join().is_err() {
            tracing::error!("the log's writer panicked");
        }
    }
}
