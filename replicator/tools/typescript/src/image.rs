//! Pre-initializes a wasm module: combines the TypeScript engine's code with a snapshot of an instance's memory.
//!
//! All sections but those about the memory are copied byte for byte, so that tools and nodes reuse the compiled code.

use std::ops::Range;

use anyhow::{Context as _, Result};
use wasm_encoder::{ConstExpr, DataSection, MemorySection, MemoryType, Module, RawSection};
use wasmparser::{Parser, Payload};

const PAGE_BYTES: usize = 64 << 10;
/// All-zero blocks of this size are omitted from the data segments. With at most 16 MiB per module, the segment count
/// stays below the host's limit.
const BLOCK_BYTES: usize = 2 << 10;

/// Returns the wasm module `engine` with `memory` as its initial memory. `memory` must be captured between calls, when
/// the only mutable global, the stack pointer, has its initial value.
pub(crate) fn with_memory(engine: &[u8], memory: &[u8]) -> Result<Vec<u8>> {
    let (mut module, mut data) = (Module::new(), DataSection::new());
    for range in used_ranges(memory) {
        data.active(0, &ConstExpr::i32_const(range.start as i32), memory[range].iter().copied());
    }
    for payload in Parser::new(0).parse_all(engine) {
        match payload? {
            Payload::MemorySection(memories) => {
                let maximum = memories.into_iter().next().context("the TypeScript engine has no memory")??.maximum;
                let minimum = (memory.len() / PAGE_BYTES) as u64;
                let sized = MemoryType { minimum, maximum, memory64: false, shared: false, page_size_log2: None };
                module.section(MemorySection::new().memory(sized));
            }
            // Drop the data count section: only instructions on passive segments need it, and the engine has none.
            Payload::DataCountSection { .. } => {}
            Payload::DataSection(_) => drop(module.section(&data)),
            other => {
                if let Some((id, range)) = other.as_section() {
                    module.section(&RawSection { id, data: &engine[range] });
                }
            }
        }
    }
    Ok(module.finish())
}

/// Returns the byte ranges of the maximal runs of blocks that are not all zero.
fn used_ranges(memory: &[u8]) -> Vec<Range<usize>> {
    let mut ranges: Vec<Range<usize>> = Vec::new();
    for (block, start) in memory.chunks(BLOCK_BYTES).zip((0..).step_by(BLOCK_BYTES)) {
        if block == [0; BLOCK_BYTES] {
            continue;
        }
        match ranges.last_mut() {
            Some(last) if last.end == start => last.end += block.len(),
            _ => ranges.push(start..start + block.len()),
        }
    }
    ranges
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_memory_and_its_data_are_replaced() {
        let module = |pages: usize, data: &str| {
            let code = r#"(func (export "f") (result i32) (i32.load (i32.const 8)))"#;
            wat::parse_str(format!("(module (memory {pages} 9) {code} {data})")).unwrap()
        };
        let mut memory = vec![0; 2 * PAGE_BYTES];
        memory[BLOCK_BYTES..3 * BLOCK_BYTES].fill(b'a');
        memory[PAGE_BYTES..][..BLOCK_BYTES].fill(b'b');
        let (a, b) = ("a".repeat(2 * BLOCK_BYTES), "b".repeat(BLOCK_BYTES));
        let expected = format!(r#"(data (i32.const {BLOCK_BYTES}) "{a}") (data (i32.const {PAGE_BYTES}) "{b}")"#);
        assert_eq!(with_memory(&module(1, r#"(data (i32.const 8) "old")"#), &memory).unwrap(), module(2, &expected));
    }
}
