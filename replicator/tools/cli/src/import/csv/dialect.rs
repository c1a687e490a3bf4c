//! Decides once how a whole CSV file is read. Each decision has a flag, which overrides it.
//!
//! A file with the lines `name; price` and `tea; 1.234,5` has the dialect
//! `--separator ';' --header-line 1 --decimal comma --remove spaces,empty-rows`.

use clap::ValueEnum;
use replicator_terminal::Encoding;

use super::{
    CsvOptions,
    header::Header,
    numbers::DecimalMark,
    records::{Field, Record},
};
use crate::export::RowFormat;

/// What a file has besides its data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Removal {
    /// Keep every text and row
    Nothing,
    /// Spaces around a text without quotes
    Spaces,
    /// The marks that protect a text from spreadsheets: '007 and ="007"
    Marks,
    /// Rows without any value
    EmptyRows,
    /// Read "" as null, where a column allows that
    EmptyTexts,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Dialect {
    /// None if the file has one column.
    pub(crate) separator: Option<char>,
    /// None until the separator or a number suggests a decimal mark.
    pub(crate) decimal: Option<DecimalMark>,
    pub(crate) removals: Vec<Removal>,
    /// Whether the file's writer quotes every text, so that `""` may be its way to write null.
    pub(crate) quotes_all: bool,
}

impl Dialect {
    /// Detects the dialect from the header and the flags. The decimal mark is only a first guess, based on the
    /// separator.
    pub(super) fn of(file: &[u8], header: &Header<'_>, options: &CsvOptions) -> Self {
        let (separator, quotes_all) = (header.rows.separator, quotes_all(header));
        let has_marks = Encoding::for_bom(file).is_some();
        let has_spaces = header.names.fields.iter().any(Field::has_bare_spaces);
        // Databases write an all-null row as `,,`, and spreadsheets pad files with such rows. Tell them apart by the
        // file's style: databases write plain CSV with LF line ends.
        let is_from_database = options.format.map_or(
            !has_marks
                && !has_spaces
                && (header.names.line, separator.unwrap_or(',')) == (1, ',')
                && file.iter().find(|byte| b"\r\n".contains(byte)) == Some(&b'\n'),
            |format| format == RowFormat::PlainCsv,
        );
        let has_null_rows = is_from_database && separator.is_some() && header.allows_null_rows();
        let all = [Removal::Spaces, Removal::Marks, Removal::EmptyRows, Removal::EmptyTexts];
        let chosen = match options.format {
            _ if !options.remove.is_empty() => all.map(|removal| options.remove.contains(&removal)),
            Some(RowFormat::Csv) => [options.null.as_deref() != Some("\\N"), true, true, quotes_all],
            Some(_) => [false; 4],
            None => [has_spaces, has_marks, !has_null_rows, quotes_all],
        };
        let removals = all.into_iter().zip(chosen).filter_map(|(it, is_chosen)| is_chosen.then_some(it)).collect();
        let decimal = DecimalMark::usual_with(separator.or(is_from_database.then_some(',')));
        Self { separator, decimal, removals, quotes_all }
    }

    pub(super) fn removes(&self, removal: Removal) -> bool {
        self.removals.contains(&removal)
    }

    /// Returns the flags that select this dialect, for a shell.
    pub(super) fn flags(&self, header_line: usize, options: &CsvOptions) -> String {
        let quote = |text: &str| format!("'{}'", text.replace('\'', r"'\''"));
        let removals = if self.removals.is_empty() { &[Removal::Nothing] } else { &self.removals[..] };
        let flags = [
            ("encoding", options.encoding.map(|it| it.name().to_ascii_lowercase())),
            ("separator", self.separator.map(|it| if it == '\t' { "tab".into() } else { quote(&it.to_string()) })),
            ("header-line", Some(header_line.to_string())),
            ("decimal", self.decimal.as_ref().map(value_name)),
            ("null", options.null.as_deref().map(quote)),
            ("remove", Some(listed(removals))),
        ];
        Vec::from_iter(flags.into_iter().filter_map(|(flag, value)| Some(format!("--{flag} {}", value?)))).join(" ")
    }
}

/// Formats `removals` as a value of `--remove`, such as `spaces,marks`.
pub(super) fn listed(removals: &[Removal]) -> String {
    Vec::from_iter(removals.iter().map(value_name)).join(",")
}

pub(super) fn value_name(value: &impl ValueEnum) -> String {
    value.to_possible_value().expect("no value is hidden").get_name().to_owned()
}

/// Whether the file's writer quotes every text. Only a quoted plain word is evidence, because `sqlite3` quotes texts
/// with spaces or accents anyway.
fn quotes_all(Header { names, rows, .. }: &Header<'_>) -> bool {
    let is_word = |text: &str| !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    let has_quoted_word = |record: &Record<'_>| record.fields.iter().any(|it| it.is_quoted && is_word(&it.text));
    let rows = || rows.clone().flatten().filter(|row| !row.is_blank());
    names.fields.iter().all(|name| name.is_quoted)
        && (has_quoted_word(names) || rows().any(|row| has_quoted_word(&row)))
        && rows().all(|row| row.fields.iter().all(|field| field.is_quoted || !field.text.is_empty()))
}
