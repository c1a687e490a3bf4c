//! Rehearses a swap on a copy of the state, on any thread, while the machine goes on.

use super::{Swap, SwapError};
use crate::{guest::Guest, halt::Halt};

/// A swap that changes nothing. It has the result that a log entry would have had when the rehearsal was created,
/// but for its random numbers.
pub struct Rehearsal {
    swap: Swap,
    /// An instance over a pinned view of the memory's file. It takes memory only for the pages that either side writes.
    copy: Guest,
}

impl Rehearsal {
    pub(crate) fn new(swap: Swap, copy: Guest) -> Self {
        Self { swap: Swap { is_rehearsal: true, ..swap }, copy }
    }

    /// Runs the swap, and drops its result. Returns how many bytes of memory a host needs for the real swap, in
    /// addition to what it has in use. The thread needs a stack of [`crate::apply_stack_bytes`].
    ///
    /// # Errors
    /// If the module is refused, or if this host lacks the memory. Neither affects the machine.
    pub fn run(self) -> Result<u64, SwapError> {
        let successor = self.swap.run(self.copy)?;
        let guest = &successor.guest;
        let pages = guest.file().pages(0..guest.memory().len()).map_err(Halt::from)?;
        Ok(successor.export_memory_bytes + pages.iter().map(|range| range.len() as u64).sum::<u64>())
    }
}
