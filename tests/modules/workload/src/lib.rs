//! The service that the real nodes of the simulation run. Each write adds 1 to a counter, and its caller chooses what
//! else happens: a timer, a fetch, a long answer, or a failure after all changes. Events report everything that takes
//! effect.

// `#[service]` exports its type through the crate `service`. This crate takes that name, to export a wrapper instead.
extern crate self as service;

#[path = "export.rs"]
mod __private;

use std::{hint::black_box, time::Duration};

use framework::*;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Size of a note. The notes make the memory grow during a run.
const NOTE_BYTES: usize = 500;
/// How long the cluster tries to get the answer to a fetch: longer than wrong clocks are ahead.
const FETCH_MAX: Duration = Duration::from_hours(48);

/// The version of the access rules. The simulation makes version 2 by changing this text in the built module.
static RULES: [u8; 14] = *b"access rules 1";

/// Whether this is version 1, which admits everybody and names no rules in its interface.
fn is_open() -> bool {
    black_box(&RULES).ends_with(b"1")
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Workload {
    values: [u64; 2],
    /// How many events were emitted.
    events: u64,
    /// One note for each write.
    notes: Vec<Note>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Note {
    id: u64,
    text: String,
    /// How many writes have changed this note. Each write changes one note, so old pages of the memory change too.
    changes: u64,
}

/// How a call ends, after it has made all its changes.
#[derive(Debug, Clone, Copy, Serialize, Deserialize, JsonSchema)]
pub enum Ending {
    Success,
    Error,
    /// Makes the memory grow, and then panics.
    Panic,
    /// Uses up all fuel.
    Loop,
}

/// What a write starts.
#[derive(Debug, Deserialize, JsonSchema)]
pub enum Sequel {
    Timer { delay_ms: u32, ending: Ending },
    Fetch { url: String },
}

/// The answer to a write.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Sum {
    value: u64,
    padding: String,
}

/// An event: the write `id`, or its sequel, has taken effect.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Happened {
    /// Events are numbered from 1 on.
    number: u64,
    id: u64,
    effect: Effect,
}

#[derive(Debug, Serialize, JsonSchema)]
pub enum Effect {
    Added { value: u64, user: Option<String> },
    Fired { late_ms: i64 },
    Answered { body: String },
}

/// A summary of the state.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Audit {
    values: [u64; 2],
    events: u64,
    /// Whether the notes are those of the counted writes.
    is_intact: bool,
}

#[service(app = "workload", schema = 1, events(Happened))]
impl Workload {
    /// Adds 1 to a counter. The answer has `padding` more bytes.
    fn add(
        &mut self,
        cx: &mut Context,
        id: u64,
        counter: usize,
        sequel: Option<Sequel>,
        ending: Ending,
        padding: usize,
    ) -> Result<Sum, String> {
        self.values[counter] += 1;
        self.notes.push(Note { id, text: text_of(id), changes: 0 });
        let changed = (id.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 40) as usize % self.notes.len();
        self.notes[changed].changes += 1;
        let (value, user) = (self.values[counter], cx.user().map(|user| user.as_str().to_owned()));
        self.report(cx, id, Effect::Added { value, user });
        match sequel {
            Some(Sequel::Timer { delay_ms, ending }) => {
                let due_ms = cx.now_ms() + i64::from(delay_ms);
                cx.after(Duration::from_millis(delay_ms.into()), Timer::Fire { id, due_ms, ending });
            }
            Some(Sequel::Fetch { url }) => {
                let request = Request::post(&url).header("idempotency-key", &id.to_string());
                cx.fetch(request.timeout(FETCH_MAX), Timer::TakeAnswer { id });
            }
            None => {}
        }
        ending.reach()?;
        Ok(Sum { value, padding: " ".repeat(padding) })
    }

    /// Sets a repeated timer.
    fn repeat(&mut self, cx: &mut Context, every_ms: u32, ending: Ending) {
        cx.every(Duration::from_millis(every_ms.into()), Timer::Fire { id: 0, due_ms: 0, ending });
    }

    /// Changes nothing, and answers with this many spaces.
    fn pad(&mut self, bytes: usize) -> String {
        " ".repeat(bytes)
    }

    /// Returns the values of the counters.
    fn values(&self, ending: Ending) -> Result<[u64; 2], String> {
        ending.reach().map(|()| self.values)
    }

    /// Reads the whole state.
    fn audit(&self) -> Audit {
        let writes: u64 = self.values.iter().sum();
        let is_intact = self.notes.len() as u64 == writes
            && self.notes.iter().map(|note| note.changes).sum::<u64>() == writes
            && self.notes.iter().all(|note| note.text == text_of(note.id));
        Audit { values: self.values, events: self.events, is_intact }
    }

    /// Whether the caller may follow a topic.
    #[topics]
    fn may_follow(&self, cx: &Context, topic: String) -> bool {
        is_open() || topic != "effects" || cx.user().is_some()
    }

    #[logged_in]
    fn admit(&mut self, profile: Profile) -> Result<(), String> {
        profile.name.map(drop).ok_or_else(|| "only for users with a name".to_owned())
    }

    #[timer]
    fn fire(&mut self, cx: &mut Context, id: u64, due_ms: i64, ending: Ending) -> Result<(), String> {
        let late_ms = cx.now_ms() - due_ms;
        self.report(cx, id, Effect::Fired { late_ms });
        ending.reach()
    }

    #[timer]
    fn take_answer(&mut self, cx: &mut Context, answer: &Answer, id: u64) {
        let body = answer.success().map_or_else(|why| why, |body| String::from_utf8_lossy(body).into_owned());
        self.report(cx, id, Effect::Answered { body });
    }
}

impl Workload {
    fn report(&mut self, cx: &mut Context, id: u64, effect: Effect) {
        self.events += 1;
        cx.emit("effects", &Happened { number: self.events, id, effect });
    }
}

impl Ending {
    fn reach(self) -> Result<(), String> {
        match self {
            Self::Success => Ok(()),
            Self::Error => Err("as requested".to_owned()),
            Self::Panic => {
                black_box(vec![1_u8; 200_000]);
                panic!("as requested")
            }
            Self::Loop => loop {
                black_box(());
            },
        }
    }
}

fn text_of(id: u64) -> String {
    format!("{id:>10}").repeat(NOTE_BYTES / 10)
}
