//! Derives idempotency keys, so that a timer that runs again after a restore from backup resends its HTTP requests with
//! their original keys.
//!
//! A server silently drops a request whose key it has seen. So different requests must never share a key, and in doubt
//! a request gets a new key. Log indexes and timer numbers can't identify a request, because a restored cluster reuses
//! them for other work. Instead, each timer has an [`Origin`]:
//!
//! - For a timer set by a client's request or by a schedule in the code, it derives from the log entry's random seed,
//!   which is unique across histories.
//! - For a timer set by another timer, it derives from the parent's origin and fetch response, and from the new timer's
//!   call and [`Trigger`].
//!
//! A request's key derives from the origin of the timer that awaits the response.

use std::{collections::BTreeMap, hash::Hasher as _};

use serde::{Deserialize, Serialize};

use super::is_step;

/// A 128-bit id of a timer, unique across clusters and restores, from which idempotency keys are derived. Origins never
/// leave the module, so users can't craft requests with colliding keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Origin(u64, u64);

impl Origin {
    /// Derives a unique origin for the timer `number` from the log entry's seed and index.
    pub(crate) fn of_entry(entry: &statemachine::Context, number: u64) -> Self {
        let seed = u128::from_le_bytes(entry.seed);
        Self(seed as u64, (seed >> 64) as u64).derive(&[&entry.index.to_le_bytes(), &number.to_le_bytes()])
    }

    /// Derives a unique origin for the timer `number` from the seed of the log entry that initialises the module.
    pub(super) fn of_setup(number: u64) -> Self {
        Self(0, 0).derive(&[&statemachine::setup::next_seed(), &number.to_le_bytes()])
    }

    /// Derives the origin of a repeating timer's run at `due_us`.
    pub(super) fn at(self, due_us: i64) -> Self {
        self.derive(&[b"run", &due_us.to_le_bytes()])
    }

    /// Returns the idempotency key of the HTTP request whose response the timer awaits.
    pub(crate) fn key(self) -> String {
        let Self(high, low) = self.derive(&[b"key"]);
        format!("{high:016x}{low:016x}")
    }

    /// Hashes `parts` by SipHash-2-4, with this origin as the key. SHA-256 would take too much fuel for long bodies.
    #[expect(deprecated, reason = "the replacement takes no key, and may change with the compiler")]
    fn derive(self, parts: &[&[u8]]) -> Self {
        let mut hasher = std::hash::SipHasher::new_with_keys(self.0, self.1);
        for part in parts {
            hasher.write(&(part.len() as u64).to_le_bytes());
            hasher.write(part);
        }
        let high = hasher.finish();
        hasher.write(&[1]);
        Self(high, hasher.finish())
    }
}

/// The event that makes a new timer due.
#[derive(Clone, Copy)]
pub(crate) enum Trigger<'a> {
    /// The timer is due at once.
    Now,
    /// A log time. The time is hashed into the origin: a daily timer that reschedules itself skips days after a
    /// restore, and would otherwise reuse the keys of the skipped days.
    Time(i64),
    /// The response to this encoded HTTP request.
    Answer(&'a [u8]),
}

/// Derives an [`Origin`] for each timer that the currently running timer sets.
pub(crate) struct TimerRun {
    origin: Origin,
    /// How many timers with the same call and trigger this run has set. Counting only identical timers keeps each
    /// origin stable if a re-execution sets more or fewer other timers.
    counts: BTreeMap<Origin, u64>,
}

impl TimerRun {
    pub(crate) fn new(origin: Origin) -> Self {
        Self { origin, counts: BTreeMap::new() }
    }

    /// Returns the key of the request whose response the running timer has. None once the run has derived an origin,
    /// which replaces its own.
    pub(crate) fn first_key(&self) -> Option<String> {
        self.counts.is_empty().then(|| self.origin.key())
    }

    /// Returns the origin of a new timer. `answer` is the fetch response that the running timer received, if any.
    pub(crate) fn next_origin(&mut self, answer: Option<&[u8]>, call: &str, trigger: Trigger<'_>) -> Origin {
        // Hash the response lazily, because most runs set no timer.
        if let Some(answer) = answer.filter(|_| self.counts.is_empty()) {
            // Hash only success and body: the response to a retry has other headers, such as `Date`, and may have the
            // status 200 instead of 201.
            let head_bytes = answer.windows(2).position(|bytes| bytes == b"\n\n").unwrap_or(0);
            let is_success = answer.starts_with(b":status: 2");
            self.origin = self.origin.derive(&[b"answer", &[u8::from(is_success)], &answer[head_bytes..]]);
        }
        let call = without_start_time(call).as_bytes();
        let shared = match trigger {
            Trigger::Now => self.origin.derive(&[b"now", call]),
            Trigger::Time(due_us) => self.origin.derive(&[b"time", call, &due_us.to_le_bytes()]),
            Trigger::Answer(request) => self.origin.derive(&[b"request", call, request]),
        };
        let count = self.counts.entry(shared).or_default();
        *count += 1;
        shared.derive(&[&count.to_le_bytes()])
    }
}

/// Truncates a workflow step's call after the run id. The run's start time follows there (see `wakeCall` in the
/// TypeScript engine), and differs if a re-executed timer starts the run again.
fn without_start_time(call: &str) -> &str {
    if is_step(call) { call.rsplit_once(",\"since\":").map_or(call, |(run, _)| run) } else { call }
}
