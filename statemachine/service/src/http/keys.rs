//! Decides who owns the `Idempotency-Key` of a request to a route.
//!
//! A key belongs to `cx.user`, and to the *scope*: a name that the handler gives to a caller whom only the service knows.
//! Two requests have separate keys only if both have a user and those differ, or both have a scope and those differ. A
//! missing user or scope may stand for any: a guest may log in before the retry, a login may expire, and a handler may
//! end before it names the scope.
//!
//! To find such conflicts, a key is also *marked* as used in namespaces with the wildcards [`ANY_USER`] and
//! [`ANY_SCOPE`]. A mark has no response, and only causes rejections.

use serde::{Deserialize, Serialize};

use super::{
    call::digest,
    wire::{self, Headers, KEY_SPENT, KeyOwner, REPLAYED},
};
use crate::{
    Context, User,
    once::{KeyError, NO_SCOPE, Sender, StoredAnswers},
};

/// A wildcard scope. An idempotency key is marked as used under it whenever its request has a scope, so that a retry
/// without a scope is rejected.
const ANY_SCOPE: &str = "-";
/// A wildcard user. An idempotency key is marked as used under it whenever its request has a user, so that a retry
/// after a logout is rejected.
const ANY_USER: &str = "any:";

/// An idempotency key with its owners, as the log has it.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct RouteKey {
    key: String,
    /// A hash of the scope that the handler has named.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    scope: Option<String>,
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
    /// Returns the key in `headers`, without a scope.
    pub(super) fn find(headers: &Headers) -> Option<Self> {
        Some(Self { key: wire::find_header(headers, "idempotency-key")?.to_owned(), scope: None })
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
        if !self.is_shared(login) && is_used(self.owning_login(login, user), user, self.stored_scope()) {
            return UsedBy::Caller;
        }
        let any_user = User::from(ANY_USER);
        let users = [(None, None), if user.is_some() { (login, user) } else { (Some(&any_user), None) }];
        let scopes = [NO_SCOPE, self.scope.as_deref().unwrap_or(ANY_SCOPE)];
        let conflicts = users.iter().any(|&(login, user)| scopes.iter().any(|&scope| is_used(login, user, scope)));
        if conflicts { UsedBy::Anybody } else { UsedBy::Nobody }
    }

    fn stored_scope(&self) -> &str {
        self.scope.as_deref().unwrap_or(NO_SCOPE)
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
        let (owner, scope) = (self.owning_login(login, cx.user.as_ref()), self.stored_scope());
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
        let (user, any_user) = (cx.user.as_ref(), User::from(ANY_USER));
        if self.scope.is_some() {
            keyed.add_marker(&self.key, user, ANY_SCOPE);
        }
        if user.is_some() {
            keyed.add_marker(&self.key, Some(&any_user), scope);
            if self.scope.is_some() {
                keyed.add_marker(&self.key, Some(&any_user), ANY_SCOPE);
            }
        } else if owner.is_some() {
            keyed.add_marker(&self.key, None, NO_SCOPE); // A visitor's key counts as an anonymous one.
        }
        cx.keyed = Some(keyed);
        Ok(false)
    }
}
