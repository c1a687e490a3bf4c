//! An instance for brief queries, which is used again and again.
//!
//! For example, a look-up writes some pages of its stack and heap. They become private pages of the view, and get
//! the live bytes back afterwards. The next look-up writes the same pages, without a page fault.

use std::{collections::BTreeSet, ops::Range};

use replicator_module::{
    layout::{FIRST_BUDGET_BYTES, PAGE_BYTES},
    outcome::QueryOutcome,
    trap::TrapKind,
};

use super::outcome;
use crate::{
    guest::{Failure, GlobalBits, Guest, Input},
    halt::Halt,
    marks::overhang,
    page_set::PrivatePages,
};

/// The most memory that the apply thread's instance keeps in private pages.
const PRIVATE_BYTES_MAX: usize = 32 << 20;
/// Pages are laid over the file only up to this size of the private pages. The rest is room for the writes of queries.
/// Requests that write all over a larger state take rollback copies from then on, as each page would cost a page fault.
const OVERLAY_BYTES_MAX: usize = PRIVATE_BYTES_MAX / 2;
/// The most memory that a helper's instance keeps in private pages.
const HELPER_PRIVATE_BYTES_MAX: usize = 4 << 20;
/// How far a query may grow the memory on a helper thread.
const HELPER_GROWTH_BYTES_MAX: usize = 4 << 20;
/// The stack budget on a helper thread. A thread never gives back the pages of its stack, so this is small.
const HELPER_STACK_BYTES: u32 = FIRST_BUDGET_BYTES;

/// The state that brief queries read.
#[derive(Clone, Copy)]
pub(crate) struct QueryState<'a> {
    pub(crate) live: &'a Guest,
    pub(crate) globals: &'a [GlobalBits],
    /// The addresses of the pages in which, or in whose overhangs, the live memory may differ from its file.
    pub(crate) overlay: &'a BTreeSet<usize>,
}

/// An instance of the module whose memory is a copy-on-write view of the memory's file.
///
/// Invariant between queries: its memory has no marks, and isn't larger than the live one. It has the content that the
/// live one had at the last [`Self::follow`] or [`Self::try_overlay`].
pub(crate) struct QueryInstance {
    pub(crate) guest: Guest,
    /// The pages that were written in the view, which therefore no longer follow the file.
    private: PrivatePages,
    /// Whether this instance is for another thread than the apply thread.
    is_helper: bool,
    /// Whether this instance has outlasted a rollback copy. Some modules need a new instance for most queries, and each
    /// new one would have to get the whole overlay.
    has_lasted: bool,
}

impl QueryInstance {
    /// Returns the most memory that a helper can take. Little fuel is enough to write to each page of the `live` memory.
    pub(crate) fn helper_bytes_max(live: &Guest) -> usize {
        live.memory().len() + HELPER_GROWTH_BYTES_MAX + HELPER_STACK_BYTES as usize
    }

    pub(crate) fn new(QueryState { live, overlay, .. }: QueryState<'_>, is_helper: bool) -> Result<Self, Halt> {
        let mut guest = live.view(false)?;
        guest.grow_to(live.memory().len())?;
        if is_helper {
            guest.set_stack_budget(HELPER_STACK_BYTES);
        }
        let mut instance = Self { guest, private: PrivatePages::default(), is_helper, has_lasted: false };
        instance.copy_pages(live.memory(), &Vec::from_iter(overlay.iter().map(|page| *page..page + PAGE_BYTES)));
        Ok(instance)
    }

    /// Updates the private pages after the `marked` ranges of the `live` memory were copied to the file.
    pub(crate) fn follow(&mut self, live: &[u8], marked: &[Range<usize>]) {
        let memory = self.guest.memory_mut();
        for part in marked.iter().flat_map(|range| self.private.within(range.start..overhang(range, live.len()).end)) {
            memory[part.clone()].copy_from_slice(&live[part]);
        }
        self.has_lasted = true;
    }

    /// Lays the `marked` ranges of the `live` memory over the file. Returns false if that wouldn't pay or fit.
    pub(crate) fn try_overlay(&mut self, live: &[u8], marked: &[Range<usize>]) -> bool {
        let new_bytes = self.private.missing_bytes(marked, live.len());
        let fits = self.has_lasted
            && self.guest.memory().len() == live.len()
            && self.private.bytes + new_bytes <= OVERLAY_BYTES_MAX
            && (new_bytes == 0 || new_bytes <= self.guest.file().budget.spare_bytes(new_bytes));
        if fits {
            self.copy_pages(live, marked);
        }
        fits
    }

    /// Answers a query with `fuel`. Returns None if it needs more fuel below the `limit`, or more stack or memory
    /// than a helper has. [`Self::undo_writes`] must follow.
    pub(crate) fn query(
        &mut self,
        state: QueryState<'_>,
        input: &Input<'_>,
        fuel: u64,
        limit: u64,
    ) -> Result<Option<QueryOutcome>, Halt> {
        let size = state.live.memory().len();
        if self.is_helper {
            self.guest.limit_memory(state.live.limits.memory_bytes().min(size + HELPER_GROWTH_BYTES_MAX));
        }
        self.guest.grow_to(size)?;
        self.guest.set_globals(state.globals.iter().copied())?;
        let arguments = self.guest.put_input(input, fuel)?;
        let region = self.guest.call_query(arguments);
        match self.guest.take_query_output(region) {
            _ if self.is_helper && self.guest.take_limit_reached() => Ok(None),
            Err(Failure::Trap(trap)) if trap.kind == TrapKind::OutOfFuel && fuel < limit => Ok(None),
            Err(Failure::Trap(trap)) if trap.kind == TrapKind::StackOverflow && self.is_helper => Ok(None),
            called => outcome(called, &mut self.guest).map(Some),
        }
    }

    /// Undoes the last query. Returns false if that isn't possible, so that this instance must be dropped.
    pub(crate) fn undo_writes(&mut self, state: QueryState<'_>) -> bool {
        let live = state.live.memory();
        if self.guest.memory().len() != live.len() {
            return false;
        }
        let marked = self.guest.marks().ranges(live.len());
        self.guest.marks().clear(&marked);
        self.private.add(&marked, live.len());
        if self.private.bytes > if self.is_helper { HELPER_PRIVATE_BYTES_MAX } else { PRIVATE_BYTES_MAX } {
            return state.overlay.is_empty() && self.private.discard(self.guest.memory_mut()).is_ok();
        }
        copy_marked(live, self.guest.memory_mut(), &marked);
        true
    }

    fn copy_pages(&mut self, live: &[u8], marked: &[Range<usize>]) {
        self.private.add(marked, live.len());
        copy_marked(live, self.guest.memory_mut(), marked);
    }
}

/// Copies the `marked` ranges with their overhangs from the `live` memory to a `view`.
fn copy_marked(live: &[u8], view: &mut [u8], marked: &[Range<usize>]) {
    for range in marked {
        // Copying an unchanged overhang could make its page private for nothing.
        let overhang = overhang(range, live.len());
        let end = if view[overhang.clone()] == live[overhang.clone()] { range.end } else { overhang.end };
        view[range.start..end].copy_from_slice(&live[range.start..end]);
    }
}
