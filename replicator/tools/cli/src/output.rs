//! Command output: tables and progress bars for people, JSON for programs.

use std::{
    fmt::Display,
    io::{self, BufWriter, Write},
};

use anstyle::AnsiColor;
use indicatif::{ProgressBar, ProgressStyle};
pub use replicator_terminal::{
    Format, bytes, count, escape, escape_lines, escape_output, hex, paint, print_stderr, print_text, seconds, table,
    table_text, utc,
};
use serde::Serialize;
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

/// Shows a [`bar`] that counts bytes. Returns a function that takes the bytes so far, and their total.
pub(crate) fn byte_bar(what: &'static str) -> impl Fn(u64, u64) {
    let bar = bar(what, 0, BYTES);
    move |bytes, total| {
        bar.set_length(total);
        bar.set_position(bytes);
    }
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

/// A line-buffered writer to standard output that escapes control characters with [`print_text`]. Flush it at the end.
#[derive(Debug, Default)]
pub(crate) struct EscapingStdout(Vec<u8>);

impl Write for EscapingStdout {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let Some(end) = bytes.iter().rposition(|byte| *byte == b'\n') else { return self.0.write(bytes) };
        self.0.extend_from_slice(&bytes[..=end]);
        self.flush()?;
        Ok(end + 1)
    }

    fn flush(&mut self) -> io::Result<()> {
        let text = String::from_utf8_lossy(&std::mem::take(&mut self.0)).replace("\r\n", "\n");
        if text.is_empty() { Ok(()) } else { print_text(text) }
    }
}

/// Prints a JSON document of any size over several lines.
pub(crate) fn print_large_json(value: &impl Serialize) -> io::Result<()> {
    let mut out = BufWriter::with_capacity(64 << 10, EscapingStdout::default());
    serde_json::to_writer_pretty(&mut out, value)?;
    out.flush()
}

/// Prints a remark on standard error, so that it doesn't mix with the result.
pub fn print_remark(format: Format, text: &str) {
    match format {
        Format::Json => print_stderr(serde_json::json!({ "note": { "message": text } })),
        Format::Table => print_labelled(AnsiColor::Yellow, "note", text),
    }
}

/// Prints `label: text` on standard error. `text` is escaped, because it may contain untrusted input.
pub fn print_labelled(colour: AnsiColor, label: &str, text: &str) {
    let style = paint(colour);
    print_stderr(format_args!("{style}{label}:{style:#} {}", escape_lines(text)));
}
