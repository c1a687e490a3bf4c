//! [`Time`], the type of a service's timestamps.

mod conversions;
mod text;

use std::{
    borrow::Cow,
    cell::Cell,
    fmt,
    ops::{Add, AddAssign, RangeInclusive, Sub, SubAssign},
    time::Duration,
};

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{self, Visitor},
};

/// The years 0 to 9999, which RFC 3339 can express, in milliseconds since 1970.
const RANGE_MS: RangeInclusive<i64> = -62_167_219_200_000..=253_402_300_799_999;

/// An instant between the years 0 and 9999, exact to the millisecond. [`Context::now`](crate::Context::now) returns the
/// time of a call.
///
/// In SQL, a `Time` is an integer of milliseconds since 1970, also within a column of JSON. Clients get a text in
/// RFC 3339. A `Time` can be read from both forms, and from a column with SQLite's own text, `2027-01-05 10:15:00`.
///
/// ```
/// # use std::time::Duration;
/// let start: service::Time = "2027-01-05T11:15:00+01:00".parse()?;
/// let end = start + Duration::from_mins(15);
/// assert_eq!(end.to_string(), "2027-01-05T10:30:00.000Z");
/// assert_eq!(end.duration_since(start), Duration::from_mins(15));
/// # Ok::<(), service::TimeError>(())
/// ```
///
/// The features `chrono`, `jiff` and `time` add conversions from and to the types of these crates. Adding or subtracting
/// a [`Duration`] panics if the result is out of range.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Time(i64);

/// Why a value is no [`Time`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum TimeError {
    /// The text isn't in RFC 3339, or names a day or an hour that doesn't exist.
    Malformed,
    /// The instant isn't between the years 0 and 9999.
    OutOfRange,
}

impl Time {
    /// The beginning of 1970 in UTC, which is also the default.
    pub const UNIX_EPOCH: Self = Self(0);

    /// Returns the time that is `unix_ms` milliseconds after [`Time::UNIX_EPOCH`].
    ///
    /// # Errors
    /// If the time is out of range.
    pub fn from_unix_ms(unix_ms: i64) -> Result<Self, TimeError> {
        if RANGE_MS.contains(&unix_ms) { Ok(Self(unix_ms)) } else { Err(TimeError::OutOfRange) }
    }

    /// Returns a log entry's time, clamped to the range.
    pub(crate) fn of_entry(unix_ms: i64) -> Self {
        Self(unix_ms.clamp(*RANGE_MS.start(), *RANGE_MS.end()))
    }

    /// Returns the milliseconds since [`Time::UNIX_EPOCH`].
    #[must_use]
    pub const fn unix_ms(self) -> i64 {
        self.0
    }

    /// Returns `self - earlier`, or zero if `earlier` is later than `self`.
    #[must_use]
    pub fn duration_since(self, earlier: Self) -> Duration {
        Duration::from_millis((self.0 - earlier.0).try_into().unwrap_or(0))
    }

    /// Returns `self + duration`, or `None` if that is out of range.
    #[must_use]
    pub fn checked_add(self, duration: Duration) -> Option<Self> {
        Self::from_unix_ms(self.0.checked_add(duration.as_millis().try_into().ok()?)?).ok()
    }

    /// Returns `self - duration`, or `None` if that is out of range.
    #[must_use]
    pub fn checked_sub(self, duration: Duration) -> Option<Self> {
        Self::from_unix_ms(self.0.checked_sub(duration.as_millis().try_into().ok()?)?).ok()
    }
}

impl Add<Duration> for Time {
    type Output = Self;

    #[track_caller]
    fn add(self, duration: Duration) -> Self {
        self.checked_add(duration).expect("a time must be before the year 10000")
    }
}

impl Sub<Duration> for Time {
    type Output = Self;

    #[track_caller]
    fn sub(self, duration: Duration) -> Self {
        self.checked_sub(duration).expect("a time can't be before the year 0")
    }
}

impl AddAssign<Duration> for Time {
    #[track_caller]
    fn add_assign(&mut self, duration: Duration) {
        *self = *self + duration;
    }
}

impl SubAssign<Duration> for Time {
    #[track_caller]
    fn sub_assign(&mut self, duration: Duration) {
        *self = *self - duration;
    }
}

impl fmt::Debug for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Display for TimeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Malformed => "a time is written like 2027-01-05T10:15:00Z, or with an offset such as +01:00",
            Self::OutOfRange => "a time must be between the years 0 and 9999",
        })
    }
}

impl std::error::Error for TimeError {}

impl From<TimeError> for String {
    fn from(error: TimeError) -> Self {
        error.to_string()
    }
}

thread_local! {
    /// `Some` while serde converts a parameter or a row of SQL. The value is true once a `Time` has been serialised.
    /// A special serializer couldn't reach a `Time` within JSON, or behind `#[serde(flatten)]`.
    static SQL_CONVERSION: Cell<Option<bool>> = const { Cell::new(None) };
}

/// Runs `convert` while each [`Time`] has its form for SQL. Also returns whether a `Time` was serialised.
#[cfg(feature = "sql")]
pub(crate) fn in_sql_form<T>(convert: impl FnOnce() -> T) -> (T, bool) {
    /// Restores the outer value, also after a panic in a native test.
    struct Restore(Option<bool>);
    impl Drop for Restore {
        fn drop(&mut self) {
            SQL_CONVERSION.set(self.0);
        }
    }
    let _restore = Restore(SQL_CONVERSION.replace(Some(false)));
    (convert(), SQL_CONVERSION.get() == Some(true))
}

impl Serialize for Time {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if SQL_CONVERSION.get().is_none() {
            return serializer.collect_str(self);
        }
        SQL_CONVERSION.set(Some(true));
        serializer.serialize_i64(self.0)
    }
}

impl<'de> Deserialize<'de> for Time {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(TimeVisitor)
    }
}

struct TimeVisitor;

impl Visitor<'_> for TimeVisitor {
    type Value = Time;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a time such as 2027-01-05T10:15:00Z")
    }

    fn visit_i64<E: de::Error>(self, unix_ms: i64) -> Result<Time, E> {
        Time::from_unix_ms(unix_ms).map_err(E::custom)
    }

    fn visit_u64<E: de::Error>(self, unix_ms: u64) -> Result<Time, E> {
        self.visit_i64(unix_ms.try_into().unwrap_or(i64::MAX))
    }

    /// Accepts a float only from SQL, where `avg(time)` and `unixepoch('subsec') * 1000` are floats.
    fn visit_f64<E: de::Error>(self, unix_ms: f64) -> Result<Time, E> {
        match SQL_CONVERSION.get() {
            Some(_) => self.visit_i64(unix_ms.round() as i64),
            None => Err(E::invalid_type(de::Unexpected::Float(unix_ms), &self)),
        }
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Time, E> {
        let time = match SQL_CONVERSION.get() {
            // An integer is a text if it is a key in JSON.
            Some(_) => text.parse().map_or_else(|_| text::parse(text, Some(0)), Time::from_unix_ms),
            None => text.parse(),
        };
        time.map_err(E::custom)
    }
}

impl JsonSchema for Time {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        "Time".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({ "type": "string", "format": "date-time" })
    }
}
