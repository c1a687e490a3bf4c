//! Converts a [`Time`](super::Time) from and to the types of other crates. A conversion to `Time` rounds down to the
//! millisecond.

#[cfg(feature = "chrono")]
mod with_chrono {
    use chrono::{DateTime, TimeZone, Utc};

    use crate::{Time, TimeError};

    impl From<Time> for DateTime<Utc> {
        fn from(time: Time) -> Self {
            Self::from_timestamp_millis(time.unix_ms()).expect("chrono has the years 0 to 9999")
        }
    }

    impl<Zone: TimeZone> TryFrom<DateTime<Zone>> for Time {
        type Error = TimeError;

        fn try_from(time: DateTime<Zone>) -> Result<Self, TimeError> {
            Self::from_unix_ms(time.timestamp_millis())
        }
    }
}

#[cfg(feature = "jiff")]
mod with_jiff {
    use jiff::Timestamp;

    use crate::{Time, TimeError};

    /// Fails for the last 26 hours of the year 9999, which jiff lacks.
    impl TryFrom<Time> for Timestamp {
        type Error = TimeError;

        fn try_from(time: Time) -> Result<Self, TimeError> {
            Self::from_millisecond(time.unix_ms()).map_err(|_| TimeError::OutOfRange)
        }
    }

    impl TryFrom<Timestamp> for Time {
        type Error = TimeError;

        fn try_from(time: Timestamp) -> Result<Self, TimeError> {
            Self::from_unix_ms(time.as_nanosecond().div_euclid(1_000_000) as i64)
        }
    }
}

#[cfg(feature = "time")]
mod with_time {
    use time::OffsetDateTime;

    use crate::{Time, TimeError};

    impl From<Time> for OffsetDateTime {
        fn from(time: Time) -> Self {
            let unix_ns = i128::from(time.unix_ms()) * 1_000_000;
            Self::from_unix_timestamp_nanos(unix_ns).expect("the crate time has the years 0 to 9999")
        }
    }

    impl TryFrom<OffsetDateTime> for Time {
        type Error = TimeError;

        fn try_from(time: OffsetDateTime) -> Result<Self, TimeError> {
            Self::from_unix_ms(time.unix_timestamp_nanos().div_euclid(1_000_000) as i64)
        }
    }
}
