//! Derives idempotency keys, so that a timer that runs again after a restore repeats its requests with their first keys.
//!
//! A server silently drops a request whose key it knows. So different requests must never share a key, and in doubt a
//! request gets a new one. Log indexes and timer numbers can't identify a request, because a restored cluster uses them
//! again for other work. Instead, each timer has an [`Origin`]:
//!
//! - A timer that a client's request sets gets it from the random seed of the log entry, which no other history has.
//! - A timer that another timer sets gets it from that timer's origin and answer, and from its own call and [`Trigger`].
//!
//! The key of a timer's request comes from the origin of the timer that waits for the answer.

use std::{collections::BTreeMap, hash::Hasher as _};

use serde::{Deserialize, Serialize};

use super::is_step;

/// Identifies a timer in all histories of all clusters. Origins never leave the module, so users can't choose requests
/// whose keys collide.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Origin(u64, u64);

impl Origin {
    /// Returns an origin that only the timer `number` of this log entry has.
    pub(crate) fn of_entry(entry: &statemachine::Context, number: u64) -> Self {
        let seed = u128::from_le_bytes(entry.seed);
        Self(seed as u64, (seed >> 64) as u64).derive(&[&entry.index.to_le_bytes(), &number.to_le_bytes()])
    }

    /// Returns the origin of one run of a repeated timer.
    pub(super) fn at(self, due_us: i64) -> Self {
        self.derive(&[b"run", &due_us.to_le_bytes()])
    }

    /// Returns the idempotency key of the request whose answer the timer waits for.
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

/// What a new timer waits for.
#[derive(Clone, Copy)]
pub(crate) enum Trigger<'a> {
    /// The timer is due at once.
    Now,
    /// A log time. It is part of the origin, because a daily timer that sets itself again skips days after a restore, and
    /// would otherwise get the keys of those days.
    Time(i64),
    /// The answer to this request.
    Answer(&'a [u8]),
}

/// Gives origins to the timers that one run of a timer sets.
pub(crate) struct TimerRun {
    origin: Origin,
    /// How many equal timers the run has set. Only equal ones are numbered, so that a timer keeps its origin if a
    /// repeated run sets more or fewer others.
    counts: BTreeMap<Origin, u64>,
}

impl TimerRun {
    pub(crate) fn new(origin: Origin) -> Self {
        Self { origin, counts: BTreeMap::new() }
    }

    /// Returns the origin of a new timer. `answer` is the answer that the running timer has got.
    pub(crate) fn next_origin(&mut self, answer: Option<&[u8]>, call: &str, trigger: Trigger<'_>) -> Origin {
        // Hash the answer only now, because most runs set no timer.
        if let Some(answer) = answer.filter(|_| self.counts.is_empty()) {
            // A server's repeated answer has other headers, such as `Date`, and may have the status 200 instead of 201.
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

/// Cuts the call of a workflow step after the id of its run. The time at which the run has started follows there
/// (`wakeCall` in the TypeScript engine), and differs if a timer starts the run again.
fn without_start_time(call: &str) -> &str {
    if is_step(call) { call.rsplit_once(",\"since\":").map_or(call, |(run, _)| run) } else { call }
}
