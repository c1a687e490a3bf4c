//! A demo's rate-limited background load, which keeps the cluster's latency observable.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use replicator_client::{Client, Error, Session};
use replicator_cluster::Cluster;
use tokio::{
    sync::{Semaphore, watch},
    task::JoinSet,
    time::{Instant, sleep, timeout},
};

/// Initial request rate of the chat demo, per second.
pub(super) const RATE: u32 = 20;
const RATE_MAX: u32 = 2_000;
/// Number of sessions, each with at most one request in flight.
const SESSIONS: usize = 16;
/// Timeout after which a session tries another node, because its current node may be partitioned.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);
/// Minimum interval between refills of the rate limiter.
const REFILL_INTERVAL_MIN: Duration = Duration::from_millis(5);
/// The rate limiter stores about `BACKLOG * rate` permits at most, so that no burst follows an outage.
const BACKLOG: Duration = Duration::from_millis(200);
/// Backoff after a failed request.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Sends empty requests until dropped. The chat module rejects them as unknown, so its data doesn't change.
pub(super) struct Load {
    rate: watch::Sender<u32>,
    _tasks: JoinSet<()>,
}

impl Load {
    /// Starts the load at `rate` requests per second.
    pub(super) fn start(cluster: &Cluster, rate: u32) -> anyhow::Result<Self> {
        let (rate, wanted) = watch::channel(rate);
        let (permits, mut tasks) = (Arc::new(Semaphore::new(0)), JoinSet::new());
        let mut endpoints = cluster.replica_endpoints();
        for _ in 0..SESSIONS {
            // Give each session its own client and starting node, like independent users.
            let client = cluster.builder().endpoints(&endpoints).attempt_timeout(ATTEMPT_TIMEOUT).build()?;
            endpoints.rotate_left(1);
            tasks.spawn(send_requests(client, permits.clone()));
        }
        tasks.spawn(refill_permits(wanted, permits));
        Ok(Self { rate, _tasks: tasks })
    }

    /// Requests per second.
    pub(super) fn rate(&self) -> u32 {
        *self.rate.borrow()
    }

    pub(super) fn set_rate(&self, rate: u32) {
        self.rate.send_replace(rate.min(RATE_MAX));
    }
}

/// Token bucket: adds `wanted` permits per second. Any idle session can take a permit, so the rate is independent of
/// latency and of sessions that are stuck on a dead node.
async fn refill_permits(mut wanted: watch::Receiver<u32>, permits: Arc<Semaphore>) {
    let (mut due, mut counted) = (0.0, Instant::now());
    loop {
        let rate = *wanted.borrow_and_update();
        let pause =
            Duration::from_secs(1).checked_div(rate).map_or(Duration::MAX, |pause| pause.max(REFILL_INTERVAL_MIN));
        // A new rate takes effect at once.
        if timeout(pause, wanted.changed()).await.is_ok_and(|changed| changed.is_err()) {
            return;
        }
        let now = Instant::now();
        due += (now - counted).as_secs_f64() * f64::from(rate);
        counted = now;
        let room = ((BACKLOG * rate).as_secs() as usize + 2).saturating_sub(permits.available_permits());
        permits.add_permits(room.min(due as usize));
        due = due.fract();
    }
}

/// Appends one log entry per permit: a request, or the opening of a session if none is open.
async fn send_requests(client: Client, permits: Arc<Semaphore>) {
    let mut session: Option<Session> = None;
    while let Ok(permit) = permits.acquire().await {
        permit.forget();
        session = match session {
            None => client.open_session(None).await.ok(),
            Some(open) => {
                matches!(open.execute(Bytes::new()).await, Ok(_) | Err(Error::ModuleTrapped { .. })).then_some(open)
            }
        };
        if session.is_none() {
            sleep(RETRY_PAUSE).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn turns_follow_the_rate_and_lapse_if_nobody_takes_them() {
        let ((rate, wanted), permits) = (watch::channel(0), Arc::new(Semaphore::new(0)));
        let _granting = tokio::spawn(refill_permits(wanted, permits.clone()));
        for per_second in [0, 1, 20, 441, 2_000] {
            rate.send_replace(per_second);
            let mut taken = 0;
            for _ in 0..100 {
                sleep(Duration::from_millis(100)).await;
                taken += permits.forget_permits(usize::MAX);
            }
            let expected = 10 * per_second as usize;
            assert!(taken.abs_diff(expected) <= 1 + expected / 100, "{taken} turns at {per_second} a second");
        }
        sleep(Duration::from_secs(10)).await;
        assert_eq!(permits.available_permits(), 402);
    }
}
