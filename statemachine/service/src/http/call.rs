//! The request that a route's handler has called, as a log entry: `{"$route": CONDITIONS, METHOD: ARGUMENTS}` in
//! MessagePack, which is compact for bytes. The conditions are a string of JSON, and so is the reply.
//!
//! The handler has run on one node, some time before the entry. So the entry repeats the handler's queries, and
//! executes the method only if their results are still the same (optimistic concurrency control).

use serde::{Deserialize, Serialize};
use statemachine::{Context as Entry, Output, TopicId};

use super::{
    keys::RouteKey,
    wire::{CALL_FIELD, STALE, USER_PREFIX},
};
use crate::{
    Context, Service, User,
    context::{hex, json},
    requests::{self, Target},
};

/// A map of two entries, the first key, and the marker of a string whose length takes four bytes.
pub(crate) const PREFIX: &[u8] = b"\x82\xa6$route\xdb";
const _: () = assert!(PREFIX.len() == CALL_FIELD.len() + 3);
/// The marker of a map of one entry, with which a plain call in MessagePack begins.
const MAP_OF_ONE: u8 = 0x81;

/// What must hold for a handler's request to be executed.
#[derive(Serialize, Deserialize)]
pub(super) struct Conditions {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) once: Option<RouteKey>,
    /// The `cx.user` that the handler has seen.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) user: Option<User>,
    /// The handler's queries, each as a call in JSON with the [`digest`] of its reply.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) reads: Vec<(String, String)>,
    /// Maximum length of the reply. A longer reply wouldn't fit into the query of the handler's next run.
    pub(super) room: usize,
}

impl Conditions {
    /// Encodes the entry for `call`, a plain call in MessagePack.
    pub(super) fn encode(&self, call: &[u8]) -> Vec<u8> {
        assert_eq!(call[0], MAP_OF_ONE);
        let text = json(self);
        [PREFIX, &(text.len() as u32).to_be_bytes(), text.as_bytes(), &call[1..]].concat()
    }

    /// Returns the conditions and the plain call. None if `request` is malformed.
    fn decode(request: &[u8]) -> Option<(Self, Vec<u8>)> {
        let (length, rest) = request.strip_prefix(PREFIX)?.split_first_chunk()?;
        let (text, call) = rest.split_at_checked(u32::from_be_bytes(*length) as usize)?;
        Some((serde_json::from_slice(text).ok()?, [&[MAP_OF_ONE], call].concat()))
    }
}

/// Returns 128 bits of the SHA-256 of `text`, in hexadecimal.
pub(super) fn digest(text: &str) -> String {
    hex(&TopicId::of_name(text).0)
}

/// Returns the caller on whose behalf a node has sent `entry`. None for an anonymous caller.
///
/// # Errors
/// If a client has sent it, which could forge a journal, or skip the handler's checks.
pub(super) fn login_of(entry: &Entry) -> Result<Option<User>, String> {
    let login = entry.user().and_then(|user| user.strip_prefix(USER_PREFIX));
    let login = login.ok_or("only nodes call routes: send an HTTP request")?;
    Ok((!login.is_empty()).then(|| login.into()))
}

/// Evaluates a query that a handler has called, and returns its reply. The query has a context of its own, so that it
/// draws none of the handler's random numbers.
///
/// # Errors
/// If `call` fits no query of this version.
pub(super) fn evaluate<S: Service>(
    state: &S,
    entry: &Entry,
    (user, visitor): (Option<User>, Option<User>),
    call: &str,
) -> Result<String, String> {
    let mut output = Output::detached();
    let mut cx = Context::new(entry, &mut output, None);
    (cx.user, cx.visitor, cx.is_from_handler) = (user, visitor, true);
    requests::call(Target::Query(state), &mut cx, call.as_bytes())?;
    Ok(String::from_utf8(cx.answer).expect("the reply to JSON is JSON"))
}

/// Executes an entry that begins with [`PREFIX`].
///
/// # Errors
/// If a client has sent it, or its idempotency key can't be used. No method has run then.
pub(crate) fn execute<S: Service>(state: &mut S, cx: &mut Context<'_>, request: &[u8]) -> Result<(), String> {
    let login = login_of(cx.entry)?;
    let (Conditions { once, user, reads, room }, call) = Conditions::decode(request).ok_or("the call is malformed")?;
    cx.identify(&*state, login.clone());
    // A retry gets the first reply, whatever has changed since. So the key is bound to the call, and not to the reads.
    if let Some(key) = once
        && key.replay(cx, login.as_ref(), &call)?
    {
        return Ok(());
    }
    if cx.user != user {
        reject_as_stale("the caller's account has changed", "");
    }
    for (query, expected) in &reads {
        let reply = evaluate(&*state, cx.entry, (cx.user.clone(), cx.visitor.clone()), query);
        if !reply.is_ok_and(|reply| digest(&reply) == *expected) {
            let name = query.split('"').nth(1).unwrap_or_default();
            reject_as_stale(&format!("the result of the query {name} has changed since the handler got it"), query);
        }
    }
    cx.is_from_handler = true;
    if let Err(why) = requests::call_packed(Target::Request(state), cx, &call) {
        // A swap since the handler's run is the usual cause, and the new version's handler makes a call that fits.
        reject_as_stale(&format!("the handler's call hasn't fit its method ({why:.200})"), "");
    }
    if cx.answer.len() > room {
        let bytes = cx.answer.len();
        panic!("the result has {bytes} bytes, but the handler can get only {room}: read it after the call, by a query");
    }
    Ok(())
}

/// Rolls the call back, so that the node runs the handler anew. Calls that conflict on the same `query` get equal
/// replies, by which the node lets them take turns.
fn reject_as_stale(why: &str, query: &str) -> ! {
    statemachine::discard_lines(); // The next attempt repeats them.
    statemachine::refuse(&json(&serde_json::json!({ STALE: why, "conflict": digest(query) })))
}
