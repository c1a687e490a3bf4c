//! Rehearses a swap on a copy of the state, on any thread, while the machine goes on.

use super::{Swap, SwapError};
use crate::{guest::Guest, halt::Halt, room, shadow::SharedChunk};

/// A swap that changes nothing. It has the result that a log entry would have had when the rehearsal was created.
pub struct Rehearsal {
    swap: Swap,
    copy: DetachedCopy,
}

/// A copy of the live instance that doesn't follow later changes.
pub(crate) enum DetachedCopy {
    /// A pinned view of the memory's file. It takes memory only for the pages that either side writes.
    View(Guest),
    /// An instance with the right globals, whose memory is still to be grown to `bytes` and filled with `chunks`.
    Chunks { guest: Guest, bytes: usize, chunks: Vec<SharedChunk> },
}

impl Rehearsal {
    pub(crate) fn new(swap: Swap, copy: DetachedCopy) -> Self {
        Self { swap: Swap { is_rehearsal: true, ..swap }, copy }
    }

    /// Runs the swap, and drops its result. Returns how many bytes of memory a host needs for the real swap, in
    /// addition to what it has in use. The thread needs a stack of [`crate::APPLY_STACK_BYTES_MIN`].
    ///
    /// # Errors
    /// If the module is refused, or if this host lacks the memory. Neither affects the machine.
    pub fn run(self) -> Result<u64, SwapError> {
        let successor = self.swap.run(self.copy.into_guest()?)?;
        let guest = &successor.guest;
        let pages = guest.file().pages(0..guest.memory().len()).map_err(Halt::from)?;
        Ok(successor.export_memory_bytes + pages.iter().map(|range| range.len() as u64).sum::<u64>())
    }
}

impl DetachedCopy {
    fn into_guest(self) -> Result<Guest, Halt> {
        match self {
            Self::View(guest) => Ok(guest),
            Self::Chunks { mut guest, bytes, chunks } => {
                guest.grow_to(bytes)?;
                for (address, chunk) in chunks {
                    room::reserve_spare(chunk.len())?;
                    guest.memory_mut()[address..][..chunk.len()].copy_from_slice(&chunk);
                }
                Ok(guest)
            }
        }
    }
}
