//! Caches the verified tokens of an OpenID Connect provider. Clients send the same token with each call, and verifying
//! its signature costs as much as the rest of the call.
//!
//! A token's validity depends on the configuration (which is fixed), the provider's keys and the time. So each key set
//! has its own [`VerifiedTokens`], and each entry has a validity period. A cache miss just causes a full verification.

use std::{
    collections::HashMap,
    ops::Range,
    sync::{Mutex, PoisonError},
};

/// Limit on the total length of the tokens. A full cache is cleared.
const TOKEN_BYTES_MAX: usize = 4 << 20;

/// Cache of the tokens verified with one key set, each with the result `T` of its verification. Times are Unix seconds.
pub(super) struct VerifiedTokens<T>(Mutex<Tokens<T>>);

struct Tokens<T> {
    results: HashMap<String, (T, Range<u64>)>,
    bytes: usize,
}

impl<T> Default for VerifiedTokens<T> {
    fn default() -> Self {
        Self(Mutex::new(Tokens { results: HashMap::new(), bytes: 0 }))
    }
}

impl<T: Clone> VerifiedTokens<T> {
    /// Returns the result for a token that is known to be valid at `now_s`.
    pub(super) fn find_at(&self, token: &str, now_s: u64) -> Option<T> {
        let tokens = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let (result, valid_s) = tokens.results.get(token)?;
        valid_s.contains(&now_s).then(|| result.clone())
    }

    pub(super) fn insert(&self, token: &str, result: T, valid_s: Range<u64>) {
        let mut tokens = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if tokens.bytes + token.len() > TOKEN_BYTES_MAX {
            (tokens.results, tokens.bytes) = (HashMap::new(), 0);
        }
        if tokens.results.insert(token.to_owned(), (result, valid_s)).is_none() {
            tokens.bytes += token.len();
        }
    }
}

#[cfg(test)]
mod tests {
    use replicator_types::User;

    use super::*;

    #[test]
    fn token_is_known_only_during_its_period() {
        let (tokens, user) = (VerifiedTokens::default(), User::of_login(&[1; 32]));
        tokens.insert("a.b.c", user.clone(), 10..20);
        let found = [9, 10, 19, 20].map(|now_s| tokens.find_at("a.b.c", now_s));
        assert_eq!(found, [None, Some(user.clone()), Some(user), None]);
        assert_eq!(tokens.find_at("a.b.d", 10), None);
    }

    #[test]
    fn full_cache_forgets_earlier_tokens() {
        let tokens = VerifiedTokens::default();
        let texts = ["a", "b", "c"].map(|letter| letter.repeat(TOKEN_BYTES_MAX / 2));
        texts.iter().for_each(|token| tokens.insert(token, User::of_login(&[1; 32]), 0..1));
        assert_eq!(texts.map(|token| tokens.find_at(&token, 0).is_some()), [false, false, true]);
    }
}
