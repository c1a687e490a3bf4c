//! Estimates the cluster's current latency for a read, a write and an election.
//!
//! A node's timeouts consist of a fixed part, which suits a LAN, plus one of these [`Delays`]. The estimates use the
//! round-trip times to responsive voters, the local flush latency, and the latency of recent reads, which also covers
//! the links between other nodes. Missing responses never raise an estimate, so a partitioned node's timeouts don't
//! keep growing.

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use replicator_storage::Log;
use tokio::time::{Instant, sleep};

use super::{Replica, RunningReplica};

/// How long an estimate is cached.
const PERIOD: Duration = Duration::from_millis(100);
/// A flush or read that takes longer is considered hung, and ignored: it doesn't predict the next operation's latency.
const SAMPLE_MAX: Duration = Duration::from_secs(10);

/// Estimated latencies due to the network and disks, excluding processing time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Delays {
    /// Round-trip time to the farthest responsive voter.
    pub(crate) round_trip: Duration,
    /// Time to obtain a read index.
    pub(crate) read: Duration,
    /// Time from proposing an entry on this node until it is applied here.
    pub(crate) write: Duration,
    /// Time from the loss of a primary until its successor confirms a read. `None` if no majority responds to this
    /// node.
    pub(crate) election: Option<Duration>,
}

impl Delays {
    /// `voters` holds each voter's round-trip time, or `None` if the voter is unresponsive. `chain` is the chain's
    /// length, or 0 in majority mode.
    fn estimate(voters: &[Option<Duration>], chain: usize, flush: Duration, last_read: Duration) -> Self {
        let [flush, last_read] = [flush, last_read].map(|time| if time > SAMPLE_MAX { Duration::ZERO } else { time });
        let round_trip = voters.iter().flatten().max().copied().unwrap_or_default();
        // One hop leads to the primary, and the remaining hops to its quorum or along its chain.
        let steps = chain.max(2) as u32;
        let read = last_read.max(steps * round_trip);
        let write = read + (steps + 1) * flush; // One more flush may already be in progress.
        let has_majority = 2 * voters.iter().flatten().count() > voters.len();
        let takeover = match chain {
            // Round trips: lease expiry, pre-vote and vote. Flushes: the candidate's vote, then its voters' votes.
            0 => 3 * round_trip + 2 * flush,
            // Two commits in the configuration group, the members' promises, and copying missing entries.
            _ => 6 * round_trip + 8 * flush,
        };
        let election = has_majority.then(|| takeover + write + read);
        Self { round_trip, read, write, election }
    }
}

/// Holds the latency samples that the replication strategy doesn't collect, and caches the resulting [`Delays`].
pub(crate) struct DelayMeter {
    log: Arc<dyn Log>,
    samples: Mutex<Samples>,
}

#[derive(Default)]
struct Samples {
    /// Latencies of the last two non-overlapping reads. A single pause inflates only one of them, so the minimum is
    /// used.
    reads: [Duration; 2],
    read_ended_at: Option<Instant>,
    estimate: Option<(Instant, Delays)>,
}

impl Samples {
    fn record_read(&mut self, began: Instant, now: Instant) {
        if Some(began) >= self.read_ended_at {
            (self.reads, self.read_ended_at) = ([self.reads[1], now - began], Some(now));
        }
    }

    fn read_time(&self) -> Duration {
        self.reads[0].min(self.reads[1])
    }
}

impl DelayMeter {
    pub(crate) fn new(log: Arc<dyn Log>) -> Self {
        Self { log, samples: Mutex::default() }
    }

    fn samples(&self) -> MutexGuard<'_, Samples> {
        self.samples.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records the latency of a read index request that started at `began` and has just completed.
    pub(crate) fn record_read(&self, began: Instant) {
        self.samples().record_read(began, Instant::now());
    }
}

impl RunningReplica {
    pub(crate) fn delays(&self) -> Delays {
        let now = Instant::now();
        if let Some((_, delays)) = self.meter.samples().estimate.filter(|(at, _)| now < *at + PERIOD) {
            return delays;
        }
        let (members, mut round_trips) = (self.members(), self.strategy.group().round_trips());
        round_trips.insert(self.envelope.from, Duration::ZERO);
        let voters = members.iter().filter(|member| member.voter);
        let voters: Vec<_> = voters.map(|voter| round_trips.get(&voter.disk).copied()).collect();
        let chain = self.strategy.chain().map_or(0, |chain| chain.members.len());
        let last_read = self.meter.samples().read_time();
        let delays = Delays::estimate(&voters, chain, self.meter.log.flush_time(), last_read);
        self.meter.samples().estimate = Some((now, delays));
        delays
    }
}

impl Replica {
    /// Returns the estimated latencies, which are zero until the node is a running member.
    pub(crate) fn delays(&self) -> Delays {
        self.running().map(|running| running.delays()).unwrap_or_default()
    }

    /// Sleeps for `fixed + measured(delays)`, re-evaluating `measured` as the estimates change.
    pub(crate) async fn sleep(&self, fixed: Duration, measured: impl Fn(Delays) -> Duration) {
        sleep(fixed).await;
        let began = Instant::now();
        loop {
            match measured(self.delays()).saturating_sub(began.elapsed()) {
                Duration::ZERO => return,
                left => sleep(left.min(PERIOD)).await,
            }
        }
    }

    /// Sleeps for `fixed` plus, if a majority is reachable, the estimated duration of an election.
    pub(crate) async fn outlast_election(&self, fixed: Duration) {
        self.sleep(fixed, |delays| delays.election.unwrap_or_default()).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn delays_follow_distance_chains_and_disks() {
        let far = [Some(ms(0)), Some(ms(800)), None];
        assert_eq!(Delays::estimate(&far, 0, ms(0), ms(800)).read, ms(1_600));
        assert_eq!(Delays::estimate(&far, 5, ms(1_000), ms(0)).write, ms(10_000));
        let near = [Some(ms(0)); 3];
        assert_eq!(Delays::estimate(&near, 3, ms(0), ms(800)).read, ms(800), "the link between the others is long");
    }

    #[test]
    fn cut_and_hung_disk_lengthen_nothing() {
        assert_eq!(Delays::estimate(&[Some(ms(0)), None, None], 0, ms(60_000), ms(0)), Delays::default());
    }

    #[test]
    fn reads_that_share_one_pause_count_once() {
        let (mut samples, start) = (Samples::default(), Instant::now());
        let times = [(0, 1), (10, 3_000), (20, 3_001), (3_010, 3_810)].map(|(began, ended)| {
            samples.record_read(start + ms(began), start + ms(ended));
            samples.read_time().as_millis()
        });
        assert_eq!(times, [0, 1, 1, 800]);
    }
}
