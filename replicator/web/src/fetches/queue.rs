//! Per-host queues for fetches: waits for a slot, and paces requests to a host that has responded with 429.
//!
//! After a 429, no request to that host starts until `Retry-After` has passed. Requests are then evenly spaced,
//! slightly below the rate that the host accepted in the preceding second. As in TCP CUBIC, the rate plateaus and then
//! grows ever faster, until the next 429 or until it reaches `RATE_MAX`.

use std::{
    collections::{HashMap, VecDeque},
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::time::{Instant, sleep_until};

use super::{
    lock,
    slots::{HostShare, Slot, Slots},
};

/// Maximum time for which a 429 pauses other requests to its host. Capped, because the server's rate limit may apply to
/// only one recipient.
const PAUSE_MAX: Duration = Duration::from_mins(1);
/// The window over which a host's rate is measured, and the minimum pause after a 429.
const SECOND: Duration = Duration::from_secs(1);
/// The fraction of the measured rate at which requests resume after a pause.
const RATE_SHARE: f64 = 0.8;
/// Seconds after a pause at which the rate has doubled: `rate(t) = rate * 2^((t / DOUBLING_S)^3)`.
const DOUBLING_S: f64 = 20.0;
/// Rate, in requests per second, at which pacing of a host ends.
const RATE_MAX: f64 = 10_000.0;

/// The queues of all hosts.
pub(super) struct Queues {
    slots: Slots,
    hosts: Mutex<HashMap<(String, u16), Arc<HostQueue>>>,
}

struct HostQueue {
    share: Arc<HostShare>,
    /// Held by the request at the head of the queue. The mutex is fair, so requests start in FIFO order.
    front: tokio::sync::Mutex<()>,
    pace: Mutex<Pace>,
}

/// A permit to send one request. Holds a slot until dropped.
pub(super) struct Turn<'a> {
    host: Arc<HostQueue>,
    pub(super) slot: Slot<'a>,
}

impl Queues {
    pub(super) fn new() -> Self {
        Self { slots: Slots::default(), hosts: Mutex::default() }
    }

    /// Waits until the host's pacing and a free slot allow a request. `is_named` is true if the configuration names the
    /// host exactly, and not by a wildcard.
    pub(super) async fn wait_for_turn(&self, (name, port): (&str, u16), is_named: bool) -> Turn<'_> {
        let host = self.host((name.to_owned(), port), is_named);
        let _front = host.front.lock().await;
        // Another 429 may arrive during the sleep, or during the wait for a slot.
        let next_start = || lock(&host.pace).next_start(Instant::now());
        loop {
            while let Some(start) = next_start() {
                sleep_until(start).await;
            }
            let slot = self.slots.acquire(&host.share).await;
            if next_start().is_none() {
                lock(&host.pace).record_start(Instant::now());
                return Turn { host: host.clone(), slot };
            }
        }
    }

    /// Returns or creates a host's queue. Before creating a queue, drops those without requests, rate limit or recent
    /// eviction.
    fn host(&self, key: (String, u16), is_named: bool) -> Arc<HostQueue> {
        let (mut hosts, now) = (lock(&self.hosts), Instant::now());
        if !hosts.contains_key(&key) {
            hosts.retain(|_, host| {
                Arc::strong_count(host) > 1 || lock(&host.pace).rate(now).is_some() || host.share.was_evicted(now)
            });
        }
        let share = || HostShare::new(is_named);
        let new = || Arc::new(HostQueue { share: share(), front: tokio::sync::Mutex::new(()), pace: Mutex::default() });
        hosts.entry(key).or_insert_with(new).clone()
    }
}

impl Turn<'_> {
    /// Throttles all requests to the host after a 429. `pause` is the response's `Retry-After`, if any.
    pub(super) fn slow_down(&self, pause: Option<Duration>) {
        lock(&self.host.pace).slow_down(Instant::now(), pause.unwrap_or_default().clamp(SECOND, PAUSE_MAX));
    }
}

/// The pacing state of one host.
#[derive(Default)]
struct Pace {
    /// Start times of the requests within a second of the latest start. Each 429 removes one, so that the length
    /// estimates the accepted rate.
    starts: VecDeque<Instant>,
    limit: Option<RateLimit>,
}

#[derive(Clone, Copy)]
struct RateLimit {
    paused_until: Instant,
    /// Requests per second when the pause ends, at least 1.
    rate: f64,
    /// True if `rate` was measured without pacing. It may then be far too low, for example if another node has just
    /// used up the host's quota, so it doubles every second.
    is_guess: bool,
}

impl Pace {
    /// Returns the current limit in requests per second, or None if the host isn't paced.
    fn rate(&self, now: Instant) -> Option<f64> {
        let RateLimit { paused_until, rate, is_guess } = self.limit?;
        let seconds = now.saturating_duration_since(paused_until).as_secs_f64();
        let doublings = if is_guess { seconds } else { (seconds / DOUBLING_S).powi(3) };
        Some(rate * doublings.exp2()).filter(|rate| *rate < RATE_MAX || now < paused_until)
    }

    /// Returns when the next request may start. None if it may start `now`.
    fn next_start(&self, now: Instant) -> Option<Instant> {
        let interval = SECOND.div_f64(self.rate(now)?);
        let paced = self.starts.back().map_or(now, |last| *last + interval);
        Some(paced.max(self.limit?.paused_until)).filter(|start| *start > now)
    }

    fn record_start(&mut self, now: Instant) {
        while self.starts.front().is_some_and(|start| *start + SECOND <= now) {
            self.starts.pop_front();
        }
        self.starts.push_back(now);
    }

    fn slow_down(&mut self, now: Instant, pause: Duration) {
        self.starts.pop_front();
        let (paused_until, is_guess) = match self.limit {
            // The rejected request was already in flight when the pause began.
            Some(limit) if now < limit.paused_until => (limit.paused_until.max(now + pause), limit.is_guess),
            _ => (now + pause, self.rate(now).is_none()),
        };
        let rate = (self.starts.len() as f64 * RATE_SHARE).max(1.0);
        self.limit = Some(RateLimit { paused_until, rate, is_guess });
    }
}

#[cfg(test)]
mod tests {
    use std::{cell::RefCell, pin::pin};

    use futures::{future::join_all, poll};
    use tokio::time::sleep;

    use super::{super::slots::HOST_PARALLEL_MAX, *};

    const HOST: (&str, u16) = ("mail.example", 443);

    #[tokio::test]
    async fn slow_host_does_not_delay_others() {
        let queues = Queues::new();
        let taken = join_all((0..HOST_PARALLEL_MAX).map(|_| queues.wait_for_turn(HOST, true))).await;
        assert!(poll!(pin!(queues.wait_for_turn(HOST, true))).is_pending());
        assert!(poll!(pin!(queues.wait_for_turn(("other.example", 443), true))).is_ready());
        drop(taken);
        drop(queues.wait_for_turn(("third.example", 443), true).await);
        assert_eq!(lock(&queues.hosts).len(), 1, "unused hosts are forgotten");
    }

    #[tokio::test(start_paused = true)]
    async fn refusal_pauses_its_host_for_a_limited_time() {
        let (queues, began) = (Queues::new(), Instant::now());
        queues.wait_for_turn(HOST, true).await.slow_down(Some(Duration::MAX));
        drop(queues.wait_for_turn(("other.example", 443), true).await);
        assert_eq!(began.elapsed(), Duration::ZERO);
        drop(queues.wait_for_turn(HOST, true).await);
        assert_eq!(began.elapsed().as_secs(), PAUSE_MAX.as_secs());
        sleep(Duration::from_secs(15)).await;
        assert_eq!(lock(&queues.host((HOST.0.to_owned(), HOST.1), true).pace).rate(Instant::now()), None);
    }

    #[tokio::test(start_paused = true)]
    async fn host_that_takes_fifty_a_second_refuses_under_one_percent() {
        let (queues, began) = (Queues::new(), Instant::now());
        let (taken, refused) = (RefCell::new(Vec::<Instant>::new()), RefCell::new(0));
        let send = async || {
            while taken.borrow().len() < 5_000 {
                let turn = queues.wait_for_turn(HOST, true).await;
                let is_full = taken.borrow().iter().nth_back(49).is_some_and(|time| time.elapsed() < SECOND);
                taken.borrow_mut().extend((!is_full).then(Instant::now));
                sleep(Duration::from_millis(30)).await;
                if is_full {
                    *refused.borrow_mut() += 1;
                    turn.slow_down(None);
                }
            }
        };
        join_all((0..HOST_PARALLEL_MAX).map(|_| send())).await;
        let (refused, seconds) = (refused.into_inner(), began.elapsed().as_secs());
        assert!(refused < 50 && seconds < 140, "{refused} were refused in {seconds} s");
    }
}
