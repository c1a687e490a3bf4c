//! The context of a call: the caller, the time, random numbers, timers and events.

use std::{cell::Cell, collections::VecDeque, rc::Rc, time::Duration};

pub(crate) use base16ct::lower::encode_string as hex;
use rand::{Rng, SeedableRng as _, rngs::ChaCha12Rng};
use serde::{Serialize, Serializer, ser::SerializeMap as _};
use statemachine::{Kind, Output, SessionId, TopicId};

use crate::{
    HttpRequest, Time, User,
    fetch::Message,
    http::Run,
    once::{KeyError, Keyed, Sender, StoredAnswers},
    timers::{Origin, TimerId, TimerRun, Timers, Trigger},
};

/// The encoding of a successful response, which matches the encoding of the request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Format {
    Json,
    MessagePack,
}

/// Maximum size of an error in bytes. The host would truncate a longer one.
pub(crate) const ERROR_BYTES_MAX: usize = 4_000;
/// Initial capacity of a response buffer, so that most responses need only one allocation.
const SHORT_ANSWER_BYTES: usize = 128;

/// The context of a method call. It is the same on every replica.
pub struct Context<'a> {
    pub(crate) entry: &'a statemachine::Context,
    pub(crate) output: &'a mut Output,
    /// Timers, stored responses and cached topic ids. None in a query, which can't change them.
    pub(crate) framework: Option<&'a mut FrameworkState>,
    pub(crate) format: Format,
    pub(crate) answer: Vec<u8>,
    /// True if `answer` is the error of a request that changed nothing, and so needs no rollback. The framework must
    /// then leave its own state unchanged too.
    pub(crate) is_refused: bool,
    /// The caller, resolved to an account if the application has accounts. Set for requests and queries.
    pub(crate) user: Option<User>,
    /// The `login:HASH` of the caller's login secret, if the caller has shown one.
    pub(crate) visitor: Option<User>,
    /// The idempotency key under which the response will be stored.
    pub(crate) keyed: Option<Keyed>,
    /// The request to a webhook that a node has sent as `$routes`. It is empty once its method has taken it.
    pub(crate) webhook: Option<Box<HttpRequest>>,
    /// Set if this is the context of a route's handler.
    pub(crate) handler: Option<Rc<Run>>,
    /// True if a route's handler has made this call, which may therefore reach the routes' own methods.
    pub(crate) is_from_handler: bool,
    /// Number of the running timer, from 1. 0 if this call isn't a timer.
    pub(crate) timer: u64,
    /// How often the running timer has failed.
    pub(crate) timer_failures: u32,
    /// The encoded HTTP response, if the running timer is the callback of a fetch.
    pub(crate) fetched: Option<Vec<u8>>,
    /// Derives an [`Origin`] for each timer that the running timer sets. None unless a timer with an origin is running.
    pub(crate) run: Option<TimerRun>,
    random: Option<ChaCha12Rng>,
    /// Whether the method has read the caller's identity. If not, a query's result can be shared by all users.
    pub(crate) knows_caller: Cell<bool>,
}

/// The module's state besides the service's own: timers, responses stored by idempotency key, and cached topic ids.
#[derive(Debug, Default)]
pub(crate) struct FrameworkState {
    pub(crate) timers: Timers,
    pub(crate) once: StoredAnswers,
    topics: Topics,
}

/// A type of event that clients can receive. `#[service(events(…))]` implements this trait for the listed types.
pub trait Event: Serialize {
    /// Name of the event.
    const NAME: &'static str;
}

/// A deferred call of a `#[timer]` method. `#[service]` implements this trait for the generated enum `Timer`.
pub trait Later: Serialize {}

/// Caches the ids of recently used topics, because computing an id costs a hash.
#[derive(Debug, Default)]
struct Topics(VecDeque<(String, TopicId)>);

impl Topics {
    const MAX: usize = 8;

    fn id(&mut self, name: &str) -> TopicId {
        if let Some((_, id)) = self.0.iter().find(|(known, _)| known == name) {
            return *id;
        }
        if self.0.len() == Self::MAX {
            self.0.pop_front();
        }
        let id = TopicId::of_name(name);
        self.0.push_back((name.to_owned(), id));
        id
    }
}

/// Serialises as a map with a single entry, from a name to a value.
pub(crate) struct One<'a, T: ?Sized>(pub(crate) &'static str, pub(crate) &'a T);

impl<T: Serialize + ?Sized> Serialize for One<'_, T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(Some(1))?;
        map.serialize_entry(self.0, self.1)?;
        map.end()
    }
}

pub(crate) fn json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("a map that goes to JSON has keys that are text or numbers")
}

impl<'a> Context<'a> {
    pub(crate) fn new(
        entry: &'a statemachine::Context,
        output: &'a mut Output,
        framework: Option<&'a mut FrameworkState>,
    ) -> Self {
        let format = Format::Json; // until a request turns out to be MessagePack
        let knows_caller = Cell::new(false);
        let (answer, user, keyed, fetched, random) = (Vec::new(), None, None, None, None);
        Self {
            entry,
            output,
            framework,
            format,
            answer,
            is_refused: false,
            user,
            visitor: None,
            keyed,
            webhook: None,
            handler: None,
            is_from_handler: false,
            timer: 0,
            timer_failures: 0,
            fetched,
            run: None,
            random,
            knows_caller,
        }
    }

    /// Returns the client's session. Whoever knows it can act as the client, so never reveal it: use
    /// [`Context::caller`] instead.
    ///
    /// The session id of HTTP callers is all zeros.
    #[must_use]
    pub fn session(&self) -> SessionId {
        self.entry.session
    }

    /// Returns the user who makes this request or query. None for anonymous callers, mere
    /// [visitors](Self::visitor), timers, and sessions that are opened or closed.
    ///
    /// The node has identified the user, so clients can't choose it, and all replicas agree. The calls of one session
    /// may have different users.
    ///
    /// If the application has accounts of its own, this is the account to which the caller has logged in.
    #[must_use]
    pub fn user(&self) -> Option<User> {
        self.knows_caller.set(true);
        self.user.clone()
    }

    /// Returns the user as authenticated by the node, without resolving it to an account of the application.
    pub(crate) fn login(&self) -> Option<User> {
        self.knows_caller.set(true);
        self.entry.user().map(User::from)
    }

    /// Returns a public identifier of the client's session: 32 hexadecimal digits. None for HTTP callers and in timers,
    /// because these calls have no session.
    #[must_use]
    pub fn caller(&self) -> Option<String> {
        let session = self.entry.session;
        (session != SessionId::default()).then(|| hex(&TopicId::of_name(&hex(&session.0)).0))
    }

    /// Returns the time of the log entry. In a query, the time is at most two seconds old, and a live query that reads
    /// it is re-evaluated as time advances.
    #[must_use]
    pub fn now(&self) -> Time {
        Time::of_entry(self.now_ms())
    }

    /// Returns [`Context::now`] in milliseconds since 1970.
    #[must_use]
    pub fn now_ms(&self) -> i64 {
        statemachine::parts::depends_on_time();
        self.entry.time_us.div_euclid(1_000)
    }

    /// Returns a random number generator, seeded from the log entry: unpredictable, but identical on every replica. A
    /// query gets its seed from the node that answers it, and a live query keeps that seed while it has watchers.
    pub fn random(&mut self) -> &mut impl Rng {
        let (entry, timer, is_query) = (self.entry, self.timer, self.framework.is_none());
        self.random.get_or_insert_with(|| {
            if let Some(run) = &self.handler {
                return ChaCha12Rng::from_seed(run.draw());
            }
            let mut seed = [0; 32];
            seed[..16].copy_from_slice(&entry.seed);
            if !is_query {
                seed[16..24].copy_from_slice(&entry.index.to_le_bytes());
                seed[24..].copy_from_slice(&part(entry.kind, entry.session, timer).to_le_bytes());
            }
            ChaCha12Rng::from_seed(seed)
        })
    }

    /// Whether a route's handler has made this call.
    #[doc(hidden)]
    #[must_use]
    pub const fn is_from_handler(&self) -> bool {
        self.is_from_handler
    }

    /// Looks up the idempotency `key` of the request `call`. Returns true if the call was executed already, and then
    /// responds as at that time. Otherwise the response will be stored. A query ignores its key.
    pub(crate) fn replay(
        &mut self,
        key: &str,
        login: Option<&User>,
        scope: Option<&str>,
        call: &[u8],
    ) -> Result<bool, KeyError> {
        let Some(framework) = &self.framework else { return Ok(false) };
        let sender = Sender { login, user: self.user.as_ref(), scope };
        match framework.once.begin(key, sender, call, self.entry.time_us)? {
            Ok(answer) => self.answer = answer.into_owned(),
            Err(keyed) => self.keyed = Some(keyed),
        }
        Ok(self.keyed.is_none())
    }

    /// Like [`Self::replay`], for the call of a method. Also rejects a retry that comes after a login or a logout.
    pub(crate) fn replay_method(&mut self, key: &str, call: &[u8]) -> Result<bool, KeyError> {
        let login = self.login();
        let is_replayed = self.replay(key, login.as_ref(), None, call)?;
        if let (Some(keyed), Some(stored)) = (self.keyed.take(), self.stored_answers()) {
            self.keyed = Some(stored.mark_caller(keyed, key, self.user.is_some(), self.entry.time_us)?);
        }
        Ok(is_replayed)
    }

    /// Returns the responses that are stored by idempotency key. None in a query.
    pub(crate) fn stored_answers(&self) -> Option<&StoredAnswers> {
        self.framework.as_ref().map(|framework| &framework.once)
    }

    /// Whether nobody can predict the call's random numbers. False in queries, except in routes: watchers share
    /// a live query's seed, and a node of 0.8 gives zeros.
    #[doc(hidden)]
    #[must_use]
    pub fn has_entropy(&self) -> bool {
        self.framework.is_some() || self.handler.is_some()
    }

    /// Returns a new random id that nobody can guess: 32 hexadecimal digits.
    ///
    /// # Panics
    /// In a query. Several queries could get the same ids.
    #[track_caller]
    pub fn id(&mut self) -> String {
        assert!(self.has_entropy(), "a query can't create an id: other queries could get the same one");
        let mut bytes = [0; 16];
        self.random().fill_bytes(&mut bytes);
        hex(&bytes)
    }

    /// Calls a timer once, at the first tick after `delay`. Ticks are a second apart, unless the cluster is configured
    /// otherwise. Timers survive failures, restarts, and new versions of the module.
    ///
    /// If the timer returns an `Err`, its changes are rolled back, and it isn't retried. If it panics, it is retried
    /// after a minute, then with exponential backoff, and immediately when another version of the module is activated.
    /// After a panic, that method's timers run after all other due timers, until one of them succeeds.
    ///
    /// # Panics
    /// In a query, which can't change anything.
    #[track_caller]
    pub fn after(&mut self, delay: Duration, call: impl Later) -> TimerId {
        let delay_us = i64::try_from(delay.as_micros()).unwrap_or(i64::MAX);
        let due_us = self.entry.time_us.saturating_add(delay_us);
        let timer = self.timers().set(due_us, json(&call));
        self.ensure_origin(timer, if delay_us == 0 { Trigger::Now } else { Trigger::Time(due_us) });
        timer
    }

    /// Schedules `call` to run every `period`, starting one period from now. If the same call already repeats, only its
    /// period changes, so it is safe to call this on every request.
    ///
    /// Runs missed while the cluster is down are skipped. A timer set by another version of the module counts as the
    /// same call if the arguments that both versions have are equal. The timer ends when a new version lacks its
    /// method.
    ///
    /// # Panics
    /// In a query, which can't change anything.
    #[track_caller]
    pub fn every(&mut self, period: Duration, call: impl Later) -> TimerId {
        let every_us = i64::try_from(period.as_micros()).unwrap_or(i64::MAX).max(1);
        let now_us = self.entry.time_us;
        let timer = self.timers().repeat(now_us, every_us, json(&call));
        self.ensure_origin(timer, Trigger::Time(timer.due_us));
        timer
    }

    /// Calls a timer by the calendar of a time zone. Needs the feature `calendar`.
    ///
    /// | `schedule` | |
    /// |---|---|
    /// | `02:00 Europe/Berlin` | each day |
    /// | `Mon-Fri 09:00 America/New_York`, `Sat,Sun 10:30 UTC` | on these weekdays |
    /// | `1,15 00:00 Asia/Tokyo`, `last 18:00 UTC` | on these days of each month that has them |
    /// | `2027-03-28 09:00 Europe/Berlin` | once, like [`Context::after`] |
    ///
    /// A repeating timer behaves as with [`Context::every`]. A time in a daylight-saving gap is shifted by the gap's
    /// length: 02:30 becomes 03:30. At a time that occurs twice, the timer runs only at the first occurrence.
    ///
    /// # Errors
    /// If the schedule can't be read, or names an unknown zone. The text says which part is wrong.
    ///
    /// # Panics
    /// In a query, which can't change anything.
    #[cfg(feature = "calendar")]
    #[track_caller]
    pub fn at(&mut self, schedule: &str, call: impl Later) -> Result<TimerId, String> {
        let now_us = self.entry.time_us;
        let timer = self.timers().schedule(now_us, schedule, json(&call))?;
        self.ensure_origin(timer, Trigger::Time(timer.due_us));
        Ok(timer)
    }

    /// Asks the cluster to send an HTTP request, in the format of `docs/reference/guest-abi.md`, and to run the timer
    /// `call` with the response.
    ///
    /// # Panics
    /// In a query, which can't change anything.
    #[track_caller]
    pub(crate) fn begin_fetch(&mut self, mut request: Message, key: Option<String>, call: impl Later) -> TimerId {
        let timer = self.timers().await_answer(json(&call));
        let origin = self.ensure_origin(timer, Trigger::Answer(&request.encode()));
        // A request from a timer gets a deterministic idempotency key, because timers run again after a restore from
        // backup. For other calls, the node chooses the key.
        request.complete(key.or_else(|| self.run.is_some().then(|| origin.key())));
        self.output.fetch(u128::from(timer.number).to_le_bytes(), &request.encode());
        timer
    }

    /// Returns the [`Origin`] of a timer that this call has set, deriving it unless the timer already has an origin.
    fn ensure_origin(&mut self, timer: TimerId, trigger: Trigger<'_>) -> Origin {
        let timers = &mut self.framework.as_mut().expect("the call has set a timer").timers;
        timers.ensure_origin(timer, |call| match &mut self.run {
            Some(run) => run.next_origin(self.fetched.as_deref(), call, trigger),
            None => Origin::of_entry(self.entry, timer.number),
        })
    }

    /// Returns the encoded HTTP response, if the running timer is the callback of a fetch.
    #[doc(hidden)]
    #[must_use]
    pub fn fetched(&self) -> Option<&[u8]> {
        self.fetched.as_deref()
    }

    /// Returns the idempotency key that the running timer's request got by default. Valid only if a timer made that
    /// request. None once this call has set a timer.
    #[doc(hidden)]
    #[must_use]
    pub fn fetched_key(&self) -> Option<String> {
        self.run.as_ref()?.first_key()
    }

    /// Returns how often the running timer has failed.
    #[doc(hidden)]
    #[must_use]
    pub const fn timer_failures(&self) -> u32 {
        self.timer_failures
    }

    /// Asks the cluster not to send the requests of the callbacks with these `numbers`, as in `7 12`. A request
    /// that can't have arrived yet then gets the error `withdrawn`.
    #[doc(hidden)]
    pub fn withdraw_fetches(&mut self, numbers: &str) {
        // No timer has the number 0, so the answer to the withdrawal itself is dropped.
        self.output.fetch([0; 16], format!(":withdraw: {numbers}\n\n").as_bytes());
    }

    /// Cancels a timer. Returns false if the timer has already run or been cancelled. A repeating timer can be
    /// cancelled at any time. Cancelling the callback of a fetch doesn't stop the HTTP request.
    ///
    /// # Panics
    /// In a query, which can't change anything.
    #[track_caller]
    pub fn cancel(&mut self, timer: TimerId) -> bool {
        self.timers().cancel(timer)
    }

    /// Makes each failed timer whose JSON-encoded call begins with `prefix` due immediately, skipping its backoff.
    #[doc(hidden)]
    pub fn retry_failed_timers(&mut self, prefix: &str) {
        self.timers().retry_failed(prefix);
    }

    #[track_caller]
    fn timers(&mut self) -> &mut Timers {
        &mut self.framework.as_mut().expect("a query can't set or cancel timers").timers
    }

    /// Sends an event to the subscribers of a topic. Events from a query aren't stored for subscribers that are
    /// disconnected.
    pub fn emit<E: Event>(&mut self, topic: &str, event: &E) {
        self.emit_json(topic, &json(&One(E::NAME, event)));
    }

    /// Like [`Context::emit`], for an event that is JSON already: `{"TYPE": …}`.
    #[doc(hidden)]
    pub fn emit_json(&mut self, topic: &str, event: &str) {
        let topic = self.framework.as_mut().map_or_else(|| TopicId::of_name(topic), |state| state.topics.id(topic));
        self.output_for_events().push_to_topic(topic, event.as_bytes());
    }

    /// Returns the time of the log entry. Unlike [`Context::now_ms`], it doesn't make a live query depend on the time.
    #[doc(hidden)]
    #[must_use]
    pub fn time_us(&self) -> i64 {
        self.entry.time_us
    }

    /// Sends an event to one client. Serde can't encode a [`SessionId`], so keep its bytes `session.0` in the state.
    pub fn emit_to<E: Event>(&mut self, session: SessionId, event: &E) {
        self.output_for_events().push(session, json(&One(E::NAME, event)).as_bytes());
    }

    fn output_for_events(&mut self) -> &mut Output {
        // Such a query is evaluated any number of times, and its output is dropped.
        let is_repeated = self.is_from_handler && self.framework.is_none();
        assert!(!is_repeated, "a query that a route's handler calls can't emit events: use a request");
        self.output
    }

    /// Writes a line for `replicator logs`, also if the call is later undone. The macros of the crate `log` do the
    /// same, with a level, and need no context.
    pub fn log(&mut self, line: &str) {
        self.output.log(line);
    }

    /// Encodes `{"ok": value}` as the response, in the request's format.
    #[doc(hidden)]
    pub fn reply<T: Serialize + ?Sized>(&mut self, value: &T) {
        let answer = One("ok", value);
        self.answer.reserve(SHORT_ANSWER_BYTES);
        match self.format {
            Format::Json => serde_json::to_writer(&mut self.answer, &answer)
                .expect("a map that goes to JSON has keys that are text or numbers"),
            Format::MessagePack => {
                let serializer = rmp_serde::Serializer::new(&mut self.answer).with_struct_map();
                answer.serialize(&mut serializer.with_human_readable()).expect("memory takes everything");
            }
        }
    }

    /// Responds with `{"error": error}`, without rolling back the call. Errors are always JSON.
    #[doc(hidden)]
    pub fn fail<E: Serialize + ?Sized>(&mut self, error: &E) {
        self.keyed = None;
        self.answer = json(&One("error", error)).into_bytes();
    }

    /// Responds with `{"error": error}`, and has the host roll back all changes of the call.
    #[doc(hidden)]
    pub fn refuse<E: Serialize + ?Sized>(&mut self, error: &E) {
        self.refuse_with_check(error, || false);
    }

    /// Like [`Context::refuse`], but returns without a rollback if `is_unchanged`, called after encoding the error,
    /// reports that the call has changed nothing.
    #[doc(hidden)]
    pub fn refuse_with_check<E: Serialize + ?Sized>(&mut self, error: &E, is_unchanged: impl FnOnce() -> bool) {
        let text = json(&One("error", error));
        match text.len() {
            0..=ERROR_BYTES_MAX if is_unchanged() => (self.is_refused, self.answer) = (true, text.into_bytes()),
            0..=ERROR_BYTES_MAX => statemachine::refuse(&text),
            bytes => invalid(&format!(
                "the request is refused, with an error of {bytes} bytes; at most {ERROR_BYTES_MAX} can be told"
            )),
        }
    }
}

/// Aborts the call with the response `{"invalid": why}`. The host rolls back all changes of the call.
pub(crate) fn invalid(why: &str) -> ! {
    statemachine::refuse(&json(&One("invalid", why)))
}

/// Returns a number that distinguishes calls within one log entry, for seeding random numbers: one tick can run many
/// timers and expire many sessions.
pub(crate) fn part(kind: Kind, session: SessionId, timer: u64) -> u64 {
    if kind == Kind::Disconnect { u128::from_be_bytes(session.0) as u64 } else { timer }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sessions_ending_in_one_tick_have_different_random_numbers() {
        let [one, other] = [1, 2].map(|session| part(Kind::Disconnect, SessionId([session; 16]), 0));
        assert_ne!(one, other);
    }
}
