//! Tests repeated timers across versions of a service, timers by the calendar, and what operators can do with timers.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use service::{Context, Hosted, Service, SessionId, service};
use statemachine::testing::{Harness, START_TIME_US};

const PERIOD: Duration = Duration::from_secs(5);
const SECOND_US: i64 = 1_000_000;
const HOUR_US: i64 = 3_600 * SECOND_US;

/// Defines a version of a service whose timer `report` has these arguments. The request `visit` sets it.
macro_rules! version {
    ($version:ident { $($argument:ident: $kind:ty),* }) => {
        mod $version {
            use super::*;

            #[derive(Default, Serialize, Deserialize)]
            pub(super) struct Shop {
                reports: Vec<Value>,
            }

            #[service(app = "shop", schema = 1)]
            impl Shop {
                fn visit(&mut self, cx: &mut Context, $($argument: $kind),*) {
                    cx.every(PERIOD, Timer::Report { $($argument),* });
                }

                fn take_reports(&mut self) -> Vec<Value> {
                    std::mem::take(&mut self.reports)
                }

                #[timer]
                fn report(&mut self, $($argument: $kind),*) {
                    self.reports.push(json!([$($argument),*]));
                }
            }
        }
    };
}

version!(bare {});
version!(first { shop: u32 });
version!(optional { shop: u32, to: Option<String> });
version!(required { to: String, shop: u32 });
version!(nested { shop: Branch });
version!(nested_next { shop: NextBranch });

#[derive(Serialize, Deserialize, schemars::JsonSchema)]
pub(crate) struct Branch {
    number: u32,
}

#[derive(Serialize, Deserialize, schemars::JsonSchema)]
pub(crate) struct NextBranch {
    #[serde(default)]
    floor: u32,
    number: u32,
}

/// A version without the timer `report`.
#[derive(Default, Serialize, Deserialize)]
struct Shop {
    reports: Vec<Value>,
    #[serde(default)]
    is_broken: bool,
}

#[service(app = "shop", schema = 1)]
impl Shop {
    fn plan(&mut self, cx: &mut Context, schedule: String) -> Result<(), String> {
        cx.at(&schedule, Timer::Close {}).map(drop)
    }

    fn close_soon(&mut self, cx: &mut Context, is_repeated: bool) {
        match is_repeated {
            true => cx.every(PERIOD, Timer::Close {}),
            false => cx.after(Duration::from_secs(1), Timer::Close {}),
        };
    }

    fn set_broken(&mut self, is_broken: bool) {
        self.is_broken = is_broken;
    }

    fn take_reports(&mut self) -> Vec<Value> {
        std::mem::take(&mut self.reports)
    }

    #[timer]
    fn close(&mut self, cx: &mut Context) -> Result<(), String> {
        self.reports.push(json!(cx.now_ms() / 1_000));
        if self.is_broken { Err("the door is stuck".to_owned()) } else { Ok(()) }
    }
}

type Host<S> = Harness<Hosted<S>>;

fn start<S: Service>(requests: &[Value]) -> Host<S> {
    let mut host = Harness::new(b"").expect("it needs no configuration");
    for request in requests {
        assert_eq!(call(&mut host, None, request), json!({ "ok": null }));
    }
    host
}

fn swap<S: Service, N: Service>(host: Host<S>) -> Host<N> {
    host.swap(b"").expect("all versions have the same state")
}

fn call<S: Service>(host: &mut Host<S>, user: Option<&str>, request: &Value) -> Value {
    host.set_user(SessionId::default(), user);
    serde_json::from_slice(host.request(SessionId::default(), request.to_string().as_bytes()).reply()).expect("JSON")
}

fn query<S: Service>(host: &mut Host<S>, user: Option<&str>, query: &Value) -> Value {
    host.set_user(SessionId::default(), user);
    serde_json::from_slice(host.query(SessionId::default(), query.to_string().as_bytes()).reply()).expect("JSON")
}

/// Returns one field of each listed timer.
fn listed<S: Service>(host: &mut Host<S>, field: &str) -> Value {
    let list = query(host, Some("operator:timers"), &json!({ "$timers": {} }));
    list["ok"]["timers"].as_array().expect("a list").iter().map(|timer| timer[field].clone()).collect()
}

/// Ticks `ticks` times, `step_us` apart, and returns what the timers have reported.
fn run<S: Service>(host: &mut Host<S>, ticks: u32, step_us: i64) -> Value {
    for _ in 0..ticks {
        host.advance(step_us);
        let _ = host.tick();
    }
    call(host, None, &json!("take_reports"))["ok"].take()
}

fn period<S: Service>(host: &mut Host<S>) -> Value {
    run(host, 5, SECOND_US)
}

fn two_shops() -> Host<first::Shop> {
    start(&[json!({ "visit": [1] }), json!({ "visit": [2] })])
}

#[test]
fn repeated_timer_keeps_its_id_and_time_when_it_gains_an_optional_argument() {
    let mut next: Host<optional::Shop> = swap(two_shops());
    assert_eq!(period(&mut next), json!([[1, null], [2, null]]));
    let mut next: Host<optional::Shop> = swap(next); // as in an erasure
    run(&mut next, 2, SECOND_US);
    for visit in [json!([2, "bob"]), json!([1, null]), json!([1, null]), json!([1, "ann"])] {
        assert_eq!(call(&mut next, None, &json!({ "visit": visit })), json!({ "ok": null }));
    }
    assert_eq!(listed(&mut next, "id"), json!([1, 2, 3]));
    assert_eq!(run(&mut next, 3, SECOND_US), json!([[1, null], [2, "bob"]]));
    assert_eq!(run(&mut next, 2, SECOND_US), json!([[1, "ann"]]), "a further value is a further timer");
}

#[test]
fn repeated_timer_that_lacks_an_argument_fails_until_it_is_set_again() {
    let mut next: Host<required::Shop> = swap(two_shops());
    call(&mut next, None, &json!({ "visit": ["bob", 2] }));
    assert_eq!(period(&mut next), json!([["bob", 2]]));
    assert_eq!((listed(&mut next, "id"), listed(&mut next, "failures")), (json!([1, 2]), json!([1, 0])));
    call(&mut next, None, &json!({ "visit": ["ann", 1] }));
    assert_eq!(period(&mut next).as_array().map(Vec::len), Some(2));
    assert_eq!((listed(&mut next, "id"), listed(&mut next, "failures")), (json!([1, 2]), json!([0, 0])));
    let mut back: Host<first::Shop> = swap(next);
    call(&mut back, None, &json!({ "visit": [1] }));
    assert_eq!(period(&mut back), json!([[1], [2]]));
}

#[test]
fn repeated_timers_merge_when_their_argument_is_removed() {
    let mut next: Host<bare::Shop> = swap(two_shops());
    call(&mut next, None, &json!("visit"));
    assert_eq!((period(&mut next), listed(&mut next, "id")), (json!([[]]), json!([1])));
}

#[test]
fn repeated_timer_is_recognised_when_the_type_of_an_argument_gains_a_field() {
    let visit = json!({ "visit": [{ "number": 7 }] });
    let mut next: Host<nested_next::Shop> = swap(start::<nested::Shop>(std::slice::from_ref(&visit)));
    call(&mut next, None, &json!({ "visit": [{ "number": 7, "floor": 1 }] }));
    call(&mut next, None, &visit);
    assert_eq!(period(&mut next), json!([[{ "floor": 0, "number": 7 }], [{ "floor": 1, "number": 7 }]]));
}

#[test]
fn only_repeated_timers_end_with_their_method() {
    let host = start::<Shop>(&[json!({ "close_soon": [true] }), json!({ "close_soon": [false] })]);
    let mut next: Host<first::Shop> = swap(host);
    assert_eq!(listed(&mut next, "id"), json!([2]));
}

/// 02:00 on 15 November 2023 in Berlin, in seconds since 1970. The harness starts about three hours earlier.
const FIRST_NIGHT_S: i64 = 1_700_010_000;

#[test]
fn timer_by_the_calendar_follows_summer_time_across_swaps() {
    let plan = json!({ "plan": ["02:00 Europe/Berlin"] });
    let mut host = start::<Shop>(&[plan.clone(), plan]);
    host.advance(FIRST_NIGHT_S * SECOND_US - START_TIME_US - HOUR_US);
    assert_eq!(run(&mut host, 25, HOUR_US), json!([FIRST_NIGHT_S, FIRST_NIGHT_S + 86_400]));
    let mut host: Host<Shop> = swap(host);
    // After a pause, the timer runs once. The clocks skip 02:00 on 31 March, 137 days after the first night.
    let night_s = |days: i64| FIRST_NIGHT_S + days * 86_400;
    assert_eq!(run(&mut host, 1, 135 * 24 * HOUR_US), json!([night_s(136)]));
    assert_eq!(run(&mut host, 48, HOUR_US), json!([night_s(137), night_s(138) - 3_600]));
    call(&mut host, None, &json!({ "plan": ["Sun 02:00 UTC"] }));
    assert_eq!((listed(&mut host, "id"), listed(&mut host, "schedule")), (json!([1]), json!(["Sun 02:00 UTC"])));
}

#[test]
fn timer_with_a_date_runs_once() {
    let mut host = start::<Shop>(&[json!({ "plan": ["2023-11-15 02:00 Europe/Berlin"] })]);
    assert_eq!(listed(&mut host, "due_us"), json!([FIRST_NIGHT_S * SECOND_US]));
    assert_eq!(run(&mut host, 60, HOUR_US).as_array().map(Vec::len), Some(1));
    let refused = call(&mut host, None, &json!({ "plan": ["02:00 Berlin"] }));
    assert!(refused["error"].as_str().is_some_and(|why| why.contains("no time zone")), "{refused}");
}

#[test]
fn failures_are_counted_until_the_timer_succeeds() {
    let requests = [json!({ "close_soon": [false] }), json!({ "close_soon": [true] }), json!({ "set_broken": [true] })];
    let mut host = start::<Shop>(&requests);
    assert_eq!(listed(&mut host, "id"), json!([2, 1]), "repeated timers come first");
    assert_eq!(run(&mut host, 15, SECOND_US), json!([]));
    assert_eq!(listed(&mut host, "failures"), json!([3]));
    assert_eq!(listed(&mut host, "failure"), json!([r#"refused: {"error":"the door is stuck"}"#]));
    call(&mut host, None, &json!({ "set_broken": [false] }));
    period(&mut host);
    assert_eq!(listed(&mut host, "failures"), json!([0]));
}

#[test]
fn only_operators_list_and_end_timers() {
    let (mut host, end) = (two_shops(), json!({ "$end_timer": { "id": 1 } }));
    let list = |method: &str| json!({ "$timers": { "method": method, "limit": 1 } });
    for user in [None, Some("certificate:shop#operator:timers"), Some("account:operator:timers")] {
        assert!(call(&mut host, user, &end)["invalid"].is_string());
        assert!(query(&mut host, user, &list("report"))["invalid"].is_string());
    }
    let operator = Some("operator:timers");
    assert!(query(&mut host, operator, &end)["invalid"].is_string());
    let lists = ["report", "close"].map(|method| query(&mut host, operator, &list(method))["ok"].take());
    assert_eq!(
        lists.map(|list| (list["total"].as_u64(), list["timers"].as_array().map(Vec::len))),
        [(Some(2), Some(1)), (Some(0), Some(0))]
    );
    assert_eq!([(); 2].map(|()| call(&mut host, operator, &end)["ok"].as_bool()), [Some(true), Some(false)]);
    assert_eq!(period(&mut host), json!([[2]]));
}
