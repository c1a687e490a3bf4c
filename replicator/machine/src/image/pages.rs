//! Encodes the module's memory in an image, as runs of pages that aren't all zeros.
//!
//! A run is as long as possible, but never crosses a multiple of 1 MiB. So each memory has exactly one encoding.

use std::io;

use replicator_module::layout::PAGE_BYTES;
use replicator_runtime::{CHUNK_BYTES, FrozenMemory, grant_to_image, is_zero};

use crate::frames::{FrameKind, FrameReader, FrameWriter, ImageError};

const RUN_PAGES: usize = 256;
/// Size of the `u32` page number that starts a run's frame.
const NUMBER_BYTES: usize = 4;

/// Writes all pages that aren't all zeros, and returns their number.
pub(super) fn write(mut memory: FrozenMemory, frames: &mut FrameWriter<'_>) -> io::Result<u64> {
    let (mut count, mut next) = (0, None);
    let mut chunk = Box::new([0; CHUNK_BYTES]);
    while let Some(number) = memory.next(&mut chunk)? {
        for (page, bytes) in chunk.as_chunks::<PAGE_BYTES>().0.iter().enumerate() {
            if is_zero(bytes) {
                continue;
            }
            let page = number * (CHUNK_BYTES / PAGE_BYTES) + page;
            if next != Some(page) || page.is_multiple_of(RUN_PAGES) {
                let first = u32::try_from(page).expect("a wasm memory has 2^20 pages at most");
                frames.begin(FrameKind::Pages)?.extend_from_slice(&first.to_le_bytes());
            }
            frames.payload().extend_from_slice(bytes);
            next = Some(page + 1);
            count += 1;
        }
    }
    frames.end()?;
    Ok(count)
}

/// Reads the page runs of a memory of `memory_bytes` into `memory`, which must be zeroed. If `memory` is `None`, only
/// validates them. Rejects non-canonical encodings. Starts at the current frame, and stops after the end frame's
/// header.
pub(super) fn read(
    frames: &mut FrameReader<'_>,
    memory_bytes: u64,
    mut memory: Option<&mut [u8]>,
) -> Result<(), ImageError> {
    let mut scratch = Vec::new();
    let mut least = 0;
    while let (FrameKind::Pages, len) = frames.frame {
        let pages = len.saturating_sub(NUMBER_BYTES) / PAGE_BYTES;
        if pages == 0 || pages > RUN_PAGES || len != NUMBER_BYTES + pages * PAGE_BYTES {
            return Err(frames.malformed(format!("a run of pages of {len} bytes")));
        }
        let first = u32::from_le_bytes(frames.array()?) as usize;
        if first < least {
            return Err(frames.malformed(format!("page {first} after page {}", least - 1)));
        }
        if (first > 0 && first == least && !first.is_multiple_of(RUN_PAGES)) || first % RUN_PAGES + pages > RUN_PAGES {
            return Err(frames.malformed(format!("a run of pages that isn't cut where it should be, at page {first}")));
        }
        let run_range = first * PAGE_BYTES..(first + pages) * PAGE_BYTES;
        if run_range.end as u64 > memory_bytes {
            return Err(frames.malformed(format!("page {first} and so on, beyond the memory")));
        }
        let run = if let Some(memory) = &mut memory {
            grant_to_image(run_range.len())?;
            &mut memory[run_range]
        } else {
            scratch.resize(run_range.len(), 0);
            &mut scratch[..]
        };
        frames.exact(run)?;
        if let Some(zero) = run.as_chunks::<PAGE_BYTES>().0.iter().position(|page| is_zero(page)) {
            return Err(frames.malformed(format!("page {} is there, and zero", first + zero)));
        }
        least = first + pages;
        frames.header(FrameKind::Pages)?;
    }
    Ok(())
}
