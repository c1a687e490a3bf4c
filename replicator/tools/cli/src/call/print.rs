//! Prints responses: as text where that is safe, as raw bytes on request, or as JSON.

use std::io::Write as _;

use anyhow::anyhow;
use replicator_client::{Answer, Executed};
use replicator_web::interface::is_rounded;
use serde_json::{Value, json};

use crate::{
    Failure, failure,
    output::{self, Format},
};

/// Prints responses on standard output, and counts them.
#[derive(Debug)]
pub(super) struct Printer {
    pub(super) format: Format,
    /// Whether to print nothing but the bytes of the response.
    pub(super) raw: bool,
    /// Whether the request was written as `METHOD ARGUMENTS`, so that a response `{"ok": VALUE}` is printed as `VALUE`.
    pub(super) typed: bool,
    /// Whether the module is a service, whose responses are `{"ok": …}`, `{"error": …}` or `{"invalid": …}`.
    pub(super) is_service: bool,
    /// The name of the file with the request, if there is one.
    pub(super) file: Option<String>,
    /// Path of the session file, if there is one.
    pub(super) session: Option<String>,
    pub(super) answered: usize,
    pub(super) unanswered: usize,
    /// The first input line that the service rejected as invalid, and the count of such lines.
    pub(super) invalid_lines: Option<(u64, usize)>,
}

impl Printer {
    /// Returns the error of the method, if the response contains one.
    pub(super) fn find_method_error(&self, response: &[u8]) -> Option<Failure> {
        let answer: Value = serde_json::from_slice(response).ok().filter(|_| self.is_service && !self.raw)?;
        let named = |why: &Value| match &self.file {
            Some(file) => format!("{file}: {}", format_value(why)),
            None => format_value(why),
        };
        match (answer.get("error"), answer.get("invalid")) {
            (Some(error), _) => Some(Failure::Failed(anyhow!("{}", named(error)))),
            (_, Some(invalid)) => Some(Failure::Usage(named(invalid))),
            _ => None,
        }
    }

    /// Prints a response. The output is flushed on return.
    pub(super) fn print_answer(&mut self, line: Option<u64>, response: &[u8], mut json: Value) -> anyhow::Result<()> {
        self.answered += 1;
        if let Some(line) = line
            && let Some(Failure::Usage(why)) = self.find_method_error(response)
        {
            self.invalid_lines.get_or_insert((line, 0)).1 += 1;
            if self.format == Format::Table {
                print_line_error(line, &why);
            }
        }
        match self.format {
            Format::Json => {
                if let Some(session) = &self.session {
                    json["session"] = session.as_str().into();
                }
                print_json(line, with_bytes(json, "response", response))?;
            }
            Format::Table if self.raw => std::io::stdout().write_all(response)?,
            Format::Table => {
                let value = serde_json::from_slice(response).ok().filter(|_| self.typed);
                let value =
                    value.and_then(|answer: Value| answer.get("ok").map(|ok| format_return_value(ok, response)));
                let text = value.map(|value| output::escape_lines(&value));
                output::print_text(text.unwrap_or_else(|| readable(response, line.is_some())))?;
            }
        }
        Ok(std::io::stdout().flush()?)
    }

    /// Reports that the request in input line `line` got no response, without ending the command.
    pub(super) fn print_failure(&mut self, line: u64, error: &anyhow::Error) -> anyhow::Result<()> {
        self.unanswered += 1;
        let error = failure::error_json(error);
        match self.format {
            Format::Json => print_json(Some(line), json!({ "error": error })),
            Format::Table => {
                print_line_error(line, error["message"].as_str().unwrap_or_default());
                Ok(())
            }
        }
    }

    /// Reports that a line can't be read, which ends the input.
    pub(super) fn print_input_error(&mut self, error: &anyhow::Error) {
        self.unanswered += 1;
        output::print_remark(self.format, &format!("no more lines are read: {error:#}"));
    }

    /// Returns the error of a command that stops at this line of its input.
    pub(super) fn error_at_line(&self, line: u64, error: anyhow::Error) -> Failure {
        let after = output::count(self.answered, "answer");
        Failure::Failed(error.context(format!("stopped at line {line}, after {after}")))
    }

    /// Fails if any input line got no response, or was rejected as invalid by the service.
    pub(super) fn check_all_answered(&self) -> Result<(), Failure> {
        let Self { answered, unanswered, invalid_lines, .. } = *self;
        let unanswered = (unanswered > 0)
            .then(|| format!("{} without an answer, {answered} answered", output::count(unanswered, "line")));
        let invalid = invalid_lines.map(|(first, count)| match count - 1 {
            0 => format!("the service couldn't read line {first}"),
            more => format!("the service couldn't read line {first} and {}", output::count(more, "later line")),
        });
        let problems: Vec<String> = unanswered.into_iter().chain(invalid).collect();
        if problems.is_empty() { Ok(()) } else { Err(anyhow!(problems.join("; ")).into()) }
    }
}

fn print_line_error(line: u64, message: &str) {
    output::print_labelled(anstyle::AnsiColor::Red, &format!("line {line}"), message);
}

/// Prints the result of a request as JSON. `line` is the number of its input line, or None if it is the only request.
fn print_json(line: Option<u64>, mut json: Value) -> anyhow::Result<()> {
    let Some(line) = line else { return output::print_json(&json) };
    json["line"] = line.into();
    output::print_json_line(&json)
}

/// Formats a JSON value for display: a string without quotes, null as nothing, and anything else pretty-printed.
fn format_value(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Null => String::new(),
        value => serde_json::to_string_pretty(value).unwrap_or_default(),
    }
}

/// Formats a method's return value `ok`. Falls back to the text of `response` if [`Value`] may have rounded a number.
fn format_return_value(ok: &Value, response: &[u8]) -> String {
    let text = String::from_utf8_lossy(response);
    let inner = text.strip_prefix("{\"ok\":").and_then(|text| text.strip_suffix('}'));
    if is_rounded(ok) { inner.unwrap_or(&text).to_owned() } else { format_value(ok) }
}

/// Describes an executed request as JSON, without its response.
pub(super) fn execution_json(executed: &Executed) -> Value {
    json!({
        "log_index": executed.log_index.0,
        "epoch": executed.epoch.0,
        "node_id": executed.node_id,
        "state_digest": executed.state_digest.to_string(),
        "sequence": executed.sequence.0,
    })
}

/// Describes an answered query as JSON, without its response.
pub(super) fn answer_json(answer: &Answer) -> Value {
    json!({ "log_index": answer.log_index.0, "node_id": answer.node_id })
}

/// Adds bytes to a JSON object: as text if they are UTF-8, and otherwise in hexadecimal as `NAME_hex`.
pub(crate) fn with_bytes(mut json: Value, name: &str, bytes: &[u8]) -> Value {
    match std::str::from_utf8(bytes) {
        Ok(text) => json[name] = text.into(),
        Err(_) => json[format!("{name}_hex")] = output::hex(bytes).into(),
    }
    json
}

/// Formats a response as [escaped](output::escape) text, or in hexadecimal if it isn't UTF-8 or at least a quarter of
/// its bytes are control characters other than tab, CR and LF.
pub(crate) fn readable(response: &[u8], one_line: bool) -> String {
    let controls = response.iter().filter(|byte| **byte < b' ' && !b"\t\n\r".contains(byte)).count();
    match std::str::from_utf8(response) {
        Ok(_) if 4 * controls >= response.len() => output::hex(response),
        Ok(text) if one_line => output::escape(text),
        Ok(text) => output::escape_lines(text),
        Err(_) => output::hex(response),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_escaped_and_binary_responses_are_shown_as_hexadecimal() {
        assert_eq!(readable("é 1\n".as_bytes(), false), "é 1\n");
        assert_eq!(readable(b"a\nb", true), r"a\nb");
        assert_eq!(readable(b"\x1b[2J", false), "1b5b324a");
        assert_eq!(readable(b"\xff", false), "ff");
        assert_eq!(readable("\u{202e}".as_bytes(), false), r"\u202e");
        assert_eq!(readable(b"ann\nbob\x1b[2J", false), "ann\nbob\\u001b[2J");
        assert_eq!(readable(&7_u32.to_le_bytes(), false), "07000000");
        assert_eq!(readable("\u{5d0}\u{200f}!".as_bytes(), false), "\u{5d0}\u{200f}!");
        assert_eq!(readable(b"", true), "");
    }

    #[test]
    fn long_integers_are_not_rounded() {
        let shown = |answer: &str| {
            format_return_value(&serde_json::from_str::<Value>(answer).unwrap()["ok"], answer.as_bytes())
        };
        assert_eq!(shown("{\"ok\":100000000000000000001}"), "100000000000000000001");
        assert_eq!(shown("{\"ok\":\"a\"}"), "a");
    }

    #[test]
    fn json_holds_text_or_hexadecimal() {
        assert_eq!(with_bytes(json!({}), "response", b"\x1b")["response"], "\u{1b}");
        assert_eq!(with_bytes(json!({}), "response", b"\xff\x00")["response_hex"], "ff00");
    }
}
