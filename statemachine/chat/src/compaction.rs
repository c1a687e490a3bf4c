//! Defragments the heap of a full chat.
//!
//! Scattered deletions leave gaps that are too small for a new segment of messages, or for a file. A compaction visits
//! these buffers in the order of their addresses, frees each, and allocates it again. The allocator then merges the gaps
//! into one that moves up with the compaction. All replicas have the same memory, so they see the same addresses.

use std::{cmp::Reverse, collections::BinaryHeap, hint::black_box, mem};

use crate::Chat;

/// A compaction begins only if this fraction of the stored data has been freed since the last compaction began.
const FREED_DIVISOR: u64 = 64;
/// Maximum number of bytes that one step moves, apart from its last buffer.
const STEP_BYTES_MAX: usize = 16 << 20;

#[derive(Debug, Default)]
pub(crate) struct Compaction {
    /// The bytes that messages and files had ever freed when the last compaction began.
    freed_bytes: u64,
    /// The address from which the next step moves buffers. `None` unless a compaction is running.
    next_address: Option<usize>,
}

impl Chat {
    /// Begins a compaction, unless one is running or too little has been freed.
    pub(crate) fn begin_compaction(&mut self) {
        let freed_bytes = self.messages.freed_bytes + self.files.freed_bytes;
        let is_worthwhile = freed_bytes - self.compaction.freed_bytes > self.data_bytes() as u64 / FREED_DIVISOR;
        if is_worthwhile && self.compaction.next_address.is_none() {
            self.compaction = Compaction { freed_bytes, next_address: Some(0) };
        }
    }

    /// Takes the next step of the running compaction. Returns false if none is running.
    pub(crate) fn compact(&mut self) -> bool {
        let Some(first) = self.compaction.next_address.take() else { return false };
        let mut buffers = Vec::new();
        for buffer in self.messages.buffers().chain(self.files.buffers()) {
            if address(buffer) >= first && buffers.try_reserve(1).is_ok() {
                buffers.push(buffer);
            }
        }
        self.compaction.next_address = move_buffers(&mut buffers);
        true
    }
}

/// Moves the lowest `buffers`. Returns the address of the next one, or `None` if all are done or there is no memory for
/// the work.
fn move_buffers(buffers: &mut [&mut Vec<u8>]) -> Option<usize> {
    let mut queue = Vec::new();
    queue.try_reserve_exact(buffers.len()).ok()?;
    queue.extend(buffers.iter().enumerate().map(|(index, buffer)| Reverse((address(buffer), index))));
    let (mut queue, mut copy, mut moved_bytes) = (BinaryHeap::from(queue), Vec::new(), 0);
    while let Some(Reverse((from, index))) = queue.pop() {
        if moved_bytes > STEP_BYTES_MAX {
            return Some(from);
        }
        let buffer = &mut *buffers[index];
        copy.clear();
        if copy.try_reserve_exact(buffer.len()).is_err() {
            continue;
        }
        copy.extend_from_slice(buffer);
        // Free first, so that the buffer can move into the gap before it. Its old place fits it in any case.
        drop(black_box(mem::take(buffer)));
        *buffer = copy.clone();
        moved_bytes += buffer.len();
        // The allocator may prefer a gap further up. The buffer would divide the merged gap there, so move it again.
        if address(buffer) > from {
            queue.push(Reverse((address(buffer), index)));
        }
    }
    None
}

fn address(buffer: &[u8]) -> usize {
    buffer.as_ptr().addr()
}
