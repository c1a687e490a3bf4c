//! Determines the cluster's time from the clocks of all voters, so that no single wrong clock can change it (safety
//! rule 15).
//!
//! Each second, a node asks the voters for their clocks and uses the median. Between these rounds, and while no
//! majority answers or the clocks disagree too much, it continues with its monotonic ("steady") clock, which nobody can
//! set. A median that jumps (because all nodes run on one machine, or there is only one) counts only after it has been
//! stable for half a minute. The first median counts at once.
//!
//! A node that has just started doesn't know the time, so the primary dates its entries. Such a primary takes no entries
//! until the voters have answered: modules and backups would get the time from before the outage. If the answers give no
//! median, writes go on without advancing the log's time.
//!
//! [`Clocks::stamp`] gives the time for entries of this node's clients, [`Clocks::clamp_future_time`] limits the time
//! in entries from other nodes, and [`Clocks::tick`] gives the time for ticks, which always advances the log's time. If
//! the log's time is far ahead of a stable median, [`Clocks::sets_back`] tells the primary to set the log's time back.

use std::{
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicI64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures::{FutureExt as _, future::join_all};
use replicator_environment::Clock;
use replicator_machine::{Entry, LogTime};

use crate::{addresses::Addresses, replica::RunningReplica};

const SECOND_US: i64 = 1_000_000;
/// The interval at which the voters are asked for their clocks.
const PERIOD: Duration = Duration::from_secs(1);
/// The interval at which the voters are asked until the first median is known.
const PERIOD_AT_FIRST: Duration = Duration::from_millis(50);
/// How long a voter may work on its answer.
const ANSWER_MAX: Duration = Duration::from_secs(1);
/// Clocks that differ from the median by more than this don't agree with it.
const APART_US: i64 = 600 * SECOND_US;
/// Changes of the median up to this size are accepted at once. Larger ones are jumps.
const STEP_US: i64 = SECOND_US;
/// How long a median must be stable after a jump before it counts.
const STANDS_US: i64 = 30 * SECOND_US;
/// How far the log's time must be ahead of the clocks before it is set back. A smaller lead is corrected by letting the
/// log's time run at half speed.
const AHEAD_US: i64 = 60 * SECOND_US;
/// The first of December 2026. A clock that shows an earlier date is certainly wrong: machines without a battery start
/// in 1970.
const EARLIEST_US: i64 = 1_796_083_200 * SECOND_US;
/// `status` reports a clock that is off by more than this.
const OFF_US: i64 = 2 * SECOND_US;

/// The value of `offset_us` while no time is known.
const UNKNOWN: i64 = i64::MIN;

/// The cluster's time, as this node knows it.
///
/// All clocks are represented as offsets from this machine's steady clock: the number to add to it to get microseconds
/// since 1970.
pub(crate) struct Clocks {
    clock: Arc<dyn Clock>,
    /// The offset of the cluster's time, or [`UNKNOWN`].
    offset_us: AtomicI64,
    seen: Mutex<ObservedClocks>,
}

/// The result of the last comparison with the voters' clocks.
#[derive(Default)]
struct ObservedClocks {
    /// The offset of the median clock, and the steady time since when it hasn't jumped. None if no majority of the
    /// voters answered, or their clocks don't agree.
    median: Option<(i64, i64)>,
    /// Whether the clocks have ever agreed.
    agreed: bool,
    /// Whether as many voters have ever answered as a commit needs.
    has_heard_quorum: bool,
    /// How far this machine's clock is ahead of the other voters' clocks: the median of the differences.
    ahead_us: i64,
}

impl Clocks {
    /// On a node with an empty log, this machine's own clock counts until the other nodes have answered. That is
    /// harmless, as there is no log time yet that a wrong clock could change.
    pub(crate) fn new(clock: Arc<dyn Clock>, is_log_empty: bool) -> Self {
        let clocks = Self { clock, offset_us: AtomicI64::new(UNKNOWN), seen: Mutex::default() };
        if is_log_empty {
            clocks.offset_us.store(clocks.own(), Ordering::Relaxed);
        }
        clocks
    }

    fn seen(&self) -> MutexGuard<'_, ObservedClocks> {
        self.seen.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns this machine's wall clock, as an offset from its steady clock.
    fn own(&self) -> i64 {
        self.clock.now_us().saturating_sub(self.clock.steady_us())
    }

    /// The cluster's time. None while it isn't known.
    fn now_us(&self) -> Option<i64> {
        match self.offset_us.load(Ordering::Relaxed) {
            UNKNOWN => None,
            offset => Some(self.clock.steady_us().saturating_add(offset)),
        }
    }

    /// Returns the cluster's time as soon as it is known.
    pub(crate) async fn wait_for_time(&self) -> i64 {
        loop {
            match self.now_us() {
                Some(now_us) => return now_us,
                None => tokio::time::sleep(PERIOD_AT_FIRST).await,
            }
        }
    }

    /// The cluster's time, or this machine's while that is unknown. It must not get into the log.
    pub(crate) fn estimate(&self) -> i64 {
        self.now_us().unwrap_or_else(|| self.clock.now_us())
    }

    /// The time for a new entry. While the time is unknown it is 0, which [`Self::date_undated`] replaces.
    pub(crate) fn stamp(&self) -> i64 {
        self.now_us().unwrap_or(0)
    }

    /// Whether the time is unknown only because the voters haven't answered yet.
    pub(crate) fn awaits_answers(&self) -> bool {
        self.offset_us.load(Ordering::Relaxed) == UNKNOWN && !self.seen().has_heard_quorum
    }

    /// Gives the current time to the encoded entries that have none.
    pub(crate) fn date_undated(&self, entries: &mut [Bytes]) {
        for encoded in entries.iter_mut().filter(|encoded| Entry::decode_time_us(encoded) == Some(0)) {
            if let (Some(time_us), Ok(entry)) = (self.now_us(), Entry::decode(encoded)) {
                *encoded = Entry { time_us, ..entry }.encode().into();
            }
        }
    }

    /// Returns the time of an entry from another node, or the current time if the given one is in the future.
    pub(crate) fn clamp_future_time(&self, time_us: i64) -> i64 {
        let now_us = self.stamp();
        if time_us > now_us.saturating_add(STEP_US) { now_us } else { time_us }
    }

    /// The time for a tick. If the log's time is ahead, it continues at half speed until the clocks have caught up. So
    /// sessions expire even if the clocks are wrong.
    pub(crate) fn tick(&self, log: LogTime, period_us: u64) -> i64 {
        let half = i64::try_from(period_us / 2).unwrap_or(i64::MAX);
        self.stamp().max(log.ticked_at_us.saturating_add(half))
    }

    /// Whether the log's time must be set back: it is far ahead, and the clocks have agreed on that for long enough.
    pub(crate) fn sets_back(&self, log: LogTime) -> bool {
        let Some((median, since)) = self.seen().median else { return false };
        let steady = self.clock.steady_us();
        let now_us = steady.saturating_add(median);
        steady.saturating_sub(since) >= STANDS_US && now_us >= EARLIEST_US && self.is_ahead(log)
    }

    fn is_ahead(&self, log: LogTime) -> bool {
        self.now_us().is_some_and(|now_us| log.now_us.saturating_sub(now_us) > AHEAD_US)
    }

    /// Processes the offsets of the other voters' clocks that have answered. `voters` is the number of all voters,
    /// including this node if it `votes`. Otherwise its own clock doesn't count.
    fn record_offsets(&self, mut offsets: Vec<i64>, voters: usize, votes: bool) {
        let (own, steady) = (self.own(), self.clock.steady_us());
        let mut apart: Vec<i64> = offsets.iter().map(|other| own.saturating_sub(*other)).collect();
        apart.sort_unstable_by_key(|apart| apart.saturating_abs());
        let mut seen = self.seen();
        let ahead_us = apart.get(apart.len().saturating_sub(1) / 2).copied().unwrap_or(0);
        if is_off(ahead_us) && !is_off(seen.ahead_us) {
            tracing::warn!("{}", describe_clock_offset(ahead_us));
        }
        seen.ahead_us = ahead_us;

        offsets.extend(votes.then_some(own));
        offsets.sort_unstable();
        seen.has_heard_quorum |= 2 * offsets.len() > voters;
        // Of two clocks, the earlier one counts: time can wait, but not go back.
        let median = offsets.get(offsets.len().saturating_sub(1) / 2).copied().unwrap_or(own);
        let agree = offsets.iter().filter(|other| other.abs_diff(median) <= APART_US.unsigned_abs()).count();
        if 2 * offsets.len() <= voters || 2 * agree <= offsets.len() {
            seen.median = None;
            return;
        }
        let jumped = seen.median.is_none_or(|(before, _)| before.abs_diff(median) > STEP_US.unsigned_abs());
        let since = if jumped { steady } else { seen.median.map_or(steady, |(_, since)| since) };
        seen.median = Some((median, since));
        let current = self.offset_us.load(Ordering::Relaxed);
        let near = current.abs_diff(median) <= STEP_US.unsigned_abs();
        if !seen.agreed || near || steady.saturating_sub(since) >= STANDS_US {
            seen.agreed = true;
            self.offset_us.store(median, Ordering::Relaxed);
        }
    }

    /// Compares the clocks once a second while the node is a member.
    pub(crate) async fn compare_periodically(self: Arc<Self>, running: Arc<RunningReplica>, addresses: Addresses) {
        if running.strategy.view().wait_for(|view| !view.members.is_empty()).await.is_err() {
            return;
        }
        loop {
            let members = running.members();
            // A chain's members can commit while most voters are down, so their clocks count as a quorum too.
            let own_chain = running.strategy.chain().filter(|_| running.is_primary());
            let others = members.iter().filter(|member| member.voter && member.disk != running.envelope.from);
            let asked = others.map(|member| async {
                let channel = addresses.member(member).ok()?;
                self.measure_offset(|| channel.clock(ANSWER_MAX).map(Result::ok)).await
            });
            let asked: Vec<_> = asked.collect();
            let votes = !running.never_votes();
            let voters = asked.len() + usize::from(votes);
            let answered = Vec::from_iter(join_all(asked).await.into_iter().flatten());
            let is_whole_chain = own_chain.is_some_and(|chain| answered.len() + 1 >= chain.members.len());
            self.record_offsets(answered, voters, votes);
            self.seen().has_heard_quorum |= is_whole_chain;
            let known = self.offset_us.load(Ordering::Relaxed) != UNKNOWN;
            tokio::time::sleep(if known { PERIOD } else { PERIOD_AT_FIRST }).await;
        }
    }

    /// Returns the offset of the clock that `ask` reads, assuming that it does so in the middle of the round trip. A
    /// handshake or a pause delays only one direction, so after a slow answer the quicker one of two counts.
    async fn measure_offset<F: Future<Output = Option<i64>>>(&self, ask: impl Fn() -> F) -> Option<i64> {
        let mut samples = Vec::new();
        while samples.len() < 2 && samples.iter().all(|(took_us, _)| *took_us > STEP_US) {
            let sent = self.clock.steady_us();
            let time_us = ask().await?;
            let took_us = self.clock.steady_us() - sent;
            samples.push((took_us, time_us.saturating_sub(sent + took_us / 2)));
        }
        samples.into_iter().min().map(|(_, offset)| offset)
    }

    /// Returns how far this machine's clock is ahead of those of the other voters: the median of the differences.
    pub(crate) fn ahead_us(&self) -> i64 {
        self.seen().ahead_us
    }

    /// Describes a problem with the clocks, for `status`. Empty if there is none.
    pub(crate) fn describe_problem(&self, log: Option<LogTime>) -> String {
        let ahead_us = self.seen().ahead_us;
        let off = is_off(ahead_us).then(|| describe_clock_offset(ahead_us));
        let log = log.filter(|log| self.is_ahead(*log)).map(|log| {
            let by = format_duration(log.now_us.saturating_sub(self.stamp()));
            format!("the log's time is {by} ahead of the nodes' clocks: the primary sets it back once these have agreed for half a minute")
        });
        let stands = (self.now_us().is_none() && !self.awaits_answers()).then(|| {
            "too few clocks have agreed since this node's start, so new writes may get the time from before it"
                .to_owned()
        });
        off.into_iter().chain(stands).chain(log).collect::<Vec<_>>().join("; ")
    }
}

const fn is_off(ahead_us: i64) -> bool {
    ahead_us.saturating_abs() > OFF_US
}

fn describe_clock_offset(ahead_us: i64) -> String {
    let way = if ahead_us > 0 { "ahead of" } else { "behind" };
    format!(
        "this computer's clock is {} {way} those of the other nodes: set it, or have it set (NTP)",
        format_duration(ahead_us)
    )
}

/// Formats a duration in a suitable unit.
fn format_duration(us: i64) -> String {
    match us.unsigned_abs() / SECOND_US.unsigned_abs() {
        seconds @ 0..300 => format!("{seconds} s"),
        seconds @ 300..18_000 => format!("{} min", seconds / 60),
        seconds @ 18_000..432_000 => format!("{} h", seconds / 3_600),
        seconds => format!("{} days", seconds / 86_400),
    }
}

#[cfg(test)]
#[path = "clocks_tests.rs"]
mod tests;
