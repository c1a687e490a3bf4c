//! Pinned views, which keep their content while the file changes: each gets a private copy of a page before that is
//! written. The live memory must be a private mapping, so that only [`MemoryFile::write`] changes the file.
//!
//! A new view has a page fault for every few pages that it reads, which can cost several times as much as the query. So
//! a view that isn't needed any more drops its private pages, follows the file again, and waits as a *spare* one.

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

/// How many spare views are kept. The page tables of each take up to 2 MiB for each GiB of the module's memory.
const SPARE_VIEWS_MAX: usize = 4;
const REPLACING: MapFlags = MapFlags::PRIVATE.union(MapFlags::FIXED).union(MapFlags::NORESERVE);

#[derive(Debug)]
pub(super) struct PinnedView {
    base: usize,
    /// How many bytes of the file the view shows.
    bytes: usize,
    /// The pages that were copied because the file has changed.
    copied: PrivatePages,
    lease: Option<Lease>,
    state: State,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    KeepsContent,
    /// The view gets no more copies, but may have private pages.
    Ended,
    /// The view has no private pages within the file.
    Clean,
}

impl MemoryFile {
    /// Makes the newest view, which has `bytes` bytes, keep its content until it is dropped.
    ///
    /// The caller holds the store that owns the view's instance.
    pub(crate) fn pin_view(&self, bytes: usize) -> Result<(), HostMemoryError> {
        let base = self.view();
        // The live memory may grow, but a view that grows must find zeros.
        let (beyond, rest) = (ptr::with_exposed_provenance_mut(base + bytes), self.capacity - bytes);
        // SAFETY: the range is within the view's mapping. Nothing refers to these bytes, which are beyond its size.
        unsafe {
            mmap_anonymous(beyond, rest, ProtFlags::empty(), REPLACING)?;
            // A query's memory is counted by its page faults. A kernel without huge pages refuses this, which is fine.
            let _ = madvise(beyond, rest, Advice::LinuxNoHugepage);
        }
        self.view.store(0, Ordering::Relaxed);
        let copied = PrivatePages::default();
        lock(&self.pinned).push(PinnedView { base, bytes, copied, lease: None, state: State::KeepsContent });
        Ok(())
    }

    /// Like [`Self::pin_view`], but the view loses its content if the lease is revoked, at any moment. So only guest
    /// code may use it until the lease has ended.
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

    /// Drops the private pages of the pinned view with this `memory` and these `marks`. When its instance is dropped,
    /// it becomes a spare one. Nothing may write to it until then.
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

    /// Takes the addresses of a view whose instance is gone, and unmaps them unless it becomes a spare one.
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

    /// Maps the rest of the file behind a view without an instance, so that it can grow with the live memory.
    fn map_rest(&self, view: &PinnedView) -> Result<(), HostMemoryError> {
        let (beyond, rest) = (ptr::with_exposed_provenance_mut(view.base + view.bytes), self.capacity - view.bytes);
        // SAFETY: the range is within the view's mapping, which nobody uses.
        unsafe {
            mmap(beyond, rest, ProtFlags::empty(), REPLACING, &self.fd, view.bytes as u64)?;
            let _ = madvise(beyond, rest, Advice::LinuxNoHugepage); // As in `MemoryFile::map`.
        }
        Ok(())
    }

    /// Records that the machine no longer uses this file, so that only the views of long queries keep its `bytes` in
    /// memory. Their leases share that amount. If the next swap may need the memory, the queries are ended now: the
    /// file is freed only when its last view is dropped, which would be too late for the swap.
    pub(crate) fn leave_to_leases(&self, bytes: usize) {
        let leases: Vec<Lease> = lock(&self.pinned).iter().filter_map(|view| view.lease.clone()).collect();
        if leases.is_empty() || self.budget.has_room_for_swap(bytes) {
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

    /// Gives each pinned view a private copy of the pages with these bytes of the file.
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
                    byte.fetch_or(black_box(0), Ordering::Relaxed); // The compiler would turn a visible zero into a read.
                }
            }
            if let Some(lease) = view.lease.as_ref().filter(|_| view.copied.bytes > before) {
                lease.add(view.copied.bytes - before);
            }
        }
    }
}
