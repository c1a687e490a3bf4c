//! The service that `docs/guide/crates.md` quotes. The test of that page copies it into a new crate.

use std::sync::LazyLock;

use anyhow::Context as _;
use chrono::{DateTime, NaiveDate, NaiveTime, Utc};
use rand::RngExt as _;
use regex::Regex;
use rust_decimal::Decimal;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use service::{Context, Time, service, sql};
use uuid::Uuid;

static ROOM: LazyLock<Regex> = LazyLock::new(|| Regex::new(r"^\w{2,20}$").expect("the pattern is valid"));

#[derive(Debug, PartialEq, thiserror::Error, Serialize, Deserialize, JsonSchema)]
pub enum Refusal {
    #[error("{0} is no room")]
    NoRoom(String),
    #[error(transparent)]
    Database(#[from] sql::Error),
    #[error("{0}")]
    Other(String),
}

impl From<anyhow::Error> for Refusal {
    fn from(error: anyhow::Error) -> Self {
        Self::Other(format!("{error:#}"))
    }
}

#[derive(Default, Serialize, Deserialize)]
pub struct Rooms {}

#[service(app = "rooms", schema = 1, tables = "migrations")]
impl Rooms {
    #[init]
    fn new() -> Self {
        LazyLock::force(&ROOM);
        Self::default()
    }

    fn is_room(&self, room: String) -> bool {
        ROOM.is_match(&room)
    }

    fn book(&mut self, cx: &mut Context, room: String, day: NaiveDate, price: Decimal) -> Result<Uuid, Refusal> {
        if !ROOM.is_match(&room) {
            return Err(Refusal::NoRoom(room));
        }
        let today: NaiveDate = DateTime::<Utc>::from(cx.now()).date_naive();
        let day = day.max(today);
        let starts_at = Time::try_from(day.and_time(NaiveTime::MIN).and_utc()).context("the day is too far away")?;
        let id: Uuid = uuid::Builder::from_random_bytes(cx.random().random()).into_uuid();
        let cents = i64::try_from((price * Decimal::ONE_HUNDRED).round()).context("the price is too high")?;
        sql!("insert into booking values (?, ?, ?, ?)", id, room, starts_at, cents).execute()?;
        Ok(id)
    }

    /// The prices of the bookings that haven't begun, lowest first.
    fn prices(&self, cx: &Context) -> sql::Result<Vec<Decimal>> {
        let cents: Vec<i64> =
            sql!("select cents from booking where starts_at > ? order by cents", cx.now()).fetch_all()?;
        Ok(cents.into_iter().map(|cents| Decimal::new(cents, 2)).collect())
    }
}

#[cfg(test)]
mod tests {
    use service::testing::Harness;

    use super::*;

    #[test]
    fn future_bookings_are_listed_by_price() {
        let mut rooms = Harness::<Rooms>::new();
        let mut book = |room: &str, day: &str, price: &str| {
            rooms.book(None, room, day.parse::<NaiveDate>().unwrap(), price.parse::<Decimal>().unwrap())
        };
        let ids = [("2999-01-01", "120.00"), ("2999-01-02", "30"), ("1960-01-01", "5")]
            .map(|(day, price)| book("Saal", day, price).unwrap());
        assert!(ids[0] != ids[1] && ids[0].get_version_num() == 4, "{ids:?}");
        assert_eq!(book("a b", "2999-01-01", "1"), Err(Refusal::NoRoom("a b".to_owned())));
        assert!(book("Saal", "+10000-01-01", "1").unwrap_err().to_string().starts_with("the day is too far away: "));
        let prices = rooms.prices(None).unwrap();
        assert_eq!(Vec::from_iter(prices.iter().map(Decimal::to_string)), ["30.00", "120.00"]);
    }

    #[test]
    fn time_converts_from_and_to_the_types_of_three_crates() {
        let (time, unix_ns) = (Time::from_unix_ms(-1).unwrap(), -1);
        assert_eq!(Time::try_from(DateTime::from_timestamp_nanos(unix_ns)), Ok(time));
        assert_eq!(Time::try_from(jiff::Timestamp::from_nanosecond(unix_ns.into()).unwrap()), Ok(time));
        assert_eq!(Time::try_from(time::OffsetDateTime::from_unix_timestamp_nanos(unix_ns.into()).unwrap()), Ok(time));
        assert_eq!(DateTime::<Utc>::from(time).timestamp_millis(), -1);
        assert_eq!(jiff::Timestamp::try_from(time).unwrap().as_millisecond(), -1);
        assert_eq!(time::OffsetDateTime::from(time).unix_timestamp_nanos(), -1_000_000);
    }
}
