//! The load of a demo, which shows at any time how fast the cluster answers.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use replicator_client::{Client, Error, Session};
use replicator_cluster::Cluster;
use tokio::{
    sync::{Semaphore, watch},
    task::JoinSet,
    time::{Instant, sleep, timeout},
};

/// Requests per second at the start of a demo of the chat.
pub(super) const RATE: u32 = 20;
const RATE_MAX: u32 = 2_000;
/// How many sessions send requests, each of them one at a time.
const SESSIONS: usize = 16;
/// After this time without an answer, a session tries another node. Its own may be cut off.
const ATTEMPT_MAX: Duration = Duration::from_secs(1);
/// The shortest pause between two grants of turns.
const PACE_MIN: Duration = Duration::from_millis(5);
/// For how long turns stay valid if no session is free. Later ones lapse, so that no burst follows an outage.
const BACKLOG: Duration = Duration::from_millis(200);
/// Pause after a request without an answer.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Sends empty requests until it is dropped. The chat module answers that it doesn't know such a request, so its data
/// doesn't change.
pub(super) struct Load {
    rate: watch::Sender<u32>,
    _tasks: JoinSet<()>,
}

impl Load {
    /// Begins with this many requests per second.
    pub(super) fn start(cluster: &Cluster, rate: u32) -> anyhow::Result<Self> {
        let (rate, wanted) = watch::channel(rate);
        let (turns, mut tasks) = (Arc::new(Semaphore::new(0)), JoinSet::new());
        let mut endpoints = cluster.replica_endpoints();
        for _ in 0..SESSIONS {
            // Each session has a client of its own, and they begin at different nodes, as people do.
            let client = cluster.builder().endpoints(&endpoints).attempt_timeout(ATTEMPT_MAX).build()?;
            endpoints.rotate_left(1);
            tasks.spawn(send_requests(client, turns.clone()));
        }
        tasks.spawn(grant_turns(wanted, turns));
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

/// Grants one turn for each request, by the clock. Any free session takes it, so the rate depends neither on the latency
/// nor on the sessions that wait for a dead node.
async fn grant_turns(mut wanted: watch::Receiver<u32>, turns: Arc<Semaphore>) {
    let (mut due, mut counted) = (0.0, Instant::now());
    loop {
        let rate = *wanted.borrow_and_update();
        let pause = Duration::from_secs(1).checked_div(rate).map_or(Duration::MAX, |pause| pause.max(PACE_MIN));
        // A new rate takes effect at once.
        if timeout(pause, wanted.changed()).await.is_ok_and(|changed| changed.is_err()) {
            return;
        }
        let now = Instant::now();
        due += (now - counted).as_secs_f64() * f64::from(rate);
        counted = now;
        let room = ((BACKLOG * rate).as_secs() as usize + 2).saturating_sub(turns.available_permits());
        turns.add_permits(room.min(due as usize));
        due = due.fract();
    }
}

/// Adds one entry to the log for each turn that it gets: a request, or the opening of its session.
async fn send_requests(client: Client, turns: Arc<Semaphore>) {
    let mut session: Option<Session> = None;
    while let Ok(turn) = turns.acquire().await {
        turn.forget();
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
        let ((rate, wanted), turns) = (watch::channel(0), Arc::new(Semaphore::new(0)));
        let _granting = tokio::spawn(grant_turns(wanted, turns.clone()));
        for per_second in [0, 1, 20, 441, 2_000] {
            rate.send_replace(per_second);
            let mut taken = 0;
            for _ in 0..100 {
                sleep(Duration::from_millis(100)).await;
                taken += turns.forget_permits(usize::MAX);
            }
            let expected = 10 * per_second as usize;
            assert!(taken.abs_diff(expected) <= 1 + expected / 100, "{taken} turns at {per_second} a second");
        }
        sleep(Duration::from_secs(10)).await;
        assert_eq!(turns.available_permits(), 402);
    }
}
