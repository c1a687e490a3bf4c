//! The snapshot format of stored responses. Modules of all releases restore each other's snapshots, so it must not
//! change:
//!
//! ```text
//! { answers: { KEY: { request, answer, has_owner } }, keys: [[TIME, KEY]], spent: [SpentKeys; 2], if any,
//!   vouched: the same again, if any }
//! ```
//!
//! `keys` is in order of arrival. So is `answers`, except that earlier releases have sorted it. Modules of 0.8
//! and earlier skip `spent`. A key that is only marked as used, with an empty answer, may occur several times.

use std::{borrow::Cow, fmt};

use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{MapAccess, Visitor},
    ser::SerializeStruct as _,
};

use super::{
    KeyKind, NO_SCOPE, OwnedKey, StoredAnswers, USER_SEPARATOR,
    ring::{Record, Ring},
    spent::SpentKeys,
};

#[derive(Serialize, Deserialize)]
struct SavedAnswer<'a> {
    request: [u8; 16],
    answer: Cow<'a, str>,
    #[serde(default)]
    has_owner: bool,
}

impl Serialize for StoredAnswers {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let has_spent = !self.spent.iter().all(SpentKeys::is_empty);
        let count = 2 + usize::from(has_spent) + usize::from(self.vouched.is_some());
        let mut fields = serializer.serialize_struct("StoredAnswers", count)?;
        fields.serialize_field("answers", &Answers(&self.ring))?;
        fields.serialize_field("keys", &Keys(&self.ring))?;
        if has_spent {
            fields.serialize_field("spent", &self.spent)?;
        }
        if let Some(vouched) = &self.vouched {
            fields.serialize_field("vouched", vouched)?;
        }
        fields.end()
    }
}

struct Answers<'a>(&'a Ring);

impl Serialize for Answers<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.records().map(|Record { key, request, answer, has_owner, .. }| {
            (text(key), SavedAnswer { request, answer: text(answer), has_owner })
        }))
    }
}

struct Keys<'a>(&'a Ring);

impl Serialize for Keys<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.0.records().map(|record| (record.since_us, text(record.key))))
    }
}

fn text(bytes: Cow<'_, [u8]>) -> Cow<'_, str> {
    match bytes {
        Cow::Borrowed(bytes) => String::from_utf8_lossy(bytes),
        Cow::Owned(bytes) => String::from_utf8_lossy(&bytes).into_owned().into(),
    }
}

/// The deserialised form of [`StoredAnswers`], before the timestamps in `keys` are joined with the responses.
#[derive(Deserialize)]
pub(super) struct SavedAnswers {
    /// The responses in their saved order, without timestamps and without an index.
    #[serde(deserialize_with = "read_answers")]
    answers: Ring,
    keys: Vec<(i64, String)>,
    #[serde(default)]
    spent: [SpentKeys; 2],
    #[serde(default)]
    vouched: Option<Box<Self>>,
}

fn read_answers<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Ring, D::Error> {
    struct AnswersVisitor;

    impl<'de> Visitor<'de> for AnswersVisitor {
        type Value = Ring;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("answers by their keys")
        }

        fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Ring, A::Error> {
            let mut ring = Ring::default();
            while let Some((key, SavedAnswer { request, answer, has_owner })) = map.next_entry::<String, _>()? {
                let (key, answer) = (key.as_bytes().into(), answer.as_bytes().into());
                ring.append(&Record { since_us: 0, key, request, answer, has_owner });
            }
            Ok(ring)
        }
    }

    deserializer.deserialize_map(AnswersVisitor)
}

impl From<SavedAnswers> for StoredAnswers {
    fn from(saved: SavedAnswers) -> Self {
        let mut stored = saved.join();
        spend_raw_route_keys(&mut stored);
        stored
    }
}

/// Marks each key that the routes of release 0.8 have stored as spent by an anonymous caller, so that no caller can use
/// it at a route. Such a key's owner is a hash of tokens, which can't be matched with a user or scope.
fn spend_raw_route_keys(StoredAnswers { ring, spent, vouched }: &mut StoredAnswers) {
    for ring in [Some(&*ring), vouched.as_ref().map(|vouched| &vouched.ring)].into_iter().flatten() {
        // With one expiry time for all, the keys fill as few tables as possible.
        let mut newest_us = None;
        for record in ring.records().rev() {
            let Some(key) = raw_route_key(&record.key) else { continue };
            let (mark, kind) = (OwnedKey::new(None, Some(NO_SCOPE), key).bytes, KeyKind::of(key.as_bytes()));
            let until_us = *newest_us.get_or_insert(record.since_us) + kind.retention_us();
            if !spent[kind as usize].contains(&mark, until_us) {
                spent[kind as usize].insert(&mark, until_us, ring.seed());
            }
        }
    }
}

/// Returns `KEY` if `stored` is `LOGIN#HASH\0KEY`, as the routes of 0.8 have written it. `HASH` is a SHA-256 in base64.
fn raw_route_key(stored: &[u8]) -> Option<&str> {
    let (owner, key) = str::from_utf8(stored).ok()?.split_once(char::from(USER_SEPARATOR))?;
    let (login, hash) = owner.rsplit_once('#')?;
    // `LOGIN` is `login:…`, or has a `#` itself. That excludes a method's key whose owner is `openid:ISSUER#SUBJECT`,
    // even if the subject is as long as a hash.
    (hash.len() == 43 && (login.starts_with("login:") || login.contains('#'))).then_some(key)
}

impl SavedAnswers {
    fn join(self) -> StoredAnswers {
        let Self { mut answers, keys, spent, vouched } = self;
        let mut ring = Ring::default();
        for (since_us, key) in keys {
            // Fast path: if the responses are in arrival order, no index is needed, and freed blocks are reused at
            // once.
            let next = answers.records().next().filter(|next| next.key == key.as_bytes());
            if let Some(next) = next {
                ring.append(&Record { since_us, ..next });
                answers.remove_oldest();
                continue;
            }
            if !answers.is_indexed() {
                answers.index();
            }
            if let Some(found) = answers.find(key.as_bytes()) {
                ring.append(&Record { since_us, ..found });
            }
        }
        ring.index();
        StoredAnswers { ring, spent, vouched: vouched.map(|vouched| Box::new(vouched.join())) }
    }
}
