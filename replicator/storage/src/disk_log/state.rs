//! The log's in-memory state, including the records that await the writer thread. Changes take effect here immediately,
//! before they are durable.

use std::{collections::VecDeque, mem, sync::Arc};

use bytes::Bytes;
use replicator_types::{LogIndex, Position};

use super::{
    index::{Index, Slot},
    record::{self, Change},
    replay::{Ends, follows},
    segment::Segment,
};
use crate::{FirstFailure, LogRecord, OnDurable, StorageError, meta::LogTag};

/// A batch's buffer that has grown beyond this size isn't reused for the next batch.
const REUSED_BUFFER_BYTES_MAX: usize = 4 << 20;

/// The state that the log's lock protects.
#[derive(Default)]
pub(crate) struct State {
    pub(crate) tag: LogTag,
    pub(crate) ends: Ends,
    pub(crate) index: Index,
    /// The segments that contain durable records, in order.
    pub(crate) segments: VecDeque<Arc<Segment>>,
    /// Global offset at which the log ends.
    end: u64,
    /// Encoded records that the writer hasn't taken yet.
    pub(crate) pending: Vec<u8>,
    /// The empty buffer of an earlier batch, for reuse.
    spare: Vec<u8>,
    /// Callbacks of the next batch. They run once `pending` is durable.
    pub(crate) callbacks: Vec<OnDurable>,
    in_flight: Option<FlushInProgress>,
    /// The last durable entry that is still in the log.
    pub(crate) durable: Option<Position>,
    /// Global offset up to which the log is durable.
    durable_end: u64,
    /// The value of [`Self::needed_from`] for the last durable batch. Bytes before this global offset may be deleted.
    pub(crate) durable_needed_from: u64,
    pub(crate) failed: Option<FirstFailure>,
    /// True if the writer thread should write the pending records and run the callbacks.
    pub(crate) write_requested: bool,
    /// True if the writer thread should end the current segment early.
    pub(crate) segment_end_requested: bool,
    /// True while the writer thread waits for free disk space.
    pub(crate) stalled: bool,
    /// True while the writer thread is waiting for work, and needs a signal to wake up.
    pub(crate) idle: bool,
    pub(crate) closing: bool,
}

struct FlushInProgress {
    callbacks: Vec<OnDurable>,
    /// The last entry of the log that the batch makes durable. Lowered if the log is truncated during the flush.
    kept: Option<Position>,
}

/// Records that the writer makes durable with one flush.
pub(crate) struct Batch {
    /// Complete encoded records. Empty if everything was durable already and only callbacks are to be run.
    pub(crate) records: Vec<u8>,
    /// Global offset at which the log ends after these records.
    pub(crate) end: u64,
    pub(crate) ends: Ends,
    /// Segments that end at or before this global offset can be deleted once the batch is durable.
    needed_from: u64,
}

/// The work left after a batch became durable, to be done outside the state lock.
pub(crate) struct BatchCleanup {
    pub(crate) callbacks: Vec<OnDurable>,
    /// Purged segments whose files must be deleted, oldest first.
    pub(crate) freed: Vec<Arc<Segment>>,
    /// Payloads that were evicted from the cache.
    pub(crate) evicted: Vec<Bytes>,
}

/// A read, planned under the state lock so that its disk I/O can run without the lock.
pub(crate) struct ReadPlan {
    /// Entries to read from disk. They precede those in memory.
    pub(crate) on_disk: Vec<(Position, Slot)>,
    pub(crate) in_memory: Vec<LogRecord>,
    /// The segments with the entries to read from disk, and the segment after them if there is one.
    pub(crate) segments: Vec<Arc<Segment>>,
}

impl State {
    /// Creates the state of a log that is durable to its end.
    pub(crate) fn new(tag: LogTag, ends: Ends, index: Index, segments: Vec<Arc<Segment>>, end: u64) -> Self {
        let state = Self {
            tag,
            ends,
            index,
            segments: segments.into(),
            end,
            durable: ends.last,
            durable_end: end,
            ..Self::default()
        };
        Self { durable_needed_from: state.needed_from(), ..state }
    }

    /// Returns the global offset before which no record is needed: the first entry's offset, or the log's end if it is
    /// empty. 0 if the log was never purged.
    pub(crate) fn needed_from(&self) -> u64 {
        // Without a purge, the first segment is kept: it proves that the log is complete from its beginning.
        self.ends.purged.map_or(0, |_| self.index.first_offset().unwrap_or(self.end))
    }

    /// Queues a no-op record: a truncation after the last entry.
    pub(crate) fn write_filler(&mut self) {
        self.write(Change::TruncateAfter(self.ends.last), &[]);
    }

    /// Returns an error if the log has failed.
    pub(crate) fn check(&self) -> Result<(), StorageError> {
        self.failed.as_ref().map_or(Ok(()), |first| Err(StorageError::failed(first.clone())))
    }

    /// Appends records that directly follow the last entry, each of at most `bytes_max` bytes.
    pub(crate) fn append(&mut self, records: Vec<LogRecord>, bytes_max: usize) -> Result<(), StorageError> {
        self.check_append(&records, bytes_max)?;
        for LogRecord { position, payload } in records {
            let offset = self.end;
            self.write(Change::Append(position), &payload);
            self.index.push_cached(position, offset, payload);
        }
        Ok(())
    }

    fn check_append(&self, records: &[LogRecord], bytes_max: usize) -> Result<(), StorageError> {
        let mut last = self.ends.last;
        for LogRecord { position, payload } in records {
            if !follows(*position, last) {
                return Err(self.not_contiguous(format!("can't append {position} after {last:?}")));
            }
            if payload.len() > bytes_max {
                return Err(StorageError::TooLarge { bytes: payload.len(), bytes_max });
            }
            last = Some(*position);
        }
        Ok(())
    }

    pub(crate) fn truncate_after(&mut self, last: Option<Position>) -> Result<(), StorageError> {
        let last = last.or(self.ends.purged);
        if last == self.ends.last {
            return Ok(());
        }
        if let Some(kept) = last.filter(|_| last != self.ends.purged)
            && self.index.position(kept.index) != last
        {
            return Err(self.not_contiguous(format!("can't truncate after {kept}, which is not in it")));
        }
        self.truncate(last);
        Ok(())
    }

    /// Drops every entry after `last`, which is an entry of the log or the last purged one.
    fn truncate(&mut self, last: Option<Position>) {
        self.write(Change::TruncateAfter(last), &[]);
        self.index.truncate(LogIndex::after(last));
        // Clamp the durable position, and the position that the flush in flight will report. Otherwise new entries at
        // the truncated indexes would count as durable.
        let flying = self.in_flight.as_mut().map(|flight| &mut flight.kept);
        for position in flying.into_iter().chain([&mut self.durable]) {
            if position.map(|position| position.index) > last.map(|last| last.index) {
                *position = last;
            }
        }
    }

    /// Drops all entries up to and including `through`. If the log doesn't contain `through`, drops all entries, and
    /// the log continues after `through`. Returns true if anything changed.
    pub(crate) fn purge_through(&mut self, through: Position) -> Result<bool, StorageError> {
        let Ends { purged, last } = self.ends;
        if let Some(purged) = purged {
            if through.index < purged.index || through == purged {
                return Ok(false);
            }
            if through.index == purged.index || through.epoch < purged.epoch {
                return Err(self.not_contiguous(format!("can't purge through {through} after {purged}")));
            }
        }
        if self.index.position(through.index) != Some(through) && last != purged {
            // `through` comes from an installed image, and the log is shorter or has diverged from it. Drop the whole
            // log.
            self.truncate(purged);
        }
        self.write(Change::PurgeThrough(through), &[]);
        self.index.purge(through.index);
        Ok(true)
    }

    /// Returns the encoded size of the log from the first entry at or after `index` to the end, or 0 if there is no
    /// such entry.
    pub(crate) fn bytes_from(&self, index: LogIndex) -> u64 {
        self.index.range(index, LogIndex(u64::MAX)).next().map_or(0, |(_, slot, _)| self.end - slot.offset)
    }

    fn write(&mut self, change: Change, payload: &[u8]) {
        let taken = record::encode(&mut self.pending, self.tag, self.end, self.durable_end, change, payload);
        self.end += taken as u64;
        self.ends.apply(change);
    }

    fn not_contiguous(&self, what: String) -> StorageError {
        StorageError::NotContiguous { last: self.ends.last, what }
    }

    /// Registers `done` to run once all changes so far are durable. If no records are pending, `done` joins the flush
    /// in flight. Returns true if the writer thread must be woken.
    pub(crate) fn register_callback(&mut self, done: OnDurable) -> bool {
        match &mut self.in_flight {
            Some(flight) if self.pending.is_empty() => {
                flight.callbacks.push(done);
                false
            }
            _ => {
                self.callbacks.push(done);
                true
            }
        }
    }

    /// Takes the pending records as the next batch, and marks the batch and its callbacks as in flight.
    pub(crate) fn take_batch(&mut self) -> Batch {
        self.write_requested = false;
        let callbacks = mem::take(&mut self.callbacks);
        self.in_flight = Some(FlushInProgress { callbacks, kept: self.ends.last });
        let records = mem::replace(&mut self.pending, mem::take(&mut self.spare));
        Batch { records, end: self.end, ends: self.ends, needed_from: self.needed_from() }
    }

    /// Updates the state after the writer has made `batch` durable. `begun` are the segments that were started for the
    /// batch.
    pub(crate) fn on_batch_durable(
        &mut self,
        batch: Batch,
        begun: Vec<Arc<Segment>>,
        cache_bytes_max: usize,
    ) -> BatchCleanup {
        let Batch { mut records, end, needed_from, .. } = batch;
        self.segments.extend(begun);
        (self.durable_end, self.durable_needed_from) = (end, needed_from);
        let mut callbacks = Vec::new();
        if let Some(flight) = self.in_flight.take() {
            self.durable = flight.kept;
            callbacks = flight.callbacks;
        }
        let (durable, last) = (self.durable, self.ends.last);
        assert!(durable <= last, "the log is durable up to {durable:?}, and ends at {last:?} (7)");
        // A segment is obsolete if its successor starts at or before `needed_from`. So the last segment always stays.
        let unneeded = self.segments.iter().skip(1).take_while(|next| next.start <= needed_from).count();
        let freed = self.segments.drain(..unneeded).collect();
        let evicted = self.index.evict(cache_bytes_max, end);
        if records.capacity() <= REUSED_BUFFER_BYTES_MAX {
            records.clear();
            self.spare = records;
        }
        BatchCleanup { callbacks, freed, evicted }
    }

    /// Marks the log as failed, so that nothing more is written. Returns all callbacks that wait for a flush, in order.
    pub(crate) fn fail(&mut self, first: &FirstFailure) -> Vec<OnDurable> {
        self.failed.get_or_insert_with(|| first.clone());
        let mut callbacks = self.in_flight.take().map(|flight| flight.callbacks).unwrap_or_default();
        callbacks.append(&mut self.callbacks);
        callbacks
    }
}

impl ReadPlan {
    /// Plans a read of the entries in `from..to`. Stops before the payloads exceed `bytes_max` in total, but always
    /// includes the first entry.
    pub(crate) fn new(
        index: &Index,
        segments: &VecDeque<Arc<Segment>>,
        from: LogIndex,
        to: LogIndex,
        bytes_max: usize,
    ) -> Self {
        let mut plan = Self { on_disk: Vec::new(), in_memory: Vec::new(), segments: Vec::new() };
        let mut bytes = 0_usize;
        for (i, (position, slot, payload)) in index.range(from, to).enumerate() {
            bytes = bytes.saturating_add(slot.length as usize);
            if bytes > bytes_max && i > 0 {
                break;
            }
            match payload {
                Some(payload) => plan.in_memory.push(LogRecord { position, payload: payload.clone() }),
                None => plan.on_disk.push((position, *slot)),
            }
        }
        if let (Some((_, first)), Some((_, last))) = (plan.on_disk.first(), plan.on_disk.last()) {
            let begin = segments.partition_point(|segment| segment.start <= first.offset).saturating_sub(1);
            let end = segments.partition_point(|segment| segment.start <= last.offset);
            // Include the following segment too: its start bounds the records of the last segment read.
            plan.segments.extend(segments.range(begin..(end + 1).min(segments.len())).cloned());
        }
        plan
    }
}
