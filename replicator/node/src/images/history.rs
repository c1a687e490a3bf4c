//! Decides how many older images, each with the log after it, a node retains for the setting `history`.

use std::time::Duration;

/// A starting point for replaying the log: an image, or the beginning of an unpurged log.
#[derive(Debug, Clone, Copy)]
pub(super) struct Start {
    pub(super) age: Duration,
    pub(super) image_bytes: u64,
    /// Size of the whole log after the image.
    pub(super) log_bytes: u64,
}

/// Returns how many of `starts` (newest first) to retain: enough to reach back by `history`, but only as many as fit
/// into `bytes_max` together with their log.
pub(super) fn count_needed(starts: &[Start], history: Duration, bytes_max: u64) -> usize {
    let needed = starts.iter().position(|start| start.age >= history).map_or(starts.len(), |oldest| oldest + 1);
    let mut image_bytes = 0;
    let fits = |start: &&Start| {
        image_bytes += start.image_bytes;
        image_bytes + start.log_bytes <= bytes_max
    };
    starts[..needed].iter().take_while(fits).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_reaches_back_as_far_as_its_budget_allows() {
        let start = |age: u64| Start { age: Duration::from_secs(age), image_bytes: 10, log_bytes: age };
        let starts = [0, 100, 200, 300].map(start);
        let count = |seconds, bytes| count_needed(&starts, Duration::from_secs(seconds), bytes);
        assert_eq!([0, 1, 100, 101, 999].map(|seconds| count(seconds, 1_000)), [1, 2, 2, 3, 4]);
        assert_eq!([9, 119, 120, 339, 340].map(|bytes| count(999, bytes)), [0, 1, 2, 3, 4]);
    }
}
