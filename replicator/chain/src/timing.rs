//! Time limits in ticks, and limits on how much is sent ahead. A tick is one heartbeat.

use std::time::Duration;

/// How soon the chain reacts to failures, and how much it sends ahead.
///
/// The limits on waits for other nodes suit one room. [Measured](crate::Measurements) round trips and flushes are added
/// to them, and a wait for entries lasts while these arrive. `slow_ticks` and the pauses between retries wait for no
/// answer, and are fixed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ChainTiming {
    /// The length of a tick.
    pub tick: Duration,
    /// How long a member or a link is silent before it counts as dead.
    pub suspect_ticks: u64,
    /// How long each phase of an attempt to change the chain waits for replicas that are alive but don't answer.
    pub answer_ticks: u64,
    /// How long all other members must have been silent before the chain is reduced to one member.
    pub alone_ticks: u64,
    /// How long the coordinator waits for the disks of all members after every member has stopped, before it continues
    /// with those that have returned.
    pub cold_ticks: u64,
    /// How long an entry that all members have received may stay uncommitted. After that, the coordinator attempts to
    /// change the chain, which shows whose disk hangs.
    pub stall_ticks: u64,
    /// How long a member's disk must be slow before the member is left out, and fast again before it may join.
    pub slow_ticks: u64,
    /// How long a member that was left out waits before it may join again, and how long a replica waits before it asks
    /// for an image again. Doubles each time.
    pub patience_min_ticks: u64,
    /// The longest wait before a member may join again, before an image is requested again, and for an answer to
    /// `Fetch`. A member that has been in the chain for as long begins again with the shortest wait.
    pub patience_max_ticks: u64,
    /// How many committed entries a learner may lack when it joins.
    pub join_lag_max: u64,
    /// How many entries may be on their way to the successor.
    pub window_entries_max: usize,
    /// How many payload bytes a message may have, unless a single entry is larger.
    pub message_bytes_max: usize,
}

impl ChainTiming {
    /// Converts a measured duration to the nearest number of ticks, which is 0 in one room. The result is so small that
    /// no limit overflows, whatever a peer reports.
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
            patience_min_ticks: 20,
            patience_max_ticks: 1_200,
            join_lag_max: 1_000,
            window_entries_max: 16_384,
            message_bytes_max: 1 << 20,
        }
    }
}
