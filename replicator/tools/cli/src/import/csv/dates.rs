//! Converts dates and times to the formats of SQLite's date functions, which read any other text as null, and any
//! number as a Julian day.

use anyhow::{Context as _, ensure};
use jiff::{
    SignedDuration,
    civil::{Date, DateTime, Time},
    fmt::strtime,
};
use serde_json::Value;

use crate::sql::plain_number;

const ADVICE: &str = "write dates as 2026-12-31 or 2026-12-31 23:59:00, give a --date-format (%d.%m.%Y, %m/%d/%y), or name \
                      the column with --as-is";

/// Parses a date field. Tries the `--date-format` patterns in `formats` first. Otherwise keeps a value that SQLite
/// reads correctly, and converts other time zone notations to UTC.
pub(crate) fn read(text: &str, formats: &[String]) -> anyhow::Result<Value> {
    if let Some(converted) = formats.iter().find_map(|format| by_format(text, format)) {
        return Ok(converted.into());
    }
    if let Some(number) = plain_number(text) {
        let size = number.as_f64().unwrap_or_default();
        ensure!(!(1.0..1e5).contains(&size), "may be a spreadsheet's number of a day: {ADVICE}");
        let has_digits_of_date = matches!(text.len(), 12 | 14)
            && (text.starts_with("19") || text.starts_with("20"))
            && text[..8].parse::<Date>().is_ok();
        ensure!(
            !has_digits_of_date && !fits(text, "000000") && !fits(text, "00000000"),
            "may be a date without separators: {ADVICE}"
        );
        return Ok(number);
    }
    Ok(from_iso(text).with_context(|| format!("isn't a date that SQLite reads: {ADVICE}"))?.into())
}

/// Whether a text is a time with a zone that SQLite can't read, such as PostgreSQL's `2026-12-31 23:59:00+00`.
pub(super) fn has_foreign_zone(text: &str) -> bool {
    text.len() > 19 && text.as_bytes()[4] == b'-' && from_iso(text).is_some_and(|converted| converted != text)
}

fn by_format(text: &str, format: &str) -> Option<String> {
    let parsed = strtime::parse(format, text).ok().filter(|parsed| parsed.year() >= Some(1_000))?; // `%Y` also takes 26.
    if parsed.offset().is_none() && parsed.iana_time_zone().is_some_and(|zone| zone != "UTC") {
        return None; // No time zone database is available.
    }
    if parsed.hour().is_none() {
        return Some(parsed.to_date().ok()?.to_string());
    }
    in_utc(parsed.to_datetime().ok()?, parsed.offset().map_or(0, |offset| offset.seconds().into()))
}

fn from_iso(text: &str) -> Option<String> {
    let (day, rest) = match text.split_at_checked(10).filter(|(day, _)| fits(day, "0000-00-00")) {
        Some((day, "")) => return day.parse::<Date>().ok().map(|_| text.to_owned()),
        Some((day, rest)) => (Some(day.parse::<Date>().ok()?), rest.strip_prefix([' ', 'T'])?),
        None => (None, text),
    };
    let (clock, zone) =
        rest.split_at(rest.find(|c: char| !c.is_ascii_digit() && c != ':' && c != '.').unwrap_or(rest.len()));
    let (is_padded, zone) = (clock.find(':')? == 2, zone.trim_start());
    let time: Time = if is_padded { clock.parse() } else { format!("0{clock}").parse() }.ok()?;
    let offset_s = match zone {
        "" | "Z" | "z" | "UTC" | "GMT" => 0,
        _ => offset_s(zone.strip_suffix(" UTC").unwrap_or(zone))?,
    };
    // Keep the text if SQLite can read it. jiff accepts a leap second, but SQLite doesn't.
    if is_padded && clock.get(6..8) != Some("60") && (zone.len() <= 1 || fits(&zone[1..], "00:00")) {
        return Some(text.to_owned());
    }
    day.map_or_else(|| (offset_s == 0).then(|| time.to_string()), |day| in_utc(day.to_datetime(time), offset_s))
}

fn offset_s(zone: &str) -> Option<i64> {
    let digits = zone.strip_prefix(['+', '-'])?;
    ["00", "0000", "00:00", "00:00:00"].iter().find(|shape| fits(digits, shape))?;
    let number: i64 = format!("{:0<6}", digits.replace(':', "")).parse().ok()?;
    let (hours, minutes, sign) = (number / 10_000, number / 100 % 100, if zone.starts_with('-') { -1 } else { 1 });
    (hours <= 14 && minutes < 60).then_some(sign * (hours * 3_600 + minutes * 60 + number % 100))
}

fn in_utc(local: DateTime, offset_s: i64) -> Option<String> {
    let utc = local.checked_sub(SignedDuration::from_secs(offset_s)).ok()?;
    Some(format!("{} {}", utc.date(), utc.time()))
}

/// Whether `text` matches `shape`, in which `0` stands for any digit, as in `0000-00-00`.
fn fits(text: &str, shape: &str) -> bool {
    text.bytes().map(|byte| if byte.is_ascii_digit() { b'0' } else { byte }).eq(shape.bytes())
}
