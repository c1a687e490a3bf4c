//! The log's writer thread, which persists pending records and then runs their callbacks.
//!
//! It uses group commit: one flush is in flight at a time, and all records appended meanwhile share the next flush.
//! Callbacks run on this thread, which saves an acknowledgement a thread wakeup. The state lock is held neither during
//! callbacks nor during I/O.

use std::{
    io, mem,
    panic::{AssertUnwindSafe, catch_unwind},
    path::PathBuf,
    sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use super::{
    flush_times::FlushTimes,
    options::DiskLogOptions,
    preparation::RETRY,
    room::FreeSpaceGauge,
    segment::Segment,
    segment_writer::{Progress, SegmentWriter},
    state::{Batch, State},
    watermark::{Watermark, WatermarkFile},
};
use crate::{FirstFailure, OnDurable, StorageError, atomic_file, disk_room, node_dir::Claim};

/// Size of the pending records at which appends, truncations and purges block until the writer thread takes a batch.
const PENDING_BYTES_MAX: usize = 64 << 20;

/// Test hook that runs after each batch of records is flushed. An error is handled like a failed fsync.
pub type FlushCheck = Arc<dyn Fn() -> io::Result<()> + Send + Sync>;

/// The state that the writer thread shares with the log's handles.
pub(crate) struct Shared {
    pub(crate) dir: PathBuf,
    state: Mutex<State>,
    /// Wakes the writer thread when it has work.
    work: Condvar,
    /// Wakes callers blocked in [`Self::lock_for_change`] when the writer thread takes a batch, stalls or fails.
    unblock: Condvar,
    pub(crate) options: DiskLogOptions,
    pub(crate) gauge: Arc<FreeSpaceGauge>,
    pub(crate) flushes: FlushTimes,
    /// Prevents reopening the log until both the `DiskLog` and its writer thread are gone.
    _claim: Claim,
}

impl Shared {
    pub(crate) fn new(
        dir: PathBuf,
        state: State,
        options: DiskLogOptions,
        gauge: Arc<FreeSpaceGauge>,
        claim: Claim,
    ) -> Self {
        let (state, work, unblock) = (Mutex::new(state), Condvar::new(), Condvar::new());
        Self { dir, state, work, unblock, options, gauge, flushes: FlushTimes::default(), _claim: claim }
    }

    /// Locks the log's state. A poisoned lock marks the log as failed, because the state may be half updated.
    pub(crate) fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(|poisoned| {
            let mut state = poisoned.into_inner();
            state.failed.get_or_insert_with(|| "a panic amid a change of the log".into());
            self.work.notify_one();
            state
        })
    }

    /// Locks the log's state for a change. Applies backpressure: blocks while at least [`PENDING_BYTES_MAX`] bytes are
    /// pending.
    ///
    /// # Errors
    /// If the log has failed, or if it would have to block while the disk is full.
    pub(crate) fn lock_for_change(&self) -> Result<MutexGuard<'_, State>, StorageError> {
        let mut state = self.lock();
        while state.failed.is_none() && state.pending.len() >= PENDING_BYTES_MAX {
            if state.stalled {
                let free = disk_room::free_bytes(&self.dir).unwrap_or(0);
                return Err(StorageError::Full { path: self.dir.clone(), needed: state.pending.len() as u64, free });
            }
            state.write_requested = true;
            self.work.notify_one();
            state = self.unblock.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
        state.check()?;
        Ok(state)
    }

    /// Requests a flush of the pending records, and releases the lock. Signals the writer thread only if it is asleep.
    pub(crate) fn wake_writer(&self, mut state: MutexGuard<'_, State>) {
        state.write_requested = true;
        let idle = state.idle;
        drop(state);
        if idle {
            self.work.notify_one();
        }
    }

    /// Requests a rollover to a new segment before the current segment is full.
    pub(crate) fn end_segment(&self) {
        self.lock().segment_end_requested = true;
        self.work.notify_one();
    }

    /// Tells the writer thread to flush the pending records and exit.
    pub(crate) fn close(&self) {
        self.lock().closing = true;
        self.work.notify_one();
    }

    /// Blocks until the writer thread has a task. If `needs_maintenance` is set, returns [`Work::Maintenance`] after
    /// [`RETRY`] without a wakeup. Returns `None` once the log is closing and nothing is left to flush.
    fn next_work(&self, needs_maintenance: bool) -> Option<Work> {
        let mut state = self.lock();
        loop {
            if let Some(what) = state.failed.clone() {
                // A failed log writes nothing more. Only fail the waiting callbacks, outside the lock.
                let callbacks = state.fail(&what);
                if !callbacks.is_empty() {
                    drop(state);
                    fail_callbacks(callbacks, &what);
                    state = self.lock();
                    continue;
                }
            } else if mem::take(&mut state.segment_end_requested) {
                return Some(Work::EndSegment);
            } else if (state.write_requested || state.closing)
                && !(state.pending.is_empty() && state.callbacks.is_empty())
            {
                if state.pending.len() >= PENDING_BYTES_MAX {
                    self.unblock.notify_all(); // Conditional, because it is a system call even without waiters.
                }
                return Some(Work::Batch(state.take_batch()));
            }
            if state.closing {
                return None;
            }
            state.write_requested = false;
            state.idle = true;
            let timeout = if needs_maintenance { RETRY } else { Duration::MAX };
            let waited = self.work.wait_timeout(state, timeout).unwrap_or_else(PoisonError::into_inner);
            state = waited.0;
            state.idle = false;
            if waited.1.timed_out() && state.failed.is_none() {
                return Some(Work::Maintenance);
            }
        }
    }

    /// Persists `batch`, then advances the watermark, without an fsync of its own. Returns the segments that the batch
    /// started.
    ///
    /// Both writes must precede the callbacks, which send acknowledgements. Otherwise, after a process crash,
    /// corruption of an acknowledged record could be mistaken for a torn tail.
    fn make_durable(
        &self,
        batch: &Batch,
        segments: &mut SegmentWriter,
        watermark: &mut WatermarkFile,
    ) -> Result<Vec<Arc<Segment>>, StorageError> {
        if batch.records.is_empty() {
            return Ok(Vec::new());
        }
        let mut progress = Progress::default();
        self.retry_while_full(|| self.flushes.measure(|| segments.write(&batch.records, batch.ends, &mut progress)))?;
        if let Some(check) = &self.options.flush_check {
            check().map_err(StorageError::io("fsync", &self.dir))?;
        }
        self.retry_while_full(|| watermark.write(Watermark { end: batch.end, last: batch.ends.last }))?;
        Ok(progress.begun)
    }

    /// Retries `write` every [`RETRY`] while it fails because the disk is full. Each attempt must rewrite all data that
    /// isn't durable yet, and not just repeat the fsync: after a failed fsync, the kernel may mark unwritten pages as
    /// clean.
    ///
    /// # Errors
    /// If `write` fails for another reason, or if the log is closed while the disk is full.
    fn retry_while_full(&self, mut write: impl FnMut() -> Result<(), StorageError>) -> Result<(), StorageError> {
        let mut has_waited = false;
        loop {
            match write() {
                Err(error) if error.is_full() => self.wait_for_space(&error)?,
                written => {
                    if has_waited && written.is_ok() {
                        tracing::warn!("the log's disk has free space again; writing continues");
                        self.lock().stalled = false;
                    }
                    return written;
                }
            }
            has_waited = true;
        }
    }

    /// Marks the log as stalled on a full disk, and sleeps for [`RETRY`]. Returns an error if the log is closing.
    fn wait_for_space(&self, error: &StorageError) -> Result<(), StorageError> {
        let mut state = self.lock();
        if !state.stalled {
            tracing::error!(%error, "the log's disk is full: writes wait for free space");
            state.stalled = true;
            self.unblock.notify_all();
        }
        let deadline = Instant::now() + RETRY;
        while !state.closing {
            let Some(left) = deadline.checked_duration_since(Instant::now()) else { return Ok(()) };
            state = self.work.wait_timeout(state, left).unwrap_or_else(PoisonError::into_inner).0;
        }
        Err(StorageError::failed(format!("the log was closed while it waited for free space on its disk: {error}")))
    }

    /// Runs the callbacks of a completed flush. If a callback panics, the log fails and the remaining callbacks get an
    /// error, so that no caller waits forever.
    fn run_callbacks(&self, callbacks: Vec<OnDurable>) {
        let mut callbacks = callbacks.into_iter();
        while let Some(done) = callbacks.next() {
            if catch_unwind(AssertUnwindSafe(|| done(Ok(())))).is_err() {
                let what = FirstFailure::from("who waited for a flush panicked");
                self.lock().failed.get_or_insert_with(|| what.clone());
                fail_callbacks(callbacks, &what);
                return self.fail(&what);
            }
        }
    }

    /// Marks the log as failed, so that nothing more is written, and passes the error to all waiting callbacks.
    fn fail(&self, what: &FirstFailure) {
        tracing::error!(%what, "the log has failed; the node must be started again");
        let callbacks = self.lock().fail(what);
        self.unblock.notify_all();
        fail_callbacks(callbacks, what);
    }

    /// Deletes the files of purged segments, oldest first, so that the remaining segments never have a gap.
    fn remove(&self, freed: &[Arc<Segment>]) -> Result<(), StorageError> {
        for segment in freed {
            atomic_file::remove(&segment.path)?;
        }
        if freed.is_empty() { Ok(()) } else { atomic_file::sync_dir(&self.dir) }
    }
}

/// A task of the writer thread.
enum Work {
    Batch(Batch),
    /// Preallocates the next segment if it is due, and probes the flush latency if the disk was slow.
    Maintenance,
    /// Requests a rollover to a new segment, then does the same as [`Work::Maintenance`].
    EndSegment,
}

fn fail_callbacks(callbacks: impl IntoIterator<Item = OnDurable>, what: &FirstFailure) {
    for done in callbacks {
        let error = StorageError::failed(what.clone());
        if catch_unwind(AssertUnwindSafe(|| done(Err(error)))).is_err() {
            tracing::error!("who waited for a flush panicked");
        }
    }
}

/// Runs `work`, and converts an error or a panic into a [`FirstFailure`] with which the caller can fail the log.
fn catch_panic<T>(work: impl FnOnce() -> Result<T, StorageError>) -> Result<T, FirstFailure> {
    match catch_unwind(AssertUnwindSafe(work)) {
        Ok(Ok(done)) => Ok(done),
        Ok(Err(error)) => Err(FirstFailure::of(&error)),
        Err(_) => Err("a panic while the log was written".into()),
    }
}

/// Runs the writer thread until the log is closed.
pub(crate) fn run(shared: &Shared, mut segments: SegmentWriter, mut watermark: WatermarkFile) {
    while let Some(work) = shared.next_work(segments.is_unsettled() || shared.flushes.is_slow()) {
        if matches!(work, Work::EndSegment) {
            segments.end_segment();
        }
        let Work::Batch(batch) = work else {
            let maintain = || {
                segments.prepare()?;
                if !shared.flushes.is_slow() {
                    return Ok(());
                }
                // Probe a slow disk with a small write. Otherwise an idle log would never notice its recovery.
                match shared.flushes.measure(|| watermark.write_again()) {
                    // Harmless: the watermark is allowed to lag behind the log.
                    Err(error) if error.is_full() => Ok(()),
                    measured => measured,
                }
            };
            if let Err(what) = catch_panic(maintain) {
                shared.fail(&what);
            }
            continue;
        };
        let begun = match catch_panic(|| shared.make_durable(&batch, &mut segments, &mut watermark)) {
            Ok(begun) => begun,
            Err(what) => {
                shared.fail(&what);
                continue;
            }
        };
        let cleanup = shared.lock().on_batch_durable(batch, begun, shared.options.cache_bytes_max);
        shared.run_callbacks(cleanup.callbacks);
        // Free evicted payloads and purged segments after the callbacks, so that acknowledgements aren't delayed.
        drop(cleanup.evicted);
        let after = || {
            shared.retry_while_full(|| shared.remove(&cleanup.freed))?;
            segments.prepare()
        };
        if let Err(what) = catch_panic(after) {
            shared.fail(&what);
        }
    }
    // Record a clean shutdown in the watermark, unless the log has failed.
    if shared.lock().check().is_ok()
        && let Err(error) = watermark.close()
    {
        tracing::warn!(%error, "the log's watermark may be older than the log after a power loss");
    }
}
