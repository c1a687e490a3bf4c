//! Replicated resource limits. They can affect results, so the genesis entry sets them and only log entries change them
//! (safety rule 16).
//!
//! A node's local configuration can't override these limits. A node whose host can't support them doesn't start.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

mod limit;
mod usage;

pub use limit::{Limit, LimitOutOfRange};
pub use usage::{Fullness, LimitUse, memory_advice, names_memory_max};

/// Size of a wasm page, the unit of [`Limits::memory_pages`].
pub const PAGE_BYTES: usize = 64 << 10;

/// Upper bound of [`Limits::memory_pages`]. It is one page less than 4 GiB, so that the memory's size fits in 32 bits.
pub const MEMORY_PAGES_MAX: u32 = 65_535;

/// Upper bound of [`Limits::request_bytes`]. A log entry, including its metadata, must fit in one log record and in one
/// peer message.
pub const REQUEST_BYTES_MAX: u64 = 8 << 20;

/// Upper bound of [`Limits::output_bytes`].
pub const OUTPUT_BYTES_MAX: u64 = 256 << 20;

/// Upper bound of [`Limits::session_window`].
pub const SESSION_WINDOW_MAX: u64 = 1 << 16;

/// Minimum time to live of a session, in tick intervals. One tick can advance the session clock by two intervals, so a
/// shorter-lived session could expire at its first tick.
pub const SESSION_TTL_TICKS_MIN: u64 = 3;

/// Limits on the resources that a module may use, and on the data that the host stores for it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// Fuel for one module call for a log entry, such as a request, a timer or a call at genesis. A wasm instruction
    /// uses about one unit. Range: 10,000 to 10^12. Default: 1,000,000,000.
    pub apply_fuel: u64,
    /// Fuel for one query. Operators' queries get a multiple of it. Range: 10,000 to 10^12. Default: 1,000,000,000.
    pub query_fuel: u64,
    /// Maximum size of the linear memory, in pages of 64 KiB. Range: 1 to 65,535. Default: 16,384 (1 GiB). Beyond it,
    /// `memory.grow` returns -1.
    pub memory_pages: u32,
    /// Maximum size in bytes of a request, and of the application's configuration. Range: 1 byte to 8 MiB. Default: 1
    /// MiB.
    pub request_bytes: u32,
    /// Maximum size in bytes of a call's output: its reply, pushes and log lines. Range: 64 bytes to 256 MiB. Default:
    /// 8 MiB. A session whose stored replies reach this size also rejects new requests.
    pub output_bytes: u32,
    /// Maximum number of open sessions. Range: 1 to 1,048,576. Default: 65,536.
    pub sessions: u32,
    /// Maximum number of unacknowledged outcomes that a session stores. Range: 1 to 65,536. Default: 4,096.
    pub session_window: u32,
    /// Default time to live of a session, in microseconds of the session clock. At least three ticks, and at most
    /// [`Limits::session_ttl_max_us`]. Default: 60 s.
    pub session_ttl_us: u64,
    /// Maximum time to live of a session, in microseconds of the session clock. At most 366 days. Default: 7 days.
    pub session_ttl_max_us: u64,
    /// Total size of the pushes retained for subscribers that reconnect. A push counts as its payload plus 64 bytes.
    /// Range: 0 to 64 GiB. Default: 64 MiB.
    pub retained_push_bytes: u64,
    /// Interval between ticks, which advance the session clock, in microseconds. Range: 1 ms to 1 h. Default: 1 s.
    pub tick_us: u64,
    /// Base fuel for exporting the old module's state in a module swap. The runtime adds fuel in proportion to the
    /// state's size. Range: 10,000 to 10^13. Default: 1,000,000,000.
    pub snapshot_fuel: u64,
    /// Base fuel for restoring the state into the new module in a swap. The runtime adds fuel in proportion to the
    /// state's size. The preceding initialization calls are budgeted as at genesis. Range: 10,000 to 10^13. Default:
    /// 1,000,000,000.
    pub restore_fuel: u64,
    /// Maximum size in bytes of one chunk of the state exported in a swap. Range: 64 KiB to 1 MiB. Default: 256 KiB.
    pub chunk_bytes: u32,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            apply_fuel: 1_000_000_000,
            query_fuel: 1_000_000_000,
            memory_pages: 16_384,
            request_bytes: 1 << 20,
            output_bytes: 8 << 20,
            sessions: 65_536,
            session_window: 4_096,
            session_ttl_us: 60_000_000,
            session_ttl_max_us: 7 * 24 * 3_600_000_000,
            retained_push_bytes: 64 << 20,
            tick_us: 1_000_000,
            snapshot_fuel: 1_000_000_000,
            restore_fuel: 1_000_000_000,
            chunk_bytes: 256 << 10,
        }
    }
}

impl Limits {
    /// Checks that every limit is in its range.
    ///
    /// # Errors
    /// The first limit that is out of range, with its bounds.
    pub fn validate(&self) -> Result<(), LimitOutOfRange> {
        Limit::ALL.into_iter().try_for_each(|limit| self.get(limit).map_or(Ok(()), |value| self.check(limit, value)))
    }

    /// Checks that `value` is in the range of `limit`.
    pub fn check(&self, limit: Limit, value: u64) -> Result<(), LimitOutOfRange> {
        let range = self.range(limit);
        let refused = || LimitOutOfRange { limit, value, min: *range.start(), max: *range.end() };
        if range.contains(&value) { Ok(()) } else { Err(refused()) }
    }

    /// Returns the range of `limit`, which may depend on the other limits.
    #[must_use]
    pub fn range(&self, limit: Limit) -> RangeInclusive<u64> {
        let ttl_min = self.tick_us.saturating_mul(SESSION_TTL_TICKS_MIN);
        let year_us = 366 * 24 * 3_600_000_000;
        match limit {
            Limit::ApplyFuel | Limit::QueryFuel => 10_000..=1_000_000_000_000,
            Limit::MemoryPages => 1..=MEMORY_PAGES_MAX.into(),
            Limit::RequestBytes => 1..=REQUEST_BYTES_MAX,
            Limit::OutputBytes => 64..=OUTPUT_BYTES_MAX,
            Limit::Sessions => 1..=1 << 20,
            Limit::SessionWindow => 1..=SESSION_WINDOW_MAX,
            Limit::TickUs => 1_000..=3_600_000_000,
            Limit::SessionTtlMaxUs => ttl_min..=year_us,
            Limit::SessionTtlUs => ttl_min..=self.session_ttl_max_us,
            Limit::RetainedPushBytes => 0..=64 << 30,
            Limit::SnapshotFuel | Limit::RestoreFuel => 10_000..=10_000_000_000_000,
            Limit::ChunkBytes => 64 << 10..=1 << 20,
            Limit::KeptReplyBytes => 64 << 10..=64 << 30,
        }
    }

    /// Caps the memory limit at 2/5 of `host_memory` (in bytes). Images and swaps may need a second copy of the
    /// module's memory, and the host needs some memory itself.
    #[must_use]
    pub fn within(self, host_memory: u64) -> Self {
        let pages = (host_memory / 5 * 2 / PAGE_BYTES as u64).max(1);
        Self { memory_pages: self.memory_pages.min(u32::try_from(pages).unwrap_or(u32::MAX)), ..self }
    }

    /// Returns the memory limit in bytes.
    #[must_use]
    pub const fn memory_bytes(&self) -> usize {
        self.memory_pages as usize * PAGE_BYTES
    }

    /// Returns the time to live to grant to a session: `asked_us` clamped to the allowed range, or the default if
    /// `asked_us` is 0.
    pub fn ttl_us(&self, asked_us: u64) -> u64 {
        match asked_us {
            0 => self.session_ttl_us,
            asked => asked.clamp(self.tick_us * SESSION_TTL_TICKS_MIN, self.session_ttl_max_us),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_are_valid() {
        assert_eq!(Limits::default().validate(), Ok(()));
    }

    #[test]
    fn limit_out_of_range_is_named_in_the_error() {
        let limits = Limits { memory_pages: 65_536, ..Limits::default() };
        let error = limits.validate().unwrap_err().to_string();
        assert_eq!(error, "limit memory_pages is 65536; set it to at least 1 and at most 65535");
        let limits = Limits { session_ttl_us: 1, ..Limits::default() };
        assert!(limits.validate().unwrap_err().to_string().starts_with("limit session_ttl_us is 1;"));
    }

    #[test]
    fn default_memory_limit_depends_on_host_memory() {
        let pages = |mib: u64| Limits::default().within(mib << 20).memory_pages;
        assert_eq!([pages(512), pages(4 << 10), pages(0)], [3_276, 16_384, 1]);
    }

    #[test]
    fn session_ttl_is_clamped() {
        let limits = Limits::default();
        assert_eq!(limits.ttl_us(0), limits.session_ttl_us);
        assert_eq!(limits.ttl_us(1), 3 * limits.tick_us);
        assert_eq!(limits.ttl_us(u64::MAX), limits.session_ttl_max_us);
    }
}
