//! A journal of numbered requests: an example module, and the load of `laboratory torture`.
//!
//! Each writer numbers its requests. The journal stores which numbers it has executed, and counts repetitions, so that
//! a test can find lost and doubled requests afterwards. A request is a line of text, and so is the answer:
//!
//! | request | answer | pushed to the topic `journal/WRITER` |
//! |---|---|---|
//! | `append WRITER NUMBER PAYLOAD CHECK` | `EXECUTION NUMBERS` | `WRITER NUMBER` |
//! | `runs WRITER` (a query too) | `DOUBLED` and then the numbers executed, in order, as ` FIRST+COUNT` for each unbroken run | |
//! | `writers` (a query too) | a line `WRITER NUMBERS DOUBLED` for each writer, in the order of their names | |
//! | `about` (a query too) | `VERSION SWAPS`: the module's version, and how often a module took over from another | |
//! | `bytes WRITER` (a query too; version 2) | size of the payloads that were appended since version 2 runs | |
//!
//! EXECUTION is the position of this append among the appends of all writers, from 1. NUMBERS is how many different
//! numbers the writer has. DOUBLED is how many of its executions were repetitions. CHECK is the 64-bit FNV-1a hash of
//! `WRITER NUMBER PAYLOAD` in 16 hexadecimal digits: a damaged request is refused. A request that fails is answered
//! with `error: ` and the reason.
//!
//! Two packages build versions 1 and 2 from this source, to test activations and rollbacks. The versions write
//! snapshots in different schemas, and read both. A rollback loses only the payload sizes.
//!
//! Build it with `make modules`.
#![forbid(unsafe_code)]

mod snapshot;

use std::{
    collections::{BTreeMap, btree_map::Entry},
    fmt::Write,
};

use statemachine::{Context, Output, StateMachine, TopicId, export};

const IS_V1: bool = matches!(env!("CARGO_PKG_VERSION_MAJOR").as_bytes(), b"1");
const NAME_BYTES_MAX: usize = 64;
/// Limit on the number of writers, and so on the memory that clients can fill.
const WRITERS_MAX: usize = 1 << 16;
/// Limit on one writer's runs of consecutive numbers, and so on the gaps between them.
const RUNS_MAX: usize = 1 << 12;

#[derive(Debug, Default)]
pub struct Journal {
    /// How many appends were executed, counting all writers.
    executions: u64,
    /// How many module swaps this state has gone through.
    swaps: u64,
    writers: BTreeMap<String, Writer>,
}

/// The executed requests of one writer.
#[derive(Debug)]
struct Writer {
    /// Length of each run of consecutive numbers, by its first number. A writer that leaves out no number has one run,
    /// however much it writes. *Invariant:* runs neither overlap nor touch.
    runs: BTreeMap<u64, u64>,
    /// How many different request numbers were executed.
    numbers: u64,
    /// How many of the writer's appends repeated a number.
    doubled: u64,
    /// Size of the payloads that were appended since version 2 runs. Always 0 in version 1.
    bytes: u64,
    /// Topic for events about the writer's appends. Stored, because computing the id takes a hash.
    topic: TopicId,
}

// Exports the functions that make this crate a module.
export!(Journal);

impl StateMachine for Journal {
    const APP: &'static str = "journal";
    const VERSION: &'static str = env!("CARGO_PKG_VERSION");
    const SCHEMA: u32 = if IS_V1 { 1 } else { 2 };
    const ACCEPTS_FROM: &'static [u32] = if IS_V1 { &[2] } else { &[1] };

    fn init(config: &[u8]) -> Result<Self, String> {
        if config.is_empty() { Ok(Self::default()) } else { Err("journal has no configuration".to_owned()) }
    }

    fn apply(&mut self, _context: &Context, request: &[u8], output: &mut Output) {
        match self.execute(request, output) {
            Ok(answer) => output.reply(answer.as_bytes()),
            Err(reason) => output.reply(format!("error: {reason}").as_bytes()),
        }
    }

    fn query(&self, _context: &Context, request: &[u8], output: &mut Output) {
        match words(request).and_then(|words| self.look_up(&words)) {
            Ok(answer) => output.reply(answer.as_bytes()),
            Err(reason) => output.reply(format!("error: {reason}").as_bytes()),
        }
    }

    fn snapshot(&self) -> impl Iterator<Item = Vec<u8>> {
        self.records()
    }

    fn restore(&mut self, schema: u32, record: &[u8]) -> Result<(), String> {
        match schema {
            1 => self.restore_line(record),
            _ => self.restore_bytes(record),
        }
    }

    fn restored(&mut self, _schema: u32) -> Result<(), String> {
        self.swaps += 1;
        if IS_V1 {
            self.writers.values_mut().for_each(|writer| writer.bytes = 0);
        }
        Ok(())
    }
}

impl Journal {
    fn execute(&mut self, request: &[u8], output: &mut Output) -> Result<String, String> {
        // The bytes come from a client, so malformed ones must lead to a reply and never to a panic.
        match words(request)?.as_slice() {
            ["append", name, digits, payload, check] => {
                if *check != format!("{:016x}", fnv1a(format!("{name} {digits} {payload}").as_bytes())) {
                    return Err("the request was damaged: CHECK is wrong".to_owned());
                }
                let number = number(digits)?;
                if number == u64::MAX {
                    return Err(format!("numbers end below {number}"));
                }
                let writer = self.writer(name)?;
                writer.record(number)?;
                if !IS_V1 {
                    writer.bytes += payload.len() as u64;
                }
                let (numbers, topic) = (writer.numbers, writer.topic);
                self.executions += 1;
                output.push_to_topic(topic, format!("{name} {number}").as_bytes());
                Ok(format!("{} {numbers}", self.executions))
            }
            words => self.look_up(words),
        }
    }

    /// Returns the writer with this name, and creates it if there is none.
    fn writer(&mut self, name: &str) -> Result<&mut Writer, String> {
        let full = self.writers.len() >= WRITERS_MAX;
        match self.writers.entry(name.to_owned()) {
            Entry::Occupied(writer) => Ok(writer.into_mut()),
            Entry::Vacant(_) if name.len() > NAME_BYTES_MAX => {
                Err(format!("a name has at most {NAME_BYTES_MAX} bytes"))
            }
            Entry::Vacant(_) if full => Err(format!("there are {WRITERS_MAX} writers already")),
            Entry::Vacant(free) => Ok(free.insert(Writer::new(name))),
        }
    }

    fn look_up(&self, words: &[&str]) -> Result<String, String> {
        match words {
            ["runs", name] => Ok(match self.writers.get(*name) {
                Some(writer) => writer.runs.iter().fold(writer.doubled.to_string(), |mut line, (first, count)| {
                    write!(line, " {first}+{count}").expect("a String takes everything");
                    line
                }),
                None => "0".to_owned(),
            }),
            ["writers"] => Ok(self.writers.iter().fold(String::new(), |mut lines, (name, writer)| {
                writeln!(lines, "{name} {} {}", writer.numbers, writer.doubled).expect("a String takes everything");
                lines
            })),
            ["about"] => Ok(format!("{} {}", Self::VERSION, self.swaps)),
            ["bytes", name] if !IS_V1 => Ok(self.writers.get(*name).map_or(0, |writer| writer.bytes).to_string()),
            _ => Err("try `append WRITER NUMBER PAYLOAD CHECK`, `runs WRITER`, `writers` or `about`".to_owned()),
        }
    }
}

impl Writer {
    fn new(name: &str) -> Self {
        let topic = TopicId::of_name(&format!("journal/{name}"));
        Self { runs: BTreeMap::new(), numbers: 0, doubled: 0, bytes: 0, topic }
    }

    /// Records the execution of `number`.
    fn record(&mut self, number: u64) -> Result<(), String> {
        let before = self.runs.range(..=number).next_back().map(|(first, count)| (*first, *count));
        if before.is_some_and(|(first, count)| number - first < count) {
            self.doubled += 1;
            return Ok(());
        }
        // Check first, and change the state afterwards: a refused request must have no effect.
        let next = number + 1;
        let touching = before.filter(|(first, count)| first + count == number);
        let follows = self.runs.contains_key(&next);
        if touching.is_none() && !follows && self.runs.len() >= RUNS_MAX {
            return Err(format!("too many numbers are left out; a writer has at most {RUNS_MAX} runs"));
        }
        let after = self.runs.remove(&next).unwrap_or(0);
        let (first, count) = touching.unwrap_or((number, 0));
        self.runs.insert(first, count + 1 + after);
        self.numbers += 1;
        Ok(())
    }
}

fn number(word: &str) -> Result<u64, String> {
    word.parse().map_err(|_| format!("{word} isn't a number"))
}

/// Splits a request at white space.
fn words(request: &[u8]) -> Result<Vec<&str>, String> {
    let text = std::str::from_utf8(request).map_err(|_| "a request is UTF-8 text")?;
    Ok(text.split_whitespace().collect())
}

/// The 64-bit FNV-1a hash, which shows whether a request was damaged on its way.
fn fnv1a(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3))
}

#[cfg(test)]
mod tests {
    use statemachine::{SessionId, StateMachine, testing::Harness};

    use super::{Journal, RUNS_MAX, fnv1a};

    fn journal() -> (Harness<Journal>, SessionId) {
        let mut harness = Harness::new(b"").unwrap();
        let client = harness.connect().session;
        (harness, client)
    }

    fn ask(harness: &mut Harness<Journal>, client: SessionId, request: &str) -> String {
        String::from_utf8(harness.request(client, request.as_bytes()).reply().to_vec()).unwrap()
    }

    fn append(writer: &str, number: u64) -> String {
        let text = format!("{writer} {number} payload");
        format!("append {text} {:016x}", fnv1a(text.as_bytes()))
    }

    #[test]
    fn an_append_is_counted_and_pushed() {
        let (mut harness, client) = journal();
        assert_eq!(ask(&mut harness, client, &append("a", 0)), "1 1");
        assert_eq!(ask(&mut harness, client, &append("b", 0)), "2 1");
        let outcome = harness.request(client, append("a", 1).as_bytes());
        assert_eq!(outcome.reply(), b"3 2");
        assert_eq!(outcome.pushes.len(), 1);
        assert!(outcome.pushes[0].is_to_topic("journal/a"));
        assert_eq!(outcome.pushes[0].payload, b"a 1");
        assert_eq!(harness.query(client, b"writers").reply(), b"a 2 0\nb 1 0\n");
    }

    #[test]
    fn numbers_in_any_order_become_runs() {
        let (mut harness, client) = journal();
        for number in [5, 1, 2, 7, 6, 0, 9] {
            ask(&mut harness, client, &append("a", number));
        }
        assert_eq!(harness.query(client, b"runs a").reply(), b"0 0+3 5+3 9+1");
        assert_eq!(harness.query(client, b"runs nobody").reply(), b"0");
    }

    #[test]
    fn repeated_number_is_counted() {
        let (mut harness, client) = journal();
        for number in [0, 1, 2, 1, 1, 0] {
            ask(&mut harness, client, &append("a", number));
        }
        assert_eq!(harness.query(client, b"runs a").reply(), b"3 0+3");
        assert_eq!(harness.query(client, b"writers").reply(), b"a 3 3\n");
    }

    #[test]
    fn failed_requests_change_nothing() {
        let (mut harness, client) = journal();
        ask(&mut harness, client, &append("a", 0));
        let before = harness.snapshot();
        let damaged = append("a", 1).replace("payload", "paylord");
        let (long, huge) = (append(&"x".repeat(65), 0), append("a", u64::MAX));
        for request in [&damaged, &long, &huge, "append a 1", "runs", "", "append a x y 0"] {
            assert!(ask(&mut harness, client, request).starts_with("error: "), "{request:?} was accepted");
        }
        assert_eq!(harness.request(client, b"\xff").reply(), b"error: a request is UTF-8 text");
        assert!(harness.query(client, append("a", 1).as_bytes()).reply().starts_with(b"error: "));
        assert_eq!(harness.snapshot(), before);
        assert!(Harness::<Journal>::new(b"anything").is_err());
    }

    #[test]
    fn number_of_gaps_is_limited() {
        let (mut harness, client) = journal();
        for run in 0..RUNS_MAX as u64 {
            ask(&mut harness, client, &append("a", 2 * run));
        }
        assert!(ask(&mut harness, client, &append("a", 1 << 40)).starts_with("error: too many"));
        assert_eq!(ask(&mut harness, client, &append("a", 1)), format!("{0} {0}", RUNS_MAX + 1), "fills a gap");
    }

    #[test]
    fn restored_journal_continues_from_the_snapshot() {
        let (mut harness, client) = journal();
        for number in [0, 1, 5, 5, 7] {
            ask(&mut harness, client, &append("a", number));
            ask(&mut harness, client, &append("b", number * 2));
        }
        let chunks = harness.snapshot_in_chunks(7);
        let mut restored = Harness::<Journal>::restored(b"", Journal::SCHEMA, &chunks).unwrap();
        assert_eq!(restored.query(client, b"writers").reply(), harness.query(client, b"writers").reply());
        let mut swapped = harness.swap::<Journal>(b"").unwrap();
        assert_eq!(ask(&mut swapped, client, &append("a", 6)), "11 5");
        assert_eq!(swapped.query(client, b"runs a").reply(), b"1 0+2 5+3");
        assert_eq!(swapped.query(client, b"about").reply(), format!("{} 1", Journal::VERSION).as_bytes());
    }
}
