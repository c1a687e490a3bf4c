//! Rolls back a module's effects after a trap (safety rule 17).
//!
//! The journal holds the *shadow*, a copy of the module's state from some calls ago, and the calls since. After a trap,
//! the pages written since the copy get their old bytes back, the globals their old values, and the calls are repeated,
//! without the trapped one. Each must give the same output list and use the same fuel, or the node halts.
//! `_initialize`, `rsm_init` and `rsm_input` never run again. Memory can't shrink, so if it has grown since the copy,
//! its pages move to a new instance, and everything beyond the copy's size is cleared.
//!
//! How often a copy is taken only affects speed, never a result.
//!
//! **Cost**, where the kernel tracks written pages ([`crate::written`]): a copy and a rollback each scan the page table
//! (0.3 ms for each GiB of memory) and copy the written pages (0.5 µs each). The first write to a page after a copy
//! costs another 1.3 µs, which is the price of frequent copies. A page costs four times as much if the host keeps the
//! memory only once ([`crate::shadow`]). It always does that on other kernels, where the written pages are found as the
//! private pages of the live memory. Without `/proc` neither works, and both operations copy the whole memory (100 ms
//! for each GiB).
//!
//! **How long one trap delays other requests**: at most the time to repeat [`CALLS_MAX`] calls, which used at most
//! [`FUEL_MAX`] plus the fuel of one call, and 2 µs for each page that these calls and the trapped one wrote. Measured
//! after many requests: 11 ms with 512 MiB where each request wrote one random page, and 25 ms where each was a chat
//! message.
//!
//! **A burst of traps** costs no more per trap: if a rollback repeats more than a few calls ([`REPLAY_CALLS`],
//! [`REPLAY_FUEL`]), a new copy is taken after it. So each further trap costs one or two scans of the page table, and
//! the pages of a few calls: 0.05 ms with 64 MiB, and 0.2 ms with 512 MiB. A trap after `memory.grow` also costs a new
//! instance and page table: 10 ms for each GiB, and 1 µs at the first access to each page.

use std::{
    mem,
    ops::Range,
    sync::Arc,
    time::{Duration, Instant},
};

use replicator_types::is_planted;
use rustix::{
    io::Errno,
    time::{ClockId, clock_gettime},
};

use crate::{
    guest::{CallFingerprint, GlobalBits, Guest, HEADER_BYTES, Input},
    halt::Halt,
    imitation::ImitatedHost,
    memory::{HostMemoryError, MemoryFile},
    page_sums::PageSums,
    room,
    shadow::{FrozenMemory, PAGE_BYTES, Shadow, SharedChunk},
    written::WriteTracker,
};

/// A new rollback copy is due when the calls stored since the last one have more bytes than this.
const BYTES_MAX: usize = 8 << 20;
/// A new rollback copy is due when the calls since the last one have used this much fuel: 25 to 70 ms of computing.
const FUEL_MAX: u64 = 1 << 26;
/// A new rollback copy is due after a number of calls that adapts between `CALLS_MIN` and `CALLS_MAX`: fewer if the
/// calls write many pages, so that a copy takes only some milliseconds; more if they write few, so that scanning the
/// page table pays off.
const CALLS_MIN: usize = 1 << 10;
/// Replaces `CALLS_MIN` while another thread writes the last rollback copy to an image. A page then costs up to 5 µs,
/// because its old bytes are first moved to new memory.
const CALLS_MIN_FROZEN: usize = 1 << 7;
const CALLS_MAX: usize = 1 << 15;
/// How many written pages a rollback copy should take, at least and at most.
const PAGES_AIMED: Range<usize> = 1_536..4_096;

/// If each rollback copy takes the whole memory, a new one is due when the calls stored since the last one have more
/// bytes than the memory, or than this if the memory is smaller.
const WHOLE_BYTES_MIN: usize = 8 << 20;
/// If each rollback copy takes the whole memory, a new one is due after one call for each KiB of memory, but not before
/// this number of calls.
const WHOLE_CALLS_MIN: usize = 1 << 16;
/// If each rollback copy takes the whole memory, a new one is due when the calls since the last one have used this much
/// fuel, about a second of computing.
const WHOLE_FUEL_MAX: u64 = 1 << 30;

/// A rollback that repeated more calls than this takes a new copy, which costs about as much as that many calls.
const REPLAY_CALLS: usize = 8;
/// A rollback whose repeated calls used more fuel than this takes a new copy.
const REPLAY_FUEL: u64 = 1 << 15;

#[cfg(test)]
thread_local! {
    /// The step of the next rollback copy after which it panics.
    pub(crate) static PANICS_AFTER: std::cell::Cell<Option<&'static str>> = const { std::cell::Cell::new(None) };
}

/// The input of a successful call, which is repeated after a rollback.
#[derive(Debug)]
pub(crate) struct Call {
    pub(crate) header: [u8; HEADER_BYTES],
    user_bytes: usize,
    /// The user field of the header, followed by the payload. It is a copy, because the payload of an entry would keep
    /// the buffer of its whole batch in memory.
    body: Box<[u8]>,
}

impl Call {
    #[inline]
    pub(crate) fn input(&self) -> Input<'_> {
        let (user, payload) = self.body.split_at(self.user_bytes);
        Input { header: &self.header, user, payload }
    }
}

/// How long a rollback copy of the module's memory took, in wall time and in CPU time of the thread. They differ on a
/// machine with more work than cores.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CopyDuration {
    pub clock: Duration,
    pub thread: Duration,
}

impl CopyDuration {
    /// Returns the elapsed time since `began`, and this thread's CPU time since `thread_began`. The CPU time is capped
    /// at the elapsed time: the simulation replaces `Instant`, but not the CPU clock, and needs repeatable results.
    fn since((began, thread_began): (Instant, Duration)) -> Self {
        let (thread, clock) = (thread_time().saturating_sub(thread_began), began.elapsed());
        Self { clock, thread: thread.min(clock) }
    }

    fn max(self, other: Self) -> Self {
        Self { clock: self.clock.max(other.clock), thread: self.thread.max(other.thread) }
    }
}

/// Returns how much CPU time the current thread has used.
fn thread_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap_or_default()
}

/// How the pages are found that the module has written since the last rollback copy.
#[derive(Debug)]
enum WriteDetection {
    /// The kernel tracks written pages.
    Tracked(WriteTracker),
    /// The written pages are the private pages of the live memory, once the shadow is in the memory's file.
    PrivatePages,
    /// The written pages can't be found, so every page counts as written.
    Unknown,
}

impl WriteDetection {
    fn of(file: &MemoryFile) -> Self {
        match WriteTracker::new(file.live(), file.capacity) {
            Some(tracker) => Self::Tracked(tracker),
            None if ImitatedHost::current() == Some(ImitatedHost::WithoutPageMap) => Self::Unknown,
            None if MemoryFile::can_find_private_pages() => Self::PrivatePages,
            None => Self::Unknown,
        }
    }
}

/// A copy of the module's state, and the calls since. Invariant: applying the calls to the copy gives the live state.
#[derive(Debug)]
pub(crate) struct Journal {
    shadow: Shadow,
    /// Whether the shadow may be a second copy of the memory, if the host has room for it.
    may_keep_twice: bool,
    /// Whether the last copy was interrupted by an error or a panic, which the machine survives in a query. The shadow
    /// then has only some of the pages, and is useless until the next copy.
    pub(crate) is_torn: bool,
    pub(crate) memory_bytes: usize,
    /// The module's globals at the time of the rollback copy.
    pub(crate) globals: Vec<GlobalBits>,
    written: WriteDetection,
    /// Page hashes of the rollback copy. Not kept where written pages can't be found, since hashing the whole memory
    /// would double the cost of a copy.
    sums: PageSums,
    /// The successful calls since the rollback copy.
    pub(crate) calls: Vec<(Call, CallFingerprint)>,
    bytes: usize,
    fuel: u64,
    /// A new rollback copy is due after this many calls.
    calls_max: usize,
    /// The longest time that a rollback copy took, since (and including) the last one from which an image was made.
    pub(crate) longest_copy: CopyDuration,
}

impl Journal {
    pub(crate) fn new(guest: &mut Guest) -> Result<Self, Halt> {
        let mut journal = Self::empty(guest.file());
        journal.take_copy(guest)?;
        Ok(journal)
    }

    /// Starts over with a copy of another module's instance. Frees the old copy first, so that there is room for the
    /// new one, except for what an unfinished image still needs.
    pub(crate) fn reset_for_module(&mut self, guest: &mut Guest) -> Result<(), Halt> {
        self.written = WriteDetection::Unknown;
        let longest_copy = self.longest_copy;
        *self = Self::empty(guest.file());
        self.take_copy(guest)?;
        self.longest_copy = longest_copy; // This copy is part of the pause for the swap, and not of an image.
        Ok(())
    }

    fn empty(file: &MemoryFile) -> Self {
        Self {
            shadow: Shadow::default(),
            may_keep_twice: !room::keeps_memory_once(),
            is_torn: false,
            memory_bytes: 0,
            globals: Vec::new(),
            written: WriteDetection::of(file),
            sums: PageSums::default(),
            calls: Vec::new(),
            bytes: 0,
            fuel: 0,
            calls_max: CALLS_MAX / 8,
            longest_copy: CopyDuration::default(),
        }
    }

    /// Takes a new rollback copy. Waits if the host is short of memory.
    pub(crate) fn take_copy(&mut self, guest: &mut Guest) -> Result<(), Halt> {
        self.take_copy_with(guest, room::wait_for)
    }

    fn take_copy_with(&mut self, guest: &mut Guest, reserve: room::Reserve) -> Result<(), Halt> {
        if mem::replace(&mut self.is_torn, true) && self.shadow.is_in_file() {
            // The tracker has forgotten the pages of the interrupted copy, but those that weren't moved are still
            // private.
            self.written = WriteDetection::PrivatePages;
        }
        let began = (Instant::now(), thread_time());
        let size = guest.memory().len();
        let written = self.find_written(true, size, guest.file())?;
        if self.can_find_written() {
            self.sums.update(guest.memory(), &written);
        }
        #[cfg(test)]
        assert_ne!(PANICS_AFTER.get(), Some("finding pages"));
        let was_in_file = self.shadow.is_in_file();
        if was_in_file {
            self.write_to_file(guest, &written)?;
        } else if self.keeps_second_copy(&written)? {
            self.shadow.update(guest.memory(), &written)?;
        } else {
            // The live memory has been a shared mapping so far, so the file has the present state.
            self.shadow = Shadow::in_file(guest.file(), size)?;
            self.detect_writes_anew(size, guest.file())?;
        }
        #[cfg(test)]
        assert_ne!(PANICS_AFTER.get(), Some("moving pages"));
        self.track(size);
        self.memory_bytes = size;
        self.globals = guest.globals().collect();
        let written_bytes: usize = written.iter().map(Range::len).sum();
        self.adapt_copy_interval(written_bytes / PAGE_BYTES);
        self.calls.clear();
        (self.bytes, self.fuel, self.is_torn) = (0, 0, false);
        self.longest_copy = self.longest_copy.max(CopyDuration::since(began));
        if was_in_file {
            // The next calls may write as many pages again, and each takes memory until the next copy.
            reserve(written_bytes)?;
        }
        Ok(())
    }

    /// Makes the memory's file equal to the live memory, so that a view of the file can read the present state.
    #[inline]
    pub(crate) fn update_file(&mut self, guest: &mut Guest, reserve: room::Reserve) -> Result<(), Halt> {
        if !self.calls.is_empty() && self.shadow.is_in_file() { self.take_copy_with(guest, reserve) } else { Ok(()) }
    }

    /// Takes a new copy for the rehearsal of a swap. Returns its chunks, or None if it is in the memory's file.
    ///
    /// Drops a second copy if the host couldn't also hold what the rehearsal builds from it: an instance of each
    /// module, and perhaps the serialised state.
    pub(crate) fn share_copy(&mut self, guest: &mut Guest) -> Result<Option<Vec<SharedChunk>>, Halt> {
        self.may_keep_twice &= room::free_host_memory() >= 3 * guest.memory().len() as u64;
        self.take_copy_with(guest, room::reserve)?;
        Ok((!self.shadow.is_in_file()).then(|| self.shadow.share_chunks()))
    }

    /// Decides whether the shadow stays a second copy of the memory, and reserves the room for these ranges if it does.
    fn keeps_second_copy(&self, written: &[Range<usize>]) -> Result<bool, HostMemoryError> {
        let missing = self.shadow.missing_bytes(written);
        match self.written {
            WriteDetection::PrivatePages => Ok(false),
            WriteDetection::Unknown => room::wait_for(missing).map(|()| true),
            WriteDetection::Tracked(_) if !self.may_keep_twice => Ok(false),
            WriteDetection::Tracked(_) if missing == 0 => Ok(true),
            WriteDetection::Tracked(_) => {
                let bytes = (self.shadow.own_bytes() + missing) as u64;
                let fits = bytes <= room::second_copy_bytes_max() && room::reserve(missing).is_ok();
                if !fits {
                    tracing::info!(
                        mib = bytes >> 20,
                        "this node has too little memory to keep the module's memory twice, so it keeps it once, which makes writes slower"
                    );
                }
                Ok(fits)
            }
        }
    }

    /// Moves the written pages, which are private pages of the live memory, to the shadow in the memory's file.
    fn write_to_file(&self, guest: &Guest, written: &[Range<usize>]) -> Result<(), HostMemoryError> {
        self.shadow.update(guest.memory(), written)?;
        // A page that can't be dropped equals that of the file, so it only takes up memory.
        written.iter().for_each(|range| drop(guest.file().discard_live(range.clone())));
        Ok(())
    }

    /// Adapts the number of calls before the next copy to the number of pages that this one took. Does nothing after
    /// only a few calls, which say little.
    fn adapt_copy_interval(&mut self, pages: usize) {
        if self.calls.len() < CALLS_MIN_FROZEN / 2 {
            return;
        }
        let expected = pages * self.calls_max / self.calls.len();
        // While another thread reads the copy, each page is copied twice, first to new memory.
        let (weight, least) = if self.shadow.is_frozen() { (6, CALLS_MIN_FROZEN) } else { (1, CALLS_MIN) };
        if expected * weight >= PAGES_AIMED.end {
            self.calls_max = (self.calls_max / 2).max(least);
        } else if expected * weight < PAGES_AIMED.start {
            self.calls_max = (self.calls_max * 2).min(CALLS_MAX);
        }
    }

    /// Finds the ranges in which the live memory, with its current `size`, may differ from the rollback copy.
    fn find_written(&mut self, protect: bool, size: usize, file: &MemoryFile) -> Result<Vec<Range<usize>>, Halt> {
        let (mut ranges, mut tracked) = (Vec::new(), 0);
        if let WriteDetection::Tracked(tracker) = &self.written {
            match tracker.written(protect) {
                Ok(written) => (ranges, tracked) = (written, tracker.bytes.min(size)),
                Err(error) => self.stop_tracking(error),
            }
        }
        let rest = tracked..size;
        ranges.extend(if self.shadow.is_in_file() { file.private_live_pages(rest) } else { file.pages(rest) }?);
        Ok(ranges)
    }

    /// Extends the tracking of written pages to a memory of `size` bytes.
    fn track(&mut self, size: usize) {
        if let WriteDetection::Tracked(tracker) = &mut self.written
            && let Err(error) = tracker.extend_to(size)
        {
            self.stop_tracking(error);
        }
    }

    /// Starts to detect writes to the live memory, which is a shared mapping and equals the rollback copy.
    fn detect_writes_anew(&mut self, size: usize, file: &MemoryFile) -> Result<(), HostMemoryError> {
        if self.shadow.is_in_file() {
            file.make_live_private(size)?;
            let tracker = WriteTracker::new(file.live(), file.capacity);
            self.written = tracker.map_or(WriteDetection::PrivatePages, WriteDetection::Tracked);
        } else if self.can_find_written() {
            self.written = WriteDetection::of(file);
        }
        Ok(())
    }

    /// Whether written pages can be found. Once that fails, it is never tried again.
    const fn can_find_written(&self) -> bool {
        !matches!(self.written, WriteDetection::Unknown)
    }

    /// Finds written pages in a slower way from now on, or treats every page as written.
    fn stop_tracking(&mut self, error: Errno) {
        tracing::warn!(%error, "the kernel no longer reports which pages the module wrote, so its calls are slower");
        self.written = if self.shadow.is_in_file() { WriteDetection::PrivatePages } else { WriteDetection::Unknown };
    }

    /// Stores a successful call that used `fuel`. Returns whether a new rollback copy is due.
    #[inline]
    pub(crate) fn record_call(&mut self, input: &Input<'_>, fingerprint: CallFingerprint, fuel: u64) -> bool {
        let body = [input.user, input.payload].concat().into();
        let call = Call { header: *input.header, user_bytes: input.user.len(), body };
        self.fuel += fuel;
        self.bytes += size_of::<(Call, CallFingerprint)>() + call.body.len();
        self.calls.push((call, fingerprint));
        let memory = self.memory_bytes;
        if self.can_find_written() {
            self.calls.len() > self.calls_max || self.bytes > BYTES_MAX || self.fuel > FUEL_MAX
        } else {
            self.calls.len() > (memory >> 10).max(WHOLE_CALLS_MIN)
                || self.bytes > memory.max(WHOLE_BYTES_MIN)
                || self.fuel > WHOLE_FUEL_MAX
        }
    }

    /// Makes the memory of `guest` equal to the rollback copy again, up to the copy's size.
    pub(crate) fn restore_copy(&mut self, guest: &mut Guest) -> Result<(), Halt> {
        assert!(!self.is_torn, "an interrupted copy is repeated before the next call");
        let (size, file) = (self.memory_bytes, &Arc::clone(guest.file()));
        if self.shadow.is_in_file() && is_planted("skipped-rollback") {
            return Ok(());
        }
        if self.shadow.is_in_file() && matches!(self.written, WriteDetection::PrivatePages) {
            // Dropping all pages costs no more than finding the private ones, and makes further rollbacks cheap.
            return Ok(file.discard_live(0..size)?);
        }
        let written = self.find_written(false, size, file)?;
        self.shadow.put_back(guest.memory_mut(), &written)?;
        // The restored pages equal the copy again, so the next rollback can skip them.
        if let WriteDetection::Tracked(tracker) = &mut self.written
            && let Err(error) = tracker.protect_again(&written)
        {
            self.stop_tracking(error);
        }
        Ok(())
    }

    /// Continues with a new mapping of the live memory, which equals the rollback copy and has its size.
    pub(crate) fn on_memory_moved(&mut self, file: &MemoryFile) -> Result<(), Halt> {
        self.detect_writes_anew(self.memory_bytes, file)?;
        self.track(self.memory_bytes);
        Ok(())
    }

    /// Whether repeating the stored calls after another trap would cost more than a new rollback copy.
    pub(crate) fn is_slow_to_replay(&self) -> bool {
        self.calls.len() > REPLAY_CALLS || self.fuel > REPLAY_FUEL
    }

    /// The sum of the rollback copy's page hashes. None where written pages can't be found.
    pub(crate) fn page_sum(&self) -> Option<u64> {
        self.can_find_written().then_some(self.sums.sum)
    }

    /// Takes a new copy for an image, and returns its memory, to be read by another thread. Only one image may exist at
    /// a time.
    pub(crate) fn freeze(&mut self, guest: &mut Guest) -> Result<FrozenMemory, Halt> {
        self.longest_copy = CopyDuration::default();
        self.take_copy(guest)?;
        // While another thread writes the image, each written page costs more, so take the next copy after fewer calls
        // (see `adapt_copy_interval`).
        self.calls_max = (self.calls_max / 8).max(CALLS_MIN_FROZEN);
        Ok(self.shadow.freeze())
    }

    /// How many bytes a new rollback copy would have to copy now. None where written pages can't be found.
    #[cfg(test)]
    pub(crate) fn written_bytes(&self) -> Option<usize> {
        let WriteDetection::Tracked(tracker) = &self.written else { return None };
        Some(tracker.written(false).ok()?.iter().map(Range::len).sum())
    }

    /// How much memory the shadow takes besides the memory's file.
    #[cfg(test)]
    pub(crate) fn second_copy_bytes(&self) -> usize {
        self.shadow.own_bytes()
    }

    /// Changes the first stored call, to simulate broken memory of the host.
    #[cfg(test)]
    pub(crate) fn corrupt_first_call(&mut self) {
        self.calls[0].0.header[0] ^= 0xff;
    }
}
