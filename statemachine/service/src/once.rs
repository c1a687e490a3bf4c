//! Stores responses by idempotency key, so that a retried call is executed only once. For clients without a session.
//!
//! Each user has a separate key namespace, and all anonymous callers share one. A key is never forgotten early: if its
//! response is evicted for lack of space, the key stays among the [`SpentKeys`], and a retry is rejected. If those are
//! full too, calls with new keys are rejected. [`callers`] covers a retry after a login or a logout.

mod callers;
mod ring;
mod saving;
mod spent;

use std::{borrow::Cow, fmt};

use serde::Deserialize;
use statemachine::TopicId;

use self::{
    ring::{Record, Ring},
    spent::SpentKeys,
};
use crate::{
    Source, User,
    http::wire::{KEY_BYTES_MAX, KEY_REUSED, KEY_SPENT, KEYS_FULL},
};

/// How long a key holds, and the longest time for which its response is stored: one day.
const RETENTION_US: i64 = 24 * 3_600 * 1_000_000;
/// The prefix of the keys that generated clients make up. Clients send such a key for at most two minutes.
const AUTOMATIC_PREFIX: &[u8] = b"$auto:";
/// How long a key with [`AUTOMATIC_PREFIX`] holds at least: five minutes.
const AUTOMATIC_RETENTION_US: i64 = 5 * 60 * 1_000_000;
/// Maximum number of records in one store. A method's call has two: its response and its mark.
const RECORDS_MAX: usize = 200_000;
/// Approximate maximum size of the keys and responses in one store.
const BYTES_MAX: usize = 64 << 20;
/// Maximum number of responses that one request evicts from each store, as its fuel is limited.
const EVICTIONS_MAX: usize = 1_000;
/// Maximum size of a request that is hashed with SHA-256, which costs 80 units of fuel per byte. Longer requests get a
/// cheaper hash.
const SHA_BYTES_MAX: usize = 64 << 10;

/// Separates the user's name from the key, in a stored key.
const USER_SEPARATOR: u8 = 0;
/// The [`Sender::scope`] of a route's key for which the handler has named no owner.
pub(crate) const NO_SCOPE: &str = "none";

/// Responses stored by idempotency key.
#[derive(Debug, Default, Deserialize)]
#[serde(from = "saving::SavedAnswers")]
pub(crate) struct StoredAnswers {
    ring: Ring,
    /// The keys that were evicted from `ring` before they expired, indexed by [`KeyKind`]. Each kind has its own limit.
    spent: [SpentKeys; 2],
    /// A separate store, with its own limits, for accounts and for users authenticated by a certificate or provider.
    /// Anybody can create anonymous and `login:` users at will, and so fill the main store.
    vouched: Option<Box<StoredAnswers>>,
}

#[derive(Clone, Copy)]
enum KeyKind {
    Chosen,
    Automatic,
}

impl KeyKind {
    /// Returns the kind of a key, which may begin with its owner.
    fn of(key: &[u8]) -> Self {
        let key = key.rsplit(|byte| *byte == USER_SEPARATOR).next().unwrap_or_default();
        if key.starts_with(AUTOMATIC_PREFIX) { Self::Automatic } else { Self::Chosen }
    }

    fn retention_us(self) -> i64 {
        match self {
            Self::Chosen => RETENTION_US,
            Self::Automatic => AUTOMATIC_RETENTION_US,
        }
    }
}

/// The sender of a call with an idempotency key.
#[derive(Clone, Copy, Default)]
pub(crate) struct Sender<'a> {
    /// The user as authenticated by the node.
    pub(crate) login: Option<&'a User>,
    /// The application's user for `login`, as in `cx.user`.
    pub(crate) user: Option<&'a User>,
    /// For a route, a hash of the name that the handler has given to the key's owner, or [`NO_SCOPE`].
    pub(crate) scope: Option<&'a str>,
}

/// Why a call can't use its idempotency key.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum KeyError {
    TooLong(usize),
    ZeroByte,
    /// This key is bound to another call.
    Reused(String),
    /// The call was executed, and its response was evicted.
    Spent,
    /// The same call was made with this key before a login or a logout, or by somebody else.
    OtherCaller,
    /// There is no capacity for a new key.
    Full,
}

impl fmt::Display for KeyError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TooLong(bytes) => write!(f, "a key of {bytes} bytes; at most {KEY_BYTES_MAX}"),
            Self::ZeroByte => f.write_str("a key with a zero byte"),
            Self::Reused(key) => write!(f, "the key {key:?} {KEY_REUSED}"),
            Self::Spent => write!(f, "{KEY_SPENT}, and its answer is no longer stored"),
            Self::OtherCaller => write!(f, "{KEY_SPENT}: yours before a login or logout, or else another caller's"),
            Self::Full => write!(f, "{KEYS_FULL}, so this call wasn't executed: try again later"),
        }
    }
}

/// A key within the namespace of its owner.
#[derive(Debug)]
struct OwnedKey {
    bytes: Vec<u8>,
    is_vouched: bool,
}

impl OwnedKey {
    fn new(owner: Option<&User>, scope: Option<&str>, key: &str) -> Self {
        let (name, separator) = (owner.map(User::as_str), char::from(USER_SEPARATOR));
        let text = match (name, scope) {
            (_, Some(scope)) => format!("{}#{scope}{separator}{key}", name.unwrap_or("login:")),
            (Some(name), None) => format!("{name}{separator}{key}"),
            (None, None) => key.to_owned(),
        };
        Self { bytes: text.into_bytes(), is_vouched: owner.is_some_and(|owner| owner.source() != Source::Login) }
    }
}

/// A call with a new idempotency key, whose response will be stored.
#[derive(Debug)]
pub(crate) struct Keyed {
    of_login: OwnedKey,
    /// Set if the caller is logged in to an account, which then owns the key.
    of_account: Option<AccountKey>,
    request: [u8; 16],
    /// The key in further namespaces, in which it is only marked as used.
    markers: Vec<OwnedKey>,
}

#[derive(Debug)]
struct AccountKey {
    key: OwnedKey,
    account: User,
    login: User,
}

impl Keyed {
    /// Gives the key to the login if the call has taken the login out of its account, as a logout does. A retry then
    /// comes without that account, and must still find the key. `user_of` resolves a login after the call.
    pub(crate) fn follow_login(mut self, user_of: impl FnOnce(User) -> Option<User>) -> Self {
        let left = self.of_account.take_if(|owner| user_of(owner.login.clone()).as_ref() != Some(&owner.account));
        self.markers.extend(left.map(|owner| owner.key)); // The retry may also come from a new login of the account.
        self
    }

    /// Lets [`StoredAnswers::end`] also mark `key` as used in the namespace of `user` and `scope`.
    pub(crate) fn add_marker(&mut self, key: &str, user: Option<&User>, scope: &str) {
        self.markers.push(OwnedKey::new(user, Some(scope), key));
    }

    fn key(&self) -> &OwnedKey {
        self.of_account.as_ref().map_or(&self.of_login, |owner| &owner.key)
    }
}

/// `Ok` with the stored response for a key, or `Err` with the data that [`StoredAnswers::end`] needs to store a
/// response.
type Lookup<'a> = Result<Cow<'a, [u8]>, Keyed>;

impl StoredAnswers {
    /// Looks up the stored response for `key` in the namespace of `sender`.
    pub(crate) fn begin(
        &self,
        key: &str,
        sender: Sender<'_>,
        request: &[u8],
        now_us: i64,
    ) -> Result<Lookup<'_>, KeyError> {
        if key.len() > KEY_BYTES_MAX {
            return Err(KeyError::TooLong(key.len()));
        }
        if key.as_bytes().contains(&USER_SEPARATOR) {
            return Err(KeyError::ZeroByte);
        }
        let Sender { login, user, scope } = sender;
        let of_account = user.zip(login).filter(|(user, login)| user != login).map(|(account, login)| AccountKey {
            key: OwnedKey::new(Some(account), scope, key),
            account: account.clone(),
            login: login.clone(),
        });
        let keyed = Keyed {
            of_login: OwnedKey::new(login, scope, key),
            of_account,
            request: hash(request),
            markers: Vec::new(),
        };
        // The login owns the key of the call that has logged it in, and the keys of methods from release 0.8.
        let owned = [keyed.of_account.as_ref().map(|owner| &owner.key), Some(&keyed.of_login)];
        let stores = || owned.iter().flatten().filter_map(|key| Some((self.store_of(key)?, &key.bytes)));
        // After a logout, the account has only a mark, and the login has the response. So a matching record wins.
        let records = stores().filter_map(|(store, key)| store.ring.find(key));
        let kept = records.min_by_key(|kept| kept.request != keyed.request);
        let kind = KeyKind::of(key.as_bytes()) as usize;
        match kept.or_else(|| self.find_without_owner(key)) {
            Some(kept) if kept.request == keyed.request => Ok(Ok(kept.answer)),
            Some(_) => Err(KeyError::Reused(key.to_owned())),
            None if stores().any(|(store, key)| store.spent[kind].contains(key, now_us)) => Err(KeyError::Spent),
            None if self.store_of(keyed.key()).is_some_and(|store| store.spent[kind].is_full(now_us)) => {
                Err(KeyError::Full)
            }
            None => Ok(Err(keyed)),
        }
    }

    /// Whether `sender` has used `key` for a call that was executed.
    pub(crate) fn is_used(&self, key: &str, sender: Sender<'_>, now_us: i64) -> bool {
        matches!(self.begin(key, sender, b"", now_us), Ok(Ok(_)) | Err(KeyError::Reused(_) | KeyError::Spent))
    }

    fn store_of(&self, key: &OwnedKey) -> Option<&Self> {
        if key.is_vouched { self.vouched.as_deref() } else { Some(self) }
    }

    /// Returns a copy without the responses that have expired at `now_us`, for the snapshot of a data erasure.
    /// Unexpired responses must stay, as callers rely on their deduplication.
    pub(crate) fn unexpired(&self, now_us: i64) -> Self {
        let mut ring = Ring::default();
        for record in self.ring.records().filter(|record| now_us - record.since_us <= RETENTION_US) {
            ring.append(&record);
        }
        let mut spent = self.spent.clone();
        spent.iter_mut().for_each(|keys| keys.remove_expired(now_us));
        Self { ring, spent, vouched: self.vouched.as_ref().map(|vouched| Box::new(vouched.unexpired(now_us))) }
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
        for marker in keyed.iter().flat_map(|keyed| &keyed.markers) {
            let store = if marker.is_vouched { self.vouched.get_or_insert_default() } else { &mut *self };
            // Add it even if the ring has it already, because the earlier mark expires sooner.
            let (key, answer) = ((&marker.bytes).into(), Cow::default());
            let record = Record { since_us: now_us, key, request: [0; 16], answer, has_owner: true };
            store.update(Some(&record), now_us, seed);
        }
        let record = keyed.as_ref().map(|keyed| Record {
            since_us: now_us,
            key: (&keyed.key().bytes).into(),
            request: keyed.request,
            answer: answer.into(),
            has_owner: true,
        });
        let is_vouched = keyed.as_ref().is_some_and(|keyed| keyed.key().is_vouched);
        if is_vouched || self.vouched.is_some() {
            self.vouched.get_or_insert_default().update(record.as_ref().filter(|_| is_vouched), now_us, seed);
        }
        self.update(record.as_ref().filter(|_| !is_vouched), now_us, seed);
    }

    /// Evicts expired responses, and further old responses until `added` fits the limits. Then inserts `added`.
    fn update(&mut self, added: Option<&Record<'_>>, now_us: i64, seed: [u8; 16]) {
        let Self { ring, spent, .. } = self;
        spent.iter_mut().for_each(|keys| keys.remove_expired(now_us));
        for _ in 0..EVICTIONS_MAX {
            let is_full = added.is_some_and(|Record { key, answer, .. }| {
                ring.len() >= RECORDS_MAX || ring.bytes() + 2 * key.len() + answer.len() > BYTES_MAX
            });
            let evicted = ring.oldest().filter(|oldest| is_full || now_us - oldest.since_us > RETENTION_US);
            let Some(evicted) = evicted else { break };
            let key = ring.key(evicted);
            let kind = KeyKind::of(&key);
            let until_us = evicted.since_us + kind.retention_us();
            if now_us <= until_us {
                spent[kind as usize].insert(&key, until_us, seed);
            }
            ring.remove_oldest();
        }
        if let Some(added) = added {
            ring.insert(added, seed);
        }
    }
}

/// Returns a hash of a request. Hashes are part of the state, so this function must never change.
pub(crate) fn hash(request: &[u8]) -> [u8; 16] {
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
