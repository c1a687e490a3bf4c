//! Estimates how long the machine needs for the requests that this node has admitted to the log, and limits that time.
//!
//! An entry in the log must be executed, even if its client has gone, and all later entries wait for it. So a request
//! enters the log only while the backlog is within a budget. Its cost is the time that earlier requests of its method
//! took. That estimate may be wrong, so each method also has a window, as in TCP's slow start: it may have twice as many
//! requests in the log as it recently had. Times are in seconds.
//!
//! Requests also pile up while a disk hangs, or the majority is far or lost. The machine then has *pauses*: requests are
//! in the log, but none is committed. It isn't blamed during a pause, nor for the burst of entries that follows one. The
//! durations here only weigh measurements, and end no call.

use std::time::{Duration, Instant};

/// The work that one node may have in the log. Three busy nodes have about 100 ms together.
const BUDGET: f64 = 0.04;
/// If replication is slow, the machine runs out of entries while requests wait. The budget then grows by the idle time:
/// for each pause by at most this much plus its growth so far, so that an election has little effect and a lasting
/// distance soon has enough, and by at most this much in all.
const EXTRA_STEP_MAX: f64 = 0.025;
const EXTRA_MAX: f64 = 1.0;
/// How fast the extra budget shrinks. It is stable if the machine is idle for this part of its busy time.
const EXTRA_DECAY: f64 = 1.0 / 8.0;
/// A method's cost is *known* if its mean rests on this many recent executions.
const KNOWN_EXECUTIONS: f64 = 7.0;
/// The smallest window of a method whose cost isn't known, and of one whose cost is.
const WINDOW_UNKNOWN: u32 = 8;
const WINDOW_MIN: u32 = 64;
/// Each execution multiplies a method's longest duration by this factor, so that an old outlier is forgotten.
const LONGEST_DECAY: f64 = 1.0 - 1.0 / 5_000.0;
/// Windows follow the last two periods of this length, and the reported shares of time halve with each.
const PERIOD: Duration = Duration::from_secs(2);
/// The time over which the machine's utilisation is averaged.
const UTILISATION_TIME: f64 = 0.1;
/// From this utilisation on, the machine counts as the reason why requests wait.
const SATURATED: f64 = 0.5;
/// A longer time without entries is a pause. A turn of queries is shorter.
const PAUSE_MIN: Duration = Duration::from_millis(150);
/// After a pause of this length, a full queue is blamed on replication. This only chooses the error, and ends nothing.
const STALL_MIN: Duration = Duration::from_secs(1);
/// After a pause, the machine may work for this many times as long, up to a maximum, before it is blamed.
const CATCH_UP_RATIO: u32 = 3;
const CATCH_UP_MAX: Duration = Duration::from_secs(3);
/// The smallest part of the machine's time that this node's requests are assumed to get.
const OWN_SHARE_MIN: f64 = 0.25;
/// How long a node counts as overloaded after the last sign of it.
const OVERLOADED_LATELY: Duration = Duration::from_secs(3);

/// Numbers the methods of the active module from 1. 0 stands for requests whose method is unknown.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct MethodId(pub usize);

/// A request's part of the backlog.
#[derive(Debug, Clone, Copy)]
pub struct Charge {
    method: MethodId,
    /// How many requests of the method were in the log with this one.
    depth: u32,
}

/// Estimates the cost of a method. A single long execution, as when the process was suspended, changes it little.
#[derive(Debug, Clone, Default)]
struct CostEstimate {
    /// The sum and number of recent durations. Their mean includes long executions that recur.
    time: f64,
    count: f64,
    /// The longest recent duration. It stays out of `time` and `count` until a longer one takes its place.
    longest: Option<f64>,
    /// A moving average that ignores outliers. It follows a method that has become expensive within a few executions.
    latest: f64,
}

impl CostEstimate {
    fn add(&mut self, took: f64) {
        if self.count >= 2_048.0 || self.time >= 2.0 {
            (self.time, self.count) = (self.time / 2.0, self.count / 2.0);
        }
        if let Some(longest) = self.longest {
            (self.time, self.count) = (self.time + took.min(longest), self.count + 1.0);
        }
        self.longest = Some(took.max(LONGEST_DECAY * self.longest.unwrap_or_default()));
        self.latest += (took.min(16.0 * self.latest + 0.001) - self.latest) / 16.0;
    }

    fn is_known(&self) -> bool {
        self.count >= KNOWN_EXECUTIONS
    }

    fn cost(&self) -> f64 {
        let mean = if self.count > 0.0 { self.time / self.count } else { self.longest.unwrap_or_default() };
        self.latest.max(mean)
    }
}

#[derive(Debug, Clone, Default)]
struct MethodLoad {
    estimate: CostEstimate,
    /// How many requests of the method are admitted and not applied yet.
    in_log: u32,
    /// The highest [`Charge::depth`] of an applied request, in this period and in the one before.
    depths: [u32; 2],
    /// The time that the method has taken: in all, and recently.
    total: f64,
    recent: f64,
}

impl MethodLoad {
    fn window(&self) -> u32 {
        let min = if self.estimate.is_known() { WINDOW_MIN } else { WINDOW_UNKNOWN };
        min.max(2 * self.depths[0].max(self.depths[1]))
    }
}

/// How the machine's time is used.
#[derive(Debug, Clone, Default)]
pub struct TimeUse {
    pub is_overloaded: bool,
    /// Indexed by [`MethodId`].
    pub methods: Vec<MethodUse>,
    /// The part of the recent busy time that queries have taken.
    pub query_share: f64,
}

/// What the requests of this node's clients for one method take.
#[derive(Debug, Clone, Copy, Default)]
pub struct MethodUse {
    /// How many requests are admitted and not applied yet.
    pub in_log: u32,
    pub total_seconds: f64,
    /// The method's part of the recent busy time.
    pub share: f64,
}

/// The admitted requests that aren't applied yet, and the load of the machine.
#[derive(Debug, Default)]
pub struct Backlog {
    methods: Vec<MethodLoad>,
    /// The estimated time for all admitted requests.
    work: f64,
    /// What the budget has beyond [`BUDGET`].
    extra: f64,
    /// Since when the budget holds requests back, if it did so after the last results.
    limited_since: Option<Instant>,
    /// When the machine last reported results, and its total times for entries and for queries then.
    reported: Option<(Instant, f64, f64)>,
    /// The time for this node's requests since the last results.
    own_time: f64,
    /// The part of the time in which the machine works: in all, and for this node's requests.
    utilisation: f64,
    own_utilisation: f64,
    /// The machine's recent busy time: in all, and for queries.
    recent_busy: f64,
    recent_queries: f64,
    /// When the machine began the batch of entries that it is applying. None between batches.
    batch_began: Option<Instant>,
    /// Since when admitted requests have been in the log without any results.
    awaited_since: Option<Instant>,
    /// The length of the pause since the last results, or 0.
    paused: f64,
    /// Until when the machine works off what has piled up during pauses.
    catches_up_until: Option<Instant>,
    period_began: Option<Instant>,
    overloaded_at: Option<Instant>,
}

impl Backlog {
    fn method(&mut self, MethodId(index): MethodId) -> &mut MethodLoad {
        if self.methods.len() <= index {
            self.methods.resize_with(index + 1, MethodLoad::default);
        }
        &mut self.methods[index]
    }

    /// Adds a request to the backlog. None if it must wait.
    pub fn admit(&mut self, method: MethodId, now: Instant) -> Option<Charge> {
        if self.work >= BUDGET + self.extra {
            self.limited_since.get_or_insert(now);
            return None;
        }
        let load = self.method(method);
        if load.in_log >= load.window() {
            return None;
        }
        load.in_log += 1;
        let (depth, cost) = (load.in_log, load.estimate.cost());
        self.work += cost;
        self.awaited_since.get_or_insert(now);
        Some(Charge { method, depth })
    }

    /// Removes a request from the backlog, whether it was applied or not.
    pub fn release(&mut self, charge: Charge) {
        let load = self.method(charge.method);
        assert!(load.in_log > 0, "{charge:?} is released, but its method has no request in the log");
        load.in_log -= 1;
        let cost = load.estimate.cost();
        self.work = (self.work - cost).max(0.0);
    }

    /// Records that the machine has got committed entries, which may end a pause.
    pub fn begin_batch(&mut self, now: Instant) {
        self.batch_began = Some(now);
        let waited = self.awaited_since.map(|since| now.saturating_duration_since(since));
        if let Some(pause) = waited.filter(|waited| *waited >= PAUSE_MIN) {
            self.paused = pause.as_secs_f64();
            self.catches_up_until = self.catches_up_until.max(Some(now + CATCH_UP_MAX.min(CATCH_UP_RATIO * pause)));
        }
    }

    pub const fn end_batch(&mut self) {
        self.batch_began = None;
    }

    /// Learns from an applied request. `took` is None if the module didn't execute it, for example a repeated one.
    pub fn on_applied(&mut self, charge: Charge, took: Option<Duration>) {
        let load = self.method(charge.method);
        load.depths[0] = load.depths[0].max(charge.depth);
        if let Some(took) = took.map(|took| took.as_secs_f64()) {
            load.estimate.add(took);
            (load.total, load.recent) = (load.total + took, load.recent + took);
            self.own_time += took;
        }
    }

    /// Updates the estimates after some entries were applied. `executed` and `queried` are the machine's total times
    /// for entries and for queries.
    pub fn on_results(&mut self, now: Instant, executed: Duration, queried: Duration) {
        self.work = self.methods.iter().map(|load| f64::from(load.in_log) * load.estimate.cost()).sum();
        self.awaited_since = self.methods.iter().any(|load| load.in_log > 0).then_some(now);
        let paused = std::mem::take(&mut self.paused);
        let (executed, queried) = (executed.as_secs_f64(), queried.as_secs_f64());
        let (own_time, limited_since) = (std::mem::take(&mut self.own_time), self.limited_since.take());
        let Some((before, executed_before, queried_before)) = self.reported.replace((now, executed, queried)) else {
            return;
        };
        let seconds_since = |then| now.saturating_duration_since(then).as_secs_f64();
        let (passed, queries) = (seconds_since(before), queried - queried_before);
        let busy = executed - executed_before + queries;
        let weight = (passed / UTILISATION_TIME).min(1.0);
        let average = |old: f64, time: f64| (old * (1.0 - weight) + time / passed.max(UTILISATION_TIME)).min(1.0);
        self.utilisation = average(self.utilisation, busy);
        self.own_utilisation = average(self.own_utilisation, own_time);
        (self.recent_busy, self.recent_queries) = (self.recent_busy + busy, self.recent_queries + queries);
        let change = match limited_since {
            Some(since) => (seconds_since(since) - busy).clamp(0.0, EXTRA_STEP_MAX + self.extra) - busy * EXTRA_DECAY,
            None => -(passed - paused) * EXTRA_DECAY,
        };
        self.extra = (self.extra + change).clamp(0.0, EXTRA_MAX);
    }

    /// Begins another period if the current one is over.
    pub fn advance(&mut self, now: Instant) {
        let passed = now.saturating_duration_since(*self.period_began.get_or_insert(now));
        if passed < PERIOD {
            return;
        }
        self.period_began = Some(now);
        for load in &mut self.methods {
            load.depths = [0, if passed < 2 * PERIOD { load.depths[0] } else { 0 }];
            load.recent /= 2.0;
        }
        (self.recent_busy, self.recent_queries) = (self.recent_busy / 2.0, self.recent_queries / 2.0);
    }

    /// Forgets what was learned about the methods, because another module is active.
    pub fn forget_methods(&mut self) {
        for load in &mut self.methods {
            *load = MethodLoad { in_log: load.in_log, ..MethodLoad::default() };
        }
        self.work = 0.0;
    }

    /// The estimated time for one request of a method. 0 if none was executed yet.
    pub fn cost(&self, MethodId(index): MethodId) -> f64 {
        self.methods.get(index).map_or(0.0, |load| load.estimate.cost())
    }

    /// Whether the machine is the reason why requests wait, and not the disks or the network.
    pub fn is_saturated(&self, now: Instant) -> bool {
        let has_entries = self.batch_began.is_some() || self.has_recent_results(now);
        self.utilisation >= SATURATED && has_entries && !self.is_catching_up(now)
    }

    /// Whether the machine is saturated, or is in one long execution that its utilisation doesn't include yet.
    pub fn is_busy(&self, now: Instant) -> bool {
        let is_long = self.batch_began.is_some_and(|began| now >= began + PAUSE_MIN) && !self.has_recent_results(now);
        self.is_saturated(now) || (is_long && !self.is_catching_up(now))
    }

    /// Whether admitted requests have waited for [`STALL_MIN`] while the machine got no entries.
    pub fn is_stalled(&self, now: Instant) -> bool {
        self.batch_began.is_none() && self.awaited_since.is_some_and(|since| now >= since + STALL_MIN)
    }

    fn has_recent_results(&self, now: Instant) -> bool {
        self.reported.is_some_and(|(at, ..)| now < at + PAUSE_MIN)
    }

    fn is_catching_up(&self, now: Instant) -> bool {
        self.catches_up_until.is_some_and(|until| now < until)
    }

    /// Estimates how long a request waits for its execution behind the backlog and `ahead` seconds of other requests
    /// of this node. The machine also works for other nodes, and answers queries.
    pub fn wait_behind(&self, ahead: f64) -> Duration {
        let share = (self.own_utilisation / self.utilisation.max(SATURATED)).clamp(OWN_SHARE_MIN, 1.0);
        Duration::from_secs_f64((self.work + ahead.max(0.0)) / share)
    }

    /// Records that a request was refused, or has waited for long, because the machine is busy.
    pub fn note_overload(&mut self, now: Instant) {
        self.overloaded_at = Some(now);
    }

    pub fn time_use(&self, now: Instant) -> TimeUse {
        let share = |time: f64| if self.recent_busy > 0.0 { (time / self.recent_busy).min(1.0) } else { 0.0 };
        TimeUse {
            is_overloaded: self.overloaded_at.is_some_and(|at| now.saturating_duration_since(at) < OVERLOADED_LATELY),
            methods: self
                .methods
                .iter()
                .map(|load| MethodUse { in_log: load.in_log, total_seconds: load.total, share: share(load.recent) })
                .collect(),
            query_share: share(self.recent_queries),
        }
    }
}

#[cfg(test)]
#[path = "backlog_tests.rs"]
mod tests;
