//! The ways in which a value represents a time or a decimal, and which of them can't be compared.

use rusqlite::types::Value;

use crate::sql::call;

/// The least integer that may be a time: September 2001 in seconds since 1970.
const TIME_MIN: i64 = 1_000_000_000;

/// A column that gets several forms counts as having the first of them in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Form {
    /// `2027-01-05 10:15:00`
    SqliteText,
    /// `2027-01-05T10:15:00Z`
    IsoText,
    /// `2027-01-05`
    DateText,
    /// A [`Time`](crate::Time).
    Time,
    /// Another integer of milliseconds since 1970.
    Milliseconds,
    /// An integer of seconds since 1970.
    Seconds,
    /// A number of an unknown unit.
    Number,
    /// `'120.00'`
    Decimal,
    /// `'120'`, which may be a decimal or an id.
    Digits,
    /// Neither a time nor a decimal.
    Other,
}

impl Form {
    /// Returns the form of a parameter, or `None` for null.
    pub(super) fn of_value(value: &Value, is_time: bool) -> Option<Self> {
        Some(match value {
            Value::Null => return None,
            Value::Integer(_) if is_time => Self::Time,
            // The size of an integer doesn't prove its unit, because the check makes up arguments.
            Value::Integer(integer) if *integer == call::time_us().div_euclid(1_000) => Self::Milliseconds,
            Value::Integer(TIME_MIN..) => Self::Number,
            Value::Text(text) => Self::of_text(text),
            _ => Self::Other,
        })
    }

    pub(super) fn of_text(text: &str) -> Self {
        let shape: String = text.chars().take(64).map(|c| if c.is_ascii_digit() { '9' } else { c }).collect();
        let is_digits = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte == b'9');
        // Leading zeros pad a number, so that its text sorts rightly.
        let is_padded = matches!(text.as_bytes(), [b'0', b'0'..=b'9', ..]);
        let unsigned = shape.strip_prefix('-').unwrap_or(&shape);
        match unsigned.split_once('.') {
            _ if shape.starts_with("9999-99-99 99:99") => Self::SqliteText,
            _ if shape.starts_with("9999-99-99T99:99") => Self::IsoText,
            _ if shape == "9999-99-99" => Self::DateText,
            Some((whole, fraction)) if is_digits(whole) && is_digits(fraction) && !is_padded => Self::Decimal,
            None if is_digits(unsigned) && !is_padded => Self::Digits,
            _ => Self::Other,
        }
    }

    /// Returns the form of a parameter that has had both forms.
    pub(super) fn merge(self, other: Self) -> Self {
        match (self.min(other), self.max(other)) {
            _ if self == other => self,
            (Self::Decimal, Self::Digits) => Self::Decimal,
            (Self::Time | Self::Milliseconds, Self::Milliseconds | Self::Number) => self.max(other),
            _ => Self::Other,
        }
    }

    pub(super) fn is_decimal(self) -> bool {
        matches!(self, Self::Decimal | Self::Digits)
    }

    pub(super) fn is_milliseconds(self) -> bool {
        matches!(self, Self::Time | Self::Milliseconds)
    }

    /// Returns the remedy, if both forms are times that don't compare rightly.
    pub(super) fn conflict(self, other: Self) -> Option<&'static str> {
        Some(match (self.min(other), self.max(other)) {
            (Self::SqliteText, Self::IsoText) => {
                "Write `datetime(…)` around the text with a T, or keep all times as `Time` or milliseconds in integer columns"
            }
            (
                Self::SqliteText | Self::IsoText | Self::DateText,
                Self::Time | Self::Milliseconds | Self::Seconds | Self::Number,
            ) => "Keep all times as milliseconds in integer columns: `unixepoch(TEXT) * 1000` converts a text",
            (Self::Time | Self::Milliseconds, Self::Seconds) => "Multiply the seconds by 1000",
            _ => return None,
        })
    }

    pub(super) const fn describe(self) -> &'static str {
        match self {
            Self::SqliteText => "a text like that of current_timestamp",
            Self::IsoText => "a text like 2027-01-05T10:15:00Z",
            Self::DateText => "a text like 2027-01-05",
            Self::Time => "a `Time`, in milliseconds",
            Self::Milliseconds => "in milliseconds",
            Self::Seconds => "in seconds",
            Self::Number => "a number",
            Self::Decimal | Self::Digits => "a decimal in a text",
            Self::Other => "another value",
        }
    }
}
