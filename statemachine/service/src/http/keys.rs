//! Decides who owns the `Idempotency-Key` of a request to a route.
//!
//! A key belongs to `cx.user`, and to the *scope*: a name that the handler gives to a caller whom only the service knows.
//! A request with neither may come from anybody: from a guest who logs in before the retry, or from a member whose login
//! has expired. So does a request whose handler ends before it names the scope. Such requests share their keys with all
//! owners. To find those conflicts, each key is also *marked* in a common namespace. A mark only causes rejections.

use std::collections::BTreeSet;

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use serde::{Deserialize, Serialize};
use statemachine::sha256;

use super::{
    call::digest,
    run::{TOKEN_BYTES, TOKEN_PREFIX, hash_token},
    wire::{self, Headers, KEY_SPENT, KeyOwner, REPLAYED},
};
use crate::{
    Context, Source, User,
    once::{KeyError, Sender, StoredAnswers},
};

/// The stored scope of a key for which the handler has named none: the result of [`hash_tokens`] for no tokens.
const NO_SCOPE: &str = "47DEQpj8HBSa-_TImW-5JCeuQeRkm5NMpJWZG3hSuFU";
/// The scope of the mark for a key that some owner has used.
const OWNED: &str = "-";

/// An idempotency key with its owners, as the log has it.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct RouteKey {
    key: String,
    /// A hash of the scope that the handler has named.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    scope: Option<String>,
    /// A hash of the caller's bearer token and tokens from `new_token`, if there are any. A module of 0.8 has stored
    /// the key under it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    tokens: Option<String>,
}

/// Who has used a key for an earlier request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum UsedBy {
    Nobody,
    /// Somebody who may or may not be the present caller.
    Anybody,
    Caller,
}

impl RouteKey {
    /// Returns the key in `headers`, without a scope. `login` is the user whom the node has authenticated.
    pub(super) fn find(headers: &Headers, login: Option<&User>) -> Option<Self> {
        let key = wire::find_header(headers, "idempotency-key")?.to_owned();
        // A token that the node has verified stands for `login`.
        let bearer = wire::find_header(headers, "authorization").and_then(wire::bearer_token);
        let bearer = bearer.filter(|_| login.is_none_or(|login| login.source() == Source::Login));
        let own = headers.iter().flat_map(|(_, value)| {
            value.match_indices(TOKEN_PREFIX).filter_map(|(at, _)| value.get(at..at + TOKEN_BYTES))
        });
        let tokens = BTreeSet::from_iter(bearer.into_iter().chain(own));
        Some(Self { key, scope: None, tokens: (!tokens.is_empty()).then(|| hash_tokens(tokens)) })
    }

    /// Returns this key for the owner whom the handler has named `scope`. An empty name is no scope.
    pub(super) fn with_scope(&self, scope: &str) -> Self {
        Self { scope: (!scope.is_empty()).then(|| digest(scope)), ..self.clone() }
    }

    /// Tells who has used the key. `user` is the handler's `cx.user`.
    pub(super) fn used_by(
        &self,
        stored: &StoredAnswers,
        login: Option<&User>,
        user: Option<&User>,
        now_us: i64,
    ) -> UsedBy {
        let is_used =
            |login, user, scope| stored.is_used(&self.key, Sender { login, user, scope: Some(scope) }, now_us);
        let (owner, scope) = (self.owning_login(login, user), self.scope.as_deref());
        if (!self.is_shared(login) && is_used(owner, user, scope.unwrap_or(NO_SCOPE)))
            || self.tokens.as_deref().is_some_and(|tokens| is_used(login, None, tokens))
        {
            return UsedBy::Caller;
        }
        // With a user, only that user's scopes are in question.
        let has_other_scope = match scope {
            None => is_used(user, None, OWNED),
            Some(_) => user.is_some() && is_used(owner, user, NO_SCOPE),
        };
        if has_other_scope || is_used(None, None, NO_SCOPE) { UsedBy::Anybody } else { UsedBy::Nobody }
    }

    /// Whether the key is in the namespace that all callers without a login and a scope share.
    fn is_shared(&self, login: Option<&User>) -> bool {
        login.is_none() && self.scope.is_none()
    }

    /// Returns the login whose namespace has the key. A service's own token may look like a login secret, and its
    /// renewal must not give a scope new keys.
    fn owning_login<'a>(&self, login: Option<&'a User>, user: Option<&User>) -> Option<&'a User> {
        login.filter(|_| user.is_some() || self.scope.is_none())
    }

    /// Describes the key's namespace to the node.
    pub(super) fn owner(&self, user: Option<&User>) -> KeyOwner {
        KeyOwner { user: user.map(User::to_string).unwrap_or_default(), scope: self.scope.clone().unwrap_or_default() }
    }

    /// Responds with the stored reply to `call`, and returns true, if there is one.
    ///
    /// # Errors
    /// If the key can't be used for `call`.
    pub(super) fn replay(&self, cx: &mut Context<'_>, login: Option<&User>, call: &[u8]) -> Result<bool, String> {
        let (owner, scope) = (self.owning_login(login, cx.user.as_ref()), self.scope.as_deref().unwrap_or(NO_SCOPE));
        let is_shared = self.is_shared(login);
        let explain = |error, is_shared| match error {
            KeyError::Reused(_) if is_shared => format!("{KEY_SPENT}, perhaps for another caller: {error}"),
            KeyError::Reused(_) => format!("{KEY_SPENT}: {error}"),
            _ => error.to_string(),
        };
        if cx.replay(&self.key, owner, Some(scope), call).map_err(|error| explain(error, is_shared))? {
            cx.answer.push(REPLAYED);
            return Ok(true);
        }
        let (Some(mut keyed), Some(stored)) = (cx.keyed.take(), cx.stored_answers()) else { return Ok(false) };
        match self.used_by(stored, login, cx.user.as_ref(), cx.entry.time_us) {
            UsedBy::Nobody => {}
            used_by => return Err(explain(KeyError::Reused(self.key.clone()), used_by == UsedBy::Anybody)),
        }
        if cx.user.is_some() || self.scope.is_some() {
            keyed.add_marker(&self.key, None, OWNED);
        } else if login.is_some() {
            keyed.add_marker(&self.key, None, NO_SCOPE); // A visitor's key counts as an anonymous one.
        }
        if cx.user.is_some() && self.scope.is_some() {
            keyed.add_marker(&self.key, cx.user.as_ref(), OWNED);
        }
        cx.keyed = Some(keyed);
        Ok(false)
    }
}

/// Hashes a caller's tokens. A module of 0.8 has stored its keys under this hash, so they hold across an upgrade.
fn hash_tokens(tokens: BTreeSet<&str>) -> String {
    let hashes = BTreeSet::from_iter(tokens.into_iter().map(|token| format!("stand-in_{}", hash_token(token))));
    BASE64_URL_SAFE_NO_PAD.encode(sha256(String::from_iter(hashes).as_bytes()))
}
