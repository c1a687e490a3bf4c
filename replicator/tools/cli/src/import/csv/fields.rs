//! Converts a field to the value for a column, by the column's declared type.

use std::cell::OnceCell;

use anyhow::{Context as _, bail, ensure};
use serde_json::{Number, Value, json};

use super::{CsvOptions, dates, find_name, is_total, numbers::DecimalMark, records::Field};
use crate::{
    export::would_be_interpreted,
    sql::{plain_number, protocol::Column},
};

/// Words that other programs write for null. The first two hardly ever mean anything else.
const NULL_WORDS: [&str; 8] = ["\\N", "NULL", "null", "NA", "N/A", "#N/A", "NaN", "None"];

/// How a file is written.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Dialect {
    pub(crate) separator: Option<char>,
    pub(crate) is_plain: bool,
    /// Whether `""` is an empty text, and not a missing value. It isn't in files that quote every field.
    pub(crate) has_empty_texts: bool,
}

/// What the fields of a column must be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FieldType {
    Integer,
    Real,
    /// A whole number or a fraction.
    Numeric,
    Date,
    Text,
    Blob,
    /// The column has no type that SQLite knows: a plainly written number is a number, `\x00ff` is a blob, and all else
    /// is text.
    Any,
}

impl FieldType {
    /// Follows SQLite's rules for the affinity of a column, and also knows dates and booleans.
    pub(crate) fn of(declared: &str) -> Self {
        let declared = declared.to_ascii_uppercase();
        let has = |words: &[&str]| words.iter().any(|word| declared.contains(word));
        let types = [
            (&["INTERVAL", "POINT", "ENUM"][..], Self::Any),
            (&["INT", "BOOL"], Self::Integer),
            (&["CHAR", "CLOB", "TEXT"], Self::Text),
            (&["BLOB"], Self::Blob),
            (&["REAL", "FLOA", "DOUB"], Self::Real),
            (&["NUM", "DEC", "MONEY"], Self::Numeric),
            (&["DATE", "TIME"], Self::Date),
        ];
        types.into_iter().find(|(words, _)| has(words)).map_or(Self::Any, |(_, found)| found)
    }
}

/// Reads the fields of one column.
#[derive(Debug)]
pub(crate) struct ColumnReader<'a> {
    pub(super) column: &'a Column,
    pub(crate) field_type: FieldType,
    /// The decimal mark that the operator has named, or that numbers in the file have shown.
    pub(super) mark: Option<DecimalMark>,
    /// The mark that goes with the file's separator.
    usual_mark: Option<DecimalMark>,
    dialect: Dialect,
    options: &'a CsvOptions,
    is_as_is: bool,
    /// The first doubt about how a field was read.
    pub(super) remark: OnceCell<String>,
}

impl<'a> ColumnReader<'a> {
    pub(crate) fn new(column: &'a Column, dialect: Dialect, options: &'a CsvOptions) -> Self {
        let is_in = |names: &[String]| names.iter().any(|name| find_name(&[&column.name], name).is_some());
        let field_type =
            if is_in(&options.date_column) { FieldType::Date } else { FieldType::of(&column.declared_type) };
        let usual_mark = DecimalMark::usual_with(dialect.separator.or(dialect.is_plain.then_some(',')));
        Self {
            column,
            field_type,
            mark: None,
            usual_mark,
            dialect,
            options,
            is_as_is: is_in(&options.as_is),
            remark: OnceCell::new(),
        }
    }

    /// Learns the column's decimal mark from the first field that shows it.
    pub(super) fn learn_mark(&mut self, field: &Field<'_>) {
        if self.mark.is_none() && self.is_numeric() && self.formula(field).is_none() {
            self.mark = DecimalMark::shown_by(without_text_mark(&field.text).0.trim());
        }
    }

    /// Whether `text` is a fraction by the file's separator, but a thousand times as much by the mark that other fields
    /// have shown. Those fields may be texts, such as the phone number `+49.171.123`.
    fn is_disputed(&self, text: &str) -> bool {
        let (Some(shown), Some(usual)) = (self.mark, self.usual_mark) else { return false };
        self.options.decimal.is_none()
            && shown != usual
            && text.contains(usual.character())
            && [shown, usual].iter().all(|mark| mark.read(text).is_some())
    }

    /// Returns the expression for the column's value in an insert. A missing value that is required is the default.
    pub(super) fn placeholder(&self) -> String {
        match &self.column.default {
            Some(default) if self.column.not_null => format!("coalesce(?, ({}))", default_expression(default)),
            _ => "?".to_owned(),
        }
    }

    pub(super) const fn is_textual(&self) -> bool {
        matches!(self.field_type, FieldType::Text | FieldType::Any)
    }

    const fn is_numeric(&self) -> bool {
        matches!(self.field_type, FieldType::Integer | FieldType::Real | FieldType::Numeric)
    }

    /// Whether this column takes the beginning of a text for a mark, unless the file is plain.
    pub(super) fn finds_mark(&self, text: &str) -> bool {
        let marks_literal = || text.strip_prefix('\'').is_some_and(|rest| self.literal(rest).is_some());
        without_text_mark(text).1 || self.field_type == FieldType::Any && marks_literal()
    }

    /// Whether this column takes `text` for a number in some files: the other rows decide on the decimal mark.
    pub(crate) fn may_read_as_number(&self, text: &str) -> bool {
        self.is_numeric()
            && [DecimalMark::Point, DecimalMark::Comma].iter().any(|mark| mark.read(text.trim()).is_some())
    }

    /// Whether a field may be a value of the column.
    pub(super) fn fits(&self, field: &Field<'_>) -> bool {
        let text = without_text_mark(&field.text).0.trim();
        let is_null = NULL_WORDS.contains(&text) || self.options.null.as_deref() == Some(text);
        self.is_textual() || is_null || self.typed(text).is_ok() || self.may_read_as_number(text)
    }

    pub(crate) fn read(&self, field: &Field<'_>) -> anyhow::Result<Value> {
        let (word, null) = (Some(&*field.text).filter(|word| !field.is_quoted && !word.is_empty()), &self.options.null);
        if word.is_some() && word == null.as_deref() {
            return Ok(Value::Null);
        }
        let value = self.convert(field);
        let Some(word) = word.filter(|word| null.is_none() && !self.is_as_is && NULL_WORDS.contains(word)) else {
            return value;
        };
        if value.is_err() || NULL_WORDS[..2].contains(&word) {
            bail!("may stand for null: give --null '{word}', or --null '' if it doesn't");
        }
        self.remark.get_or_init(|| {
            format!("column {}: {word} is taken as text; --null '{word}' makes it null", self.column.name)
        });
        value
    }

    fn convert(&self, field: &Field<'_>) -> anyhow::Result<Value> {
        let Dialect { is_plain, has_empty_texts, separator } = self.dialect;
        let is_textual = self.is_textual();
        let (mut text, mut is_marked) = without_text_mark(&field.text);
        if is_marked && is_plain && is_textual {
            let name = &self.column.name;
            self.remark.get_or_init(|| {
                format!(
                    "column {name}: {:.40} is taken as it is; --format csv removes the marks for spreadsheets",
                    field.text
                )
            });
            (text, is_marked) = (&field.text, false);
        }
        if let Some(value) = self.formula(field) {
            return Ok(value);
        }
        let has_null_word = self.options.null.as_ref().is_some_and(|word| !word.is_empty());
        let is_quoted = field.is_quoted && has_empty_texts;
        let needs_value = self.column.not_null && self.column.default.is_none();
        let may_be_empty = needs_value || is_quoted || has_null_word && is_textual;
        if text.is_empty() && !may_be_empty {
            if field.is_quoted && is_textual && !self.column.not_null {
                let advice = "as the file quotes every text; --format plain-csv keeps it empty";
                self.remark.get_or_init(|| format!("column {}: \"\" is taken as null, {advice}", self.column.name));
            }
            return Ok(Value::Null);
        }
        let has_escapes = separator == Some('\t') && self.options.null.as_deref() == Some("\\N");
        let after_apostrophe = field.text.strip_prefix('\'').filter(|_| !is_plain);
        match self.field_type {
            _ if self.is_as_is => {
                if self.may_read_as_number(text) && text.trim().parse::<f64>().is_err() {
                    self.remark
                        .get_or_init(|| format!("column {}: {text:.40} stays a text, by --as-is", self.column.name));
                }
                Ok(text.into())
            }
            _ if has_escapes && (text.contains('\\') || is_quoted) => {
                bail!(
                    "has a backslash or quotes, which PostgreSQL's text format reads otherwise: write the file as CSV"
                )
            }
            FieldType::Text | FieldType::Any if !field.is_quoted && dates::has_foreign_zone(text) => bail!(
                "is a time that SQLite can't read: --date-column {0:?} converts it, and --as-is {0:?} keeps it",
                self.column.name
            ),
            FieldType::Text => Ok(text.into()),
            FieldType::Any if is_plain && is_quoted => Ok(text.into()),
            FieldType::Any => Ok(match after_apostrophe {
                Some(rest) if is_marked || self.literal(rest).is_some() => rest.into(),
                _ => self.literal(text).unwrap_or_else(|| text.into()),
            }),
            FieldType::Date if is_marked && !is_plain && self.options.date_format.is_empty() => Ok(text.into()),
            // Programs mark a fraction as a text only if it is negative.
            FieldType::Real | FieldType::Numeric
                if (!is_marked || text.starts_with('-')) && self.is_disputed(text.trim()) =>
            {
                bail!(
                    "can mean a fraction, or thousands as other fields suggest: give --decimal point or --decimal comma"
                )
            }
            // An apostrophe marks a text in a column of another type. Other programs also put one before a minus.
            _ if self.may_read_as_number(text) => self.typed(text.trim()),
            _ => self.typed(text.trim()).or_else(|error| after_apostrophe.map(Value::from).ok_or(error)),
        }
    }

    /// Reads `="…"` or `=""&"…"`, if that is how an export marks a value which the column's type doesn't suggest.
    fn formula(&self, field: &Field<'_>) -> Option<Value> {
        let text = field.text.strip_prefix("=\"")?.strip_suffix('"')?;
        if let Some(text) = text.strip_prefix("\"&\"") {
            return self.may_read_as_number(text).then(|| text.into());
        }
        match (text, self.field_type) {
            _ if self.dialect.is_plain && self.is_textual() => None,
            ("", _) if !self.column.not_null => Some(Value::Null),
            _ if text.starts_with("\\x") => blob(text).ok(),
            (_, FieldType::Text | FieldType::Real | FieldType::Numeric) => None,
            ("inf" | "-inf", _) => Some(json!({ "real": text })),
            _ => plain_number(text),
        }
    }

    /// Reads a number or a blob in a column without a type.
    fn literal(&self, text: &str) -> Option<Value> {
        let mark = self.usual_mark.map_or('.', DecimalMark::character);
        if text.starts_with("\\x") { blob(text).ok() } else { plain_number(&text.replace(mark, ".")) }
    }

    fn typed(&self, text: &str) -> anyhow::Result<Value> {
        match self.field_type {
            FieldType::Blob => blob(text),
            _ if text.is_empty() => Ok(Value::Null),
            FieldType::Date => dates::read(text, &self.options.date_format),
            FieldType::Integer => self.integer(text),
            _ => self.real(text),
        }
    }

    fn integer(&self, text: &str) -> anyhow::Result<Value> {
        if let Ok(integer) = text.parse::<i64>() {
            return Ok(integer.into());
        }
        if let Some(truth) = ["false", "true", "f", "t"].iter().position(|word| text.eq_ignore_ascii_case(word)) {
            return Ok((truth % 2).into());
        }
        // Among whole numbers, 1.000 is no likelier to be 1 than a thousand, whatever the separator.
        let number = self.number(text, None)?;
        ensure!(!number.contains(['e', 'E']), "may have lost digits in a spreadsheet: write all of its digits");
        let (whole, fraction) = number.split_once('.').unwrap_or((&number, ""));
        ensure!(fraction.bytes().all(|digit| digit == b'0'), "is no whole number");
        Ok(whole.parse::<i64>().ok().context("doesn't fit into 64 bits")?.into())
    }

    fn real(&self, text: &str) -> anyhow::Result<Value> {
        if matches!(text.strip_prefix('-').unwrap_or(text), "inf" | "Inf" | "Infinity" | "9.0e+999") {
            return Ok(json!({ "real": if text.starts_with('-') { "-inf" } else { "inf" } }));
        }
        let number = self.number(text, self.usual_mark)?;
        let real = || Number::from_f64(number.parse().ok()?);
        Ok(number.parse::<i64>().ok().map(Number::from).or_else(real).context("is too large")?.into())
    }

    /// Rewrites a number as Rust reads it. If the file doesn't show its decimal mark, `usual_mark` is taken for one.
    fn number(&self, text: &str, usual_mark: Option<DecimalMark>) -> anyhow::Result<String> {
        let usual_mark = usual_mark.filter(|mark| text.contains(mark.character()));
        if let Some(number) = self.mark.or(usual_mark).and_then(|mark| mark.read(text)) {
            // The field shows the mark if it has a fraction, and no other reading. The separator may suggest it too.
            let is_shown = number.contains('.') && (usual_mark.is_some() || DecimalMark::shown_by(text).is_some());
            if self.options.decimal.is_none() && text.contains(['.', ',']) && !is_shown {
                self.remark.get_or_init(|| {
                    let name = &self.column.name;
                    let kind = if number.contains('.') { "the fraction " } else { "" };
                    format!("column {name}: {text} is taken as {kind}{number}; --decimal names the decimal mark")
                });
            }
            return Ok(number);
        }
        match (self.mark, DecimalMark::Point.read(text), DecimalMark::Comma.read(text)) {
            (_, None, None) => bail!("is no number"),
            (Some(mark), ..) => {
                let source = if self.options.decimal.is_some() { "--decimal" } else { "the other numbers" };
                bail!(
                    "doesn't fit the decimal {} of {source}: correct it, or give --as-is if the column needs no conversion",
                    mark.name()
                )
            }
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

/// Reads hexadecimal digits, with or without PostgreSQL's `\x`.
pub(crate) fn blob(text: &str) -> anyhow::Result<Value> {
    let digits = text.strip_prefix("\\x").unwrap_or(text);
    ensure!(digits.len().is_multiple_of(2) && digits.bytes().all(|byte| byte.is_ascii_hexdigit()), "isn't hexadecimal");
    Ok(json!({ "blob": digits.to_ascii_lowercase() }))
}

/// Whether an import would doubt that a field without quotes is this text.
pub(crate) fn needs_quotes(text: &str) -> bool {
    text.is_empty() || NULL_WORDS.contains(&text) || is_total(text) || dates::has_foreign_zone(text)
}

/// Returns the expression for a column's default. There, a name with or without quotes is a text.
fn default_expression(default: &str) -> String {
    let keywords = ["null", "true", "false", "current_time", "current_date", "current_timestamp"];
    let is_word =
        !default.starts_with(|c: char| c.is_ascii_digit()) && default.chars().all(|c| c.is_alphanumeric() || c == '_');
    let text = match default.get(..1) {
        Some(quote @ ("\"" | "`" | "[")) if default.ends_with(['"', '`', ']']) => {
            default[1..default.len() - 1].replace(&quote.repeat(2), quote)
        }
        _ if is_word && !keywords.contains(&&*default.to_ascii_lowercase()) => default.to_owned(),
        _ => return default.to_owned(),
    };
    format!("'{}'", text.replace('\'', "''"))
}
