//! One run of a route's handler, in a query. The rules for handlers are here, for Rust and TypeScript alike.
//!
//! A run ends with a response, or where the handler waits for a hash or for its request. The node then provides that
//! result, and the handler runs again from its start. The run after the request gets the *journal*: what the handler
//! had seen when it called the request. So it takes the same path to that call, although the state has changed.

use std::{
    cell::{Cell, OnceCell, RefCell},
    rc::Rc,
};

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use serde::{Deserialize, Serialize};
use statemachine::{Context as Entry, Output, sha256};

use super::{
    call::{self, Conditions},
    keys::{RouteKey, UsedBy},
    wire::{self, Hashed, Outcome, Password, ResponseHead},
};
use crate::{
    Context, HttpRequest, Response, Service, Source, Tables, User,
    context::{ERROR_BYTES_MAX, One},
    message_pack::Decoder,
    once::{self, StoredAnswers},
};

/// A token begins with this, so that scanners for leaked secrets can recognise it.
const TOKEN_PREFIX: &str = "rsmtoken";
/// The bytes by which the head of a run's query may grow before the next run.
const HEAD_GROWTH_BYTES: usize = 64;
const STRAYED: &str = "the handler has taken another path than before its request, so it depends on something that \
    differs between its runs, such as the order of a HashMap, or the module was swapped meanwhile";

thread_local! {
    /// Whether the handler has read the state itself, and not by a query.
    static HAS_READ: Cell<bool> = const { Cell::new(false) };
}

/// Notes a read of the state. If a handler reads before its request, the entry can't check what it has seen.
#[inline]
pub fn note_read() {
    HAS_READ.set(true);
}

/// Returns the form in which a token is stored. Tables have its results, so it must never change.
#[must_use]
pub fn hash_token(token: &str) -> String {
    // Without the prefix, this would be the hash in the user `login:HASH`, which services may show.
    BASE64_URL_SAFE_NO_PAD.encode(sha256(&[b"token:", token.as_bytes()].concat()))
}

/// What a handler has seen before it called its request. The node passes it from that run to the next.
#[derive(Default, Serialize, Deserialize)]
struct Journal {
    user: Option<User>,
    time_us: i64,
    /// The calls and replies of the queries before the request. The order matters: a query may rely on an earlier check.
    reads: Vec<(String, String)>,
    /// A hash of the request's method and arguments.
    call: [u8; 16],
}

/// One execution of a route's handler from its start, in a query. The results of its functions are None where the
/// handler must wait for the node, and an error is a bug of the handler.
pub struct Run {
    /// The query's context, with the node's time if that is later than the log's.
    entry: Entry,
    pub(super) user: Option<User>,
    pub(super) visitor: Option<User>,
    address: Option<String>,
    /// The verb, if it is one that may call no request.
    reading_verb: Option<&'static str>,
    /// The user whom the node has authenticated.
    login: Option<User>,
    key: Option<RouteKey>,
    /// The name that the handler has given to the key's owner. Empty until then.
    scope: RefCell<String>,
    /// The value of `scope` when the handler first checks a password, not counting checks that only repeat those before
    /// its request. If that owner has used the idempotency key already, [`Run::finish`] withholds the check's result.
    scope_at_check: OnceCell<String>,
    seed: String,
    draws: Cell<u32>,
    hashes: Vec<Hashed>,
    /// The bytes that a query can have beyond those of this run's.
    spare_bytes: usize,
    journal: RefCell<Journal>,
    /// The reply to the handler's request, if an earlier run has called it.
    reply: Option<String>,
    /// Whether the handler has reached its request in this run.
    has_called: Cell<bool>,
    /// The query's result, once the handler has to wait.
    pause: RefCell<Option<Vec<u8>>>,
}

/// Runs the handler for a query that begins with [`wire::RUN_PREFIX`], and returns the query's result.
///
/// # Errors
/// If the query is malformed, or a client has sent it.
pub(crate) fn answer<S: Service>(
    state: &S,
    tables: &Tables,
    stored: &StoredAnswers,
    entry: &Entry,
    query: &[u8],
) -> Result<Vec<u8>, String> {
    let login = call::login_of(entry)?;
    let (given, rest) = wire::decode_run(query).ok_or("the HTTP request is malformed")?;
    let mut head = given.request;
    let signed_for = login.as_ref().filter(|login| matches!(login.source(), Source::Webhook(_))).map(User::subject);
    if given.called.is_none()
        && let Err((status, why)) = S::route_settings().unwrap_or_default().check_signer(&head.path, signed_for)
    {
        return Ok(Response::from(why).with_status(status).encode(Outcome::Ok));
    }
    let (called, body) = split_called(given.called, rest).ok_or(STRAYED)?;

    let (mut entry, mut output) = (*entry, Output::detached());
    entry.time_us = entry.time_us.max(given.time_us);
    let _scope = tables.enter_query(&entry);
    let mut cx = Context::new(&entry, &mut output, None);
    cx.identify(state, login.clone());
    let (journal, reply) = match called {
        Some((journal, reply)) => (journal, Some(reply)),
        None => (Journal { user: cx.user.clone(), time_us: entry.time_us, ..Journal::default() }, None),
    };
    let reading_verb = ["GET", "HEAD"].into_iter().find(|verb| *verb == head.verb);
    let key = reading_verb.is_none().then(|| RouteKey::find(&head.headers)).flatten();
    let run = Rc::new(Run {
        entry,
        user: journal.user.clone(),
        visitor: cx.visitor.clone(),
        address: given.address,
        reading_verb,
        login,
        key,
        scope: RefCell::default(),
        scope_at_check: OnceCell::new(),
        seed: given.seed,
        draws: Cell::new(0),
        hashes: given.hashes,
        spare_bytes: usize::try_from(given.bytes_max).unwrap_or(usize::MAX).saturating_sub(query.len()),
        journal: RefCell::new(journal),
        reply,
        has_called: Cell::new(false),
        pause: RefCell::new(None),
    });
    (cx.user, cx.handler) = (run.user.clone(), Some(run.clone()));
    HAS_READ.set(false);
    let response = state.route(&mut cx, &run, HttpRequest::of(&mut head, body));
    Ok(run.finish(response, stored))
}

/// The journal of the run that has called the request, and the request's reply.
type Called = (Journal, String);

/// Splits the journal and the reply, whose `lengths` the node has given, from the body.
fn split_called(lengths: Option<(usize, usize)>, bytes: &[u8]) -> Option<(Option<Called>, &[u8])> {
    let Some((journal_bytes, reply_bytes)) = lengths else { return Some((None, bytes)) };
    let (journal, rest) = bytes.split_at_checked(journal_bytes)?;
    let (reply, body) = rest.split_at_checked(reply_bytes)?;
    let journal = Journal::deserialize(&mut Decoder::new(journal, false)).ok()?;
    Some((Some((journal, String::from_utf8(reply.to_vec()).ok()?)), body))
}

impl Run {
    /// Returns the reply to a query. `call` is its call in JSON.
    ///
    /// # Errors
    /// If the call doesn't fit, or the handler has strayed from its earlier run.
    pub fn query<S: Service>(&self, state: &S, call: String) -> Result<Option<String>, String> {
        if self.is_paused() {
            return Ok(None);
        }
        if !self.has_called.get() {
            let recorded = self.journal.borrow().reads.iter().find(|read| read.0 == call).map(|read| read.1.clone());
            if recorded.is_some() || self.reply.is_some() {
                return recorded.map(Some).ok_or_else(|| STRAYED.to_owned());
            }
        }
        let had_read = HAS_READ.get();
        let reply = call::evaluate(state, &self.entry, (self.user.clone(), self.visitor.clone()), &call)?;
        HAS_READ.set(had_read);
        if self.reading_verb.is_none() && !self.has_called.get() {
            self.journal.borrow_mut().reads.push((call, reply.clone()));
        }
        Ok(Some(reply))
    }

    /// Names the owner of the idempotency key. Callers with different scopes have separate keys.
    ///
    /// # Errors
    /// If the handler has named another owner already, or has called its request without one.
    pub fn set_scope(&self, scope: &str) -> Result<(), &'static str> {
        match self.scope.replace(scope.to_owned()) {
            earlier if earlier == scope => Ok(()),
            earlier if !earlier.is_empty() => Err("the handler has named two different scopes"),
            _ if self.has_called.get() => Err("the handler names its scope after its request: name it before"),
            _ => Ok(()),
        }
    }

    /// Returns the reply to the request `method`. `call` is its call in MessagePack.
    ///
    /// # Errors
    /// If the handler may call no request here, or has strayed from its earlier run.
    pub fn request(&self, method: &str, call: &[u8]) -> Result<Option<String>, String> {
        if let Some(verb) = self.reading_verb {
            return Err(format!("a {verb} changes nothing, so its handler can't call the request {method}"));
        }
        if self.has_called.replace(true) {
            return Err(format!("a handler calls one request, and {method} is its second: let one request do both"));
        }
        if HAS_READ.get() {
            return Err(format!(
                "the handler has read data itself before it calls {method}, and that may have changed by then: read \
                 it in {method}, or call a query"
            ));
        }
        let fingerprint = once::hash(call);
        match &self.reply {
            _ if self.is_paused() => {}
            Some(reply) if self.journal.borrow().call == fingerprint => return Ok(Some(reply.trim_end().to_owned())),
            Some(_) => return Err(STRAYED.to_owned()),
            None => {
                self.journal.borrow_mut().call = fingerprint;
                self.pause.replace(Some(self.encode_call(call)));
            }
        }
        Ok(None)
    }

    /// Returns the result of a run that waits for `call`, or a rejection if the next run would be too large.
    fn encode_call(&self, call: &[u8]) -> Vec<u8> {
        let journal = self.journal.borrow();
        let encoded = rmp_serde::to_vec(&*journal).expect("memory takes everything");
        let room = self.spare_bytes.saturating_sub(encoded.len() + HEAD_GROWTH_BYTES);
        if room < ERROR_BYTES_MAX {
            let why = "the request and the results of its queries are too large for the cluster's limit on a request";
            return Response::from(why).with_status(413).encode(Outcome::Ok);
        }
        let once = self.key.as_ref().map(|key| key.with_scope(&self.scope.borrow()));
        let key_owner = once.as_ref().map(|key| key.owner(self.user.as_ref()));
        let conditions = Conditions {
            once,
            user: journal.user.clone(),
            reads: journal.reads.iter().map(|(call, reply)| (call.clone(), call::digest(reply))).collect(),
            room,
        };
        let outcome = Outcome::Call { journal_bytes: encoded.len(), key_owner };
        wire::encode_response(&outcome, &[encoded, conditions.encode(call)].concat())
    }

    /// Returns the [result](Hashed::result) of hashing `password`, or of checking it against `hash`.
    pub fn hash(&self, password: &str, hash: Option<&str>) -> Option<Option<String>> {
        let is_before_replay = self.reply.is_some() && !self.has_called.get();
        if hash.is_some() && !is_before_replay {
            self.scope_at_check.get_or_init(|| self.scope.borrow().clone());
        }
        let asked = Password { password: password.to_owned(), hash: hash.map(str::to_owned) };
        let hashed = self.hashes.iter().find(|hashed| hashed.asked == asked);
        if hashed.is_none() && !self.is_paused() {
            self.pause.replace(Some(wire::encode_response(&Outcome::Hash { asked, key_user: self.key_user() }, b"")));
        }
        hashed.filter(|_| !self.is_paused()).map(|hashed| hashed.result.clone())
    }

    /// Returns a token with 208 random bits, and its [`hash_token`].
    pub fn new_token(&self) -> (String, String) {
        let token = [TOKEN_PREFIX, &BASE64_URL_SAFE_NO_PAD.encode(self.draw())[TOKEN_PREFIX.len()..]].concat();
        let hash = hash_token(&token);
        (token, hash)
    }

    /// Returns random bytes. All runs for one HTTP request draw the same sequence.
    pub(crate) fn draw(&self) -> [u8; 32] {
        self.draws.update(|draws| draws + 1);
        sha256(&[self.seed.as_bytes(), &self.draws.get().to_le_bytes()].concat())
    }

    /// Returns the caller's IP address, if the node knows it.
    pub fn address(&self) -> Option<&str> {
        self.address.as_deref()
    }

    /// Returns the handler's time. Up to the request, it is that of the run that has called the request.
    pub fn time_us(&self) -> i64 {
        if self.has_called.get() { self.entry.time_us } else { self.journal.borrow().time_us }
    }

    /// Whether the handler waits for the node.
    pub fn is_paused(&self) -> bool {
        self.pause.borrow().is_some()
    }

    /// Returns the query's result. `response` is None if the handler hasn't finished.
    fn finish(&self, response: Option<Response>, stored: &StoredAnswers) -> Vec<u8> {
        // A request that counts failed logins is executed once for each key, so it would miss all further guesses.
        let used_by = self.scope_at_check.get().map_or(UsedBy::Nobody, |scope| self.key_used_by(stored, scope));
        if used_by != UsedBy::Nobody {
            statemachine::discard_lines();
            return self.reject_used_key(used_by, "no password is checked under it again");
        }
        let Some(response) = response else {
            let pause = self.pause.take();
            let pause = pause.expect("the handler waits for something that never comes: it can await only its `cx`");
            statemachine::discard_lines(); // The next run repeats them.
            return pause;
        };
        match (self.has_called.get(), self.reply.is_some()) {
            (true, false) => panic!("the handler has responded without waiting for its request, which wasn't executed"),
            (false, true) => panic!("{STRAYED}"),
            (false, false) => match (self.key_used_by(stored, &self.scope.borrow()), response.status.unwrap_or(200)) {
                // 401 says nothing about the earlier request, and lets the client renew its credentials.
                (UsedBy::Nobody, _) | (UsedBy::Anybody, 401) => self.encode_response(&response),
                // The client would take "sold out" for the outcome of its earlier request, which may have bought the item.
                (used_by, _) => self.reject_used_key(used_by, "the handler no longer reaches that call"),
            },
            (true, true) => self.encode_response(&response),
        }
    }

    /// Tells who has used the idempotency key before this HTTP request, if its owner is `scope`.
    fn key_used_by(&self, stored: &StoredAnswers, scope: &str) -> UsedBy {
        match (&self.reply, &self.key) {
            (Some(reply), _) if reply.as_bytes().ends_with(&[wire::REPLAYED]) => UsedBy::Caller,
            (None, Some(key)) => {
                key.with_scope(scope).used_by(stored, self.login.as_ref(), self.user.as_ref(), self.entry.time_us)
            }
            _ => UsedBy::Nobody,
        }
    }

    fn encode_response(&self, response: &Response) -> Vec<u8> {
        response.encode(|head| Outcome::Ok(ResponseHead { key_user: self.key_user(), ..head }))
    }

    /// Returns the [`ResponseHead::key_user`].
    fn key_user(&self) -> String {
        self.key.as_ref().and(self.user.as_ref()).map(User::to_string).unwrap_or_default()
    }

    /// Returns the response to a retry that can't get its first result, and `why` not.
    fn reject_used_key(&self, used_by: UsedBy, why: &str) -> Vec<u8> {
        const SHARED: &str = "this idempotency key was used already, perhaps by another caller or for a failed login";
        let why = format!("{}, and {why}", if used_by == UsedBy::Anybody { SHARED } else { wire::KEY_SPENT });
        self.encode_response(&Response::json(&One("invalid", &why)).with_status(409))
    }
}
