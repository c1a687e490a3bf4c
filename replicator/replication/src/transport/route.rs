//! What a node has measured about the route to one address: its round trip, and whether anything passes.
//!
//! The round trip is the median of the last three samples, so that one pause of a process doesn't lengthen any time
//! limit. An *outage* begins when a probe goes unanswered while no other bytes arrive either. It ends all calls on the
//! route, as their connections may be dead without the system's knowledge.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio::{
    sync::{OwnedMutexGuard, watch},
    time::{Instant, sleep},
};

use super::{Arrivals, appends::SilenceLimit};

/// How many samples give the round trip.
pub(super) const SAMPLES: usize = 3;
/// A call may need one round trip each for TCP, TLS, its request, and a lost packet.
const ROUND_TRIPS_PER_CALL: u32 = 4;
/// The round trip that is assumed before the first sample.
const UNMEASURED: Duration = Duration::from_millis(500);
/// Samples that differ by less than this are noise of the scheduler, and no change of the route.
const NOISE: Duration = Duration::from_millis(20);
/// How often a waiting call checks whether an outage has ended.
const OPEN_PERIOD: Duration = Duration::from_millis(20);

/// The route to one address, shared by all connections to it.
#[derive(Debug, Default)]
pub(super) struct Route {
    /// The arrivals of all answers from the address.
    pub(super) arrivals: Arrivals,
    pub(super) silence_limit: SilenceLimit,
    measured: Mutex<Measured>,
    outages: watch::Sender<Outages>,
    /// When the last probe began. Locked while that probe is running.
    probed: Arc<tokio::sync::Mutex<Option<Instant>>>,
}

#[derive(Debug, Default)]
struct Measured {
    samples: VecDeque<Duration>,
    /// Whether the last probe was answered.
    answers: bool,
}

impl Measured {
    /// Returns the median, or the lower of two samples: the first one includes the time to connect.
    fn median(&self) -> Option<Duration> {
        let mut sorted = Vec::from(self.samples.clone());
        sorted.sort_unstable();
        sorted.get(sorted.len().saturating_sub(1) / 2).copied()
    }
}

#[derive(Debug, Default)]
struct Outages {
    count: u64,
    /// When the last outage began, unless a probe has ended it.
    began: Option<Instant>,
}

impl Route {
    fn measured(&self) -> MutexGuard<'_, Measured> {
        self.measured.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the round trip, or None if the peer didn't answer the last probe.
    pub(super) fn round_trip(&self) -> Option<Duration> {
        let measured = self.measured();
        measured.median().filter(|_| measured.answers)
    }

    /// Returns how much longer than the peer's work a call may take.
    pub(super) fn allowance(&self) -> Duration {
        let unmeasured = if self.outages() == 0 { UNMEASURED } else { Duration::ZERO };
        ROUND_TRIPS_PER_CALL * self.measured().median().unwrap_or(unmeasured)
    }

    /// Returns the permission for a probe, unless one is running or began less than `period` ago.
    pub(super) fn begin_probe(&self, period: Duration) -> Option<OwnedMutexGuard<Option<Instant>>> {
        let mut probed = self.probed.clone().try_lock_owned().ok()?;
        if probed.is_some_and(|at| at.elapsed() < period) {
            return None;
        }
        *probed = Some(Instant::now());
        Some(probed)
    }

    /// Records the round trip of an answered probe. Returns whether it agrees with the earlier samples.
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

    /// Records that a probe's connection was refused or closed. The system tells the other connections by itself.
    pub(super) fn record_refusal(&self) {
        self.end_outage();
        self.measured().answers = false;
    }

    /// Records that a probe went unanswered.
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

    /// Whether nothing has arrived since an outage began. Any answer counts, because the probe may wait for long on a
    /// dead connection while newer ones work.
    fn has_outage(&self) -> bool {
        self.outages.borrow().began.is_some_and(|began| began.elapsed() <= self.arrivals.silence())
    }

    /// Completes when no outage is going on.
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
