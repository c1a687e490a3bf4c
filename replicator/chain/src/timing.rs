//! The chain protocol's timeouts and flow control limits.

use std::time::Duration;

/// The chain protocol's timeouts, in heartbeat ticks, and its flow control limits.
///
/// Timeouts for other nodes are base values for a LAN. They are extended by [measured](crate::Measurements) round trips
/// and fsync latencies, and while awaited entries keep arriving. `slow_ticks` and the retry backoffs are not extended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ChainTiming {
    /// The heartbeat interval, which is one tick.
    pub tick: Duration,
    /// Failure timeout: a member or link that doesn't respond for this long is suspected.
    pub suspect_ticks: u64,
    /// How long each phase of a reconfiguration attempt waits for replicas that send heartbeats but don't respond.
    pub answer_ticks: u64,
    /// How long all other members must be unresponsive before the chain shrinks to one member (safety rule 9).
    pub alone_ticks: u64,
    /// After all members have stopped, how long the coordinator waits for all to restart before it continues with a
    /// subset. Also the timeout for other slow steps, such as a commit of the configuration group.
    pub cold_ticks: u64,
    /// How long an entry that all members have received may stay uncommitted. The coordinator then starts a
    /// reconfiguration, which reveals the member whose disk hangs.
    pub stall_ticks: u64,
    /// How long a member's disk must be slow before the member is excluded, and fast again before it may rejoin.
    pub slow_ticks: u64,
    /// Initial value of the exponential backoffs: before an excluded member may rejoin, before another reconfiguration
    /// for the same link or slow disk, and before another request for an image (snapshot).
    pub backoff_min_ticks: u64,
    /// Cap on all exponential backoffs, including `Fetch` retries. A member that stays in the chain for this long has
    /// its rejoin backoff reset. Also the last-resort timeout for a stall, and for a replica without which writes can't
    /// resume.
    pub backoff_max_ticks: u64,
    /// Maximum number of committed entries that a learner may lack when it joins. A chain that urgently needs a replica
    /// accepts up to `window_entries_max`.
    pub join_lag_max: u64,
    /// Send window: the maximum number of entries in flight to the successor.
    pub window_entries_max: usize,
    /// Maximum payload bytes in one message, unless a single entry is larger.
    pub message_bytes_max: usize,
}

impl ChainTiming {
    /// Rounds `duration` to the nearest number of ticks, which is 0 for LAN latencies. The result is capped at
    /// `u32::MAX`, so that no value from a peer can overflow a timeout.
    #[must_use]
    pub fn ticks(&self, duration: Duration) -> u64 {
        let tick = self.tick.as_micros().max(1);
        u32::try_from((duration.as_micros() + tick / 2) / tick).unwrap_or(u32::MAX).into()
    }
}

impl Default for ChainTiming {
    fn default() -> Self {
        Self {
            tick: Duration::from_millis(50),
            suspect_ticks: 6,
            answer_ticks: 4,
            alone_ticks: 12,
            cold_ticks: 100,
            stall_ticks: 100,
            slow_ticks: 200,
            backoff_min_ticks: 20,
            backoff_max_ticks: 1_200,
            join_lag_max: 1_000,
            window_entries_max: 16_384,
            message_bytes_max: 1 << 20,
        }
    }
}
