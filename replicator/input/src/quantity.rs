//! Parses sizes such as `10 MB`, and durations such as `1h30m`.

use std::time::Duration;

/// Parses a number of bytes, with or without a unit. `10 MB` is 10,000,000 bytes, and `10 MiB` is 10,485,760 bytes.
///
/// # Errors
/// If the text isn't a size. `10M` is rejected too, because it means 10 MB in some programs and 10 MiB in others. The
/// message says what is expected.
pub fn size<T: TryFrom<u64>>(text: &str) -> Result<T, String> {
    let expected = "expected a size, such as 1048576, 10 MB or 1.5 GiB";
    let bytes = match text.trim().parse() {
        Ok(bytes) => bytes,
        Err(_) => {
            let (number, unit, rest) = quantity(text).ok_or(expected)?;
            let unit = size_unit(unit)?.ok_or(expected)?;
            // The product may be inexact: 4.1 * 1e6 is 4099999.9999999995. But dividing a whole number of bytes by
            // the unit rounds as parsing does, so it gives `number` back. f64 represents all integers up to 2^53.
            let bytes = (number * unit).round();
            let is_whole = (bytes / unit).to_bits() == number.to_bits();
            let is_exact = rest.is_empty() && is_whole && bytes < (1_u64 << 53) as f64;
            if is_exact { Ok(bytes as u64) } else { Err(expected) }?
        }
    };
    T::try_from(bytes).map_err(|_| "the size is too large".to_owned())
}

/// Returns the number of bytes in a unit. None if the unit is unknown.
fn size_unit(unit: &str) -> Result<Option<f64>, String> {
    let unit = unit.to_ascii_uppercase();
    let (base, prefix) = match unit.strip_suffix("IB") {
        Some(prefix) => (1_024_f64, prefix),
        None => (1_000_f64, unit.strip_suffix('B').unwrap_or(&unit)),
    };
    let power = match prefix {
        "" if unit == "B" => 0,
        "K" => 1,
        "M" => 2,
        "G" => 3,
        "T" => 4,
        _ => return Ok(None),
    };
    match prefix == unit {
        true => {
            Err(format!("{unit} has two meanings: write {unit}B for powers of 1000, or {unit}iB for powers of 1024"))
        }
        false => Ok(Some(base.powi(power))),
    }
}

/// Parses a duration with units, such as `90s`, `1h30m` or `7 days`.
///
/// # Errors
/// If the text isn't a duration. The message says what is expected.
pub fn duration(text: &str) -> Result<Duration, String> {
    let expected = "expected a time with its unit: 500ms, 90s, 30m, 1h30m or 7d";
    let (mut total, mut rest) = (0.0, text.trim());
    while !rest.is_empty() {
        let (number, unit, after) = quantity(rest).ok_or(expected)?;
        total += number * time_unit(unit).ok_or(expected)?;
        rest = after;
    }
    in_range(total).ok_or_else(|| "expected at least 1 ms and less than a century".to_owned())
}

/// Returns the number of seconds in a unit. Months aren't supported, because their length varies.
fn time_unit(unit: &str) -> Option<f64> {
    Some(match unit {
        "ms" | "millisecond" | "milliseconds" => 0.001,
        "s" | "sec" | "second" | "seconds" => 1.0,
        "m" | "min" | "minute" | "minutes" => 60.0,
        "h" | "hour" | "hours" => 3_600.0,
        "d" | "day" | "days" => 86_400.0,
        "w" | "week" | "weeks" => 604_800.0,
        _ => return None,
    })
}

/// Parses a setting in seconds: a number, or a [`duration`] with units.
///
/// # Errors
/// If the text is neither. The message says what is expected.
pub fn seconds(text: &str) -> Result<Duration, String> {
    let time = match text.trim().parse() {
        Ok(seconds) => in_range(seconds),
        Err(_) => duration(text).ok(),
    };
    time.ok_or_else(|| "expected a time of at least 1 ms, such as 2 (seconds), 500ms or 1h30m".to_owned())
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
    time.ok_or_else(|| "expected a time, such as 500 (milliseconds), 2s or 1h30m".to_owned())
}

/// Converts `seconds` to a `Duration`. Returns `None` below 1 ms, and from about 95 years on, so that adding it to an
/// `Instant` can't overflow.
fn in_range(seconds: f64) -> Option<Duration> {
    let time = Duration::try_from_secs_f64(seconds).ok()?;
    (Duration::from_millis(1)..Duration::from_secs(3_000_000_000)).contains(&time).then_some(time)
}

/// Splits a text into a number, its unit, and the rest. Commas in numbers are rejected, because they separate thousands
/// in some countries, and decimals in others.
fn quantity(text: &str) -> Option<(f64, &str, &str)> {
    let end = |text: &str, is_part: fn(char) -> bool| text.find(|c| !is_part(c)).unwrap_or(text.len());
    let text = text.trim_start();
    let (number, rest) = text.split_at(end(text, |c| c.is_ascii_digit() || c == '.'));
    let rest = rest.trim_start();
    let (unit, rest) = rest.split_at(end(rest, char::is_alphabetic));
    Some((number.parse().ok()?, unit, rest.trim_start()))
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
        for bad in ["", "MB", "-1", "1,5 GB", "1.5 B", "10 MB 5", "10 PB", "1e3", "10 €", "99999999 TB"] {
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
