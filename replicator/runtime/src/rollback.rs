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
//! **Cost**: a copy and a rollback each read the marks ([`crate::marks`]), and copy the written pages, at about 1 µs
//! each.
//!
//! **The memory is kept twice** while the host has room: a written page stays a private page of the live memory after
//! it was copied, so the next write to it causes no page fault. Otherwise it is **kept once**: the private pages are
//! dropped whenever they exceed [`ONCE_PRIVATE_BYTES_MAX`]. That makes a written page about three times as expensive.
//!
//! **How long one trap delays other requests**: at most the time to repeat [`CALLS_MAX`] calls, which used at most
//! [`FUEL_MAX`] plus the fuel of one call, and 2 µs for each page that these calls and the trapped one wrote.
//!
//! **Frequent traps** cost only their own pages ([`crate::recent_pages`]). Where these are too many, a trap still
//! repeats few calls: after a rollback that repeats more ([`REPLAY_CALLS`], [`REPLAY_FUEL`]), a new copy is taken. A trap
//! after `memory.grow` also costs a new instance and page table: 10 ms for each GiB, and 1 µs at the first access to
//! each page. So while traps are frequent, a call that grows the memory is followed by a copy.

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

/// A new rollback copy is due when the calls stored since the last one have more bytes than this.
const BYTES_MAX: usize = 8 << 20;
/// A new rollback copy is due when the calls since the last one have used this much fuel: 25 to 70 ms of computing.
const FUEL_MAX: u64 = 1 << 26;
/// A new rollback copy is due after a number of calls that adapts between `CALLS_MIN` and `CALLS_MAX`: fewer if the
/// calls write many pages, so that a copy takes only some milliseconds; more if they write few, so that the same pages
/// aren't copied again and again.
const CALLS_MIN: usize = 1 << 10;
/// Replaces `CALLS_MIN` while another thread reads an earlier copy, for an image, a rehearsal or a query. A page then
/// costs up to 5 µs for each reader, because its old bytes are first moved to new memory.
const CALLS_MIN_FROZEN: usize = 1 << 7;
const CALLS_MAX: usize = 1 << 15;
/// How many written pages a rollback copy should take, at least and at most.
const PAGES_AIMED: Range<usize> = 1_536..4_096;

/// How much memory the private pages may take between copies if the memory is kept once. It is enough for the pages
/// that nearly all calls write.
const ONCE_PRIVATE_BYTES_MAX: u64 = 4 << 20;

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
pub(crate) fn thread_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap_or_default()
}

/// How much of the memory a host keeps in private pages of the live memory, besides the shadow.
#[derive(Debug, Clone, Copy)]
enum SecondCopy {
    /// Every page that was written. The host is known to have room for `checked_bytes` of them.
    Whole { checked_bytes: usize },
    /// At most `bytes_max`: the memory is kept once.
    Small { bytes_max: usize },
}

impl SecondCopy {
    fn small(budget: &HostMemory) -> Self {
        Self::Small { bytes_max: budget.second_copy_bytes_max().min(ONCE_PRIVATE_BYTES_MAX) as usize }
    }
}

/// A copy of the module's state, and the calls since. Invariant: applying the calls to the copy gives the live state.
#[derive(Debug)]
pub(crate) struct Journal {
    shadow: Shadow,
    /// The pages of the live memory that were written before the last copy or rollback, and not dropped since.
    private: PrivatePages,
    second_copy: SecondCopy,
    budget: Arc<HostMemory>,
    /// Whether the last copy was interrupted by an error or a panic, which the machine survives in a query. The shadow
    /// then has only some of the pages, and is useless until the next copy.
    pub(crate) is_torn: bool,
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
    /// For this many more calls, the last rollback counts as recent.
    recent_rollback_calls: usize,
    /// The pages that undo a call alone. None unless traps are frequent.
    recent: Option<RecentPages>,
    /// The addresses of written pages whose marks were cleared by [`Self::set_marks_aside`].
    pub(crate) marks_aside: BTreeSet<usize>,
    /// How many of `calls` have all their marks in `marks_aside`.
    calls_aside: usize,
    /// The longest time that a rollback copy took, since (and including) the last one from which an image was made.
    pub(crate) longest_copy: CopyDuration,
}

impl Journal {
    /// Makes the memory of `guest`, which is a shared mapping so far, the first rollback copy.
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

    /// Starts over with another module's instance.
    pub(crate) fn reset_for_module(&mut self, guest: &mut Guest) -> Result<(), Halt> {
        // This copy is part of the pause for the swap, and not of an image.
        *self = Self { longest_copy: self.longest_copy, ..Self::new(guest)? };
        Ok(())
    }

    /// Takes a new rollback copy, and returns the ranges that were marked since the last one. The memory that the
    /// next calls need is requested with `rank`.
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
            // The image keeps the old pages in any case, but queries make room for them.
            let _ = self.budget.grant(Rank::Image, written_bytes);
        }
        self.shadow.update(guest.memory(), &written)?;
        #[cfg(test)]
        assert_ne!(PANICS_AFTER.get(), Some("moving pages"));
        guest.marks().clear(&marked);
        if self.add_private_pages(&marked, size) {
            // A page that can't be dropped equals that of the file, so it only takes up memory.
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
            // The next calls may write as many pages again, and each takes memory until the next copy.
            self.budget.grant(rank, written_bytes)?;
        }
        Ok(marked)
    }

    pub(crate) const fn keeps_memory_twice(&self) -> bool {
        matches!(self.second_copy, SecondCopy::Whole { .. })
    }

    /// Whether a call has succeeded since the last copy, and since marks were last set aside.
    pub(crate) const fn has_new_calls(&self) -> bool {
        self.calls.len() > self.calls_aside
    }

    /// Returns the ranges of memory that the [new calls](Self::has_new_calls) of `guest` have written. None if the marks
    /// don't show all changes, as after the memory has grown. A query then needs a rollback copy.
    pub(crate) fn new_marks(&self, guest: &mut Guest) -> Option<Vec<Range<usize>>> {
        let has_all_marks = !self.is_torn && self.recent.is_none() && guest.memory().len() == self.memory_bytes;
        has_all_marks.then(|| guest.marks().ranges(self.memory_bytes))
    }

    /// Clears the result of [`Self::new_marks`] until the next copy or rollback, so that later calls' marks stand out.
    pub(crate) fn set_marks_aside(&mut self, guest: &mut Guest, marked: &[Range<usize>]) {
        self.marks_aside.extend(marked.iter().flat_map(|range| range.clone().step_by(PAGE_BYTES)));
        guest.marks().clear(marked);
        self.calls_aside = self.calls.len();
    }

    /// Gives up the second copy of the module's memory if the host has no room for the rehearsal of a swap. Its pages
    /// are freed when the rollback copy is next brought up to date.
    pub(crate) fn make_room_for_rehearsal(&mut self) {
        if !self.budget.has_room_for_swap(self.memory_bytes) {
            self.second_copy = SecondCopy::small(&self.budget);
        }
    }

    /// Records that the `marked` pages of a memory of `size` are private. Returns whether all private pages must be
    /// dropped.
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

    /// Adapts the number of calls before the next copy to the number of pages that this one took. Does nothing after
    /// only a few calls, which say little.
    fn adapt_copy_interval(&mut self, pages: usize, guest: &Guest) {
        if self.calls.len() < CALLS_MIN_FROZEN / 2 {
            return;
        }
        let expected = pages * self.calls_max / self.calls.len();
        // For each thread that reads an earlier copy, a page is first copied to new memory.
        let readers = usize::from(self.shadow.is_frozen()) + guest.file().pinned_views();
        let (weight, least) = (1 + 5 * readers, if readers > 0 { CALLS_MIN_FROZEN } else { CALLS_MIN });
        if expected * weight >= PAGES_AIMED.end {
            self.calls_max = (self.calls_max / 2).max(least);
        } else if expected * weight < PAGES_AIMED.start {
            self.calls_max = (self.calls_max * 2).min(CALLS_MAX);
        }
    }

    /// Takes the next copy after fewer calls, because another thread begins to read this one, which makes each written
    /// page cost more.
    pub(crate) fn shorten_copy_interval(&mut self) {
        self.calls_max = (self.calls_max / 8).max(CALLS_MIN_FROZEN);
    }

    /// Stores a successful call of `guest` that used `fuel`. Returns whether a new rollback copy is due.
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

    /// Undoes the last call of `guest` without repeating others. Returns false if it needs [`Self::restore_copy`].
    pub(crate) fn undo_last_call(&mut self, guest: &mut Guest) -> Result<bool, Halt> {
        self.recent_rollback_calls = CALLS_MAX;
        self.recent.as_mut().map_or(Ok(false), |recent| recent.undo_call(guest))
    }

    /// Makes the next calls of `guest` quick to undo.
    pub(crate) fn expect_traps(&mut self, guest: &mut Guest) {
        self.recent = RecentPages::begin(guest);
    }

    /// Makes the marks tell again where the memory may differ from the copy. Stops saving the pages of each call, and
    /// returns those that were saved.
    fn restore_marks(&mut self, guest: &mut Guest) -> Option<RecentPages> {
        self.calls_aside = 0;
        mem::take(&mut self.marks_aside).into_iter().for_each(|page| guest.marks().mark(page..page + PAGE_BYTES));
        let mut recent = self.recent.take()?;
        recent.return_marks(guest);
        Some(recent)
    }

    /// Makes the memory and the globals of `guest` equal to the rollback copy again. If its memory has grown since,
    /// `guest` is replaced by another instance.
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

    /// Whether repeating the stored calls after another trap would cost more than a new rollback copy. They have left a
    /// memory of `size`.
    pub(crate) fn is_slow_to_replay(&self, size: usize) -> bool {
        self.calls.len() > REPLAY_CALLS || self.fuel > REPLAY_FUEL || size > self.memory_bytes
    }

    /// The sum of the rollback copy's page hashes.
    pub(crate) const fn page_sum(&self) -> u64 {
        self.sums.sum
    }

    /// Returns the memory of the rollback copy, to be read by another thread. Only one image may exist at a time.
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
