//! Writes CSV that spreadsheets show as it is.

use std::{
    borrow::{Borrow, Cow},
    io::{self, Write},
};

use serde_json::Value;

/// Without this mark, Excel doesn't read a file as UTF-8.
const BYTE_ORDER_MARK: &str = "\u{feff}";
/// Excel shows a whole number with more digits as 1.23E+11, and replaces all digits after the 15th by zeros.
const DIGITS_MAX: usize = 11;

/// Writes rows by RFC 4180.
#[derive(Debug)]
pub struct CsvWriter<W> {
    out: W,
    /// Whether to write for countries with a decimal comma, where Excel expects semicolons between cells.
    has_semicolons: bool,
    /// Whether an empty text is written as `""`, which tells it from null.
    quotes_empty_text: bool,
}

impl<W: Write> CsvWriter<W> {
    /// Begins a file with the names of its columns.
    pub fn begin(mut out: W, columns: &[String], has_semicolons: bool) -> io::Result<Self> {
        out.write_all(BYTE_ORDER_MARK.as_bytes())?;
        let mut writer = Self { out, has_semicolons, quotes_empty_text: false };
        writer.write_row(columns.iter().map(|column| Value::from(column.as_str())))?;
        Ok(writer)
    }

    /// Writes empty texts as `""` from now on, so that an import can tell them from null.
    pub(super) fn quoting_empty_text(self) -> Self {
        Self { quotes_empty_text: true, ..self }
    }

    /// Writes a row. Null is an empty cell, and arrays and objects are written as JSON.
    pub fn write_row(&mut self, cells: impl IntoIterator<Item = impl Borrow<Value>>) -> io::Result<()> {
        let separator = if self.has_semicolons { ";" } else { "," };
        let mut is_blank = true;
        for (column, cell) in cells.into_iter().enumerate() {
            let text = self.cell_text(cell.borrow());
            let is_quoted = text.contains([',', ';', '"', '\t', '\r', '\n'])
                || text.trim() != text
                || (self.quotes_empty_text && cell.borrow() == "");
            is_blank = column == 0 && text.is_empty() && !is_quoted;
            self.out.write_all(if column == 0 { b"" } else { separator.as_bytes() })?;
            match is_quoted {
                true => write!(self.out, "\"{}\"", text.replace('"', "\"\""))?,
                false => self.out.write_all(text.as_bytes())?,
            }
        }
        // Readers skip empty lines.
        self.out.write_all(if is_blank { b"\"\"\r\n" } else { b"\r\n" })
    }

    fn cell_text<'a>(&self, cell: &'a Value) -> Cow<'a, str> {
        match cell {
            Value::Null => "".into(),
            Value::String(text) if would_be_interpreted(text) => format!("'{text}").into(),
            Value::String(text) => text.into(),
            Value::Number(number) if number.is_f64() && self.has_semicolons => {
                number.to_string().replace('.', ",").into()
            }
            Value::Number(number) if !number.is_f64() => match number.to_string() {
                digits if digits.trim_start_matches('-').len() > DIGITS_MAX => format!("=\"{digits}\"").into(),
                digits => digits.into(),
            },
            other => other.to_string().into(),
        }
    }
}

/// Whether a spreadsheet would take a text for a formula, or change it to a number or a date. A text that begins with an
/// apostrophe counts too, so that a reader can always remove the first one.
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
        let mut writer = CsvWriter::begin(&mut out, &["é".to_owned()], has_semicolons).unwrap();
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
