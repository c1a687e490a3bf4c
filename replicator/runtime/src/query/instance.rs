//! A reusable instance for brief queries.
//!
//! A typical lookup writes a few pages of its stack and heap. These become private pages of the view, and are restored
//! from the live memory afterwards. The next lookup then writes the same pages without page faults.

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

/// Limit on the private pages of the apply thread's instance.
const PRIVATE_BYTES_MAX: usize = 32 << 20;
/// Limit on private pages up to which dirty live pages are copied into the view (the *overlay*). The rest is left for
/// the queries' own writes. Beyond it, rollback copies are cheaper, as each new overlay page would cost a page fault.
const OVERLAY_BYTES_MAX: usize = PRIVATE_BYTES_MAX / 2;
/// Limit on the private pages of a helper thread's instance.
const HELPER_PRIVATE_BYTES_MAX: usize = 4 << 20;
/// Limit on memory growth during a query on a helper thread.
const HELPER_GROWTH_BYTES_MAX: usize = 4 << 20;
/// Stack budget on a helper thread. Small, because a thread never releases the stack pages that it has touched.
const HELPER_STACK_BYTES: u32 = FIRST_BUDGET_BYTES;

/// The state that brief queries read.
#[derive(Clone, Copy)]
pub(crate) struct QueryState<'a> {
    pub(crate) live: &'a Guest,
    pub(crate) globals: &'a [GlobalBits],
    /// Addresses of the pages dirtied since the last rollback copy. The memory file may be stale in these pages and in
    /// their overhangs.
    pub(crate) overlay: &'a BTreeSet<usize>,
}

/// An instance of the module whose memory is a copy-on-write view of the memory's file.
///
/// Invariant between queries: its memory has no dirty marks, isn't larger than the live memory, and equals the live
/// memory as of the last [`Self::follow`] or successful [`Self::try_overlay`].
pub(crate) struct QueryInstance {
    pub(crate) guest: Guest,
    /// The pages written in the view, which therefore no longer reflect changes of the file.
    private: PrivatePages,
    /// True if this instance runs on a helper thread instead of the apply thread.
    is_helper: bool,
    /// True once this instance has survived a rollback copy. Only then is the overlay used: some modules need a new
    /// instance for most queries, and each would have to copy the whole overlay.
    has_lasted: bool,
}

impl QueryInstance {
    /// Returns the worst-case memory use of a helper thread. Even a brief query can dirty every page of the `live`
    /// memory.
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

    /// Copies the `marked` ranges of the `live` memory into the view, bypassing the file. Returns false, copying
    /// nothing, if that wouldn't pay off or fit.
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

    /// Runs a query with `fuel`. Returns `None` if it must be restarted as a long query: it exhausted a `fuel` below
    /// `limit`, or a helper's stack or memory. [`Self::undo_writes`] must follow.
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

    /// Undoes the last query's writes. Returns false if that is impossible, and the instance must be dropped.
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
        // Skip an unchanged overhang: copying it could needlessly make its page private.
        let overhang = overhang(range, live.len());
        let end = if view[overhang.clone()] == live[overhang.clone()] { range.end } else { overhang.end };
        view[range.start..end].copy_from_slice(&live[range.start..end]);
    }
}
