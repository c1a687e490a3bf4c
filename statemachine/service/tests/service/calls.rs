//! Tests when methods are called, and with which context.

use std::time::Duration;

use rand::Rng as _;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use service::{Context, Hosted, SessionId, TimerId, User, service, testing::Harness};
use statemachine::StateMachine as _;

/// A service whose timers each add a line to `rung`.
#[derive(Default, Serialize, Deserialize)]
struct Bell {
    rung: Vec<(String, String)>,
}

#[service(app = "bell", schema = 1)]
impl Bell {
    fn wait(&mut self, cx: &mut Context, name: String) {
        cx.after(Duration::from_secs(2), Timer::Ring { name });
    }

    fn first(&self) -> Result<&str, String> {
        self.rung.first().map(|(name, _)| name.as_str()).ok_or_else(|| "not yet".to_owned())
    }

    fn lot(&self, cx: &mut Context) -> u64 {
        cx.random().next_u64()
    }

    fn id(&self, cx: &mut Context) -> String {
        cx.id()
    }

    fn caller(&self, cx: &Context) -> Value {
        json!(cx.caller())
    }

    fn who(&self, cx: &Context) -> Option<User> {
        cx.user()
    }

    fn greet(&mut self, cx: &Context) -> Option<User> {
        cx.user()
    }

    #[topics]
    fn may_hear(&self, cx: &Context, topic: String) -> bool {
        topic == "bells" || cx.user().is_some()
    }

    fn race(&mut self, cx: &mut Context) {
        let loser = cx.after(Duration::from_millis(600), Timer::Ring { name: "loser".to_owned() });
        cx.after(Duration::from_millis(500), Timer::Win { loser });
    }

    fn chime(&mut self, cx: &mut Context) {
        cx.every(Duration::from_secs(2), Timer::Ring { name: "chime".to_owned() });
    }

    fn crack(&mut self, cx: &mut Context, why: String) {
        cx.after(Duration::from_secs(1), Timer::Break { why });
    }

    #[timer]
    fn ring(&mut self, cx: &mut Context, name: String) {
        self.rung.push((name, cx.id()));
    }

    #[timer]
    fn r#break(&mut self, cx: &mut Context, why: String) -> Result<(), String> {
        self.rung.push(("broken".to_owned(), why));
        cx.after(Duration::ZERO, Timer::Ring { name: "broken".to_owned() });
        Err("it has a crack".to_owned())
    }

    #[timer]
    fn win(&mut self, cx: &mut Context, loser: TimerId) {
        assert!(cx.cancel(loser));
        self.rung.push(("winner".to_owned(), String::new()));
    }
}

mod next {
    use super::*;

    #[derive(Default, Serialize, Deserialize)]
    pub(super) struct Bell {
        pub(super) rung: Vec<(String, String)>,
    }

    #[service(app = "bell", schema = 1)]
    impl Bell {
        #[timer]
        fn ring(&mut self, name: String, times: u32) {
            self.rung.push((name, times.to_string()));
        }
    }
}

fn waiting() -> Harness<Bell> {
    let mut bell = Harness::new();
    let ann = bell.connect();
    for name in ["a", "b"] {
        assert_eq!(bell.call(ann, &format!(r#"{{"wait": ["{name}"]}}"#)), Ok(()));
    }
    bell
}

fn names(rung: &[(String, String)]) -> Vec<&str> {
    rung.iter().map(|(name, _)| name.as_str()).collect()
}

#[test]
fn incompatible_timers_wait_for_a_matching_version() {
    let mut next = waiting().swap::<next::Bell>("").unwrap();
    next.advance(Duration::from_secs(5));
    assert!(next.state().rung.is_empty());
    let mut bell = next.swap::<Bell>("").unwrap();
    bell.advance(Duration::from_secs(5));
    assert_eq!(names(&bell.state().rung), ["a", "b"]);
}

#[test]
fn each_call_has_random_numbers_of_its_own() {
    let mut bell = waiting();
    let lot: u64 = bell.query(r#""lot""#).unwrap();
    bell.advance(Duration::from_secs(5));
    let rung = &bell.state().rung;
    assert_eq!(names(rung), ["a", "b"]);
    assert_ne!(rung[0].1, rung[1].1);
    assert_ne!(bell.query(r#""lot""#), Ok(lot), "two queries have the same numbers");
}

#[test]
#[should_panic(expected = "a query can't create an id")]
fn query_gets_no_id() {
    let mut bell = waiting();
    let ann = bell.connect();
    bell.call::<String>(ann, r#""id""#).expect("a request gets one, even from a method that could be a query");
    let _ = bell.query::<String>(r#""id""#);
}

#[test]
fn callers_without_a_session_have_no_name_of_their_own() {
    let mut bell = waiting();
    let (ann, bob, over_http) = (bell.connect(), bell.connect(), SessionId::default());
    let mut caller = |session| bell.call::<Value>(session, r#""caller""#).expect("it is valid");
    let names = [ann, ann, bob, over_http].map(&mut caller);
    assert!(names[0].is_string() && names[0] == names[1] && names[0] != names[2]);
    assert!(names[3].is_null());
    assert_eq!(bell.query_in(ann, r#""caller""#), Ok(names[0].clone()));
    assert_eq!(bell.query(r#""caller""#), Ok(names[3].clone()));
}

#[test]
fn timer_can_cancel_another_one_due_in_the_same_tick() {
    let mut bell = Harness::<Bell>::new();
    let ann = bell.connect();
    bell.call::<()>(ann, r#""race""#).unwrap();
    for _ in 0..2 {
        bell.advance(Duration::from_millis(500));
    }
    assert_eq!(names(&bell.state().rung), ["winner"]);
}

#[test]
fn timer_with_an_error_is_undone_without_the_others() {
    let mut bell = waiting();
    let ann = bell.connect();
    bell.call::<()>(ann, r#"{"crack": ["frost"]}"#).unwrap();
    bell.advance(Duration::from_mins(10));
    assert_eq!(names(&bell.state().rung), ["a", "b"]);
}

/// Kinds of calls in `docs/reference/guest-abi.md`.
const REQUEST: u8 = 0;
const TIMER: u8 = 4;
const TIMER_FAILED: u8 = 5;

/// Returns the bells that have rung after these calls of a host: kind, time in seconds, request.
fn rung_by_host(calls: &[(u8, u8, &str)]) -> Vec<String> {
    let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    let mut bell = statemachine::testing::Harness::<Hosted<Bell>>::new(b"").expect("it needs no configuration");
    let mut recording = format!("state\t1\t\thex:{}\n", hex(&bell.snapshot().concat()));
    for &(kind, second, request) in calls {
        let mut header = [0; 64];
        (header[0], header[4]) = (64, kind);
        header[32..40].copy_from_slice(&(i64::from(second) * 1_000_000).to_le_bytes());
        recording += &format!("request\t\t{request}\t{}\n", hex(&header));
    }
    let (bell, _) = statemachine::testing::Harness::<Hosted<Bell>>::recorded(&recording);
    bell.machine().state().rung.iter().map(|(name, _)| name.clone()).collect()
}

#[test]
fn timer_that_panicked_runs_again_after_a_minute() {
    let [a, b] = ["a", "b"].map(|name| format!(r#"{{"wait": ["{name}"]}}"#));
    let mut calls = vec![(REQUEST, 0, a.as_str()), (REQUEST, 0, &b), (TIMER_FAILED, 2, "bell.rs:1:1: oops")];
    calls.extend([(TIMER, 2, ""), (TIMER, 2, ""), (TIMER, 61, "")]);
    assert_eq!(rung_by_host(&calls), ["b"]);
    calls.push((TIMER, 62, ""));
    assert_eq!(rung_by_host(&calls), ["b", "a"]);
}

#[test]
fn description_of_a_long_timer_fits_the_output() {
    let mut bell = statemachine::testing::Harness::<Hosted<Bell>>::new(b"").expect("it needs no configuration");
    let request = format!(r#"{{"crack": ["{}"]}}"#, "ä".repeat(100_000));
    assert_eq!(bell.request(SessionId::default(), request.as_bytes()).reply(), br#"{"ok":null}"#);
    bell.advance(1_000_000);
    let failed = bell.tick().logs.concat();
    assert!(failed.ends_with(r#"refused: {"error":"it has a crack"}"#) && failed.len() < 20_000, "{}", failed.len());
}

#[test]
fn repeated_timer_is_set_only_once() {
    let mut bell = Harness::<Bell>::new();
    let ann = bell.connect();
    for _ in 0..2 {
        bell.call::<()>(ann, r#""chime""#).unwrap();
    }
    bell.advance(Duration::from_secs(7));
    assert_eq!(names(&bell.state().rung), ["chime"; 3]);
}

#[test]
fn no_error_is_kept_under_a_key() {
    let mut bell = waiting();
    let ann = bell.connect();
    let first = r#"{"$once": "k", "first": {}}"#;
    assert_eq!(bell.call::<String>(ann, first).unwrap_err(), "not yet");
    bell.advance(Duration::from_secs(5));
    assert_eq!(bell.call(ann, first), Ok("a".to_owned()));
}

#[test]
fn erasure_removes_an_expired_key_although_no_request_has_followed() {
    let mut bell = statemachine::testing::Harness::<Hosted<Bell>>::new(b"").unwrap();
    let ann = bell.connect().session;
    let _ = bell.request(ann, br#"{"$once": "secret", "greet": {}}"#);
    for (hours, is_kept) in [(23, true), (2, false)] {
        bell.advance(hours * 3_600_000_000);
        bell = bell.erase().unwrap();
        assert_eq!(String::from_utf8_lossy(&bell.snapshot().concat()).contains("secret"), is_kept);
    }
}

#[test]
fn each_call_knows_its_user() {
    let mut bell = waiting();
    let ann = User::from("openid:https://id.example#7");
    let (anns, other) = (bell.connect_as(&ann), bell.connect());
    let who = r#""who""#;
    assert_eq!(bell.query_in(anns, who), Ok(Some(ann.clone())));
    assert_eq!(bell.query_in::<Option<User>>(other, who), Ok(None));
    assert_eq!(bell.call(anns, r#""greet""#), Ok(Some(ann)));
    assert_eq!(bell.call::<Option<User>>(other, r#""greet""#), Ok(None));
}

#[test]
fn nodes_learn_who_decides_about_topics() {
    let interface: Value = serde_json::from_str(&Hosted::<Bell>::interface()).unwrap();
    assert_eq!(interface["topics"], "may_hear");
    let mut bell = waiting();
    let (ann, stranger) = (bell.connect_as(&User::account("ann")), bell.connect());
    for (session, topic, expected) in [(ann, "x", true), (stranger, "x", false), (stranger, "bells", true)] {
        assert_eq!(bell.query_in(session, &format!(r#"{{"may_hear": ["{topic}"]}}"#)), Ok(expected));
    }
}
