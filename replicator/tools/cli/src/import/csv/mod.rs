//! Parses CSV files from spreadsheets and databases into rows for a table.
//!
//! The table's schema guides the parser: column names identify the header and the separator, and column types determine
//! how fields are parsed. One [`Dialect`] applies to the whole file. `docs/reference/csv.md` has the rules.

pub(super) mod dates;
mod dialect;
mod fields;
mod header;
mod insert;
mod numbers;
mod records;
#[cfg(test)]
mod tests;

use std::borrow::Cow;

use anyhow::{Context as _, anyhow, bail, ensure};
use clap::Args;
use replicator_terminal::{Cause, Encoding, UTF_8, decode_as};
use serde_json::Value;

pub(crate) use self::{
    dialect::{Dialect, Removal},
    fields::{ColumnReader, FieldType, blob, needs_quotes},
    insert::{default_of, insert_into},
    numbers::DecimalMark,
    records::Field,
};
use self::{
    header::{Header, declared_separator},
    records::{Record, Records},
};
use super::rows::Rows;
use crate::{export::RowFormat, output::count, sql::protocol::Table};

/// Labels that suggest that the last row holds totals instead of data.
const TOTALS: [&str; 6] = ["total", "totals", "grand total", "sum", "summe", "gesamt"];

/// What a CSV file doesn't always show by itself.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct CsvOptions {
    /// How the rows are written. Default: as the file's first line suggests
    #[arg(long, value_enum)]
    pub(super) format: Option<RowFormat>,
    /// The character between the fields of a CSV file, or `tab`. Default: the one between the names of the header
    #[arg(long, value_name = "CHARACTER", value_parser = |text: &str| text.replace("tab", "\t").parse::<char>())]
    separator: Option<char>,
    /// What isn't data in a CSV file. Default: as --format says, or as the header shows
    #[arg(long, value_enum, value_name = "WHAT,…", value_delimiter = ',')]
    remove: Vec<Removal>,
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
    /// The encoding of a CSV file that isn't in Unicode, such as windows-1252, which Excel writes in Western Europe and
    /// America, windows-1251 or shift_jis
    #[arg(long, value_parser = parse_encoding)]
    encoding: Option<&'static Encoding>,
    /// The line of the header, from 1. All lines above it are left out. Default: the first line of column names
    #[arg(long, value_name = "N")]
    header_line: Option<usize>,
    /// Leave out this column of a CSV file
    #[arg(long, value_name = "NAME")]
    pub(super) skip_column: Vec<String>,
}

impl CsvOptions {
    /// Whether any option is set that applies only to CSV, and not to JSON lines.
    pub(super) const fn needs_csv(&self) -> bool {
        self.header_line.is_some()
            || self.separator.is_some()
            || !self.remove.is_empty()
            || self.null.is_some()
            || self.decimal.is_some()
            || !self.date_format.is_empty()
            || !self.date_column.is_empty()
    }

    /// Decodes a file of rows, or a dump.
    pub(super) fn decode<'a>(&self, file: &'a [u8]) -> anyhow::Result<Cow<'a, str>> {
        decode_as(file, self.encoding_of(file).unwrap_or(UTF_8)).map_err(|error| match error.cause {
            Cause::Malformed(_) => anyhow!("{error}, or name its encoding, as in --encoding windows-1252"),
            Cause::ContradictsMark(_) | Cause::ZeroByte => error.into(),
        })
    }

    /// Returns `--encoding`, unless `file` is in Unicode. One command may import files of both kinds, and UTF-8 that is
    /// read in a code page gives wrong letters instead of an error.
    fn encoding_of(&self, file: &[u8]) -> Option<&'static Encoding> {
        // Text in a multi-byte encoding, such as GBK or UTF-16, is often valid UTF-8 too.
        let is_utf8 = |given: &'static Encoding| given.is_single_byte() && str::from_utf8(file).is_ok();
        self.encoding.filter(|given| Encoding::for_bom(file).is_none() && !is_utf8(given))
    }
}

fn parse_encoding(label: &str) -> Result<&'static Encoding, &'static str> {
    Encoding::for_label_no_replacement(label.as_bytes())
        .ok_or("expected a name of the WHATWG Encoding Standard, such as windows-1252, iso-8859-2 or shift_jis")
}

pub(crate) fn read(file: &[u8], table: &Table, options: &CsvOptions) -> anyhow::Result<Rows> {
    let text = options.decode(file)?;
    let header = Header::find(&text, table, options)?;
    let columns = header.columns.iter().map(|(at, column)| (*at, ColumnReader::new(column, options))).collect();
    let mut reader = RowReader { dialect: Dialect::of(file, &header, options), header, columns, options };
    reader.dialect.decimal = Some(options.decimal.map_or_else(|| reader.find_decimal_mark(), Ok)?);
    let values = reader.header.columns.iter().map(|(_, column)| {
        let default = default_of(column).filter(|_| column.not_null);
        (*column, default.map_or_else(|| "?".to_owned(), |default| format!("coalesce(?, {default})")))
    });
    let mut rows = Rows { header_line: reader.header.names.line, ..insert_into(table, values) };
    rows.remarks.push(format!("read as {}", reader.dialect.flags(rows.header_line, options)));
    if options.encoding.is_some() && options.encoding_of(file).is_none() && !text.is_ascii() {
        rows.remarks.push("the file is in Unicode, so --encoding doesn't apply to it".to_owned());
    }
    rows.remarks.extend(reader.check_titles(&text)?);
    if options.date_format.iter().any(|format| format.contains("%y") || format.contains("%D")) {
        rows.remarks.push("years of two digits are taken as 1969 to 2068".to_owned());
    }
    reader.read_into(&mut rows)?;
    Ok(rows)
}

/// Returns the position of `wanted` in `names`, ignoring case. Without an exact match, `First name` matches
/// `first_name`.
pub(super) fn find_name(names: &[&str], wanted: &str) -> Option<usize> {
    let fold = |name: &str| name.trim().to_lowercase().replace(|c: char| c == '-' || c.is_whitespace(), "_");
    let folded = fold(wanted);
    let equal = names.iter().position(|name| name.eq_ignore_ascii_case(wanted));
    equal.or_else(|| names.iter().position(|name| fold(name) == folded))
}

struct RowReader<'a> {
    header: Header<'a>,
    dialect: Dialect,
    /// The reader of each column, with the position of its field.
    columns: Vec<(usize, ColumnReader<'a>)>,
    options: &'a CsvOptions,
}

impl RowReader<'_> {
    /// Infers the decimal mark from the first unambiguous number, or else from the separator. Fails if a number such as
    /// `1,234` stays ambiguous. The separator can only decide that it is a fraction, and other numbers can't override
    /// that.
    fn find_decimal_mark(&self) -> anyhow::Result<DecimalMark> {
        let (usual, mut shown, mut usual_fraction, mut undecided) = (self.dialect.decimal, None, None, None);
        let mut shown_as_is = None;
        for Record { line, fields } in self.header.rows.clone().flatten() {
            for (at, reader) in &self.columns {
                let Some(text) = fields.get(*at).and_then(|field| reader.number_with_mark(field)) else { continue };
                match DecimalMark::readings(text) {
                    [Some(_), None] if reader.is_as_is => shown_as_is = Some(DecimalMark::Point),
                    _ if reader.is_as_is => {}
                    [Some(_), None] => shown = shown.or(Some(DecimalMark::Point)),
                    [None, Some(_)] => shown = shown.or(Some(DecimalMark::Comma)),
                    [Some(point), Some(comma)] if point != comma => {
                        let is_fraction = reader.field_type != FieldType::Integer
                            && usual.is_some_and(|mark| text.contains(mark.character()));
                        let first = if is_fraction { &mut usual_fraction } else { &mut undecided };
                        first.get_or_insert_with(|| {
                            format!("line {line}: {} can mean {point} or {comma}", reader.describe(&fields[*at]))
                        });
                    }
                    _ => {}
                }
            }
            if let Some(mark) = shown.filter(|_| shown == usual) {
                return Ok(mark);
            }
        }
        let shown = shown.or(shown_as_is.filter(|_| undecided.is_some()));
        match if shown.is_some() { usual_fraction } else { undecided } {
            Some(ambiguity) => bail!("{ambiguity}: give --decimal point or --decimal comma"),
            None => Ok(shown.or(usual).unwrap_or(DecimalMark::Point)),
        }
    }

    /// Returns a note about the skipped lines above the header. Fails if such a line looks like data:
    ///
    /// - It matches the column types and has several values, or directly precedes the header of a single-column file.
    /// - It begins with a number, and an earlier line contains a column name.
    fn check_titles(&self, text: &str) -> anyhow::Result<Option<String>> {
        let line = self.header.names.line;
        let records = Records::new(text, self.dialect.separator).skip(declared_separator(text).is_some().into());
        let titles = Vec::from_iter(records.flatten().take_while(|it| it.line < line).filter(|it| !it.is_blank()));
        for title @ Record { line: row, fields } in titles.iter().filter(|_| self.options.header_line.is_none()) {
            let is_full = if self.header.width() == 1 { row + 1 == line } else { title.filled().count() > 1 };
            let is_number = fields[0].text.split([';', ',']).next().is_some_and(|it| it.parse::<u64>().is_ok());
            let fits = self.columns.iter().all(|(at, reader)| fields.get(*at).is_some_and(|it| reader.fits(it)));
            ensure!(
                !(is_full && fits || self.header.rival_line.is_some_and(|rival| rival < *row) && is_number),
                "line {row} seems to be a row, but the header is in line {line}: move it below, or give \
                 --header-line {line}"
            );
        }
        let (first, lines) = (titles.iter().flat_map(Record::filled).next(), count(titles.len(), "line"));
        Ok(first.map(|first| format!("left out: {lines} above the header, beginning with \"{first:.60}\"")))
    }

    fn read_into(&self, rows: &mut Rows) -> anyhow::Result<()> {
        let (mut doubts, mut empty_line, mut last) = (vec![None; self.columns.len()], None, None);
        for record in self.header.rows.clone() {
            let record = record?;
            let line = record.line;
            if !self.is_row(&record) {
                empty_line = empty_line.or((record.fields.len() == self.header.width()).then_some(line));
                continue;
            }
            rows.push(line, &self.read_row(&record).with_context(|| format!("line {line}"))?);
            for ((at, reader), doubt) in self.columns.iter().zip(&mut doubts).filter(|(_, doubt)| doubt.is_none()) {
                let field = &record.fields[*at];
                let remark = |flag| format!("line {line}: {} stays a text; see {flag}", reader.describe(field));
                *doubt = reader.flag_for_doubt(field, &self.dialect).map(remark);
            }
            last = Some(record);
        }
        rows.remarks.extend(doubts.into_iter().flatten());
        let empty_line = empty_line.filter(|_| self.header.allows_null_rows());
        rows.remarks.extend(empty_line.map(|line| format!("empty rows, such as line {line}, are left out")));
        let is_total = |text: &str| TOTALS.contains(&text.to_lowercase().trim_end_matches(':'));
        let total = last.filter(|last| last.filled().next().is_some_and(is_total));
        rows.remarks.extend(total.map(|it| format!("line {} is imported as a row, but may hold totals", it.line)));
        Ok(())
    }

    /// Whether `record` is a data row, and not a blank line to skip. Unquoted spaces count as a value only in text
    /// columns.
    fn is_row(&self, record @ Record { fields, .. }: &Record<'_>) -> bool {
        let keeps = |removal| !self.dialect.removes(removal);
        let has_empty_texts = !self.dialect.quotes_all || fields.len() == 1 || keeps(Removal::EmptyRows);
        if !record.is_blank() || has_empty_texts && fields.iter().any(|field| field.is_quoted) {
            return true;
        }
        fields.len() == self.header.width()
            && if fields.iter().any(Field::has_bare_spaces) {
                keeps(Removal::Spaces)
                    && self.columns.iter().all(|(at, it)| it.is_textual || fields[*at].text.is_empty())
            } else {
                keeps(Removal::EmptyRows)
            }
    }

    fn read_row(&self, Record { fields, .. }: &Record<'_>) -> anyhow::Result<Vec<Value>> {
        let (width, known) = (self.header.width(), &self.header.known);
        ensure!(fields.len() >= width, "it has {}, and the header {width}", count(fields.len(), "field"));
        let mut unnamed = (0..fields.len()).filter(|at| fields.len() > known.len() && !known.contains(at));
        if let Some(at) = unnamed.find(|at| !fields[*at].trimmed().is_empty()) {
            let advice = match at < width {
                true => "name its column, or give --skip-column \"\"",
                false => "put fields that contain the separator in quotes",
            };
            bail!("field {}, {:?}, has no name in the header: {advice}", at + 1, format!("{:.60}", fields[at].text));
        }
        let mut values = Vec::with_capacity(self.columns.len());
        for (field, reader) in self.columns.iter().map(|(at, reader)| (&fields[*at], reader)) {
            values.push(reader.read(field, &self.dialect).map_err(|why| anyhow!("{} {why}", reader.describe(field)))?);
        }
        Ok(values)
    }
}
