//! Tests the forms that an `#[init]` method can have.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use service::{Context, service, setup, testing::Harness};

#[derive(Serialize, Deserialize)]
struct Door {
    open: bool,
    built_ms: i64,
    keys: [String; 2],
}

#[service(app = "door", schema = 1)]
impl Door {
    /// An initialiser that takes no configuration and returns a `Result`.
    #[init]
    fn new() -> Result<Self, String> {
        Ok(Self { open: true, built_ms: setup::now_ms(), keys: [setup::id(), setup::id()] })
    }

    fn is_open(&self) -> bool {
        self.open
    }

    fn time_ms(&self, cx: &mut Context) -> i64 {
        cx.now_ms()
    }
}

#[test]
fn state_is_created_without_a_configuration() {
    let door = Harness::<Door>::configured(" {}\n").swap::<Door>("").unwrap();
    assert!(door.state().open);
    let refused = door.swap::<Door>(r#"{"open": true}"#).err().unwrap();
    assert!(refused.contains("take it with #[configure]"), "{refused}");
}

#[test]
fn clock_advances_without_timers() {
    let mut door = Harness::<Door>::new();
    let [before, after] = [0, 1_500].map(|ms| {
        door.advance(Duration::from_millis(ms));
        door.query::<i64>(r#""time_ms""#).unwrap()
    });
    assert_eq!(after - before, 1_500);
}

#[test]
fn init_has_the_time_and_random_ids() {
    let mut door = Harness::<Door>::new();
    let now_ms = door.query::<i64>(r#""time_ms""#).unwrap();
    let Door { built_ms, keys, .. } = door.state();
    assert!((0..10).contains(&(now_ms - built_ms)), "built at {built_ms}, and it is {now_ms}");
    assert_ne!(keys[0], keys[1]);
}

#[derive(Deserialize, schemars::JsonSchema)]
#[expect(dead_code, reason = "only the names of the fields matter")]
struct Guest {
    password_hint: String,
    pwd: Option<String>,
}

#[derive(Default, Serialize, Deserialize)]
struct GuardedDoor {}

#[service(app = "door", schema = 1, fit_for_log = ["admit.password_hint"])]
impl GuardedDoor {
    fn admit(&mut self, guests: Vec<Guest>) -> usize {
        guests.len()
    }
}

#[test]
fn service_whose_request_has_a_password_in_a_field_is_rejected() {
    let refused = Harness::<Door>::new().swap::<GuardedDoor>("").err().unwrap();
    assert!(refused.contains("the request `admit` takes `pwd`"), "{refused}");
}

mod configured {
    use super::*;

    #[derive(Default, Serialize, Deserialize)]
    struct Room {
        seats: u32,
        taken: u32,
    }

    #[derive(Deserialize)]
    struct Config {
        seats: u32,
    }

    #[service(app = "room", schema = 1)]
    impl Room {
        #[configure]
        fn configure(&mut self, Config { seats }: Config) -> Result<(), String> {
            self.seats = seats;
            if seats < self.taken { Err(format!("{} seats are taken", self.taken)) } else { Ok(()) }
        }

        fn take(&mut self) -> u32 {
            self.taken += 1;
            self.seats - self.taken
        }
    }

    #[test]
    fn configure_gets_each_configuration_with_the_current_state() {
        let mut room = Harness::<Room>::configured(r#"{"seats": 2}"#);
        assert_eq!(room.take(None), 1);
        let mut room = room.swap::<Room>(r#"{"seats": 9}"#).unwrap();
        assert_eq!(room.take(None), 7);
        let rejection = room.swap::<Room>(r#"{"seats": 1}"#).err().expect("it is rejected");
        assert!(rejection.contains("2 seats are taken"), "{rejection}");
    }
}
