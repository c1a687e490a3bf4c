//! Limits how often a caller can repeat an idempotency key with other HTTP requests.
//!
//! A module binds a key only to the arguments of the handler's request, because a logged hash of the HTTP request would
//! let the log's readers guess its secrets. But different HTTP requests may make equal calls. If each wrong guess of a code
//! calls `countFailure`, then guesses under one key are counted once.
//!
//! So each host remembers, in its memory, a fingerprint of the HTTP request that has used a key. After [`VARIANTS_MAX`]
//! repetitions that differ from it, the host rejects the key whatever the handler does, so a right guess shows no more.
//! A handler that calls no request for a right guess may have responded before concurrent repetitions are counted.

use std::{
    collections::HashMap,
    hash::{BuildHasher as _, Hash, Hasher as _, RandomState},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use serde::{Deserialize, Serialize};

use super::{RequestHead, find_header, header_parameter};

/// The number of the newest keys that a host remembers at least. It holds at most twice as many.
const KEYS_MIN: usize = 100_000;
/// How many repetitions of a key may differ from its first request. Honest retries differ in headers such as
/// `traceparent`, or in a renewed token.
const VARIANTS_MAX: u32 = 10;
/// How long the repetitions of a key are counted: one day, for which a module stores the key.
const COUNTED_US: i64 = 24 * 3_600 * 1_000_000;

/// The owner of an idempotency key, as the module has determined it.
#[derive(Debug, Clone, Default, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct KeyOwner {
    /// The handler's `cx.user`. Empty for a caller whom the service hasn't admitted.
    pub user: String,
    /// A hash of the name that the handler has given to the owner, or empty.
    pub scope: String,
}

/// The idempotency keys that a host has seen executed. Clones share them.
#[derive(Clone, Default)]
pub struct UsedKeys {
    /// Has a secret key, so that no caller can construct equal hashes.
    hasher: RandomState,
    tables: Arc<Mutex<Tables>>,
}

#[derive(Default)]
struct Tables {
    /// The first HTTP request, by the hash of a key and its [`KeyOwner`].
    firsts: Recent<Fingerprint>,
    /// The number of differing repetitions and the time of the first, by the same hash.
    variants: Recent<(u32, i64)>,
    /// The time at which an owner has reached [`VARIANTS_MAX`], by the hash of a key and its [`KeyOwner::user`]. A right
    /// guess may call its request with another scope, so the scope is no part of this hash.
    exhausted: Recent<i64>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Fingerprint {
    /// A hash of the verb, the path, the query and the body.
    content: u64,
    headers: u64,
}

impl UsedKeys {
    /// Begins to watch an HTTP request with the idempotency `key`.
    pub(super) fn watch(&self, key: &str, head: &RequestHead, body: &[u8]) -> KeyedRequest {
        let mut hasher = self.hasher.build_hasher();
        (&head.verb, &head.path, &head.query).hash(&mut hasher);
        // A client draws a new boundary each time that it encodes a form.
        let media_type = find_header(&head.headers, "content-type").filter(|it| it.starts_with("multipart/"));
        match media_type.and_then(|media_type| header_parameter(media_type, "boundary")) {
            Some(boundary) => {
                let is_delimiter =
                    |line: &[u8]| line.strip_prefix(b"--").is_some_and(|it| it.starts_with(boundary.as_bytes()));
                let lines = body.split(|byte| *byte == b'\n');
                lines.for_each(|line| (!is_delimiter(line)).then_some(line).hash(&mut hasher));
            }
            None => body.hash(&mut hasher),
        }
        let fingerprint = Fingerprint { content: hasher.finish(), headers: self.hasher.hash_one(&head.headers) };
        KeyedRequest { keys: self.clone(), key: key.to_owned(), fingerprint }
    }
}

/// An HTTP request with an idempotency key.
pub(super) struct KeyedRequest {
    keys: UsedKeys,
    key: String,
    fingerprint: Fingerprint,
}

impl KeyedRequest {
    /// Records that the module has given a result to this request, unless this host knows an earlier request under the key.
    /// `is_replayed` is true for a stored result. Returns false if that result belongs to a request with other content.
    pub(super) fn record_result(&self, owner: &KeyOwner, is_replayed: bool) -> bool {
        let firsts = &mut self.lock().firsts;
        let first = firsts.get(self.id(owner)).filter(|_| is_replayed).unwrap_or(self.fingerprint);
        firsts.insert(self.id(owner), first);
        first.content == self.fingerprint.content
    }

    /// Records that the module has found the key used.
    pub(super) fn count_repetition(&self, owner: &KeyOwner, now_us: i64) {
        if !self.is_first(owner) {
            let Tables { variants, exhausted, .. } = &mut *self.lock();
            let counted = variants.get(self.id(owner)).filter(|(_, since_us)| now_us - since_us <= COUNTED_US);
            let (count, since_us) = counted.unwrap_or((0, now_us));
            variants.insert(self.id(owner), (count + 1, since_us));
            if count + 1 >= VARIANTS_MAX {
                exhausted.insert(self.id(&owner.user), now_us);
            }
        }
    }

    /// Whether the key was repeated with too many other requests for this one to be served.
    pub(super) fn is_exhausted(&self, owner: &KeyOwner, now_us: i64) -> bool {
        let since_us = self.lock().exhausted.get(self.id(&owner.user));
        since_us.is_some_and(|since_us| now_us - since_us <= COUNTED_US) && !self.is_first(owner)
    }

    /// Whether this HTTP request equals the first that `owner` has sent under the key.
    fn is_first(&self, owner: &KeyOwner) -> bool {
        self.lock().firsts.get(self.id(owner)) == Some(self.fingerprint)
    }

    fn id(&self, owner: impl Hash) -> u64 {
        self.keys.hasher.hash_one((&self.key, owner))
    }

    fn lock(&self) -> MutexGuard<'_, Tables> {
        self.keys.tables.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A map that keeps at least its [`KEYS_MIN`] newest entries.
#[derive(Default)]
struct Recent<V> {
    young: HashMap<u64, V>,
    old: HashMap<u64, V>,
}

impl<V: Copy> Recent<V> {
    fn get(&self, id: u64) -> Option<V> {
        self.young.get(&id).or_else(|| self.old.get(&id)).copied()
    }

    fn insert(&mut self, id: u64, value: V) {
        if self.young.len() >= KEYS_MIN {
            self.old = std::mem::take(&mut self.young);
        }
        self.young.insert(id, value);
    }
}
