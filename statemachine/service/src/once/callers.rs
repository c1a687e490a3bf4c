//! Recognises the retry of a method's call whose caller has logged in or out since the first attempt.
//!
//! Such a retry comes from another key namespace, so it finds no stored response, and nothing proves that its caller is
//! the same person. It is rejected: each call leaves a *mark*, a record without a response, with the hash of its request,
//! which includes the key. As at routes, two equal calls are separate only if both have a `cx.user`. A *guest*, a caller
//! without one, may be anybody, because even a failed login replaces a browser's login secret.

use super::{KeyError, KeyKind, Keyed, OwnedKey, StoredAnswers, USER_SEPARATOR};

impl StoredAnswers {
    /// Adds the mark of a method's call to `keyed`, which [`Self::begin`] has returned for `key`.
    ///
    /// # Errors
    /// If a guest has made the same call, or if this caller is a guest and a user has made it.
    pub(crate) fn mark_caller(
        &self,
        mut keyed: Keyed,
        key: &str,
        is_user: bool,
        now_us: i64,
    ) -> Result<Keyed, KeyError> {
        let kind = KeyKind::of(key.as_bytes()) as usize;
        let is_stored = |mark: OwnedKey| {
            self.store_of(&mark).is_some_and(|store| {
                store.ring.find(&mark.bytes).is_some() || store.spent[kind].contains(&mark.bytes, now_us)
            })
        };
        if is_stored(mark(&keyed, key, false)) || (!is_user && is_stored(mark(&keyed, key, true))) {
            return Err(KeyError::OtherCaller);
        }
        keyed.markers.push(mark(&keyed, key, is_user));
        Ok(keyed)
    }
}

/// Returns the stored key of a mark, such as `by-user:HASH\0order-17`. Snapshots depend on this format.
fn mark(keyed: &Keyed, key: &str, is_user: bool) -> OwnedKey {
    let (caller, hash) = (if is_user { "user" } else { "guest" }, u128::from_le_bytes(keyed.request));
    let bytes = format!("by-{caller}:{hash:x}{}{key}", char::from(USER_SEPARATOR)).into_bytes();
    OwnedKey { bytes, is_vouched: is_user }
}
