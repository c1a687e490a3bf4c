//! An incrementally updated hash of the module's memory: the sum of its pages' hashes.
//!
//! It covers the rollback copy ([`crate::shadow`]). Each new copy rehashes only its dirty pages, at 0.2 µs each, as
//! they are in the CPU cache anyway. Equal memories have equal sums, regardless of when copies were taken: a page's
//! term depends only on its content and page number, and is 0 for a page of zeros, which may never have been allocated.
//!
//! The hash detects accidental differences, and isn't collision-resistant against an attacker.

use std::{ops::Range, sync::LazyLock};

use replicator_module::layout::PAGE_BYTES;
use xxhash_rust::xxh3::xxh3_64;

/// The hash of a module's memory, and what each page contributes to it.
#[derive(Debug, Default)]
pub(crate) struct PageSums {
    pages: Vec<u64>,
    /// The hash of the memory. Invariant: the wrapping sum of `pages`.
    pub(crate) sum: u64,
}

impl PageSums {
    /// Updates the hashes of `ranges`, which must be whole pages of `memory`. If the memory has grown since the last
    /// update, all its new pages outside of `ranges` must be zeros.
    pub(crate) fn update(&mut self, memory: &[u8], ranges: &[Range<usize>]) {
        self.pages.resize(memory.len() / PAGE_BYTES, 0);
        for range in ranges {
            for page in range.start / PAGE_BYTES..range.end.div_ceil(PAGE_BYTES) {
                let counts = count(page, &memory[page * PAGE_BYTES..][..PAGE_BYTES]);
                self.sum = self.sum.wrapping_sub(self.pages[page]).wrapping_add(counts);
                self.pages[page] = counts;
            }
        }
    }
}

/// Returns what a page with this number and these bytes contributes to the memory's hash.
fn count(page: usize, bytes: &[u8]) -> u64 {
    static ZEROS: LazyLock<u64> = LazyLock::new(|| xxh3_64(&[0; PAGE_BYTES]));
    let hash = xxh3_64(bytes);
    if hash == *ZEROS { 0 } else { hash.wrapping_mul(factor(page)) }
}

/// Returns an odd multiplier for a page number (splitmix64's finalizer), so that swapping two pages changes the sum.
const fn factor(page: usize) -> u64 {
    let mut mixed = (page as u64).wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    (mixed ^ (mixed >> 31)) | 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[expect(clippy::single_range_in_vec_init, reason = "one range of bytes is what is meant")]
    fn sum_of(memory: &[u8]) -> u64 {
        let mut sums = PageSums::default();
        sums.update(memory, &[0..memory.len()]);
        sums.sum
    }

    #[test]
    #[expect(clippy::single_range_in_vec_init, reason = "as above")]
    fn incremental_and_full_checksums_of_equal_memory_are_equal() {
        let mut memory = vec![0; 64 << 10];
        memory[5] = 1;
        memory[40 << 10] = 2;
        let mut sums = PageSums::default();
        sums.update(&memory, &[0..4_096]);
        sums.update(&memory, &[36 << 10..44 << 10]);
        assert_eq!(sums.sum, sum_of(&memory));
        memory[5] = 7;
        sums.update(&memory, &[0..8_192]);
        assert_eq!(sums.sum, sum_of(&memory));
        // A page that becomes zeros counts like one that was never written, and a page written with the same bytes
        // changes nothing.
        memory[5] = 0;
        sums.update(&memory, &[0..4_096, 60 << 10..64 << 10]);
        memory.resize(128 << 10, 0);
        sums.update(&memory, &[]);
        assert_eq!(sums.sum, sum_of(&memory));
    }

    #[test]
    fn checksum_depends_on_content_and_page_number() {
        let mut memory = vec![0; 16 << 10];
        assert_eq!(sum_of(&memory), 0);
        memory[4_096] = 1;
        let one = sum_of(&memory);
        memory[4_096] = 0;
        memory[8_192] = 1;
        assert_ne!(sum_of(&memory), one, "the page has moved");
        memory[8_193] = 1;
        let before = sum_of(&memory);
        memory[8_193] = 0;
        assert_ne!(sum_of(&memory), before);
    }
}
