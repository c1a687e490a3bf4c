//! A file in the module's memory. It consists of chunks, so growth never moves or copies it.

use std::{
    alloc::{self, Layout},
    hint,
    ptr::{self, NonNull},
};

/// Size of a page of the database. It is also the unit in which the host tracks writes, so chunks are aligned to it.
pub(super) const PAGE_BYTES: usize = 4_096;
const CHUNK_BYTES: usize = 256 << 10;
/// Memory that a growing database leaves free, besides a 64th of its size. Reading and deleting need some.
const HEADROOM_BYTES: usize = 3 << 20;

#[repr(C, align(4096))]
struct Chunk([u8; CHUNK_BYTES]);

/// The memory has no room for another chunk.
#[derive(Debug)]
pub(super) struct MemoryFull;

#[derive(Debug, Default)]
pub(super) struct Pages {
    /// *Invariant:* the chunks have room for `len` bytes, and these are initialised.
    chunks: Vec<NonNull<u8>>,
    len: usize,
}

impl Pages {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Shortens the file. It keeps its memory, to which SQLite may still have pointers.
    pub(super) fn truncate(&mut self, len: usize) {
        self.len = self.len.min(len);
    }

    /// Returns the address of `len` bytes at `offset`, if they are within the file and within one chunk. It is valid
    /// until the file is dropped.
    pub(super) fn address(&self, offset: usize, len: usize) -> Option<*mut u8> {
        let is_whole = offset.checked_add(len)? <= self.len && offset % CHUNK_BYTES + len <= CHUNK_BYTES;
        Some(self.chunks.get(offset / CHUNK_BYTES).filter(|_| is_whole)?.as_ptr().wrapping_add(offset % CHUNK_BYTES))
    }

    /// Copies the bytes at `offset` to `buffer`. Returns how many there were.
    pub(super) fn read(&self, offset: usize, buffer: &mut [u8]) -> usize {
        let len = buffer.len().min(self.len.saturating_sub(offset));
        // SAFETY: the range is within the file, and `buffer` has `len` bytes.
        self.for_each_part(offset, len, |part, done, len| unsafe {
            ptr::copy_nonoverlapping(part, buffer.as_mut_ptr().add(done), len);
        });
        len
    }

    /// Writes `bytes` at `offset`. A gap before them is filled with zeros.
    pub(super) fn write(&mut self, offset: usize, bytes: &[u8]) -> Result<(), MemoryFull> {
        let end = offset.checked_add(bytes.len()).ok_or(MemoryFull)?;
        if end > self.len {
            self.reserve(end)?;
            // SAFETY: the chunks have room up to `end`.
            self.for_each_part(self.len, offset.saturating_sub(self.len), |part, _, len| unsafe {
                part.write_bytes(0, len);
            });
            self.len = end;
        }
        // SAFETY: the range is within the file, and `bytes` is as long.
        self.for_each_part(offset, bytes.len(), |part, done, len| unsafe {
            ptr::copy(bytes.as_ptr().add(done), part, len);
        });
        Ok(())
    }

    /// Like [`write`](Self::write), but fails if the file would grow into the headroom.
    pub(super) fn write_with_headroom(&mut self, offset: usize, bytes: &[u8]) -> Result<(), MemoryFull> {
        if offset.saturating_add(bytes.len()).div_ceil(CHUNK_BYTES) > self.chunks.len() {
            let mut probe = Vec::<u8>::new();
            probe.try_reserve_exact(HEADROOM_BYTES + self.len / 64).map_err(|_| MemoryFull)?;
            hint::black_box(&mut probe);
        }
        self.write(offset, bytes)
    }

    fn reserve(&mut self, len: usize) -> Result<(), MemoryFull> {
        while self.chunks.len() < len.div_ceil(CHUNK_BYTES) {
            // SAFETY: a chunk isn't empty.
            self.chunks.push(NonNull::new(unsafe { alloc::alloc(Layout::new::<Chunk>()) }).ok_or(MemoryFull)?);
        }
        Ok(())
    }

    /// Divides a range at the ends of chunks. Passes each part's address, its offset in the range, and its length.
    fn for_each_part(&self, offset: usize, len: usize, mut visit: impl FnMut(*mut u8, usize, usize)) {
        let mut done = 0;
        while done < len {
            let (chunk, start) = ((offset + done) / CHUNK_BYTES, (offset + done) % CHUNK_BYTES);
            let part = (len - done).min(CHUNK_BYTES - start);
            visit(self.chunks[chunk].as_ptr().wrapping_add(start), done, part);
            done += part;
        }
    }
}

impl Drop for Pages {
    fn drop(&mut self) {
        for chunk in &self.chunks {
            // SAFETY: `reserve` has allocated it with this layout.
            unsafe { alloc::dealloc(chunk.as_ptr(), Layout::new::<Chunk>()) };
        }
    }
}
