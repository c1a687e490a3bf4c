//! Pinned views, which keep their content while the memory file changes: before a page of the file is overwritten, each
//! pinned view gets a private copy. The live memory must be a private mapping, so that only [`MemoryFile::write`]
//! changes the file.
//!
//! A new view takes a page fault for every few pages that it reads, which can cost several times as much as the query.
//! So a finished view drops its private pages and is kept, with its page tables, as a *spare* view for reuse.

use std::{
    hint::black_box,
    mem,
    ops::Range,
    ptr,
    sync::atomic::{AtomicU8, Ordering},
};

use rustix::mm::{Advice, MapFlags, ProtFlags, madvise, mmap, mmap_anonymous};

use super::{AddressSpace, MemoryFile, lock};
use crate::{halt::HostMemoryError, host_memory::Lease, marks::WriteMarks, page_set::PrivatePages};

/// Maximum number of spare views. Each keeps up to 2 MiB of page tables per GiB of the module's memory.
const SPARE_VIEWS_MAX: usize = 4;
const REPLACING: MapFlags = MapFlags::PRIVATE.union(MapFlags::FIXED).union(MapFlags::NORESERVE);

#[derive(Debug)]
pub(super) struct PinnedView {
    base: usize,
    /// How many bytes of the file the view shows.
    bytes: usize,
    /// The pages that were made private before the file's content changed.
    copied: PrivatePages,
    lease: Option<Lease>,
    state: State,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    KeepsContent,
    /// The view is being recycled: its content is no longer preserved, but it may still have private pages.
    Ended,
    /// The view has no private pages within the file, and may become a spare view.
    Clean,
}

impl MemoryFile {
    /// Pins the newest view, of `bytes` bytes, so that it keeps its content until it is dropped.
    ///
    /// The caller holds the store that owns the view's instance.
    pub(crate) fn pin_view(&self, bytes: usize) -> Result<(), HostMemoryError> {
        let base = self.view();
        // Map the rest anonymously: the live memory may grow into that part of the file, but the view must see zeros.
        let (beyond, rest) = (ptr::with_exposed_provenance_mut(base + bytes), self.capacity - bytes);
        // SAFETY: the range is within the view's mapping. Nothing refers to these bytes, which are beyond its size.
        unsafe {
            mmap_anonymous(beyond, rest, ProtFlags::empty(), REPLACING)?;
            // Disable huge pages, as a query's memory is estimated from its page faults. A failure is harmless.
            let _ = madvise(beyond, rest, Advice::LinuxNoHugepage);
        }
        self.view.store(0, Ordering::Relaxed);
        let copied = PrivatePages::default();
        lock(&self.pinned).push(PinnedView { base, bytes, copied, lease: None, state: State::KeepsContent });
        Ok(())
    }

    /// Like [`Self::pin_view`], but the view's private pages are held as a [`Lease`]. A revocation discards them at any
    /// moment, so only guest code may access the view until the lease has ended.
    pub(crate) fn lease_view(&self, bytes: usize) -> Result<Lease, HostMemoryError> {
        let (base, capacity) = (self.view(), self.capacity);
        self.pin_view(bytes)?;
        // SAFETY: `release_view` ends the lease before the range is unmapped. For guest code, any content is valid.
        let free =
            move || _ = unsafe { madvise(ptr::with_exposed_provenance_mut(base), capacity, Advice::LinuxDontNeed) };
        let lease = self.budget.lease(free);
        self.with_pinned(base, |view| view.lease = Some(lease.clone()));
        Ok(lease)
    }

    /// Drops the private pages of the pinned view with this `memory` and these `marks`, so that it can become a spare
    /// view when its instance is dropped. The view must not be written afterwards.
    pub(crate) fn recycle_view(&self, memory: &mut [u8], marks: &mut WriteMarks) {
        let base = memory.as_ptr().addr();
        let end = |view: &mut PinnedView| {
            view.state = State::Ended;
            mem::take(&mut view.copied)
        };
        let Some(mut private) = self.with_pinned(base, end) else { return };
        private.add(&marks.ranges(memory.len()), memory.len());
        if private.discard(memory).is_ok() {
            self.with_pinned(base, |view| view.state = State::Clean);
        }
    }

    /// Releases the mapping of a view whose instance is gone: keeps it as a spare view if possible, or else unmaps it.
    pub(super) fn release_view(&self, space: AddressSpace) {
        let Some(view) = lock(&self.pinned).extract_if(.., |view| view.base == space.0.start).next() else { return };
        view.lease.iter().for_each(Lease::end);
        if view.state == State::Clean && self.map_rest(&view).is_ok() {
            let mut spare = lock(&self.spare_views);
            if spare.len() < SPARE_VIEWS_MAX {
                spare.push(space);
            }
        }
    }

    /// Replaces the anonymous tail of an unused view with the file again, so that a reuse sees a grown live memory.
    fn map_rest(&self, view: &PinnedView) -> Result<(), HostMemoryError> {
        let (beyond, rest) = (ptr::with_exposed_provenance_mut(view.base + view.bytes), self.capacity - view.bytes);
        // SAFETY: the range is within the view's mapping, which nobody uses.
        unsafe {
            mmap(beyond, rest, ProtFlags::empty(), REPLACING, &self.fd, view.bytes as u64)?;
            let _ = madvise(beyond, rest, Advice::LinuxNoHugepage); // As in `MemoryFile::map`.
        }
        Ok(())
    }

    /// Records that the state machine no longer uses this file after a swap, so that only long queries keep its `bytes`
    /// alive, and charges these evenly to their leases.
    ///
    /// If the next swap might need the memory, revokes the leases now instead: the file is freed only when its last
    /// view is dropped, which would be too late for that swap.
    pub(crate) fn leave_to_leases(&self, bytes: usize) {
        let leases: Vec<Lease> = lock(&self.pinned).iter().filter_map(|view| view.lease.clone()).collect();
        if leases.is_empty() || self.budget.has_memory_for_swap(bytes) {
            leases.iter().for_each(|lease| lease.add(bytes / leases.len()));
        } else {
            leases.iter().for_each(Lease::give_way);
        }
    }

    pub(crate) fn pinned_views(&self) -> usize {
        lock(&self.pinned).len()
    }

    #[cfg(test)]
    pub(crate) fn spare_views(&self) -> usize {
        lock(&self.spare_views).len()
    }

    pub(super) fn is_pinned(&self, base: usize) -> bool {
        self.with_pinned(base, |_| ()).is_some()
    }

    fn with_pinned<T>(&self, base: usize, change: impl FnOnce(&mut PinnedView) -> T) -> Option<T> {
        lock(&self.pinned).iter_mut().find(|view| view.base == base).map(change)
    }

    /// Forces a copy-on-write of the pages that cover `bytes` in each pinned view, before the file changes there.
    pub(super) fn copy_to_pinned_views(&self, bytes: Range<usize>) {
        let size = rustix::param::page_size();
        for view in lock(&self.pinned).iter_mut() {
            if view.state != State::KeepsContent || view.lease.as_ref().and_then(Lease::revocation).is_some() {
                continue;
            }
            let before = view.copied.bytes;
            for page in bytes.start / size..bytes.end.min(view.bytes).div_ceil(size) {
                if view.copied.insert(page) {
                    // SAFETY: the address is writable, and stays so while the lock is held. The view's thread may use
                    // the byte meanwhile, but an atomic OR with zero neither changes it nor undoes a write.
                    let byte = unsafe { AtomicU8::from_ptr(ptr::with_exposed_provenance_mut(view.base + page * size)) };
                    byte.fetch_or(black_box(0), Ordering::Relaxed); // A constant zero would be optimized to a load.
                }
            }
            if let Some(lease) = view.lease.as_ref().filter(|_| view.copied.bytes > before) {
                lease.add(view.copied.bytes - before);
            }
        }
    }
}
