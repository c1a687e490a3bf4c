//! The *shadow*: a copy of the module's memory from some calls ago, for rollbacks and images (snapshots).
//!
//! The shadow is the memory file ([`crate::memory`]), of which the live memory is a private mapping. An update writes
//! the dirty pages to the file, and a rollback reads them back. Queries map the file too ([`crate::query`]).
//!
//! **Freezing** gives another thread a point-in-time copy to read chunk by chunk, while the shadow keeps changing.
//! Before a page that the reader hasn't reached is overwritten, its old content is saved. So a reader costs at most one
//! more copy of the memory, and nothing for unchanged pages. Dropping the [`FrozenMemory`] frees the saved pages.
//!
//! The reader doesn't hold the lock while it reads a chunk, because it may run at low priority and be descheduled for a
//! long time. It applies the chunk's saved pages afterwards, which repairs any concurrent write. A waiting writer gets
//! the lock before the reader.

use std::{
    mem,
    ops::Range,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use replicator_module::layout::{OVERHANG_BYTES, PAGE_BYTES};
use rustix::io;

use crate::{
    halt::HostMemoryError,
    marks::{add_range, overhang},
    memory::MemoryFile,
};

/// Size of the chunks in which a [`FrozenMemory`] is read: one wasm page, so that a memory consists of whole chunks.
pub const CHUNK_BYTES: usize = replicator_module::limits::PAGE_BYTES;

type Bytes = Box<[u8]>;

/// A copy of the module's memory from some calls ago, for rollbacks and images. The apply thread owns it.
#[derive(Debug)]
pub(crate) struct Shadow {
    /// Total size of the chunks that may contain nonzero bytes.
    pub(crate) bytes: usize,
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    file: Arc<MemoryFile>,
    /// Gives the apply thread priority over the thread that reads a frozen copy. The apply thread holds this mutex
    /// while it waits for `chunks`, and the reader locks and releases this mutex before it locks `chunks`.
    turnstile: Mutex<()>,
    chunks: Mutex<Chunks>,
}

#[derive(Debug)]
struct Chunks {
    /// For each chunk, true if it was ever written to the file. Other chunks are all zeros.
    present: Vec<bool>,
    frozen: Option<FrozenState>,
}

/// The progress of the thread that reads a frozen copy, and the old pages that it still needs.
#[derive(Debug)]
struct FrozenState {
    /// `Chunks::present` at the time of the freeze.
    present: Vec<bool>,
    /// The reader has finished all chunks before this one.
    next: usize,
    /// For each chunk, the old content of the pages that have changed since the freeze. A single map of all pages would
    /// block the writer for milliseconds whenever it grows.
    saved_pages: Vec<Option<Box<SavedPages>>>,
}

/// The old content of one chunk's pages, for those that have changed since the copy was frozen.
type SavedPages = [Option<Bytes>; PAGES];

impl Shadow {
    /// Creates a shadow from the first `bytes` bytes of `file`, whose allocated ranges are `pages`. From now on, only
    /// the shadow may write to the file.
    pub(crate) fn new(file: &Arc<MemoryFile>, bytes: usize, pages: &[Range<usize>]) -> Self {
        let mut present = vec![false; bytes / CHUNK_BYTES];
        pieces(pages).for_each(|(number, _)| present[number] = true);
        let bytes = present.iter().filter(|present| **present).count() * CHUNK_BYTES;
        let chunks = Mutex::new(Chunks { present, frozen: None });
        Self { bytes, shared: Arc::new(Shared { file: Arc::clone(file), turnstile: Mutex::default(), chunks }) }
    }

    /// Returns the page ranges in which `memory` may differ from the shadow: the `marked` ranges, each extended by one
    /// page if its [`overhang`] has changed.
    pub(crate) fn find_written(
        &self,
        memory: &[u8],
        marked: &[Range<usize>],
    ) -> Result<Vec<Range<usize>>, HostMemoryError> {
        let (mut written, mut buffer) = (Vec::with_capacity(marked.len()), [0; OVERHANG_BYTES]);
        for range in marked {
            let overhang = overhang(range, memory.len());
            let old = &mut buffer[..overhang.len()];
            self.shared.file.read(overhang.start, old)?;
            let end = if *old == memory[overhang] { range.end } else { range.end + PAGE_BYTES };
            add_range(&mut written, range.start..end);
        }
        Ok(written)
    }

    /// Copies `ranges` from `memory` to the shadow. The memory may have grown since the last update.
    ///
    /// # Errors
    /// If the file can't be written. Some of the ranges may have been copied then.
    pub(crate) fn update(&mut self, memory: &[u8], ranges: &[Range<usize>]) -> Result<(), HostMemoryError> {
        let (file, (_turnstile, mut chunks)) = (&self.shared.file, self.shared.lock_first());
        chunks.present.resize(memory.len() / CHUNK_BYTES, false);
        for (number, piece) in pieces(ranges) {
            if let Some(frozen) = &mut chunks.frozen {
                frozen.save_pages(&piece, file)?;
            }
            if !mem::replace(&mut chunks.present[number], true) {
                self.bytes += CHUNK_BYTES;
            }
            file.write(piece.start, &memory[piece])?;
        }
        Ok(())
    }

    /// Restores the `marked` ranges of the live `memory`, and their overhangs, from the shadow.
    pub(crate) fn put_back(&self, memory: &mut [u8], marked: &[Range<usize>]) -> Result<(), HostMemoryError> {
        for range in marked {
            let end = overhang(range, memory.len()).end;
            self.shared.file.read(range.start, &mut memory[range.start..end])?;
        }
        Ok(())
    }

    /// Freezes the current content for a reader. The result may outlive the shadow.
    ///
    /// # Panics
    /// If there is a reader already.
    pub(crate) fn freeze(&self) -> FrozenMemory {
        let (_turnstile, mut chunks) = self.shared.lock_first();
        assert!(chunks.frozen.is_none(), "there is one reader at a time");
        let present = chunks.present.clone();
        let saved_pages = present.iter().map(|_| None).collect();
        chunks.frozen = Some(FrozenState { present, next: 0, saved_pages });
        FrozenMemory { shared: Arc::clone(&self.shared), bytes: chunks.present.len() * CHUNK_BYTES }
    }

    pub(crate) fn is_frozen(&self) -> bool {
        self.shared.lock().frozen.is_some()
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Chunks> {
        self.chunks.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Locks the chunks for the writer, ahead of a reader that doesn't have the lock yet.
    fn lock_first(&self) -> (MutexGuard<'_, ()>, MutexGuard<'_, Chunks>) {
        let turnstile = self.turnstile.lock().unwrap_or_else(PoisonError::into_inner);
        (turnstile, self.lock())
    }

    /// Locks the chunks for the reader, after any waiting writer.
    fn lock_second(&self) -> MutexGuard<'_, Chunks> {
        drop(self.turnstile.lock().unwrap_or_else(PoisonError::into_inner));
        self.lock()
    }
}

impl FrozenState {
    /// Saves the old content of the pages that cover `bytes`, a range within one chunk, if the reader still needs them.
    fn save_pages(&mut self, bytes: &Range<usize>, file: &MemoryFile) -> io::Result<()> {
        let number = bytes.start / CHUNK_BYTES;
        if number < self.next || !self.present.get(number).is_some_and(|present| *present) {
            return Ok(());
        }
        let saved = self.saved_pages[number].get_or_insert_default();
        for page in bytes.start / PAGE_BYTES..bytes.end.div_ceil(PAGE_BYTES) {
            if saved[page % PAGES].is_none() {
                let mut old = Bytes::from(vec![0; PAGE_BYTES]);
                file.read(page * PAGE_BYTES, &mut old)?;
                saved[page % PAGES] = Some(old);
            }
        }
        Ok(())
    }
}

const PAGES: usize = CHUNK_BYTES / PAGE_BYTES;

/// A point-in-time copy of the module's memory. Any thread can read its chunks, once and in order.
#[derive(Debug)]
pub struct FrozenMemory {
    shared: Arc<Shared>,
    /// The size of the memory.
    pub bytes: usize,
}

impl FrozenMemory {
    /// Reads the next chunk into `buffer`, and returns its number, or `None` at the end. Skips chunks known to be zero.
    pub fn next(&mut self, buffer: &mut [u8; CHUNK_BYTES]) -> io::Result<Option<usize>> {
        let Some(number) = self.find_next() else { return Ok(None) };
        self.shared.file.read(number * CHUNK_BYTES, buffer)?;
        self.finish(number, buffer);
        Ok(Some(number))
    }

    /// Returns the number of the next chunk that isn't known to be all zeros.
    fn find_next(&self) -> Option<usize> {
        let chunks = self.shared.lock_second();
        let held = chunks.frozen.as_ref().expect(STAYS_FROZEN);
        (held.next..held.present.len()).find(|&number| held.present[number])
    }

    /// Patches `buffer`, which holds chunk `number` as read from the file, with the saved old pages. No further pages
    /// of this chunk are saved afterwards.
    fn finish(&mut self, number: usize, buffer: &mut [u8; CHUNK_BYTES]) {
        let saved = {
            let mut chunks = self.shared.lock_second();
            let held = chunks.frozen.as_mut().expect(STAYS_FROZEN);
            held.next = number + 1;
            held.saved_pages[number].take()
        };
        for (place, saved) in
            buffer.as_chunks_mut::<PAGE_BYTES>().0.iter_mut().zip(saved.iter().flat_map(|saved| saved.iter()))
        {
            if let Some(saved) = saved {
                place.copy_from_slice(saved);
            }
        }
    }
}

const STAYS_FROZEN: &str = "the shadow stays frozen until its reader is dropped";

impl Drop for FrozenMemory {
    fn drop(&mut self) {
        let held = self.shared.lock_second().frozen.take();
        drop(held); // freed after unlocking, because it may be large
    }
}

/// Splits ranges at chunk boundaries, and returns each part with its chunk's number.
fn pieces(ranges: &[Range<usize>]) -> impl Iterator<Item = (usize, Range<usize>)> {
    ranges.iter().filter(|range| !range.is_empty()).flat_map(|range| {
        let part = |number: usize| range.start.max(number * CHUNK_BYTES)..range.end.min((number + 1) * CHUNK_BYTES);
        (range.start / CHUNK_BYTES..range.end.div_ceil(CHUNK_BYTES)).map(move |number| (number, part(number)))
    })
}

/// True if all `bytes` are zero. The length must be a multiple of 64.
pub fn is_zero(bytes: &[u8]) -> bool {
    // Compilers turn whole cache lines into a few vector instructions; going byte by byte takes ten times as long.
    bytes.as_chunks::<64>().0.iter().all(|line| line.iter().fold(0, |any, byte| any | byte) == 0)
}

#[cfg(test)]
#[path = "shadow_tests.rs"]
mod tests;
