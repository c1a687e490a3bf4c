//! The transmission time that timeouts allow for large messages.

use std::time::Duration;

/// Bandwidth of the slowest supported link. On a slower link, large requests are retried while still in transit.
const LINK_BYTES_PER_SEC: u64 = 256 << 10;

/// Returns the transmission time of `bytes` on the slowest supported link. Clients and nodes add it to their timeouts,
/// because an earlier retry would only queue behind the first copy.
#[must_use]
pub const fn transmission_time(bytes: usize) -> Duration {
    Duration::from_micros(bytes as u64 * 1_000_000 / LINK_BYTES_PER_SEC)
}
