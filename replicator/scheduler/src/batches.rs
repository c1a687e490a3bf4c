//! Sizes the batches of brief queries, and chooses the number of threads for each batch.
//!
//! Waking a thread costs more than most queries, so each thread must get enough work, as estimated from recent queries.
//! At 100 µs per query, 5 queries stay on the apply thread, and 40 get up to ten threads.

use std::time::Duration;

use crate::brief::BATCH_TIME;

/// Minimum estimated work per thread in a multi-threaded batch.
const SHARE_MIN: Duration = Duration::from_micros(400);
/// Number of queries per thread at which a batch is full, however cheap they seem.
const THREAD_QUERIES_MAX: usize = 256;
/// Weight of the previous estimate in the moving average, in queries.
const ESTIMATE_WEIGHT: u32 = 32;

/// Chooses the size and thread count of each batch of brief queries.
#[derive(Debug)]
pub struct BatchPlanner {
    cores: usize,
    /// Number of threads that a full batch is sized for. Less than `cores` while the node lacks memory for more.
    usable_cores: usize,
    /// Moving average of a query's execution time.
    query_time: Duration,
}

impl BatchPlanner {
    #[must_use]
    pub const fn new(cores: usize) -> Self {
        Self { cores, usable_cores: cores, query_time: Duration::ZERO }
    }

    /// Returns the number of threads for a batch of size `queries`.
    #[must_use]
    pub fn threads(&self, queries: usize) -> usize {
        self.shares(queries, SHARE_MIN).min(self.cores).min(queries).max(1)
    }

    /// Returns true if a batch of size `queries` should take another group of queries.
    #[must_use]
    pub fn has_capacity(&self, queries: usize) -> bool {
        self.shares(queries, BATCH_TIME) < self.usable_cores && queries < THREAD_QUERIES_MAX * self.threads(queries)
    }

    /// Returns the number of threads that a large batch can use, as far as the earlier batches have shown.
    #[must_use]
    pub const fn usable_cores(&self) -> usize {
        self.usable_cores
    }

    /// Records that a batch requested `wanted` threads and received `got`.
    pub fn record_threads(&mut self, wanted: usize, got: usize) {
        self.usable_cores = if got < wanted { got } else { self.usable_cores.max(got) };
    }

    /// Updates the moving average with a batch's query `times`. Each is capped at `BATCH_TIME`, so that a preempted
    /// thread doesn't distort the average.
    pub fn record(&mut self, times: impl Iterator<Item = Duration>) {
        let earlier = (ESTIMATE_WEIGHT * self.query_time, ESTIMATE_WEIGHT);
        let (sum, count) = times.fold(earlier, |(sum, count), took| (sum + took.min(BATCH_TIME), count + 1));
        self.query_time = sum / count;
    }

    /// Returns `queries * query_time / share`, rounded down.
    fn shares(&self, queries: usize, share: Duration) -> usize {
        queries * self.query_time.subsec_nanos() as usize / share.subsec_nanos() as usize
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn planner(cores: usize, query_us: u64) -> BatchPlanner {
        let mut planner = BatchPlanner::new(cores);
        planner.record(std::iter::repeat_n(Duration::from_micros(query_us), 10_000));
        planner
    }

    #[test]
    fn only_enough_work_wakes_other_threads() {
        assert_eq!([1, 5, 10, 30, 1_000].map(|queries| planner(8, 100).threads(queries)), [1, 1, 2, 7, 8]);
        assert_eq!([1, 3].map(|queries| planner(8, 50_000).threads(queries)), [1, 3]);
        assert_eq!((planner(8, 5).threads(64), planner(1, 100).threads(1_000)), (1, 1));
    }

    #[test]
    fn batch_takes_a_millisecond_of_each_core() {
        let size = |planner: BatchPlanner| (0..).find(|queries| !planner.has_capacity(*queries));
        let planners = [planner(1, 100), planner(8, 100), planner(8, 0)];
        assert_eq!(planners.map(size), [Some(11), Some(81), Some(256)]);
    }

    #[test]
    fn batches_shrink_and_grow_with_the_threads_that_memory_allows() {
        let mut planner = planner(8, 100);
        let sizes = [1, 1, 8, 8, 8, 8].map(|allowed| {
            let size = (0..1_000).find(|queries| !planner.has_capacity(*queries)).unwrap();
            let wanted = planner.threads(size);
            planner.record_threads(wanted, wanted.min(allowed));
            size
        });
        assert_eq!(sizes, [81, 11, 11, 21, 51, 81]);
    }
}
