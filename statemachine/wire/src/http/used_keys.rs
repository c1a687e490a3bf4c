//! Detects that a caller repeats an idempotency key with other HTTP requests.
//!
//! A module binds a key only to the arguments of the handler's request, because a logged hash of the HTTP request would
//! let the log's readers guess its secrets. But different HTTP requests may make equal calls. If each wrong guess of a code
//! calls `countFailure`, then guesses under one key are counted once. So each host remembers a fingerprint of the first
//! HTTP request under each key, in its memory. That leaves a caller at most two uncounted guesses for each key and host.

use std::{
    collections::HashMap,
    hash::{BuildHasher as _, Hash, Hasher as _, RandomState},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use serde::{Deserialize, Serialize};

use super::{RequestHead, bearer_token, find_header, header_parameter};

/// The number of the newest keys that a host remembers at least. It holds at most twice as many.
const KEYS_MIN: usize = 100_000;
/// How long a key counts as misused: one day, for which a module stores it.
const MISUSE_US: i64 = 24 * 3_600 * 1_000_000;

/// The owner of an idempotency key, as the module has determined it.
#[derive(Debug, Clone, Default, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct KeyOwner {
    /// The handler's `cx.user`. Empty for a caller whom the service hasn't admitted.
    pub user: String,
    /// The hash of the login secret that owns the key, if there is neither a user nor a scope.
    pub login: String,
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
    /// The fingerprint of the first HTTP request, by the hash of a key and its owner.
    fingerprints: Recent<u64>,
    /// The time of the last misuse, by the hash of a key and its [`KeyOwner::user`].
    misuses: Recent<i64>,
}

impl UsedKeys {
    /// Begins to watch an HTTP request with the idempotency `key`.
    pub(super) fn watch(&self, key: &str, head: &RequestHead, body: &[u8]) -> KeyedRequest {
        let mut hasher = self.hasher.build_hasher();
        // A retry may have a renewed token, and new values in headers that clients and proxies add.
        let login = find_header(&head.headers, "authorization").filter(|value| bearer_token(value).is_none());
        (&head.verb, &head.path, &head.query, login).hash(&mut hasher);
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
        KeyedRequest { keys: self.clone(), key: key.to_owned(), fingerprint: hasher.finish() }
    }
}

/// An HTTP request with an idempotency key.
pub(super) struct KeyedRequest {
    keys: UsedKeys,
    key: String,
    fingerprint: u64,
}

impl KeyedRequest {
    /// Records that the module has executed this request, and found its key unused.
    pub(super) fn record_execution(&self, owner: &KeyOwner) {
        self.lock().fingerprints.insert(self.id(owner), self.fingerprint);
    }

    /// Records that the module has found the key used. Returns false if this host has seen another HTTP request under it.
    pub(super) fn record_repetition(&self, owner: &KeyOwner, now_us: i64) -> bool {
        let mut tables = self.lock();
        let first = tables.fingerprints.get(self.id(owner)).unwrap_or(self.fingerprint);
        tables.fingerprints.insert(self.id(owner), first);
        if first != self.fingerprint {
            tables.misuses.insert(self.id(&owner.user), now_us);
        }
        first == self.fingerprint
    }

    /// Whether `user` has misused the key. A right guess may take a path of the handler on which the module doesn't look
    /// the key up, so the host must then reject such paths too.
    pub(super) fn is_misused(&self, user: &str, now_us: i64) -> bool {
        self.lock().misuses.get(self.id(user)).is_some_and(|since_us| now_us - since_us <= MISUSE_US)
    }

    /// Whether this is the first HTTP request that `owner` has sent under the key, or a retry of it.
    pub(super) fn is_first(&self, owner: &KeyOwner) -> bool {
        self.lock().fingerprints.get(self.id(owner)) == Some(self.fingerprint)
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
