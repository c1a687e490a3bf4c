//! The flush times from which a disk counts as slow or stalled. The log, the chain and the steward must agree on them.

use std::time::Duration;

/// A disk whose flushes take less than this never counts as slow, however fast the others are.
pub const SLOW_FLUSH: Duration = Duration::from_millis(100);

/// A flush that takes longer is a stall: clients would give up if each write had to wait for such a disk.
pub const STALLED_FLUSH: Duration = Duration::from_secs(3);
