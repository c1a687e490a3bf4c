//! Batches reads into *rounds*, each one read index request to the primary, and detects the loss of the primary.
//!
//! A round serves only reads that arrived before it began (safety rule 11), however late its response is. On a LAN,
//! reads that arrive during a round share the next round. At high latency, rounds are pipelined, so a read waits only a
//! fraction of a round trip for its round to begin. A stalled round is hedged with another round, not cancelled.

use std::{collections::VecDeque, future::poll_fn, task::Poll, time::Duration};

use futures::{
    FutureExt as _,
    future::{BoxFuture, OptionFuture},
};
use replicator_types::LogIndex;
use tokio::{
    sync::mpsc,
    time::{Instant, sleep_until},
};

use super::{NoReadIndex, ReadWaiter};
use crate::replica::{Delays, Exclusion};

/// Maximum number of queued [`ReadWaiter`]s. Further waiters stay in the channel.
const READS_MAX: usize = 65_536;
/// Maximum number of rounds in flight.
const ROUNDS_MAX: usize = 64;
/// Pipelining depth: how many rounds may begin within one round's measured duration.
const OVERLAP: u32 = 16;
/// Minimum interval between the starts of overlapping rounds. On a LAN, a round finishes sooner.
const SPACING_MIN: Duration = Duration::from_millis(4);
/// Delay before retrying after a failed round.
const BACKOFF: Duration = Duration::from_millis(10);
/// Step by which [`Rounds::unconfirmed_for`] grows. A pause of this process counts as one step, so it isn't mistaken
/// for a lost primary.
const TICK: Duration = Duration::from_millis(100);
/// Lower bound of [`Limits::stall_timeout`].
const STALL_TIMEOUT_MIN: Duration = Duration::from_millis(500);
/// Lower bound of [`Limits::primary_timeout`].
const PRIMARY_TIMEOUT_MIN: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Copy)]
pub(super) struct Limits {
    /// Time without a response after which the newest round is hedged with another round.
    pub(super) stall_timeout: Duration,
    /// Time without a successful round after which the primary counts as lost, and client requests that need a primary
    /// are rejected. Longer than an election, so that clients don't leave during a failover.
    pub(super) primary_timeout: Duration,
}

impl Limits {
    pub(super) fn new(configured_round_trip: Duration, delays: Delays) -> Self {
        let stall_timeout = STALL_TIMEOUT_MIN.max(5 * configured_round_trip);
        let primary_timeout = PRIMARY_TIMEOUT_MIN.max(2 * stall_timeout) + delays.election.unwrap_or(delays.read);
        Self { stall_timeout: stall_timeout + 2 * delays.read, primary_timeout }
    }
}

type ReadIndexResult = Result<LogIndex, NoReadIndex>;

/// The I/O that [`run`] needs. Tests mock it.
pub(super) trait Cluster: Sync {
    fn ask_primary(&self) -> BoxFuture<'_, ReadIndexResult>;
    /// Polls the other members. Returns `Some` if the cluster rejects this node.
    fn ask_members(&self) -> BoxFuture<'_, Option<Exclusion>>;
    fn limits(&self) -> Limits;
    fn report(&self, has_lost_primary: bool, excluded: Option<Exclusion>);
}

struct Round<'a> {
    number: u64,
    began: Instant,
    answer: BoxFuture<'a, ReadIndexResult>,
}

struct Read {
    /// Number of the first round that begins after this read arrived. Earlier rounds must not serve the read.
    round: u64,
    arrived: Instant,
    waiter: ReadWaiter,
}

struct Rounds<'a> {
    cluster: &'a dyn Cluster,
    /// Reads that wait for a read index, oldest first.
    reads: VecDeque<Read>,
    /// Rounds that await a response, oldest first.
    in_flight: VecDeque<Round<'a>>,
    next_number: u64,
    /// How long the last successful round took.
    round_time: Duration,
    /// End of the backoff after a failed round.
    retry_at: Instant,
    /// Start of the current [`TICK`]. Restarts after a successful round or an idle period.
    ticked_at: Instant,
    /// Time spent waiting since the last successful round, excluding idle periods.
    unconfirmed_for: Duration,
    excluded: Option<Exclusion>,
    /// The [`Cluster::ask_members`] call in flight, if any.
    survey: Option<BoxFuture<'a, Option<Exclusion>>>,
    has_surveyed: bool,
}

/// Sends a read index to each waiter from `incoming`. While the primary is lost, drops a waiter once its round fails or
/// it has waited for [`Limits::stall_timeout`].
pub(super) async fn run(cluster: &dyn Cluster, mut incoming: mpsc::Receiver<ReadWaiter>) {
    let (mut rounds, mut arrived) = (Rounds::new(cluster), Vec::new());
    loop {
        if rounds.next_round_at().is_some_and(|at| at <= Instant::now()) {
            rounds.begin_round();
        }
        let (tick_at, capacity) = (rounds.ticked_at + TICK, READS_MAX - rounds.reads.len());
        let wake_at = rounds.next_round_at().map_or(tick_at, |at| at.min(tick_at));
        let is_idle = rounds.reads.is_empty() && rounds.in_flight.is_empty();
        tokio::select! {
            biased;
            count = incoming.recv_many(&mut arrived, capacity), if capacity > 0 => {
                if count == 0 {
                    return;
                }
                let (round, now) = (rounds.next_number, Instant::now());
                rounds.reads.extend(arrived.drain(..).map(|waiter| Read { round, arrived: now, waiter }));
            }
            (round, answer) = next_answer(&mut rounds.in_flight) => rounds.on_answer(&round, answer),
            Some(excluded) = OptionFuture::from(rounds.survey.as_mut()) => {
                (rounds.survey, rounds.excluded) = (None, excluded);
                rounds.report();
            }
            () = sleep_until(wake_at), if !is_idle => {}
        }
        if is_idle {
            rounds.ticked_at = Instant::now();
        } else if rounds.ticked_at.elapsed() >= TICK {
            rounds.on_tick();
        }
    }
}

/// Waits until any round finishes, and removes that round from `in_flight`.
async fn next_answer<'a>(in_flight: &mut VecDeque<Round<'a>>) -> (Round<'a>, ReadIndexResult) {
    poll_fn(|context| {
        for position in 0..in_flight.len() {
            if let Poll::Ready(answer) = in_flight[position].answer.poll_unpin(context) {
                return Poll::Ready((in_flight.remove(position).expect("the round was just polled"), answer));
            }
        }
        Poll::Pending
    })
    .await
}

impl<'a> Rounds<'a> {
    fn new(cluster: &'a dyn Cluster) -> Self {
        Self {
            cluster,
            reads: VecDeque::new(),
            in_flight: VecDeque::new(),
            next_number: 0,
            round_time: Duration::ZERO,
            retry_at: Instant::now(),
            ticked_at: Instant::now(),
            unconfirmed_for: Duration::ZERO,
            excluded: None,
            survey: None,
            has_surveyed: false,
        }
    }

    /// Returns when the next round is due, or `None` if the rounds in flight cover all queued reads.
    fn next_round_at(&self) -> Option<Instant> {
        let read = self.reads.back()?;
        let Some(round) = self.in_flight.back() else { return Some(self.retry_at) };
        let spacing = (self.round_time.max(self.unconfirmed_for) / OVERLAP).clamp(SPACING_MIN, STALL_TIMEOUT_MIN);
        (round.number < read.round).then(|| self.retry_at.max(round.began + spacing))
    }

    fn begin_round(&mut self) {
        let (awaited, number) = (self.reads.back().map_or(0, |read| read.round), self.next_number);
        assert!(awaited <= number, "round {number} begins, but a read waits for round {awaited}");
        // At the limit, cancel the newest round: older rounds are closer to their responses.
        self.in_flight.truncate(ROUNDS_MAX - 1);
        let answer = self.cluster.ask_primary();
        self.in_flight.push_back(Round { number: self.next_number, began: Instant::now(), answer });
        self.next_number += 1;
    }

    fn on_answer(&mut self, round: &Round<'_>, answer: ReadIndexResult) {
        let (now, covered) = (Instant::now(), self.reads.partition_point(|read| read.round <= round.number));
        match answer {
            Ok(index) => {
                // This round also covers the reads of all older rounds, so cancel those rounds.
                self.in_flight.retain(|other| other.number > round.number);
                (self.round_time, self.unconfirmed_for, self.ticked_at) = (now - round.began, Duration::ZERO, now);
                (self.survey, self.excluded) = (None, None);
                self.cluster.report(false, None);
                return self.reads.drain(..covered).for_each(|read| _ = read.waiter.send(index));
            }
            Err(NoReadIndex::Excluded(excluded)) => (self.survey, self.excluded) = (None, Some(excluded)),
            Err(NoReadIndex::Unconfirmed) => self.begin_survey(),
        }
        self.retry_at = now + BACKOFF;
        // Fail the covered reads only if the primary is lost. Otherwise a later round serves them.
        if self.report() {
            self.reads.drain(..covered);
        }
    }

    fn on_tick(&mut self) {
        (self.ticked_at, self.unconfirmed_for) = (Instant::now(), self.unconfirmed_for + TICK);
        let (stall_timeout, has_lost_primary) = (self.cluster.limits().stall_timeout, self.report());
        let is_refused = |read: &Read| has_lost_primary && read.arrived.elapsed() >= stall_timeout;
        self.reads.retain(|read| !read.waiter.is_closed() && !is_refused(read));
        if self.unconfirmed_for >= stall_timeout {
            self.begin_survey();
        }
        if self.in_flight.back().is_some_and(|round| round.began.elapsed() >= stall_timeout) {
            self.begin_round();
        }
    }

    /// Starts to poll the members if the primary is lost, or on the first failure or stall since startup. A node that
    /// was removed while it was down never hears from a primary, and its clients shouldn't wait for the timeout.
    fn begin_survey(&mut self) {
        if self.survey.is_none() && (!self.has_surveyed || self.has_lost_primary()) {
            (self.survey, self.has_surveyed) = (Some(self.cluster.ask_members()), true);
        }
    }

    fn has_lost_primary(&self) -> bool {
        self.excluded.is_some() || self.unconfirmed_for >= self.cluster.limits().primary_timeout
    }

    /// Publishes and returns whether the primary is lost.
    fn report(&self) -> bool {
        let has_lost_primary = self.has_lost_primary();
        self.cluster.report(has_lost_primary, self.excluded.clone());
        has_lost_primary
    }
}

#[cfg(test)]
#[path = "rounds_tests.rs"]
mod tests;
