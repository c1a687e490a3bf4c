//! Estimates and limits the state machine's execution time for the requests that this node has admitted to the log.
//!
//! A logged entry must be executed even if its client has gone, and all later entries wait for it. So a request is
//! admitted only while the backlog is within a time budget. Its cost is estimated from earlier requests of the same
//! method. The estimate may be wrong, so each method also has a window, as in TCP slow start: it may have twice as many
//! requests in flight as it recently had. All `f64` times are in seconds.
//!
//! Requests also pile up while a disk hangs, or the quorum is distant or lost. The state machine then sees a *pause*:
//! requests are in flight, but none commits. It doesn't count as overloaded during a pause, or during the burst of
//! entries that follows. The durations here only interpret measurements; none is a timeout.

use std::time::{Duration, Instant};

/// Base limit on the estimated execution time of one node's in-flight requests, in seconds. Three busy nodes total 120
/// ms.
const BUDGET: f64 = 0.04;
/// With slow replication, the state machine idles while requests are held, so the budget grows by the idle time. Each
/// increase is at most `EXTRA_STEP_MAX + extra`: an election has little effect, while lasting latency grows the budget
/// exponentially.
const EXTRA_STEP_MAX: f64 = 0.025;
/// Upper bound of the extra budget, in seconds.
const EXTRA_MAX: f64 = 1.0;
/// Decay rate of the extra budget. The budget is in equilibrium when `idle time = EXTRA_DECAY * busy time`.
const EXTRA_DECAY: f64 = 1.0 / 8.0;
/// A method's cost is *known* once its mean is based on this many executions.
const KNOWN_EXECUTIONS: f64 = 7.0;
/// Minimum window, in requests, of a method whose cost isn't known yet.
const WINDOW_UNKNOWN: u32 = 8;
/// Minimum window of a method whose cost is known.
const WINDOW_MIN: u32 = 64;
/// Each execution multiplies a method's longest duration by this factor, so that an old outlier is forgotten.
const LONGEST_DECAY: f64 = 1.0 - 1.0 / 5_000.0;
/// Measurement period. Windows depend on the current and the previous period, and the recent times halve each period.
const PERIOD: Duration = Duration::from_secs(2);
/// Time constant of the moving averages of utilisation, in seconds.
const UTILISATION_TIME: f64 = 0.1;
/// Utilisation at which the state machine counts as the bottleneck.
const SATURATED: f64 = 0.5;
/// Minimum wait for committed entries that counts as a pause. It exceeds the longest time slice for queries.
const PAUSE_MIN: Duration = Duration::from_millis(150);
/// After a pause this long, a full queue is attributed to replication. This only selects the error; it is no timeout.
const STALL_MIN: Duration = Duration::from_secs(1);
/// After a pause, the state machine doesn't count as saturated for `min(CATCH_UP_RATIO * pause, CATCH_UP_MAX)`.
const CATCH_UP_RATIO: u32 = 3;
const CATCH_UP_MAX: Duration = Duration::from_secs(3);
/// Lower bound on the assumed fraction of the state machine's time that this node's requests get.
const OWN_SHARE_MIN: f64 = 0.25;
/// How long the node reports overload after the last [`Backlog::note_overload`].
const OVERLOADED_LATELY: Duration = Duration::from_secs(3);

/// Identifies a method of the active module, starting at 1. 0 stands for requests whose method is unknown.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct MethodId(pub usize);

/// An admitted request's claim on the [`Backlog`], to be returned with [`Backlog::release`].
#[derive(Debug, Clone, Copy)]
pub struct Charge {
    method: MethodId,
    /// Number of the method's in-flight requests at admission, including this request.
    depth: u32,
}

/// Estimates a method's execution time. Robust against a single outlier, such as from a suspended process.
#[derive(Debug, Clone, Default)]
struct CostEstimate {
    /// The sum and count of recent durations. Their mean includes long executions that recur.
    time: f64,
    count: f64,
    /// The longest recent duration. It is excluded from `time` and `count` until a longer duration replaces it.
    longest: Option<f64>,
    /// A moving average that clamps outliers. It adapts within a few executions when a method becomes expensive.
    latest: f64,
}

impl CostEstimate {
    fn add(&mut self, took: f64) {
        // Halve the weight of old samples, so that the mean follows changes.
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
    /// The highest [`Charge::depth`] of an applied request, in the current and the previous period.
    depths: [u32; 2],
    /// The method's execution time: cumulative, and halved every [`PERIOD`].
    total: f64,
    recent: f64,
}

impl MethodLoad {
    fn window(&self) -> u32 {
        let min = if self.estimate.is_known() { WINDOW_MIN } else { WINDOW_UNKNOWN };
        min.max(2 * self.depths[0].max(self.depths[1]))
    }
}

/// A breakdown of the state machine's busy time.
#[derive(Debug, Clone, Default)]
pub struct TimeUse {
    pub is_overloaded: bool,
    /// Indexed by [`MethodId`].
    pub methods: Vec<MethodUse>,
    /// The fraction of recent busy time spent on queries.
    pub query_share: f64,
}

/// The load of one method, counting only requests that this node admitted.
#[derive(Debug, Clone, Copy, Default)]
pub struct MethodUse {
    /// How many requests are admitted and not applied yet.
    pub in_log: u32,
    pub total_seconds: f64,
    /// The method's fraction of recent busy time.
    pub share: f64,
}

/// Tracks the requests that are admitted but not yet applied, and the state machine's load.
#[derive(Debug, Default)]
pub struct Backlog {
    methods: Vec<MethodLoad>,
    /// Estimated execution time of all admitted requests, in seconds.
    work: f64,
    /// Budget in addition to [`BUDGET`], which compensates for replication latency.
    extra: f64,
    /// When the budget first blocked a request since the last [`Self::on_results`].
    limited_since: Option<Instant>,
    /// The arguments of the last [`Self::on_results`]: `(now, executed, queried)`.
    reported: Option<(Instant, f64, f64)>,
    /// Execution time of this node's requests since the last [`Self::on_results`].
    own_time: f64,
    /// The fraction of time that the state machine is busy: overall, and with this node's requests.
    utilisation: f64,
    own_utilisation: f64,
    /// The state machine's busy time, halved every [`PERIOD`]: overall, and with queries.
    recent_busy: f64,
    recent_queries: f64,
    /// When the state machine began its current batch of entries. `None` between batches.
    batch_began: Option<Instant>,
    /// Since when requests have been in flight without any entry being applied.
    awaited_since: Option<Instant>,
    /// Length of the pause since the last [`Self::on_results`], or 0.
    paused: f64,
    /// End of the grace period in which the state machine works off the entries that piled up during pauses.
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

    /// Admits a request. Returns `None` if the budget or the method's window is exhausted.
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

    /// Records that the state machine has received committed entries, which may end a pause.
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

    /// Updates the method's window and cost estimate. `took` is `None` if the module didn't execute the request, for
    /// example a duplicate.
    pub fn on_applied(&mut self, charge: Charge, took: Option<Duration>) {
        let load = self.method(charge.method);
        load.depths[0] = load.depths[0].max(charge.depth);
        if let Some(took) = took.map(|took| took.as_secs_f64()) {
            load.estimate.add(took);
            (load.total, load.recent) = (load.total + took, load.recent + took);
            self.own_time += took;
        }
    }

    /// Updates the utilisation and the budget after entries were applied. `executed` and `queried` are the state
    /// machine's cumulative times for entries and for queries.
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
        // If the budget blocked requests, grow it by the idle time since then. Otherwise let it decay, except for a
        // pause.
        let change = match limited_since {
            Some(since) => (seconds_since(since) - busy).clamp(0.0, EXTRA_STEP_MAX + self.extra) - busy * EXTRA_DECAY,
            None => -(passed - paused) * EXTRA_DECAY,
        };
        self.extra = (self.extra + change).clamp(0.0, EXTRA_MAX);
    }

    /// Starts a new measurement period if the current period is over.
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

    /// Resets the cost estimates and windows. Called when another module becomes active.
    pub fn forget_methods(&mut self) {
        for load in &mut self.methods {
            *load = MethodLoad { in_log: load.in_log, ..MethodLoad::default() };
        }
        self.work = 0.0;
    }

    /// Returns the estimated execution time of one request of a method, in seconds. 0 if none has been executed.
    pub fn cost(&self, MethodId(index): MethodId) -> f64 {
        self.methods.get(index).map_or(0.0, |load| load.estimate.cost())
    }

    /// Returns true if the state machine is the bottleneck, rather than the disks or the network.
    pub fn is_saturated(&self, now: Instant) -> bool {
        let has_entries = self.batch_began.is_some() || self.has_recent_results(now);
        self.utilisation >= SATURATED && has_entries && !self.is_catching_up(now)
    }

    /// Returns true if the state machine is saturated, or is in a long execution that its utilisation doesn't reflect
    /// yet.
    pub fn is_busy(&self, now: Instant) -> bool {
        let is_long = self.batch_began.is_some_and(|began| now >= began + PAUSE_MIN) && !self.has_recent_results(now);
        self.is_saturated(now) || (is_long && !self.is_catching_up(now))
    }

    /// Returns true if admitted requests have waited for `STALL_MIN` while the state machine received no entries.
    pub fn is_stalled(&self, now: Instant) -> bool {
        self.batch_began.is_none() && self.awaited_since.is_some_and(|since| now >= since + STALL_MIN)
    }

    fn has_recent_results(&self, now: Instant) -> bool {
        self.reported.is_some_and(|(at, ..)| now < at + PAUSE_MIN)
    }

    fn is_catching_up(&self, now: Instant) -> bool {
        self.catches_up_until.is_some_and(|until| now < until)
    }

    /// Estimates a request's queueing delay behind the backlog and `ahead` seconds of this node's other requests.
    /// Scales the delay up, because the state machine also executes queries and other nodes' requests.
    pub fn wait_behind(&self, ahead: f64) -> Duration {
        let share = (self.own_utilisation / self.utilisation.max(SATURATED)).clamp(OWN_SHARE_MIN, 1.0);
        Duration::from_secs_f64((self.work + ahead.max(0.0)) / share)
    }

    /// Records that a request was rejected or long delayed because the state machine is busy.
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
