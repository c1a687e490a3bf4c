//! Preallocates segments: fills them with zeros to their full size, so that later writes change no metadata.
//!
//! A background thread creates the next segment, throttled to about half the disk's bandwidth. Appends wait for it only
//! if the current segment fills up first. A segment is renamed to its final name once it is complete and durable, and
//! receives records only after that.
//!
//! If the disk is full, the background creation is retried at most once per [`RETRY`]. Any other I/O error fails the
//! log.

use std::{
    fs, mem,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU8, Ordering},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use super::{
    block_file::{BlockBuffer, BlockFile, Durability},
    room::FreeSpaceGauge,
    segment::{self, SEGMENT_BYTES_MIN, SEGMENT_HEADER_BYTES},
};
use crate::{StorageError, atomic_file, disk_room, spare::SPARE_BYTES};

/// Size of a log's first segment. It is small, so that a small log needs little space.
pub(crate) const FIRST_BYTES_MAX: u64 = 1 << 20;

/// Delay before the next attempt to create a segment, after the disk was full.
pub(crate) const RETRY: Duration = Duration::from_secs(1);

const FILL_BYTES: usize = 256 << 10;

/// Creates the segments of a log.
#[derive(Debug, Clone)]
pub(crate) struct SegmentCreator {
    pub(crate) dir: PathBuf,
    /// Name of the log, used in the name of the thread.
    pub(crate) name: String,
    pub(crate) direct: bool,
    pub(crate) segment_bytes_max: u64,
    pub(crate) gauge: Arc<FreeSpaceGauge>,
}

impl SegmentCreator {
    /// Returns the size of the segment that follows a segment of `before` bytes: `2 * before`, up to
    /// `segment_bytes_max`. `before` is `None` for the log's first segment.
    pub(crate) fn capacity_after(&self, before: Option<u64>) -> u64 {
        let wanted = before.map_or(FIRST_BYTES_MAX, |before| before.saturating_mul(2));
        wanted.min(self.segment_bytes_max).next_multiple_of(SEGMENT_HEADER_BYTES).max(SEGMENT_BYTES_MIN)
    }

    /// Creates a durable, zero-filled segment file and returns its capacity. Replaces an existing preallocated file
    /// with the same sequence number.
    ///
    /// # Errors
    /// [`StorageError::Full`] if there is too little space. The partly written file is then removed.
    fn create_segment(&self, sequence: u64, capacity: u64, pace: &Pace) -> Result<u64, StorageError> {
        let path = segment::path(&self.dir, sequence);
        let unfinished = atomic_file::temporary_name(&path);
        let made = self.require_space(capacity).and_then(|()| self.fill(&unfinished, capacity, pace)).and_then(|()| {
            fs::rename(&unfinished, &path).map_err(StorageError::io("rename the new", &path))?;
            atomic_file::sync_dir(&self.dir)
        });
        if made.is_err() {
            // Free the space of the partly written file. If that fails, the file is removed when the log is opened
            // again.
            let _ = fs::remove_file(&unfinished);
        }
        let made = made.map(|()| capacity).map_err(|error| disk_room::full_or(error, &self.dir, capacity));
        match &made {
            Ok(_) => self.gauge.set_preallocated(capacity),
            Err(StorageError::Full { .. }) => self.gauge.set_disk_full(),
            Err(_) => {}
        }
        made
    }

    /// Returns an error unless the disk has space for a segment of `capacity` bytes plus [`SPARE_BYTES`], which the log
    /// leaves free for votes and promises ([`crate::spare`]).
    fn require_space(&self, capacity: u64) -> Result<(), StorageError> {
        disk_room::require(&self.dir, capacity + SPARE_BYTES)
    }

    fn fill(&self, path: &Path, capacity: u64, pace: &Pace) -> Result<(), StorageError> {
        let mut file = BlockFile::create(path, self.direct, Durability::OnceSynced)?;
        file.reserve(capacity)?;
        let zeros = match usize::try_from(capacity) {
            Ok(small @ ..FILL_BYTES) => BlockBuffer::new(small),
            _ => BlockBuffer::contiguous(FILL_BYTES),
        };
        let mut at = 0;
        while at < capacity {
            let begun = Instant::now();
            let bytes = (capacity - at).min(zeros.len() as u64);
            file.write(&zeros[..bytes as usize], at)?;
            at += bytes;
            match pace.get() {
                Pace::HALF_SPEED => thread::sleep(begun.elapsed()),
                Pace::STOPPED => return Err(StorageError::failed("the log is closed")),
                _ => {}
            }
        }
        file.sync()
    }
}

/// The throttle and cancellation flag of a segment's zero-fill, shared with the thread that does the fill.
#[derive(Debug)]
pub(crate) struct Pace(AtomicU8);

impl Pace {
    const HALF_SPEED: u8 = 0;
    const FULL_SPEED: u8 = 1;
    const STOPPED: u8 = 2;

    /// Returns an unthrottled pace, for a segment that the writer thread is waiting for.
    pub(crate) fn full_speed() -> Self {
        Self(AtomicU8::new(Self::FULL_SPEED))
    }

    fn get(&self) -> u8 {
        self.0.load(Ordering::Relaxed)
    }

    fn set(&self, pace: u8) {
        self.0.store(pace, Ordering::Relaxed);
    }
}

/// Tracks the preallocation of the next segment.
#[derive(Debug)]
pub(crate) struct PreallocatedSegment {
    pub(crate) creator: SegmentCreator,
    state: State,
}

#[derive(Debug)]
enum State {
    Missing,
    /// A thread is creating the segment.
    Creating {
        thread: JoinHandle<Result<u64, StorageError>>,
        pace: Arc<Pace>,
    },
    /// The segment is complete.
    Ready {
        capacity: u64,
    },
    /// The last attempt, at `tried`, found the disk full or couldn't spawn its thread.
    DiskFull {
        tried: Instant,
    },
}

impl PreallocatedSegment {
    /// `ready` is the capacity of the segment that was preallocated earlier, if there is one.
    pub(crate) fn new(creator: SegmentCreator, ready: Option<u64>) -> Self {
        if let Some(capacity) = ready {
            creator.gauge.set_preallocated(capacity);
        }
        Self { creator, state: ready.map_or(State::Missing, |capacity| State::Ready { capacity }) }
    }

    /// True if [`Self::begin`] must be called again later, because a thread is creating the segment or the disk was
    /// full.
    pub(crate) fn is_unsettled(&self) -> bool {
        matches!(self.state, State::Creating { .. } | State::DiskFull { .. })
    }

    /// True if the segment was complete at the last call of [`Self::begin`].
    pub(crate) fn is_ready(&self) -> bool {
        matches!(self.state, State::Ready { .. })
    }

    /// Starts creating segment `sequence` in the background, sized to follow a segment of `before` bytes. A no-op if
    /// the segment is ready or being created, or if the disk was full less than [`RETRY`] ago.
    ///
    /// # Errors
    /// If the previous attempt failed for a reason other than a full disk.
    pub(crate) fn begin(&mut self, sequence: u64, before: u64) -> Result<(), StorageError> {
        if matches!(&self.state, State::Creating { thread, .. } if thread.is_finished()) {
            self.wait_for_thread()?;
        }
        let capacity = self.creator.capacity_after(Some(before));
        match &self.state {
            State::Creating { .. } | State::Ready { .. } => return Ok(()),
            State::DiskFull { tried } if tried.elapsed() < RETRY => return Ok(()),
            // The disk is still full, so don't spawn a thread that would fail.
            State::DiskFull { .. } if self.creator.require_space(capacity).is_err() => {
                self.state = State::DiskFull { tried: Instant::now() };
                return Ok(());
            }
            State::DiskFull { .. } | State::Missing => {}
        }
        let pace = Arc::new(Pace(AtomicU8::new(Pace::HALF_SPEED)));
        let spawned = thread::Builder::new().name(format!("{}-segment", self.creator.name)).spawn({
            let (creator, pace) = (self.creator.clone(), pace.clone());
            move || creator.create_segment(sequence, capacity, &pace)
        });
        self.state = match spawned {
            Ok(thread) => State::Creating { thread, pace },
            Err(error) => {
                tracing::warn!(%error, "can't start the thread that creates the log's next segment; trying again");
                State::DiskFull { tried: Instant::now() }
            }
        };
        Ok(())
    }

    /// Hands the next segment to the writer and returns its capacity. Blocks to create the segment if none is ready, or
    /// if `need` bytes of records don't fit into it. `before` is the size of the previous segment. If disk space is
    /// low, tries successively smaller sizes.
    ///
    /// # Errors
    /// [`StorageError::Full`] if there is too little space even for the smallest segment. Nothing has changed, so the
    /// call can be repeated. After any other error the log can't continue.
    pub(crate) fn obtain_segment(
        &mut self,
        sequence: u64,
        before: Option<u64>,
        need: usize,
    ) -> Result<u64, StorageError> {
        if let State::Creating { pace, .. } = &self.state {
            pace.set(Pace::FULL_SPEED);
        }
        self.wait_for_thread()?;
        let need = (need as u64 + SEGMENT_HEADER_BYTES).next_multiple_of(SEGMENT_HEADER_BYTES);
        if let State::Ready { capacity } = mem::replace(&mut self.state, State::Missing) {
            self.creator.gauge.clear_preallocated();
            if capacity >= need {
                return Ok(capacity);
            }
        }
        let usual = self.creator.capacity_after(before).max(need);
        let mut capacity = usual;
        let made = loop {
            match self.creator.create_segment(sequence, capacity, &Pace::full_speed()) {
                Err(StorageError::Full { .. }) if capacity > need => {
                    capacity = (capacity / 4).next_multiple_of(SEGMENT_HEADER_BYTES).max(need);
                }
                made => break made,
            }
        };
        if made.is_ok() {
            self.creator.gauge.clear_preallocated();
        }
        if !matches!(made, Ok(capacity) if capacity == usual) {
            self.creator.gauge.set_disk_full();
            self.state = State::DiskFull { tried: Instant::now() };
        }
        made
    }

    /// Waits for the thread that creates the segment, if there is one.
    ///
    /// # Errors
    /// If the segment couldn't be created, for another reason than a full disk.
    fn wait_for_thread(&mut self) -> Result<(), StorageError> {
        self.state = match mem::replace(&mut self.state, State::Missing) {
            State::Creating { thread, .. } => match thread.join() {
                Ok(Ok(capacity)) => State::Ready { capacity },
                Ok(Err(error @ StorageError::Full { .. })) => {
                    tracing::warn!(%error, "can't create the log's next segment yet; refusing new entries until then");
                    State::DiskFull { tried: Instant::now() }
                }
                Ok(Err(error)) => return Err(error),
                Err(_) => return Err(StorageError::failed("the thread that makes the log's next segment panicked")),
            },
            settled => settled,
        };
        Ok(())
    }
}

impl Drop for PreallocatedSegment {
    fn drop(&mut self) {
        if let State::Creating { thread, pace } = mem::replace(&mut self.state, State::Missing) {
            pace.set(Pace::STOPPED);
            let _ = thread.join();
        }
    }
}
