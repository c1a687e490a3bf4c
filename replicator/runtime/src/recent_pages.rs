//! Undoes a trapped call alone, while traps are frequent. A service refuses a request by a trap, so they often are.
//!
//! A rollback to the shadow ([`crate::rollback`]) takes system calls, and repeats all calls since its copy. But most
//! calls write the same few pages: the stack, the buffers, the allocator's lists. So after a trap, the host saves the
//! pages of each successful call, and the next trap only copies its own pages back.
//!
//! *Invariant between calls:* the live memory has no marks, and equals the shadow with the saved pages laid over it.
//!
//! A service in Rust can't find out instead that a refused request has changed nothing: it knows its tables, but not
//! what a method has done to a static or the heap. The marks know every write.

use std::ops::Range;

use replicator_module::layout::PAGE_BYTES;

use crate::{
    guest::{GlobalBits, Guest},
    halt::{Halt, HostMemoryError},
    marks::overhang,
};

/// The most pages that are saved: 4 MiB.
const PAGES_MAX: usize = 1_024;
/// Saving ends after this many calls without a trap.
const CALLS_MAX: usize = 1_024;
/// The fixed cost of a rollback to the shadow and of the copy after it. All costs here are in copies of a page.
const ROLLBACK_COST: usize = 512;
/// How much fuel a module uses in the time of a page's copy.
const FUEL_PER_PAGE: u64 = 512;
/// The size of a memory whose marks are read in the time of a page's copy.
const SCANNED_BYTES_PER_PAGE: usize = 16 << 20;

/// The state after the last successful call, as far as recent calls have written it.
#[derive(Debug)]
pub(crate) struct RecentPages {
    /// For each page of the memory, its place in `pages`, counted from 1. 0 if the page isn't saved.
    places: Vec<u16>,
    pages: Vec<SavedPage>,
    globals: Vec<GlobalBits>,
    calls_since_trap: usize,
    /// The remaining budget for saving pages, in page copies. It starts at the cost of a rollback to the shadow, grows with
    /// the fuel that such a rollback would replay, and shrinks with each saved page.
    gain: usize,
}

#[derive(Debug)]
struct SavedPage {
    address: usize,
    /// Whether the page has had a mark that the shadow doesn't know of.
    was_marked: bool,
    bytes: Box<[u8]>,
}

impl RecentPages {
    /// Begins with the present state of `guest`. None if too many of its pages differ from the shadow.
    pub(crate) fn begin(guest: &mut Guest) -> Option<Self> {
        let (places, pages, globals) = (vec![0; guest.memory().len() / PAGE_BYTES], Vec::new(), Vec::new());
        let mut recent = Self { places, pages, globals, calls_since_trap: 0, gain: ROLLBACK_COST };
        recent.save_call(guest, 0).then_some(recent)
    }

    /// Saves what a successful call has written with `fuel`. Returns false if that isn't possible, or no longer pays.
    /// After that, only [`Self::return_marks`] may be called.
    pub(crate) fn save_call(&mut self, guest: &mut Guest, fuel: u64) -> bool {
        let Some(marked) = self.marked_ranges(guest) else { return false };
        let memory = guest.memory();
        let cost = page_count(&marked) + memory.len() / SCANNED_BYTES_PER_PAGE;
        let Some(gain) = (self.gain + (fuel / FUEL_PER_PAGE) as usize).checked_sub(cost) else { return false };
        (self.gain, self.calls_since_trap) = (gain, self.calls_since_trap + 1);
        for part in written_parts(&marked, memory.len()) {
            match self.find(&part) {
                Some(saved) => saved.copy_from_slice(&memory[part]),
                None => self.add(&part, memory),
            }
        }
        guest.marks().clear(&marked);
        self.globals.clear();
        self.globals.extend(guest.globals());
        self.calls_since_trap <= CALLS_MAX
    }

    /// Undoes the last call. Returns false, and changes nothing, if it has grown the memory or written too many pages.
    pub(crate) fn undo_call(&mut self, guest: &mut Guest) -> Result<bool, Halt> {
        let Some(marked) = self.marked_ranges(guest) else { return Ok(false) };
        let (shadow, memory) = (guest.file().clone(), guest.memory_mut());
        for part in written_parts(&marked, memory.len()) {
            if let Some(saved) = self.find(&part) {
                memory[part].copy_from_slice(saved);
            } else {
                shadow.read(part.start, &mut memory[part.clone()]).map_err(HostMemoryError::from)?;
                self.add(&part, memory);
            }
        }
        guest.marks().clear(&marked);
        guest.set_globals(self.globals.iter().copied())?;
        (self.gain, self.calls_since_trap) = (ROLLBACK_COST, 0);
        Ok(true)
    }

    /// Sets the marks again that were cleared here. Call this before the shadow is updated or restored.
    pub(crate) fn return_marks(&mut self, guest: &mut Guest) {
        for page in self.pages.iter_mut().filter(|page| page.was_marked) {
            guest.marks().mark(page.address..page.address + PAGE_BYTES);
            page.was_marked = false;
        }
    }

    /// Whether the shadow should be updated, to make room.
    pub(crate) fn is_half_full(&self) -> bool {
        self.pages.len() > PAGES_MAX / 2
    }

    /// Makes room if necessary, once the shadow equals the live memory.
    pub(crate) fn after_copy(mut self) -> Self {
        if self.is_half_full() {
            self.pages.drain(..).for_each(|page| self.places[page.address / PAGE_BYTES] = 0);
        }
        self
    }

    /// Returns the address ranges that the last call has marked as written. None if the call has grown the memory, or if
    /// saving the ranges, each with the page into which its last store may reach, could exceed [`PAGES_MAX`].
    fn marked_ranges(&self, guest: &mut Guest) -> Option<Vec<Range<usize>>> {
        let size = Some(guest.memory().len()).filter(|size| size / PAGE_BYTES == self.places.len())?;
        let marked = guest.marks().ranges(size);
        (self.pages.len() + page_count(&marked) + marked.len() <= PAGES_MAX).then_some(marked)
    }

    /// Returns the saved bytes of one of [`written_parts`], and notes its mark.
    fn find(&mut self, part: &Range<usize>) -> Option<&mut [u8]> {
        let page = &mut self.pages[usize::from(self.places[part.start / PAGE_BYTES].checked_sub(1)?)];
        page.was_marked |= part.len() == PAGE_BYTES;
        Some(&mut page.bytes[..part.len()])
    }

    /// Saves the whole page of one of [`written_parts`].
    fn add(&mut self, part: &Range<usize>, memory: &[u8]) {
        let bytes = memory[part.start..][..PAGE_BYTES].into();
        self.pages.push(SavedPage { address: part.start, was_marked: part.len() == PAGE_BYTES, bytes });
        self.places[part.start / PAGE_BYTES] = self.pages.len() as u16;
    }
}

fn page_count(marked: &[Range<usize>]) -> usize {
    marked.iter().map(Range::len).sum::<usize>() / PAGE_BYTES
}

/// Returns each marked page, and each overhang. All begin at the start of a page.
fn written_parts(marked: &[Range<usize>], memory_bytes: usize) -> impl Iterator<Item = Range<usize>> {
    marked.iter().flat_map(move |range| {
        let end = overhang(range, memory_bytes).end;
        (range.start..end).step_by(PAGE_BYTES).map(move |start| start..end.min(start + PAGE_BYTES))
    })
}
