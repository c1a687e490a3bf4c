//! Parses sizes such as `10 MB`, and durations such as `1h30m`.

use std::time::Duration;

use bytesize::{ByteSize, Unit};
use jiff::{Span, SpanRelativeTo};

/// The rules of jiff's durations that people are most likely to break.
/// What an error says about the forms of a duration that are rejected.
pub const DURATION_RULES: &str = "larger units come first, and 1.5d is written as 36h";

/// Parses a number of bytes, with or without a unit. `10 MB` is 10,000,000 bytes, and `10 MiB` is 10,485,760 bytes.
/// A fraction of a byte, as in `1.1 GiB`, is dropped.
///
/// # Errors
/// If the text isn't a size. `10M` is rejected too, because it means 10 MB in some programs and 10 MiB in others. The
/// message says what is expected.
pub fn size<T: TryFrom<u64>>(text: &str) -> Result<T, String> {
    let text = text.trim();
    let unit = text.trim_start_matches(|c: char| !c.is_alphabetic()).to_ascii_uppercase();
    if unit.len() == 1 && unit.parse().is_ok_and(|unit: Unit| unit != Unit::Byte) {
        return Err(format!(
            "{unit} has two meanings: write {unit}B for powers of 1000, or {unit}iB for powers of 1024"
        ));
    }
    let bytes = match unit.is_empty() || unit == "B" {
        // `ByteSize` would read `65.536 B` as 65 bytes.
        true => text[..text.len() - unit.len()].trim_end().parse().ok(),
        // `ByteSize` saturates on overflow.
        false => text.parse().ok().map(|ByteSize(bytes)| bytes).filter(|bytes| *bytes < u64::MAX),
    };
    let bytes = bytes.ok_or("expected a size, such as 1048576, 10 MB or 1.5 GiB")?;
    T::try_from(bytes).map_err(|_| "the size is too large".to_owned())
}

/// Parses a duration with units, such as `90s`, `1h30m` or `7 days`. A day has 24 hours. Months and years are
/// rejected, because their length varies. So are commas: `1,500s` is 1500 s in some countries, and 1.5 s in others.
///
/// # Errors
/// If the text isn't a duration. The message says what is expected.
pub fn duration(text: &str) -> Result<Duration, String> {
    let span = text.trim().parse::<Span>().ok().filter(|_| !text.contains(','));
    let time = span.and_then(|span| span.to_duration(SpanRelativeTo::days_are_24_hours()).ok());
    let expected = || format!("expected a time with its unit: 500ms, 90s, 30m, 1h30m or 7d; {DURATION_RULES}");
    let time = Duration::try_from(time.ok_or_else(expected)?).ok().and_then(in_range);
    time.ok_or_else(|| "expected at least 1 ms and less than a century".to_owned())
}

/// Parses a setting in seconds: a number, or a [`duration`] with units.
///
/// # Errors
/// If the text is neither. The message says what is expected.
pub fn seconds(text: &str) -> Result<Duration, String> {
    let time = match text.trim().parse() {
        Ok(seconds) => Duration::try_from_secs_f64(seconds).ok().and_then(in_range),
        Err(_) => duration(text).ok(),
    };
    time.ok_or_else(|| {
        format!("expected a time of at least 1 ms, such as 2 (seconds), 500ms or 1h30m; {DURATION_RULES}")
    })
}

/// Parses a setting in milliseconds: a number, or a [`duration`] with units.
///
/// # Errors
/// If the text is neither. The message says what is expected.
pub fn milliseconds(text: &str) -> Result<u64, String> {
    let time = match text.trim().parse() {
        Ok(ms) => Some(ms),
        Err(_) => duration(text).ok().and_then(|time| u64::try_from(time.as_millis()).ok()),
    };
    time.ok_or_else(|| format!("expected a time, such as 500 (milliseconds), 2s or 1h30m; {DURATION_RULES}"))
}

/// Returns `None` below 1 ms, and from about 95 years on, so that adding `time` to an `Instant` can't overflow.
fn in_range(time: Duration) -> Option<Duration> {
    (Duration::from_millis(1)..Duration::from_secs(3_000_000_000)).contains(&time).then_some(time)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_may_have_units() {
        for (text, expected) in [
            ("0", 0),
            (" 1048576 ", 1 << 20),
            ("10 MB", 10_000_000),
            ("10MB", 10_000_000),
            ("10mib", 10 << 20),
            ("1.5 GiB", 3 << 29),
            ("2 kB", 2_000),
            ("64KiB", 64 << 10),
            ("7 B", 7),
            ("256Mi", 256 << 20),
            ("1.1 KiB", 1_126),
            ("18446744073709551615", u64::MAX),
        ] {
            assert_eq!(size(text), Ok(expected), "{text:?}");
        }
        for hundredths in 0..10_000_u64 {
            for (unit, bytes) in [("kB", 10), ("MB", 10_000), ("GB", 10_000_000), ("TB", 10_000_000_000)] {
                let text = format!("{}.{:02} {unit}", hundredths / 100, hundredths % 100);
                assert_eq!(size(&text), Ok(hundredths * bytes), "{text:?}");
            }
        }
        assert_eq!(size::<u32>("5 GB"), Err("the size is too large".to_owned()));
        assert!(size::<u64>("10M").unwrap_err().contains("write MB for powers of 1000, or MiB"));
        for bad in ["", "MB", "-1", "1,5 GB", "1.5", "65.536 B", "10 MB 5", "10 XB", "1e3", "10 €", "99999999 TB"] {
            assert!(size::<u64>(bad).is_err(), "{bad:?} was accepted");
        }
    }

    #[test]
    fn times_may_have_several_units() {
        for (text, expected) in [
            ("90s", 90),
            ("1h30m", 5_400),
            ("1 h 30 min", 5_400),
            ("1.5h", 5_400),
            ("7 days", 604_800),
            ("2w", 1_209_600),
            ("2000ms", 2),
        ] {
            assert_eq!(duration(text), Ok(Duration::from_secs(expected)), "{text:?}");
            assert_eq!(seconds(text), Ok(Duration::from_secs(expected)), "{text:?}");
            assert_eq!(milliseconds(text), Ok(expected * 1_000), "{text:?}");
        }
        for bad in ["", "1", "h", "1mo", "-1s", "0s", "1:30", "1,5h", "99999999999999999999d", "１h", "1h 30"] {
            assert!(duration(bad).is_err(), "{bad:?} was accepted");
        }
        for bad in ["1M", "P1M", "1y", "1h ago", "1,500s", "30m1h", "1.5d"] {
            assert!(duration(bad).is_err(), "{bad:?} was accepted");
        }
        for error in [duration("1.5d").unwrap_err(), seconds("1.5d").unwrap_err(), milliseconds("1.5d").unwrap_err()] {
            assert!(error.contains("36h"), "{error}");
        }
    }

    #[test]
    fn plain_numbers_have_the_unit_of_the_setting() {
        assert_eq!((seconds("0.5"), milliseconds("500")), (Ok(Duration::from_millis(500)), Ok(500)));
        for bad in ["", "0", "-1", "0.0001", "NaN", "inf", "1e300", "1x"] {
            assert!(seconds(bad).is_err(), "{bad:?} was accepted");
        }
        assert!(milliseconds("0.5").is_err());
    }
}
