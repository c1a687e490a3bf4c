//! Converts SQL values to cells of CSV or JSON lines, so that `import` reads the same values back.
//!
//! `import` goes by a column's declared type, but SQLite can store any value in any column. So a value of another type
//! is marked: by a tag such as `{"$blob": …}` in JSON lines, and by the escapes of [`CsvStyle`] in
//! CSV.

use serde_json::{Value, json};

use super::{RowFormat, RowWriter, csv::CsvStyle};
use crate::import::csv::{ColumnReader, DecimalMark, Dialect, Field, FieldType, Removal};

pub(super) struct CellWriter<'a> {
    /// None for JSON lines.
    style: Option<CsvStyle>,
    reader: ColumnReader<'a>,
    /// The column's declared type. None for an expression, whose numbers and texts need no type marks.
    field_type: Option<FieldType>,
    /// The CSV dialect that `import` will detect in the file.
    dialect: Dialect,
    /// True once a value was written that wouldn't survive a round trip through `import`.
    pub(super) is_inexact: bool,
}

impl<'a> CellWriter<'a> {
    /// `width` is the number of columns. A single-column file has no separator from which `import` could infer the
    /// decimal mark.
    pub(super) fn new(reader: ColumnReader<'a>, is_expression: bool, width: usize, writer: RowWriter) -> Self {
        let (style, separator) = (writer.csv_style(true), Some(if writer.has_semicolons { ';' } else { ',' }));
        let dialect = Dialect {
            separator: separator.filter(|_| width > 1),
            decimal: DecimalMark::usual_with(separator),
            removals: Vec::from_iter((!style.is_plain).then_some(Removal::Marks)),
            quotes_all: false,
        };
        Self {
            style: (writer.format != RowFormat::Jsonl).then_some(style),
            field_type: (!is_expression).then_some(reader.field_type),
            reader,
            dialect,
            is_inexact: false,
        }
    }

    /// Converts a SQL value to a cell. `value` is null, a number, a string, `{"blob": HEX}` or `{"real": "inf"}`.
    pub(super) fn cell(&mut self, value: Value) -> Value {
        use FieldType::{Blob, Integer, Numeric, Real, Text};
        let (is_plain, is_alone) = (self.style.is_some_and(|style| style.is_plain), self.dialect.separator.is_none());
        let (blob, infinity) = (value["blob"].as_str(), value["real"].as_str());
        match (&value, self.field_type, self.style) {
            (Value::Null, ..) => {
                // In a single-column plain file, null is an empty line, which `import` skips without
                // `--format plain-csv`.
                self.is_inexact |= is_alone && is_plain;
                value
            }
            (Value::String(_), None | Some(Text), _) => value,
            (Value::Number(number), None | Some(Integer | Numeric), _) if !number.is_f64() => value,
            (Value::Number(number), None | Some(Real | Numeric), Some(style))
                if is_alone && !is_plain && number.is_f64() =>
            {
                let text = style.field(&value).0.into_owned();
                // `1.234` could be read as 1234, so append a zero: `1.2340` is unambiguous.
                let padded = text.find('e').map_or_else(|| format!("{text}0"), |_| text.replace('e', "0e"));
                let is_ambiguous = matches!(DecimalMark::readings(&text), [Some(point), Some(comma)] if point != comma);
                if is_ambiguous { json!({ "verbatim": padded }) } else { value }
            }
            (Value::Number(_), None | Some(Real | Numeric), _) => value,
            (_, None | Some(Real | Numeric), _) if infinity.is_some() => infinity.into(),
            (_, Some(Blob), _) if blob.is_some() && !is_plain => blob.into(),
            (_, _, Some(style)) => self.csv_cell(style, &value),
            (Value::String(_), Some(Blob), _) => json!({ "$text": value }),
            (_, Some(Real | Numeric), _) if value == "inf" || value == "-inf" => json!({ "$text": value }),
            _ if blob.is_some() => json!({ "$blob": blob }),
            _ if infinity.is_some() => json!({ "$real": infinity }),
            _ => value,
        }
    }

    /// Returns the simplest CSV cell that `import` reads back as `exact`. Sets `is_inexact` if there is none.
    fn csv_cell(&mut self, style: CsvStyle, exact: &Value) -> Value {
        let is_exact = |cell: &Value| {
            let (text, is_quoted) = style.field(cell);
            self.reader.read(&Field { text, is_quoted }, &self.dialect).is_ok_and(|read| read == *exact)
        };
        let blob = exact["blob"].as_str().map(|digits| format!("\\x{digits}").into());
        let bare = blob.unwrap_or_else(|| exact.get("real").unwrap_or(exact).clone());
        if is_exact(&bare) {
            return bare;
        }
        let mut marked = match exact {
            Value::String(text) => json!({ "text": text }),
            _ => json!({ "formula": bare.as_str().map_or_else(|| bare.to_string(), str::to_owned) }),
        };
        // `import` reads `1,5` as a number even after an apostrophe, so fall back to the formula `=""&"1,5"`. That form
        // can't hold a quote.
        if let Some(text) = exact.as_str().filter(|text| !is_exact(&marked) && !style.is_plain && !text.contains('"')) {
            marked = json!({ "verbatim": format!("=\"\"&\"{text}\"") });
        }
        self.is_inexact |= !is_exact(&marked);
        marked
    }
}
