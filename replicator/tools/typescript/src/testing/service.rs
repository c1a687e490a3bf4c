//! The service under test: a real state machine with its own log, and with deterministic time and randomness.

use std::{collections::BTreeMap, mem, sync::Arc};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use bytes::Bytes;
use replicator_machine::{
    Command, Entry, Genesis, Limits, Machine, ModuleSource, Outcome, Push, QueryOutcome, RequestResult,
    engine_fingerprint, load,
};
use replicator_types::{
    ClusterId, FEATURE_LEVEL, Lineage, LogIndex, ModuleHash, Position, Seed, Sequence, SessionId, User,
};
use serde::Deserialize;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use statemachine_wire::http::UsedKeys;

use super::{carrier, http::HttpRequest};

const TIMERS_USER: &str = "operator:timers";
const TIMERS_QUERY: &[u8] = br#"{"$timers": {}}"#;

/// An operation that a test performs on its service.
#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Action {
    /// Calls a method, and returns the response text. A request without `session` uses a temporary shared session, as
    /// over HTTP.
    Call {
        user: Option<String>,
        session: Option<String>,
        is_query: bool,
        body: String,
    },
    /// Sends an HTTP request to a route or a webhook, as a node does. Returns `status`, `headers` and `body_hex`.
    Http(Box<HttpRequest>),
    /// Opens a session, and returns its id.
    Connect,
    Disconnect(String),
    /// Advances the clock by this many milliseconds, and runs the timers that become due.
    Advance(u64),
    /// Returns the events of a topic that weren't returned before.
    Events(String),
    /// Returns the module's log lines that weren't returned before.
    Logs,
    /// Returns the id and request bytes of each pending outbound HTTP request, oldest first.
    Fetches,
    /// Swaps to a new instance of the same module, which restores the state from a snapshot.
    Swap,
    Answer {
        fetch: String,
        answer: Vec<u8>,
    },
}

pub(super) struct Service {
    machine: Machine,
    next_index: u64,
    pub(super) time_us: i64,
    /// The open sessions, each with its last sequence number.
    sessions: BTreeMap<SessionId, u64>,
    events: Vec<Push>,
    /// All log lines of the module.
    pub(super) logs: Vec<String>,
    /// How many of `logs` the test has read.
    logs_read: usize,
    /// Number of queries so far, from which the next query's seed is derived.
    queries: u64,
    /// The number of HTTP requests so far, which seeds their random texts.
    pub(super) http_requests: u64,
    pub(super) used_keys: UsedKeys,
}

/// The initial configuration, limits, time and state of a service under test.
#[derive(Default)]
pub(super) struct Origin {
    pub(super) config: Bytes,
    pub(super) limits: Limits,
    pub(super) time_us: i64,
    /// Log index of the first entry.
    pub(super) index: u64,
    /// Module snapshot to restore. `None` starts with an empty state.
    pub(super) state: Option<Bytes>,
}

struct Modules([(ModuleHash, Bytes); 2]);

impl ModuleSource for Modules {
    fn module(&self, wanted: &ModuleHash) -> Option<Bytes> {
        self.0.iter().find(|(hash, _)| hash == wanted).map(|(_, module)| module.clone())
    }
}

impl Service {
    pub(super) fn start(app: &str, module: &Bytes, origin: Origin) -> Result<Self> {
        let Origin { config, limits, time_us, index, state } = origin;
        let carrier = Bytes::from(carrier::module(app, &limits, state.as_ref().map_or(0, Bytes::len)));
        let (module_hash, carrier_hash) = (load::hash(module), load::hash(&carrier));
        let mut service = Self {
            machine: Machine::new(Arc::new(Modules([(module_hash, module.clone()), (carrier_hash, carrier)]))),
            next_index: index,
            time_us,
            sessions: BTreeMap::new(),
            events: Vec::new(),
            logs: Vec::new(),
            logs_read: 0,
            queries: 0,
            http_requests: 0,
            used_keys: UsedKeys::default(),
        };
        let genesis = Genesis {
            cluster: ClusterId([1; 16]),
            lineage: Lineage(1),
            module: if state.is_some() { carrier_hash } else { module_hash },
            app_config: config,
            limits: limits.clone(),
            engine: engine_fingerprint(),
        };
        service
            .apply(Command::Genesis(Box::new(genesis)))
            .map_err(|error| anyhow!("the service can't start: {error}"))?;
        service.apply(Command::RaiseLevel { level: FEATURE_LEVEL })?;
        if let Some(state) = state {
            for chunk in state.chunks(limits.request_bytes as usize) {
                service.request(None, None, state.slice_ref(chunk))?;
            }
            service.machine.replace_module(module_hash)?;
        }
        Ok(service)
    }

    pub(super) const fn now_ms(&self) -> i64 {
        self.time_us / 1_000
    }

    /// # Errors
    /// If the service has a fault: an exception other than a refusal, in a method or in a timer.
    pub(super) fn act(&mut self, action: Action) -> Result<Value> {
        let traps = self.machine.traps();
        let result = match action {
            Action::Call { user, session, is_query, body } => {
                let (user, session) =
                    (user.map(User::try_from).transpose()?, session.map(|id| id.parse()).transpose()?);
                ensure!(
                    session.is_none_or(|session| self.sessions.contains_key(&session)),
                    "the caller has disconnected"
                );
                String::from_utf8_lossy(&self.call(is_query, user, session, body.into())?).into()
            }
            Action::Http(request) => request.send(self)?,
            Action::Connect => self.open(Command::OpenSession { ttl_us: u64::MAX })?.to_string().into(),
            Action::Disconnect(session) => self.close(session.parse()?).map(|()| Value::Null)?,
            Action::Advance(time_ms) => self.advance(time_ms).map(|()| Value::Null)?,
            Action::Events(topic) => {
                let hash = Sha256::digest(topic);
                let events = self.events.extract_if(.., |push| hash.starts_with(&push.to));
                events.map(|push| String::from_utf8_lossy(&push.payload).into_owned()).collect()
            }
            Action::Logs => self.logs[mem::replace(&mut self.logs_read, self.logs.len())..].into(),
            Action::Swap => match self.apply(Command::Erase { before: LogIndex(0) })? {
                Outcome::ActivationRefused(refusal) => return Err(refusal.into()),
                _ => Value::Null,
            },
            Action::Fetches => {
                let pending = self.machine.pending_fetches();
                // In a test, each request has left at once, so a withdrawal changes nothing.
                let mut fetches: Vec<_> =
                    pending.iter().filter(|(_, it)| !it.request.starts_with(b":withdraw:")).collect();
                fetches.sort_by_key(|(_, fetch)| (fetch.index, fetch.ordinal));
                fetches
                    .iter()
                    .map(|(id, fetch)| json!({ "id": id.to_string(), "request": fetch.request[..] }))
                    .collect()
            }
            Action::Answer { fetch, answer } => {
                match self.apply(Command::AnswerFetch { fetch: fetch.parse()?, answer: answer.into() })? {
                    Outcome::FetchAnswered { was_pending: true } => Value::Null,
                    _ => bail!("this fetch has an answer already"),
                }
            }
        };
        match self.machine.last_trap() {
            Some(trap) if self.machine.traps() > traps => bail!("the service has failed: {}", trap.message),
            _ => Ok(result),
        }
    }

    pub(super) fn call(
        &mut self,
        is_query: bool,
        user: Option<User>,
        session: Option<SessionId>,
        body: Bytes,
    ) -> Result<Vec<u8>> {
        if is_query { self.query(user, session, &body) } else { self.request(user, session, body) }
    }

    fn request(&mut self, user: Option<User>, session: Option<SessionId>, body: Bytes) -> Result<Vec<u8>> {
        let Some(session) = session else {
            let session = self.open(Command::OpenSharedSession)?;
            let answer = self.request(user, Some(session), body);
            return self.close(session).and(answer);
        };
        let last = self.sessions.get_mut(&session).context("the session is open")?;
        let (sequence, request) = (Sequence(*last + 1), body);
        let command = match user {
            Some(user) => Command::UserRequest { user, session, sequence, acked_below: sequence, request },
            None => Command::Request { session, sequence, acked_below: sequence, request },
        };
        let Outcome::Executed { result, .. } = self.apply(command)? else { bail!("the request wasn't executed") };
        self.sessions.insert(session, sequence.0);
        response_of(&result).map(<[u8]>::to_vec)
    }

    fn query(&mut self, user: Option<User>, session: Option<SessionId>, body: &[u8]) -> Result<Vec<u8>> {
        self.queries += 1;
        let hash = load::hash(&self.queries.to_be_bytes()).0;
        match self.machine.query_with_seed(user.as_ref(), session, body, Seed(std::array::from_fn(|at| hash[at])))? {
            QueryOutcome::Refused(refusal) => Err(refusal.into()),
            QueryOutcome::Answered { result, pushes, logs, .. } => {
                self.keep(pushes, logs);
                response_of(&result).map(<[u8]>::to_vec)
            }
        }
    }

    fn open(&mut self, command: Command) -> Result<SessionId> {
        let Outcome::SessionOpened { session, .. } = self.apply(command)? else { bail!("no session was opened") };
        self.sessions.insert(session, 0);
        Ok(session)
    }

    fn close(&mut self, session: SessionId) -> Result<()> {
        self.sessions.remove(&session);
        self.apply(Command::CloseSession { session }).map(drop)
    }

    /// Advances the clock by `time_ms`, applying a tick entry whenever a timer is due, and at the end. Stops early if a
    /// timer traps.
    fn advance(&mut self, time_ms: u64) -> Result<()> {
        let end_us = self.time_us.saturating_add_unsigned(time_ms.saturating_mul(1_000));
        let (traps, tick_us) = (self.machine.traps(), Limits::default().tick_us);
        loop {
            let timers = self.query(Some(TIMERS_USER.to_owned().try_into()?), None, TIMERS_QUERY)?;
            let timers: Value = serde_json::from_slice(&timers)?;
            let timers = timers["ok"]["timers"].as_array().into_iter().flatten();
            let due_us = timers.filter_map(|timer| timer["due_us"].as_i64()).min().unwrap_or(end_us);
            self.time_us = due_us.max(self.time_us.saturating_add_unsigned(tick_us)).min(end_us);
            self.apply(Command::Tick)?;
            if self.time_us == end_us || self.machine.traps() > traps {
                return Ok(());
            }
        }
    }

    fn apply(&mut self, command: Command) -> Result<Outcome> {
        let hash = Sha256::digest(self.next_index.to_le_bytes());
        let entry = Entry { time_us: self.time_us, seed: Seed(std::array::from_fn(|at| hash[at])), command };
        let applied = self.machine.apply(Position::new(1, self.next_index), &entry)?;
        self.next_index += 1;
        let lines = applied.lines();
        self.keep(applied.pushes, lines);
        match applied.outcome {
            Outcome::Refused(refusal) => Err(refusal.into()),
            outcome => Ok(outcome),
        }
    }

    fn keep(&mut self, pushes: Vec<Push>, logs: Vec<String>) {
        // Pushes with an empty payload only mark a part of the state as changed, for live queries. They aren't events.
        self.events.extend(pushes.into_iter().filter(|push| !push.payload.is_empty()));
        self.logs.extend(logs);
    }
}

#[derive(Debug, thiserror::Error)]
#[error("the service has failed: {0}")]
pub(super) struct Fault(pub(super) String);

/// Returns the response that a client would get: the reply, or the method's deliberate refusal. Any other trap is a
/// [`Fault`].
pub(super) fn response_of(result: &RequestResult) -> Result<&[u8]> {
    match result {
        RequestResult::Reply(reply) => Ok(reply),
        RequestResult::Trap(trap) => trap.answer().map(str::as_bytes).ok_or_else(|| Fault(trap.message.clone()).into()),
    }
}
