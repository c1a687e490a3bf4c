//! The example modules that can execute the requests of a load whose answers are checked.

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};

use super::journal::{self, Runs};

/// The example module that executes a load's requests. Each module remembers how many requests of each writer it has
/// executed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Application {
    /// `tests/modules/journal` stores the number of each request, and counts repetitions.
    Journal,
    /// `tests/modules/journal/tables` does the same as a service with tables.
    JournalTables,
    /// `statemachine/examples/counter`: each request adds 1 to the writer's counter, which was at `start` before the
    /// first one.
    Counter { start: u64 },
}

impl Application {
    pub fn request(self, writer: &str, number: u64) -> String {
        // Requests differ in length, so that batches do too.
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

    /// Checks the answer to a request. Returns how many requests the module had executed up to this one, if it counts
    /// them.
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
            // A lost request would make later answers too small, and a request that is executed twice would make them
            // too large.
            Self::Counter { start } => {
                let expected = start + number + 1;
                ensure!(text == expected.to_string(), "request {number} was answered with {text:?}, not {expected}");
                Ok(None)
            }
        }
    }

    /// Returns the query for the writer's requests that the module has executed. [`Self::executed`] parses the answer.
    pub fn query(self, writer: &str) -> String {
        match self {
            Self::Journal => Runs::query(writer),
            Self::JournalTables => json!({ "runs": { "writer": writer } }).to_string(),
            Self::Counter { .. } => format!("get {writer}"),
        }
    }

    /// Returns the numbers of a writer's requests that the module has executed, from its answer to [`Self::query`].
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

    /// Returns the number of the request that has caused an event of the writer's topic. None for other events.
    pub fn pushed_number(self, writer: &str, event: &[u8]) -> Option<u64> {
        match self {
            Self::Journal => str::from_utf8(event).ok()?.strip_prefix(writer)?.trim_start().parse().ok(),
            Self::JournalTables => parse(event)["Appended"]["number"].as_u64(),
            Self::Counter { .. } => None,
        }
    }
}

/// Parses what a service has sent. Null if it isn't JSON.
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
