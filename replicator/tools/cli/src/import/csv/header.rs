//! Finds the header of a CSV file, and what it shows about the program that wrote the file.
//!
//! Reports have titles above their header, and these lines are skipped. A line that may be a row must never be.

use std::collections::BTreeSet;

use anyhow::{Context as _, bail};

use super::{
    column_names,
    fields::without_text_mark,
    find_name,
    records::{Field, Record, Records},
};
use crate::{output::count, sql::protocol::Table};

const SEPARATORS: [char; 4] = [',', ';', '\t', '|'];
/// Among how many records the header is searched.
const HEADER_RECORDS_MAX: usize = 100;

/// Returns the first record that names the most columns, with any separator, and the records after it. Looks only at the
/// `given` line, if there is one.
pub(super) fn find<'a>(
    text: &'a str,
    table: &Table,
    given: Option<usize>,
) -> anyhow::Result<(Record<'a>, Records<'a>)> {
    let first_line = text.lines().next().unwrap_or_default().trim_start_matches('"');
    let declared = first_line.split_at_checked(4).filter(|(word, _)| word.eq_ignore_ascii_case("sep="));
    let declared = declared.and_then(|(_, rest)| rest.chars().next());
    let names = column_names(table);
    // Each record that names a column: with how many it names, and the records after it.
    let mut candidates: Vec<(usize, Record<'a>, Records<'a>)> = Vec::new();
    for separator in declared.map_or(SEPARATORS.to_vec(), |separator| vec![separator]) {
        let mut records = Records::new(text, Some(separator));
        for _ in 0..given.unwrap_or(HEADER_RECORDS_MAX).min(text.len()) {
            // A title needn't be valid CSV.
            let Some(Ok(record)) = records.next() else { continue };
            let named = record.fields.iter().filter_map(|field| find_name(&names, without_text_mark(&field.text).0));
            let named = named.collect::<BTreeSet<_>>().len();
            candidates.extend(
                (named > 0 && given.is_none_or(|line| line == record.line)).then(|| (named, record, records.clone())),
            );
        }
    }
    candidates.sort_by_key(|(_, record, _)| record.line);
    let most = candidates.iter().map(|(named, ..)| *named).max();
    let best = candidates.iter().position(|(named, ..)| Some(*named) == most).with_context(|| {
        let subject = given.map_or_else(|| "it has".to_owned(), |line| format!("line {line} of --header-line is"));
        format!("{subject} no header with names of the columns of {}: {}", table.name, names.join(", "))
    })?;
    let (_, header, mut records) = candidates.remove(best);
    let has_rows = |(_, other, after): &&(usize, Record<'_>, Records<'_>)| {
        let next = after.clone().flatten().find(|record| !record.is_blank(false));
        // A title such as `Date,2026-12-31` names a column too.
        let has_value = other.fields.iter().any(|field| {
            field.text.starts_with(|c: char| c.is_ascii_digit()) && find_name(&names, &field.text).is_none()
        });
        !has_value && next.is_some_and(|row| row.line < header.line && row.fields.len() == other.fields.len())
    };
    if let Some((_, first, _)) = candidates.iter().filter(|(_, other, _)| other.line < header.line).find(has_rows) {
        let (first, line) = (first.line, header.line);
        bail!(
            "lines {first} and {line} are both headers: import each part as a file of its own, or give --header-line {line}"
        );
    }
    records.separator = records.separator.filter(|_| header.fields.len() > 1 || declared.is_some());
    Ok((header, records))
}

/// Returns a remark on the `records` above the `header`, if there are any. Fails if one may be a row: it `fits` the types
/// of the columns, and fills more than one. In a file of one column, only an empty line sets a title apart.
pub(super) fn check_titles(
    records: Records<'_>,
    header: &Record<'_>,
    fits: impl Fn(&Record<'_>) -> bool,
) -> anyhow::Result<Option<String>> {
    let line = header.line;
    let is_title =
        |record: &Record<'_>| !record.is_blank(false) && !record.fields[0].text.to_lowercase().starts_with("sep=");
    let titles = Vec::from_iter(records.flatten().take_while(|record| record.line < line).filter(is_title));
    let filled = |record: &Record<'_>| record.fields.iter().filter(|field| !field.text.is_empty()).count();
    let is_full = |record: &Record<'_>| if filled(header) == 1 { record.line + 1 == line } else { filled(record) > 1 };
    if let Some(row) = titles.iter().find(|record| is_full(record) && fits(record)) {
        let row = row.line;
        bail!(
            "line {row} seems to be a row, but the header is in line {line}: move it below, or give --header-line {line}"
        );
    }
    let first_text = titles.iter().flat_map(|title| &title.fields).find(|field| !field.text.is_empty());
    let lines = count(titles.len(), "line");
    Ok(first_text
        .map(|first| format!("left out: {lines} above the header, beginning with {:?}", format!("{:.60}", first.text))))
}

/// Whether the file's writer puts each text into quotes, and writes a missing one as `""` too. Only quotes around a
/// simple word show that: `sqlite3` quotes texts with spaces or accents, but writes null as nothing.
pub(super) fn quotes_nulls(header: &Record<'_>, records: Records<'_>) -> bool {
    let is_quoted = |record: &Record<'_>| record.fields.iter().all(|field| field.is_quoted);
    let is_simple = |field: &Field<'_>| {
        let is_plain = |c: char| c.is_ascii_graphic() && !['"', '\''].contains(&c) && Some(c) != records.separator;
        !field.text.is_empty() && field.text.chars().all(is_plain)
    };
    let has_simple = |record: &Record<'_>| record.fields.iter().any(is_simple);
    let has_null = |record: Record<'_>| record.fields.iter().any(|field| !field.is_quoted && field.text.is_empty());
    let rows = || records.clone().flatten().filter(|record| !record.is_blank(false));
    is_quoted(header)
        && (has_simple(header) || rows().all(|row| is_quoted(&row)) && rows().any(|row| has_simple(&row)))
        && !rows().any(has_null)
}

/// Whether the header is as programs write it: in UTF-8 without a mark, with bare commas and a bare line feed.
pub(super) fn seems_plain(file: &[u8]) -> bool {
    let header = str::from_utf8(file.split(|byte| *byte == b'\n').next().unwrap_or_default());
    header.is_ok_and(|it| {
        !it.contains(['\u{feff}', '\0', '\r', ';', '\t', '|']) && it.split(',').all(|name| name.trim() == name)
    })
}
