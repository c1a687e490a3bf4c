//! Fast undo of a single trapped call, for when traps are frequent. That is common, as a service rejects a request by
//! trapping.
//!
//! A full rollback ([`crate::rollback`]) needs system calls, and replays all calls since the rollback copy. But most
//! calls write the same few pages: the stack, buffers and the allocator's lists. So after a trap, the host saves the
//! pages that each successful call dirties, and the next trap only has to restore its own dirty pages.
//!
//! *Invariant between calls:* no page is marked dirty, and the live memory equals the shadow (the rollback copy's
//! memory) overlaid with the saved pages.
//!
//! A Rust service can't avoid the trap by checking that a rejected request changed nothing: it tracks its tables, but
//! not writes to statics or the heap. The dirty-page marks cover every write.

use std::ops::Range;

use replicator_module::layout::PAGE_BYTES;

use crate::{
    guest::{GlobalBits, Guest},
    halt::{Halt, HostMemoryError},
    marks::overhang,
};

/// Maximum number of saved pages: 4 MiB.
const PAGES_MAX: usize = 1_024;
/// Saving stops after this many calls without a trap.
const CALLS_MAX: usize = 1_024;
/// Fixed cost of a full rollback and the copy after it. The unit of all costs here is the time to copy one page.
const ROLLBACK_COST: usize = 512;
/// Fuel that a module uses in the time to copy one page.
const FUEL_PER_PAGE: u64 = 512;
/// Bytes of memory whose dirty-page marks can be scanned in the time to copy one page.
const SCANNED_BYTES_PER_PAGE: usize = 16 << 20;

/// The globals and the recently dirtied pages, as of the last successful call.
#[derive(Debug)]
pub(crate) struct RecentPages {
    /// For each page of the memory, 1 + its index in `pages`, or 0 if the page isn't saved.
    places: Vec<u16>,
    pages: Vec<SavedPage>,
    globals: Vec<GlobalBits>,
    calls_since_trap: usize,
    /// Remaining budget for saving pages, in page copies. Starts at `ROLLBACK_COST` after each trap, grows with the
    /// fuel that a full rollback would replay, and shrinks with each saved page.
    gain: usize,
}

#[derive(Debug)]
struct SavedPage {
    address: usize,
    /// True if the page's dirty mark was cleared here, and must be restored before the shadow is used.
    was_marked: bool,
    bytes: Box<[u8]>,
}

impl RecentPages {
    /// Starts saving from the current state of `guest`. `None` if too many of its pages differ from the shadow.
    pub(crate) fn begin(guest: &mut Guest) -> Option<Self> {
        let (places, pages, globals) = (vec![0; guest.memory().len() / PAGE_BYTES], Vec::new(), Vec::new());
        let mut recent = Self { places, pages, globals, calls_since_trap: 0, gain: ROLLBACK_COST };
        recent.save_call(guest, 0).then_some(recent)
    }

    /// Saves the globals and dirty pages after a successful call that used `fuel`. Returns false if that is impossible
    /// or no longer pays off; then only [`Self::return_marks`] may be called.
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

    /// Undoes the last call. Returns false, and changes nothing, if the call grew the memory or dirtied too many pages.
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

    /// Restores the dirty marks that were cleared here. Must precede any update of, or rollback to, the shadow.
    pub(crate) fn return_marks(&mut self, guest: &mut Guest) {
        for page in self.pages.iter_mut().filter(|page| page.was_marked) {
            guest.marks().mark(page.address..page.address + PAGE_BYTES);
            page.was_marked = false;
        }
    }

    /// True if a new rollback copy should be taken, so that the saved pages can be dropped.
    pub(crate) fn is_half_full(&self) -> bool {
        self.pages.len() > PAGES_MAX / 2
    }

    /// Drops the saved pages if they fill over half of the capacity. The shadow must equal the live memory.
    pub(crate) fn after_copy(mut self) -> Self {
        if self.is_half_full() {
            self.pages.drain(..).for_each(|page| self.places[page.address / PAGE_BYTES] = 0);
        }
        self
    }

    /// Returns the ranges that the last call marked dirty. `None` if the call grew the memory, or if saving the ranges,
    /// each with the following page that a store may spill into, could exceed [`PAGES_MAX`].
    fn marked_ranges(&self, guest: &mut Guest) -> Option<Vec<Range<usize>>> {
        let size = Some(guest.memory().len()).filter(|size| size / PAGE_BYTES == self.places.len())?;
        let marked = guest.marks().ranges(size);
        (self.pages.len() + page_count(&marked) + marked.len() <= PAGES_MAX).then_some(marked)
    }

    /// Returns the saved bytes for `part`, an item of [`written_parts`]. Sets `was_marked` if `part` is a whole page.
    fn find(&mut self, part: &Range<usize>) -> Option<&mut [u8]> {
        let page = &mut self.pages[usize::from(self.places[part.start / PAGE_BYTES].checked_sub(1)?)];
        page.was_marked |= part.len() == PAGE_BYTES;
        Some(&mut page.bytes[..part.len()])
    }

    /// Saves the whole page that contains `part`, an item of [`written_parts`].
    fn add(&mut self, part: &Range<usize>, memory: &[u8]) {
        let bytes = memory[part.start..][..PAGE_BYTES].into();
        self.pages.push(SavedPage { address: part.start, was_marked: part.len() == PAGE_BYTES, bytes });
        self.places[part.start / PAGE_BYTES] = self.pages.len() as u16;
    }
}

fn page_count(marked: &[Range<usize>]) -> usize {
    marked.iter().map(Range::len).sum::<usize>() / PAGE_BYTES
}

/// Yields each marked page, and each range's [`overhang`] into the next page. Every item starts at a page boundary.
fn written_parts(marked: &[Range<usize>], memory_bytes: usize) -> impl Iterator<Item = Range<usize>> {
    marked.iter().flat_map(move |range| {
        let end = overhang(range, memory_bytes).end;
        (range.start..end).step_by(PAGE_BYTES).map(move |start| start..end.min(start + PAGE_BYTES))
    })
}
