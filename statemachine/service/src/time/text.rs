//! Writes and parses a [`Time`] in RFC 3339. A crate for dates would lengthen the first build of every service.

use std::{fmt, str::FromStr};

use super::{Time, TimeError};

const DAY_MS: i64 = 86_400_000;
/// Days in 400 years, after which the Gregorian calendar repeats.
const CYCLE_DAYS: i64 = 146_097;

/// Returns the days from 1970-01-01 to the first day of a month. The month 13 is January of the next year.
fn days_before(year: i64, month: i64) -> i64 {
    // Count years from March, so that a leap day is the last day of its year. Five months then have 153 days.
    let (year, month) = if month > 2 { (year, month - 3) } else { (year - 1, month + 9) };
    let leap_days = year.div_euclid(4) - year.div_euclid(100) + year.div_euclid(400);
    365 * year + leap_days + (153 * month + 2) / 5 - 719_468
}

/// Always writes three decimals, so that texts sort as their times do.
impl fmt::Display for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (days, day_ms) = (self.0.div_euclid(DAY_MS), self.0.rem_euclid(DAY_MS));
        // The estimate by the average length of a year is off by at most 1.
        let estimate = 1970 + (days * 400).div_euclid(CYCLE_DAYS);
        let year = (estimate..=estimate + 1).rfind(|year| days_before(*year, 1) <= days).unwrap_or(estimate - 1);
        let month = (2..=12).rfind(|month| days_before(year, *month) <= days).unwrap_or(1);
        let day = days - days_before(year, month) + 1;
        let (hour, minute, second) = (day_ms / 3_600_000, day_ms / 60_000 % 60, day_ms / 1_000 % 60);
        write!(f, "{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{:03}Z", day_ms % 1_000)
    }
}

impl FromStr for Time {
    type Err = TimeError;

    fn from_str(text: &str) -> Result<Self, TimeError> {
        parse(text, None)
    }
}

/// Parses a time, and drops fractions of a millisecond. A text without an offset from UTC needs `default_offset_min`.
pub(super) fn parse(text: &str, default_offset_min: Option<i64>) -> Result<Time, TimeError> {
    Time::from_unix_ms(parse_unix_ms(text.as_bytes(), default_offset_min).ok_or(TimeError::Malformed)?)
}

fn parse_unix_ms(text: &[u8], default_offset_min: Option<i64>) -> Option<i64> {
    let (head, rest) = text.split_first_chunk::<19>()?;
    let [_, _, _, _, b'-', _, _, b'-', _, _, b'T' | b't' | b' ', _, _, b':', _, _, b':', _, _] = head else {
        return None;
    };
    let (year, month) = (number(&head[..4], 9_999)?, number(&head[5..7], 12).filter(|month| *month > 0)?);
    let first_day = days_before(year, month);
    let day = number(&head[8..10], days_before(year, month + 1) - first_day).filter(|day| *day > 0)?;
    // A leap second counts as the second before it.
    let (minutes, second) = (minutes(&head[11..16])?, number(&head[17..], 60)?.min(59));
    let (fraction, zone) = match rest {
        [b'.', rest @ ..] if rest.first()?.is_ascii_digit() => {
            rest.split_at(rest.iter().take_while(|byte| byte.is_ascii_digit()).count())
        }
        _ => (&[][..], rest),
    };
    let milliseconds = number(&[0, 1, 2].map(|at| fraction.get(at).copied().unwrap_or(b'0')), 999)?;
    let offset_min = match zone {
        [] => default_offset_min?,
        [b'Z' | b'z'] => 0,
        [b'+', offset @ ..] => self::minutes(offset)?,
        [b'-', offset @ ..] => -self::minutes(offset)?,
        _ => return None,
    };
    Some((first_day + day - 1) * DAY_MS + ((minutes - offset_min) * 60 + second) * 1_000 + milliseconds)
}

/// Parses `HH:MM`.
fn minutes(text: &[u8]) -> Option<i64> {
    let [_, _, b':', _, _] = text else { return None };
    Some(number(&text[..2], 23)? * 60 + number(&text[3..], 59)?)
}

fn number(digits: &[u8], max: i64) -> Option<i64> {
    let append = |number: i64, digit: &u8| Some(10 * number + i64::from(char::from(*digit).to_digit(10)?));
    digits.iter().try_fold(0, append).filter(|number| *number <= max)
}
