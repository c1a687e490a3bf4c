//! A latency histogram, and an injected flush delay with which tests simulate a slow disk.

use std::{fs, path::PathBuf, sync::OnceLock, thread, time::Duration};

/// Inclusive upper bounds of the buckets of a [`LatencyHistogram`], in microseconds. Longer durations go into an
/// overflow bucket.
pub const LATENCY_BOUNDS_US: [u64; 15] = [
    250, 500, 1_000, 2_000, 4_000, 8_000, 16_000, 32_000, 64_000, 128_000, 256_000, 512_000, 1_024_000, 4_096_000,
    16_384_000,
];

#[derive(Debug, Clone, Copy, Default)]
pub struct LatencyHistogram {
    /// The non-cumulative count for each bucket of [`LATENCY_BOUNDS_US`], followed by the overflow bucket.
    pub counts: [u64; LATENCY_BOUNDS_US.len() + 1],
    pub sum: Duration,
}

impl LatencyHistogram {
    /// Counts one duration.
    pub fn add(&mut self, took: Duration) {
        let us = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        self.counts[LATENCY_BOUNDS_US.partition_point(|bound| *bound < us)] += 1;
        self.sum += took;
    }
}

/// The file with the number of milliseconds by which each flush is delayed. Only tests set it.
static FLUSH_DELAY: OnceLock<PathBuf> = OnceLock::new();

/// Simulates a slow disk for this process: while the file `delay_ms` exists, each flush sleeps for the number of
/// milliseconds in that file. Only the first call has an effect.
pub fn delay_flushes(delay_ms: PathBuf) {
    let _ = FLUSH_DELAY.set(delay_ms);
}

/// Sleeps for the delay injected by [`delay_flushes`], if any. Call it before each fsync or synchronous write.
pub(crate) fn delay_flush() {
    let Some(file) = FLUSH_DELAY.get() else { return };
    if let Some(ms) = fs::read_to_string(file).ok().and_then(|text| text.trim().parse().ok()) {
        thread::sleep(Duration::from_millis(ms));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_counted_in_the_right_bucket() {
        let mut latency = LatencyHistogram::default();
        for us in [0, 250, 251, 20_000_000] {
            latency.add(Duration::from_micros(us));
        }
        assert_eq!((latency.counts[0], latency.counts[1], latency.counts[LATENCY_BOUNDS_US.len()]), (2, 1, 1));
        assert_eq!(latency.sum, Duration::from_micros(20_000_501));
    }
}
