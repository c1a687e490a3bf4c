//! Groups reads into *rounds*, each one request to the primary, and notices when no round succeeds any more.
//!
//! A round answers all reads that arrived before it began (safety rule 11), however late its answer is. In one room,
//! the reads that arrive during a round share the next one. Long rounds overlap, so that a read waits only for a small
//! part of a round before its own begins. A round that stalls isn't cancelled, but joined by another one.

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

/// The most reads that wait for rounds.
const READS_MAX: usize = 65_536;
/// The most rounds in flight.
const ROUNDS_MAX: usize = 64;
/// How many rounds may begin within the measured time of one.
const OVERLAP: u32 = 16;
/// The shortest pause between the beginnings of rounds that overlap. Rounds in one room end sooner.
const SPACING_MIN: Duration = Duration::from_millis(4);
/// The pause after a failed round.
const BACKOFF: Duration = Duration::from_millis(10);
/// Silence is counted in these periods, so that a pause of this process counts as only one.
const TICK: Duration = Duration::from_millis(100);
/// The part of [`Limits::stall`] to which the measured time of two reads is added.
const STALL: Duration = Duration::from_millis(500);
/// The part of [`Limits::patience`] to which the measured time of an election is added.
const PATIENCE: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Copy)]
pub(super) struct Limits {
    /// After this long without an answer, a round is joined by another one.
    pub(super) stall: Duration,
    /// After this long without a confirmed primary, clients' requests that need one are refused. This is longer than an
    /// election, so that clients don't leave during one.
    pub(super) patience: Duration,
}

impl Limits {
    pub(super) fn new(configured_round_trip: Duration, delays: Delays) -> Self {
        let stall = STALL.max(5 * configured_round_trip);
        let patience = PATIENCE.max(2 * stall) + delays.election.unwrap_or(delays.read);
        Self { stall: stall + 2 * delays.read, patience }
    }
}

type Answer = Result<LogIndex, NoReadIndex>;

/// What rounds need of the node and its peers.
pub(super) trait Cluster: Sync {
    fn ask_primary(&self) -> BoxFuture<'_, Answer>;
    /// Asks all members whether the cluster refuses this node.
    fn ask_members(&self) -> BoxFuture<'_, Option<Exclusion>>;
    fn limits(&self) -> Limits;
    fn report(&self, has_lost_primary: bool, excluded: Option<Exclusion>);
}

struct Round<'a> {
    number: u64,
    began: Instant,
    answer: BoxFuture<'a, Answer>,
}

struct Read {
    /// The number of the first round that may answer this read.
    round: u64,
    arrived: Instant,
    waiter: ReadWaiter,
}

struct Rounds<'a> {
    cluster: &'a dyn Cluster,
    /// The waiting reads, and the rounds in flight, oldest first.
    reads: VecDeque<Read>,
    in_flight: VecDeque<Round<'a>>,
    next_number: u64,
    /// How long the last successful round took.
    round_time: Duration,
    /// No round begins earlier, because one has failed.
    retry_at: Instant,
    /// When this node last had an answer, or counted a tick of `silence`.
    ticked_at: Instant,
    /// For how long reads have waited since the last successful round.
    silence: Duration,
    excluded: Option<Exclusion>,
    /// The running call of [`Cluster::ask_members`], and whether there ever was one.
    survey: Option<BoxFuture<'a, Option<Exclusion>>>,
    has_surveyed: bool,
}

/// Answers the reads of `incoming`. Drops them if this node has lost its primary.
pub(super) async fn run(cluster: &dyn Cluster, mut incoming: mpsc::Receiver<ReadWaiter>) {
    let (mut rounds, mut arrived) = (Rounds::new(cluster), Vec::new());
    loop {
        if rounds.next_round_at().is_some_and(|at| at <= Instant::now()) {
            rounds.begin_round();
        }
        let (tick_at, room) = (rounds.ticked_at + TICK, READS_MAX - rounds.reads.len());
        let wake_at = rounds.next_round_at().map_or(tick_at, |at| at.min(tick_at));
        let is_idle = rounds.reads.is_empty() && rounds.in_flight.is_empty();
        tokio::select! {
            biased;
            count = incoming.recv_many(&mut arrived, room), if room > 0 => {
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

/// Waits until a round ends, and removes it.
async fn next_answer<'a>(in_flight: &mut VecDeque<Round<'a>>) -> (Round<'a>, Answer) {
    poll_fn(|context| {
        for place in 0..in_flight.len() {
            if let Poll::Ready(answer) = in_flight[place].answer.poll_unpin(context) {
                return Poll::Ready((in_flight.remove(place).expect("the round was just polled"), answer));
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
            silence: Duration::ZERO,
            excluded: None,
            survey: None,
            has_surveyed: false,
        }
    }

    /// Returns when the next round begins, if the rounds in flight don't cover all reads.
    fn next_round_at(&self) -> Option<Instant> {
        let read = self.reads.back()?;
        let Some(round) = self.in_flight.back() else { return Some(self.retry_at) };
        let spacing = (self.round_time.max(self.silence) / OVERLAP).clamp(SPACING_MIN, STALL);
        (round.number < read.round).then(|| self.retry_at.max(round.began + spacing))
    }

    fn begin_round(&mut self) {
        self.in_flight.truncate(ROUNDS_MAX - 1); // The oldest rounds stay, as they are closest to their answers.
        let answer = self.cluster.ask_primary();
        self.in_flight.push_back(Round { number: self.next_number, began: Instant::now(), answer });
        self.next_number += 1;
    }

    fn on_answer(&mut self, round: &Round<'_>, answer: Answer) {
        let (now, covered) = (Instant::now(), self.reads.partition_point(|read| read.round <= round.number));
        match answer {
            Ok(index) => {
                self.in_flight.retain(|other| other.number > round.number);
                (self.round_time, self.silence, self.ticked_at) = (now - round.began, Duration::ZERO, now);
                (self.survey, self.excluded) = (None, None);
                self.cluster.report(false, None);
                return self.reads.drain(..covered).for_each(|read| _ = read.waiter.send(index));
            }
            Err(NoReadIndex::Excluded(excluded)) => (self.survey, self.excluded) = (None, Some(excluded)),
            Err(NoReadIndex::Silent) => self.begin_survey(),
        }
        self.retry_at = now + BACKOFF;
        if self.report() {
            self.reads.drain(..covered);
        }
    }

    fn on_tick(&mut self) {
        (self.ticked_at, self.silence) = (Instant::now(), self.silence + TICK);
        let (stall, has_lost_primary) = (self.cluster.limits().stall, self.report());
        let is_refused = |read: &Read| has_lost_primary && read.arrived.elapsed() >= stall;
        self.reads.retain(|read| !read.waiter.is_closed() && !is_refused(read));
        if self.silence >= stall {
            self.begin_survey();
        }
        if self.in_flight.back().is_some_and(|round| round.began.elapsed() >= stall) {
            self.begin_round();
        }
    }

    /// Asks the members while the primary is lost, and also after the first failure, because a node that was removed
    /// before it started never hears from a primary, and its clients shouldn't wait for one.
    fn begin_survey(&mut self) {
        if self.survey.is_none() && (!self.has_surveyed || self.has_lost_primary()) {
            (self.survey, self.has_surveyed) = (Some(self.cluster.ask_members()), true);
        }
    }

    fn has_lost_primary(&self) -> bool {
        self.excluded.is_some() || self.silence >= self.cluster.limits().patience
    }

    /// Tells the node whether it has lost its primary, and returns that.
    fn report(&self) -> bool {
        let has_lost_primary = self.has_lost_primary();
        self.cluster.report(has_lost_primary, self.excluded.clone());
        has_lost_primary
    }
}

#[cfg(test)]
#[path = "rounds_tests.rs"]
mod tests;
