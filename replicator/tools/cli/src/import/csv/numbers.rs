//! Reads numbers with a decimal point or comma, and with separators between thousands.

use anyhow::{Context as _, ensure};
use clap::ValueEnum;
use serde_json::{Number, Value, json};

use super::dialect::value_name;

/// Thousands separators that are valid with either decimal mark: spaces of several widths, and the Swiss apostrophe.
const GROUP_MARKS: [char; 6] = [' ', '\u{a0}', '\u{202f}', '\u{2009}', '\'', '’'];

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum DecimalMark {
    /// 1,234.5
    Point,
    /// 1.234,5
    Comma,
}

impl DecimalMark {
    /// Returns `text` normalised under both conventions: `[with a decimal point, with a decimal comma]`. None where
    /// invalid.
    pub(crate) fn readings(text: &str) -> [Option<String>; 2] {
        [Self::Point.read(text), Self::Comma.read(text)]
    }

    /// Returns the mark that programs write together with this separator of fields.
    pub(crate) const fn usual_with(separator: Option<char>) -> Option<Self> {
        match separator {
            Some(',') => Some(Self::Point),
            Some(';') => Some(Self::Comma),
            _ => None,
        }
    }

    pub(super) const fn character(self) -> char {
        match self {
            Self::Point => '.',
            Self::Comma => ',',
        }
    }

    pub(super) fn integer(self, text: &str) -> anyhow::Result<Value> {
        if let Ok(integer) = text.parse::<i64>() {
            return Ok(integer.into());
        }
        if let Some(truth) = ["false", "true", "f", "t"].iter().position(|word| text.eq_ignore_ascii_case(word)) {
            return Ok((truth % 2).into());
        }
        let number = self.number(text)?;
        ensure!(!number.contains(['e', 'E']), "may have lost digits in a spreadsheet: write all of its digits");
        let (whole, fraction) = number.split_once('.').unwrap_or((&number, ""));
        ensure!(fraction.bytes().all(|digit| digit == b'0'), "is no whole number");
        Ok(whole.parse::<i64>().ok().context("doesn't fit into 64 bits")?.into())
    }

    pub(super) fn real(self, text: &str) -> anyhow::Result<Value> {
        if matches!(text.strip_prefix('-').unwrap_or(text), "inf" | "Inf" | "Infinity" | "9.0e+999") {
            return Ok(json!({ "real": if text.starts_with('-') { "-inf" } else { "inf" } }));
        }
        let number = self.number(text)?;
        let real = || Number::from_f64(number.parse().ok()?);
        Ok(number.parse::<i64>().ok().map(Number::from).or_else(real).context("is too large")?.into())
    }

    fn number(self, text: &str) -> anyhow::Result<String> {
        self.read(text).with_context(|| match Self::readings(text) {
            [None, None] => "is no number".to_owned(),
            _ => format!(
                "doesn't fit the decimal {} of the file: correct it, or name a column with decimal points by --as-is",
                value_name(&self)
            ),
        })
    }

    /// Normalises `text` to Rust's number syntax, such as `-1234.5e3`. None if it isn't a number with this decimal
    /// mark.
    fn read(self, text: &str) -> Option<String> {
        let (sign, unsigned) = match text.strip_prefix(['-', '−']) {
            Some(unsigned) => ("-", unsigned),
            None => ("", text.strip_prefix('+').unwrap_or(text)),
        };
        let (digits, exponent) = unsigned.split_at(unsigned.find(['e', 'E']).unwrap_or(unsigned.len()));
        let (whole, fraction) = digits.split_once(self.character()).unwrap_or((digits, ""));
        let whole = self.join_groups(whole)?;
        let has_digits = !whole.is_empty() || !fraction.is_empty();
        let is_valid = has_digits && is_digits(fraction) && exponent.get(1..).is_none_or(|e| e.parse::<i32>().is_ok());
        let point = if fraction.is_empty() { "" } else { "." };
        is_valid.then(|| format!("{sign}{whole}{point}{fraction}{exponent}"))
    }

    /// Removes the separators between groups of three digits.
    fn join_groups(self, whole: &str) -> Option<String> {
        let Some(mark) = whole.chars().find(|c| !c.is_ascii_digit()) else { return Some(whole.to_owned()) };
        let (first, others) = whole.split_once(mark)?;
        let is_grouped = (mark == '.' || mark == ',' || GROUP_MARKS.contains(&mark))
            && (1..=3).contains(&first.len())
            && !first.starts_with('0')
            && others.split(mark).all(|group| group.len() == 3 && is_digits(group));
        is_grouped.then(|| whole.replace(mark, ""))
    }
}

fn is_digits(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_digit())
}

#[cfg(test)]
mod tests {
    use super::DecimalMark::{Comma, Point};

    #[test]
    fn number_is_read_with_each_mark_that_fits() {
        for (text, point, comma) in [
            ("−12", Some("-12"), Some("-12")),
            ("1,234", Some("1234"), Some("1.234")),
            ("0,123", None, Some("0.123")),
            ("1234.567", Some("1234.567"), None),
            ("1.234.567", None, Some("1234567")),
            ("+1,234.5", Some("1234.5"), None),
            ("1\u{202f}234,5", None, Some("1234.5")),
            ("1’234.50", Some("1234.50"), None),
            (",5E-03", None, Some(".5E-03")),
        ] {
            assert_eq!((Point.read(text).as_deref(), Comma.read(text).as_deref()), (point, comma), "{text}");
        }
        for text in ["", "-", ".", "e5", "1e", "1,23,4", "1 23", "1.234 567", "12 kg", "NaN", "0x10", "1-234", "１２"]
        {
            assert_eq!((Point.read(text), Comma.read(text)), (None, None), "{text}");
        }
    }
}
