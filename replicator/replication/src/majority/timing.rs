//! Timing of a Raft group, and the leader's heartbeats.

use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver as _;
use tokio::time::MissedTickBehavior;

use super::MajorityRaft;

/// Heartbeat and election times.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RaftTiming {
    /// The interval between heartbeats.
    pub heartbeat_ms: u64,
    /// The shortest silence after which a follower starts an election.
    pub election_min_ms: u64,
    /// The longest silence after which a follower starts an election.
    pub election_max_ms: u64,
}

impl RaftTiming {
    /// The longest round trip between two nodes with which a group works reliably.
    #[must_use]
    pub fn round_trip_max(&self) -> Duration {
        answer_max(Duration::from_millis(self.answer_ms()))
    }

    /// How long openraft waits for the answer to a heartbeat, in milliseconds.
    pub(super) const fn answer_ms(&self) -> u64 {
        2 * self.heartbeat_ms
    }

    /// How long a leader without a majority pauses its heartbeats before it sends some again. During the pause, nodes
    /// that can reach each other elect another leader. That takes them a lease and an election, each at most
    /// `election_max_ms`.
    pub(super) const fn quiet_ms(&self) -> u64 {
        3 * self.election_max_ms
    }
}

impl Default for RaftTiming {
    fn default() -> Self {
        Self { heartbeat_ms: 50, election_min_ms: 150, election_max_ms: 300 }
    }
}

/// Returns how long this adapter waits for an answer while openraft waits for `bound`. That is slightly less, so that
/// this adapter can log a late answer, which openraft would drop silently.
pub(super) fn answer_max(bound: Duration) -> Duration {
    bound * 9 / 10
}

/// Sends heartbeats while this replica is the leader. A new leader sends the first one immediately, since no client can
/// write before it is answered.
pub(super) async fn beat(raft: MajorityRaft, timing: RaftTiming) {
    let mut metrics = raft.server_metrics();
    let mut clock = tokio::time::interval(Duration::from_millis(timing.heartbeat_ms));
    clock.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            _ = clock.tick(), if raft.is_leader() => {}
            changed = metrics.changed() => if changed.is_err() { return },
        }
        if raft.is_leader() && raft.trigger().heartbeat().await.is_err() {
            return; // The group has stopped.
        }
    }
}
