//! A wrapper around mimalloc that retries failed allocations.
//!
//! Rust aborts the process if an allocation fails. Systems with strict memory accounting (`vm.overcommit_memory = 2`,
//! `ulimit -v`) may run out of memory for a moment, which would needlessly stop a node.

use std::{
    alloc::{GlobalAlloc, Layout},
    thread,
    time::{Duration, Instant},
};

use mimalloc::MiMalloc;

/// How long a failed allocation is retried before null is returned, which usually aborts the process.
const RETRY_TIMEOUT: Duration = Duration::from_mins(1);
/// Delay before a failed allocation is tried again.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

pub(crate) struct RetryingAllocator;

// SAFETY: each method passes its arguments to mimalloc, whose contract is the same. A failed allocation changes
// nothing, so it can be repeated.
unsafe impl GlobalAlloc for RetryingAllocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller fulfils the contract of mimalloc.
        allocate_or_retry(|| unsafe { MiMalloc.alloc(layout) })
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller fulfils the contract of mimalloc.
        allocate_or_retry(|| unsafe { MiMalloc.alloc_zeroed(layout) })
    }

    #[inline]
    unsafe fn realloc(&self, memory: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        // SAFETY: the caller fulfils the contract of mimalloc.
        allocate_or_retry(|| unsafe { MiMalloc.realloc(memory, layout, bytes) })
    }

    #[inline]
    unsafe fn dealloc(&self, memory: *mut u8, layout: Layout) {
        // SAFETY: the caller fulfils the contract of mimalloc.
        unsafe { MiMalloc.dealloc(memory, layout) }
    }
}

#[inline(always)]
fn allocate_or_retry(allocate: impl Fn() -> *mut u8) -> *mut u8 {
    let memory = allocate();
    if memory.is_null() { retry(allocate) } else { memory }
}

#[cold]
fn retry(allocate: impl Fn() -> *mut u8) -> *mut u8 {
    let began = Instant::now();
    loop {
        thread::sleep(RETRY_INTERVAL);
        let memory = allocate();
        if !memory.is_null() || began.elapsed() >= RETRY_TIMEOUT {
            return memory;
        }
    }
}
