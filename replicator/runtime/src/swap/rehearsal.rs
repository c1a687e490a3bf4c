//! Dry run of a swap on a fork of the state, on any thread, while the state machine keeps applying entries.

use super::{Swap, SwapError};
use crate::{guest::Guest, halt::Halt};

/// A dry run of a module swap. Apart from random numbers, it has the result that a logged swap would have had when the
/// rehearsal was created.
pub struct Rehearsal {
    swap: Swap,
    /// A fork of the live instance, over a pinned view. It uses memory only for pages that either instance writes.
    copy: Guest,
}

impl Rehearsal {
    pub(crate) fn new(swap: Swap, copy: Guest) -> Self {
        Self { swap: Swap { is_rehearsal: true, ..swap }, copy }
    }

    /// Runs the swap, and discards the new instance. Returns an estimate of the additional host memory, in bytes, that
    /// the real swap needs. The calling thread needs a stack of [`crate::apply_stack_bytes`].
    ///
    /// # Errors
    /// If the swap is rejected, or if the host lacks memory. Neither affects the state machine.
    pub fn run(self) -> Result<u64, SwapError> {
        let successor = self.swap.run(self.copy)?;
        let guest = &successor.guest;
        let pages = guest.file().pages(0..guest.memory().len()).map_err(Halt::from)?;
        Ok(successor.export_memory_bytes + pages.iter().map(|range| range.len() as u64).sum::<u64>())
    }
}
