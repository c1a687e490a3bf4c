//! Recognises the retry of a method's call whose caller has logged in or out since the first attempt.
//!
//! Such a retry comes from another key namespace, so it finds no stored response, and nothing proves that its caller is
//! the same person. It is rejected: each call leaves a *mark*, a record without a response, with the hash of its request
//! and the [`CallerKind`]. The request includes the key, so only the very same call conflicts, and only if its caller is
//! of another kind.

use super::{KeyError, KeyKind, Keyed, OwnedKey, Sender, StoredAnswers, USER_SEPARATOR};

/// How far a caller is identified. Callers of two kinds may be one person, before and after a login or a logout.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CallerKind {
    Anonymous,
    /// Has a login secret, but no `cx.user`.
    Visitor,
    User,
}

impl CallerKind {
    const ALL: [Self; 3] = [Self::Anonymous, Self::Visitor, Self::User];

    fn of(sender: Sender<'_>) -> Self {
        match (sender.login, sender.user) {
            (_, Some(_)) => Self::User,
            (Some(_), None) => Self::Visitor,
            (None, None) => Self::Anonymous,
        }
    }

    /// Returns the stored key of a mark, such as `by-user:HASH\0order-17`. Snapshots depend on this format.
    fn mark(self, request_hash: &str, key: &str) -> OwnedKey {
        let prefix = match self {
            Self::Anonymous => "by-anybody:",
            Self::Visitor => "by-visitor:",
            Self::User => "by-user:",
        };
        let bytes = [prefix.as_bytes(), request_hash.as_bytes(), &[USER_SEPARATOR], key.as_bytes()].concat();
        OwnedKey { bytes, is_vouched: self == Self::User }
    }
}

impl StoredAnswers {
    /// Adds the mark of a method's call to `keyed`, which [`Self::begin`] has returned for `key` and `sender`.
    ///
    /// # Errors
    /// If a caller of another kind has made the same call.
    pub(crate) fn mark_caller(
        &self,
        mut keyed: Keyed,
        key: &str,
        sender: Sender<'_>,
        now_us: i64,
    ) -> Result<Keyed, KeyError> {
        let (own, key_kind) = (CallerKind::of(sender), KeyKind::of(key.as_bytes()) as usize);
        let request_hash = format!("{:x}", u128::from_le_bytes(keyed.request));
        let is_stored = |mark: OwnedKey| {
            self.store_of(&mark).is_some_and(|store| {
                store.ring.find(&mark.bytes).is_some() || store.spent[key_kind].contains(&mark.bytes, now_us)
            })
        };
        if CallerKind::ALL.into_iter().any(|kind| kind != own && is_stored(kind.mark(&request_hash, key))) {
            return Err(KeyError::OtherCaller);
        }
        keyed.markers.push(own.mark(&request_hash, key));
        Ok(keyed)
    }
}
