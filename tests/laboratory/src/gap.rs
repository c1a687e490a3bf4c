//! Measures outages: times without an acknowledgement.

use std::time::{Duration, Instant};

use replicator_cluster::DEFAULT_TIMEOUT;

/// Polling interval of the acknowledgement counter, and so the resolution of a measured outage.
const POLL: Duration = Duration::from_millis(1);
/// A gap between acknowledgements that is longer than this counts as an ongoing outage.
const OUTAGE_MIN: Duration = Duration::from_millis(50);

/// Returns the longest interval in which `count` doesn't increase. Observes for `watched`, and beyond that while an
/// outage lasts, up to `DEFAULT_TIMEOUT` in total.
pub(crate) async fn longest_gap(count: impl Fn() -> u64, watched: Duration) -> Duration {
    let began = Instant::now();
    let (mut last, mut at, mut longest) = (count(), began, Duration::ZERO);
    while began.elapsed() < watched || (at.elapsed() > OUTAGE_MIN && began.elapsed() < DEFAULT_TIMEOUT) {
        tokio::time::sleep(POLL).await;
        let now = count();
        longest = longest.max(at.elapsed());
        if now > last {
            (last, at) = (now, Instant::now());
        }
    }
    longest
}
