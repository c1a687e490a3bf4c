//! Dirty-page tracking. Instrumented guest code sets a *mark* for each 4 KiB page that it writes, in a second wasm
//! memory ([`replicator_module::marking`]) with this layout:
//!
//! ```text
//! 0                                  1 MiB                                                          5 MiB
//! | for each page, 1 if it is marked | for each page, the end of the longest range that begins there |
//! ```
//!
//! *Invariant:* each byte written since the marks were cleared is in one of the [`WriteMarks::ranges`], or in a range's
//! *overhang*: the next [`OVERHANG_BYTES`], which a store with a small offset can reach without marking them. A marked
//! page may be unchanged.
//!
//! Scanning the marks reads one byte per page, which takes a few microseconds per GiB of memory.

use std::{ops::Range, ptr, slice, sync::Arc};

use replicator_module::layout::{ENDS_ADDRESS, MARKS_BYTES, OVERHANG_BYTES, PAGE_BYTES};
use rustix::{
    io,
    mm::{Advice, MapFlags, MprotectFlags, ProtFlags, madvise, mmap_anonymous, mprotect, munmap},
};
use wasmtime::LinearMemory;

/// The host's handle to an instance's dirty-page marks. It is stored next to the instance's `Store`, so no guest code
/// runs during its methods.
pub(crate) struct WriteMarks(Arc<Mapping>);

impl WriteMarks {
    /// Creates the marks, and the wasm memory through which the instance sets them. wasmtime requires that memory to
    /// reserve `reserved` bytes of address space.
    pub(crate) fn new(reserved: usize) -> io::Result<(Self, Box<dyn LinearMemory>)> {
        assert!(reserved >= MARKS_BYTES, "{reserved} bytes are reserved for a memory");
        let flags = MapFlags::PRIVATE | MapFlags::NORESERVE;
        // SAFETY: this creates a new mapping at an address that the kernel chooses.
        let base = unsafe { mmap_anonymous(ptr::null_mut(), reserved, ProtFlags::empty(), flags) }?;
        let mapping = Arc::new(Mapping { base: base.expose_provenance(), reserved });
        // SAFETY: the range is within the new mapping.
        unsafe {
            // Most marks are never touched, so disable huge pages. A kernel without them rejects this, which is fine.
            let _ = madvise(base, MARKS_BYTES, Advice::LinuxNoHugepage);
            mprotect(base, MARKS_BYTES, MprotectFlags::READ | MprotectFlags::WRITE)?;
        }
        Ok((Self(Arc::clone(&mapping)), Box::new(MarksMemory(mapping))))
    }

    /// Returns the two per-page arrays: the marks, and the end addresses of the longest writes that start in each page.
    #[inline]
    fn parts(&mut self) -> (&mut [u8], &mut [[u8; 4]]) {
        // SAFETY: so many bytes of the mapping are accessible, and only guest code has other access to them.
        let bytes = unsafe { slice::from_raw_parts_mut(self.0.as_ptr(), MARKS_BYTES) };
        let (marks, ends) = bytes.split_at_mut(ENDS_ADDRESS);
        (marks, ends.as_chunks_mut().0)
    }

    /// Marks the pages that cover `bytes` as dirty, for a write by the host.
    #[inline]
    pub(crate) fn mark(&mut self, bytes: Range<usize>) {
        self.parts().0[pages(&bytes)].fill(1);
    }

    /// Returns the dirty pages of a memory of `memory_bytes`, as ascending, non-adjacent byte ranges.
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
                ends[page] = [0; 4]; // Writing a zero over a zero could allocate a page.
            }
        }
    }
}

fn pages(bytes: &Range<usize>) -> Range<usize> {
    bytes.start / PAGE_BYTES..bytes.end.div_ceil(PAGE_BYTES)
}

/// Returns the index of the first set mark. Uses `memchr`, which selects the CPU's widest vector instructions.
fn find_mark(marks: &[u8]) -> Option<usize> {
    // SAFETY: memchr reads only the bytes of the slice.
    let found = unsafe { libc::memchr(marks.as_ptr().cast(), 1, marks.len()) };
    (!found.is_null()).then(|| found.addr() - marks.as_ptr().addr())
}

/// Returns the bytes after a `marked` range that a store may have written without marking them. Empty at the end of a
/// memory of `memory_bytes`.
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

/// Exposes the marks to the instance as a wasm memory.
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
