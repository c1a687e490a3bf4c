//! Tests the conversion of parameters and rows, and the SQL functions.

use std::{collections::BTreeMap, fmt::Debug};

use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::{Value, json};
use service::{Time, sql, testing::Harness};

use crate::tables::Library;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum State {
    Open,
    Sent { parcel: u32 },
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind")]
enum Tagged {
    Card { last: u16 },
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Line {
    item: String,
    count: u8,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Key(Vec<u8>);

/// Checks the SQL type of a value, and that it comes back, both alone and within a row.
#[track_caller]
fn round_trip<T: Serialize + DeserializeOwned + PartialEq + Debug>(value: T, expected_type: &str) {
    let (found_type, back): (String, T) = sql!("select typeof(?1), ?1", value).fetch_one().unwrap();
    assert_eq!((found_type.as_str(), &back), (expected_type, &value));
    assert_eq!(sql!("select ?", value).fetch_one(), Ok(value));
}

#[test]
fn values_come_back_as_they_were_bound() {
    Harness::<Library>::new().with_tables(|| {
        round_trip(i64::MIN, "integer");
        round_trip(true, "integer");
        round_trip(0.1, "real");
        round_trip("[\"ä\0\"]".to_owned(), "text");
        round_trip(None::<u8>, "null");
        round_trip(Some(State::Open), "text");
        round_trip(State::Sent { parcel: 7 }, "text");
        round_trip(Tagged::Card { last: 42 }, "text");
        round_trip(vec![0_u8, 255], "blob");
        round_trip(Some(Key(Vec::new())), "blob");
        round_trip([1_u8; 16], "blob");
        round_trip(Vec::<u32>::new(), "text");
        round_trip((1_u8, 2_u8), "text");
        round_trip(Line { item: "tea".into(), count: 2 }, "text");
        round_trip(vec![Line { item: "tea".into(), count: 2 }], "text");
        round_trip(BTreeMap::from([(1, 2)]), "text");
        round_trip(json!({ "a": [1] }), "text");
    });
}

#[test]
fn rows_are_read_by_name_and_errors_name_the_column() {
    #[derive(Debug, PartialEq, Deserialize)]
    struct Flat {
        #[serde(flatten)]
        line: Line,
    }
    Harness::<Library>::new().with_tables(|| {
        let line = || sql!("select 2 as count, 0 as surplus, '[1]' as item");
        assert_eq!(line().fetch_one(), Ok(Line { item: "[1]".into(), count: 2 }));
        assert_eq!(line().fetch_one(), Ok(Flat { line: Line { item: "[1]".into(), count: 2 } }));
        assert_eq!(line().fetch_one(), Ok(json!({ "count": 2, "surplus": 0, "item": "[1]" })));
        let errors = [
            (line().fetch_one::<u8>().unwrap_err(), "the row has 3 columns, but its type takes 1"),
            (sql!("select 'a' as item, 256 as count").fetch_one::<Line>().unwrap_err(), "column count: invalid value"),
            (sql!("select 'a' as item").fetch_one::<Line>().unwrap_err(), "missing field `count`"),
            (sql!("select ?", u64::MAX).execute().unwrap_err(), "parameter 1: 18446744073709551615 doesn't fit"),
            (sql::query("select ?").execute().unwrap_err(), "the SQL has 1, but gets 0"),
            (sql::query("select 1; select 2").execute().unwrap_err(), "several statements"),
        ];
        for (error, expected) in errors {
            assert!(error.to_string().contains(expected), "{error}");
        }
        assert_eq!(sql!("select 1 where 0").fetch_one::<u8>().unwrap_err().kind(), sql::ErrorKind::NoRow);
    });
}

#[test]
fn math_functions_exist_and_local_time_is_utc() {
    let row: Value = Harness::<Library>::new().with_tables(|| {
        sql!(
            "select json_array(sqrt(16), floor(2), ceil('1.5'), ln(0), pow(2, 3), datetime(?, 'localtime'))",
            "2024-02-29 23:59:58"
        )
        .fetch_one()
        .unwrap()
    });
    assert_eq!(row, json!([4.0, 2, 2.0, null, 8.0, "2024-02-29 23:59:58"]));
}

#[test]
fn nested_rows_are_read_as_sqlite_writes_them() {
    #[derive(Debug, PartialEq, Deserialize)]
    struct Item {
        text: String,
        is_done: bool,
    }
    #[derive(Debug, PartialEq, Deserialize)]
    struct List {
        items: Vec<Item>,
        sizes: Vec<u32>,
        bytes: Vec<u8>,
        due_at: Option<i64>,
    }
    Harness::<Library>::new().with_tables(|| {
        for make in ["json", "jsonb"] {
            let select = format!(r#"select {make}('[{{"text": "a\ud83d", "is_done": 1}}]') items, {make}('[7]') sizes, x'0b' bytes, 5 dueAt"#);
            let items = vec![Item { text: "a\u{fffd}".into(), is_done: true }];
            assert_eq!(sql::query(&select).fetch_one(), Ok(List { items, sizes: vec![7], bytes: vec![11], due_at: Some(5) }));
        }
        assert!(sql::query("select 1 id, 2 id").fetch_one::<serde_json::Value>().unwrap_err().to_string().contains("two columns id"));
    });
}

#[test]
fn time_is_an_integer_in_sql_and_is_read_from_older_texts() {
    let time: Time = "2027-01-05T10:15:00Z".parse().unwrap();
    Harness::<Library>::new().with_tables(|| {
        round_trip(time, "integer");
        round_trip(Some(time), "integer");
        round_trip(BTreeMap::from([(time, time)]), "text");
        assert_eq!(sql!("select ? = ? ->> 0", time, [time]).fetch_one(), Ok(true));
        let texts = sql!("select '2027-01-05 10:15:00', '2027-01-05T11:15:00+01:00', avg(?)", time);
        assert_eq!(texts.fetch_one(), Ok((time, time, time)));
    });
    assert_eq!(json!(time), "2027-01-05T10:15:00.000Z");
}
