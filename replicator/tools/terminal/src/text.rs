//! Text for people: tables, colours, and numbers with units.

use std::{
    fmt::Display,
    io::{self, Write as _},
};

use anstyle::{AnsiColor, Style};
use bytesize::ByteSize;
use comfy_table::{Table, presets};
use jiff::Timestamp;

use crate::escape_output;

/// A colour, used as `{style}text{style:#}`. anstream removes it if the output is no terminal or `NO_COLOR` is set.
pub const fn paint(colour: AnsiColor) -> Style {
    Style::new().fg_color(Some(anstyle::Color::Ansi(colour)))
}

/// Makes a table without lines, with its header in capitals.
pub fn table(header: &[&str]) -> Table {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_header(header.iter().map(|name| name.to_uppercase()));
    table
}

/// The lines of a table, without trailing blanks.
pub fn table_text(table: &mut Table) -> String {
    table.column_iter_mut().for_each(|column| {
        column.set_padding((0, 2));
    });
    table.to_string().lines().fold(String::new(), |text, line| text + line.trim_end() + "\n")
}

/// Prints [escaped](escape_output) text, with a final newline if it has none.
pub fn print_text(text: impl Display) -> io::Result<()> {
    anstream::stdout().lock().write_all(output_lines(text).as_bytes())
}

/// Prints text on standard error, like [`print_text`]. A closed standard error is no reason to fail: the exit code
/// still tells the result.
pub fn print_stderr(text: impl Display) {
    let _ = anstream::stderr().write_all(output_lines(text).as_bytes());
}

fn output_lines(text: impl Display) -> String {
    let text = escape_output(&text.to_string());
    if text.ends_with('\n') { text } else { text + "\n" }
}

/// Formats a size, such as `1.5 MiB`.
pub fn bytes(n: u64) -> String {
    ByteSize(n).display().iec().to_string()
}

/// Formats a number with its noun, such as `1 node` or `3 nodes`.
pub fn count(n: usize, noun: &str) -> String {
    format!("{n} {noun}{}", if n == 1 { "" } else { "s" })
}

/// Formats microseconds since 1970 as a time in UTC, such as `2026-12-20 10:38:31`. Returns the number itself if it is
/// outside the range of dates.
pub fn date_time(us: i64) -> String {
    Timestamp::from_microsecond(us).map_or_else(|_| us.to_string(), |at| at.strftime("%F %T").to_string())
}

/// Formats a time like [`date_time`], followed by `UTC`.
pub fn utc(us: i64) -> String {
    date_time(us) + " UTC"
}

/// Formats a time in RFC 3339 with microseconds, so that `--at` and `--until` select exactly the state of that time.
pub fn exact_utc(us: i64) -> String {
    Timestamp::from_microsecond(us).map_or_else(|_| us.to_string(), |at| format!("{at:.6}"))
}

pub fn hex(bytes: &[u8]) -> String {
    base16ct::lower::encode_string(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_utc() {
        assert_eq!(utc(1_797_763_111_999_999), "2026-12-20 10:38:31 UTC");
        assert_eq!(date_time(0), "1970-01-01 00:00:00");
        assert_eq!(date_time(951_827_696_000_000), "2000-02-29 12:34:56");
        assert_eq!(date_time(-1), "1969-12-31 23:59:59");
        assert_eq!(date_time(4_107_542_400_000_000), "2100-03-01 00:00:00");
        assert_eq!(date_time(i64::MAX), i64::MAX.to_string());
        assert_eq!(exact_utc(1_797_763_111_000_000), "2026-12-20T10:38:31.000000Z");
        assert_eq!(exact_utc(-1), "1969-12-31T23:59:59.999999Z");
    }

    #[test]
    fn sizes_have_units() {
        assert_eq!(bytes(0), "0 B");
        assert_eq!(bytes(1_023), "1023 B");
        assert_eq!(bytes(1_572_864), "1.5 MiB");
    }
}
