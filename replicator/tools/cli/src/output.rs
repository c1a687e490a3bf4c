//! What a command prints: tables and progress bars for people, JSON for programs.

use std::{
    fmt::Display,
    io::{self, Write},
};

use anstyle::AnsiColor;
use indicatif::{ProgressBar, ProgressStyle};
pub use replicator_terminal::{
    Format, bytes, count, escape, escape_lines, escape_output, hex, paint, print_stderr, print_text, seconds, table,
    table_text, utc,
};
use serde_json::Value;

use crate::Failure;

/// Prints the result of a command: `json` for programs, `text` for people.
pub fn print(format: Format, json: Value, text: impl FnOnce() -> String) -> Result<(), Failure> {
    match format {
        Format::Json => print_json(&json)?,
        Format::Table => print_text(text())?,
    }
    Ok(())
}

/// Formats remarks as lines for below a table: `subject: remark`.
pub fn remarks(remarks: impl IntoIterator<Item = (impl Display, impl Display)>) -> String {
    let yellow = paint(AnsiColor::Yellow);
    remarks.into_iter().map(|(subject, remark)| format!("{yellow}{subject}:{yellow:#} {remark}\n")).collect()
}

/// Template of a [`bar`] that counts bytes.
pub const BYTES: &str = "{prefix} {wide_bar} {bytes}/{total_bytes} {bytes_per_sec}";
/// Template of a [`bar`] that counts log entries.
pub const ENTRIES: &str = "{prefix} {wide_bar} {pos}/{len} entries {per_sec}";

/// Shows a progress bar if standard error is a terminal, until the returned bar is dropped.
pub fn bar(what: &'static str, length: u64, template: &str) -> ProgressBar {
    let style = ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar());
    ProgressBar::new(length).with_prefix(what).with_style(style)
}

/// Prints a JSON document over several lines.
pub fn print_json(value: &Value) -> anyhow::Result<()> {
    Ok(print_text(format_args!("{value:#}"))?)
}

/// Prints a JSON document on one line, and flushes.
pub fn print_json_line(value: &Value) -> anyhow::Result<()> {
    print_text(value)?;
    Ok(io::stdout().flush()?)
}

/// Prints a remark on standard error, so that it doesn't mix with the result.
pub fn print_remark(format: Format, text: &str) {
    match format {
        Format::Json => print_stderr(serde_json::json!({ "note": { "message": text } })),
        Format::Table => print_labelled(AnsiColor::Yellow, "note", text),
    }
}

/// Prints `label: text` on standard error. The text may quote a user.
pub fn print_labelled(colour: AnsiColor, label: &str, text: &str) {
    let style = paint(colour);
    print_stderr(format_args!("{style}{label}:{style:#} {}", escape_lines(text)));
}
