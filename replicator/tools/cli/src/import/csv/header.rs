//! Finds the header of a CSV file, and with it the separator: only the right separator splits a line into column names.

use std::cmp::Reverse;

use anyhow::{Context as _, ensure};

use super::{
    CsvOptions,
    fields::without_text_mark,
    find_name,
    records::{Field, Record, Records},
};
use crate::sql::protocol::{Column, Table};

const SEPARATORS: [char; 4] = [',', ';', '\t', '|'];
/// Number of leading records in which the header is searched.
const HEADER_RECORDS_MAX: usize = 100;

pub(super) struct Header<'a> {
    pub(super) names: Record<'a>,
    /// Number of the first line that contains any column name, which may be above the chosen header.
    pub(super) rival_line: Option<usize>,
    /// The records below the header.
    pub(super) rows: Records<'a>,
    /// The columns to fill, each with the position of its field.
    pub(super) columns: Vec<(usize, &'a Column)>,
    /// Positions of the header fields that have a name, or that `--skip-column` excludes.
    pub(super) known: Vec<usize>,
}

impl<'a> Header<'a> {
    /// Picks as the header the first line with several names, all of them known. Otherwise picks the line with the most
    /// column names: a single-column header, or a header whose unknown column is then reported.
    pub(super) fn find(text: &'a str, table: &'a Table, options: &CsvOptions) -> anyhow::Result<Self> {
        let columns = Vec::from_iter(table.columns.iter().map(|column| column.name.as_str()));
        let skipped = Vec::from_iter(options.skip_column.iter().map(String::as_str));
        let (given, declared) = (options.header_line, options.separator.or_else(|| declared_separator(text)));
        let mut candidates = Vec::new();
        for separator in declared.map_or(SEPARATORS.to_vec(), |separator| vec![separator]) {
            let mut records = Records::new(text, Some(separator));
            for _ in 0..given.unwrap_or(HEADER_RECORDS_MAX).min(text.len()) {
                // Skip parse errors, because a title line above the header needn't be valid CSV.
                let Some(Ok(record)) = records.next() else { continue };
                let names = || record.fields.iter().map(name_in).filter(|name| !name.is_empty());
                let named = names().filter(|name| find_name(&columns, name).is_some()).count();
                let is_known = |name| find_name(&columns, name).or(find_name(&skipped, name)).is_some();
                let rank = if names().count() > 1 && names().all(is_known) { usize::MAX } else { named };
                if named > 0 && given.is_none_or(|line| line == record.line) {
                    candidates.push((rank, record, records.clone()));
                }
            }
        }
        let rival_line = candidates.iter().map(|(_, record, _)| record.line).min();
        let best = candidates.into_iter().min_by_key(|(rank, record, _)| (Reverse(*rank), record.line));
        let (_, names, mut rows) = best.with_context(|| {
            let subject = given.map_or_else(|| "it has".to_owned(), |line| format!("line {line} of --header-line is"));
            format!("{subject} no header with names of the columns of {}: {}", table.name, columns.join(", "))
        })?;
        rows.separator = rows.separator.filter(|_| names.fields.len() > 1 || declared.is_some());
        let (line, mut header) = (names.line, Self { names, rival_line, rows, columns: Vec::new(), known: Vec::new() });
        header.assign_columns(table, &columns, &skipped).with_context(|| format!("line {line}"))?;
        for name in options.date_column.iter().chain(&options.as_is) {
            ensure!(find_name(&columns, name).is_some(), "{} has no column {name:?}", table.name);
        }
        Ok(header)
    }

    fn assign_columns(&mut self, table: &'a Table, names: &[&str], skipped: &[&str]) -> anyhow::Result<()> {
        for (position, name) in self.names.fields.iter().map(name_in).enumerate() {
            let is_skipped = find_name(skipped, name).is_some();
            self.known.extend((is_skipped || !name.is_empty()).then_some(position));
            if !is_skipped && !name.is_empty() {
                let found = find_name(names, name).with_context(|| {
                    let (table, names) = (&table.name, names.join(", "));
                    format!("{table} has no column {name:?}, only {names}. Rename it, or give --skip-column {name:?}")
                })?;
                let is_new = self.columns.iter().all(|(_, column)| column.name != names[found]);
                ensure!(is_new, "the header has the column {name:?} twice");
                self.columns.push((position, &table.columns[found]));
            }
        }
        ensure!(!self.columns.is_empty(), "all columns are left out");
        Ok(())
    }

    /// Returns the number of header fields, without trailing unnamed fields.
    pub(super) fn width(&self) -> usize {
        self.known.last().map_or(0, |last| last + 1)
    }

    /// Whether the table can have a row with null in all of the header's columns.
    pub(super) fn allows_null_rows(&self) -> bool {
        self.columns.iter().all(|(_, column)| !column.not_null && !column.is_key)
    }
}

/// Reads Excel's first line `sep=;`.
pub(super) fn declared_separator(text: &str) -> Option<char> {
    let (word, rest) = text.lines().next()?.trim_start_matches('"').split_at_checked(4)?;
    rest.chars().next().filter(|_| word.eq_ignore_ascii_case("sep="))
}

fn name_in<'a>(field: &'a Field<'_>) -> &'a str {
    without_text_mark(field.trimmed()).0
}
