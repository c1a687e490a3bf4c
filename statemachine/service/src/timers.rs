//! Timers: deferred method calls. They are part of the replicated state, so every replica runs them at the same log
//! position.
//!
//! The host runs each timer in a separate call ([`StateMachine::timer`](statemachine::StateMachine::timer)), and rolls
//! the call back if it fails. A one-shot timer that returns an error isn't retried. If it panics, or this module
//! version lacks its method, it is retried with backoff, and immediately by the next version. A repeating timer just
//! runs at its next time, and ends when a version without its method takes over.

#[cfg(feature = "calendar")]
mod calendar;
mod declared;
pub(crate) mod dropped;
mod failures;
mod operator;
mod origin;
mod outdated;

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::declared::Schedule;
#[cfg(feature = "calendar")]
pub use self::declared::calendar_schedule;
use self::{
    declared::{IN_CODE, Owner},
    failures::Failures,
    outdated::OutdatedTimers,
};
pub(crate) use self::{
    operator::OPERATOR,
    origin::{Origin, TimerRun, Trigger},
};

/// Sentinel due time of a timer that awaits the response to a fetch.
const NEVER_US: i64 = i64::MAX;
/// Initial retry delay of a failed timer. It doubles with each failure, up to [`DOUBLINGS_MAX`] times.
const RETRY_US: i64 = 60_000_000;
const DOUBLINGS_MAX: u32 = 6;
/// Maximum number of due timers that `next_due` scans for a timer whose method isn't failing.
const DUE_SCAN_MAX: usize = 1_000;

/// The names of a service's timer methods, each with the names of its arguments.
pub(crate) type TimerMethods = &'static [(&'static str, &'static [&'static str])];

/// Identifies a timer. It can be stored in the state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
pub struct TimerId {
    pub(crate) due_us: i64,
    pub(crate) number: u64,
}

/// All timers of a service.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Timers {
    /// Number of the last timer that was set.
    set: u64,
    /// The JSON-encoded call of each timer, ordered by its current due time.
    calls: BTreeMap<TimerId, String>,
    /// Additional state, by timer number, of timers that repeat, have failed, or have received a fetch response.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    details: BTreeMap<u64, TimerDetails>,
    /// The [`Origin`] of each timer, by timer number. Timers set by modules built with release 0.6 or earlier have no
    /// origin.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    origins: BTreeMap<u64, Origin>,
    /// Maps the call of each repeating timer to the timer's number.
    #[serde(skip)]
    repeated: BTreeMap<String, u64>,
    #[serde(skip)]
    outdated: OutdatedTimers,
    #[serde(skip)]
    failures: Failures,
    /// Methods whose last timer failed. Their timers run after all others, because a timer that runs out of fuel ends
    /// the tick.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    failing: BTreeSet<String>,
    /// Log time of the last request or timer, or 0 in a service without tables. Modules built with earlier releases
    /// need a field `ticked_us` to restore the state, and run their migrations with this timestamp.
    #[serde(rename = "ticked_us")]
    pub(crate) last_call_us: i64,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct TimerDetails {
    /// The timer's current due time. The [`TimerId`] that the service holds may contain an outdated due time.
    due_us: i64,
    /// Period of a repeating timer. 0 for a one-shot timer.
    every_us: i64,
    /// Number of failed attempts of a one-shot timer, for the retry backoff.
    failures: u32,
    /// The encoded HTTP response, if the timer is the callback of a fetch.
    answer: Option<Vec<u8>>,
    /// The calendar schedule of a repeating timer. Modules without the feature `calendar` use `every_us` instead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    schedule: Option<String>,
    #[serde(default, skip_serializing_if = "Owner::is_call")]
    owner: Owner,
}

impl TimerDetails {
    /// Returns a repeating timer's first due time after `now_us`, skipping missed runs.
    fn next_us(&self, now_us: i64) -> i64 {
        #[cfg(feature = "calendar")]
        if let Some(due_us) =
            self.schedule.as_ref().and_then(|text| calendar::Schedule::parse(text).ok()?.next_us(now_us))
        {
            return due_us;
        }
        let periods = (now_us.saturating_sub(self.due_us) / self.every_us).saturating_add(1);
        self.due_us.saturating_add(periods.saturating_mul(self.every_us))
    }
}

/// A timer that has been dequeued to run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DueTimer {
    pub(crate) number: u64,
    pub(crate) call: String,
    /// The encoded HTTP response, if the timer is the callback of a fetch.
    pub(crate) answer: Option<Vec<u8>>,
    /// The identity of this run, from which the idempotency keys of its fetches are derived.
    pub(crate) origin: Option<Origin>,
    pub(crate) failures: u32,
    is_repeated: bool,
}

impl Timers {
    pub(crate) fn set(&mut self, due_us: i64, call: String) -> TimerId {
        self.set += 1;
        let timer = TimerId { due_us, number: self.set };
        self.calls.insert(timer, call);
        timer
    }

    /// Returns the origin of a pending timer. If the timer has no origin yet, `derive` computes it from the timer's
    /// call.
    pub(crate) fn ensure_origin(&mut self, timer: TimerId, derive: impl FnOnce(&str) -> Origin) -> Origin {
        *self.origins.entry(timer.number).or_insert_with(|| derive(&self.calls[&timer]))
    }

    /// Sets a timer that runs every `every_us`. If `call` already repeats, only changes its period.
    pub(crate) fn repeat(&mut self, now_us: i64, every_us: i64, call: String) -> TimerId {
        let due_us = now_us.saturating_add(every_us);
        self.set_repeated(call, TimerDetails { due_us, every_us, ..TimerDetails::default() })
    }

    /// Sets a timer by the calendar schedule `text`. If the schedule recurs and `call` already repeats, only changes
    /// that timer's schedule.
    #[cfg(feature = "calendar")]
    pub(crate) fn schedule(&mut self, now_us: i64, text: &str, call: String) -> Result<TimerId, String> {
        // Fast path for an unchanged schedule: a method may set its timer on every call, and parsing a time zone's
        // rules is slow.
        if let Some(&number) = self.repeated.get(&call)
            && self.details[&number].schedule.as_deref() == Some(text)
        {
            return Ok(self.set_repeated(call, self.details[&number].clone()));
        }
        let schedule = calendar::Schedule::parse(text)?;
        let due_us = schedule.next_us(now_us).ok_or_else(|| format!("{text:?} is too far in the future"))?;
        let Some(every_us) = schedule.period_us() else { return Ok(self.set(due_us, call)) };
        let schedule = Some(text.to_owned());
        Ok(self.set_repeated(call, TimerDetails { due_us, every_us, schedule, ..TimerDetails::default() }))
    }

    /// Creates or updates the repeating timer for `call`. An existing timer keeps its number, and also its due time
    /// unless `wanted` has a different period or schedule. Panics if that would override a schedule in the code.
    fn set_repeated(&mut self, call: String, wanted: TimerDetails) -> TimerId {
        let mut existing = self.repeated.get(&call).copied();
        if !self.outdated.is_empty() {
            for number in self.outdated.claim(&call, existing.is_none(), &|number| self.details.contains_key(&number)) {
                if *existing.get_or_insert(number) != number {
                    self.cancel(TimerId { due_us: 0, number });
                }
            }
        }
        let Some(number) = existing else {
            self.set += 1;
            return self.insert(self.set, call, wanted);
        };
        let before = &self.details[&number];
        let timer = TimerId { due_us: before.due_us, number };
        let keeps_times = before.every_us == wanted.every_us && before.schedule == wanted.schedule;
        if keeps_times && self.calls[&timer] == call {
            return timer;
        }
        self.cancel(timer);
        self.insert(
            number,
            call,
            TimerDetails { due_us: if keeps_times { timer.due_us } else { wanted.due_us }, ..wanted },
        )
    }

    /// Sets a timer that becomes due when [`Timers::answer`] delivers the response to its fetch.
    pub(crate) fn await_answer(&mut self, call: String) -> TimerId {
        self.set(NEVER_US, call)
    }

    /// Stores a fetch's response, and schedules the fetch's callback timer for now, unless that timer was cancelled.
    pub(crate) fn answer(&mut self, number: u64, answer: &[u8], now_us: i64) {
        if let Some(call) = self.calls.remove(&TimerId { due_us: NEVER_US, number }) {
            let answer = Some(answer.to_vec());
            self.insert(number, call, TimerDetails { due_us: now_us, answer, ..TimerDetails::default() });
        }
    }

    /// Ends `timer`, and returns whether it existed. Panics if its schedule stands in the code.
    pub(crate) fn cancel(&mut self, timer: TimerId) -> bool {
        assert!(!self.is_in_code(timer.number), "{IN_CODE}");
        let due_us = self.details.remove(&timer.number).map_or(timer.due_us, |details| details.due_us);
        let Some(call) = self.calls.remove(&TimerId { due_us, ..timer }) else { return false };
        self.failures.remove(timer.number);
        self.origins.remove(&timer.number);
        if self.repeated.get(&call) == Some(&timer.number) {
            self.repeated.remove(&call);
        }
        true
    }

    /// Returns the timers that are due, in order.
    fn due(&self, now_us: i64) -> impl Iterator<Item = TimerId> {
        self.calls.keys().copied().take_while(move |timer| timer.due_us <= now_us)
    }

    /// Returns the due timer to run next, preferring timers whose method isn't failing.
    pub(crate) fn next_due(&self, now_us: i64) -> Option<TimerId> {
        let is_failing = |timer: &TimerId| self.failing.contains(method_of(&self.calls[timer]));
        let other = self.due(now_us).take(DUE_SCAN_MAX).find(|timer| !is_failing(timer));
        other.or_else(|| self.due(now_us).next())
    }

    /// Dequeues `timer` to run it. A repeating timer is rescheduled for its next time.
    pub(crate) fn take(&mut self, timer: TimerId, now_us: i64) -> Option<DueTimer> {
        let (call, number) = (self.calls.remove(&timer)?, timer.number);
        let mut details = self.details.remove(&number).unwrap_or_default();
        let (answer, failures, is_repeated) = (details.answer.take(), details.failures, details.every_us > 0);
        let origin = if is_repeated {
            self.insert(number, call.clone(), TimerDetails { due_us: details.next_us(now_us), ..details });
            self.origins.get(&number).map(|origin| origin.at(timer.due_us))
        } else {
            self.origins.remove(&number)
        };
        Some(DueTimer { number, call, answer, origin, failures, is_repeated })
    }

    /// Assigns an [`Origin`] to a repeating timer that an earlier release set without an origin. Only later runs use
    /// it.
    pub(crate) fn adopt(&mut self, timer: &DueTimer, entry: &statemachine::Context) {
        if timer.is_repeated && timer.origin.is_none() {
            self.origins.insert(timer.number, Origin::of_entry(entry, timer.number));
        }
    }

    /// Whether `timer`'s call may have been encoded by another module version, and so needs conversion before it runs.
    pub(crate) fn may_be_outdated(&self, timer: &DueTimer) -> bool {
        timer.is_repeated && !self.outdated.is_empty()
    }

    /// Records a successful run, clearing the failure state of the timer and of its method.
    pub(crate) fn succeeded(&mut self, number: u64, call: &str) {
        self.failures.remove(number);
        if !self.failing.is_empty() {
            self.failing.remove(method_of(call));
        }
    }

    /// Records a failed run. A one-shot timer is rescheduled with exponential backoff, unless it returned an error and
    /// isn't a workflow step. A repeating timer just runs at its next time.
    pub(crate) fn failed(&mut self, timer: DueTimer, reason: &str, now_us: i64) {
        let DueTimer { number, call, answer, origin, failures, is_repeated } = timer;
        let is_step = is_step(&call);
        let has_returned_error = reason.starts_with("refused: ") && !is_step;
        if !has_returned_error {
            self.failing.insert(method_of(&call).to_owned());
        }
        if !has_returned_error && !is_repeated {
            let due_us = now_us.saturating_add(RETRY_US << failures.min(DOUBLINGS_MAX));
            let failures = failures.saturating_add(1);
            self.origins.extend(origin.map(|origin| (number, origin)));
            self.insert(number, call, TimerDetails { due_us, failures, answer, ..TimerDetails::default() });
        }
        match self.details.get(&number) {
            Some(details) => self.failures.add(number, reason, details.every_us, is_step),
            None => self.failures.remove(number),
        }
    }

    /// Makes each failed timer whose call begins with `prefix` due immediately.
    pub(crate) fn retry_failed(&mut self, prefix: &str) {
        for number in self.failures.numbers() {
            let Some(details) = self.details.get_mut(&number) else { continue };
            let timer = TimerId { due_us: details.due_us, number };
            if self.calls.get(&timer).is_some_and(|call| call.starts_with(prefix))
                && let Some(call) = self.calls.remove(&timer)
            {
                details.due_us = 0;
                self.calls.insert(TimerId { due_us: 0, number }, call);
            }
        }
    }

    /// Rebuilds derived state after a restore. Removes repeating timers whose method isn't in `methods`, if these are
    /// known. Makes failed one-shot timers due, because the new module version may have fixed the failure.
    pub(crate) fn restored(&mut self, methods: Option<TimerMethods>) {
        self.failing.clear();
        let call_of = |number: u64, details: &TimerDetails| {
            let call = self.calls.get(&TimerId { due_us: details.due_us, number });
            call.filter(|call| methods.is_none_or(|methods| arguments_of(call, methods).is_some()))
        };
        let repeated = self.details.iter().filter(|(_, details)| details.every_us > 0);
        self.repeated =
            repeated.filter_map(|(&number, details)| Some((call_of(number, details)?.clone(), number))).collect();
        let removed = self.details.extract_if(.., |number, details| match details.every_us {
            0 => details.failures > 0,
            _ => call_of(*number, details).is_none(),
        });
        for (number, details) in removed.collect::<Vec<_>>() {
            let call = self.calls.remove(&TimerId { due_us: details.due_us, number });
            if let Some(call) = call.filter(|_| details.every_us == 0) {
                self.insert(number, call, TimerDetails { due_us: 0, ..details });
            } else {
                self.origins.remove(&number);
            }
        }
    }

    /// Records the restored repeating timers whose calls this module version encodes differently, according to
    /// `convert`.
    pub(crate) fn find_outdated(&mut self, methods: TimerMethods, convert: fn(&str) -> Option<String>) {
        for (call, number) in &self.repeated {
            let converted = convert(call);
            if converted.as_ref() != Some(call) {
                self.outdated.add(*number, call, converted.as_deref(), arguments_of(call, methods).unwrap_or_default());
            }
        }
    }

    fn insert(&mut self, number: u64, call: String, details: TimerDetails) -> TimerId {
        if details.every_us > 0 && !self.repeated.contains_key(&call) {
            self.repeated.insert(call.clone(), number);
        }
        let timer = TimerId { due_us: details.due_us, number };
        self.calls.insert(timer, call);
        self.details.insert(number, details);
        timer
    }
}

/// Returns the argument names of the method that `call` invokes. None if `methods` has no such method.
fn arguments_of(call: &str, methods: TimerMethods) -> Option<&'static [&'static str]> {
    methods.iter().find(|(method, _)| *method == method_of(call)).map(|(_, arguments)| *arguments)
}

/// Returns the name of the method in a timer's call, such as `{"clean":{"lot":7}}` or `"clean"`.
fn method_of(call: &str) -> &str {
    call.split('"').nth(1).unwrap_or_default()
}

/// Whether `call` resumes a TypeScript workflow run. The run would hang without this timer, so neither a rejected
/// commit nor an operator may end it.
fn is_step(call: &str) -> bool {
    method_of(call).starts_with("$run:")
}

#[cfg(test)]
mod tests;
