//! Measurements of the network path to one address: its round-trip time, and its outages.
//!
//! The round-trip time is the median of the last three samples, so that a single process pause doesn't inflate
//! timeouts. An *outage* begins when a probe times out and no other bytes arrive either. It fails all RPCs on the
//! route, because their connections may be dead without the kernel knowing.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex, MutexGuard, PoisonError, atomic::AtomicBool},
    time::Duration,
};

use tokio::{
    sync::{OwnedMutexGuard, watch},
    time::{Instant, sleep},
};

use super::{Arrivals, appends::SilenceLimit};

/// The number of recent samples whose median is the round-trip time.
pub(super) const SAMPLES: usize = 3;
/// An RPC may need one round trip each for the TCP handshake, the TLS handshake, the request, and a lost packet.
const ROUND_TRIPS_PER_CALL: u32 = 4;
/// The round-trip time assumed until the first sample or outage.
const UNMEASURED: Duration = Duration::from_millis(500);
/// A deviation up to this size is scheduling jitter, not a change of the route.
const NOISE: Duration = Duration::from_millis(20);
/// Polling interval while waiting for an outage to end.
const OPEN_PERIOD: Duration = Duration::from_millis(20);

/// The measured state of the network path to one address, shared by all connections to it.
#[derive(Debug, Default)]
pub(super) struct Route {
    /// When response bytes last arrived from the address, on any connection.
    pub(super) arrivals: Arrivals,
    pub(super) silence_limit: SilenceLimit,
    /// True if the peer has rejected an RPC, other than a `Hello`, since this flag was last taken.
    pub(super) has_rejected: AtomicBool,
    measured: Mutex<Measured>,
    outages: watch::Sender<Outages>,
    /// When the last probe began. Locked until that probe ends or reports an outage.
    probed: Arc<tokio::sync::Mutex<Option<Instant>>>,
}

#[derive(Debug, Default)]
struct Measured {
    samples: VecDeque<Duration>,
    /// True if the last probe succeeded.
    answers: bool,
}

impl Measured {
    /// Returns the median. Of two samples, returns the lower, because the first sample includes connection setup.
    fn median(&self) -> Option<Duration> {
        let mut sorted = Vec::from(self.samples.clone());
        sorted.sort_unstable();
        sorted.get(sorted.len().saturating_sub(1) / 2).copied()
    }
}

#[derive(Debug, Default)]
struct Outages {
    count: u64,
    /// When the last outage began. Cleared when a later probe succeeds or fails outright.
    began: Option<Instant>,
}

impl Route {
    fn measured(&self) -> MutexGuard<'_, Measured> {
        self.measured.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the round-trip time, or `None` unless the last probe succeeded.
    pub(super) fn round_trip(&self) -> Option<Duration> {
        let measured = self.measured();
        measured.median().filter(|_| measured.answers)
    }

    /// Returns the allowance for network latency that is added to an RPC's timeout.
    pub(super) fn allowance(&self) -> Duration {
        let unmeasured = if self.outages() == 0 { UNMEASURED } else { Duration::ZERO };
        ROUND_TRIPS_PER_CALL * self.measured().median().unwrap_or(unmeasured)
    }

    /// Returns the lock for running a probe, or `None` if a probe is running or began less than `period` ago.
    pub(super) fn begin_probe(&self, period: Duration) -> Option<OwnedMutexGuard<Option<Instant>>> {
        let mut probed = self.probed.clone().try_lock_owned().ok()?;
        if probed.is_some_and(|at| at.elapsed() < period) {
            return None;
        }
        *probed = Some(Instant::now());
        Some(probed)
    }

    /// Records a probe's round-trip time. Returns true if it is close to the median of the earlier samples.
    pub(super) fn record_sample(&self, sample: Duration) -> bool {
        self.end_outage();
        let mut measured = self.measured();
        let agrees = measured.median().is_some_and(|median| median.abs_diff(sample) <= NOISE.max(median / 2));
        if measured.samples.len() == SAMPLES {
            measured.samples.pop_front();
        }
        measured.samples.push_back(sample);
        measured.answers = true;
        agrees
    }

    /// Records that a probe failed, typically because its connection was refused or closed. This is no outage: the
    /// kernel reports such failures to the other connections too.
    pub(super) fn record_refusal(&self) {
        self.end_outage();
        self.measured().answers = false;
    }

    /// Starts an outage, which fails all RPCs in flight on this route.
    pub(super) fn record_outage(&self) {
        self.measured().answers = false;
        self.outages
            .send_modify(|outages| *outages = Outages { count: outages.count + 1, began: Some(Instant::now()) });
    }

    fn end_outage(&self) {
        self.outages.send_if_modified(|outages| outages.began.take().is_some());
    }

    /// Returns how many outages the route has had.
    pub(super) fn outages(&self) -> u64 {
        self.outages.borrow().count
    }

    /// Completes when the route has had more than `count` outages.
    pub(super) async fn wait_for_outage(&self, count: u64) {
        let _ = self.outages.subscribe().wait_for(|outages| outages.count > count).await; // `self` has the sender.
    }

    /// Returns true if nothing has arrived since the last outage began. Any response counts, because the probe may hang
    /// on a dead connection while newer connections work.
    fn has_outage(&self) -> bool {
        self.outages.borrow().began.is_some_and(|began| began.elapsed() <= self.arrivals.silence())
    }

    /// Completes once the route has no outage.
    pub(super) async fn wait_until_open(&self) {
        while self.has_outage() {
            sleep(OPEN_PERIOD).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use tokio::time::timeout;

    use super::*;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn round_trip_ignores_one_pause_and_follows_a_new_route() {
        let route = Route::default();
        let sample = |sample| (route.record_sample(ms(sample)), route.round_trip().unwrap().as_millis());
        assert_eq!([30, 1, 1].map(sample), [(false, 30), (false, 1), (true, 1)]);
        assert_eq!([1_900, 1, 1].map(sample), [(false, 1), (true, 1), (true, 1)]);
        assert_eq!([800, 800, 810].map(sample), [(false, 1), (false, 800), (true, 800)]);
        route.record_refusal();
        assert_eq!((route.round_trip(), route.allowance()), (None, ms(3_200)), "the peer may restart at its place");
    }

    #[tokio::test(start_paused = true)]
    async fn any_later_answer_ends_an_outage() {
        let route = Route::default();
        route.arrivals.record(Instant::now());
        sleep(ms(2_000)).await;
        route.record_outage();
        let mut open = std::pin::pin!(route.wait_until_open());
        assert!(timeout(ms(1_000), &mut open).await.is_err());
        route.arrivals.record(Instant::now());
        assert!(timeout(ms(100), open).await.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn outage_ends_earlier_calls_and_lasts_until_an_answer() {
        let route = Route::default();
        assert_eq!(route.allowance(), ms(2_000), "the first call must reach a far peer");
        route.record_outage();
        assert_eq!(route.allowance(), ms(0));
        assert_eq!([0, 1].map(|count| route.wait_for_outage(count).now_or_never()), [Some(()), None]);
        assert_eq!(route.wait_until_open().now_or_never(), None);
        route.record_sample(ms(3_000));
        assert_eq!((route.wait_until_open().now_or_never(), route.allowance()), (Some(()), ms(12_000)));
    }
}
