//! Stores the source text of all loaded files, compressed, for `Function.prototype.toString` (quickjs/function-text.c).
//!
//! The files are concatenated, and the result is compressed in blocks of 32 KiB. For example, reading a 100-byte
//! function at offset 40,000 inflates only the second block.

use std::{cell::RefCell, slice};

use miniz_oxide::{deflate::compress_to_vec, inflate::decompress_to_vec};

const BLOCK_BYTES: usize = 32 << 10;
/// The fastest compression level, because every rebuild after an edit recompresses all packages.
const LEVEL: u8 = 1;

#[derive(Default)]
struct Sources {
    blocks: Vec<Box<[u8]>>,
    /// The uncompressed tail of the concatenated sources, which doesn't fill a block yet.
    rest: Vec<u8>,
    /// Offset of the most recently added file in the concatenated sources.
    last_start: usize,
}

thread_local! {
    static SOURCES: RefCell<Sources> = RefCell::default();
}

/// Adds the text of the file that QuickJS parses next.
pub(crate) fn add(text: &str) {
    SOURCES.with_borrow_mut(|Sources { blocks, rest, last_start }| {
        *last_start = blocks.len() * BLOCK_BYTES + rest.len();
        for part in text.as_bytes().chunks(BLOCK_BYTES) {
            rest.extend(part);
            if rest.len() >= BLOCK_BYTES {
                blocks.push(compress_to_vec(rest.drain(..BLOCK_BYTES).as_slice(), LEVEL)[..].into());
            }
        }
    });
}

#[unsafe(no_mangle)]
extern "C" fn engine_source_start() -> usize {
    SOURCES.with_borrow(|sources| sources.last_start)
}

#[unsafe(no_mangle)]
unsafe extern "C" fn engine_read_source(position: usize, length: usize, out: *mut u8) {
    let read = |index: usize| {
        SOURCES.with_borrow(|sources| match sources.blocks.get(index) {
            Some(block) => decompress_to_vec(block).expect("`add` has written the block"),
            None => sources.rest.clone(),
        })
    };
    let text = Vec::from_iter((position / BLOCK_BYTES..(position + length).div_ceil(BLOCK_BYTES)).map(read)).concat();
    // SAFETY: the caller has allocated and zeroed `length` bytes.
    unsafe { slice::from_raw_parts_mut(out, length) }.copy_from_slice(&text[position % BLOCK_BYTES..][..length]);
}
