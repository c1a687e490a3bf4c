//! Tests schedules that stand in the code, across versions of a service. The guide's page on timers quotes `Shop`.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::json;
use service::{Context, Service, SessionId, User, service, testing::Harness};

#[derive(Default, Serialize, Deserialize)]
struct Shop {
    runs: Vec<String>,
}

#[service(app = "shop", schema = 1)]
impl Shop {
    #[timer(at = "02:00 Europe/Berlin")]
    fn clean_up(&mut self) {
        self.runs.push("clean_up".to_owned());
    }

    #[timer(every = Duration::from_mins(5))]
    fn poll(&mut self, cx: &mut Context) {
        self.runs.push(format!("poll at {}", cx.now_ms() / 60_000));
    }

    fn open(&mut self, cx: &mut Context, shop: u32) -> Result<(), String> {
        cx.at("Mon 09:00 Europe/Berlin", Timer::Report { shop })?;
        Ok(())
    }

    #[timer]
    fn report(&mut self, shop: u32) {
        self.runs.push(format!("report {shop}"));
    }
}

#[test]
fn new_service_runs_its_schedules_without_a_request() {
    let mut shop = Harness::<Shop>::new();
    // The harness starts 2 hours and 46 minutes before 02:00 in Berlin.
    shop.advance(Duration::from_mins(166));
    assert_eq!(shop.state().runs.len(), 33, "only polls");
    shop.advance(Duration::from_mins(1));
    assert_eq!(shop.state().runs[33..], ["clean_up"]);
}

/// Defines a version of a service whose timer `ring` has this attribute.
macro_rules! version {
    ($version:ident, $timer:meta) => {
        mod $version {
            use super::*;

            #[derive(Default, Serialize, Deserialize)]
            pub(super) struct Bell {
                rings: u32,
            }

            #[service(app = "bell", schema = 1)]
            impl Bell {
                fn plan(&mut self, cx: &mut Context, seconds: u64) {
                    cx.every(Duration::from_secs(seconds), Timer::Ring {});
                }

                fn take(&mut self) -> u32 {
                    std::mem::take(&mut self.rings)
                }

                #[$timer]
                fn ring(&mut self) {
                    self.rings += 1;
                }
            }
        }
    };
}

version!(plain, timer);
version!(each_ten, timer(every = Duration::from_secs(10)));
version!(each_four, timer(every = Duration::from_secs(4)));
version!(misspelt, timer(at = "02:00 Berlin"));
version!(dated, timer(at = "2027-03-28 09:00 UTC"));
version!(restless, timer(every = Duration::ZERO));

/// Lets `seconds` pass, and returns those of them, from 1 on, at which the bell has rung.
fn rings<S: Service>(bell: &mut Harness<S>, seconds: u32) -> Vec<u32> {
    let ring = |second| {
        bell.advance(Duration::from_secs(1));
        vec![second; bell.call(SessionId::default(), r#""take""#).expect("it answers")]
    };
    (1..=seconds).flat_map(ring).collect()
}

fn plan<S: Service>(bell: &mut Harness<S>, seconds: u64) {
    bell.call::<()>(SessionId::default(), &json!({ "plan": [seconds] }).to_string()).expect("it is planned");
}

#[test]
fn unchanged_schedule_keeps_its_times_in_any_swap() {
    let (mut bell, mut rung) = (Harness::<each_ten::Bell>::new(), Vec::new());
    for second in 1..=30 {
        bell = bell.swap("").unwrap();
        rung.extend(rings(&mut bell, 1).iter().map(|_| second));
    }
    assert_eq!(rung, [10, 20, 30]);
}

#[test]
fn added_changed_and_removed_schedule_follows_the_code() {
    let mut bell = Harness::<plain::Bell>::new();
    assert_eq!(rings(&mut bell, 3), [0; 0]);
    let mut bell = bell.swap::<each_ten::Bell>("").unwrap();
    assert_eq!(rings(&mut bell, 11), [10]);
    let mut bell = bell.swap::<each_four::Bell>("").unwrap();
    assert_eq!(rings(&mut bell, 11), [4, 8]);
    assert_eq!(rings(&mut bell.swap::<plain::Bell>("").unwrap(), 11), [0; 0]);
}

#[test]
fn schedule_takes_over_the_stored_timer_with_its_next_time() {
    let mut bell = Harness::<plain::Bell>::new();
    plan(&mut bell, 10);
    rings(&mut bell, 7);
    let mut bell = bell.swap::<each_ten::Bell>("").unwrap();
    plan(&mut bell, 10);
    assert_eq!(rings(&mut bell, 14), [3, 13]);
}

#[test]
#[should_panic(expected = "stands in the service's code")]
fn method_cannot_override_the_schedule() {
    plan(&mut Harness::<each_ten::Bell>::new(), 4);
}

#[test]
fn operator_cannot_end_a_scheduled_timer() {
    let mut bell = Harness::<each_four::Bell>::new();
    let operator = bell.connect_as(&User::from("operator:timers"));
    let refusal = bell.call::<bool>(operator, r#"{"$end_timer": {"id": 1}}"#).unwrap_err();
    assert!(refusal.to_string().contains("change or remove it there"), "{refusal}");
    assert_eq!(rings(&mut bell, 4), [4]);
}

#[test]
fn version_with_a_wrong_schedule_is_rejected() {
    fn rejection<S: Service>() -> String {
        Harness::<plain::Bell>::new().swap::<S>("").err().expect("it is rejected")
    }
    for (rejection, words) in [
        (rejection::<misspelt::Bell>(), "the schedule of ring: \"Berlin\" is no time zone"),
        (rejection::<dated::Bell>(), "doesn't repeat"),
        (rejection::<restless::Bell>(), "longer than 0"),
    ] {
        assert!(rejection.contains(words), "{rejection}");
    }
}
