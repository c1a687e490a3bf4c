//! Tracks the free space in the log's existing segments. The writer and preallocation threads update it, and the log's
//! handles read it.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use super::segment::SEGMENT_HEADER_BYTES;

/// Free space in the existing segments. The fields aren't read as one atomic snapshot, so their sum is an estimate,
/// which is enough for admission control.
#[derive(Debug, Default)]
pub(crate) struct FreeSpaceGauge {
    /// Free bytes in the current segment.
    current_free: AtomicU64,
    /// Free bytes in the preallocated segment.
    preallocated_free: AtomicU64,
    /// True if the last attempt to create a segment lacked the space for its usual size.
    disk_full: AtomicBool,
}

impl FreeSpaceGauge {
    pub(crate) fn set_current_free(&self, bytes: u64) {
        self.current_free.store(bytes, Ordering::Relaxed);
    }

    /// Records that a segment of this capacity is preallocated.
    pub(crate) fn set_preallocated(&self, capacity: u64) {
        self.preallocated_free.store(capacity.saturating_sub(SEGMENT_HEADER_BYTES), Ordering::Relaxed);
        self.disk_full.store(false, Ordering::Relaxed);
    }

    /// Records that there is no preallocated segment, because it is in use now or was too small.
    pub(crate) fn clear_preallocated(&self) {
        self.preallocated_free.store(0, Ordering::Relaxed);
    }

    pub(crate) fn set_disk_full(&self) {
        self.disk_full.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_disk_full(&self) -> bool {
        self.disk_full.load(Ordering::Relaxed)
    }

    /// Returns how many bytes of records fit into the existing files.
    pub(crate) fn reserved_bytes(&self) -> u64 {
        self.current_free.load(Ordering::Relaxed) + self.preallocated_free.load(Ordering::Relaxed)
    }
}
