//! The shadow: a copy of the module's memory from some calls ago, for rollbacks and images.
//!
//! It consists of chunks of 64 KiB, which are kept in one of two ways:
//!
//! - **As a second copy**, while the host has room for it. Chunks that are all zeros aren't stored.
//! - **In the memory's file** ([`crate::memory`]), so that the host has the memory only once. The live memory is then a
//!   private mapping of the file: the kernel copies a page at the first write to it, and the file keeps the old content.
//!   An update moves the written pages to the file, and a rollback drops them. This makes a written page four times as
//!   expensive, and a query needs an update first, because it reads the file.
//!
//! **Freezing** gives another thread a snapshot of the shadow to read, chunk by chunk, while the shadow changes. Before
//! a page changes that the reader hasn't reached yet, its old bytes are saved for the reader. So a reader costs at most
//! one more copy of the memory, and nothing for pages that don't change. Dropping the frozen memory frees the saved
//! pages at once.
//!
//! The reader doesn't hold the lock while it copies a chunk, since it may be a low-priority thread that the system
//! suspends for long at any moment. It takes the chunk's saved pages afterwards, so these include whatever has changed
//! meanwhile. A waiting writer gets the lock before the reader.

use std::{
    ops::Range,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use rustix::io;

use crate::memory::{HostMemoryError, MemoryFile};

/// The size of a chunk: a wasm page, so that each memory is a whole number of chunks.
pub(crate) const CHUNK_BYTES: usize = crate::limits::PAGE_BYTES;
/// The size of the pages in which a module's memory is hashed and saved. Images leave out pages of zeros. It is equal
/// on all hosts: a host with larger pages reports a write as several of these.
pub(crate) const PAGE_BYTES: usize = 4 << 10;

type Bytes = Box<[u8]>;

/// The address and the content of a chunk.
pub(crate) type SharedChunk = (usize, Arc<[u8]>);

/// A copy of the module's memory from some calls ago, for rollbacks and images. The apply thread owns it.
#[derive(Debug, Default)]
pub(crate) struct Shadow {
    shared: Arc<Shared>,
}

#[derive(Debug, Default)]
struct Shared {
    /// The file that backs the module's memory, if the chunks are stored in it. None if they are stored on the heap.
    file: Option<Arc<MemoryFile>>,
    /// Gives the apply thread priority over the thread that reads a frozen copy. The apply thread holds this mutex
    /// while it waits for `chunks`, and the reader locks and releases this mutex before it locks `chunks`.
    turnstile: Mutex<()>,
    chunks: Mutex<Chunks>,
}

#[derive(Debug, Default)]
struct Chunks {
    /// The copied memory. None stands for zeros.
    chunks: Vec<Option<Chunk>>,
    frozen: Option<FrozenState>,
}

/// Where 64 KiB of the shadow are.
#[derive(Debug, Clone)]
enum Chunk {
    /// A second copy. The thread that reads a frozen shadow may hold another reference to it.
    Own(Arc<[u8]>),
    /// The memory's file has the chunk at its usual place.
    InFile(Arc<MemoryFile>),
}

impl Chunk {
    /// Reads the bytes of this chunk that belong at the address `at`.
    fn read(&self, at: usize, bytes: &mut [u8]) -> io::Result<()> {
        match self {
            Self::Own(own) => bytes.copy_from_slice(&own[at % CHUNK_BYTES..][..bytes.len()]),
            Self::InFile(file) => file.read(at, bytes)?,
        }
        Ok(())
    }
}

/// The progress of the thread that reads a frozen copy, and the old pages that it still needs.
#[derive(Debug)]
struct FrozenState {
    /// For each chunk, whether it was stored when the copy was frozen. The others were zeros.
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
    /// Returns a shadow that is the first `bytes` bytes of `file`. From now on, only the shadow may write to them.
    pub(crate) fn in_file(file: &Arc<MemoryFile>, bytes: usize) -> Result<Self, HostMemoryError> {
        let mut chunks = vec![None; bytes / CHUNK_BYTES];
        pieces(&file.pages(0..bytes)?).for_each(|(number, _)| chunks[number] = Some(Chunk::InFile(Arc::clone(file))));
        let chunks = Mutex::new(Chunks { chunks, frozen: None });
        Ok(Self { shared: Arc::new(Shared { file: Some(Arc::clone(file)), turnstile: Mutex::default(), chunks }) })
    }

    pub(crate) fn is_in_file(&self) -> bool {
        self.shared.file.is_some()
    }

    /// Copies `ranges` from `memory`, which may have grown since the last copy.
    ///
    /// # Errors
    /// If the file can't be written. Some of the ranges may have been copied then.
    pub(crate) fn update(&self, memory: &[u8], ranges: &[Range<usize>]) -> Result<(), HostMemoryError> {
        let (_turnstile, mut chunks) = self.shared.lock_first();
        let Chunks { chunks, frozen } = &mut *chunks;
        chunks.resize(memory.len() / CHUNK_BYTES, None);
        for (number, piece) in pieces(ranges) {
            let chunk = &mut chunks[number];
            if let (Some(frozen), Some(chunk)) = (frozen.as_mut(), &chunk) {
                frozen.save_pages(&piece, |at, page| chunk.read(at, page))?;
            }
            self.shared.write(chunk, piece.start, &memory[piece])?;
        }
        Ok(())
    }

    /// Returns the chunks of a second copy, each with its address. They keep their content when the shadow changes.
    pub(crate) fn share_chunks(&self) -> Vec<SharedChunk> {
        let own = |(number, chunk): (usize, &Option<Chunk>)| match chunk {
            Some(Chunk::Own(own)) => Some((number * CHUNK_BYTES, Arc::clone(own))),
            _ => None,
        };
        self.shared.lock().chunks.iter().enumerate().filter_map(own).collect()
    }

    /// Returns the size of the second copy.
    pub(crate) fn own_bytes(&self) -> usize {
        self.shared.lock().chunks.iter().filter(|chunk| matches!(chunk, Some(Chunk::Own(_)))).count() * CHUNK_BYTES
    }

    /// Returns by how much a second copy grows at most in an update of these ranges.
    pub(crate) fn missing_bytes(&self, ranges: &[Range<usize>]) -> usize {
        let (chunks, mut lacking, mut last) = (self.shared.lock(), 0, None);
        for (number, _) in pieces(ranges) {
            if last != Some(number) && !chunks.chunks.get(number).is_some_and(Option::is_some) {
                lacking += CHUNK_BYTES;
            }
            last = Some(number);
        }
        lacking
    }

    /// Makes `ranges` of the live `memory` equal to the shadow.
    pub(crate) fn put_back(&self, memory: &mut [u8], ranges: &[Range<usize>]) -> Result<(), HostMemoryError> {
        if let Some(file) = &self.shared.file {
            return ranges.iter().try_for_each(|range| file.discard_live(range.clone()));
        }
        let chunks = self.shared.lock();
        for (number, piece) in pieces(ranges) {
            match &chunks.chunks[number] {
                Some(chunk) => chunk.read(piece.start, &mut memory[piece])?,
                None => memory[piece].fill(0),
            }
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
        let present: Vec<bool> = chunks.chunks.iter().map(Option::is_some).collect();
        let saved_pages = present.iter().map(|_| None).collect();
        chunks.frozen = Some(FrozenState { present, next: 0, saved_pages });
        FrozenMemory { shared: Arc::clone(&self.shared), bytes: chunks.chunks.len() * CHUNK_BYTES }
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

    /// Writes the bytes of `chunk` that belong at the address `at`.
    fn write(&self, chunk: &mut Option<Chunk>, at: usize, bytes: &[u8]) -> io::Result<()> {
        let start = at % CHUNK_BYTES;
        match (&self.file, chunk) {
            (Some(file), chunk) => {
                chunk.get_or_insert_with(|| Chunk::InFile(Arc::clone(file)));
                file.write(at, bytes)?;
            }
            (None, Some(Chunk::Own(own))) => Arc::make_mut(own)[start..][..bytes.len()].copy_from_slice(bytes),
            (None, _) if is_zero(bytes) => {}
            (None, missing) if bytes.len() == CHUNK_BYTES => *missing = Some(Chunk::Own(bytes.into())),
            (None, missing) => {
                let mut own = vec![0; CHUNK_BYTES];
                own[start..][..bytes.len()].copy_from_slice(bytes);
                *missing = Some(Chunk::Own(own.into()));
            }
        }
        Ok(())
    }
}

impl FrozenState {
    /// Saves the old bytes of a range within one chunk, if the reader still needs them. `read` reads the page at an
    /// address.
    fn save_pages(
        &mut self,
        bytes: &Range<usize>,
        read: impl Fn(usize, &mut [u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        let number = bytes.start / CHUNK_BYTES;
        if number < self.next || !self.present.get(number).is_some_and(|present| *present) {
            return Ok(());
        }
        let saved = self.saved_pages[number].get_or_insert_default();
        for page in bytes.start / PAGE_BYTES..bytes.end.div_ceil(PAGE_BYTES) {
            if saved[page % PAGES].is_none() {
                let mut old = Bytes::from(vec![0; PAGE_BYTES]);
                read(page * PAGE_BYTES, &mut old)?;
                saved[page % PAGES] = Some(old);
            }
        }
        Ok(())
    }
}

const PAGES: usize = CHUNK_BYTES / PAGE_BYTES;

/// The copy of the module's memory, as it was when it was frozen. Any thread can read its chunks, once and in order.
#[derive(Debug)]
pub(crate) struct FrozenMemory {
    shared: Arc<Shared>,
    /// The size of the memory.
    pub(crate) bytes: usize,
}

impl FrozenMemory {
    /// Copies the next chunk that isn't known to be all zeros into `buffer`, and returns its number.
    pub(crate) fn next(&mut self, buffer: &mut [u8; CHUNK_BYTES]) -> io::Result<Option<usize>> {
        let Some((number, chunk)) = self.find_next() else { return Ok(None) };
        chunk.read(number * CHUNK_BYTES, buffer)?;
        self.finish(number, buffer);
        Ok(Some(number))
    }

    /// Returns the next chunk that isn't known to be all zeros, with its number.
    fn find_next(&self) -> Option<(usize, Chunk)> {
        let chunks = self.shared.lock_second();
        let held = chunks.frozen.as_ref().expect(STAYS_FROZEN);
        let number = (held.next..held.present.len()).find(|&number| held.present[number])?;
        Some((number, chunks.chunks[number].clone().expect("chunks never go away")))
    }

    /// Puts the old content of changed pages into `buffer`, into which the chunk `number` has been read. After that, no
    /// more pages of this chunk are saved.
    fn finish(&mut self, number: usize, buffer: &mut [u8; CHUNK_BYTES]) {
        let saved = {
            let mut chunks = self.shared.lock_second();
            let held = chunks.frozen.as_mut().expect(STAYS_FROZEN);
            held.next = number + 1;
            held.saved_pages[number].take()
        };
        for (place, saved) in buffer.chunks_exact_mut(PAGE_BYTES).zip(saved.iter().flat_map(|saved| saved.iter())) {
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

/// Whether all bytes are zero. Their number must be a multiple of 64.
pub(crate) fn is_zero(bytes: &[u8]) -> bool {
    // Compilers turn whole cache lines into a few vector instructions; going byte by byte takes ten times as long.
    bytes.chunks_exact(64).all(|line| line.iter().fold(0, |any, byte| any | byte) == 0)
}

#[cfg(test)]
#[path = "shadow_tests.rs"]
mod tests;
