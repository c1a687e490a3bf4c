//! Reads CSV files as people save them, into rows for a table.
//!
//! The table's columns guide the reading: their names show the header and the separator, and their types say what each
//! field must be. A field that can be read in two ways is an error that names its line.
//!
//! A *plain* file is one that a program has written, such as PostgreSQL: its fields are taken exactly as they are. Other
//! files may have been through a spreadsheet or an editor, which add spaces, marks and empty rows.

pub(super) mod dates;
mod fields;
mod header;
mod numbers;
mod records;
#[cfg(test)]
mod tests;

use std::borrow::Cow;

use anyhow::{Context as _, anyhow, bail, ensure};
use clap::{Args, ValueEnum};
use replicator_offline::quoted;
use replicator_terminal::decode;
use serde_json::Value;

use self::{
    fields::without_text_mark,
    numbers::DecimalMark,
    records::{Record, Records},
};
pub(crate) use self::{
    fields::{ColumnReader, Dialect, FieldType, blob, needs_quotes},
    records::Field,
};
use super::rows::Rows;
use crate::{export::RowFormat, output::count, sql::protocol::Table};

/// Words with which a row of sums below the data begins.
const TOTALS: [&str; 6] = ["total", "totals", "grand total", "sum", "summe", "gesamt"];
/// The characters of the bytes 0x80 to 0x9f in Windows-1252. All other bytes are as in Unicode.
const WINDOWS_1252: &str = "€\u{81}‚ƒ„…†‡ˆ‰Š‹Œ\u{8d}Ž\u{8f}\u{90}‘’“”•–—˜™š›œ\u{9d}žŸ";

/// What a CSV file doesn't always show by itself.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct CsvOptions {
    /// How the rows are written. Default: as the file's first line suggests
    #[arg(long, value_enum)]
    pub(super) format: Option<RowFormat>,
    /// The word that stands for null without quotes, such as '\N' or NULL. With '', no word does
    #[arg(long, value_name = "WORD", allow_hyphen_values = true)]
    null: Option<String>,
    /// Convert dates that are written in this format of strftime, such as '%d.%m.%Y %H:%M'
    #[arg(long, value_name = "FORMAT")]
    date_format: Vec<String>,
    /// Read this column as dates, although its type is another
    #[arg(long, value_name = "NAME")]
    date_column: Vec<String>,
    /// Neither check nor convert the fields of this column
    #[arg(long, value_name = "NAME")]
    as_is: Vec<String>,
    /// The decimal mark, if the numbers of a CSV file leave it open, as 1,234 does
    #[arg(long, value_enum, value_name = "MARK")]
    decimal: Option<DecimalMark>,
    /// The encoding of a CSV file that isn't in Unicode
    #[arg(long, value_enum, ignore_case = true)]
    encoding: Option<Encoding>,
    /// The line of the header, from 1. All lines above it are left out. Default: the line that names the most columns
    #[arg(long, value_name = "N")]
    header_line: Option<usize>,
    /// Leave out this column of a CSV file
    #[arg(long, value_name = "NAME")]
    pub(super) skip_column: Vec<String>,
}

impl CsvOptions {
    /// Whether an option is only for CSV.
    pub(super) const fn needs_csv(&self) -> bool {
        self.header_line.is_some()
            || self.null.is_some()
            || self.decimal.is_some()
            || !self.date_format.is_empty()
            || !self.date_column.is_empty()
    }
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Encoding {
    /// What Excel writes in Western Europe and America
    #[value(name = "windows-1252", aliases = ["cp1252", "latin1", "iso-8859-1"])]
    Windows1252,
}

pub(crate) fn read(file: &[u8], table: &Table, options: &CsvOptions) -> anyhow::Result<Rows> {
    let text = decode_file(file, options)?;
    let (header, mut records) = header::find(&text, table, options.header_line)?;
    let is_declared_plain = options.format == Some(RowFormat::PlainCsv);
    let is_plain = is_declared_plain || options.format.is_none() && header.line == 1 && header::seems_plain(file);
    let has_empty_texts = is_declared_plain || !header::quotes_nulls(&header, records.clone());
    records.keeps_spaces = is_plain || options.null.as_deref() == Some("\\N");
    let mut layout =
        Layout::of(&header, Dialect { separator: records.separator, is_plain, has_empty_texts }, table, options)?;
    let may_be_row = |record: &Record<'_>| options.header_line.is_none() && layout.fits(record);
    let titles = header::check_titles(Records::new(&text, records.separator), &header, may_be_row)?;
    let may_be_null = layout.readers.iter().all(|(_, it)| !it.column.not_null && !it.column.is_key);
    let (width, has_rows_of_nulls) = (layout.width, is_declared_plain || is_plain && may_be_null && layout.width > 1);
    let texts = layout.readers.iter().filter(|(_, reader)| reader.is_textual()).map(|(position, _)| *position);
    let texts: Vec<usize> = texts.collect();
    // A program writes spaces only for a text. Other blank lines are an editor's, and must not become rows of nulls.
    let is_row = |record: &Record<'_>| {
        let mut spaces = record.fields.iter().enumerate().filter(|(_, field)| !field.text.is_empty()).peekable();
        !record.is_blank(has_empty_texts)
            || record.fields.len() == width
                && if spaces.peek().is_some() {
                    is_plain && spaces.all(|(at, _)| texts.contains(&at))
                } else {
                    has_rows_of_nulls
                }
    };
    let mut rows = Rows { insert: layout.insert(table), header_line: header.line, ..Rows::default() };
    rows.remarks.extend(titles);
    rows.columns.extend(layout.readers.iter().map(|(_, reader)| (reader.column.name.clone(), None)));
    if may_be_null
        && !has_rows_of_nulls
        && let Some(Record { line, .. }) = records.clone().flatten().find(|it| it.fields.len() == width && !is_row(it))
    {
        rows.remarks
            .push(format!("empty lines, such as line {line}, are left out; --format plain-csv takes them as rows"));
    }
    if !is_plain && options.format.is_none() {
        // Our exports begin with a byte order mark, and mean their apostrophes as marks.
        let expects_marks = file.starts_with("\u{feff}".as_bytes());
        rows.remarks.extend(layout.find_changed_text(records.clone(), expects_marks).map(|line| {
            format!("spaces and marks around texts are removed, as in line {line}; --format plain-csv keeps them")
        }));
    }
    if options.date_format.iter().any(|format| format.contains("%y") || format.contains("%D")) {
        rows.remarks.push("years of two digits are taken as 1969 to 2068".to_owned());
    }
    let records = records.filter(|record| record.as_ref().map_or(true, is_row));
    layout.find_marks(records.clone().flatten(), options.decimal);
    let mut records = records.peekable();
    let mut is_guess_untold = is_plain && !is_declared_plain;
    while let Some(record) = records.next().transpose()? {
        if is_guess_untold && (record.is_blank(has_empty_texts) || record.fields.iter().any(Field::has_bare_spaces)) {
            let kept = "spaces around texts and rows of nulls are kept";
            rows.remarks.push(format!("{kept}, as in line {}; --format csv removes them", record.line));
            is_guess_untold = false;
        }
        let values = if records.peek().is_none() && !is_declared_plain { check_is_no_total(&record) } else { Ok(()) };
        rows.push(
            record.line,
            &values.and_then(|()| layout.read(&record)).with_context(|| format!("line {}", record.line))?,
        );
    }
    rows.remarks.extend(layout.readers.into_iter().filter_map(|(_, reader)| reader.remark.into_inner()));
    Ok(rows)
}

pub(super) fn decode_file<'a>(file: &'a [u8], options: &CsvOptions) -> anyhow::Result<Cow<'a, str>> {
    // A zero byte in the first line is a sign of UTF-16. Later ones are in fields.
    let is_first_line_plain = |text: &&str| !text.lines().next().unwrap_or_default().contains('\0');
    if let Some(text) = str::from_utf8(file).ok().filter(is_first_line_plain) {
        return Ok(text.trim_start_matches('\u{feff}').into());
    }
    let is_unicode = file.contains(&0) || file.starts_with(b"\xef\xbb\xbf");
    match options.encoding {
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

/// Refuses a last row that seems to hold the sums of a report.
fn check_is_no_total(record: &Record<'_>) -> anyhow::Result<()> {
    let Some(first) = record.fields.iter().find(|field| !field.text.is_empty()) else { return Ok(()) };
    ensure!(
        first.is_quoted || !is_total(&first.text),
        "this seems to be a row of totals: remove it, or put {:?} in quotes",
        first.text
    );
    Ok(())
}

fn is_total(text: &str) -> bool {
    TOTALS.iter().any(|word| word.eq_ignore_ascii_case(text.trim_end_matches(':')))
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
    fn of(header: &Record<'_>, dialect: Dialect, table: &'a Table, options: &'a CsvOptions) -> anyhow::Result<Self> {
        let (names, line) = (column_names(table), header.line);
        let skipped_names: Vec<&str> = options.skip_column.iter().map(String::as_str).collect();
        for name in options.date_column.iter().chain(&options.as_is) {
            ensure!(find_name(&names, name).is_some(), "{} has no column {name:?}", table.name);
        }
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
                layout.readers.push((position, ColumnReader::new(&table.columns[found], dialect, options)));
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

    /// Returns the first line with a text that only a plain file would keep as it is.
    fn find_changed_text(&self, mut records: Records<'_>, expects_marks: bool) -> Option<usize> {
        let keeps_spaces = std::mem::replace(&mut records.keeps_spaces, true);
        let has_change = |record: &Record<'_>| {
            let texts = self.readers.iter().filter(|(_, reader)| reader.is_textual());
            texts.filter_map(|(at, reader)| Some((record.fields.get(*at)?, reader))).any(|(field, reader)| {
                !keeps_spaces && field.has_bare_spaces() || !expects_marks && reader.finds_mark(&field.text)
            })
        };
        records.flatten().filter(|record| !record.is_blank(false)).find(has_change).map(|record| record.line)
    }

    fn insert(&self, table: &Table) -> String {
        let (names, values): (Vec<_>, Vec<_>) =
            self.readers.iter().map(|(_, reader)| (quoted(&reader.column.name), reader.placeholder())).unzip();
        format!("insert into {} ({}) values ({})", quoted(&table.name), names.join(", "), values.join(", "))
    }

    /// Whether a record has a valid field for each column.
    fn fits(&self, Record { fields, .. }: &Record<'_>) -> bool {
        self.readers.iter().all(|(position, reader)| fields.get(*position).is_some_and(|field| reader.fits(field)))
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
