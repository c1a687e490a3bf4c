//! Measures the latencies of clients' requests, and counts their outcomes.

use std::time::{Duration, Instant};

use replicator_machine::{Outcome, RequestResult};
pub use replicator_storage::{LATENCY_BOUNDS_US, LatencyHistogram};

/// Cumulative outcome counters and latency histograms of this node's entries and queries.
#[derive(Debug, Clone, Copy, Default)]
pub struct RequestMetrics {
    /// The time from an entry's arrival until it was first sent to the primary.
    pub queued: LatencyHistogram,
    /// The time from when an entry was first sent to the primary until this node applied it.
    pub replicated: LatencyHistogram,
    /// Number of applied entries that count as neither `trapped` nor `refused`.
    pub done: u64,
    /// Number of requests that trapped, excluding traps that carry the module's own answer, such as a method's refusal.
    pub trapped: u64,
    /// Number of entries that the state machine rejected, for example because their session had expired.
    pub refused: u64,
    /// Number of entries whose waiters gave up, normally at their deadline.
    pub late: u64,
    /// Execution time of each request, tick and session command in the log, from any node. Excludes replayed entries.
    pub executed: LatencyHistogram,
    /// Execution time of each query on the apply loop. Excludes the time of long queries on other threads.
    pub queried: LatencyHistogram,
    /// Total wall-clock time that the apply thread spent on query batches. A batch's queries may run in parallel.
    pub query_batches: Duration,
    /// Number of cores that brief queries may use. Less than all while the node lacks memory for helper threads.
    pub query_cores: usize,
}

/// The fields of [`RequestMetrics`] that the apply loop fills.
#[derive(Clone, Copy, Default)]
pub(crate) struct ExecutionTimes {
    pub(crate) executed: LatencyHistogram,
    pub(super) queried: LatencyHistogram,
    pub(super) query_batches: Duration,
    pub(super) query_cores: usize,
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
