//! SQLite's rollback journal, as a ring buffer that keeps only the tail.
//!
//! The host rolls back whole requests, so the journal only has to undo the last statement. A complete journal would
//! need as much memory as a request deletes, making large deletions impossible when memory is full. Only a script with
//! `rollback to` gets a complete journal.

use super::pages::{MemoryFull, Pages};
use crate::sql::call::CALL;

/// Capacity of the ring buffer that holds the journal's tail.
const KEPT_BYTES: u64 = 1 << 20;

#[derive(Default)]
pub(crate) struct Journal {
    ring: Pages,
    len: u64,
    is_complete: bool,
}

impl Journal {
    pub(crate) fn len(&self) -> u64 {
        self.len
    }

    /// Appends `bytes`, or restarts the journal if `offset` is 0. With `synchronous = off`, SQLite writes at no other
    /// offsets.
    pub(crate) fn write(&mut self, offset: u64, bytes: &[u8]) -> Result<(), MemoryFull> {
        if offset == 0 {
            self.is_complete = CALL.with(|call| call.keeps_journal.get());
        }
        let (start, first_bytes) = self.place(offset, bytes.len());
        self.ring.write(start, &bytes[..first_bytes])?;
        if first_bytes < bytes.len() {
            self.ring.write(0, &bytes[first_bytes..])?;
        }
        self.len = offset + bytes.len() as u64;
        Ok(())
    }

    /// Copies the bytes at `offset` to `buffer`, and returns their count.
    ///
    /// Discarded bytes read as `0xff`, a page number beyond the database, which SQLite skips. So SQLite still reports
    /// the statement's original error, not an I/O error.
    pub(crate) fn read(&self, offset: u64, buffer: &mut [u8]) -> usize {
        if !self.is_complete && offset + KEPT_BYTES < self.len {
            CALL.with(|call| call.has_lost_journal.set(true));
            buffer.fill(0xff);
            return buffer.len();
        }
        let len = self.len.saturating_sub(offset).min(buffer.len() as u64) as usize;
        let (start, first_bytes) = self.place(offset, len);
        self.ring.read(start, &mut buffer[..first_bytes]) + self.ring.read(0, &mut buffer[first_bytes..len])
    }

    /// Returns where a range begins in the ring, and how many of its bytes come before the ring's end.
    fn place(&self, offset: u64, len: usize) -> (usize, usize) {
        let start = (offset % KEPT_BYTES) as usize;
        if self.is_complete { (offset as usize, len) } else { (start, len.min(KEPT_BYTES as usize - start)) }
    }
}
