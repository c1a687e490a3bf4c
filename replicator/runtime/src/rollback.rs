//! Rolls back the effects of a call that trapped (safety rule 17).
//!
//! The [`Journal`] holds a *rollback copy* of the module's state from some calls ago, whose memory is the *shadow*, and
//! the inputs of all successful calls since. A rollback restores the dirty pages and the globals from the copy, and
//! replays those calls. Each must produce the same output and use the same fuel, or the state machine halts.
//! `_initialize`, `rsm_init` and `rsm_input` never run again. Wasm memory can't shrink, so if it has grown since the
//! copy, a new instance takes over the memory file, and everything beyond the copy's size is cleared.
//!
//! The frequency of copies affects only speed, never a result.
//!
//! **Cost**: a copy and a rollback each scan the dirty-page marks ([`crate::marks`]), and take about 1 µs per dirty
//! page.
//!
//! **The memory is kept twice** while the host can afford it: a dirty page remains a private page of the live mapping
//! after it was copied, so the next write causes no page fault. Otherwise the memory is **kept once**: a copy or
//! rollback drops the private pages if they exceed [`ONCE_PRIVATE_BYTES_MAX`], which about triples the cost per page.
//!
//! **A trap delays other requests** by at most the replay of [`CALLS_MAX`] calls, which used at most [`FUEL_MAX`] plus
//! one call's fuel, and 2 µs per page dirtied by those calls and the trapped call.
//!
//! **Frequent traps** cost only their own dirty pages ([`crate::recent_pages`]). If those are too many, replays still
//! stay short: a rollback that exceeds [`REPLAY_CALLS`] or [`REPLAY_FUEL`] is followed by a new copy. A trap after
//! `memory.grow` also costs a new instance and page table: 10 ms per GiB, and 1 µs at the first access to each page. So
//! while traps are frequent, a call that grows the memory is followed by a copy.

use std::{
    collections::BTreeSet,
    mem,
    ops::Range,
    sync::Arc,
    time::{Duration, Instant},
};

use replicator_module::layout::PAGE_BYTES;
use replicator_types::is_planted;
use rustix::time::{ClockId, clock_gettime};

use crate::{
    guest::{CallFingerprint, GlobalBits, Guest, HEADER_BYTES, Input},
    halt::Halt,
    host_memory::{HostMemory, Rank},
    page_set::PrivatePages,
    page_sums::PageSums,
    recent_pages::RecentPages,
    shadow::{FrozenMemory, Shadow},
};

/// A new rollback copy is due when the journaled calls exceed this many bytes.
const BYTES_MAX: usize = 8 << 20;
/// A new rollback copy is due when the journaled calls have used this much fuel: 25 to 70 ms of execution.
const FUEL_MAX: u64 = 1 << 26;
/// Lower bound of the adaptive number of calls between rollback copies. The interval shrinks if calls dirty many pages,
/// so that a copy takes only milliseconds. It grows up to `CALLS_MAX` if they dirty few, so that hot pages are copied
/// less often.
const CALLS_MIN: usize = 1 << 10;
/// Replaces `CALLS_MIN` while another thread reads an earlier copy, for an image, a rehearsal or a long query. Each
/// reader adds up to 5 µs per dirty page, because the page's old content must be preserved for it.
const CALLS_MIN_FROZEN: usize = 1 << 7;
const CALLS_MAX: usize = 1 << 15;
/// Target range for the number of dirty pages per rollback copy.
const PAGES_AIMED: Range<usize> = 1_536..4_096;

/// Limit on the live memory's private pages if the memory is kept once. Enough for the hot pages that nearly every call
/// writes.
const ONCE_PRIVATE_BYTES_MAX: u64 = 4 << 20;

/// A rollback that replayed more calls than this is followed by a new copy, which costs about as much as that replay.
const REPLAY_CALLS: usize = 8;
/// A rollback whose replay used more fuel than this is followed by a new copy.
const REPLAY_FUEL: u64 = 1 << 15;

#[cfg(test)]
thread_local! {
    /// The step of the next rollback copy after which it panics.
    pub(crate) static PANICS_AFTER: std::cell::Cell<Option<&'static str>> = const { std::cell::Cell::new(None) };
}

/// The input of a successful call, kept for replay during a rollback.
#[derive(Debug)]
pub(crate) struct Call {
    pub(crate) header: [u8; HEADER_BYTES],
    user_bytes: usize,
    /// The user field, followed by the payload. Copied, because a reference to the payload would keep the buffer of the
    /// entry's whole batch alive.
    body: Box<[u8]>,
}

impl Call {
    #[inline]
    pub(crate) fn input(&self) -> Input<'_> {
        let (user, payload) = self.body.split_at(self.user_bytes);
        Input { header: &self.header, user, payload }
    }
}

/// How long it took to copy the module's dirty pages, in wall time and in thread CPU time. The two differ on an
/// overloaded host.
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
pub(crate) fn thread_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap_or_default()
}

/// How many private pages the live memory retains after they were copied to the shadow.
#[derive(Debug, Clone, Copy)]
enum SecondCopy {
    /// Every page ever written: the memory is kept twice. The host is known to afford `checked_bytes` of them.
    Whole { checked_bytes: usize },
    /// At most `bytes_max`: the memory is kept once.
    Small { bytes_max: usize },
}

impl SecondCopy {
    fn small(budget: &HostMemory) -> Self {
        Self::Small { bytes_max: budget.second_copy_bytes_max().min(ONCE_PRIVATE_BYTES_MAX) as usize }
    }
}

/// The rollback copy of the module's state, and the successful calls since. Invariant: replaying the calls on the copy
/// yields the live state.
#[derive(Debug)]
pub(crate) struct Journal {
    shadow: Shadow,
    /// The pages of the live memory that were written before the last copy or rollback, and not dropped since.
    private: PrivatePages,
    second_copy: SecondCopy,
    budget: Arc<HostMemory>,
    /// True if the last copy was interrupted by an error or a panic, which the state machine survives during a query.
    /// The shadow is then inconsistent until the next copy.
    pub(crate) is_torn: bool,
    /// The memory size at the time of the rollback copy.
    pub(crate) memory_bytes: usize,
    /// The module's globals at the time of the rollback copy.
    pub(crate) globals: Vec<GlobalBits>,
    /// Page hashes of the rollback copy.
    sums: PageSums,
    /// The successful calls since the rollback copy.
    pub(crate) calls: Vec<(Call, CallFingerprint)>,
    bytes: usize,
    fuel: u64,
    /// A new rollback copy is due after this many calls.
    calls_max: usize,
    /// Number of further successful calls for which the last rollback counts as recent.
    recent_rollback_calls: usize,
    /// Saved pages for undoing one call without a replay. `None` unless traps are frequent.
    recent: Option<RecentPages>,
    /// Addresses of the dirty pages whose marks [`Self::set_marks_aside`] has cleared.
    pub(crate) marks_aside: BTreeSet<usize>,
    /// How many of `calls` have all their marks in `marks_aside`.
    calls_aside: usize,
    /// The longest duration of a rollback copy, starting with the copy for the last image (snapshot).
    pub(crate) longest_copy: CopyDuration,
}

impl Journal {
    /// Creates a journal whose first rollback copy is the current state of `guest`. Its memory must still be a shared
    /// mapping of the memory file, and becomes a private mapping.
    pub(crate) fn new(guest: &mut Guest) -> Result<Self, Halt> {
        let (began, size) = ((Instant::now(), thread_time()), guest.memory().len());
        let (pages, mut sums) = (guest.file().pages(0..size)?, PageSums::default());
        sums.update(guest.memory(), &pages);
        guest.file().make_live_private(size)?;
        let marked = guest.marks().ranges(size);
        guest.marks().clear(&marked);
        let budget = Arc::clone(&guest.file().budget);
        let mut journal = Self {
            shadow: Shadow::new(guest.file(), size, &pages),
            private: PrivatePages::default(),
            second_copy: if budget.keeps_memory_once() {
                SecondCopy::small(&budget)
            } else {
                SecondCopy::Whole { checked_bytes: 0 }
            },
            budget,
            is_torn: false,
            memory_bytes: size,
            globals: guest.globals().collect(),
            sums,
            calls: Vec::new(),
            bytes: 0,
            fuel: 0,
            calls_max: CALLS_MAX / 8,
            recent_rollback_calls: 0,
            recent: None,
            marks_aside: BTreeSet::new(),
            calls_aside: 0,
            longest_copy: CopyDuration::since(began),
        };
        journal.add_private_pages(&[], size);
        Ok(journal)
    }

    /// Resets the journal for the new module's instance after a swap.
    pub(crate) fn reset_for_module(&mut self, guest: &mut Guest) -> Result<(), Halt> {
        // Keep `longest_copy`: this copy's duration belongs to the swap's pause, not to an image's.
        *self = Self { longest_copy: self.longest_copy, ..Self::new(guest)? };
        Ok(())
    }

    /// Takes a new rollback copy, and returns the ranges marked dirty since the last copy. If the memory is kept once,
    /// also requests host memory for the next calls, at priority `rank`.
    pub(crate) fn take_copy(&mut self, guest: &mut Guest, rank: Rank) -> Result<Vec<Range<usize>>, Halt> {
        self.is_torn = true;
        let began = (Instant::now(), thread_time());
        let size = guest.memory().len();
        let recent = self.restore_marks(guest);
        let marked = guest.marks().ranges(size);
        let written = self.shadow.find_written(guest.memory(), &marked)?;
        self.sums.update(guest.memory(), &written);
        #[cfg(test)]
        assert_ne!(PANICS_AFTER.get(), Some("finding pages"));
        let written_bytes: usize = written.iter().map(Range::len).sum();
        if self.shadow.is_frozen() {
            // The image needs the old pages whether or not this succeeds, but the request revokes long queries' memory.
            let _ = self.budget.grant(Rank::Image, written_bytes);
        }
        self.shadow.update(guest.memory(), &written)?;
        #[cfg(test)]
        assert_ne!(PANICS_AFTER.get(), Some("moving pages"));
        guest.marks().clear(&marked);
        if self.add_private_pages(&marked, size) {
            // Ignore a failure: a page that stays private equals the file's page, and only wastes memory.
            let _ = self.private.discard(guest.memory_mut());
        }
        self.memory_bytes = size;
        self.globals = guest.globals().collect();
        self.adapt_copy_interval(written_bytes / PAGE_BYTES, guest);
        self.calls.clear();
        (self.bytes, self.fuel, self.is_torn) = (0, 0, false);
        self.recent = recent.map(RecentPages::after_copy);
        self.longest_copy = self.longest_copy.max(CopyDuration::since(began));
        if let SecondCopy::Small { .. } = self.second_copy {
            // The next calls may dirty as many pages again, and each stays private until the next copy.
            self.budget.grant(rank, written_bytes)?;
        }
        Ok(marked)
    }

    pub(crate) const fn keeps_memory_twice(&self) -> bool {
        matches!(self.second_copy, SecondCopy::Whole { .. })
    }

    /// True if a call has succeeded since the last rollback copy and the last [`Self::set_marks_aside`].
    pub(crate) const fn has_new_calls(&self) -> bool {
        self.calls.len() > self.calls_aside
    }

    /// Returns the ranges that the [new calls](Self::has_new_calls) of `guest` have dirtied. `None` if the marks don't
    /// show all changes, for example after the memory has grown; a query then needs a rollback copy.
    pub(crate) fn new_marks(&self, guest: &mut Guest) -> Option<Vec<Range<usize>>> {
        let has_all_marks = !self.is_torn && self.recent.is_none() && guest.memory().len() == self.memory_bytes;
        has_all_marks.then(|| guest.marks().ranges(self.memory_bytes))
    }

    /// Moves the marks from [`Self::new_marks`] to `marks_aside`, so that only later calls' writes are marked. The next
    /// copy or rollback restores them.
    pub(crate) fn set_marks_aside(&mut self, guest: &mut Guest, marked: &[Range<usize>]) {
        self.marks_aside.extend(marked.iter().flat_map(|range| range.clone().step_by(PAGE_BYTES)));
        guest.marks().clear(marked);
        self.calls_aside = self.calls.len();
    }

    /// Switches to keeping the memory once if the host lacks memory for a dry run of a swap. The next rollback copy
    /// frees the private pages.
    pub(crate) fn free_memory_for_rehearsal(&mut self) {
        if !self.budget.has_memory_for_swap(self.memory_bytes) {
            self.second_copy = SecondCopy::small(&self.budget);
        }
    }

    /// Records that the `marked` pages of a memory of `size` bytes are private, and switches to keeping the memory once
    /// if the host can't afford them. Returns true if the caller must drop all private pages.
    fn add_private_pages(&mut self, marked: &[Range<usize>], size: usize) -> bool {
        let added = self.private.add(marked, size);
        if let SecondCopy::Whole { checked_bytes } = self.second_copy {
            let bytes = self.shadow.bytes.max(self.private.bytes).max(checked_bytes);
            let is_allowed = bytes == checked_bytes || bytes as u64 <= self.budget.second_copy_bytes_max();
            self.second_copy = if is_allowed && (added == 0 || self.budget.try_grant(Rank::Log, added).is_ok()) {
                SecondCopy::Whole { checked_bytes: bytes }
            } else {
                tracing::info!(
                    mib = bytes >> 20,
                    "this node has too little memory to keep the module's memory twice, so it keeps it once, which makes writes slower"
                );
                SecondCopy::small(&self.budget)
            };
        }
        matches!(self.second_copy, SecondCopy::Small { bytes_max } if self.private.bytes > bytes_max)
    }

    /// Halves or doubles `calls_max` to bring the dirty `pages` per copy into `PAGES_AIMED`. Ignores a copy after only
    /// a few calls, which is too small a sample.
    fn adapt_copy_interval(&mut self, pages: usize, guest: &Guest) {
        if self.calls.len() < CALLS_MIN_FROZEN / 2 {
            return;
        }
        let expected = pages * self.calls_max / self.calls.len();
        // Each reader of an earlier copy makes a dirty page costlier, as the old content must be preserved for it.
        let readers = usize::from(self.shadow.is_frozen()) + guest.file().pinned_views();
        let (weight, least) = (1 + 5 * readers, if readers > 0 { CALLS_MIN_FROZEN } else { CALLS_MIN });
        if expected * weight >= PAGES_AIMED.end {
            self.calls_max = (self.calls_max / 2).max(least);
        } else if expected * weight < PAGES_AIMED.start {
            self.calls_max = (self.calls_max * 2).min(CALLS_MAX);
        }
    }

    /// Shortens the interval between copies, because a new reader of the current copy makes each dirty page costlier.
    pub(crate) fn shorten_copy_interval(&mut self) {
        self.calls_max = (self.calls_max / 8).max(CALLS_MIN_FROZEN);
    }

    /// Journals a successful call of `guest` that used `fuel`. Returns true if a new rollback copy is due.
    #[inline]
    pub(crate) fn record_call(
        &mut self,
        input: &Input<'_>,
        fingerprint: CallFingerprint,
        fuel: u64,
        guest: &mut Guest,
    ) -> bool {
        let body = [input.user, input.payload].concat().into();
        let call = Call { header: *input.header, user_bytes: input.user.len(), body };
        self.fuel += fuel;
        self.bytes += size_of::<(Call, CallFingerprint)>() + call.body.len();
        self.calls.push((call, fingerprint));
        self.recent_rollback_calls = self.recent_rollback_calls.saturating_sub(1);
        let is_full = self.calls.len() > self.calls_max || self.bytes > BYTES_MAX || self.fuel > FUEL_MAX;
        if self.recent.as_mut().is_some_and(|recent| !recent.save_call(guest, fuel)) {
            self.restore_marks(guest);
        }
        is_full
            || self.recent.as_ref().is_some_and(RecentPages::is_half_full)
            || (self.recent_rollback_calls > 0 && guest.memory().len() > self.memory_bytes)
    }

    /// Tries to undo the last call of `guest` without a replay. Returns false if [`Self::restore_copy`] is needed.
    pub(crate) fn undo_last_call(&mut self, guest: &mut Guest) -> Result<bool, Halt> {
        self.recent_rollback_calls = CALLS_MAX;
        self.recent.as_mut().map_or(Ok(false), |recent| recent.undo_call(guest))
    }

    /// Starts saving the pages that each call of `guest` dirties, so that [`Self::undo_last_call`] can succeed.
    pub(crate) fn expect_traps(&mut self, guest: &mut Guest) {
        self.recent = RecentPages::begin(guest);
    }

    /// Restores the marks cleared for `marks_aside` and `recent`, so that the marks again cover all differences from
    /// the rollback copy. Stops saving each call's pages, and returns the pages saved so far.
    fn restore_marks(&mut self, guest: &mut Guest) -> Option<RecentPages> {
        self.calls_aside = 0;
        mem::take(&mut self.marks_aside).into_iter().for_each(|page| guest.marks().mark(page..page + PAGE_BYTES));
        let mut recent = self.recent.take()?;
        recent.return_marks(guest);
        Some(recent)
    }

    /// Resets the memory and globals of `guest` to the rollback copy. If the memory has grown since, replaces `guest`
    /// with a new instance.
    pub(crate) fn restore_copy(&mut self, guest: &mut Guest) -> Result<(), Halt> {
        assert!(!self.is_torn, "an interrupted copy is repeated before the next call");
        self.restore_marks(guest);
        let (size, grown) = (self.memory_bytes, guest.memory().len());
        if grown > size {
            *guest = guest.successor(size)?;
            guest.file().clear(size..grown)?;
            self.private = PrivatePages::default();
        } else if !(matches!(self.second_copy, SecondCopy::Small { .. }) && is_planted("skipped-rollback")) {
            let marked = guest.marks().ranges(size);
            guest.marks().clear(&marked);
            if self.add_private_pages(&marked, size) {
                self.private.discard(guest.memory_mut())?;
            } else {
                self.shadow.put_back(guest.memory_mut(), &marked)?;
            }
        }
        guest.set_globals(self.globals.iter().copied())
    }

    /// True if replaying the journaled calls after another trap would cost more than a new rollback copy. `size` is the
    /// memory size after those calls.
    pub(crate) fn is_slow_to_replay(&self, size: usize) -> bool {
        self.calls.len() > REPLAY_CALLS || self.fuel > REPLAY_FUEL || size > self.memory_bytes
    }

    /// The sum of the rollback copy's page hashes.
    pub(crate) const fn page_sum(&self) -> u64 {
        self.sums.sum
    }

    /// Freezes the rollback copy's memory for another thread to read. Panics if an earlier [`FrozenMemory`] still
    /// exists.
    pub(crate) fn freeze(&mut self) -> FrozenMemory {
        self.shorten_copy_interval();
        self.shadow.freeze()
    }

    /// How much memory the live instance may take besides the memory's file, for pages that are in the rollback copy.
    #[cfg(test)]
    pub(crate) fn second_copy_bytes(&self) -> usize {
        self.private.bytes
    }

    /// Changes the first stored call, to simulate broken memory of the host.
    #[cfg(test)]
    pub(crate) fn corrupt_first_call(&mut self) {
        self.calls[0].0.header[0] ^= 0xff;
    }
}
