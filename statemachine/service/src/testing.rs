//! Runs a service natively, for an author's unit tests.
//!
//! For a service `Hall`, `#[service]` generates the trait `HallCalls`. With it, a [`Harness`] has the service's methods
//! as functions with the same types. The first argument is the [`Caller`], and then come the method's own arguments:
//! `hall.book(&ann, "A1")`. Strings can be literals, and results are owned: `String` for `&str`. If a method has the
//! same name as a function of `Harness`, write `HallCalls::advance(&mut hall, &ann)`.

#[cfg(feature = "accounts")]
mod accounts;
mod fetches;
mod http;
mod recorded;

use std::{mem, time::Duration};

use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;
use statemachine::{SessionId, testing};

pub use self::fetches::Fetch;
use crate::{Event, Hosted, Service, User, context::One, returned::decode_reply};

/// Simulated interval of ticks.
const TICK: Duration = Duration::from_secs(1);

/// Runs a service in-process on a simulated log, for unit tests.
pub struct Harness<S: Service> {
    machine: testing::Harness<Hosted<S>>,
    /// The events that [`Harness::events`] hasn't returned yet.
    events: Vec<testing::Push>,
    /// Time until the next tick.
    to_tick: Duration,
    routes: http::RoutesHost,
}

/// The caller of a method in a test: `&user`, a [`SessionId`], or `None` for an anonymous caller.
#[derive(Debug, Clone, Copy)]
pub enum Caller<'a> {
    /// A caller without a session, as over HTTP. None if the caller is anonymous.
    User(Option<&'a User>),
    /// The client of a session, with the session's user.
    Session(SessionId),
}

impl<'a> From<&'a User> for Caller<'a> {
    fn from(user: &'a User) -> Self {
        Self::User(Some(user))
    }
}

impl<'a> From<Option<&'a User>> for Caller<'a> {
    fn from(user: Option<&'a User>) -> Self {
        Self::User(user)
    }
}

impl From<SessionId> for Caller<'_> {
    fn from(session: SessionId) -> Self {
        Self::Session(session)
    }
}

/// A call by a function that `#[service]` generates.
#[doc(hidden)]
#[derive(Debug)]
pub struct TypedCall<'a> {
    pub method: &'a str,
    /// Whether the method changes the state.
    pub is_request: bool,
    /// The names of the arguments, and their values as JSON.
    pub arguments: &'a [(&'a str, String)],
    pub returns_result: bool,
}

/// Encodes an event as JSON, for comparison with the results of [`Harness::events`].
///
/// # Panics
/// If the event can't be encoded as JSON.
#[must_use]
pub fn event<E: Event>(event: &E) -> Value {
    serde_json::to_value(One(E::NAME, event)).expect("events are JSON")
}

/// Encodes an argument.
#[doc(hidden)]
#[must_use]
pub fn json<T: Serialize>(value: &T) -> String {
    serde_json::to_string(value).expect("an argument can be encoded as JSON")
}

impl<S: Service> Default for Harness<S> {
    fn default() -> Self {
        Self::new()
    }
}

impl<S: Service> Harness<S> {
    /// Creates a service without a configuration.
    ///
    /// # Panics
    /// If the service requires a configuration.
    #[must_use]
    pub fn new() -> Self {
        Self::configured("")
    }

    /// Creates a service with this configuration.
    ///
    /// # Panics
    /// If the service rejects the configuration.
    #[must_use]
    pub fn configured(config: &str) -> Self {
        let machine = testing::Harness::new(config.as_bytes()).unwrap_or_else(|why| panic!("{why}"));
        Self { machine, events: Vec::new(), to_tick: TICK, routes: http::RoutesHost::default() }
    }

    /// Returns the service's state, to inspect it.
    #[must_use]
    pub fn state(&self) -> &S {
        self.machine.machine().state()
    }

    /// Lets `read` use [`sql!`](crate::sql!), to inspect the service's tables. It can't change them.
    #[cfg(feature = "sql")]
    pub fn with_tables<T>(&self, read: impl FnOnce() -> T) -> T {
        self.machine.machine().with_tables(read)
    }

    /// Opens a session, and returns its id.
    pub fn connect(&mut self) -> SessionId {
        let outcome = self.machine.connect();
        self.events.extend(outcome.pushes);
        outcome.session
    }

    /// Opens a session, all of whose calls are made by this user.
    pub fn connect_as(&mut self, user: &User) -> SessionId {
        let session = self.connect();
        self.machine.set_user(session, Some(user.as_str()));
        session
    }

    /// Closes a session.
    pub fn disconnect(&mut self, session: SessionId) {
        let outcome = self.machine.disconnect(session);
        self.events.extend(outcome.pushes);
    }

    /// Executes a request, such as `{"book": {"seat": "A1"}}`. `SessionId::default()` stands for a caller without a
    /// session, as over HTTP.
    ///
    /// # Errors
    /// The error that the method returned, or a text that says why the request is invalid.
    ///
    /// # Panics
    /// If the result can't be decoded as `T`.
    pub fn call<T: DeserializeOwned>(&mut self, session: SessionId, request: &str) -> Result<T, Value> {
        let outcome = self.machine.request(session, request.as_bytes());
        let answer = read(outcome.reply());
        self.events.extend(outcome.pushes);
        answer
    }

    /// Calls a method with arguments and a result of the method's own types.
    #[doc(hidden)]
    pub fn call_typed<T: DeserializeOwned>(&mut self, caller: Caller<'_>, call: TypedCall<'_>) -> T {
        let TypedCall { method, is_request, arguments, returns_result } = call;
        let arguments: Vec<String> = arguments.iter().map(|(name, value)| format!("{name:?}:{value}")).collect();
        let request = format!("{{{method:?}:{{{}}}}}", arguments.join(","));
        let session = match caller {
            Caller::Session(session) => session,
            Caller::User(user) => {
                self.machine.set_user(SessionId::default(), user.map(User::as_str));
                SessionId::default()
            }
        };
        let outcome = match is_request {
            true => self.machine.request(session, request.as_bytes()),
            false => self.machine.query(session, request.as_bytes()),
        };
        if matches!(caller, Caller::User(_)) {
            self.machine.set_user(SessionId::default(), None);
        }
        let answer = String::from_utf8_lossy(outcome.reply()).into_owned();
        self.events.extend(outcome.pushes);
        decode_reply(method, &answer, returns_result)
    }

    /// Executes a query without a session.
    ///
    /// # Errors
    /// As for [`call`](Self::call).
    ///
    /// # Panics
    /// As for [`call`](Self::call).
    pub fn query<T: DeserializeOwned>(&mut self, request: &str) -> Result<T, Value> {
        read(self.machine.query(SessionId::default(), request.as_bytes()).reply())
    }

    /// Executes a query in a session, as its user.
    ///
    /// # Errors
    /// As for [`call`](Self::call).
    ///
    /// # Panics
    /// As for [`call`](Self::call).
    pub fn query_in<T: DeserializeOwned>(&mut self, session: SessionId, request: &str) -> Result<T, Value> {
        read(self.machine.query(session, request.as_bytes()).reply())
    }

    /// Advances the time. Ticks once a second if the service has timers.
    pub fn advance(&mut self, mut time: Duration) {
        while S::TIMERS && time >= self.to_tick {
            self.machine.advance(self.to_tick.as_micros() as i64);
            self.events.extend(self.machine.tick().pushes);
            time -= mem::replace(&mut self.to_tick, TICK);
        }
        self.machine.advance(time.as_micros() as i64);
        self.to_tick = self.to_tick.saturating_sub(time);
    }

    /// Returns a topic's events since the last call for this topic, as JSON. Compare them with the values of [`event`].
    pub fn events(&mut self, topic: &str) -> Vec<Value> {
        let (these, others) = mem::take(&mut self.events).into_iter().partition(|push| push.is_to_topic(topic));
        self.events = others;
        let these: Vec<testing::Push> = these;
        these.iter().map(|push| serde_json::from_slice(&push.payload).expect("events are JSON")).collect()
    }

    /// Swaps the service for the version `N`, which takes over the state as it would in a cluster.
    ///
    /// # Errors
    /// If the other version can't take over the state, with the reason.
    pub fn swap<N: Service>(self, config: &str) -> Result<Harness<N>, String> {
        let Self { machine, events, to_tick, routes } = self;
        Ok(Harness { machine: machine.swap(config.as_bytes())?, events, to_tick, routes })
    }
}

fn read<T: DeserializeOwned>(answer: &[u8]) -> Result<T, Value> {
    let answer: Value = serde_json::from_slice(answer).expect("a JSON request has a JSON answer");
    let Value::Object(mut answer) = answer else { panic!("an answer is an object: {answer}") };
    match answer.remove("ok") {
        Some(value) => {
            Ok(serde_json::from_value(value).unwrap_or_else(|error| panic!("the result is of another type: {error}")))
        }
        None => Err(answer.into_iter().next().map(|(_, error)| error).unwrap_or_default()),
    }
}
