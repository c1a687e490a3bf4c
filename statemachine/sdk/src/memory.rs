//! The module's global allocator. Counts allocated bytes, and keeps an emergency reserve for out-of-memory conditions.
//!
//! Without a reserve, every call would fail once the memory is full, even one that would free some. So the allocator
//! releases the reserve when wasm memory can't grow, and reallocates it at the end of the call. If that fails, and the
//! call has left more memory allocated than before, the call traps and is rolled back. So queries and deletions still
//! work at the memory limit, and only growth is rejected.
//!
//! The allocator also keeps *headroom*: free heap space for queries. The host can't undo a query's growth of the wasm
//! memory, so it would need a new instance after each such query.
//!
//! Enabled by the Cargo feature `allocator`. Without the feature, a module can install another allocator.

use std::{
    alloc::{GlobalAlloc, Layout, System},
    ptr,
    sync::atomic::{AtomicPtr, AtomicU64, AtomicUsize, Ordering::Relaxed},
};

/// Preferred size of the out-of-memory reserve. Halved until the allocation succeeds.
const RESERVE_BYTES: usize = 256 << 10;
/// Minimum size of the out-of-memory reserve. If this allocation fails too, the module runs without a reserve.
const RESERVE_BYTES_MIN: usize = 16 << 10;
/// The free space for queries that a growing state leaves in the heap, unless the memory is at its limit.
const HEADROOM_BYTES: usize = 1 << 20;
/// How much requests may allocate before the headroom is checked again. A check dirties pages, which the host copies.
const HEADROOM_STEP_BYTES: usize = 256 << 10;

/// Bytes in use: the allocated bytes, including the reserve even while it is released, minus `REUSABLE`. Exported to
/// the host (docs/reference/guest-abi.md).
#[unsafe(export_name = "rsm_allocated")]
static IN_USE: AtomicU64 = AtomicU64::new(0);
/// Allocated bytes that hold no data, as last reported by [`set_reusable`].
static REUSABLE: AtomicU64 = AtomicU64::new(0);
/// Address of the out-of-memory reserve. Null while the reserve is released, or if there is none.
static RESERVE: AtomicPtr<u8> = AtomicPtr::new(ptr::null_mut());
/// Size of the memory reserve in bytes. 0 if there is none.
static RESERVED: AtomicUsize = AtomicUsize::new(0);
/// The lowest result of [`allocated`] since the headroom was last checked.
static ALLOCATED_MIN: AtomicU64 = AtomicU64::new(0);

#[global_allocator]
static ALLOCATOR: Counting = Counting;

struct Counting;

/// Returns the heap footprint of an allocation of `bytes`, including the system allocator's header and padding.
const fn cost(bytes: usize) -> u64 {
    let cost = (bytes + 4).next_multiple_of(8);
    if cost < 16 { 16 } else { cost as u64 }
}

fn count(bytes: usize) {
    IN_USE.store(IN_USE.load(Relaxed).wrapping_add(cost(bytes)), Relaxed);
}

fn uncount(bytes: usize) {
    IN_USE.store(IN_USE.load(Relaxed).wrapping_sub(cost(bytes)), Relaxed);
}

fn reserve_layout(bytes: usize) -> Layout {
    Layout::from_size_align(bytes, 8).expect("a small size is a layout")
}

/// Calls `allocate`, and counts `bytes` on success. If out of memory, releases the reserve and retries once.
fn with_reserve(bytes: usize, allocate: impl Fn() -> *mut u8) -> *mut u8 {
    let mut pointer = allocate();
    if pointer.is_null() && give_up_reserve() {
        pointer = allocate();
    }
    if !pointer.is_null() {
        count(bytes);
    }
    pointer
}

/// Frees the memory reserve. Returns false if there was none.
fn give_up_reserve() -> bool {
    let reserve = RESERVE.swap(ptr::null_mut(), Relaxed);
    if reserve.is_null() {
        return false;
    }
    // SAFETY: `take_reserve` allocated it with this layout, and the swap made sure that it is freed once.
    unsafe { System.dealloc(reserve, reserve_layout(RESERVED.load(Relaxed))) };
    true
}

/// Allocates a reserve of `bytes` bytes. Returns false if there is too little memory.
fn take_reserve(bytes: usize) -> bool {
    // SAFETY: the size isn't 0.
    let reserve = unsafe { System.alloc(reserve_layout(bytes)) };
    if reserve.is_null() {
        return false;
    }
    RESERVE.store(reserve, Relaxed);
    true
}

// SAFETY: all calls are passed on to the system's allocator, with the same layout.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        with_reserve(layout.size(), || unsafe { System.alloc(layout) })
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        with_reserve(layout.size(), || unsafe { System.alloc_zeroed(layout) })
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        uncount(layout.size());
        unsafe { System.dealloc(pointer, layout) }
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        let moved = with_reserve(new_size, || unsafe { System.realloc(pointer, layout, new_size) });
        if !moved.is_null() {
            uncount(layout.size());
        }
        moved
    }
}

unsafe extern "C" {
    /// Defined by the linker. The heap starts at the address of this symbol, after the stack and the statics.
    static __heap_base: u8;
}

/// Adds the stack and the statics, which precede the heap, to the allocated bytes. Call it once, before anything else.
pub(crate) fn begin() {
    let before_heap = (&raw const __heap_base).addr() as u64;
    IN_USE.store(IN_USE.load(Relaxed) + before_heap, Relaxed);
}

/// Allocates the memory reserve and the headroom, after the machine was created or restored.
pub(crate) fn establish() {
    give_up_reserve();
    let before = RESERVED.load(Relaxed);
    let halves = std::iter::successors(Some(RESERVE_BYTES), |bytes| Some(bytes / 2));
    let mut sizes = halves.take_while(|bytes| *bytes >= RESERVE_BYTES_MIN);
    let reserved = sizes.find(|bytes| take_reserve(*bytes)).unwrap_or(0);
    RESERVED.store(reserved, Relaxed);
    IN_USE.store(IN_USE.load(Relaxed) + reserved as u64 - before as u64, Relaxed);
    make_headroom();
}

/// Restores the headroom, if requests have allocated enough since the last check to have reduced it.
#[inline]
pub(crate) fn keep_headroom() {
    match allocated().checked_sub(ALLOCATED_MIN.load(Relaxed)) {
        None => ALLOCATED_MIN.store(allocated(), Relaxed),
        Some(growth) if growth > HEADROOM_STEP_BYTES as u64 => make_headroom(),
        Some(_) => {}
    }
}

/// Grows the heap if it lacks the headroom. Wasm memory never shrinks, so the freed block stays available.
#[cold]
fn make_headroom() {
    ALLOCATED_MIN.store(allocated(), Relaxed);
    let layout = reserve_layout(HEADROOM_BYTES + HEADROOM_STEP_BYTES);
    // SAFETY: the size isn't 0. `black_box` keeps the compiler from removing the unused allocation.
    let block = std::hint::black_box(unsafe { System.alloc(layout) });
    if !block.is_null() {
        // SAFETY: the block was just allocated with this layout.
        unsafe { System.dealloc(block, layout) };
    }
}

/// Returns true if the reserve was released and hasn't been reallocated yet.
pub(crate) fn lacks_reserve() -> bool {
    RESERVED.load(Relaxed) > 0 && RESERVE.load(Relaxed).is_null()
}

/// Allocates the memory reserve again. Returns false if there is too little memory.
pub(crate) fn renew_reserve() -> bool {
    take_reserve(RESERVED.load(Relaxed))
}

/// Returns the number of allocated bytes, including the reserve.
pub(crate) fn allocated() -> u64 {
    IN_USE.load(Relaxed).wrapping_add(REUSABLE.load(Relaxed))
}

/// Sets how many allocated bytes hold no data. If those bytes were freed since the last call, `IN_USE` may have wrapped
/// around, and is correct again afterwards.
pub(crate) fn set_reusable(bytes: u64) {
    IN_USE.store(allocated().wrapping_sub(bytes), Relaxed);
    REUSABLE.store(bytes, Relaxed);
}
