//! Blocks of 4 KiB: an example module with a state of any size. The laboratory uses it to measure images.
//!
//! A request is a line of text, and so is the answer:
//!
//! | request | answer |
//! |---|---|
//! | `fill COUNT` adds COUNT blocks of incompressible bytes | the new number of blocks |
//! | `write BLOCK TEXT` writes TEXT to the start of a block | how often that block was written |
//! | `trap BLOCK` writes to a block and then panics, which undoes the write | none |
//! | `read BLOCK` (a query too) | how often the block was written, a space, and its last text |
//! | `spin STEPS` (a query too) computes for a while | the result |
//! | `size` (a query too) | the number of blocks |
//!
//! Blocks are numbered from 0. A request that fails is answered with `error: ` and the reason.
//!
//! Build it with `make modules`.
#![forbid(unsafe_code)]

use statemachine::{Context, Output, StateMachine, export};

/// Size of a block, with its header.
const BLOCK_BYTES: usize = 4 << 10;
/// The block's header: how often it was written, and the length of its text, as two little-endian u32.
const HEAD_BYTES: usize = 8;
/// Size of a snapshot record: a quarter of a block, so that activations are measured with records of a common size.
const RECORD_BYTES: usize = 1 << 10;
const TEXT_BYTES_MAX: usize = BLOCK_BYTES - HEAD_BYTES;
/// Limit on the blocks that one request adds, as a call's fuel is limited.
const FILL_MAX: usize = 1 << 10;
/// Limit on the state: 3 GiB, which leaves some room in the wasm memory.
const BLOCKS_MAX: usize = 3 << 18;
/// Blocks per allocation. The state grows by new allocations, so that it is never copied.
const EXTENT_BLOCKS: usize = 256;

#[derive(Debug, Default)]
pub struct Blocks {
    /// Allocations of [`EXTENT_BLOCKS`] blocks each. The last one may have fewer.
    extents: Vec<Vec<u8>>,
}

// Exports the functions that make this crate a module.
export!(Blocks);

impl StateMachine for Blocks {
    const APP: &'static str = "blocks";
    const VERSION: &'static str = env!("CARGO_PKG_VERSION");
    const SCHEMA: u32 = 2;

    fn init(config: &[u8]) -> Result<Self, String> {
        if config.is_empty() { Ok(Self::default()) } else { Err("blocks has no configuration".to_owned()) }
    }

    fn apply(&mut self, _context: &Context, request: &[u8], output: &mut Output) {
        match self.execute(request) {
            Ok(answer) => output.reply(answer.as_bytes()),
            Err(reason) => output.reply(format!("error: {reason}").as_bytes()),
        }
    }

    fn query(&self, _context: &Context, request: &[u8], output: &mut Output) {
        match words(request).and_then(|(verb, rest)| self.look_up(verb, rest)) {
            Ok(answer) => output.reply(answer.as_bytes()),
            Err(reason) => output.reply(format!("error: {reason}").as_bytes()),
        }
    }

    fn snapshot(&self) -> impl Iterator<Item = Vec<u8>> {
        self.extents.iter().flat_map(|extent| extent.as_chunks::<RECORD_BYTES>().0).map(Vec::from)
    }

    fn restore(&mut self, _schema: u32, record: &[u8]) -> Result<(), String> {
        if record.len() != RECORD_BYTES {
            return Err(format!("a record is {RECORD_BYTES} bytes of a block"));
        }
        self.extent()?.extend_from_slice(record);
        Ok(())
    }
}

impl Blocks {
    fn count(&self) -> usize {
        let last = self.extents.last().map_or(0, Vec::len) / BLOCK_BYTES;
        self.extents.len().saturating_sub(1) * EXTENT_BLOCKS + last
    }

    fn execute(&mut self, request: &[u8]) -> Result<String, String> {
        let (verb, rest) = words(request)?;
        match verb {
            "fill" => {
                let count = number(rest)?;
                if count > FILL_MAX || self.count() + count > BLOCKS_MAX {
                    return Err(format!(
                        "one request adds {FILL_MAX} blocks at most, and there are {BLOCKS_MAX} at most"
                    ));
                }
                for _ in 0..count {
                    let mut random = Random(self.count() as u64 + 1);
                    let block = self.add()?;
                    block[HEAD_BYTES..]
                        .as_chunks_mut::<8>()
                        .0
                        .iter_mut()
                        .for_each(|bytes| bytes.copy_from_slice(&random.next()));
                }
                Ok(self.count().to_string())
            }
            "write" => {
                let (block, text) = rest.split_once(' ').ok_or("try `write BLOCK TEXT`")?;
                if text.len() > TEXT_BYTES_MAX {
                    return Err(format!("a block holds {TEXT_BYTES_MAX} bytes of text"));
                }
                Ok(write(self.block_mut(block)?, text).to_string())
            }
            "trap" => {
                write(self.block_mut(rest)?, "what a trap leaves behind, if it isn't taken back");
                panic!("told to trap");
            }
            verb => self.look_up(verb, rest),
        }
    }

    fn look_up(&self, verb: &str, rest: &str) -> Result<String, String> {
        match verb {
            "read" => {
                let number = self.number(rest)?;
                let block =
                    &self.extents[number / EXTENT_BLOCKS][number % EXTENT_BLOCKS * BLOCK_BYTES..][..BLOCK_BYTES];
                let text = &block[HEAD_BYTES..][..header_field(block, 4) as usize];
                Ok(format!("{} {}", header_field(block, 0), String::from_utf8_lossy(text)))
            }
            "size" => Ok(self.count().to_string()),
            "spin" => {
                let mut random = Random(1);
                Ok((0..number(rest)?).fold(0, |sum, _| sum ^ u64::from_le_bytes(random.next())).to_string())
            }
            _ => {
                Err("try `fill COUNT`, `write BLOCK TEXT`, `read BLOCK`, `size`, `spin STEPS` or `trap BLOCK`"
                    .to_owned())
            }
        }
    }

    /// Returns an allocation with free space. Creates one if the last is full.
    fn extent(&mut self) -> Result<&mut Vec<u8>, String> {
        if self.count() >= BLOCKS_MAX {
            return Err(format!("there are {BLOCKS_MAX} blocks already"));
        }
        if self.extents.last().is_none_or(|extent| extent.len() == EXTENT_BLOCKS * BLOCK_BYTES) {
            self.extents.push(Vec::with_capacity(EXTENT_BLOCKS * BLOCK_BYTES));
        }
        self.extents.last_mut().ok_or_else(|| "there is no extent".to_owned())
    }

    /// Adds a block of zeros.
    fn add(&mut self) -> Result<&mut [u8], String> {
        let extent = self.extent()?;
        let start = extent.len();
        extent.resize(start + BLOCK_BYTES, 0);
        Ok(&mut extent[start..])
    }

    fn block_mut(&mut self, digits: &str) -> Result<&mut [u8], String> {
        let number = self.number(digits)?;
        Ok(&mut self.extents[number / EXTENT_BLOCKS][number % EXTENT_BLOCKS * BLOCK_BYTES..][..BLOCK_BYTES])
    }

    fn number(&self, digits: &str) -> Result<usize, String> {
        let number = number(digits)?;
        if number < self.count() { Ok(number) } else { Err(format!("there are {} blocks", self.count())) }
    }
}

/// Writes the text to the block. Returns how often the block was written.
fn write(block: &mut [u8], text: &str) -> u32 {
    let writes = header_field(block, 0).wrapping_add(1);
    block[..4].copy_from_slice(&writes.to_le_bytes());
    block[4..HEAD_BYTES].copy_from_slice(&(text.len() as u32).to_le_bytes());
    block[HEAD_BYTES..][..text.len()].copy_from_slice(text.as_bytes());
    writes
}

fn header_field(block: &[u8], at: usize) -> u32 {
    let mut bytes = [0; 4];
    bytes.copy_from_slice(&block[at..at + 4]);
    u32::from_le_bytes(bytes)
}

/// A xorshift64 generator. Its output is the same on every replica, and incompressible.
struct Random(u64);

impl Random {
    fn next(&mut self) -> [u8; 8] {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        // The state of a small seed is mostly zeros at first. The multiplication spreads its bits.
        self.0.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_le_bytes()
    }
}

/// Splits a request into its first word and the rest of the line.
fn words(request: &[u8]) -> Result<(&str, &str), String> {
    let text = std::str::from_utf8(request).map_err(|_| "a request is UTF-8 text")?;
    Ok(text.split_once(' ').unwrap_or((text, "")))
}

fn number(word: &str) -> Result<usize, String> {
    word.parse().map_err(|_| format!("{word:?} isn't a number"))
}

#[cfg(test)]
mod tests {
    use statemachine::{SessionId, StateMachine as _, testing::Harness};

    use super::{BLOCK_BYTES, Blocks, EXTENT_BLOCKS, FILL_MAX, TEXT_BYTES_MAX};

    /// A machine with `count` blocks, and a client.
    fn blocks(count: usize) -> (Harness<Blocks>, SessionId) {
        let mut harness = Harness::new(b"").unwrap();
        let client = harness.connect().session;
        assert_eq!(ask(&mut harness, client, &format!("fill {count}")), count.to_string());
        (harness, client)
    }

    fn ask(harness: &mut Harness<Blocks>, client: SessionId, request: &str) -> String {
        String::from_utf8(harness.request(client, request.as_bytes()).reply().to_vec()).unwrap()
    }

    #[test]
    fn written_text_is_read_and_counted() {
        let (mut harness, client) = blocks(EXTENT_BLOCKS + 2);
        assert_eq!(ask(&mut harness, client, "read 256"), "0 ");
        assert_eq!(ask(&mut harness, client, "write 256 one text"), "1");
        assert_eq!(ask(&mut harness, client, "write 256 more"), "2");
        assert_eq!(harness.query(client, b"read 256").reply(), b"2 more");
        assert_eq!(ask(&mut harness, client, "read 257"), "0 ", "the next one is another");
        assert_eq!(ask(&mut harness, client, "fill 3"), "261");
        assert_eq!(harness.query(client, b"size").reply(), b"261");
        assert_eq!(ask(&mut harness, client, "read 256"), "2 more", "it grew and was not moved");
    }

    #[test]
    fn filled_blocks_differ_and_are_not_zeros() {
        let (mut harness, _) = blocks(2);
        let records: Vec<u8> = harness.snapshot().concat();
        let zeros = records.iter().filter(|byte| **byte == 0).count();
        assert!(zeros < records.len() / 50, "{zeros} of {} bytes are zero", records.len());
    }

    #[test]
    fn failed_requests_change_nothing() {
        let (mut harness, client) = blocks(1);
        let before = harness.snapshot();
        let long = format!("write 0 {}", "x".repeat(TEXT_BYTES_MAX + 1));
        let many = format!("fill {}", FILL_MAX + 1);
        for request in
            ["", "write", "write 0", "write 1 x", "write -1 x", "read", "read 1", "trap 1", "fill x", &long, &many]
        {
            assert!(ask(&mut harness, client, request).starts_with("error: "), "{request:?} was accepted");
        }
        assert_eq!(harness.request(client, b"\xff").reply(), b"error: a request is UTF-8 text");
        assert!(harness.query(client, b"write 0 x").reply().starts_with(b"error: "));
        assert_eq!(harness.snapshot(), before);
        assert!(Harness::<Blocks>::new(b"anything").is_err());
    }

    #[test]
    fn block_has_room_for_the_largest_text() {
        let (mut harness, client) = blocks(1);
        let text = "x".repeat(TEXT_BYTES_MAX);
        assert_eq!(ask(&mut harness, client, &format!("write 0 {text}")), "1");
        assert_eq!(ask(&mut harness, client, "read 0"), format!("1 {text}"));
    }

    #[test]
    #[should_panic(expected = "told to trap")]
    fn trap_panics() {
        let (mut harness, client) = blocks(1);
        ask(&mut harness, client, "trap 0");
    }

    #[test]
    fn restored_machine_continues_from_the_snapshot() {
        let (mut harness, client) = blocks(3);
        ask(&mut harness, client, "write 1 text");
        let chunks = harness.snapshot_in_chunks(BLOCK_BYTES - 7);
        let mut restored = Harness::<Blocks>::restored(b"", Blocks::SCHEMA, &chunks).unwrap();
        assert_eq!(restored.snapshot(), harness.snapshot());
        let mut swapped = harness.swap::<Blocks>(b"").unwrap();
        assert_eq!(ask(&mut swapped, client, "write 1 again"), "2");
    }
}
