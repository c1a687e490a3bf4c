//! Writes the rows of collections and tables, as JSON lines or CSV.

use std::io::{self, BufWriter, Write};

use clap::ValueEnum;
use indicatif::ProgressBar;
use replicator_offline::{Collection, Packed};
use serde::Serialize;
use serde_json::Value;

use super::{
    cells::CellWriter,
    csv::{CsvStyle, CsvWriter},
};
use crate::{
    Failure,
    import::csv::{ColumnReader, CsvOptions},
    sql::protocol::Column,
};

/// JSON key that names the collection of an exported row.
pub(crate) const COLLECTION: &str = "$collection";
/// How many rows are written between updates of the progress bar.
const PROGRESS_ROWS: u64 = 1_024;
const BUFFER_BYTES: usize = 256 << 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum RowFormat {
    /// One JSON object on each line
    Jsonl,
    /// For spreadsheets
    Csv,
    /// CSV for programs, with all values as they are. A spreadsheet may run them as formulas
    PlainCsv,
}

/// How rows are written.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RowWriter {
    pub(crate) format: RowFormat,
    pub(crate) has_semicolons: bool,
    /// Whether each JSON line names its collection.
    pub(crate) names_collection: bool,
}

impl RowWriter {
    /// Rejects plain CSV with semicolons, which `import` would mistake for a spreadsheet's file.
    pub(crate) fn new(format: RowFormat, has_semicolons: bool) -> Result<Self, Failure> {
        if has_semicolons && format == RowFormat::PlainCsv {
            return Err(Failure::Usage(
                "--semicolons is for spreadsheets, and plain-csv for programs: give one".into(),
            ));
        }
        Ok(Self { format, has_semicolons, names_collection: false })
    }

    pub(super) const fn extension(self) -> &'static str {
        match self.format {
            RowFormat::Jsonl => "jsonl",
            RowFormat::Csv | RowFormat::PlainCsv => "csv",
        }
    }

    pub(super) fn csv_style(self, is_table: bool) -> CsvStyle {
        CsvStyle { has_semicolons: self.has_semicolons, is_plain: self.format == RowFormat::PlainCsv, is_table }
    }

    /// Writes all rows of a collection, and returns its columns.
    pub(super) fn write(self, collection: &Collection, out: impl Write, bar: &ProgressBar) -> io::Result<Vec<String>> {
        let (table, mut out) = (collection.table(), BufWriter::with_capacity(BUFFER_BYTES, out));
        let start = bar.position();
        let mut rows = (1..).zip(table.rows()).map(|(number, row)| {
            if number % PROGRESS_ROWS == 0 || number == collection.rows() {
                bar.set_position(start + number);
            }
            row
        });
        match self.format {
            RowFormat::Csv | RowFormat::PlainCsv => {
                let mut csv = CsvWriter::with_style(&mut out, &table.columns, self.csv_style(false))?;
                let cell = |cell: Option<Packed<'_>>| cell.map_or(Value::Null, Packed::to_cell);
                rows.try_for_each(|row| csv.write_row(row.into_iter().map(cell)))?;
            }
            RowFormat::Jsonl => self.write_lines(&collection.name, &table.columns, rows.map(Ok), &mut out)?,
        }
        out.flush()?;
        Ok(table.columns.clone())
    }

    /// Writes the rows of a table or of a SQL result. `types` has each column's declared type, or None for an
    /// expression. Returns the columns with values that `import` would change or reject.
    pub(crate) fn write_table(
        self,
        name: &str,
        columns: &[String],
        types: &[Option<String>],
        rows: impl Iterator<Item = io::Result<Vec<Value>>>,
        out: impl Write,
    ) -> io::Result<Vec<String>> {
        let (options, type_at) = (CsvOptions::default(), |at: usize| types.get(at).cloned().flatten());
        let typed = |at| Column { declared_type: type_at(at).unwrap_or_default(), ..Column::default() };
        let typed = Vec::from_iter((0..columns.len()).map(typed));
        let mut writers = Vec::from_iter(typed.iter().enumerate().map(|(at, column)| {
            CellWriter::new(ColumnReader::new(column, &options), type_at(at).is_none(), columns.len(), self)
        }));
        let mut cells = |row: Vec<Value>| Vec::from_iter(row.into_iter().zip(&mut writers).map(|(it, to)| to.cell(it)));
        let mut rows = rows.map(|row| row.map(&mut cells));
        let mut out = BufWriter::with_capacity(BUFFER_BYTES, out);
        match self.format {
            RowFormat::Csv | RowFormat::PlainCsv => {
                let mut csv = CsvWriter::with_style(&mut out, columns, self.csv_style(true))?;
                rows.try_for_each(|row| csv.write_row(row?))?;
            }
            RowFormat::Jsonl => {
                let rows = rows.map(|row| Ok(row?.into_iter().map(Some).collect()));
                self.write_lines::<Value>(name, columns, rows, &mut out)?;
            }
        }
        out.flush()?;
        Ok(columns.iter().zip(writers).filter(|(_, writer)| writer.is_inexact).map(|(name, _)| name.clone()).collect())
    }

    fn write_lines<T: Serialize>(
        self,
        name: &str,
        columns: &[String],
        rows: impl Iterator<Item = io::Result<Vec<Option<T>>>>,
        out: &mut impl Write,
    ) -> io::Result<()> {
        let keys: Vec<String> = columns.iter().map(|name| format!("{}:", Value::from(name.as_str()))).collect();
        let (begin, first_separator) = match self.names_collection {
            true => (format!("{{\"{COLLECTION}\":{}", Value::from(name)), ","),
            false => ("{".to_owned(), ""),
        };
        for row in rows {
            out.write_all(begin.as_bytes())?;
            let mut separator = first_separator;
            for (key, cell) in keys.iter().zip(row?).filter_map(|(key, cell)| Some((key, cell?))) {
                out.write_all(separator.as_bytes())?;
                out.write_all(key.as_bytes())?;
                serde_json::to_writer(&mut *out, &cell)?;
                separator = ",";
            }
            out.write_all(b"}\n")?;
        }
        Ok(())
    }
}

/// Returns the warning about a column whose values wouldn't survive a round trip through `import`.
pub(crate) fn inexact_remark(column: &str) -> String {
    format!("{column} has values that an import of this file would change or reject; a SQLite file keeps all values")
}
