//! Writes CSV: either escaped, so that spreadsheets don't reinterpret values, or plain, like PostgreSQL.

use std::{
    borrow::{Borrow, Cow},
    io::{self, Write},
};

use serde_json::Value;

use crate::import::csv::needs_quotes;

/// Excel reads a file as UTF-8 only if it begins with a byte order mark.
const BYTE_ORDER_MARK: &str = "\u{feff}";
/// Longest integer that Excel shows in full. It shows longer integers as 1.23E+11, and zeroes digits after the 15th.
const DIGITS_MAX: usize = 11;

/// Writes rows by RFC 4180.
#[derive(Debug)]
pub(super) struct CsvWriter<W> {
    out: W,
    style: CsvStyle,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct CsvStyle {
    /// Whether to write for countries with a decimal comma, where Excel expects semicolons between cells.
    pub(super) has_semicolons: bool,
    /// Whether to write for programs, without the marks that protect values from spreadsheets.
    pub(super) is_plain: bool,
    /// Whether the rows come from a SQL table, which `import` may read back. Enables tagged cells: `{"text": …}` is
    /// escaped as text, `{"formula": …}` is written as `="…"`, and `{"verbatim": …}` is written unescaped.
    pub(super) is_table: bool,
}

impl<W: Write> CsvWriter<W> {
    /// Writes the header row, after a byte order mark if the file is for spreadsheets.
    pub(super) fn with_style(mut out: W, columns: &[String], style: CsvStyle) -> io::Result<Self> {
        out.write_all(if style.is_plain { b"" } else { BYTE_ORDER_MARK.as_bytes() })?;
        let mut writer = Self { out, style: CsvStyle { is_table: false, ..style } };
        writer.write_row(columns.iter().map(|column| Value::from(column.as_str())))?;
        Ok(Self { style, ..writer })
    }

    /// Writes a row. Null is an empty cell, and arrays and objects are written as JSON.
    pub(super) fn write_row(&mut self, cells: impl IntoIterator<Item = impl Borrow<Value>>) -> io::Result<()> {
        let separator = if self.style.has_semicolons { ";" } else { "," };
        let (mut is_blank, mut width) = (true, 0);
        for cell in cells {
            let (text, is_quoted) = self.style.field(cell.borrow());
            self.out.write_all(if width == 0 { b"" } else { separator.as_bytes() })?;
            (is_blank, width) = (is_blank && text.is_empty() && !is_quoted, width + 1);
            match is_quoted {
                true => write!(self.out, "\"{}\"", text.replace('"', "\"\""))?,
                false => self.out.write_all(text.as_bytes())?,
            }
        }
        // CSV readers skip empty rows, so a table's blank row gets the formula `=""`. It looks empty, and `import`
        // reads it as null.
        self.out.write_all(match self.style {
            CsvStyle { is_plain: true, .. } => b"\n",
            CsvStyle { is_table: true, .. } if is_blank => b"\"=\"\"\"\"\"\r\n",
            _ if is_blank && width <= 1 => b"\"\"\r\n",
            _ => b"\r\n",
        })
    }
}

impl CsvStyle {
    /// Returns the text of a cell, and whether it needs quotes.
    pub(super) fn field(self, cell: &Value) -> (Cow<'_, str>, bool) {
        let marked = |tag| cell.get(tag).and_then(Value::as_str).filter(|_| self.is_table);
        let text: Cow<'_, str> = match (marked("text"), marked("formula")) {
            (Some(text), _) if self.is_plain => return (text.into(), true),
            (Some(text), _) => format!("'{text}").into(),
            (_, Some(value)) if self.is_plain => value.into(),
            (_, Some(value)) => format!("=\"{value}\"").into(),
            _ => marked("verbatim").map_or_else(|| self.cell_text(cell), Cow::from),
        };
        let is_quoted = text.contains([',', ';', '"', '\t', '\r', '\n'])
            || text.trim() != text
            || (self.is_table && cell.as_str().is_some_and(needs_quotes));
        (text, is_quoted)
    }

    fn cell_text(self, cell: &Value) -> Cow<'_, str> {
        match cell {
            Value::Null => "".into(),
            Value::String(text) if !self.is_plain && would_be_interpreted(text) => format!("'{text}").into(),
            Value::String(text) => text.into(),
            Value::Number(number) if number.is_f64() && self.has_semicolons => {
                number.to_string().replace('.', ",").into()
            }
            Value::Number(number) if !number.is_f64() && !self.is_plain => match number.to_string() {
                digits if digits.trim_start_matches('-').len() > DIGITS_MAX => format!("=\"{digits}\"").into(),
                digits => digits.into(),
            },
            other => other.to_string().into(),
        }
    }
}

/// Whether a spreadsheet would evaluate `text` as a formula, or convert it to a number or date. Also true for a leading
/// apostrophe, which is the escape character.
pub(crate) fn would_be_interpreted(text: &str) -> bool {
    let visible = text.trim_start_matches(|c: char| c.is_whitespace() || c.is_control());
    if text.starts_with(['\'', '\t', '\r', '\n']) || visible.starts_with(['=', '+', '-', '@', '＝', '＋', '－', '＠'])
    {
        return true;
    }
    let is_numeric = visible.starts_with(|c: char| c.is_ascii_digit())
        && visible.chars().all(|c| c.is_ascii_digit() || ".,-/:%eE ".contains(c));
    let is_plain_number =
        text.len() <= DIGITS_MAX && text.parse::<u64>().is_ok_and(|number| number.to_string() == text);
    is_numeric && !is_plain_number
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn line(cells: Value, has_semicolons: bool) -> String {
        let mut out = Vec::new();
        let style = CsvStyle { has_semicolons, is_plain: false, is_table: false };
        let mut writer = CsvWriter::with_style(&mut out, &["é".to_owned()], style).unwrap();
        writer.write_row(cells.as_array().unwrap()).unwrap();
        let file = String::from_utf8(out).unwrap();
        file.strip_prefix("\u{feff}é\r\n").unwrap().strip_suffix("\r\n").unwrap().to_owned()
    }

    #[test]
    fn text_stays_text() {
        let formulas = json!(["=1+1", "+41 44", "-x", "@A1", " =1", "\t=1", "'a", "a=1"]);
        assert_eq!(line(formulas, false), "'=1+1,'+41 44,'-x,'@A1,' =1,\"'\t=1\",''a,a=1");
        let numeric = json!(["01234", "1-7", "1e5", "4111111111111111", "1234", "12 Main St"]);
        assert_eq!(line(numeric, false), "'01234,'1-7,'1e5,'4111111111111111,1234,12 Main St");
        assert_eq!(line(json!(["a,\"b\"\nc", "d;e", [1, "x"]]), false), "\"a,\"\"b\"\"\nc\",\"d;e\",\"[1,\"\"x\"\"]\"");
    }

    #[test]
    fn numbers_keep_their_digits() {
        let numbers = json!([-5, 1.5, u64::MAX, null, true]);
        assert_eq!(line(numbers.clone(), false), r#"-5,1.5,"=""18446744073709551615""",,true"#);
        assert_eq!(line(numbers, true), r#"-5;"1,5";"=""18446744073709551615""";;true"#);
        assert_eq!(line(json!([null]), false), "\"\"");
    }
}
