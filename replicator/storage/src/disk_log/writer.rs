//! The log's writer thread: it writes pending records, makes them durable, and then runs their callbacks.
//!
//! One flush is in flight at a time, and all records that are appended meanwhile share the next one. Callbacks run on
//! this thread, so that an acknowledgement doesn't wait for another thread to wake up. The log's lock is held neither
//! during callbacks nor during writes.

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

/// How many bytes of records may wait in memory for the writer thread. Beyond that, appends block.
const PENDING_BYTES_MAX: usize = 64 << 20;

/// A hook for tests that is called after each flush. If it returns an error, the log treats the flush as failed.
pub type FlushCheck = Arc<dyn Fn() -> io::Result<()> + Send + Sync>;

/// The state that the writer thread shares with the log's handles.
pub(crate) struct Shared {
    pub(crate) dir: PathBuf,
    state: Mutex<State>,
    /// Wakes the writer thread when it has something to do.
    work: Condvar,
    /// Wakes blocked appends when the writer thread has taken the pending records.
    room: Condvar,
    pub(crate) options: DiskLogOptions,
    pub(crate) gauge: Arc<FreeSpaceGauge>,
    pub(crate) flushes: FlushTimes,
    /// Keeps the log's folder claimed until the writer thread has ended too.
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
        let (state, work, room) = (Mutex::new(state), Condvar::new(), Condvar::new());
        Self { dir, state, work, room, options, gauge, flushes: FlushTimes::default(), _claim: claim }
    }

    /// Locks the log's state. If a thread has panicked while it held the lock, marks the log as failed.
    pub(crate) fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(|poisoned| {
            let mut state = poisoned.into_inner();
            state.failed.get_or_insert_with(|| "a panic amid a change of the log".into());
            self.work.notify_one();
            state
        })
    }

    /// Waits until fewer than [`PENDING_BYTES_MAX`] bytes are pending, and locks the log's state for a change.
    ///
    /// # Errors
    /// If the log has failed, or if the limit of pending records is reached while the disk is full.
    pub(crate) fn lock_for_change(&self) -> Result<MutexGuard<'_, State>, StorageError> {
        let mut state = self.lock();
        while state.failed.is_none() && state.pending.len() >= PENDING_BYTES_MAX {
            if state.stalled {
                let free = disk_room::free_bytes(&self.dir).unwrap_or(0);
                return Err(StorageError::Full { path: self.dir.clone(), needed: state.pending.len() as u64, free });
            }
            state.write_requested = true;
            self.work.notify_one();
            state = self.room.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
        state.check()?;
        Ok(state)
    }

    /// Asks the writer thread to write the pending records and run their callbacks.
    pub(crate) fn wake_writer(&self, mut state: MutexGuard<'_, State>) {
        state.write_requested = true;
        let idle = state.idle;
        drop(state);
        if idle {
            self.work.notify_one();
        }
    }

    /// Asks the writer thread to end the current segment early.
    pub(crate) fn end_segment(&self) {
        self.lock().segment_end_requested = true;
        self.work.notify_one();
    }

    /// Asks the writer thread to write the remaining records and end.
    pub(crate) fn close(&self) {
        self.lock().closing = true;
        self.work.notify_one();
    }

    /// Waits for the writer thread's next task. With `needs_maintenance`, returns [`Work::Maintenance`] if there is
    /// none within [`RETRY`]. Returns None when the log is closed.
    fn next_work(&self, needs_maintenance: bool) -> Option<Work> {
        let mut state = self.lock();
        loop {
            if let Some(what) = state.failed.clone() {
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
                    self.room.notify_all(); // This is a system call, even if nobody waits.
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

    /// Writes the batch and then the watermark. Both must be done before any callback runs, because callbacks send
    /// acknowledgements.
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
        self.repeat_while_full(|| self.flushes.measure(|| segments.write(&batch.records, batch.ends, &mut progress)))?;
        if let Some(check) = &self.options.flush_check {
            check().map_err(StorageError::io("fsync", &self.dir))?;
        }
        self.repeat_while_full(|| watermark.write(Watermark { end: batch.end, last: batch.ends.last }))?;
        Ok(progress.begun)
    }

    /// Calls `write` again and again until the disk has room for it. Nothing of it was reported as durable, so each
    /// attempt must write everything that isn't durable once more: after an fsync that failed for lack of space, the
    /// system may hold lost data in memory as clean.
    ///
    /// # Errors
    /// Any other error of `write`, or if the log is closed meanwhile.
    fn repeat_while_full(&self, mut write: impl FnMut() -> Result<(), StorageError>) -> Result<(), StorageError> {
        let mut has_waited = false;
        loop {
            match write() {
                Err(error) if error.is_full() => self.wait_for_room(&error)?,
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

    /// Waits for [`RETRY`] when the disk is full. Returns an error if the log is being closed.
    fn wait_for_room(&self, error: &StorageError) -> Result<(), StorageError> {
        let mut state = self.lock();
        if !state.stalled {
            tracing::error!(%error, "the log's disk is full: writes wait for free space");
            state.stalled = true;
            self.room.notify_all();
        }
        let deadline = Instant::now() + RETRY;
        while !state.closing {
            let Some(left) = deadline.checked_duration_since(Instant::now()) else { return Ok(()) };
            state = self.work.wait_timeout(state, left).unwrap_or_else(PoisonError::into_inner).0;
        }
        Err(StorageError::failed(format!("the log was closed while it waited for room on its disk: {error}")))
    }

    /// Runs the callbacks that waited for the flush. If one panics, the log fails, and the remaining callbacks get an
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
        self.room.notify_all();
        fail_callbacks(callbacks, what);
    }

    /// Removes purged segments, the oldest first, so that the remaining ones never have a gap.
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
    /// Creates the next segment if that is due, and measures the disk again if it was slow.
    Maintenance,
    /// Ends the current segment early, and then does the maintenance.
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

/// Runs `work`, which writes to the disk, and converts an error or a panic to the log's first failure.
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
                match shared.flushes.measure(|| watermark.write_again()) {
                    // The watermark on the disk may be older than the log.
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
        // Free memory and files only after the callbacks, so that no caller waits for that.
        drop(cleanup.evicted);
        let after = || {
            shared.repeat_while_full(|| shared.remove(&cleanup.freed))?;
            segments.prepare()
        };
        if let Err(what) = catch_panic(after) {
            shared.fail(&what);
        }
    }
    if shared.lock().check().is_ok()
        && let Err(error) = watermark.close()
    {
        tracing::warn!(%error, "the log's watermark may be older than the log after a power loss");
    }
}
