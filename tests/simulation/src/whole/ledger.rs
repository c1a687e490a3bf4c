//! Records what clients were told about each write, and what the events say has happened. A contradiction ends the run.
//!
//! Each write adds 1 to a counter of the service in `tests/modules/workload`. So its answer shows its place among all
//! writes, and each answer can be checked when it arrives. Answers and events may arrive in any order.

use std::{collections::BTreeMap, sync::Mutex};

use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::{limits, web};
use crate::{
    events::{count, fail, one_in, pick, random},
    system::lock,
};

/// The values of the service's two counters.
pub(super) type Values = [u64; 2];

/// The arguments of the method `add`.
#[derive(Debug, Clone, Serialize)]
pub(super) struct Write {
    pub(super) id: u64,
    counter: usize,
    sequel: Option<Sequel>,
    ending: Ending,
    padding: u64,
}

/// How a call of the service ends, after it has made all its changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub(super) enum Ending {
    Success,
    Error,
    Panic,
    Loop,
}

impl Ending {
    pub(super) fn draw() -> Self {
        match random(1..=100) {
            1..=7 => Self::Error,
            8..=12 => Self::Panic,
            13 => Self::Loop,
            _ => Self::Success,
        }
    }
}

/// What a write starts.
#[derive(Debug, Clone, Serialize)]
enum Sequel {
    Timer { delay_ms: u64, ending: Ending },
    Fetch { url: String },
}

/// An answer of the service.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Reply<T> {
    Ok(T),
    Error(serde::de::IgnoredAny),
}

#[derive(Debug, Deserialize)]
struct Sum {
    value: u64,
}

/// What an event reports about a write.
#[derive(Debug, Deserialize)]
pub(super) enum Effect {
    Added { value: u64, user: Option<String> },
    Fired { late_ms: i64 },
    Answered { body: String },
}

/// What is known about a write.
struct Record {
    write: Write,
    user: Option<String>,
    /// The largest value of the counter that was answered before the write began.
    value_before: u64,
    /// The value that an answer or an event has reported.
    value: Option<u64>,
    /// Why the write must never take effect.
    refusal: Option<String>,
    has_event: bool,
    has_sequel_ended: bool,
}

struct Ledger {
    /// All writes, by their ids.
    records: BTreeMap<u64, Record>,
    /// How many writes have begun that may take effect.
    begun: Values,
    /// The largest values that were answered to writes.
    written: Values,
    /// The largest values that were answered to writes and reads.
    seen: Values,
    /// The values according to the events.
    reported: Values,
}

static LEDGER: Mutex<Ledger> =
    Mutex::new(Ledger { records: BTreeMap::new(), begun: [0; 2], written: [0; 2], seen: [0; 2], reported: [0; 2] });

/// Parses JSON that the service has written.
pub(super) fn parse<T: DeserializeOwned>(json: &[u8]) -> T {
    serde_json::from_slice(json)
        .unwrap_or_else(|error| fail(&format!("the service says {:.200}: {error}", String::from_utf8_lossy(json))))
}

/// Draws a new write of `user`, whose answer has `padding` more bytes.
pub(super) fn begin_write(user: Option<String>, padding: u64) -> Write {
    let ledger = &mut *lock(&LEDGER);
    let (id, counter, ending) = (ledger.records.len() as u64 + 1, pick([0, 1]), Ending::draw());
    let sequel = one_in(4).then(|| match one_in(2) {
        true => Sequel::Timer { delay_ms: random(0..=5_000), ending: Ending::draw() },
        false => Sequel::Fetch { url: web::url(id) },
    });
    let write = Write { id, counter, sequel, ending, padding };
    let refusal = (ending != Ending::Success).then(|| format!("it ends with {ending:?}"));
    ledger.begun[counter] += u64::from(refusal.is_none());
    let record = Record {
        write: write.clone(),
        user,
        value_before: ledger.seen[counter],
        value: None,
        refusal,
        has_event: false,
        has_sequel_ended: false,
    };
    ledger.records.insert(id, record);
    write
}

impl Write {
    /// Returns the arguments as JSON.
    pub(super) fn arguments(&self) -> String {
        serde_json::to_string(self).expect("all keys are text")
    }

    /// Returns the request for gRPC.
    pub(super) fn request(&self) -> String {
        format!(r#"{{"add":{}}}"#, self.arguments())
    }

    /// Checks the service's answer. A repeated call may be answered again.
    pub(super) fn on_reply(&self, reply: &[u8]) {
        let ledger = &mut *lock(&LEDGER);
        match parse::<Reply<Sum>>(reply) {
            Reply::Ok(Sum { value }) => {
                ledger.on_executed(self.id, value);
                ledger.written[self.counter] = ledger.written[self.counter].max(value);
                ledger.seen[self.counter] = ledger.seen[self.counter].max(value);
            }
            Reply::Error(_) if self.ending == Ending::Error => count("errors", 1),
            Reply::Error(_) => fail(&format!("{self:?} has returned an error")),
        }
    }

    /// Checks that the write had a reason to trap.
    pub(super) fn on_trap(&self, message: &str) {
        check_trap(self.ending, message);
    }

    /// Records that a client was told that the write had no effect.
    pub(super) fn on_refusal(&self, why: &str) {
        let ledger = &mut *lock(&LEDGER);
        let record = ledger.record(self.id);
        if record.value.is_some() {
            fail(&format!("write {} was executed, and its client was told: {why}", self.id));
        }
        if record.refusal.is_none() {
            record.refusal = Some(format!("its client was told: {why}"));
            ledger.begun[self.counter] -= 1;
            count("refusals", 1);
        }
    }
}

/// Checks that a call with this ending had a reason to trap.
pub(super) fn check_trap(ending: Ending, message: &str) {
    if !matches!(ending, Ending::Panic | Ending::Loop) && !limits::explains_trap(message) {
        fail(&format!("a call has trapped without a reason: {message}"));
    }
    count("traps", 1);
}

impl Ledger {
    fn record(&mut self, id: u64) -> &mut Record {
        self.records.get_mut(&id).unwrap_or_else(|| fail(&format!("no client has sent write {id}")))
    }

    /// Checks an answer or an event that says that a write has made its counter `value`.
    fn on_executed(&mut self, id: u64, value: u64) {
        let begun = self.begun;
        let record = self.record(id);
        if let Some(why) = &record.refusal {
            fail(&format!("write {id} was executed, and {why}"));
        }
        if let Some(other) = record.value.replace(value).filter(|other| *other != value) {
            fail(&format!("write {id} was executed twice: it made the counter {other} and {value}"));
        }
        let (before, begun) = (record.value_before, begun[record.write.counter]);
        if value <= before || value > begun {
            fail(&format!("write {id} made the counter {value}, after {before} was answered, and with {begun} writes"));
        }
    }
}

/// Checks the next event.
pub(super) fn on_effect(id: u64, effect: Effect) {
    let ledger = &mut *lock(&LEDGER);
    if let Effect::Added { value, user } = effect {
        ledger.on_executed(id, value);
        let record = ledger.record(id);
        if user != record.user {
            fail(&format!("write {id} of the user {:?} was executed for {user:?}", record.user));
        }
        record.has_event = true;
        let counter = record.write.counter;
        ledger.reported[counter] += 1;
        if value != ledger.reported[counter] {
            fail(&format!("write {id} made the counter {value}, after {} writes", ledger.reported[counter] - 1));
        }
        count("writes_of_users", user.is_some().into());
        return;
    }
    let record = ledger.record(id);
    let is_due = record.has_event && !record.has_sequel_ended;
    match (&record.write.sequel, &effect) {
        (Some(Sequel::Timer { ending: Ending::Success, .. }), Effect::Fired { late_ms: 0.. }) if is_due => {
            count("timers", 1);
        }
        (Some(Sequel::Fetch { .. }), Effect::Answered { body }) if is_due && *body == web::answer(id) => {
            count("fetches", 1);
        }
        _ => fail(&format!("{effect:?} is wrong, or has happened before, for {:?}", record.write)),
    }
    record.has_sequel_ended = true;
}

/// Whether an event has reported that a write was executed.
pub(super) fn has_event(id: u64) -> bool {
    lock(&LEDGER).record(id).has_event
}

/// Returns the values that a linearizable read must include if it begins now.
pub(super) fn seen() -> Values {
    lock(&LEDGER).seen
}

/// Returns the values that the first result of a live query must include if it begins now.
pub(super) fn written() -> Values {
    lock(&LEDGER).written
}

/// Checks values that `reader` has got. They must include `before`.
pub(super) fn check_values(reader: &str, before: Values, values: Values) {
    let begun = lock(&LEDGER).begun;
    if (0..values.len()).any(|counter| !(before[counter]..=begun[counter]).contains(&values[counter])) {
        fail(&format!("{reader} saw {values:?}, after {before:?} was answered, and with {begun:?} writes"));
    }
}

/// Checks a linearizable read, which began when [`seen`] returned `before`.
pub(super) fn on_read(before: Values, values: Values) {
    check_values("a read", before, values);
    let seen = &mut lock(&LEDGER).seen;
    *seen = [0, 1].map(|counter| seen[counter].max(values[counter]));
}

/// Returns what the events lack, if the counters have these values in the end.
pub(super) fn find_missing(values: Values) -> Option<String> {
    let ledger = lock(&LEDGER);
    if ledger.reported != values {
        return Some(format!("the counters are {values:?}, and {:?} by the events", ledger.reported));
    }
    ledger.records.iter().find_map(|(id, record)| match record.write.sequel {
        _ if !record.has_event => record.value.map(|_| format!("write {id} was answered, and has no event")),
        _ if record.has_sequel_ended => None,
        Some(Sequel::Timer { ending: Ending::Success, .. }) => Some(format!("the timer of write {id} hasn't fired")),
        Some(Sequel::Fetch { .. }) => Some(format!("the fetch of write {id} has no answer")),
        Some(Sequel::Timer { .. }) | None => None,
    })
}
