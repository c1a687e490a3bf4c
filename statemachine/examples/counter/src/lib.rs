//! Named counters: an example of a module, to be read from top to bottom.
//!
//! A request is a line of text, and so is the response:
//!
//! | request | answer | pushed to the topic `counters` |
//! |---|---|---|
//! | `add NAME N` (N may be negative) | the new value | `NAME VALUE` |
//! | `remove NAME` | the last value | `NAME removed` |
//! | `get NAME` (a query too) | the value, 0 if there is no such counter | |
//! | `list` (a query too) | a line `NAME VALUE` for each counter, in the order of their names | |
//!
//! A request that fails is answered with `error: ` and the reason.
//!
//! Build it with `make modules`.
#![forbid(unsafe_code)]

use std::{collections::BTreeMap, fmt::Write};

use statemachine::{Context, Output, StateMachine, TopicId, export};

const NAME_BYTES_MAX: usize = 64;

/// The whole state. It is in a `BTreeMap`, so that every replica iterates over it in the same order.
#[derive(Debug)]
pub struct Counters {
    values: BTreeMap<String, i64>,
    /// Limit on the number of counters: `max_counters=N` in the cluster's application configuration.
    counters_max: usize,
    /// Topic for events about changes. Cached, because computing the id requires a SHA-256.
    topic: TopicId,
}

// Exports the functions that make this crate a module.
export!(Counters);

impl StateMachine for Counters {
    const APP: &'static str = "counter";
    const VERSION: &'static str = env!("CARGO_PKG_VERSION");
    // Version of the record format that `snapshot` writes. Raise it when the format changes, and keep reading the old
    // format.
    const SCHEMA: u32 = 1;

    // Runs when the cluster is created, and whenever another version of the module takes over.
    fn init(config: &[u8]) -> Result<Self, String> {
        let counters_max = match config.strip_prefix(b"max_counters=") {
            Some(value) => std::str::from_utf8(value.trim_ascii())
                .ok()
                .and_then(|value| value.parse().ok())
                .ok_or("max_counters must be a number")?,
            None if config.is_empty() => 10_000,
            None => return Err("the configuration is empty or max_counters=N".to_owned()),
        };
        Ok(Self { values: BTreeMap::new(), counters_max, topic: TopicId::of_name("counters") })
    }

    // Every replica runs this for the same requests in the same order.
    fn apply(&mut self, _context: &Context, request: &[u8], output: &mut Output) {
        match self.execute(request, output) {
            Ok(answer) => output.reply(answer.as_bytes()),
            Err(reason) => output.reply(format!("error: {reason}").as_bytes()),
        }
    }

    // Only one replica runs this. `&self` guarantees that it changes nothing.
    fn query(&self, _context: &Context, request: &[u8], output: &mut Output) {
        match words(request).and_then(|words| self.look_up(&words)) {
            Ok(answer) => output.reply(answer.as_bytes()),
            Err(reason) => output.reply(format!("error: {reason}").as_bytes()),
        }
    }

    // One record for each counter: 8 bytes of value, then the name.
    fn snapshot(&self) -> impl Iterator<Item = Vec<u8>> {
        self.values.iter().map(|(name, value)| [&value.to_le_bytes(), name.as_bytes()].concat())
    }

    // Reads the records of `snapshot` one by one, in a machine that `init` has just created.
    fn restore(&mut self, _schema: u32, record: &[u8]) -> Result<(), String> {
        let (value, name) = record.split_first_chunk().ok_or("a record has at least 8 bytes")?;
        let name = std::str::from_utf8(name).map_err(|_| "a name is UTF-8")?;
        self.values.insert(name.to_owned(), i64::from_le_bytes(*value));
        Ok(())
    }
}

impl Counters {
    fn execute(&mut self, request: &[u8], output: &mut Output) -> Result<String, String> {
        // The bytes come from a client, so malformed ones must lead to a reply and never to a panic.
        match words(request)?.as_slice() {
            ["add", name, amount] => {
                let amount = amount.parse().map_err(|_| format!("{amount} isn't a number"))?;
                let value = self.add(name, amount)?;
                output.push_to_topic(self.topic, format!("{name} {value}").as_bytes());
                Ok(value.to_string())
            }
            ["remove", name] => {
                let value = self.values.remove(*name).ok_or_else(|| format!("there is no counter {name}"))?;
                output.push_to_topic(self.topic, format!("{name} removed").as_bytes());
                Ok(value.to_string())
            }
            words => self.look_up(words),
        }
    }

    fn add(&mut self, name: &str, amount: i64) -> Result<i64, String> {
        if name.len() > NAME_BYTES_MAX {
            return Err(format!("a name has at most {NAME_BYTES_MAX} bytes"));
        }
        if let Some(value) = self.values.get_mut(name) {
            // Check first, and change the state afterwards: a refused request must have no effect.
            *value = value.checked_add(amount).ok_or_else(|| format!("{name} would overflow"))?;
            return Ok(*value);
        }
        // Without a limit, a client could fill the memory.
        if self.values.len() >= self.counters_max {
            return Err(format!("there are {} counters already; remove one", self.values.len()));
        }
        self.values.insert(name.to_owned(), amount);
        Ok(amount)
    }

    fn look_up(&self, words: &[&str]) -> Result<String, String> {
        match words {
            ["get", name] => Ok(self.values.get(*name).unwrap_or(&0).to_string()),
            ["list"] => {
                let mut lines = String::new();
                for (name, value) in &self.values {
                    writeln!(lines, "{name} {value}").expect("a String takes everything");
                }
                Ok(lines)
            }
            _ => Err("try `add NAME N`, `remove NAME`, `get NAME` or `list`".to_owned()),
        }
    }
}

/// Splits a request at white space.
fn words(request: &[u8]) -> Result<Vec<&str>, String> {
    let text = std::str::from_utf8(request).map_err(|_| "a request is UTF-8 text")?;
    Ok(text.split_whitespace().collect())
}

#[cfg(test)]
mod tests {
    use statemachine::{SessionId, testing::Harness};

    use super::Counters;

    fn counters(config: &[u8]) -> (Harness<Counters>, SessionId) {
        let mut harness = Harness::new(config).unwrap();
        let client = harness.connect().session;
        (harness, client)
    }

    fn ask(harness: &mut Harness<Counters>, client: SessionId, request: &str) -> String {
        String::from_utf8(harness.request(client, request.as_bytes()).reply().to_vec()).unwrap()
    }

    #[test]
    fn adding_counts_and_pushes_the_new_value() {
        let (mut harness, client) = counters(b"");
        assert_eq!(ask(&mut harness, client, "add apples 3"), "3");
        let outcome = harness.request(client, b"add apples -5");
        assert_eq!(outcome.reply(), b"-2");
        assert_eq!(outcome.pushes.len(), 1);
        assert!(outcome.pushes[0].is_to_topic("counters"));
        assert_eq!(outcome.pushes[0].payload, b"apples -2");
        assert_eq!(harness.query(client, b"get apples").reply(), b"-2");
        assert_eq!(harness.query(client, b"get pears").reply(), b"0");
    }

    #[test]
    fn list_is_sorted_by_name() {
        let (mut harness, client) = counters(b"");
        for request in ["add b 2", "add c 3", "add a 1", "remove c"] {
            ask(&mut harness, client, request);
        }
        assert_eq!(harness.query(client, b"list").reply(), b"a 1\nb 2\n");
    }

    #[test]
    fn failed_requests_change_nothing() {
        let (mut harness, client) = counters(b"max_counters=1");
        ask(&mut harness, client, "add a 9223372036854775807");
        let before = harness.snapshot();
        let long = format!("add {} 1", "x".repeat(65));
        for request in ["add a 1", "add b 1", "add a x", "add a", "remove b", "", "count", &long] {
            assert!(ask(&mut harness, client, request).starts_with("error: "), "{request:?} was accepted");
        }
        assert_eq!(harness.request(client, b"\xff").reply(), b"error: a request is UTF-8 text");
        assert_eq!(
            harness.query(client, b"add a 1").reply(),
            b"error: try `add NAME N`, `remove NAME`, `get NAME` or `list`"
        );
        assert_eq!(harness.snapshot(), before);
    }

    #[test]
    fn malformed_configuration_is_refused() {
        for config in [&b"max_counters=many"[..], b"max_counter=1", b"max_counters=-1"] {
            assert!(Harness::<Counters>::new(config).is_err());
        }
    }

    #[test]
    fn restored_machine_continues_from_the_snapshot() {
        let (mut harness, client) = counters(b"");
        for i in 0..100 {
            ask(&mut harness, client, &format!("add counter{i} {i}"));
        }
        // Chunks may end anywhere. The SDK joins the records again.
        let chunks = harness.snapshot_in_chunks(7);
        let mut restored = Harness::<Counters>::restored(b"", 1, &chunks).unwrap();
        assert_eq!(restored.snapshot(), harness.snapshot());
        // As when a cluster activates another version of the module: clients don't notice.
        let mut swapped = harness.swap::<Counters>(b"").unwrap();
        assert_eq!(ask(&mut swapped, client, "add counter7 1"), "8");
    }
}
