use std::collections::{BTreeMap, VecDeque};

use serde::{Serialize, de::DeserializeOwned};

use super::*;
use crate::{Saved, saved::StateWriter};

const SEED: [u8; 16] = [7; 16];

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
    let user = user.map(User::from);
    answer_as(once, Sender { login: user.as_ref(), user: user.as_ref(), scope: None }, key, request, now_us)
}

fn answer_as(
    once: &mut StoredAnswers,
    sender: Sender<'_>,
    key: &str,
    request: &[u8],
    now_us: i64,
) -> Result<String, String> {
    match once.begin(key, sender, request, now_us).map_err(|error| error.to_string())? {
        Ok(answer) => Ok(String::from_utf8_lossy(&answer).into_owned()),
        Err(keyed) => {
            once.end(Some(keyed), format!("{now_us}").as_bytes(), now_us, SEED);
            Ok(now_us.to_string())
        }
    }
}

#[test]
fn an_answer_is_kept_for_a_day() {
    let mut once = StoredAnswers::default();
    for (now_us, expected) in [(1, "1"), (RETENTION_US, "1"), (RETENTION_US + 2, "1")] {
        assert_eq!(answer(&mut once, "a", b"x", now_us).as_deref(), Ok(expected));
    }
    answer(&mut once, "b", b"x", RETENTION_US + 2).unwrap();
    assert_eq!(answer(&mut once, "a", b"x", RETENTION_US + 3).as_deref(), Ok("86400000003"), "others have come since");
    assert!(answer(&mut once, "a", b"y", 5).unwrap_err().contains("another request"));
    assert!(answer(&mut once, &"k".repeat(256), b"x", 5).is_err());
    for key in 0..=RECORDS_MAX {
        answer(&mut once, &key.to_string(), b"", RETENTION_US + 4).unwrap();
    }
    assert_eq!(once.ring.len(), RECORDS_MAX);
    answer(&mut once, "b", b"", 3 * RETENTION_US).unwrap();
    assert_eq!(once.ring.len(), RECORDS_MAX - EVICTIONS_MAX + 1, "no request pays for all that are old");
}

#[test]
fn old_answers_expire_without_new_keys() {
    let mut once = StoredAnswers::default();
    answer(&mut once, "a", b"x", 1).unwrap();
    answer_to(&mut once, Some("certificate:shop#ann"), "a", b"x", 2).unwrap();
    let left = [1, 2, 3].map(|after_us| {
        once.end(None, b"", RETENTION_US + after_us, SEED);
        (once.ring.len(), once.vouched.as_ref().unwrap().ring.len())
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
    for key in 0..=RECORDS_MAX {
        answer(&mut once, &key.to_string(), b"", 9).unwrap();
    }
    assert_eq!(answer_to(&mut once, users[1], "order-1", b"x", 10).as_deref(), Ok("2"), "others can't push it out");
    assert!(answer(&mut once, "order-1", b"x", 10).unwrap_err().starts_with(KEY_SPENT));
}

#[test]
fn key_of_an_account_holds_for_its_logins_and_for_nobody_else() {
    let [ann, bob, first, second] = ["account:ann", "account:bob", "login:1", "login:2"].map(User::from);
    for scope in [None, Some("a")] {
        let mut once = StoredAnswers::default();
        let sender = |at: usize, user| Sender { login: Some([&first, &second][at]), user, scope };
        let mut call = |sender, key, now_us| answer_as(&mut once, sender, key, b"x", now_us).unwrap();
        assert_eq!([call(sender(0, None), "log-in", 1), call(sender(0, Some(&ann)), "log-in", 2)], ["1", "1"]);
        assert_eq!([call(sender(0, Some(&ann)), "pay", 3), call(sender(1, Some(&ann)), "pay", 4)], ["3", "3"]);
        assert_eq!([call(sender(1, Some(&bob)), "pay", 5), call(sender(0, None), "pay", 6)], ["5", "6"]);
        assert_eq!(call(Sender { scope: Some("b"), ..sender(0, Some(&ann)) }, "pay", 7), "7");

        let Ok(Err(keyed)) = once.begin("log-out", sender(1, Some(&ann)), b"x", 7) else { panic!("the key is new") };
        once.end(Some(keyed.follow_login(|_| None)), b"7", 7, SEED);
        assert_eq!(answer_as(&mut once, sender(1, None), "log-out", b"x", 8).as_deref(), Ok("7"));
        assert_eq!(answer_as(&mut once, sender(1, Some(&ann)), "log-out", b"x", 8).as_deref(), Ok("7"));
        assert!(answer_as(&mut once, sender(0, Some(&ann)), "log-out", b"x", 9).is_err());
    }
}

fn call_method(
    once: &mut StoredAnswers,
    sender: Sender<'_>,
    (request, key): (&str, &str),
    now_us: i64,
) -> Result<String, KeyError> {
    match once.begin(key, sender, request.as_bytes(), now_us)? {
        Ok(answer) => Ok(String::from_utf8_lossy(&answer).into_owned()),
        Err(keyed) => {
            let keyed = once.mark_caller(keyed, key, sender.user.is_some(), now_us)?;
            once.end(Some(keyed), now_us.to_string().as_bytes(), now_us, SEED);
            Ok(now_us.to_string())
        }
    }
}

#[test]
fn retry_of_a_method_after_a_login_or_logout_is_never_executed() {
    let [ann, bob, first, second] = ["account:ann", "account:bob", "login:1", "login:2"].map(User::from);
    let sender = |login, user| Sender { login, user, scope: None };
    let senders = [
        ("anonymous", sender(None, None)),
        ("visitor 1", sender(Some(&first), None)),
        ("visitor 2", sender(Some(&second), None)),
        ("ann 1", sender(Some(&first), Some(&ann))),
        ("ann 2", sender(Some(&second), Some(&ann))),
        ("bob 2", sender(Some(&second), Some(&bob))),
    ];
    // A row for each first caller, and a column for each second: Replayed, eXecuted, or rejected.
    let expected = ["R-----", "-R-R--", "--R-RR", "---RRX", "---RRX", "---XXR"];
    for ((name, first), expected) in senders.into_iter().zip(expected) {
        let outcomes = senders.map(|(_, second)| {
            let mut once = StoredAnswers::default();
            call_method(&mut once, first, ("buy", "k"), 1).unwrap();
            match call_method(&mut taken_over(&once), second, ("buy", "k"), 2).as_deref() {
                Ok("1") => 'R',
                Ok(_) => 'X',
                Err(error) => error.to_string().strip_prefix(KEY_SPENT).map_or('?', |_| '-'),
            }
        });
        assert_eq!(String::from_iter(outcomes), expected, "after {name}");
    }
}

#[test]
fn mark_holds_only_for_the_same_request_and_for_a_day() {
    let ann = User::from("certificate:shop#ann");
    let (guest, ann) = (Sender::default(), Sender { login: Some(&ann), user: Some(&ann), scope: None });
    let mut once = StoredAnswers::default();
    call_method(&mut once, guest, ("buy a hat", "a"), 1).unwrap();
    assert_eq!(call_method(&mut once, ann, ("buy shoes", "a"), 2).as_deref(), Ok("2"));

    call_method(&mut once, guest, ("buy", "b"), 3).unwrap();
    let long = vec![b'x'; BYTES_MAX];
    let Ok(Err(keyed)) = once.begin("long", guest, b"", 4) else { panic!("the key is new") };
    once.end(Some(keyed), &long, 4, SEED);
    assert_eq!(once.ring.len(), 1, "the mark was evicted");
    assert_eq!(call_method(&mut once, ann, ("buy", "b"), RETENTION_US + 3), Err(KeyError::OtherCaller));
    assert!(call_method(&mut once, ann, ("buy", "b"), RETENTION_US + 4).is_ok());
}

#[test]
fn full_store_rejects_new_keys_and_forgets_none_before_its_time() {
    for (prefix, other, retention_us) in [("", "$auto:", RETENTION_US), ("$auto:", "", AUTOMATIC_RETENTION_US)] {
        let mut once = StoredAnswers::default();
        let call = |once: &mut _, key: usize, now_us| answer(once, &format!("{prefix}{key}"), b"", now_us);
        let taken = (0..).find(|key| call(&mut once, *key, 0).is_err()).unwrap();
        assert_eq!(taken, RECORDS_MAX + (spent::TABLES_MAX - 1) * spent::TABLE_KEYS_MAX + 1);
        let mut once: StoredAnswers = taken_over(&once.unexpired(retention_us));
        assert!(call(&mut once, taken, retention_us).unwrap_err().starts_with(KEYS_FULL));
        for key in (0..taken).step_by(97) {
            match call(&mut once, key, retention_us) {
                Ok(answer) => assert_eq!(answer, "0"),
                Err(why) => assert!(why.starts_with(KEY_SPENT) && key < taken - RECORDS_MAX, "{key}: {why}"),
            }
        }
        assert!(answer(&mut once, &format!("{other}new"), b"", 1).is_ok(), "the other kind has its own limit");
        assert_eq!(taken_over::<Released>(&once).keys.len(), RECORDS_MAX, "an earlier release can take over");
        assert_eq!(call(&mut once, 0, retention_us + 1), Ok((retention_us + 1).to_string()));
        assert!(once.spent.iter().all(SpentKeys::is_empty));
    }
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
        let Ok(Err(keyed)) = once.begin(&key.to_string(), Sender::default(), b"", 1) else { panic!("{key} is new") };
        once.end(Some(keyed), &long, 1, SEED);
    }
    assert_eq!(once.ring.len(), 63);
    assert!(once.ring.find(b"99").is_some() && once.ring.find(b"36").is_none());
    assert!(answer(&mut once, "36", b"", 2).unwrap_err().starts_with(KEY_SPENT));
    assert_eq!(taken_over::<StoredAnswers>(&once).ring.bytes(), once.ring.bytes());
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

#[test]
fn request_with_a_key_expires_the_answers_of_all_users() {
    for (first, second) in [(None, Some("certificate:shop#ann")), (Some("certificate:shop#ann"), None)] {
        let mut once = StoredAnswers::default();
        answer_to(&mut once, first, "a", b"x", 1).unwrap();
        answer_to(&mut once, second, "b", b"x", RETENTION_US + 2).unwrap();
        assert_eq!(once.ring.len() + once.vouched.unwrap().ring.len(), 1);
    }
}

/// The stored answers as release 0.4 reads and writes them.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct Released {
    answers: BTreeMap<String, ReleasedAnswer>,
    keys: VecDeque<(i64, String)>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    vouched: Option<Box<Released>>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct ReleasedAnswer {
    request: [u8; 16],
    answer: String,
    has_owner: bool,
}

/// Writes and reads a value as a swap of modules does.
fn taken_over<T: DeserializeOwned>(value: &impl Serialize) -> T {
    let mut saved = Saved::default();
    let mut pass_on = |record: &[u8]| saved.push(record);
    let mut writer = StateWriter::begin(&mut pass_on);
    writer.write(&0);
    writer.write(value);
    writer.finish();
    saved.next::<(u8, T)>().unwrap().1
}

#[test]
fn answers_survive_swaps_from_and_to_released_modules() {
    let ann = "certificate:shop#ann";
    // The order of arrival isn't that of the keys.
    let calls =
        (0..2_000).map(|time| (time, format!("schlüssel {}", time * 7 % 2_000), (time % 3 == 0).then_some(ann)));
    let (mut once, mut released) = (StoredAnswers::default(), Released::default());
    for (time, key, user) in calls.clone() {
        answer_to(&mut once, user, &key, key.as_bytes(), time).unwrap();
        let kept = ReleasedAnswer { request: hash(key.as_bytes()), answer: time.to_string(), has_owner: true };
        let (own, key) = match user {
            Some(user) => (&mut **released.vouched.get_or_insert_default(), format!("{user}\0{key}")),
            None => (&mut released, key),
        };
        own.keys.push_back((time, key.clone()));
        own.answers.insert(key, kept);
    }
    for mut next in [taken_over::<StoredAnswers>(&released), taken_over(&once)] {
        for (time, key, user) in calls.clone() {
            assert_eq!(answer_to(&mut next, user, &key, key.as_bytes(), 9_999), Ok(time.to_string()));
        }
        assert!(taken_over::<Released>(&next) == released);
    }
}

#[test]
fn keys_of_the_routes_of_0_8_are_used_up_for_all_routes_for_a_day() {
    let hash = "h".repeat(43);
    let mut released = Released::default();
    for (owner, key) in [("login:", "a"), ("login:1", "b"), ("certificate:shop#ann", "c"), ("openid:issuer", "method")]
    {
        let own = if owner.starts_with("login:") { &mut released } else { released.vouched.get_or_insert_default() };
        let key = format!("{owner}#{hash}\0{key}");
        own.keys.push_back((5, key.clone()));
        own.answers.insert(key, ReleasedAnswer { request: [1; 16], answer: "x".to_owned(), has_owner: true });
    }
    let upgraded: StoredAnswers = taken_over(&released);
    for once in [&upgraded, &taken_over(&upgraded)] {
        let used = |scope, now_us| {
            ["a", "b", "c", "method"].map(|key| once.is_used(key, Sender { scope, ..Sender::default() }, now_us))
        };
        assert_eq!(used(Some(NO_SCOPE), RETENTION_US + 5), [true, true, true, false]);
        assert_eq!([used(Some(NO_SCOPE), RETENTION_US + 6), used(None, 6)], [[false; 4]; 2]);
        assert!(taken_over::<Released>(once) == released, "a rollback finds its keys");
    }
}

#[test]
fn erasure_drops_only_expired_answers() {
    for user in [None, Some("certificate:shop#ann")] {
        let mut once = StoredAnswers::default();
        answer_to(&mut once, user, "old", b"x", 1).unwrap();
        answer_to(&mut once, user, "new", b"x", 2).unwrap();
        let now_us = RETENTION_US + 2;
        let mut erased: StoredAnswers = taken_over(&once.unexpired(now_us));
        assert_eq!(answer_to(&mut erased, user, "new", b"x", now_us), Ok("2".to_owned()));
        assert_eq!(answer_to(&mut erased, user, "old", b"x", now_us), Ok(now_us.to_string()));
    }
}
