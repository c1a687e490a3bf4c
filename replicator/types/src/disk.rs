//! Flush latency thresholds, shared so that the log, the chain and the steward agree on when a disk is slow or stalled.

use std::time::Duration;

/// A disk whose flushes take less than this never counts as slow, however fast the others are.
pub const SLOW_FLUSH: Duration = Duration::from_millis(100);

/// A flush that takes longer than this is a stall: clients would time out if every write waited for such a disk.
pub const STALLED_FLUSH: Duration = Duration::from_secs(3);
