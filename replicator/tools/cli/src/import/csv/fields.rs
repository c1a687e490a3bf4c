//! Converts a field to the value for a column, by the column's declared type.

use anyhow::{bail, ensure};
use serde_json::{Value, json};

use super::{CsvOptions, DecimalMark, Dialect, Field, Removal, dates, dialect::listed, find_name};
use crate::{
    export::would_be_interpreted,
    sql::{plain_number, protocol::Column},
};

/// Words that other programs write for null. The first two hardly ever mean anything else.
const NULL_WORDS: [&str; 8] = ["\\N", "NULL", "null", "NA", "N/A", "#N/A", "NaN", "None"];

/// The type that a column's CSV fields are parsed as.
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

    pub(crate) const fn is_numeric(self) -> bool {
        matches!(self, Self::Integer | Self::Real | Self::Numeric)
    }
}

/// Reads the fields of one column.
#[derive(Debug)]
pub(crate) struct ColumnReader<'a> {
    column: &'a Column,
    pub(crate) field_type: FieldType,
    options: &'a CsvOptions,
    pub(super) is_as_is: bool,
    /// Whether the column accepts any text. If so, spaces and escapes count as data unless the dialect removes them.
    pub(super) is_textual: bool,
}

impl<'a> ColumnReader<'a> {
    pub(crate) fn new(column: &'a Column, options: &'a CsvOptions) -> Self {
        let is_in = |names: &[String]| names.iter().any(|name| find_name(&[&column.name], name).is_some());
        let field_type =
            if is_in(&options.date_column) { FieldType::Date } else { FieldType::of(&column.declared_type) };
        let is_textual = matches!(field_type, FieldType::Text | FieldType::Any);
        Self { column, field_type, options, is_as_is: is_in(&options.as_is), is_textual }
    }

    pub(crate) fn read(&self, field: &Field<'_>, dialect: &Dialect) -> anyhow::Result<Value> {
        let keeps_spaces = (self.is_textual || self.is_as_is) && !dialect.removes(Removal::Spaces);
        let text = if keeps_spaces { &field.text } else { field.trimmed() };
        let null = self.options.null.as_deref();
        if !field.is_quoted && !text.is_empty() && null == Some(text) {
            return Ok(Value::Null);
        }
        let null_words = if self.is_textual { &NULL_WORDS[..2] } else { &NULL_WORDS };
        if !field.is_quoted && null.is_none() && !self.is_as_is && null_words.contains(&text) {
            bail!("may stand for null: give --null '{text}', or --null '' if it doesn't");
        }
        let has_escapes = dialect.separator == Some('\t') && null == Some("\\N") && !self.is_as_is;
        ensure!(
            !(has_escapes && (text.contains('\\') || field.is_quoted && !dialect.quotes_all)),
            "has a backslash or quotes, which PostgreSQL's text format reads otherwise: write the file as CSV"
        );
        self.convert(text, field.is_quoted, dialect)
    }

    fn convert(&self, written: &str, is_quoted: bool, dialect: &Dialect) -> anyhow::Result<Value> {
        let has_marks = dialect.removes(Removal::Marks);
        let reads_marks = has_marks || !self.is_textual;
        if reads_marks && let Some(value) = self.formula(written) {
            return Ok(value);
        }
        let (text, is_marked) = if reads_marks { without_text_mark(written) } else { (written, false) };
        let after_apostrophe = written.strip_prefix('\'').filter(|_| has_marks);
        // If the file quotes every field, `""` in a non-text column means null, and not an empty blob.
        let heeds_quotes = self.is_textual || !dialect.quotes_all || dialect.removals.is_empty();
        let keeps_empty = !dialect.removes(Removal::EmptyTexts) || self.column.not_null && self.is_textual;
        let may_be_empty = is_quoted && heeds_quotes && keeps_empty
            || self.column.not_null && self.column.default.is_none()
            || self.is_textual && self.options.null.as_ref().is_some_and(|word| !word.is_empty());
        match self.field_type {
            _ if text.is_empty() && !may_be_empty => Ok(Value::Null),
            _ if self.is_as_is => Ok(text.into()),
            _ if self.is_textual && !is_quoted && dates::has_foreign_zone(text) => bail!(
                "is a time that SQLite can't read: --date-column {0:?} converts it, and --as-is {0:?} keeps it",
                self.column.name
            ),
            FieldType::Text => Ok(text.into()),
            FieldType::Any if is_quoted && !has_marks => Ok(text.into()),
            FieldType::Any => Ok(match after_apostrophe {
                Some(rest) if is_marked || literal(rest, dialect).is_some() => rest.into(),
                _ => literal(text, dialect).unwrap_or_else(|| text.into()),
            }),
            FieldType::Date if is_marked && has_marks && self.options.date_format.is_empty() => Ok(text.into()),
            // If parsing fails, a leading apostrophe marks a text value. Parse first, because some programs also put an
            // apostrophe before a negative number.
            _ => self.typed(text.trim(), dialect.decimal.unwrap_or(DecimalMark::Point)).or_else(|error| {
                after_apostrophe.filter(|_| !self.may_read_as_number(text)).map(Value::from).ok_or(error)
            }),
        }
    }

    /// Parses `="…"` and `=""&"…"`, by which `export` marks a value that doesn't have its column's type. None
    /// otherwise.
    fn formula(&self, text: &str) -> Option<Value> {
        let text = text.strip_prefix("=\"")?.strip_suffix('"')?;
        match (text, self.field_type) {
            _ if !self.is_textual && text.starts_with("\"&\"") => Some(text[3..].into()),
            ("", _) if !self.column.not_null => Some(Value::Null),
            _ if text.starts_with("\\x") => blob(text).ok(),
            (_, FieldType::Text | FieldType::Real | FieldType::Numeric) => None,
            ("inf" | "-inf", _) => Some(json!({ "real": text })),
            _ => plain_number(text),
        }
    }

    fn typed(&self, text: &str, mark: DecimalMark) -> anyhow::Result<Value> {
        match self.field_type {
            FieldType::Blob => blob(text),
            _ if text.is_empty() => Ok(Value::Null),
            FieldType::Date => dates::read(text, &self.options.date_format),
            FieldType::Integer => mark.integer(text),
            _ => mark.real(text),
        }
    }

    fn may_read_as_number(&self, text: &str) -> bool {
        self.field_type.is_numeric() && DecimalMark::readings(text.trim()) != [None, None]
    }

    /// Returns the text of a field whose value depends on the decimal mark.
    pub(super) fn number_with_mark<'f>(&self, field: &'f Field<'_>) -> Option<&'f str> {
        let has_mark = self.field_type.is_numeric() && field.text.contains(['.', ',']);
        (has_mark && self.formula(field.trimmed()).is_none()).then(|| without_text_mark(field.trimmed()).0.trim())
    }

    /// Whether `field` is a valid value of the column in at least one dialect.
    pub(super) fn fits(&self, field: &Field<'_>) -> bool {
        let text = without_text_mark(field.trimmed()).0.trim();
        let is_null = NULL_WORDS.contains(&text) || self.options.null.as_deref() == Some(text);
        self.is_textual || is_null || self.typed(text, DecimalMark::Point).is_ok() || self.may_read_as_number(text)
    }

    /// If `field` is imported as text but may mean something else, such as null, returns the flag that would resolve
    /// the ambiguity.
    pub(super) fn flag_for_doubt(&self, field: &Field<'_>, dialect: &Dialect) -> Option<String> {
        let (text, CsvOptions { null, format, remove, .. }) = (&*field.text, self.options);
        let removal = match text {
            _ if self.is_as_is && self.may_read_as_number(text) && text.trim().parse::<f64>().is_err() => {
                return Some("--as-is".into());
            }
            _ if self.is_as_is && field.has_bare_spaces() => Removal::Spaces,
            _ if !self.is_textual => return None,
            _ if !field.is_quoted && null.is_none() && !self.is_as_is && NULL_WORDS.contains(&text) => {
                return Some("--null".into());
            }
            _ if field.has_bare_spaces() && null.as_deref() != Some("\\N") => Removal::Spaces,
            _ if without_text_mark(text).1 => Removal::Marks,
            _ if self.field_type == FieldType::Any => {
                let marked = text.strip_prefix('\'').or((dialect.quotes_all && field.is_quoted).then_some(text));
                literal(marked?, dialect).map(|_| Removal::Marks)?
            }
            _ => return None,
        };
        let is_open = format.is_none() && remove.is_empty() && !dialect.removes(removal);
        is_open.then(|| format!("--remove {}", listed(&[&[removal], &dialect.removals[..]].concat())))
    }

    pub(super) fn describe(&self, field: &Field<'_>) -> String {
        format!("column {}: {:?}", self.column.name, format!("{:.60}", field.text))
    }
}

/// Reads a number or a blob in a column without a type.
fn literal(text: &str, dialect: &Dialect) -> Option<Value> {
    let mark = DecimalMark::usual_with(dialect.separator).map_or('.', DecimalMark::character);
    if text.starts_with("\\x") { blob(text).ok() } else { plain_number(&text.replace(mark, ".")) }
}

/// Strips the escapes that keep spreadsheets from converting a field: `'007` and `="007"`. Also returns whether `text`
/// was escaped.
pub(super) fn without_text_mark(text: &str) -> (&str, bool) {
    let after_apostrophe = text.strip_prefix('\'').filter(|rest| would_be_interpreted(rest));
    let in_formula = || text.strip_prefix("=\"")?.strip_suffix('"').filter(|inner| !inner.contains('"'));
    after_apostrophe.or_else(in_formula).map_or((text, false), |inner| (inner, true))
}

/// Reads hexadecimal digits, with or without PostgreSQL's `\x` or SQL Server's `0x`.
pub(crate) fn blob(text: &str) -> anyhow::Result<Value> {
    let digits = ["\\x", "0x", "0X"].iter().find_map(|prefix| text.strip_prefix(prefix)).unwrap_or(text);
    ensure!(digits.len().is_multiple_of(2) && digits.bytes().all(|byte| byte.is_ascii_hexdigit()), "isn't hexadecimal");
    Ok(json!({ "blob": digits.to_ascii_lowercase() }))
}

/// Whether `export` must quote `text`, because `import` could read it unquoted as null or as a timestamp.
pub(crate) fn needs_quotes(text: &str) -> bool {
    text.is_empty() || NULL_WORDS.contains(&text) || dates::has_foreign_zone(text)
}
