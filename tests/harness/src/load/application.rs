//! The test modules that the verifying workload can run against, and their request and response formats.

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};

use super::journal::{self, Runs};

/// The wasm module that executes a workload's requests. Each module tracks how many requests it has executed per
/// writer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Application {
    /// `tests/modules/journal` stores each request's number, and counts duplicate executions.
    Journal,
    /// `tests/modules/journal/tables`: the journal, implemented as a service with SQL tables.
    JournalTables,
    /// `statemachine/examples/counter`: each request increments the writer's counter, whose initial value is `start`.
    Counter { start: u64 },
}

impl Application {
    pub fn request(self, writer: &str, number: u64) -> String {
        // Vary the request length, so that batch sizes vary too.
        self.request_of_length(writer, number, 48 + usize::try_from(number % 5).unwrap_or(0) * 40)
    }

    /// Returns a request of about `len` bytes. Requests to the counter are always short.
    pub fn request_of_length(self, writer: &str, number: u64, len: usize) -> String {
        match self {
            Self::Journal => journal::append_request(writer, number, len),
            Self::JournalTables => {
                json!({ "append": { "writer": writer, "number": number, "payload": "x".repeat(len) } }).to_string()
            }
            Self::Counter { .. } => format!("add {writer} 1"),
        }
    }

    /// Validates the response to request `number`. Returns the module's execution count at that request, or `None` for
    /// the counter module, which has no such count.
    pub fn check_answer(self, number: u64, response: &[u8]) -> Result<Option<u64>> {
        let text = String::from_utf8_lossy(response);
        match self {
            Self::Journal => {
                let execution = text.split(' ').next().and_then(|word| word.parse().ok());
                Ok(Some(execution.with_context(|| format!("an append was answered with {text:?}"))?))
            }
            Self::JournalTables => {
                let execution = parse(response)["ok"].as_u64();
                Ok(Some(execution.with_context(|| format!("an append was answered with {text:?}"))?))
            }
            // A lost request would make later values too small, and a duplicate execution would make them too large.
            Self::Counter { start } => {
                let expected = start + number + 1;
                ensure!(text == expected.to_string(), "request {number} was answered with {text:?}, not {expected}");
                Ok(None)
            }
        }
    }

    /// Returns a query that lists the writer's executed requests. [`Self::executed`] parses the response.
    pub fn query(self, writer: &str) -> String {
        match self {
            Self::Journal => Runs::query(writer),
            Self::JournalTables => json!({ "runs": { "writer": writer } }).to_string(),
            Self::Counter { .. } => format!("get {writer}"),
        }
    }

    /// Parses the response to [`Self::query`] into the numbers of the writer's executed requests.
    pub fn executed(self, response: &[u8]) -> Result<Runs> {
        match self {
            Self::Journal => Runs::parse(response),
            Self::JournalTables => Runs::parse(parse(response)["ok"].as_str().map_or(response, str::as_bytes)),
            Self::Counter { start } => {
                let text = String::from_utf8_lossy(response);
                let value: u64 = text.parse().with_context(|| format!("the counter module answered {text:?}"))?;
                Ok(Runs { doubled: 0, runs: vec![(0, value.saturating_sub(start))] })
            }
        }
    }

    /// Returns the number of the request that emitted `event` on the writer's topic, or `None` for any other event.
    pub fn pushed_number(self, writer: &str, event: &[u8]) -> Option<u64> {
        match self {
            Self::Journal => str::from_utf8(event).ok()?.strip_prefix(writer)?.trim_start().parse().ok(),
            Self::JournalTables => parse(event)["Appended"]["number"].as_u64(),
            Self::Counter { .. } => None,
        }
    }
}

/// Parses a service's response or event as JSON. Returns `Value::Null` if it is malformed.
fn parse(sent: &[u8]) -> Value {
    serde_json::from_slice(sent).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counter_answers_must_be_consecutive() {
        let counter = Application::Counter { start: 10 };
        assert_eq!(counter.check_answer(0, b"11").unwrap(), None);
        for wrong in [&b"10"[..], b"12", b"error"] {
            assert!(counter.check_answer(0, wrong).is_err());
        }
        assert_eq!(counter.executed(b"12").unwrap().runs, [(0, 2)]);
    }
}
