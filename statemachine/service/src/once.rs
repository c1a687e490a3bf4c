//! Stores responses by idempotency key, so that a retried call is executed only once. For clients without a session.
//!
//! Each user has a separate key namespace, and all anonymous callers share one. Anonymous callers can't evict the
//! responses of users authenticated by a certificate or provider.

mod ring;
mod saving;

use std::borrow::Cow;

use serde::Deserialize;
use statemachine::TopicId;

use self::ring::{Record, Ring};
use crate::{Source, User};

/// How long a response is stored under its idempotency key: one day.
const RETENTION_US: i64 = 24 * 3_600 * 1_000_000;
/// Maximum number of responses in one store.
const ANSWERS_MAX: usize = 100_000;
/// Approximate maximum size of the keys and responses in one store.
const BYTES_MAX: usize = 64 << 20;
/// Maximum number of responses that one request evicts from each store, as its fuel is limited.
const EVICTIONS_MAX: usize = 1_000;
/// Maximum size of a request that is hashed with SHA-256, which costs 80 units of fuel per byte. Longer requests get a
/// cheaper hash.
const SHA_BYTES_MAX: usize = 64 << 10;
/// Maximum length of an idempotency key, in bytes.
const KEY_BYTES_MAX: usize = 255;

/// Separates the user's name from the key, in a stored key.
const USER_SEPARATOR: u8 = 0;

/// Responses stored by idempotency key.
#[derive(Debug, Default, Deserialize)]
#[serde(from = "saving::SavedAnswers")]
pub(crate) struct StoredAnswers {
    ring: Ring,
    /// A separate store, with its own limits, for users authenticated by a certificate or provider. Anybody can create
    /// anonymous and `login:` users at will, and so evict responses from the main store.
    vouched: Option<Box<StoredAnswers>>,
}

/// A call with a new idempotency key, whose response will be stored.
#[derive(Debug)]
pub(crate) struct Keyed {
    key: Vec<u8>,
    request: [u8; 16],
    is_vouched: bool,
}

/// `Ok` with the stored response for a key, or `Err` with the data that [`StoredAnswers::end`] needs to store a
/// response.
type Lookup<'a> = Result<Cow<'a, [u8]>, Keyed>;

impl StoredAnswers {
    /// Looks up the stored response for `key` in the namespace of `user`.
    ///
    /// # Errors
    /// If the key is invalid, or was used for another request.
    pub(crate) fn begin(&self, key: &str, user: Option<&User>, request: &[u8]) -> Result<Lookup<'_>, String> {
        if key.len() > KEY_BYTES_MAX {
            return Err(format!("a key of {} bytes; at most {KEY_BYTES_MAX}", key.len()));
        }
        if key.as_bytes().contains(&USER_SEPARATOR) {
            return Err("a key with a zero byte".to_owned());
        }
        let is_vouched = user.is_some_and(|user| user.source() != Source::Login);
        let own_key = match user {
            Some(user) => [user.as_str().as_bytes(), &[USER_SEPARATOR], key.as_bytes()].concat(),
            None => key.as_bytes().to_vec(),
        };
        let own = if is_vouched { self.vouched.as_deref() } else { Some(self) };
        let own = own.and_then(|once| once.ring.find(&own_key));
        let request = hash(request);
        match own.or_else(|| self.find_without_owner(key)) {
            None => Ok(Err(Keyed { key: own_key, request, is_vouched })),
            Some(kept) if kept.request == request => Ok(Ok(kept.answer)),
            Some(_) => Err(format!("the key {key:?} was used for another request")),
        }
    }

    /// Returns a copy without the responses that have expired at `now_us`, for the snapshot of a data erasure.
    /// Unexpired responses must stay, as callers rely on their deduplication.
    pub(crate) fn unexpired(&self, now_us: i64) -> Self {
        let mut ring = Ring::default();
        for record in self.ring.records().filter(|record| now_us - record.since_us <= RETENTION_US) {
            ring.append(&record);
        }
        Self { ring, vouched: self.vouched.as_ref().map(|vouched| Box::new(vouched.unexpired(now_us))) }
    }

    /// Finds a legacy response, stored when all callers shared one key namespace. Legacy responses are the oldest in
    /// the queue.
    fn find_without_owner(&self, key: &str) -> Option<Record<'_>> {
        self.ring.oldest().filter(|oldest| !oldest.has_owner)?;
        self.ring.find(key.as_bytes()).filter(|kept| !kept.has_owner)
    }

    /// Stores the response of a request with a new key, and evicts expired responses, which may contain data that the
    /// service has since deleted. `seed` is the random seed of the request's log entry.
    pub(crate) fn end(&mut self, keyed: Option<Keyed>, answer: &[u8], now_us: i64, seed: [u8; 16]) {
        let record = keyed.as_ref().map(|Keyed { key, request, .. }| Record {
            since_us: now_us,
            key: key.into(),
            request: *request,
            answer: answer.into(),
            has_owner: true,
        });
        let is_vouched = keyed.as_ref().is_some_and(|keyed| keyed.is_vouched);
        if is_vouched || self.vouched.is_some() {
            self.vouched.get_or_insert_default().update(record.as_ref().filter(|_| is_vouched), now_us, seed);
        }
        self.update(record.as_ref().filter(|_| !is_vouched), now_us, seed);
    }

    /// Evicts expired responses, and further old responses until `added` fits the limits. Then inserts `added`.
    fn update(&mut self, added: Option<&Record<'_>>, now_us: i64, seed: [u8; 16]) {
        let ring = &mut self.ring;
        for _ in 0..EVICTIONS_MAX {
            let is_full = added.is_some_and(|Record { key, answer, .. }| {
                ring.len() >= ANSWERS_MAX || ring.bytes() + 2 * key.len() + answer.len() > BYTES_MAX
            });
            if !ring.oldest().is_some_and(|oldest| is_full || now_us - oldest.since_us > RETENTION_US) {
                break;
            }
            ring.remove_oldest();
        }
        if let Some(added) = added {
            ring.insert(added, seed);
        }
    }
}

/// Returns a hash of a request. Hashes are part of the state, so this function must never change.
fn hash(request: &[u8]) -> [u8; 16] {
    if request.len() <= SHA_BYTES_MAX {
        return TopicId::of_bytes(request).0;
    }
    let (words, rest) = request.as_chunks();
    let mut sums = [request.len() as u64, 0];
    for word in words {
        let word = u64::from_le_bytes(*word);
        sums[0] = (sums[0] ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29);
        sums[1] = (sums[1] ^ word).wrapping_mul(0xbf58_476d_1ce4_e5b9).rotate_left(31);
    }
    TopicId::of_bytes(&[&sums[0].to_le_bytes()[..], &sums[1].to_le_bytes(), rest].concat()).0
}

#[cfg(test)]
mod tests;
