//! QuickJS's `malloc`, on top of the SDK's allocator, which tracks memory usage and keeps a reserve.
//!
//! Running out of memory traps, as in Rust. If it threw an exception, a script could catch it and continue with
//! half-done work.

use std::{
    alloc::{self, Layout},
    arch::wasm32::memory_size,
    cell::Cell,
    hint::black_box,
};

/// Each block begins with its size, padded to the alignment.
const HEADER_BYTES: usize = 8;

thread_local! {
    /// Total size of QuickJS's live allocations, excluding headers.
    static HEAP_BYTES: Cell<usize> = const { Cell::new(0) };
}

#[unsafe(no_mangle)]
extern "C" fn engine_heap_bytes() -> usize {
    HEAP_BYTES.get()
}

/// Overwrites the large free chunks of the heap with zeros. A built module has the whole memory except for its zeros, and
/// the build leaves sources and syntax trees in these chunks.
pub(crate) fn zero_free_memory() {
    // The allocator writes a header before each block, so large blocks come first.
    let mut blocks = Vec::new();
    for bytes in [32 << 10, 8 << 10] {
        // The memory grows only when no free chunk is large enough.
        let pages = memory_size::<0>();
        while memory_size::<0>() == pages {
            blocks.push(black_box(vec![0_u8; bytes]));
        }
    }
    drop(black_box(blocks));
}

fn layout(bytes: usize) -> Layout {
    Layout::from_size_align(bytes.saturating_add(HEADER_BYTES), HEADER_BYTES).unwrap_or_else(|_| out_of_memory())
}

fn out_of_memory() -> ! {
    statemachine::abi::trap("out of memory")
}

/// Writes the header of a new block, and returns the address after it.
unsafe fn begin_block(block: *mut u8, bytes: usize) -> *mut u8 {
    if block.is_null() {
        out_of_memory();
    }
    HEAP_BYTES.set(HEAP_BYTES.get() + bytes);
    // SAFETY: the block has the layout for `bytes`.
    unsafe {
        block.cast::<usize>().write(bytes);
        block.add(HEADER_BYTES)
    }
}

/// Subtracts the allocation at `address`, from [`begin_block`], from `HEAP_BYTES`. Returns its block and layout.
unsafe fn end_block(address: *mut u8) -> (*mut u8, Layout) {
    // SAFETY: the header precedes the address.
    let (block, bytes) = unsafe { (address.sub(HEADER_BYTES), address.sub(HEADER_BYTES).cast::<usize>().read()) };
    HEAP_BYTES.set(HEAP_BYTES.get() - bytes);
    (block, layout(bytes))
}

#[unsafe(no_mangle)]
extern "C" fn engine_malloc(bytes: usize) -> *mut u8 {
    // SAFETY: the layout's size is non-zero, because it includes the header.
    unsafe { begin_block(alloc::alloc(layout(bytes)), bytes) }
}

#[unsafe(no_mangle)]
extern "C" fn engine_calloc(count: usize, size: usize) -> *mut u8 {
    let bytes = count.saturating_mul(size);
    // SAFETY: the layout's size is non-zero, because it includes the header.
    unsafe { begin_block(alloc::alloc_zeroed(layout(bytes)), bytes) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn engine_realloc(address: *mut u8, bytes: usize) -> *mut u8 {
    if address.is_null() {
        return engine_malloc(bytes);
    }
    // SAFETY: QuickJS passes only addresses that this allocator has returned.
    unsafe {
        let (block, old) = end_block(address);
        begin_block(alloc::realloc(block, old, layout(bytes).size()), bytes)
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn engine_free(address: *mut u8) {
    if !address.is_null() {
        // SAFETY: QuickJS passes only addresses that this allocator has returned.
        unsafe {
            let (block, layout) = end_block(address);
            alloc::dealloc(block, layout);
        }
    }
}
