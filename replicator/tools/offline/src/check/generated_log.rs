//! Generates a pseudo-random log with which to test a module.

use std::{collections::BTreeMap, iter, sync::Arc};

use bytes::Bytes;
use replicator_machine::{Command, Entry, Genesis, Limits, Machine, Outcome, engine_fingerprint};
use replicator_types::{ClusterId, FEATURE_LEVEL, Lineage, Position, Sequence, SessionId, User, codec};

use super::{
    Example,
    requests::{ModuleRandom, Requests},
    users::{Caller, callers},
    values::words,
};
use crate::{
    HistoryEntry, InMemoryHistory, Modules, OfflineError, ServiceCall,
    accounts::{Accounts, has_accounts},
    client_response,
};

/// How many sessions send generated requests.
const SESSIONS: usize = 6;
/// Each method has a fuel budget of `METHOD_FUEL_PER_REQUEST * max(requests, 400)`, after which it gets no more
/// generated calls. Otherwise random size arguments could make one method take minutes.
const METHOD_FUEL_PER_REQUEST: u64 = 500_000;
/// Maximum attempts to generate a request whose method still has fuel budget.
const DRAWS_MAX: usize = 32;
/// Limit on the time between two entries, in microseconds.
const STEP_US: u64 = 20_000;
/// Clock jumps inserted before ticks so that timers fire, in microseconds: a second, a minute, an hour or a day.
const PAUSES_US: [i64; 4] = [1_000_000, 60_000_000, 3_600_000_000, 86_400_000_000];
/// Time of the first entry: 2023-11-14T22:13:20Z.
const START_US: i64 = 1_700_000_000_000_000;
/// Simulated responses to the module's HTTP requests: success, server error, and no response.
const FETCH_ANSWERS: [&[u8]; 3] = [b":status: 200\n\n{}", b":status: 500\n\n", b":error: no answer\n\n"];

/// Prefix of a service's response to a request that it can't parse.
pub(super) const INVALID: &[u8] = b"{\"invalid\"";

/// Generates a log of up to `requests` requests from several users, but at least the `given` examples. The entries are
/// applied as they are generated, because later entries depend on the results, such as session ids. Also returns
/// `(line, reason)` for each example that the service can't parse.
pub(super) fn log(
    module: &Bytes,
    interface: &str,
    requests: u64,
    given: &[Example],
    config: &Bytes,
) -> Result<(InMemoryHistory, Vec<(usize, String)>), OfflineError> {
    let mut generator = LogGenerator::begin(module, config)?;
    let invalid = generator.send_requests(module, interface, requests, given)?;
    Ok((InMemoryHistory::default().followed_by(generator.entries, vec![module.clone()])?, invalid))
}

pub(super) struct LogGenerator {
    pub(super) machine: Machine,
    entries: Vec<HistoryEntry>,
    time_us: i64,
    random: ModuleRandom,
    /// The open sessions, each with its last sequence number.
    sessions: Vec<(SessionId, u64)>,
}

impl LogGenerator {
    /// Writes the genesis entry, raises the log to the newest feature level, and opens the sessions.
    pub(super) fn begin(module: &Bytes, config: &Bytes) -> Result<Self, OfflineError> {
        let mut modules = Modules::default();
        let hash = modules.add(module.clone());
        let genesis = Genesis {
            cluster: ClusterId([0xc4; 16]),
            lineage: Lineage(1),
            module: hash,
            app_config: config.clone(),
            limits: Limits::default(),
            engine: engine_fingerprint(),
        };
        let mut generator = Self {
            machine: Machine::new(Arc::new(modules)),
            entries: Vec::new(),
            time_us: START_US,
            random: ModuleRandom::of(hash),
            sessions: Vec::new(),
        };
        generator.write(Command::Genesis(Box::new(genesis)))?;
        generator.write(Command::RaiseLevel { level: FEATURE_LEVEL })?;
        generator.open_sessions()?;
        Ok(generator)
    }

    /// Appends the requests that [`log`] describes, and returns the examples that the service can't parse.
    pub(super) fn send_requests(
        &mut self,
        module: &Bytes,
        interface: &str,
        requests: u64,
        given: &[Example],
    ) -> Result<Vec<(usize, String)>, OfflineError> {
        let mut made = Requests::for_module(module, interface, given);
        let callers = self.begin_users(&mut made)?;
        let (mut examples, mut invalid) = (given.iter(), Vec::new());
        let method = |request: &[u8]| ServiceCall::read(request).map(|call| call.method);
        let (mut fuel_used, fuel_max) = (BTreeMap::<String, u64>::new(), METHOD_FUEL_PER_REQUEST * requests.max(400));
        for _ in 0..requests.max(given.len() as u64) {
            self.write_between_requests()?;
            if let Some(methods) = &mut made.methods {
                methods.values.now_ms = self.time_us / 1_000;
            }
            let example = examples.next();
            let has_fuel = |request: &Bytes| method(request).and_then(|name| fuel_used.get(&name)) < Some(&fuel_max);
            let mut drawn = iter::repeat_with(|| made.next(&mut self.random)).take(DRAWS_MAX);
            let Some(request) = drawn.find(|request| example.is_some() || has_fuel(request)) else { break };
            let user = match example {
                Some(example) => example.user.clone().or_else(|| callers.first().map(|caller| caller.user.clone())),
                // The out-of-range index `callers.len()` selects an anonymous caller.
                None => callers.get(self.random.below(callers.len() + 1)).map(|caller| caller.user.clone()),
            };
            let answer = self.send(user, request.clone())?;
            if let Some(name) = method(&request) {
                *fuel_used.entry(name).or_default() += self.machine.last_call_fuel();
            }
            made.learn(&request, &answer, &mut self.random);
            if let Some(example) = example.filter(|_| answer.starts_with(INVALID)) {
                let answer: serde_json::Value = serde_json::from_slice(&answer).unwrap_or_default();
                invalid.push((example.line, answer["invalid"].as_str().unwrap_or_default().to_owned()));
            }
        }
        Ok(invalid)
    }

    /// Creates the test users, and signs them up if the service has accounts. Returns no users if the module doesn't
    /// use them.
    fn begin_users(&mut self, requests: &mut Requests) -> Result<Vec<Caller>, OfflineError> {
        if !self.machine.wants_users() {
            return Ok(Vec::new());
        }
        let callers = callers(has_accounts(&mut self.machine)?);
        for Caller { user, sign_up } in &callers {
            if let Some(sign_up) = sign_up {
                self.send(Some(user.clone()), sign_up.clone().into())?;
            }
            let name = Accounts::default().find(&mut self.machine, user)?.unwrap_or_else(|| user.to_string());
            if let Some(methods) = &mut requests.methods {
                methods.values.learn(&name.as_str().into(), &words("user"), &mut self.random);
            }
        }
        Ok(callers)
    }

    /// Randomly appends a background entry: a session close, a tick after a clock jump, or an HTTP response.
    fn write_between_requests(&mut self) -> Result<(), OfflineError> {
        match self.random.below(200) {
            0 => {
                let (session, _) = self.sessions.swap_remove(self.random.below(SESSIONS));
                self.write(Command::CloseSession { session })?;
            }
            1..=4 => {
                self.time_us += *self.random.one(&PAUSES_US);
                self.write(Command::Tick)?;
            }
            5..=30 => {
                if let Some((fetch, _)) = self.machine.pending_fetches().iter().next() {
                    let answer = *self.random.one(&FETCH_ANSWERS);
                    self.write(Command::AnswerFetch { fetch: *fetch, answer: Bytes::from_static(answer) })?;
                }
            }
            _ => {}
        }
        self.open_sessions()
    }

    /// Appends a request in a random session. Returns the client's response, which is empty after an unintended trap.
    fn send(&mut self, user: Option<User>, request: Bytes) -> Result<Bytes, OfflineError> {
        let place = self.random.below(SESSIONS);
        let (session, last) = &mut self.sessions[place];
        *last += 1;
        let (session, sequence) = (*session, Sequence(*last));
        let command = match user {
            Some(user) => Command::UserRequest { user, session, sequence, acked_below: sequence, request },
            None => Command::Request { session, sequence, acked_below: sequence, request },
        };
        Ok(match self.write(command)? {
            Outcome::Executed { result, .. } => {
                client_response(&result).map(Bytes::copy_from_slice).unwrap_or_default()
            }
            _ => Bytes::new(),
        })
    }

    fn write(&mut self, command: Command) -> Result<Outcome, OfflineError> {
        self.time_us += (self.random.next() % STEP_US) as i64;
        let entry = Entry { time_us: self.time_us, seed: self.random.seed(), command };
        let position = Position::new(1, self.entries.len() as u64);
        let applied = self.machine.apply(position, &entry);
        let applied = applied.map_err(|source| OfflineError::Halt { position, source })?;
        self.entries.push(HistoryEntry { position, entry: Some(codec::encode(&entry).into()) });
        Ok(applied.outcome)
    }

    /// Opens sessions until there are [`SESSIONS`]. If the module supports sessionless callers, about half are shared
    /// sessions.
    fn open_sessions(&mut self) -> Result<(), OfflineError> {
        while self.sessions.len() < SESSIONS {
            let is_shared = self.machine.hides_shared_sessions() && self.random.below(2) == 0;
            let command = if is_shared { Command::OpenSharedSession } else { Command::OpenSession { ttl_us: 0 } };
            if let Outcome::SessionOpened { session, .. } = self.write(command)? {
                self.sessions.push((session, 0));
            }
        }
        Ok(())
    }
}
