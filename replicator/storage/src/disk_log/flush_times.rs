//! Measures the log's flush latency.

use std::{
    collections::VecDeque,
    sync::{Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use replicator_types::STALLED_FLUSH;

use crate::{LatencyHistogram, StorageError};

/// The number of flushes whose median is [`FlushLatency::recent`].
const RECENT: usize = 8;
/// Median flush latency from which an idle log keeps probing its disk. Without probes, it would never notice that the
/// disk has recovered.
const SLOW: Duration = Duration::from_millis(50);

/// Latency statistics for a log's flushes.
#[derive(Debug, Clone, Copy, Default)]
pub struct FlushLatency {
    /// Histogram of all successful flushes since the log was opened.
    pub all: LatencyHistogram,
    /// The current latency: `max(median of the last 8 flushes, age of the flush in flight)`.
    pub recent: Duration,
    /// The latency of completed flushes only: `max(median of the last 8 flushes, last flush)`.
    pub completed: Duration,
}

/// Records the flush latencies of one log since it was opened, for metrics and slow-disk detection.
#[derive(Debug, Default)]
pub(crate) struct FlushTimes(Mutex<Times>);

#[derive(Debug, Default)]
struct Times {
    all: LatencyHistogram,
    recent: VecDeque<Duration>,
    /// When the flush in flight began.
    begun: Option<Instant>,
}

impl Times {
    fn add(&mut self, took: Duration) {
        self.all.add(took);
        self.recent.push_back(took);
        if self.recent.len() > RECENT {
            self.recent.pop_front();
        }
    }

    fn median(&self) -> Duration {
        let mut sorted: Vec<Duration> = self.recent.iter().copied().collect();
        sorted.sort_unstable();
        sorted.get(sorted.len() / 2).copied().unwrap_or_default()
    }
}

impl FlushTimes {
    fn lock(&self) -> MutexGuard<'_, Times> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs `flush`, and records how long it took if it succeeds.
    pub(crate) fn measure<T>(&self, flush: impl FnOnce() -> Result<T, StorageError>) -> Result<T, StorageError> {
        let begun = Instant::now();
        self.lock().begun = Some(begun);
        let done = flush();
        let mut times = self.lock();
        times.begun = None;
        if done.is_ok() {
            times.add(begun.elapsed());
        }
        done
    }

    /// True if an idle log should probe its disk: the median latency is at least [`SLOW`], or the last flush stalled. A
    /// single stall counts because [`FlushLatency::completed`] reports it until the next flush.
    pub(crate) fn is_slow(&self) -> bool {
        let times = self.lock();
        times.median() >= SLOW || times.recent.back().is_some_and(|last| *last >= STALLED_FLUSH)
    }

    pub(crate) fn latency(&self) -> FlushLatency {
        let times = self.lock();
        let in_flight = times.begun.map_or(Duration::ZERO, |begun| begun.elapsed());
        let (median, last) = (times.median(), times.recent.back().copied().unwrap_or_default());
        FlushLatency { all: times.all, recent: median.max(in_flight), completed: median.max(last) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn single_slow_flush_does_not_change_the_recent_latency() {
        let times = FlushTimes::default();
        let add = |ms: &[u64]| ms.iter().for_each(|ms| times.lock().add(Duration::from_millis(*ms)));
        add(&[1, 1, 4_000]);
        assert!(times.is_slow(), "an idle log must learn whether the stall is over");
        add(&[1]);
        assert_eq!(times.latency().recent, Duration::from_millis(1));
        add(&[300; 8]);
        assert_eq!((times.latency().recent, times.is_slow()), (Duration::from_millis(300), true));
        add(&[1; 5]);
        assert_eq!((times.latency().recent, times.is_slow()), (Duration::from_millis(1), false));
    }

    #[test]
    fn failed_flush_is_ignored_and_a_pending_one_counts_by_its_age() {
        let times = FlushTimes::default();
        let failed: Result<(), _> = times.measure(|| Err(StorageError::failed("no disk")));
        assert!(failed.is_err());
        assert_eq!(times.latency().all.counts.iter().sum::<u64>(), 0);
        times.lock().begun = Instant::now().checked_sub(Duration::from_secs(5));
        assert!(times.latency().recent >= Duration::from_secs(5));
        assert_eq!(times.latency().completed, Duration::ZERO);
    }
}
