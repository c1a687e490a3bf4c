//! Options of a log, and the report about opening it.

use super::{tear::TornTail, writer::FlushCheck};

/// Options of a log. The defaults suit a node; tests use smaller sizes.
#[derive(Clone)]
pub struct DiskLogOptions {
    /// Maximum size of a segment file, rounded up to a multiple of 4 KiB and to at least 8 KiB. Segment sizes start at
    /// 1 MiB and double up to this limit. A larger record gets a segment of its own size. A purge frees only whole
    /// segments.
    pub segment_bytes_max: usize,
    /// Maximum size of an entry's payload. At most 64 MiB.
    pub record_bytes_max: usize,
    /// Size limit of the cache of the newest payloads, counting 64 bytes of overhead per entry. Payloads that aren't
    /// durable yet are never evicted.
    pub cache_bytes_max: usize,
    /// Free space, on the file system plus in preallocated segments, below which [`crate::LogCapacity::open`] is false.
    /// The reserve is for entries in flight, and for the purge record that frees space.
    pub reserve_bytes: u64,
    /// Whether to use direct I/O if the file system supports it, which is faster than an `fdatasync` per flush.
    pub direct: bool,
    /// A hook for tests that is called after each flush. If it returns an error, the log treats the flush as failed.
    pub flush_check: Option<FlushCheck>,
}

impl Default for DiskLogOptions {
    fn default() -> Self {
        Self {
            segment_bytes_max: 64 << 20,
            record_bytes_max: 16 << 20,
            cache_bytes_max: 64 << 20,
            reserve_bytes: 64 << 20,
            direct: true,
            flush_check: None,
        }
    }
}

/// The result of opening a log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OpenReport {
    /// True if the log is new.
    pub created: bool,
    /// The torn tail (an incomplete, unacknowledged last write) that was removed from the end of the log.
    pub torn_tail: Option<TornTail>,
    /// True if one of the watermark's two slots was torn or corrupt, so the other slot was used. The watermark records
    /// how far the log is durable.
    pub watermark_slot_lost: bool,
    /// How many records the log's files contain, including the records of purged and truncated entries.
    pub records: u64,
    /// Total size of the records in the log's files. The files are larger, as they are preallocated.
    pub bytes: u64,
}
