//! Tests `Time` outside of SQL, and the random numbers of queries.

use std::{collections::BTreeSet, time::Duration};

use rand::Rng as _;
use serde::{Deserialize, Serialize};
use serde_json::json;
use service::{Context, Time, TimeError, service, sql, testing::Harness};

#[test]
fn texts_agree_with_jiff_in_all_years() {
    let (first, last): (Time, Time) =
        ("0000-01-01T00:00:00Z".parse().unwrap(), "9999-12-30T00:00:00Z".parse().unwrap());
    let each_day = (-800..25_000).map(|day| day * 86_400_000).flat_map(|midnight| [midnight - 1, midnight]);
    for unix_ms in (first.unix_ms()..last.unix_ms()).step_by(9_999_999_977).chain(each_day) {
        let time = Time::from_unix_ms(unix_ms).unwrap();
        assert_eq!(time.to_string(), format!("{:.3}", jiff::Timestamp::from_millisecond(unix_ms).unwrap()));
        assert_eq!(time.to_string().parse(), Ok(time));
    }
    assert_eq!(first.checked_sub(Duration::from_millis(1)), None);
    assert_eq!(last.checked_add(Duration::from_hours(48)), None);
}

#[test]
fn argument_needs_an_offset_and_a_day_that_exists() {
    let read = |value| serde_json::from_value::<Time>(value).map(|time| json!(time)).ok();
    for good in
        [json!("2024-02-29T01:30:00.5009+01:30"), json!("2024-02-28t23:00:00.5-01:00"), json!(1_709_164_800_500_i64)]
    {
        assert_eq!(read(good), Some(json!("2024-02-29T00:00:00.500Z")));
    }
    for bad in [
        "2024-02-29T00:00:00",
        "2023-02-29T00:00:00Z",
        "2024-13-01T00:00:00Z",
        "2024-01-01T24:00:00Z",
        "2024-01-01T00:00:00.Z",
        "2024-01-01T00:00:0äZ",
        "2024",
        "",
    ] {
        assert_eq!(read(json!(bad)), None, "{bad}");
    }
    assert_eq!("9999-12-31T23:59:59-01:00".parse::<Time>(), Err(TimeError::OutOfRange));
}

#[derive(Default, Serialize, Deserialize)]
struct Dice {}

#[service(app = "dice", schema = 1, tables = "tests/migrations/times")]
impl Dice {
    fn roll(&self, cx: &mut Context) -> (u64, u64) {
        (cx.random().next_u64(), sql!("select abs(random())").fetch_one().expect("the statement returns a number"))
    }
}

#[test]
fn each_query_gets_other_random_numbers() {
    let mut dice = Harness::<Dice>::new();
    let numbers = BTreeSet::from_iter((0..3).flat_map(|_| <[u64; 2]>::from(dice.roll(None))));
    assert_eq!(numbers.len(), 6);
}
