//! Writes a node's log messages, so that no module or client can forge lines or flood the log.
//!
//! Each message becomes one escaped line. A repeated message is printed at most once per 10 seconds, with the number of
//! repetitions. Each call site has its own rate limit, so a flood of one message leaves all others visible.

use std::{
    collections::HashMap,
    io,
    sync::{Mutex, PoisonError},
    time::{Duration, Instant},
};

use tracing::{Metadata, callsite::Identifier, level_filters::LevelFilter};
use tracing_subscriber::fmt::MakeWriter;

use crate::output;

/// How long repetitions of a log message are suppressed after it was printed.
const FOLD_TIME: Duration = Duration::from_secs(10);
/// Number of recent log messages whose repetitions are suppressed.
const LINES: usize = 16;
/// Cost of one byte in a call site's rate limit, which makes the sustained rate 1,000 bytes per second.
const BYTE_TIME: Duration = Duration::from_millis(1);
/// Burst allowance of a call site's rate limit: `BURST_TIME / BYTE_TIME` = 100,000 bytes.
const BURST_TIME: Duration = Duration::from_secs(100);
/// Tracing target of the audit messages. They aren't rate limited, so that a flood can't hide an operator's action.
const AUDIT_TARGET: &str = "replicator_node::changes";

/// Writes log messages to standard error.
#[derive(Debug)]
pub(super) struct LogWriter {
    has_colours: bool,
    lines: Mutex<Lines>,
}

impl LogWriter {
    pub(super) fn new(has_colours: bool) -> Self {
        Self { has_colours, lines: Mutex::default() }
    }
}

impl<'a> MakeWriter<'a> for LogWriter {
    type Writer = MessageWriter<'a>;

    fn make_writer(&'a self) -> Self::Writer {
        MessageWriter { log: self, call_site: None }
    }

    fn make_writer_for(&'a self, message: &Metadata<'_>) -> Self::Writer {
        // An operator who asks for debug messages wants to see everything.
        let has_budget = LevelFilter::current() < LevelFilter::DEBUG && message.target() != AUDIT_TARGET;
        MessageWriter { log: self, call_site: has_budget.then(|| message.callsite()) }
    }
}

/// Writes one message. The write must be the whole message, which begins with a timestamp.
pub(super) struct MessageWriter<'a> {
    log: &'a LogWriter,
    /// The call site whose rate limit applies. None if the message is exempt.
    call_site: Option<Identifier>,
}

impl io::Write for MessageWriter<'_> {
    fn write(&mut self, message: &[u8]) -> io::Result<usize> {
        let line = escape_message(&String::from_utf8_lossy(message), self.log.has_colours);
        let lines = self.log.lines.lock();
        let output = lines.unwrap_or_else(PoisonError::into_inner).fold(&line, self.call_site.clone(), Instant::now());
        io::stderr().write_all(output.as_bytes())?;
        Ok(message.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Escapes `message` into one line that can't control a terminal.
fn escape_message(message: &str, has_colours: bool) -> String {
    let message = message.strip_suffix('\n').unwrap_or(message);
    let line = if has_colours { output::escape_output(message).replace('\n', "\\n") } else { output::escape(message) };
    line + "\n"
}

/// A leaky-bucket rate limit on the bytes that one call site logs.
#[derive(Debug)]
struct Budget {
    /// When the bucket will have drained. Each logged byte adds [`BYTE_TIME`].
    spent_until: Instant,
    /// Number of messages dropped since the last written message.
    left_out: u32,
}

impl Budget {
    /// Charges a message of `bytes`. Returns None if it must be dropped, or else the number of messages dropped before
    /// it.
    fn spend(&mut self, bytes: usize, now: Instant) -> Option<u32> {
        if self.spent_until > now + BURST_TIME {
            self.left_out = self.left_out.saturating_add(1);
            return None;
        }
        self.spent_until = self.spent_until.max(now) + BYTE_TIME * u32::try_from(bytes).unwrap_or(u32::MAX);
        Some(std::mem::take(&mut self.left_out))
    }
}

#[derive(Debug)]
struct Line {
    /// The line without its timestamp.
    text: String,
    written_at: Instant,
    /// Number of repetitions that were suppressed since the line was written.
    repetitions: u32,
}

#[derive(Debug, Default)]
struct Lines {
    recent: Vec<Line>,
    budgets: HashMap<Identifier, Budget>,
}

impl Lines {
    /// Deduplicates and rate limits `line`, and returns the text to write. That includes `line` unless it is
    /// suppressed, and the repetition counts of earlier lines whose [`FOLD_TIME`] has expired.
    fn fold(&mut self, line: &str, call_site: Option<Identifier>, now: Instant) -> String {
        // The timestamp ends with the first Z, both in text and in JSON.
        let Some((time, text)) = line.split_once('Z') else { return line.to_owned() };
        let mut output = String::new();
        let mut say = |text: &str, repetitions: u32| {
            output.push_str(&format!("{time}Z{}", with_count(text, "repeated", repetitions)))
        };
        let mut repetitions = 0;
        for over in self.recent.extract_if(.., |line| now.duration_since(line.written_at) >= FOLD_TIME) {
            if over.text == text {
                repetitions = over.repetitions;
            } else if over.repetitions > 0 {
                say(&over.text, over.repetitions);
            }
        }
        if let Some(again) = self.recent.iter_mut().find(|line| line.text == text) {
            again.repetitions += 1;
            return output;
        }
        let budget = call_site.map(|at| self.budgets.entry(at).or_insert(Budget { spent_until: now, left_out: 0 }));
        let Some(left_out) = budget.map_or(Some(0), |budget| budget.spend(line.len(), now)) else { return output };
        say(&with_count(text, "left_out", left_out), repetitions);
        if self.recent.len() == LINES {
            let oldest = self.recent.remove(0);
            if oldest.repetitions > 0 {
                say(&oldest.text, oldest.repetitions);
            }
        }
        self.recent.push(Line { text: text.to_owned(), written_at: now, repetitions: 0 });
        output
    }
}

/// Appends the field `name` with the value `count` to a text or JSON line, unless `count` is 0.
fn with_count(text: &str, name: &str, count: u32) -> String {
    match (count, text.trim_end().strip_suffix('}')) {
        (0, _) => text.to_owned(),
        (_, Some(json)) if text.starts_with('"') => format!("{json},\"{name}\":{count}}}\n"),
        _ => format!("{} {name}={count}\n", text.trim_end()),
    }
}

#[cfg(test)]
mod tests {
    use tracing::metadata::Kind;

    use super::*;

    #[test]
    fn repeated_log_lines_are_folded() {
        let (mut lines, began) = (Lines::default(), Instant::now());
        let mut at = |second: u64, text: &str| {
            lines.fold(&format!("{second}Z {text}\n"), None, began + Duration::from_secs(second))
        };
        assert_eq!(at(0, "n2 is silent"), "0Z n2 is silent\n");
        assert_eq!(at(1, "n2 is silent"), "");
        assert_eq!(at(2, "n3 is silent"), "2Z n3 is silent\n");
        assert_eq!(at(3, "n2 is silent"), "");
        assert_eq!(at(10, "n2 is silent"), "10Z n2 is silent repeated=2\n");
        assert_eq!(at(11, "n2 is silent"), "");
        assert_eq!(
            at(30, "all is well"),
            "30Z n2 is silent repeated=1\n30Z all is well\n",
            "n3's was said whenever it came"
        );
        for other in 0..LINES {
            at(31, &other.to_string());
        }
        assert_eq!(at(32, "all is well"), "32Z all is well\n", "it was forgotten");
    }

    #[test]
    fn folded_json_lines_stay_valid() {
        let (mut lines, now) = (Lines::default(), Instant::now());
        let line = "{\"timestamp\":\"1Z\",\"level\":\"WARN\",\"message\":\"silent\"}\n";
        assert_eq!(lines.fold(line, None, now), line);
        assert_eq!(lines.fold(line, None, now), "");
        let output = lines.fold(line, None, now + FOLD_TIME);
        assert_eq!(output, "{\"timestamp\":\"1Z\",\"level\":\"WARN\",\"message\":\"silent\",\"repeated\":1}\n");
    }

    #[test]
    fn message_is_one_line_without_control_characters() {
        let forged = "1Z \x1b[32mINFO\x1b[0m a\n2Z ERROR \x1b[2J\u{202e}\n";
        assert_eq!(escape_message(forged, true), "1Z \x1b[32mINFO\x1b[0m a\\n2Z ERROR \\u001b[2J\\u202e\n");
        assert_eq!(escape_message("1Z a\r\n\x1b[31m\n", false), "1Z a\\r\\n\\u001b[31m\n");
    }

    #[test]
    fn flood_of_one_statement_is_limited_and_counted() {
        let flooding = &Identifier(tracing::callsite!(name: "flooding", kind: Kind::EVENT, fields:));
        let other = &Identifier(tracing::callsite!(name: "other", kind: Kind::EVENT, fields:));
        let (mut lines, began) = (Lines::default(), Instant::now());
        let mut log = |call_site: &Identifier, number: usize, second| {
            let line = format!("1Z {number:0996}\n");
            lines.fold(&line, Some(call_site.clone()), began + Duration::from_secs(second))
        };
        let written = (0..1_000).filter(|number| !log(flooding, *number, 0).is_empty()).count();
        assert_eq!(written, 101);
        assert_ne!(log(other, 1_000, 0), "");
        assert!(log(flooding, 1_001, 1).ends_with("01001 left_out=899\n"));
        assert_eq!(log(flooding, 1_002, 1), "");
    }
}
