//! Converts a field to the value for a column, by the column's declared type.

use anyhow::{Context as _, bail, ensure};
use serde_json::{Number, Value, json};

use super::{numbers::DecimalMark, records::Field};
use crate::{
    export::would_be_interpreted,
    sql::{plain_number, protocol::Column},
};

/// What the fields of a column must be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FieldType {
    Integer,
    Real,
    /// A whole number or a fraction.
    Numeric,
    Date,
    Text,
    Blob,
    /// The column has no type: a plainly written number is a number, and all else is text.
    Any,
}

impl FieldType {
    /// Follows SQLite's rules for the affinity of a column, and also knows dates and booleans.
    fn of(declared: &str) -> Self {
        let declared = declared.to_ascii_uppercase();
        let has = |words: &[&str]| words.iter().any(|word| declared.contains(word));
        let types = [
            (&["INT", "BOOL"][..], Self::Integer),
            (&["CHAR", "CLOB", "TEXT"], Self::Text),
            (&["BLOB"], Self::Blob),
            (&["REAL", "FLOA", "DOUB"], Self::Real),
            (&["NUM", "DEC", "MONEY"], Self::Numeric),
            (&["DATE", "TIME"], Self::Date),
        ];
        let other = if declared.is_empty() || declared == "ANY" { Self::Any } else { Self::Text };
        types.into_iter().find(|(words, _)| has(words)).map_or(other, |(_, found)| found)
    }
}

/// Reads the fields of one column.
#[derive(Debug)]
pub(super) struct ColumnReader<'a> {
    pub(super) column: &'a Column,
    field_type: FieldType,
    /// The decimal mark that the operator has named, or that numbers in the file have shown.
    pub(super) mark: Option<DecimalMark>,
    /// The mark that goes with the file's separator.
    usual_mark: Option<DecimalMark>,
    /// Whether `""` is an empty text, and not a missing value. It isn't in files that quote every field.
    has_empty_texts: bool,
}

impl<'a> ColumnReader<'a> {
    pub(super) fn new(column: &'a Column, separator: Option<char>, has_empty_texts: bool) -> Self {
        let (field_type, usual_mark) = (FieldType::of(&column.declared_type), DecimalMark::usual_with(separator));
        Self { column, field_type, mark: None, usual_mark, has_empty_texts }
    }

    /// Learns the column's decimal mark from the first field that shows it.
    pub(super) fn learn_mark(&mut self, field: &Field<'_>) {
        if self.mark.is_none() && matches!(self.field_type, FieldType::Integer | FieldType::Real | FieldType::Numeric) {
            self.mark = DecimalMark::shown_by(field.text.trim());
        }
    }

    /// Returns the expression for the column's value in an insert. A missing value that is required is the default.
    pub(super) fn placeholder(&self) -> String {
        match &self.column.default {
            Some(default) if self.column.not_null => format!("coalesce(?, ({default}))"),
            _ => "?".to_owned(),
        }
    }

    pub(super) fn read(&self, field: &Field<'_>) -> anyhow::Result<Value> {
        let (text, is_marked) = without_text_mark(&field.text);
        let trimmed = text.trim();
        let needs_value = self.column.not_null && self.column.default.is_none();
        let is_missing = text.is_empty() && !needs_value && !(field.is_quoted && self.has_empty_texts);
        match self.field_type {
            _ if is_missing => Ok(Value::Null),
            FieldType::Text => Ok(text.into()),
            FieldType::Any if field.text.starts_with('\'') => Ok(text.into()),
            FieldType::Any => {
                let mark = self.usual_mark.map_or('.', DecimalMark::character);
                Ok(plain_number(&text.replace(mark, ".")).unwrap_or_else(|| text.into()))
            }
            FieldType::Blob => {
                let is_hex = trimmed.len().is_multiple_of(2) && trimmed.bytes().all(|byte| byte.is_ascii_hexdigit());
                ensure!(is_hex, "isn't hexadecimal");
                Ok(json!({ "blob": trimmed.to_ascii_lowercase() }))
            }
            _ if trimmed.is_empty() => Ok(Value::Null),
            FieldType::Date if is_marked => Ok(text.into()),
            FieldType::Date => date(trimmed),
            FieldType::Integer => self.integer(trimmed),
            FieldType::Real | FieldType::Numeric => self.real(trimmed),
        }
    }

    fn integer(&self, text: &str) -> anyhow::Result<Value> {
        if let Some(truth) = ["false", "true"].iter().position(|word| text.eq_ignore_ascii_case(word)) {
            return Ok(truth.into());
        }
        // Among whole numbers, 1.000 is no likelier to be 1 than a thousand, whatever the separator.
        let number = self.number(text, None)?;
        ensure!(!number.contains(['e', 'E']), "may have lost digits in a spreadsheet: write all of its digits");
        let (whole, fraction) = number.split_once('.').unwrap_or((&number, ""));
        ensure!(fraction.bytes().all(|digit| digit == b'0'), "is no whole number");
        Ok(whole.parse::<i64>().ok().context("doesn't fit into 64 bits")?.into())
    }

    fn real(&self, text: &str) -> anyhow::Result<Value> {
        if matches!(text, "inf" | "-inf") {
            return Ok(json!({ "real": text }));
        }
        let number = self.number(text, self.usual_mark)?;
        let real = || Number::from_f64(number.parse().ok()?);
        Ok(number.parse::<i64>().ok().map(Number::from).or_else(real).context("is too large")?.into())
    }

    /// Rewrites a number as Rust reads it. If the file doesn't show its decimal mark, `usual_mark` is taken for one.
    fn number(&self, text: &str, usual_mark: Option<DecimalMark>) -> anyhow::Result<String> {
        let usual_mark = usual_mark.filter(|mark| text.contains(mark.character()));
        if let Some(number) = self.mark.or(usual_mark).and_then(|mark| mark.read(text)) {
            return Ok(number);
        }
        match (self.mark, DecimalMark::Point.read(text), DecimalMark::Comma.read(text)) {
            (_, None, None) => bail!("is no number"),
            (Some(mark), ..) => bail!("doesn't fit the decimal {} of the other numbers", mark.name()),
            (None, Some(point), Some(comma)) if point != comma => {
                bail!("can mean {point} or {comma}: give --decimal point or --decimal comma")
            }
            (None, Some(number), _) | (None, _, Some(number)) => Ok(number),
        }
    }
}

/// Removes the marks by which exports keep spreadsheets from changing a field: `'007` and `="007"`. Also returns
/// whether there was one.
pub(super) fn without_text_mark(text: &str) -> (&str, bool) {
    let after_apostrophe = text.strip_prefix('\'').filter(|rest| would_be_interpreted(rest));
    let in_formula = || text.strip_prefix("=\"")?.strip_suffix('"').filter(|inner| !inner.contains('"'));
    after_apostrophe.or_else(in_formula).map_or((text, false), |inner| (inner, true))
}

/// Accepts only what SQLite's date functions read. They would take `31.01.2024` for null.
fn date(text: &str) -> anyhow::Result<Value> {
    let shape: String = text.chars().take(10).map(|c| if c.is_ascii_digit() { '0' } else { c }).collect();
    ensure!(shape != "00000", "may be a spreadsheet's number of a day: write dates as 2026-12-31");
    let is_iso = shape == "0000-00-00" || shape.starts_with("00:00");
    let date = if is_iso { Some(text.into()) } else { plain_number(text) };
    date.context("isn't a date that SQLite reads: write it as 2026-12-31 or 2026-12-31 23:59:00")
}
