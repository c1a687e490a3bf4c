//! Runs a machine natively in unit tests, with the same input bytes as from a host.

mod recorded;
mod watched;

use std::{
    collections::BTreeMap,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
};

use self::watched::{ReplyAndParts, WatchedQuery};
use crate::{
    Context, SessionId, StateMachine, TopicId,
    context::{Call, UserName},
    guest::Guest,
    output::{TAG_FETCH, TAG_LOG, TAG_PUSH, TAG_REPLY, records as output_records},
    parts::PREFIX,
    setup,
    stream::{RestoreStream, SnapshotStream},
};

/// Maximum size of an input, including its header.
pub const INPUT_BYTES_MAX: usize = 1 << 20;
/// The time at which a harness starts: 2023-11-14T22:13:20Z.
pub const START_TIME_US: i64 = 1_700_000_000_000_000;

/// Default size of a snapshot's chunks.
const CHUNK_BYTES: usize = 64 << 10;

/// The panic payload of [`refuse`](crate::refuse) in native tests, where the harness catches it to roll the call back.
pub(crate) struct Refused(String, Vec<String>);

impl Refused {
    /// Combines the refusal's `answer` with the lines that the call has logged.
    pub(crate) fn with_lines(answer: &str) -> Self {
        let mut logs = Vec::new();
        crate::lines::drain(&mut |line| logs.push(print_line(line)));
        Self(answer.to_owned(), logs)
    }
}

/// Maximum number of timers that a tick runs, as on a host.
const TIMERS_MAX: u64 = 1_000;

/// Drives a state machine in unit tests. Every call except a query simulates a log entry, one millisecond after the
/// previous entry.
///
/// After a query has [declared its dependencies](crate::depends_on), the harness panics if a later call changes the
/// query's result without changing any of them.
pub struct Harness<M> {
    guest: Guest<M>,
    initial: InitialState,
    /// All successful calls since the initial state. Replayed to roll back a refused call.
    applied: Vec<Vec<u8>>,
    /// Log index of the last entry.
    index: u64,
    /// Time of the last entry.
    time_us: i64,
    /// The last sequence number of each open session.
    sequences: BTreeMap<SessionId, u64>,
    /// The user of each session. Sessions not listed are anonymous.
    users: BTreeMap<SessionId, UserName>,
    /// Number of queries so far, from which the next query's seed is derived.
    queries: u64,
    /// How many sessions were opened so far.
    opened: u64,
    /// The first four bytes of new session ids.
    lineage: u32,
    /// HTTP requests of the state machine that await a response, oldest first.
    fetches: Vec<Fetch>,
    /// The most recent queries that have declared dependencies, oldest first. Re-evaluated after every call.
    watched: Vec<WatchedQuery>,
}

/// The inputs to `init` and `restore`, kept so that the state machine can be rebuilt.
struct InitialState {
    config: Vec<u8>,
    /// Schema version of the snapshot in `chunks`.
    schema: u32,
    /// The snapshot. Empty for a new machine.
    chunks: Vec<Vec<u8>>,
    time_us: i64,
    /// Random seed for `init` and `restore`. Incremented with each swap.
    seed: u64,
}

/// An HTTP request that the state machine has issued, and that awaits its response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fetch {
    /// The id that the state machine has chosen for the request.
    pub id: [u8; 16],
    /// The HTTP request, in the format of `docs/reference/guest-abi.md`.
    pub request: Vec<u8>,
}

/// Creates a snapshot from these records. With it, a test can restore a snapshot of an earlier version without that
/// version.
pub fn snapshot<R: AsRef<[u8]>>(records: impl IntoIterator<Item = R>) -> Vec<Vec<u8>> {
    let records: Vec<Vec<u8>> = records.into_iter().map(|record| record.as_ref().to_vec()).collect();
    let mut stream = SnapshotStream::new(records.into_iter());
    chunks(|chunk| stream.fill(chunk, CHUNK_BYTES))
}

/// Calls `fill` until it produces an empty chunk, and returns the chunks before that.
fn chunks(mut fill: impl FnMut(&mut Vec<u8>)) -> Vec<Vec<u8>> {
    let mut chunks = Vec::new();
    loop {
        let mut chunk = Vec::new();
        fill(&mut chunk);
        if chunk.is_empty() {
            return chunks;
        }
        chunks.push(chunk);
    }
}

/// Returns the records of a snapshot, to test that the format hasn't changed by accident.
///
/// # Panics
/// If the chunks aren't a complete snapshot.
pub fn records(chunks: &[Vec<u8>]) -> Vec<Vec<u8>> {
    let mut records = Vec::new();
    let mut stream = RestoreStream::new();
    for (i, chunk) in chunks.iter().enumerate() {
        let mut take = |record: &[u8]| {
            records.push(record.to_vec());
            Ok(())
        };
        stream.feed(chunk, i + 1 == chunks.len(), &mut take).expect("these are the chunks of a snapshot");
    }
    records
}

/// An event that a call has pushed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Push {
    /// The id of the session or topic.
    pub to: [u8; 16],
    /// The event's bytes.
    pub payload: Vec<u8>,
}

impl Push {
    /// Whether the event was pushed to this topic.
    pub fn is_to_topic(&self, name: &str) -> bool {
        self.to == TopicId::of_name(name).0
    }
}

/// The output of a call.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[must_use = "an ignored outcome tests nothing"]
pub struct Outcome {
    /// The session that made the call, or that was opened or closed.
    pub session: SessionId,
    /// The reply. None if the machine didn't reply.
    pub reply: Option<Vec<u8>>,
    /// The pushed events, in order.
    pub pushes: Vec<Push>,
    /// The log lines, in order.
    pub logs: Vec<String>,
}

impl Outcome {
    /// Returns the reply as the client gets it, which is empty if the machine didn't reply.
    pub fn reply(&self) -> &[u8] {
        self.reply.as_deref().unwrap_or_default()
    }

    /// Returns the events that were pushed to a session.
    pub fn pushed_to(&self, session: SessionId) -> impl Iterator<Item = &[u8]> {
        self.pushes.iter().filter(move |push| push.to == session.0).map(|push| push.payload.as_slice())
    }

    /// Decodes a call's output records. Appends HTTP requests to `fetches`.
    fn read(session: SessionId, list: &[u8], fetches: &mut Vec<Fetch>) -> Self {
        let mut outcome = Self { session, ..Self::default() };
        for (tag, to, payload) in output_records(list) {
            let payload = payload.to_vec();
            match tag {
                TAG_REPLY => outcome.reply = Some(payload),
                TAG_PUSH if to.starts_with(&PREFIX) => {}
                TAG_PUSH => outcome.pushes.push(Push { to, payload }),
                TAG_LOG => outcome.logs.push(print_line(&payload)),
                TAG_FETCH => fetches.push(Fetch { id: to, request: payload }),
                tag => panic!("the SDK writes no records of tag {tag}"),
            }
        }
        outcome
    }
}

impl<M: StateMachine> Harness<M> {
    /// Creates a machine in its initial state.
    ///
    /// # Errors
    /// If the machine rejects the configuration, with its reason.
    pub fn new(config: &[u8]) -> Result<Self, String> {
        Self::restored(config, M::SCHEMA, &[])
    }

    /// Restores a machine from the chunks of a snapshot, without open sessions. To keep them, use [`swap`](Self::swap).
    ///
    /// # Errors
    /// If the machine rejects the configuration or the snapshot, with its reason.
    pub fn restored(config: &[u8], schema: u32, chunks: &[Vec<u8>]) -> Result<Self, String> {
        let seed = u64::from(!chunks.is_empty());
        Self::set_up(InitialState {
            config: config.to_vec(),
            schema,
            chunks: chunks.to_vec(),
            time_us: START_TIME_US,
            seed,
        })
    }

    fn set_up(initial: InitialState) -> Result<Self, String> {
        Ok(Self {
            guest: begin(&initial)?,
            time_us: initial.time_us,
            initial,
            applied: Vec::new(),
            index: 0,
            sequences: BTreeMap::new(),
            users: BTreeMap::new(),
            queries: 0,
            opened: 0,
            lineage: 0x5e5e_5e5e,
            fetches: Vec::new(),
            watched: Vec::new(),
        })
    }

    /// Simulates a module swap: snapshots the current state machine, and restores the snapshot into a new `N`.
    /// Sessions, sequence numbers and time carry over.
    ///
    /// # Errors
    /// If the new machine rejects the configuration or the snapshot, with its reason.
    pub fn swap<N: StateMachine>(mut self, config: &[u8]) -> Result<Harness<N>, String> {
        let (config, chunks, time_us, seed) = (config.to_vec(), self.snapshot(), self.time_us, self.initial.seed + 1);
        let mut swapped = Harness::set_up(InitialState { config, schema: M::SCHEMA, chunks, time_us, seed })?;
        swapped.index = self.index;
        swapped.sequences = self.sequences;
        swapped.users = self.users;
        swapped.opened = self.opened;
        swapped.lineage = self.lineage;
        swapped.fetches = self.fetches;
        Ok(swapped)
    }

    /// Replaces the machine by a new instance of itself, as `replicator erase` does.
    ///
    /// # Errors
    /// If the machine rejects its own snapshot, with its reason.
    pub fn erase(self) -> Result<Self, String> {
        let config = self.initial.config.clone();
        setup::begin([2, self.time_us as u64, 0, 0]);
        self.swap(&config)
    }

    /// Closes all sessions and begins a new [lineage](SessionId::lineage), as an operator's restore or recovery does.
    pub fn recover(&mut self) {
        while let Some((&session, _)) = self.sequences.first_key_value() {
            let _ = self.disconnect(session);
        }
        self.lineage += 1;
    }

    /// Returns the machine, to inspect its state.
    pub fn machine(&self) -> &M {
        self.guest.machine()
    }

    /// Advances the simulated clock, without running timers.
    pub fn advance(&mut self, microseconds: i64) {
        self.time_us += microseconds;
    }

    /// Returns the time of the last log entry, in microseconds since 1970.
    #[must_use]
    pub const fn time_us(&self) -> i64 {
        self.time_us
    }

    /// Opens a session, whose id is in the outcome. The ids are the same in every run.
    pub fn connect(&mut self) -> Outcome {
        self.opened += 1;
        let mut id = [0x5e; 16];
        id[..4].copy_from_slice(&self.lineage.to_le_bytes());
        id[8..].copy_from_slice(&self.opened.to_be_bytes());
        let session = SessionId(id);
        self.sequences.insert(session, 0);
        self.entry(Call::Connect, session, 0, &[])
    }

    /// Sets the user of a session's further requests and queries, such as `openid:https://id.example#248289`. None
    /// makes the caller anonymous. For callers without a session, use a session id of zeros.
    pub fn set_user(&mut self, session: SessionId, user: Option<&str>) {
        match user {
            Some(user) => self.users.insert(session, UserName::new(user.as_bytes())),
            None => self.users.remove(&session),
        };
    }

    /// Executes a request with the session's next sequence number. A session id of zeros stands for a caller without a
    /// session, as over HTTP.
    ///
    /// # Panics
    /// If the session isn't open.
    pub fn request(&mut self, session: SessionId, request: &[u8]) -> Outcome {
        let mut sequence = 0;
        if session != SessionId::default() {
            let last = self.sequences.get_mut(&session).expect("the session is open");
            *last += 1;
            sequence = *last;
        }
        self.entry(Call::Request, session, sequence, request)
    }

    /// Closes a session.
    ///
    /// # Panics
    /// If the session isn't open.
    pub fn disconnect(&mut self, session: SessionId) -> Outcome {
        self.sequences.remove(&session).expect("the session is open");
        self.entry(Call::Disconnect, session, 0, &[])
    }

    /// Calls the state machine's `tick`, or runs all due timers if it sets `TIMERS`. The outcome combines the timers'
    /// pushes and log lines.
    ///
    /// # Panics
    /// If the machine sets neither `TICKS` nor `TIMERS`, because a cluster would never tick it. Also if a timer panics,
    /// where a cluster would call `timer_failed`.
    pub fn tick(&mut self) -> Outcome {
        if M::TIMERS {
            self.begin_entry();
            return self.run_timers();
        }
        assert!(M::TICKS, "no cluster calls tick() of this machine: it needs `const TICKS: bool = true;`");
        self.entry(Call::Tick, SessionId::default(), 0, &[])
    }

    /// Returns the state machine's HTTP requests that await a response, oldest first.
    pub fn fetches(&self) -> &[Fetch] {
        &self.fetches
    }

    /// Delivers the HTTP response `answer` for the request with id `fetch`, then runs the due timers. The outcome
    /// combines the pushes and log lines of all these calls.
    ///
    /// # Panics
    /// If there is no such fetch, or if the machine panics.
    pub fn answer(&mut self, fetch: [u8; 16], answer: &[u8]) -> Outcome {
        let place = self.fetches.iter().position(|pending| pending.id == fetch);
        self.fetches.remove(place.expect("the fetch waits for an answer"));
        let answered = self.entry(Call::Answer, SessionId(fetch), 0, answer);
        let mut outcome = self.run_timers();
        outcome.pushes.splice(0..0, answered.pushes);
        outcome.logs.splice(0..0, answered.logs);
        outcome
    }

    /// Runs all timers that are due, each in a separate call, up to `TIMERS_MAX`.
    fn run_timers(&mut self) -> Outcome {
        let mut outcome = Outcome::default();
        for number in 1..=TIMERS_MAX {
            let ran = match self.call(Call::Timer, SessionId::default(), number, &[]) {
                Ok(ran) => ran,
                Err(Refused(text, logs)) => {
                    outcome.logs.extend(logs);
                    let reason = format!("refused: {text}");
                    let failed = self.call(Call::TimerFailed, SessionId::default(), number, reason.as_bytes());
                    failed.unwrap_or_else(|Refused(text, _)| panic!("the machine doesn't drop a failed timer: {text}"))
                }
            };
            outcome.pushes.extend(ran.pushes);
            outcome.logs.extend(ran.logs);
            if ran.reply.is_none_or(|reply| reply.is_empty()) {
                break;
            }
        }
        outcome
    }

    /// Executes a query in a session. A session id of zeros stands for no session.
    pub fn query(&mut self, session: SessionId, request: &[u8]) -> Outcome {
        self.queries += 1;
        self.query_with_seed(session, request, seed_of(!(self.index << 32 | self.queries)))
    }

    fn query_with_seed(&mut self, session: SessionId, request: &[u8], seed: [u8; 16]) -> Outcome {
        let (index, time_us) = (self.index, self.time_us);
        let (kind, user) = (Call::Request.into(), self.user_of(Call::Request, session));
        let context = Context { kind, index, session, time_us, sequence: 0, seed, user };
        let len = self.write_input(Call::Request, &context, request);
        let mut fetches = Vec::new();
        let list = self.guest.query(len);
        let (outcome, answer) = (Outcome::read(session, list, &mut fetches), ReplyAndParts::read(list));
        self.watch(context, request, answer);
        assert!(fetches.is_empty(), "a query can't fetch: a cluster would refuse its output");
        outcome
    }

    /// Returns the chunks of a snapshot. Each has 64 KiB, except for the last one.
    pub fn snapshot(&mut self) -> Vec<Vec<u8>> {
        self.snapshot_in_chunks(CHUNK_BYTES)
    }

    /// Returns the chunks of a snapshot. Each has `max` bytes, except for the last one.
    pub fn snapshot_in_chunks(&mut self, max: usize) -> Vec<Vec<u8>> {
        chunks(|chunk| chunk.extend_from_slice(self.guest.snapshot(max)))
    }

    fn begin_entry(&mut self) {
        self.index += 1;
        self.time_us += 1_000;
    }

    /// Starts a new log entry and calls the state machine. If a request is refused, the refusal's text becomes the
    /// reply.
    fn entry(&mut self, call: Call, session: SessionId, sequence: u64, request: &[u8]) -> Outcome {
        self.begin_entry();
        self.call(call, session, sequence, request).unwrap_or_else(|Refused(text, logs)| {
            let reply = (call == Call::Request).then(|| text.into_bytes());
            Outcome { session, reply, logs, ..Outcome::default() }
        })
    }

    /// Builds the context for the current log entry, and passes it to [`Self::apply`].
    fn call(&mut self, call: Call, session: SessionId, sequence: u64, request: &[u8]) -> Result<Outcome, Refused> {
        let seed = seed_of(self.index);
        let (index, time_us, user) = (self.index, self.time_us, self.user_of(call, session));
        let context = Context { kind: call.into(), index, session, time_us, sequence, seed, user };
        self.apply(call, &context, request)
    }

    /// Calls the state machine with `context`. If it [refuses](crate::refuse), rolls the call back.
    fn apply(&mut self, call: Call, context: &Context, request: &[u8]) -> Result<Outcome, Refused> {
        let (session, len) = (context.session, self.write_input(call, context, request));
        let input = self.guest.input()[..len].to_vec();
        let (guest, fetches) = (&mut self.guest, &mut self.fetches);
        let applied = catch_unwind(AssertUnwindSafe(|| Outcome::read(session, guest.apply(len), fetches)));
        match applied.map_err(|panicked| panicked.downcast::<Refused>()) {
            Ok(outcome) => {
                self.applied.push(input);
                let changed = ReplyAndParts::read(self.guest.output.list());
                self.check_watched(call, context, request, &changed);
                Ok(outcome)
            }
            Err(Ok(refused)) => {
                self.undo_last_call();
                Err(*refused)
            }
            Err(Err(panicked)) => {
                crate::lines::drain(&mut |line| drop(print_line(line)));
                resume_unwind(panicked)
            }
        }
    }

    fn user_of(&self, call: Call, session: SessionId) -> Option<UserName> {
        self.users.get(&session).copied().filter(|_| M::USERS && call == Call::Request)
    }

    /// Rolls back the last call, by rebuilding the state machine and replaying all earlier successful calls.
    fn undo_last_call(&mut self) {
        self.guest = begin(&self.initial).expect("it has begun so before");
        for input in &self.applied {
            self.guest.input()[..input.len()].copy_from_slice(input);
            self.guest.apply(input.len());
        }
    }

    fn write_input(&mut self, call: Call, context: &Context, request: &[u8]) -> usize {
        let input = [&context.header(call), request].concat();
        self.guest.input()[..input.len()].copy_from_slice(&input);
        input.len()
    }
}

/// Prints a log line, so that `cargo test` shows it if the test fails. Returns the line.
fn print_line(line: &[u8]) -> String {
    let line = str::from_utf8(line).expect("log lines are UTF-8");
    println!("log: {line}");
    line.to_owned()
}

/// Spreads the bits of `number` over a seed.
fn seed_of(number: u64) -> [u8; 16] {
    let mut seed = [0; 16];
    seed[..8].copy_from_slice(&number.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_le_bytes());
    seed[8..].copy_from_slice(&number.wrapping_mul(0xbf58_476d_1ce4_e5b9).to_le_bytes());
    seed
}

/// Creates a guest with this configuration, and restores the snapshot if there is one.
fn begin<M: StateMachine>(initial: &InitialState) -> Result<Guest<M>, String> {
    let InitialState { config, schema, chunks, time_us, seed } = initial;
    setup::begin([1, *time_us as u64, *seed, 0]);
    setup::plan(!chunks.is_empty());
    let mut guest = Guest::new();
    guest.allocate_input(INPUT_BYTES_MAX);
    guest.input()[..config.len()].copy_from_slice(config);
    guest.init(config.len())?;
    for (i, chunk) in chunks.iter().enumerate() {
        guest.input()[..chunk.len()].copy_from_slice(chunk);
        guest.restore(chunk.len(), *schema, i + 1 == chunks.len())?;
    }
    Ok(guest)
}
