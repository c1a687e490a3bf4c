//! Reads CSV files as people save them, into rows for a table.
//!
//! The table's columns guide the reading: their names show the header and the separator, and their types say what each
//! field must be. A field that can be read in two ways is an error that names its line.

mod fields;
mod numbers;
mod records;
#[cfg(test)]
mod tests;

use std::{borrow::Cow, collections::BTreeSet};

use anyhow::{Context as _, anyhow, bail, ensure};
use clap::{Args, ValueEnum};
use replicator_offline::quoted;
use replicator_terminal::decode;
use serde_json::Value;

use self::{
    fields::{ColumnReader, without_text_mark},
    numbers::DecimalMark,
    records::{Record, Records},
};
use crate::{output::count, sql::protocol::Table};

const SEPARATORS: [char; 4] = [',', ';', '\t', '|'];
/// Among how many records the header is searched.
const HEADER_RECORDS_MAX: usize = 100;
/// Words with which a row of sums below the data begins.
const TOTALS: [&str; 6] = ["total", "totals", "grand total", "sum", "summe", "gesamt"];
/// The characters of the bytes 0x80 to 0x9f in Windows-1252. All other bytes are as in Unicode.
const WINDOWS_1252: &str = "€\u{81}‚ƒ„…†‡ˆ‰Š‹Œ\u{8d}Ž\u{8f}\u{90}‘’“”•–—˜™š›œ\u{9d}žŸ";

/// What a CSV file doesn't always show by itself.
#[derive(Debug, Clone, Default, Args)]
pub(super) struct CsvOptions {
    /// The decimal mark, if the numbers of a CSV file leave it open, as 1,234 does
    #[arg(long, value_enum, value_name = "MARK")]
    decimal: Option<DecimalMark>,
    /// The encoding of a CSV file that isn't in Unicode
    #[arg(long, value_enum, ignore_case = true)]
    encoding: Option<Encoding>,
    /// Leave out this column of a CSV file
    #[arg(long, value_name = "NAME")]
    pub(super) skip_column: Vec<String>,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Encoding {
    /// What Excel writes in Western Europe and America
    #[value(name = "windows-1252", aliases = ["cp1252", "latin1", "iso-8859-1"])]
    Windows1252,
}

/// The rows of a CSV file, ready for the module.
#[derive(Debug)]
pub(super) struct CsvRows {
    /// The statement that inserts one row.
    pub(super) insert: String,
    /// The parameters of `insert`: a line with a JSON array for each row.
    pub(super) values: Vec<u8>,
    /// For each row, the number of its first line in the file.
    pub(super) lines: Vec<usize>,
    pub(super) header_line: usize,
}

impl CsvRows {
    pub(super) fn read(file: &[u8], table: &Table, options: &CsvOptions) -> anyhow::Result<Self> {
        let text = decode_file(file, options.encoding)?;
        let (header, records) = find_header(&text, table)?;
        let mut layout = Layout::of(&header, records.separator, table, options)?;
        let records = records.filter(|record| !record.as_ref().is_ok_and(Record::is_blank));
        layout.find_marks(records.clone().flatten(), options.decimal);
        let mut rows =
            Self { insert: layout.insert(table), values: Vec::new(), lines: Vec::new(), header_line: header.line };
        let mut records = records.peekable();
        while let Some(record) = records.next().transpose()? {
            let values = if records.peek().is_none() { check_is_no_total(&record) } else { Ok(()) };
            let values = values.and_then(|()| layout.read(&record)).with_context(|| format!("line {}", record.line))?;
            serde_json::to_writer(&mut rows.values, &values)?;
            rows.values.push(b'\n');
            rows.lines.push(record.line);
        }
        Ok(rows)
    }
}

fn decode_file(file: &[u8], encoding: Option<Encoding>) -> anyhow::Result<Cow<'_, str>> {
    // A zero byte in the first line is a sign of UTF-16. Later ones are in fields.
    let is_first_line_plain = |text: &&str| !text.lines().next().unwrap_or_default().contains('\0');
    if let Some(text) = str::from_utf8(file).ok().filter(is_first_line_plain) {
        return Ok(text.trim_start_matches('\u{feff}').into());
    }
    let is_unicode = file.contains(&0) || file.starts_with(b"\xef\xbb\xbf");
    match encoding {
        _ if is_unicode => Ok(decode(file)?),
        None => decode(file).map_err(|error| anyhow!("{error}, or give --encoding windows-1252")),
        Some(Encoding::Windows1252) => {
            let special = |byte: u8| WINDOWS_1252.chars().nth(byte.checked_sub(0x80)?.into());
            Ok(file.iter().map(|byte| special(*byte).unwrap_or(char::from(*byte))).collect())
        }
    }
}

/// Finds `wanted` among the names of tables or columns. If none is equal, `First name` also matches `first_name`.
pub(super) fn find_name(names: &[&str], wanted: &str) -> Option<usize> {
    let fold = |name: &str| name.trim().to_lowercase().replace(|c: char| c == '-' || c.is_whitespace(), "_");
    let folded = fold(wanted);
    let equal = names.iter().position(|name| name.eq_ignore_ascii_case(wanted));
    equal.or_else(|| names.iter().position(|name| fold(name) == folded))
}

fn column_names(table: &Table) -> Vec<&str> {
    table.columns.iter().map(|column| column.name.as_str()).collect()
}

/// Returns the first record that names the most columns, with any separator, and the records after it.
fn find_header<'a>(text: &'a str, table: &Table) -> anyhow::Result<(Record<'a>, Records<'a>)> {
    let first_line = text.lines().next().unwrap_or_default().trim_start_matches('"');
    let declared = first_line.split_at_checked(4).filter(|(word, _)| word.eq_ignore_ascii_case("sep="));
    let declared = declared.and_then(|(_, rest)| rest.chars().next());
    let names = column_names(table);
    let mut best: Option<(usize, Record<'a>, Records<'a>)> = None;
    for separator in declared.map_or(SEPARATORS.to_vec(), |separator| vec![separator]) {
        let mut records = Records::new(text, Some(separator));
        for _ in 0..HEADER_RECORDS_MAX {
            // A title needn't be valid CSV.
            let Some(Ok(record)) = records.next() else { continue };
            let named = record.fields.iter().filter_map(|field| find_name(&names, without_text_mark(&field.text).0));
            let named = named.collect::<BTreeSet<_>>().len();
            if named > best.as_ref().map_or(0, |(most, ..)| *most) {
                best = Some((named, record, records.clone()));
            }
        }
    }
    let (_, header, mut records) = best.with_context(|| {
        format!("it has no header with names of the columns of {}: {}", table.name, names.join(", "))
    })?;
    records.separator = records.separator.filter(|_| header.fields.len() > 1 || declared.is_some());
    Ok((header, records))
}

/// Refuses a last row that seems to hold the sums of a report.
fn check_is_no_total(record: &Record<'_>) -> anyhow::Result<()> {
    let Some(first) = record.fields.iter().find(|field| !field.text.is_empty()) else { return Ok(()) };
    let is_total = !first.is_quoted && TOTALS.contains(&first.text.trim_end_matches(':').to_lowercase().as_str());
    ensure!(!is_total, "this seems to be a row of totals: remove it, or put {:?} in quotes", first.text);
    Ok(())
}

/// What each field of a record is for.
struct Layout<'a> {
    /// The columns to fill, each with the position of its field.
    readers: Vec<(usize, ColumnReader<'a>)>,
    /// Positions of the fields that the operator has left out.
    skipped: Vec<usize>,
    /// Number of fields up to the last one that has a name.
    width: usize,
}

impl<'a> Layout<'a> {
    fn of(
        header: &Record<'_>,
        separator: Option<char>,
        table: &'a Table,
        options: &CsvOptions,
    ) -> anyhow::Result<Self> {
        let (names, line) = (column_names(table), header.line);
        let skipped_names: Vec<&str> = options.skip_column.iter().map(String::as_str).collect();
        let has_empty_texts = !header.fields.iter().all(|field| field.is_quoted);
        let mut layout = Self { readers: Vec::new(), skipped: Vec::new(), width: 0 };
        for (position, field) in header.fields.iter().enumerate() {
            let (name, _) = without_text_mark(&field.text);
            if find_name(&skipped_names, name).is_some() {
                layout.skipped.push(position);
            } else if name.is_empty() {
                continue;
            } else if let Some(found) = find_name(&names, name) {
                let is_new = layout.readers.iter().all(|(_, reader)| reader.column.name != names[found]);
                ensure!(is_new, "line {line}: the header has the column {name:?} twice");
                layout.readers.push((position, ColumnReader::new(&table.columns[found], separator, has_empty_texts)));
            } else {
                let (table, names) = (&table.name, names.join(", "));
                bail!(
                    "line {line}: {table} has no column {name:?}, only {names}. Rename it, or give --skip-column {name:?}"
                );
            }
            layout.width = position + 1;
        }
        ensure!(!layout.readers.is_empty(), "all columns are left out");
        Ok(layout)
    }

    /// Sets the decimal mark of each column: the `given` one, or the one that its numbers show, or the one on which the
    /// other columns agree.
    fn find_marks<'r>(&mut self, records: impl Iterator<Item = Record<'r>>, given: Option<DecimalMark>) {
        for record in records.take_while(|_| given.is_none()) {
            for (position, reader) in &mut self.readers {
                record.fields.get(*position).inspect(|field| reader.learn_mark(field));
            }
        }
        let mut shown = self.readers.iter().filter_map(|(_, reader)| reader.mark);
        let common = given.or(shown.next().filter(|first| shown.all(|other| other == *first)));
        self.readers.iter_mut().for_each(|(_, reader)| reader.mark = reader.mark.or(common));
    }

    fn insert(&self, table: &Table) -> String {
        let (names, values): (Vec<_>, Vec<_>) =
            self.readers.iter().map(|(_, reader)| (quoted(&reader.column.name), reader.placeholder())).unzip();
        format!("insert into {} ({}) values ({})", quoted(&table.name), names.join(", "), values.join(", "))
    }

    fn read(&self, Record { fields, .. }: &Record<'_>) -> anyhow::Result<Vec<Value>> {
        ensure!(fields.len() >= self.width, "it has {}, and the header {}", count(fields.len(), "field"), self.width);
        let mut readers = self.readers.iter().peekable();
        let mut values = Vec::with_capacity(self.readers.len());
        for (position, field) in fields.iter().enumerate() {
            let shown = || format!("{:?}", format!("{:.60}", field.text));
            if let Some((_, reader)) = readers.next_if(|(wanted, _)| *wanted == position) {
                let name = &reader.column.name;
                values.push(reader.read(field).map_err(|why| anyhow!("column {name}: {} {why}", shown()))?);
            } else if !field.text.is_empty() && !self.skipped.contains(&position) {
                let advice = match position < self.width {
                    true => "name its column, or give --skip-column \"\"",
                    false => "put fields that contain the separator in quotes",
                };
                bail!("field {}, {}, has no name in the header: {advice}", position + 1, shown());
            }
        }
        Ok(values)
    }
}
