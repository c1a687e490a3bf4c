//! Recognises the retry of a method's call whose caller has logged in or out since the first attempt.
//!
//! Such a retry comes from another key namespace, so it finds no stored response, and nothing proves that its caller is
//! the same person. It is rejected: each call leaves a *mark*, a record without a response, with its key, its method and
//! the [`CallerKind`]. Two callers of the same kind don't conflict. A refused call leaves no mark, so strangers can't use
//! up the keys of a method that refuses them.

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

    /// Returns the stored key of a mark, such as `by-user:buy\0order-17`. Snapshots depend on this format.
    fn mark(self, method: &str, key: &str) -> OwnedKey {
        let prefix = match self {
            Self::Anonymous => "by-anybody:",
            Self::Visitor => "by-visitor:",
            Self::User => "by-user:",
        };
        let bytes = [prefix.as_bytes(), method.as_bytes(), &[USER_SEPARATOR], key.as_bytes()].concat();
        OwnedKey { bytes, is_vouched: self == Self::User }
    }
}

impl StoredAnswers {
    /// Adds the mark for a call of `method` to `keyed`, which [`Self::begin`] has returned for `key` and `sender`.
    ///
    /// # Errors
    /// If a caller of another kind has used `key` for `method`.
    pub(crate) fn mark_method(
        &self,
        mut keyed: Keyed,
        key: &str,
        method: &str,
        sender: Sender<'_>,
        now_us: i64,
    ) -> Result<Keyed, KeyError> {
        let (own, key_kind) = (CallerKind::of(sender), KeyKind::of(key.as_bytes()) as usize);
        let is_stored = |mark: OwnedKey| {
            self.store_of(&mark).is_some_and(|store| {
                store.ring.find(&mark.bytes).is_some() || store.spent[key_kind].contains(&mark.bytes, now_us)
            })
        };
        if CallerKind::ALL.into_iter().any(|kind| kind != own && is_stored(kind.mark(method, key))) {
            return Err(KeyError::OtherCaller);
        }
        keyed.markers.push(own.mark(method, key));
        Ok(keyed)
    }
}
