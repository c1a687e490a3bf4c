//! Tests the idempotency keys of timers' requests, in two histories that continue one saved state.

use std::{collections::BTreeSet, time::Duration};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use service::{Context, Hosted, Request, SessionId, service};
use statemachine::testing::Harness;

const DAY: Duration = Duration::from_hours(24);
const URL: &str = "https://pay.example";

#[derive(Default, Serialize, Deserialize)]
struct Billing {
    /// The body and the order of each request that a timer makes.
    charges: Vec<(String, u32)>,
}

#[service(app = "billing", schema = 1)]
impl Billing {
    fn set(&mut self, charges: Vec<(String, u32)>) {
        self.charges = charges;
    }

    fn plan(&mut self, cx: &mut Context, how: String) {
        match how.as_str() {
            "every" => cx.every(DAY, Timer::Charge {}),
            "at" => cx.at("02:00 UTC", Timer::Charge {}).expect("the schedule is valid"),
            "chain" => cx.after(DAY, Timer::Chain {}),
            "answer" => cx.fetch(Request::get(URL), Timer::Charge {}),
            "own" => cx.after(DAY, Timer::Own {}),
            _ => cx.after(DAY, Timer::Charge {}),
        };
    }

    #[timer]
    fn charge(&mut self, cx: &mut Context) {
        for (body, order) in &self.charges {
            cx.fetch(Request::post(URL).json(body), Timer::Charged { order: *order });
        }
    }

    #[timer]
    fn chain(&mut self, cx: &mut Context) {
        cx.after(Duration::ZERO, Timer::Charge {});
        cx.after(DAY, Timer::Chain {});
    }

    #[timer]
    fn own(&mut self, cx: &mut Context) {
        cx.fetch(Request::get(URL), Timer::Charged { order: 0 });
        cx.fetch(Request::post(URL).header("Idempotency-Key", "mine"), Timer::Charged { order: 1 });
    }

    #[timer]
    fn charged(&mut self, order: u32) {
        self.charges.retain(|(_, own)| *own != order);
    }
}

type Host = Harness<Hosted<Billing>>;

fn call(host: &mut Host, request: &Value) {
    assert_eq!(host.request(SessionId::default(), request.to_string().as_bytes()).reply(), br#"{"ok":null}"#);
}

/// Returns two hosts with the same state, whose next entries have different seeds.
fn fork(how: &str) -> (Host, Host) {
    let [old, mut new] = [(); 2].map(|()| {
        let mut host = Host::new(b"").expect("it needs no configuration");
        call(&mut host, &json!({ "set": { "charges": [["ann", 1]] } }));
        call(&mut host, &json!({ "plan": { "how": how } }));
        host
    });
    (0..10).for_each(|_| drop(new.tick()));
    (old, new.swap(b"").expect("the version is the same"))
}

/// Lets `days` pass without a tick, and runs the timers. Returns the keys of all pending requests.
fn keys_after(host: &mut Host, days: i64) -> Vec<String> {
    host.advance(days * 86_400_000_000);
    let _ = host.tick();
    let requests: Vec<_> = host.fetches().iter().map(|fetch| String::from_utf8_lossy(&fetch.request)).collect();
    let requests = requests.join("\n").to_lowercase();
    requests.lines().filter_map(|line| line.strip_prefix("idempotency-key: ")).map(str::to_owned).collect()
}

fn count_distinct(old: &[String], new: &[String]) -> usize {
    old.iter().chain(new).collect::<BTreeSet<_>>().len()
}

#[test]
fn overdue_timer_repeats_its_key_and_later_days_get_new_ones() {
    for how in ["every", "at", "chain"] {
        let (mut old, mut new) = fork(how);
        let [_, _, old] = [1, 1, 1].map(|days| keys_after(&mut old, days));
        let [_, new] = [3, 1].map(|days| keys_after(&mut new, days));
        assert_eq!((&old[0], count_distinct(&old, &new)), (&new[0], 4), "{how}: {old:?} {new:?}");
    }
}

#[test]
fn key_follows_the_request_and_its_purpose_but_not_its_place() {
    let (mut old, mut new) = fork("once");
    call(&mut old, &json!({ "set": { "charges": [["bob", 2], ["ann", 1], ["ann", 1]] } }));
    call(&mut new, &json!({ "set": { "charges": [["ann", 1], ["ann", 1], ["bob", 3], ["cat", 2]] } }));
    let (old, new) = (keys_after(&mut old, 1), keys_after(&mut new, 2));
    assert_eq!((&old[1..], count_distinct(&old, &new)), (&new[..2], 5));
}

#[test]
fn new_timer_with_the_number_and_time_of_a_lost_one_has_another_key() {
    let (old, new) = fork("once");
    let [old, new] = [old, new].map(|mut host| {
        call(&mut host, &json!({ "plan": { "how": "at" } }));
        keys_after(&mut host, 1)
    });
    assert_eq!((old.len(), new.len(), count_distinct(&old, &new)), (2, 2, 3));
}

#[test]
fn handler_repeats_its_key_only_after_the_same_answer() {
    for (answer, distinct) in [(":status: 200\ndate: 2\n\na", 1), (":status: 201\n\nb", 2), (":status: 402\n\na", 2)] {
        let (old, new) = fork("answer");
        let [old, new] = [(old, ":status: 201\ndate: 1\n\na"), (new, answer)].map(|(mut host, answer)| {
            let _ = host.answer(host.fetches()[0].id, answer.as_bytes());
            keys_after(&mut host, 0)
        });
        assert_eq!((old.len(), new.len(), count_distinct(&old, &new)), (1, 1, distinct), "{answer}");
    }
}

#[test]
fn get_has_no_key_and_the_authors_key_stays() {
    assert_eq!(keys_after(&mut fork("own").0, 1), ["mine"]);
}

#[test]
fn operator_finds_the_timer_of_a_request_by_its_id() {
    let (mut host, _) = fork("own");
    keys_after(&mut host, 1);
    let query = json!({ "$timers": { "ids": [host.fetches()[1].id[0]], "limit": 1 } }).to_string();
    host.set_user(SessionId::default(), Some("operator:timers"));
    let list: Value = serde_json::from_slice(host.query(SessionId::default(), query.as_bytes()).reply()).unwrap();
    assert_eq!(list["ok"]["timers"][0]["call"], r#"{"charged":{"order":1}}"#);
}
