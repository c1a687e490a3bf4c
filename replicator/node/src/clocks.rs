//! Derives the cluster time from the clocks of all voters, so that no single wrong clock can change it (safety rule
//! 15).
//!
//! Every second, a node polls the voters' clocks and takes the median. It extrapolates with its monotonic ("steady")
//! clock between polls, and while no majority responds or the clocks disagree too much. The first median is adopted at
//! once. If the median later jumps (for example because all nodes share one host's clock), it is adopted only after
//! being stable for 30 s.
//!
//! A restarted node doesn't know the cluster time at first, so the primary timestamps its entries. A restarted primary
//! accepts no entries until a quorum has responded: otherwise modules and backups would see the time from before the
//! outage. If the responses yield no median, writes proceed without advancing the log time.
//!
//! [`Clocks::stamp`] timestamps the entries of local clients, [`Clocks::clamp_future_time`] bounds the timestamps of
//! forwarded entries, and [`Clocks::tick`] timestamps ticks, which always advance. If the log time is far ahead of a
//! stable median, [`Clocks::sets_back`] tells the primary to set it back.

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
/// Interval for polling the voters' clocks.
const PERIOD: Duration = Duration::from_secs(1);
/// Polling interval while the cluster time is unknown.
const PERIOD_AT_FIRST: Duration = Duration::from_millis(50);
/// Base timeout of the RPC that reads a voter's clock. The transport adds round trips.
const RPC_TIMEOUT: Duration = Duration::from_secs(1);
/// A clock agrees with the median if it differs by at most this much.
const SKEW_MAX_US: i64 = 600 * SECOND_US;
/// Tolerance for clock differences. A median that moves by more than this has jumped, and isn't adopted at once.
const STEP_US: i64 = SECOND_US;
/// How long the median must be stable after a jump before it is adopted.
const STABLE_MIN_US: i64 = 30 * SECOND_US;
/// The log time is set back only if it leads the cluster time by more than this. A smaller lead is absorbed by
/// advancing the log time at half speed.
const AHEAD_US: i64 = 60 * SECOND_US;
/// 2026-12-01. A clock that shows an earlier date is certainly wrong: hosts without a battery-backed clock boot in
/// 1970.
const EARLIEST_US: i64 = 1_796_083_200 * SECOND_US;
/// `status` warns if this host's clock differs from the voters' clocks by more than this.
const OFF_US: i64 = 2 * SECOND_US;

/// The value of `Clocks::offset_us` while the cluster time is unknown.
const UNKNOWN: i64 = i64::MIN;

/// This node's estimate of the cluster time, which is the median of the voters' clocks.
///
/// Each clock is represented as an offset from this host's monotonic clock: `Unix time in µs = steady_us + offset`.
pub(crate) struct Clocks {
    clock: Arc<dyn Clock>,
    /// The offset of the cluster time, or [`UNKNOWN`].
    offset_us: AtomicI64,
    seen: Mutex<ObservedClocks>,
}

/// The results of polling the voters' clocks.
#[derive(Default)]
struct ObservedClocks {
    /// The median's offset, and the monotonic time of its last jump. `None` if in the last poll no majority of the
    /// voters responded, or no majority of the responses agreed with the median.
    median: Option<(i64, i64)>,
    /// True once a median has been adopted.
    agreed: bool,
    /// True once a poll has reached as many voters as a commit needs.
    has_heard_quorum: bool,
    /// How far this host's clock is ahead of the other voters' clocks: the difference of median magnitude.
    ahead_us: i64,
}

impl Clocks {
    /// If `is_log_empty`, this host's clock serves as the cluster time until the first median is known. That is
    /// harmless, because there is no log time yet that a wrong clock could disturb.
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

    /// Returns this host's wall clock, as an offset from its monotonic clock.
    fn own(&self) -> i64 {
        self.clock.now_us().saturating_sub(self.clock.steady_us())
    }

    /// Returns the cluster time, or `None` while it is unknown.
    fn now_us(&self) -> Option<i64> {
        match self.offset_us.load(Ordering::Relaxed) {
            UNKNOWN => None,
            offset => Some(self.clock.steady_us().saturating_add(offset)),
        }
    }

    /// Waits until the cluster time is known, and returns it.
    pub(crate) async fn wait_for_time(&self) -> i64 {
        loop {
            match self.now_us() {
                Some(now_us) => return now_us,
                None => tokio::time::sleep(PERIOD_AT_FIRST).await,
            }
        }
    }

    /// Returns the cluster time or, while that is unknown, this host's time. The result must not be written to the log.
    pub(crate) fn estimate(&self) -> i64 {
        self.now_us().unwrap_or_else(|| self.clock.now_us())
    }

    /// Returns the timestamp for a new entry: the cluster time, or 0 while that is unknown. [`Self::date_undated`]
    /// replaces the 0 later.
    pub(crate) fn stamp(&self) -> i64 {
        self.now_us().unwrap_or(0)
    }

    /// Returns true if the cluster time is unknown, and no poll has reached a quorum yet.
    pub(crate) fn awaits_answers(&self) -> bool {
        self.offset_us.load(Ordering::Relaxed) == UNKNOWN && !self.seen().has_heard_quorum
    }

    /// Stamps each encoded entry whose timestamp is 0 with the cluster time, if that is known.
    pub(crate) fn date_undated(&self, entries: &mut [Bytes]) {
        for encoded in entries.iter_mut().filter(|encoded| Entry::decode_time_us(encoded) == Some(0)) {
            if let (Some(time_us), Ok(entry)) = (self.now_us(), Entry::decode(encoded)) {
                *encoded = Entry { time_us, ..entry }.encode().into();
            }
        }
    }

    /// Bounds a forwarded entry's timestamp: returns [`Self::stamp`] if `time_us` exceeds it by more than [`STEP_US`],
    /// and otherwise `time_us`.
    pub(crate) fn clamp_future_time(&self, time_us: i64) -> i64 {
        let now_us = self.stamp();
        if time_us > now_us.saturating_add(STEP_US) { now_us } else { time_us }
    }

    /// Returns a tick's timestamp: `max(cluster time, previous tick + period_us / 2)`. So a log time that is ahead
    /// advances at half speed until the clocks catch up, and sessions expire even if the clocks are wrong.
    pub(crate) fn tick(&self, log: LogTime, period_us: u64) -> i64 {
        let half = i64::try_from(period_us / 2).unwrap_or(i64::MAX);
        self.stamp().max(log.ticked_at_us.saturating_add(half))
    }

    /// Returns true if the log time must be set back: it leads by more than [`AHEAD_US`], and the median is stable and
    /// a plausible date.
    pub(crate) fn sets_back(&self, log: LogTime) -> bool {
        let Some((median, since)) = self.seen().median else { return false };
        let steady = self.clock.steady_us();
        let now_us = steady.saturating_add(median);
        steady.saturating_sub(since) >= STABLE_MIN_US && now_us >= EARLIEST_US && self.is_ahead(log)
    }

    fn is_ahead(&self, log: LogTime) -> bool {
        self.now_us().is_some_and(|now_us| log.now_us.saturating_sub(now_us) > AHEAD_US)
    }

    /// Updates the median from one poll. `offsets` are the clocks of the other voters that responded. `voters` counts
    /// all voters, including this node if it `votes`. A non-voter's own clock is ignored.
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
        // For an even count, take the lower median: the log time can wait for a slow clock, but can't go back.
        let median = offsets.get(offsets.len().saturating_sub(1) / 2).copied().unwrap_or(own);
        let agree = offsets.iter().filter(|other| other.abs_diff(median) <= SKEW_MAX_US.unsigned_abs()).count();
        if 2 * offsets.len() <= voters || 2 * agree <= offsets.len() {
            seen.median = None;
            return;
        }
        // Track how long the median has been stable. Adopt it if it is the first, is close to the current cluster time,
        // or has been stable for long enough.
        let jumped = seen.median.is_none_or(|(before, _)| before.abs_diff(median) > STEP_US.unsigned_abs());
        let since = if jumped { steady } else { seen.median.map_or(steady, |(_, since)| since) };
        seen.median = Some((median, since));
        let current = self.offset_us.load(Ordering::Relaxed);
        let near = current.abs_diff(median) <= STEP_US.unsigned_abs();
        if !seen.agreed || near || steady.saturating_sub(since) >= STABLE_MIN_US {
            seen.agreed = true;
            self.offset_us.store(median, Ordering::Relaxed);
        }
    }

    /// Polls the voters' clocks forever, starting once the membership is known.
    pub(crate) async fn compare_periodically(self: Arc<Self>, running: Arc<RunningReplica>, addresses: Addresses) {
        if running.strategy.view().wait_for(|view| !view.members.is_empty()).await.is_err() {
            return;
        }
        loop {
            let members = running.members();
            // A chain can commit while most voters are down, so its primary needs only as many clocks as the chain has
            // members.
            let own_chain = running.strategy.chain().filter(|_| running.is_primary());
            let others = members.iter().filter(|member| member.voter && member.disk != running.envelope.from);
            let asked = others.map(|member| async {
                let channel = addresses.member(member).ok()?;
                self.measure_offset(|| channel.clock(RPC_TIMEOUT).map(Result::ok)).await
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

    /// Returns the offset of the remote clock that `ask` reads, assuming that the read occurs halfway through the round
    /// trip. A handshake or pause delays only one direction and skews the result, so a slow sample is repeated once,
    /// and the faster sample is used.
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

    /// Returns how far this host's clock is ahead of the other voters' clocks, as of the last poll. Negative if it is
    /// behind.
    pub(crate) fn ahead_us(&self) -> i64 {
        self.seen().ahead_us
    }

    /// Describes any clock problems, for `status`. Empty if there are none.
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

/// Formats the magnitude of `us` microseconds, such as `90 s`, `12 min` or `7 days`.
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
