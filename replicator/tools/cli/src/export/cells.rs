//! Converts the values of a table to cells, from which `import` gets the same values again.
//!
//! An import goes by a column's declared type, but SQLite can store any value in any column. So a value that the type
//! doesn't suggest is marked: by a tag in JSON lines, and by the means of [`CsvWriter`](super::CsvWriter) in CSV.

use rusqlite::types::ValueRef;
use serde_json::{Value, json};

use super::{RowFormat, RowWriter, csv::CsvStyle};
use crate::{
    import::csv::{ColumnReader, CsvOptions, Dialect, Field, FieldType},
    output::hex,
    sql::protocol::Column,
};

pub(super) struct CellWriter<'a> {
    /// None for JSON lines.
    style: Option<CsvStyle>,
    reader: ColumnReader<'a>,
    is_only_column: bool,
    /// Whether an import wouldn't get one of the values so far.
    pub(super) is_inexact: bool,
}

impl<'a> CellWriter<'a> {
    /// `width` is the number of columns. A file of one column has no separator that would suggest its decimal mark.
    pub(super) fn new(column: &'a Column, width: usize, writer: RowWriter, options: &'a CsvOptions) -> Self {
        let (style, separator) =
            (writer.csv_style(true), (width > 1).then_some(if writer.has_semicolons { ';' } else { ',' }));
        let reader =
            ColumnReader::new(column, Dialect { separator, is_plain: style.is_plain, has_empty_texts: true }, options);
        Self {
            style: (writer.format != RowFormat::Jsonl).then_some(style),
            reader,
            is_only_column: width == 1,
            is_inexact: false,
        }
    }

    pub(super) fn cell(&mut self, value: ValueRef<'_>) -> Value {
        use FieldType::{Blob, Integer, Numeric, Real, Text};
        let exact = match value {
            ValueRef::Null => {
                // An import leaves out empty lines, unless it is told that the file is plain.
                self.is_inexact |= self.is_only_column && self.style.is_some_and(|style| style.is_plain);
                return Value::Null;
            }
            ValueRef::Integer(integer) => integer.into(),
            ValueRef::Real(real) if real.is_finite() => real.into(),
            ValueRef::Real(infinity) => json!({ "real": infinity.to_string() }),
            ValueRef::Text(text) => {
                self.is_inexact |= str::from_utf8(text).is_err();
                String::from_utf8_lossy(text).into()
            }
            ValueRef::Blob(bytes) => json!({ "blob": hex(bytes) }),
        };
        match (value, self.reader.field_type, self.style) {
            (ValueRef::Integer(_), Integer | Numeric, _) | (ValueRef::Text(_), Text, _) => exact,
            (ValueRef::Real(real), Real | Numeric, Some(style)) if self.is_only_column && real.is_finite() => {
                let (text, is_quoted) = style.field(&exact);
                let padded = json!({ "verbatim": format!("{text}0") }); // 1.2340 can't be taken for 1234.
                if self.reader.read(&Field { text, is_quoted }).is_ok() { exact } else { padded }
            }
            (ValueRef::Real(real), Real | Numeric, _) => {
                if real.is_finite() {
                    exact
                } else {
                    real.to_string().into()
                }
            }
            (ValueRef::Blob(bytes), Blob, None | Some(CsvStyle { is_plain: false, .. })) => hex(bytes).into(),
            (_, _, Some(style)) => self.csv_cell(style, &exact),
            (ValueRef::Text(_), Blob, _) | (ValueRef::Text(b"inf" | b"-inf"), Real | Numeric, _) => {
                json!({ "$text": exact })
            }
            (ValueRef::Blob(bytes), ..) => json!({ "$blob": hex(bytes) }),
            (ValueRef::Real(real), ..) if real.is_infinite() => json!({ "$real": real.to_string() }),
            _ => exact,
        }
    }

    /// Returns the simplest cell that is read as `exact`.
    fn csv_cell(&mut self, style: CsvStyle, exact: &Value) -> Value {
        // An import takes a text such as `1,5` for a number even after an apostrophe.
        if let Some(text) = exact.as_str().filter(|text| self.reader.may_read_as_number(text)) {
            self.is_inexact |= style.is_plain;
            return if style.is_plain {
                json!({ "text": text })
            } else {
                json!({ "verbatim": format!("=\"\"&\"{text}\"") })
            };
        }
        let blob = exact["blob"].as_str().map(|digits| format!("\\x{digits}").into());
        let bare = blob.unwrap_or_else(|| exact.get("real").unwrap_or(exact).clone());
        let is_exact = |cell: &Value| {
            let (text, is_quoted) = style.field(cell);
            self.reader.read(&Field { text, is_quoted }).is_ok_and(|read| read == *exact)
        };
        if is_exact(&bare) {
            return bare;
        }
        let marked = match exact {
            Value::String(text) => json!({ "text": text }),
            _ => json!({ "formula": bare.as_str().map_or_else(|| bare.to_string(), str::to_owned) }),
        };
        self.is_inexact |= !is_exact(&marked);
        marked
    }
}
