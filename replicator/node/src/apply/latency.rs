//! Measures the latencies of clients' requests, and counts their outcomes.

use std::time::{Duration, Instant};

use replicator_machine::{Outcome, RequestResult};
pub use replicator_storage::{LATENCY_BOUNDS_US, LatencyHistogram};

/// Counts the outcomes of clients' entries, and measures how long they wait and how long replication takes.
#[derive(Debug, Clone, Copy, Default)]
pub struct RequestMetrics {
    /// The time from an entry's arrival until it was first sent to the primary.
    pub queued: LatencyHistogram,
    /// The time from when an entry was first sent to the primary until this node applied it.
    pub replicated: LatencyHistogram,
    /// How many entries were executed successfully: requests, and other commands.
    pub done: u64,
    /// How many requests trapped.
    pub trapped: u64,
    /// How many entries the machine refused, for example because their session had expired.
    pub refused: u64,
    /// How many entries weren't applied before their deadline.
    pub late: u64,
    /// How long the module took for each request, tick and session command of the log, whichever node has sent it.
    /// Replayed ones aren't counted.
    pub executed: LatencyHistogram,
    /// How long the module took for each query of this node's clients.
    pub queried: LatencyHistogram,
    /// How long batches of queries have kept the apply thread from the log. Their queries may have run side by side.
    pub query_batches: Duration,
}

/// The fields of [`RequestMetrics`] that the apply loop fills.
#[derive(Clone, Copy, Default)]
pub(crate) struct ExecutionTimes {
    pub(crate) executed: LatencyHistogram,
    pub(super) queried: LatencyHistogram,
    pub(super) query_batches: Duration,
}

impl RequestMetrics {
    pub(crate) fn count(&mut self, outcome: &Outcome, arrived_at: Instant, sent_at: Instant, now: Instant) {
        match outcome {
            Outcome::Executed { result: RequestResult::Trap(trap), .. } if trap.answer().is_none() => self.trapped += 1,
            Outcome::Refused(_) => self.refused += 1,
            _ => self.done += 1,
        }
        self.queued.add(sent_at.saturating_duration_since(arrived_at));
        self.replicated.add(now.saturating_duration_since(sent_at));
    }
}
