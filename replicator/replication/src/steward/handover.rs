//! Keeps the primary [drained](super::Host::drain) while a planned change replaces it.
//!
//! A drain is a lease: the steward that runs the change renews it, and it expires by itself. So the primary resumes its
//! work if the change fails, or if that steward's node dies.

use std::time::Duration;

use tokio::time::sleep;

/// How long a drain waits for the work in flight. With the handover's own timeout, a shutdown takes less than a minute.
pub const DRAIN_MAX: Duration = Duration::from_secs(30);
/// How long a node stays drained after a drain has ended. Covers the election that follows a transfer.
pub const DRAINED_FOR: Duration = Duration::from_secs(5);
/// Interval at which a drain is renewed. Must be well below [`DRAINED_FOR`].
const RENEWAL_PERIOD: Duration = Duration::from_secs(1);

/// Awaits `drain`, and then runs `change` while repeating `drain`. Stops waiting for the first `drain` when
/// `primary_failed` completes, so that a primary that has just died doesn't delay its own replacement.
pub(super) async fn run_drained<T, F: Future<Output = ()>>(
    drain: impl Fn() -> F,
    primary_failed: impl Future<Output = ()>,
    change: impl Future<Output = T>,
) -> T {
    tokio::select! {
        biased;
        () = drain() => {}
        () = primary_failed => {}
    }
    let renew = async {
        loop {
            sleep(RENEWAL_PERIOD).await;
            drain().await;
        }
    };
    tokio::select! {
        biased;
        result = change => result,
        never = renew => never,
    }
}

#[cfg(test)]
mod tests {
    use std::{cell::Cell, future::pending};

    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn slow_change_runs_after_the_drain_and_never_outlasts_its_lease() {
        let drained_at = Cell::new(None);
        let drain = || async {
            sleep(RENEWAL_PERIOD).await;
            drained_at.set(Some(Instant::now()));
        };
        let change = async {
            for _ in 0..30 {
                assert!(drained_at.get().is_some_and(|at| at.elapsed() < DRAINED_FOR));
                sleep(Duration::from_secs(1)).await;
            }
        };
        run_drained(drain, pending(), change).await;
    }

    #[tokio::test(start_paused = true)]
    async fn primary_that_fails_during_its_drain_delays_no_change() {
        let (began, failure) = (Instant::now(), Duration::from_millis(300));
        assert_eq!(run_drained(pending, sleep(failure), async { began.elapsed() }).await, failure);
    }
}
