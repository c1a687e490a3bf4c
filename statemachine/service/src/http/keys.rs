//! Decides who owns the `Idempotency-Key` of a request to a route.
//!
//! A key belongs to `cx.user`, and to the *scope*: a name that the handler gives to a caller whom only the service knows.
//! The handler passes the scope with its request, but a retry may fail a check before that, as when it has bought the last
//! item itself. So the key is also marked as used for the caller's tokens, which a run knows from its start. Callers
//! without such tokens share one mark.

use std::collections::BTreeSet;

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use serde::{Deserialize, Serialize};
use statemachine::sha256;

use super::{
    run::{TOKEN_BYTES, TOKEN_PREFIX, hash_token},
    wire::{self, Headers, KEY_SPENT, KeyOwner, REPLAYED},
};
use crate::{
    Context, Source, User,
    once::{KeyError, Sender, StoredAnswers},
};

/// The stored scope of a key for which the handler has named none: the result of [`hash_tokens`] for no tokens.
const NO_SCOPE: &str = "47DEQpj8HBSa-_TImW-5JCeuQeRkm5NMpJWZG3hSuFU";
/// The scope under which a key is marked as used, if the handler has named a scope and the caller has no tokens.
const NO_TOKENS: &str = "-";

/// An idempotency key with its owners, as the log has it.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct RouteKey {
    key: String,
    /// A hash of the scope that the handler has named.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) scope: Option<String>,
    /// A hash of the caller's bearer token and tokens from `new_token`, if there are any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    tokens: Option<String>,
}

/// Who has used a key for an earlier request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum UsedBy {
    Nobody,
    /// An anonymous caller without tokens, who may or may not be the present caller.
    Anybody,
    Caller,
}

impl UsedBy {
    /// Tells who has used a key that was found in the namespace of `login`.
    const fn of(login: Option<&User>) -> Self {
        if login.is_some() { Self::Caller } else { Self::Anybody }
    }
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

    /// Tells who has used the key, as far as that is known without the handler's scope.
    pub(super) fn used_by(&self, stored: &StoredAnswers, cx: &Context<'_>, login: Option<&User>) -> UsedBy {
        let is_used = |login, user, scope| {
            stored.is_used(&self.key, Sender { login, user, scope: Some(scope) }, cx.entry.time_us)
        };
        let owner = self.owning_login(login, cx.user.as_ref());
        match self.tokens.as_deref() {
            Some(tokens) if is_used(login, None, tokens) => UsedBy::Caller,
            None if is_used(login, None, NO_TOKENS) => UsedBy::of(login),
            _ if is_used(owner, cx.user.as_ref(), NO_SCOPE) => UsedBy::of(owner),
            _ => UsedBy::Nobody,
        }
    }

    /// Returns the login whose namespace has the key. A service's own token may look like a login secret, and its
    /// renewal must not give its owner new keys.
    fn owning_login<'a>(&self, login: Option<&'a User>, user: Option<&User>) -> Option<&'a User> {
        login.filter(|_| user.is_some() || (self.scope.is_none() && self.tokens.is_none()))
    }

    /// Describes the key's namespace to the node.
    pub(super) fn owner(&self, login: Option<&User>, user: Option<&User>) -> KeyOwner {
        let name = |user: Option<&User>| user.map(User::to_string).unwrap_or_default();
        let login = self.owning_login(login, user).filter(|_| user.is_none());
        KeyOwner { user: name(user), login: name(login), scope: self.scope.clone().unwrap_or_default() }
    }

    /// Responds with the stored reply to `call`, and returns true, if there is one.
    ///
    /// # Errors
    /// If the key can't be used for `call`.
    pub(super) fn replay(&self, cx: &mut Context<'_>, login: Option<&User>, call: &[u8]) -> Result<bool, String> {
        let (owner, scope) = (self.owning_login(login, cx.user.as_ref()), self.scope.as_deref().unwrap_or(NO_SCOPE));
        let whose = if owner.is_none() && self.scope.is_none() { ", perhaps for another caller" } else { "" };
        let explain = |error| match error {
            KeyError::Reused(_) => format!("{KEY_SPENT}{whose}: {error}"),
            _ => error.to_string(),
        };
        if cx.replay(&self.key, owner, Some(scope), call).map_err(explain)? {
            cx.answer.push(REPLAYED);
            return Ok(true);
        }
        // One token may act for several scopes, whose keys are separate.
        let mark = self.tokens.as_deref().or(self.scope.as_ref().map(|_| NO_TOKENS));
        let marked = mark.map_or(Ok(true), |mark| cx.mark_key(&self.key, login, mark));
        match marked.map_err(explain)? || self.scope.is_some() {
            true => Ok(false),
            false => Err(explain(KeyError::Reused(self.key.clone()))),
        }
    }
}

/// Hashes a caller's tokens. A module of 0.8 has stored its keys under this hash, so they hold across an upgrade.
fn hash_tokens(tokens: BTreeSet<&str>) -> String {
    let hashes = BTreeSet::from_iter(tokens.into_iter().map(|token| format!("stand-in_{}", hash_token(token))));
    BASE64_URL_SAFE_NO_PAD.encode(sha256(String::from_iter(hashes).as_bytes()))
}
