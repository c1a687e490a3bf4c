//! The marks that tell which pages of its memory an instance has written. Its code sets them ([`replicator_module::marking`]).
//!
//! ```text
//! 0                                  1 MiB                                                          5 MiB
//! | for each page, 1 if it is marked | for each page, the end of the longest range that begins there |
//! ```
//!
//! *Invariant:* each byte that was written since the marks were cleared is in one of [`WriteMarks::ranges`], or in the
//! *overhang* of one: the [`OVERHANG_BYTES`] after it. A marked page needn't have changed.
//!
//! Finding the marks reads one byte for each page of the memory, which takes some microseconds for each GiB.

use std::{ops::Range, ptr, slice, sync::Arc};

use replicator_module::layout::{ENDS_ADDRESS, MARKS_BYTES, OVERHANG_BYTES, PAGE_BYTES};
use rustix::{
    io,
    mm::{Advice, MapFlags, MprotectFlags, ProtFlags, madvise, mmap_anonymous, mprotect, munmap},
};
use wasmtime::LinearMemory;

/// The host's access to the marks of an instance. It is stored beside the instance's store, so no guest code runs while
/// one of its methods does.
pub(crate) struct WriteMarks(Arc<Mapping>);

impl WriteMarks {
    /// Creates the marks, and the memory through which the instance sets them. The engine expects that memory to
    /// reserve `reserved` bytes of address space.
    pub(crate) fn new(reserved: usize) -> io::Result<(Self, Box<dyn LinearMemory>)> {
        assert!(reserved >= MARKS_BYTES, "{reserved} bytes are reserved for a memory");
        let flags = MapFlags::PRIVATE | MapFlags::NORESERVE;
        // SAFETY: this creates a new mapping at an address that the kernel chooses.
        let base = unsafe { mmap_anonymous(ptr::null_mut(), reserved, ProtFlags::empty(), flags) }?;
        let mapping = Arc::new(Mapping { base: base.expose_provenance(), reserved });
        // SAFETY: the range is within the new mapping.
        unsafe {
            // Most of the marks are never touched. A kernel without huge pages refuses this call, which is fine.
            let _ = madvise(base, MARKS_BYTES, Advice::LinuxNoHugepage);
            mprotect(base, MARKS_BYTES, MprotectFlags::READ | MprotectFlags::WRITE)?;
        }
        Ok((Self(Arc::clone(&mapping)), Box::new(MarksMemory(mapping))))
    }

    /// Returns the mark and the end of each page.
    #[inline]
    fn parts(&mut self) -> (&mut [u8], &mut [[u8; 4]]) {
        // SAFETY: so many bytes of the mapping are accessible, and only guest code has other access to them.
        let bytes = unsafe { slice::from_raw_parts_mut(self.0.as_ptr(), MARKS_BYTES) };
        let (marks, ends) = bytes.split_at_mut(ENDS_ADDRESS);
        (marks, ends.as_chunks_mut().0)
    }

    /// Marks the pages with these bytes, which the host has written.
    #[inline]
    pub(crate) fn mark(&mut self, bytes: Range<usize>) {
        self.parts().0[pages(&bytes)].fill(1);
    }

    /// Returns the marked pages of a memory of `memory_bytes`, as ascending ranges of bytes that don't touch.
    pub(crate) fn ranges(&mut self, memory_bytes: usize) -> Vec<Range<usize>> {
        let (marks, ends) = self.parts();
        let marks = &marks[..memory_bytes / PAGE_BYTES];
        let (mut ranges, mut next) = (Vec::new(), 0);
        while let Some(unmarked) = find_mark(&marks[next..]) {
            let page = next + unmarked;
            next = page + 1;
            let end = (u32::from_le_bytes(ends[page]) as usize).next_multiple_of(PAGE_BYTES);
            add_range(&mut ranges, page * PAGE_BYTES..end.max(next * PAGE_BYTES));
        }
        ranges
    }

    /// Clears the marks of these ranges.
    pub(crate) fn clear(&mut self, ranges: &[Range<usize>]) {
        let (marks, ends) = self.parts();
        for page in ranges.iter().flat_map(pages) {
            marks[page] = 0;
            if ends[page] != [0; 4] {
                ends[page] = [0; 4]; // Writing a zero over a zero could take a new page of memory.
            }
        }
    }
}

fn pages(bytes: &Range<usize>) -> Range<usize> {
    bytes.start / PAGE_BYTES..bytes.end.div_ceil(PAGE_BYTES)
}

/// Returns the position of the first mark. The C library uses the widest vectors that the processor has.
fn find_mark(marks: &[u8]) -> Option<usize> {
    // SAFETY: memchr reads only the bytes of the slice.
    let found = unsafe { libc::memchr(marks.as_ptr().cast(), 1, marks.len()) };
    (!found.is_null()).then(|| found.addr() - marks.as_ptr().addr())
}

/// Returns the overhang of a marked range. It is empty at the end of a memory of `memory_bytes`.
pub(crate) fn overhang(marked: &Range<usize>, memory_bytes: usize) -> Range<usize> {
    marked.end..(marked.end + OVERHANG_BYTES).min(memory_bytes)
}

/// Appends `range`, merging it with the last one if they overlap or touch. `range` must not begin before the last one.
pub(crate) fn add_range(ranges: &mut Vec<Range<usize>>, range: Range<usize>) {
    match ranges.last_mut() {
        Some(last) if range.start <= last.end => last.end = last.end.max(range.end),
        _ => ranges.push(range),
    }
}

/// Reserved address space, whose first [`MARKS_BYTES`] are accessible.
struct Mapping {
    base: usize,
    reserved: usize,
}

impl Mapping {
    fn as_ptr(&self) -> *mut u8 {
        ptr::with_exposed_provenance_mut(self.base)
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        // SAFETY: this value owns the mapping, and nobody can access it any more.
        let unmapped = unsafe { munmap(self.as_ptr().cast(), self.reserved) };
        debug_assert!(unmapped.is_ok(), "our own mapping can be unmapped");
    }
}

/// The marks as a memory of an instance.
struct MarksMemory(Arc<Mapping>);

// SAFETY: `as_ptr` is valid for `byte_size` bytes, which are zero at first, and the memory never grows.
unsafe impl LinearMemory for MarksMemory {
    fn byte_size(&self) -> usize {
        MARKS_BYTES
    }

    fn byte_capacity(&self) -> usize {
        MARKS_BYTES
    }

    fn grow_to(&mut self, _: usize) -> wasmtime::Result<()> {
        Err(wasmtime::Error::msg("the marks have a fixed size"))
    }

    fn as_ptr(&self) -> *mut u8 {
        self.0.as_ptr()
    }
}

#[cfg(test)]
#[path = "marks_tests.rs"]
mod tests;
