//! A buffer backed by a transparent huge page, for large direct writes.
//!
//! The disk driver handles each physically contiguous range of a buffer separately. With 4 KiB pages, a virtual machine
//! took twice as long to write 1 MiB, and 1.5 times as long to write 64 KiB.

use std::{
    ops::{Deref, DerefMut},
    ptr, slice,
    sync::{Mutex, PoisonError},
};

use rustix::{
    io,
    mm::{Advice, MapFlags, ProtFlags, madvise, mmap_anonymous, munmap},
    thread::{disable_transparent_huge_pages, transparent_huge_pages_are_disabled},
};

/// Size and alignment of a huge page on systems with 4 KiB base pages.
pub(super) const HUGE_PAGE_BYTES: usize = 2 << 20;
/// A mapping of this size contains an aligned huge page, wherever it begins.
const MAPPED_BYTES: usize = 2 * HUGE_PAGE_BYTES;

/// Serializes [`with_huge_pages`], which toggles a process-wide setting.
static SETTING_LOCK: Mutex<()> = Mutex::new(());

/// An owned mapping of [`HUGE_PAGE_BYTES`] usable bytes. Backed by base pages if the kernel has no huge page available.
pub(super) struct HugePage {
    /// Start address of the whole mapping. The usable bytes begin at the next huge page boundary.
    mapping: usize,
}

impl HugePage {
    /// Maps [`HUGE_PAGE_BYTES`] of zeroed memory, and asks the kernel to back it with one huge page.
    pub(super) fn new() -> io::Result<Self> {
        let access = ProtFlags::READ | ProtFlags::WRITE;
        // SAFETY: this creates a new mapping at an address that the kernel chooses.
        let mapping = unsafe { mmap_anonymous(ptr::null_mut(), MAPPED_BYTES, access, MapFlags::PRIVATE) }?;
        let mut page = Self { mapping: mapping.expose_provenance() };
        // SAFETY: the range is within the mapping, and this advice changes no bytes.
        unsafe { madvise(page.start().cast(), HUGE_PAGE_BYTES, Advice::LinuxHugepage) }?;
        // The kernel chooses the page size at the first page fault, so trigger it now.
        with_huge_pages(|| {
            page[0] = 0;
            std::hint::black_box(&mut *page);
        });
        Ok(page)
    }

    fn start(&self) -> *mut u8 {
        ptr::with_exposed_provenance_mut(self.mapping.next_multiple_of(HUGE_PAGE_BYTES))
    }
}

/// Calls `run` with transparent huge pages enabled for the process. The `replicator` binary otherwise disables them, to
/// keep its heap small.
fn with_huge_pages(run: impl FnOnce()) {
    let _guard = SETTING_LOCK.lock().unwrap_or_else(PoisonError::into_inner);
    let was_refused =
        transparent_huge_pages_are_disabled() == Ok(true) && disable_transparent_huge_pages(false).is_ok();
    run();
    if was_refused {
        let _ = disable_transparent_huge_pages(true); // If this fails, the program only needs more memory.
    }
}

impl Deref for HugePage {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        // SAFETY: the range is within the mapping, which this value owns.
        unsafe { slice::from_raw_parts(self.start(), HUGE_PAGE_BYTES) }
    }
}

impl DerefMut for HugePage {
    fn deref_mut(&mut self) -> &mut [u8] {
        // SAFETY: the range is within the mapping, which this value owns and the caller has exclusively.
        unsafe { slice::from_raw_parts_mut(self.start(), HUGE_PAGE_BYTES) }
    }
}

impl Drop for HugePage {
    fn drop(&mut self) {
        // SAFETY: this value owns the mapping, and nobody can access it any more.
        let unmapped = unsafe { munmap(ptr::with_exposed_provenance_mut(self.mapping), MAPPED_BYTES) };
        debug_assert!(unmapped.is_ok(), "our own mapping can be unmapped");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn huge_pages_are_allowed_only_for_the_moment() {
        // Other tests make pages meanwhile.
        let guard = SETTING_LOCK.lock().unwrap();
        disable_transparent_huge_pages(true).unwrap();
        drop(guard);
        with_huge_pages(|| assert_eq!(transparent_huge_pages_are_disabled(), Ok(false)));
        let _guard = SETTING_LOCK.lock().unwrap();
        assert_eq!(transparent_huge_pages_are_disabled(), Ok(true));
    }
}
