//! Stores answers by idempotency keys, so that a repeated call is executed only once. For clients that have no session.
//!
//! Each user has separate keys, and all anonymous callers share one set of keys. Anonymous callers can't push out the
//! answers to users whom a certificate or provider has identified.

use std::collections::{BTreeMap, VecDeque};

use serde::{Deserialize, Serialize};
use statemachine::TopicId;

use crate::{Source, User};

/// How long an answer is stored under its idempotency key: a day.
const KEPT_US: i64 = 24 * 3_600 * 1_000_000;
/// Maximum number of stored answers.
const ANSWERS_MAX: usize = 100_000;
/// Approximate maximum size of the stored answers.
const BYTES_MAX: usize = 64 << 20;
/// Maximum number of old answers that one request removes, as its fuel is limited.
const GONE_MAX: usize = 1_000;
/// Maximum size of a request that is hashed by SHA-256, which uses 80 units of fuel per byte. Longer ones get a cheaper
/// hash.
const SHA_BYTES_MAX: usize = 64 << 10;
/// Maximum length of an idempotency key, in bytes.
const KEY_BYTES_MAX: usize = 255;

/// Separates the user's name from the key in `StoredAnswers::answers`.
const OF_USER: char = '\0';

/// The stored answers, and their keys in the order in which they were stored.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct StoredAnswers {
    answers: BTreeMap<String, Kept>,
    keys: VecDeque<(i64, String)>,
    #[serde(skip)]
    bytes: usize,
    /// Answers to users whom a certificate or provider has identified. They have limits of their own, because anybody
    /// can create other users at will, and so push out the answers in the main store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    vouched: Option<Box<StoredAnswers>>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Kept {
    /// Hash of the request.
    request: [u8; 16],
    answer: String,
    /// False for answers stored by an earlier version, in which all callers shared one set of keys.
    #[serde(default)]
    has_owner: bool,
}

impl Kept {
    fn bytes(&self, key: &str) -> usize {
        2 * key.len() + self.answer.len()
    }
}

/// A call with a new idempotency key, whose answer will be stored.
#[derive(Debug)]
pub(crate) struct Keyed {
    key: String,
    request: [u8; 16],
    is_vouched: bool,
}

impl StoredAnswers {
    /// Returns the stored answer for `key`, or else what [`StoredAnswers::end`] needs to store one.
    ///
    /// # Errors
    /// If the key is invalid, or was used for another request.
    pub(crate) fn begin(&self, key: &str, user: Option<&User>, request: &[u8]) -> Result<Result<&str, Keyed>, String> {
        if key.len() > KEY_BYTES_MAX {
            return Err(format!("a key of {} bytes; at most {KEY_BYTES_MAX}", key.len()));
        }
        if key.contains(OF_USER) {
            return Err("a key with a zero byte".to_owned());
        }
        let is_vouched = user.is_some_and(|user| user.source() != Source::Login);
        let own_key = user.map_or_else(|| key.to_owned(), |user| format!("{user}{OF_USER}{key}"));
        let own = if is_vouched { self.vouched.as_deref() } else { Some(self) };
        let own = own.and_then(|once| once.answers.get(&own_key));
        let request = hash(request);
        match own.or_else(|| self.answers.get(key).filter(|kept| !kept.has_owner)) {
            None => Ok(Err(Keyed { key: own_key, request, is_vouched })),
            Some(kept) if kept.request == request => Ok(Ok(&kept.answer)),
            Some(_) => Err(format!("the key {key:?} was used for another request")),
        }
    }

    /// Stores an answer, and removes old ones.
    pub(crate) fn end(&mut self, keyed: Keyed, answer: &[u8], now_us: i64) {
        let own = if keyed.is_vouched { self.vouched.get_or_insert_default() } else { self };
        own.keep(keyed, answer, now_us);
    }

    fn keep(&mut self, Keyed { key, request, .. }: Keyed, answer: &[u8], now_us: i64) {
        let kept = Kept { request, answer: String::from_utf8_lossy(answer).into_owned(), has_owner: true };
        self.bytes += kept.bytes(&key);
        self.drop_old(now_us, true);
        self.keys.push_back((now_us, key.clone()));
        self.answers.insert(key, kept);
    }

    /// Drops answers that are older than a day. They may contain data that the service has deleted since.
    pub(crate) fn expire(&mut self, now_us: i64) {
        self.drop_old(now_us, false);
        self.vouched.iter_mut().for_each(|vouched| vouched.expire(now_us));
    }

    fn drop_old(&mut self, now_us: i64, needs_room: bool) {
        for _ in 0..GONE_MAX {
            let full = needs_room && (self.keys.len() >= ANSWERS_MAX || self.bytes > BYTES_MAX);
            let Some((_, old)) = self.keys.pop_front_if(|(since, _)| full || now_us - *since > KEPT_US) else { break };
            self.bytes -= self.answers.remove(&old).map_or(0, |kept| kept.bytes(&old));
        }
    }

    /// Computes the size of all answers after the state was restored, because `bytes` isn't serialised.
    pub(crate) fn restored(&mut self) {
        self.bytes = self.answers.iter().map(|(key, kept)| kept.bytes(key)).sum();
        self.vouched.iter_mut().for_each(|vouched| vouched.restored());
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
mod tests {
    use super::*;

    fn answer(once: &mut StoredAnswers, key: &str, request: &[u8], now_us: i64) -> Result<String, String> {
        answer_to(once, None, key, request, now_us)
    }

    fn answer_to(
        once: &mut StoredAnswers,
        user: Option<&str>,
        key: &str,
        request: &[u8],
        now_us: i64,
    ) -> Result<String, String> {
        match once.begin(key, user.map(User::from).as_ref(), request)? {
            Ok(answer) => Ok(answer.to_owned()),
            Err(keyed) => {
                once.end(keyed, format!("{now_us}").as_bytes(), now_us);
                Ok(now_us.to_string())
            }
        }
    }

    #[test]
    fn an_answer_is_kept_for_a_day() {
        let mut once = StoredAnswers::default();
        for (now_us, expected) in [(1, "1"), (KEPT_US, "1"), (KEPT_US + 2, "1")] {
            assert_eq!(answer(&mut once, "a", b"x", now_us).as_deref(), Ok(expected));
        }
        answer(&mut once, "b", b"x", KEPT_US + 2).unwrap();
        assert_eq!(answer(&mut once, "a", b"x", KEPT_US + 3).as_deref(), Ok("86400000003"), "others have come since");
        assert!(answer(&mut once, "a", b"y", 5).unwrap_err().contains("another request"));
        assert!(answer(&mut once, &"k".repeat(256), b"x", 5).is_err());
        for key in 0..=ANSWERS_MAX {
            answer(&mut once, &key.to_string(), b"", KEPT_US + 4).unwrap();
        }
        assert_eq!((once.answers.len(), once.keys.len()), (ANSWERS_MAX, ANSWERS_MAX));
        answer(&mut once, "b", b"", 3 * KEPT_US).unwrap();
        assert_eq!(once.keys.len(), ANSWERS_MAX - GONE_MAX + 1, "no request pays for all that are old");
    }

    #[test]
    fn old_answers_expire_without_new_keys() {
        let mut once = StoredAnswers::default();
        answer(&mut once, "a", b"x", 1).unwrap();
        answer_to(&mut once, Some("certificate:shop#ann"), "a", b"x", 2).unwrap();
        let left = [1, 2, 3].map(|after_us| {
            once.expire(KEPT_US + after_us);
            (once.answers.len(), once.vouched.as_ref().unwrap().answers.len())
        });
        assert_eq!(left, [(1, 1), (0, 1), (0, 0)]);
    }

    #[test]
    fn a_key_belongs_to_its_user() {
        let mut once = StoredAnswers::default();
        let users = [None, Some("certificate:shop#ann"), Some("certificate:shop#bob"), Some("login:7a")];
        for (now_us, user) in (1..).zip(users) {
            assert_eq!(answer_to(&mut once, user, "order-1", b"x", now_us), Ok(now_us.to_string()), "{user:?}");
            assert_eq!(answer_to(&mut once, user, "order-1", b"x", 9), Ok(now_us.to_string()), "{user:?}");
        }
        assert!(answer(&mut once, "certificate:shop#ann\0order-1", b"x", 9).is_err());
        for key in 0..=ANSWERS_MAX {
            answer(&mut once, &key.to_string(), b"", 9).unwrap();
        }
        assert_eq!(answer_to(&mut once, users[1], "order-1", b"x", 10).as_deref(), Ok("2"), "others can't push it out");
        assert_eq!(answer(&mut once, "order-1", b"x", 10).as_deref(), Ok("10"));
    }

    #[test]
    fn keys_stored_by_earlier_versions_match_every_user() {
        let kept = r#"{"answers": {"k": {"request": [1], "answer": "a"}}, "keys": [[5, "k"]]}"#;
        let request = hash(b"x").map(|byte| byte.to_string()).join(",");
        let mut once: StoredAnswers = serde_json::from_str(&kept.replace("[1]", &format!("[{request}]"))).unwrap();
        for user in [None, Some("certificate:shop#ann")] {
            assert_eq!(answer_to(&mut once, user, "k", b"x", 6).as_deref(), Ok("a"));
        }
    }

    #[test]
    fn oldest_answers_are_evicted_at_the_size_limit() {
        let mut once = StoredAnswers::default();
        let long = vec![b'x'; 1 << 20];
        for key in 0..100 {
            let Ok(Err(keyed)) = once.begin(&key.to_string(), None, b"") else { panic!("{key} is new") };
            once.end(keyed, &long, 1);
        }
        assert_eq!((once.answers.len(), once.keys.len()), (63, 63));
        assert!(once.answers.contains_key("99") && !once.answers.contains_key("36"));
        let bytes = once.bytes;
        once.restored();
        assert_eq!(once.bytes, bytes);
    }

    #[test]
    fn long_requests_are_distinguished_without_sha_256() {
        let mut request = vec![b'x'; SHA_BYTES_MAX + 3];
        let hashes = [0, 1, 9, SHA_BYTES_MAX - 1, SHA_BYTES_MAX + 2].map(|at| {
            request[at] += 1;
            assert_ne!(hash(&request), TopicId::of_bytes(&request).0);
            hash(&request)
        });
        assert_eq!(std::collections::BTreeSet::from(hashes).len(), hashes.len());
        assert_eq!(hash(b"x"), TopicId::of_bytes(b"x").0, "stored ones stay valid");
    }
}
