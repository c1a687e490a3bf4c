//! A file in the module's memory. It consists of chunks, so growth never moves or copies it.

use std::{
    alloc::{self, Layout},
    hint, iter,
    ops::Range,
    ptr::{self, NonNull},
};

/// Size of a page of the database. It is also the unit in which the host tracks writes, so chunks are aligned to it.
pub(crate) const PAGE_BYTES: usize = 4_096;
const CHUNK_BYTES: usize = 256 << 10;
const CHUNK_PAGES: usize = CHUNK_BYTES / PAGE_BYTES;
/// Offset of the number of free pages in a database's header.
const FREE_PAGES_OFFSET: usize = 36;
/// A growing database leaves `HEADROOM_BYTES + file size / 64` of memory free, so that reading and deleting still work.
const HEADROOM_BYTES: usize = 3 << 20;

pub(crate) type Page = [u8; PAGE_BYTES];

#[repr(C, align(4096))]
struct Chunk([u8; CHUNK_BYTES]);

/// Allocating a chunk has failed: the module is out of memory.
#[derive(Debug)]
pub(crate) struct MemoryFull;

#[derive(Debug, Default)]
pub(crate) struct Pages {
    /// None for a chunk that was never written, which reads as zeros.
    /// *Invariant:* the chunks cover `len` bytes, and in allocated chunks these bytes are initialised.
    chunks: Vec<Option<NonNull<u8>>>,
    /// Number of `chunks` that are allocated.
    allocated_chunks: usize,
    len: usize,
}

/// The part of a range that is within one chunk.
struct Part {
    chunk: usize,
    /// Offset of the part in its chunk.
    start: usize,
    /// The part's offsets relative to the start of the whole range.
    range: Range<usize>,
}

impl Pages {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Truncates the file, or extends it with zeros without allocating chunks. Frees no chunks, as SQLite may still
    /// have pointers into them.
    pub(crate) fn resize(&mut self, len: usize) {
        self.chunks.resize(self.chunks.len().max(len.div_ceil(CHUNK_BYTES)), None);
        for Part { chunk, start, range } in parts(self.len, len.saturating_sub(self.len)) {
            if let Some(chunk) = self.chunks[chunk] {
                // SAFETY: the part is within the chunk.
                unsafe { chunk.add(start).write_bytes(0, range.len()) };
            }
        }
        self.len = len;
    }

    /// Returns the address of `len` bytes at `offset`, if they are within the file and within one allocated chunk. It
    /// is valid until the file is dropped.
    pub(crate) fn address(&self, offset: usize, len: usize) -> Option<*mut u8> {
        let is_whole = offset.checked_add(len)? <= self.len && offset % CHUNK_BYTES + len <= CHUNK_BYTES;
        let chunk = self.chunks.get(offset / CHUNK_BYTES)?.filter(|_| is_whole)?;
        Some(chunk.as_ptr().wrapping_add(offset % CHUNK_BYTES))
    }

    /// Whether `bytes` alias the file's memory at `offset`, as for a page that SQLite has modified in place.
    pub(crate) fn is_at(&self, offset: usize, bytes: &[u8]) -> bool {
        self.address(offset, bytes.len()).is_some_and(|address| ptr::eq(address, bytes.as_ptr()))
    }

    /// Returns a page, counted from 0. None if it is beyond the end, or was never written. No statement may run while
    /// the page is borrowed.
    pub(crate) fn page(&self, index: usize) -> Option<&Page> {
        let address = self.address(index.checked_mul(PAGE_BYTES)?, PAGE_BYTES)?;
        // SAFETY: the bytes are initialised, and change only through `&mut self` and by statements.
        Some(unsafe { &*address.cast() })
    }

    /// Copies the bytes at `offset` to `buffer`. Returns their count, which is short at the end of the file.
    pub(crate) fn read(&self, offset: usize, buffer: &mut [u8]) -> usize {
        let len = buffer.len().min(self.len.saturating_sub(offset));
        for Part { chunk, start, range } in parts(offset, len) {
            let part = &mut buffer[range];
            match self.chunks[chunk] {
                // SAFETY: the part is within the chunk, and within the file.
                Some(chunk) => unsafe { ptr::copy(chunk.add(start).as_ptr(), part.as_mut_ptr(), part.len()) },
                None => part.fill(0),
            }
        }
        len
    }

    /// Writes `bytes` at `offset`. A gap before them reads as zeros.
    pub(crate) fn write(&mut self, offset: usize, bytes: &[u8]) -> Result<(), MemoryFull> {
        offset.checked_add(bytes.len()).ok_or(MemoryFull)?;
        if offset > self.len {
            self.resize(offset);
        }
        for Part { chunk, start, range } in parts(offset, bytes.len()) {
            let (chunk, end) = (self.allocated(chunk).map_or_else(|| self.allocate(chunk), Ok)?, offset + range.end);
            // SAFETY: the part is within the chunk.
            unsafe { ptr::copy(bytes[range.start..].as_ptr(), chunk.add(start).as_ptr(), range.len()) };
            self.len = self.len.max(end);
        }
        Ok(())
    }

    /// Like [`write`](Self::write), but fails if the file must grow and less than the reserve (see `HEADROOM_BYTES`) is
    /// free.
    pub(crate) fn write_with_headroom(&mut self, offset: usize, bytes: &[u8]) -> Result<(), MemoryFull> {
        if parts(offset, bytes.len()).any(|part| self.allocated(part.chunk).is_none()) {
            let mut probe = Vec::<u8>::new();
            probe.try_reserve_exact(HEADROOM_BYTES + self.len / 64).map_err(|_| MemoryFull)?;
            hint::black_box(&mut probe);
        }
        self.write(offset, bytes)
    }

    /// Frees the chunks that end at or before `offset`, which then read as zeros. SQLite must have no pointers into
    /// them.
    pub(crate) fn free_before(&mut self, offset: usize) {
        let chunks = self.chunks[..offset / CHUNK_BYTES].iter_mut().rev().map_while(|chunk| chunk.take().map(Some));
        let freed = Self::owning(chunks.collect());
        self.allocated_chunks -= freed.allocated_chunks;
    }

    /// Returns how much of a database file's memory holds no data: the free pages, and the space after the file's end.
    pub(crate) fn reusable_bytes(&self) -> usize {
        let Some(header) = self.page(0).and_then(|page| page[FREE_PAGES_OFFSET..].first_chunk()) else { return 0 };
        let free_bytes = (u32::from_be_bytes(*header) as usize).saturating_mul(PAGE_BYTES);
        // After a swap, free pages may have no chunk. So subtract the pages in use from the allocated memory.
        (self.allocated_chunks * CHUNK_BYTES).saturating_sub(self.len.saturating_sub(free_bytes))
    }

    /// Makes the file consist of the pages with these `indexes`, in this order, and frees the other chunks. The pages
    /// must be distinct, and must have been written. SQLite must have no pointers into the file.
    pub(crate) fn keep_in_order(&mut self, indexes: impl Iterator<Item = u32>) {
        const DROPPED: u32 = u32::MAX;
        // For each page, the index to which it must move.
        let mut targets = vec![DROPPED; self.chunks.len() * CHUNK_PAGES];
        let count = indexes.zip(0..).map(|(index, target)| targets[index as usize] = target).count();
        // Remove the unallocated chunks, so that each target has memory.
        let mut has_memory = self.chunks.iter().flat_map(|chunk| iter::repeat_n(chunk.is_some(), CHUNK_PAGES));
        targets.retain(|_| has_memory.next() == Some(true));
        self.chunks.retain(Option::is_some);
        let address = |index: usize| {
            let chunk = self.chunks[index / CHUNK_PAGES].expect("only allocated chunks are left");
            chunk.as_ptr().cast::<[u64; PAGE_BYTES / 8]>().wrapping_add(index % CHUNK_PAGES)
        };
        for index in 0..targets.len() {
            // Each swap puts one page at its target for good.
            while targets[index] != DROPPED && targets[index] as usize != index {
                let target = targets[index] as usize;
                // SAFETY: both are whole pages within chunks. The swap is untyped, so they needn't be initialised.
                unsafe { ptr::swap(address(index), address(target)) };
                targets.swap(index, target);
            }
        }
        drop(Self::owning(self.chunks.split_off(count.div_ceil(CHUNK_PAGES))));
        (self.allocated_chunks, self.len) = (self.chunks.len(), count * PAGE_BYTES);
    }

    /// Returns an empty file that owns the allocated `chunks`, and frees them when it is dropped.
    fn owning(chunks: Vec<Option<NonNull<u8>>>) -> Self {
        Self { allocated_chunks: chunks.len(), chunks, len: 0 }
    }

    fn allocated(&self, index: usize) -> Option<NonNull<u8>> {
        self.chunks.get(index).copied().flatten()
    }

    #[cold]
    fn allocate(&mut self, index: usize) -> Result<NonNull<u8>, MemoryFull> {
        self.chunks.resize(self.chunks.len().max(index + 1), None);
        // SAFETY: the layout has a non-zero size.
        let chunk = NonNull::new(unsafe { alloc::alloc(Layout::new::<Chunk>()) }).ok_or(MemoryFull)?;
        // SAFETY: these bytes are within the chunk.
        unsafe { chunk.write_bytes(0, self.len.saturating_sub(index * CHUNK_BYTES).min(CHUNK_BYTES)) };
        self.allocated_chunks += 1;
        Ok(*self.chunks[index].insert(chunk))
    }
}

/// Splits a byte range at chunk boundaries.
fn parts(offset: usize, len: usize) -> impl Iterator<Item = Part> {
    let mut done = 0;
    iter::from_fn(move || {
        let at = Some(done).filter(|done| *done < len)?.checked_add(offset)?;
        let range = done..len.min(done + CHUNK_BYTES - at % CHUNK_BYTES);
        done = range.end;
        Some(Part { chunk: at / CHUNK_BYTES, start: at % CHUNK_BYTES, range })
    })
}

impl Drop for Pages {
    fn drop(&mut self) {
        for chunk in self.chunks.iter().flatten() {
            // SAFETY: `allocate` has allocated the chunk with this layout.
            unsafe { alloc::dealloc(chunk.as_ptr(), Layout::new::<Chunk>()) };
        }
    }
}
