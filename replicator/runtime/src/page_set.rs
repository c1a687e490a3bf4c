//! Tracks which pages of a copy-on-write mapping of the memory file ([`crate::memory`]) have become private.

use std::{mem, ops::Range};

use rustix::{
    mm::{Advice, madvise},
    param::page_size,
};

use crate::{
    halt::HostMemoryError,
    marks::{add_range, overhang},
};

const WORD_PAGES: usize = u64::BITS as usize;

/// The set of pages that may be private in a copy-on-write mapping. These are OS pages, of 4, 16 or 64 KiB.
#[derive(Debug, Default)]
pub(crate) struct PrivatePages {
    /// A bit for each page.
    words: Vec<u64>,
    /// Total size of the pages in the set.
    pub(crate) bytes: usize,
}

impl PrivatePages {
    /// Adds the `marked` ranges and their [`overhang`]s, because a store makes a page private even if it changes
    /// nothing. Returns the total size of the newly added pages.
    pub(crate) fn add(&mut self, marked: &[Range<usize>], memory_bytes: usize) -> usize {
        let before = self.bytes;
        for page in host_pages(marked, memory_bytes) {
            self.insert(page);
        }
        self.bytes - before
    }

    /// Returns an upper bound on the size that [`Self::add`] would add.
    pub(crate) fn missing_bytes(&self, marked: &[Range<usize>], memory_bytes: usize) -> usize {
        host_pages(marked, memory_bytes).filter(|page| !self.contains(*page)).count() * page_size()
    }

    /// Adds the page with this number. Returns whether it is new in the set.
    pub(crate) fn insert(&mut self, page: usize) -> bool {
        if self.contains(page) {
            return false;
        }
        self.words.resize(self.words.len().max(page / WORD_PAGES + 1), 0);
        self.words[page / WORD_PAGES] |= 1 << (page % WORD_PAGES);
        self.bytes += page_size();
        true
    }

    fn contains(&self, page: usize) -> bool {
        self.words.get(page / WORD_PAGES).is_some_and(|word| word & (1 << (page % WORD_PAGES)) != 0)
    }

    /// Returns the parts of `range` that are in private pages.
    pub(crate) fn within(&self, range: Range<usize>) -> impl Iterator<Item = Range<usize>> {
        let size = page_size();
        let private = pages_of(&range).filter(|page| self.contains(*page));
        private.map(move |page| range.start.max(page * size)..range.end.min((page + 1) * size))
    }

    /// Drops all private pages of `memory`, so that it shows the file's content again.
    pub(crate) fn discard(&mut self, memory: &mut [u8]) -> Result<(), HostMemoryError> {
        let (size, mut ranges) = (page_size(), Vec::new());
        for (number, word) in self.words.iter_mut().enumerate().filter(|(_, word)| **word != 0) {
            let mut word = mem::take(word);
            while word != 0 {
                let page = number * WORD_PAGES + word.trailing_zeros() as usize;
                add_range(&mut ranges, page * size..(page + 1) * size);
                word &= word - 1;
            }
        }
        self.bytes = 0;
        ranges.into_iter().try_for_each(|range| discard(&mut memory[range]))
    }
}

/// Returns the numbers of the OS pages that cover the `marked` ranges and their overhangs.
fn host_pages(marked: &[Range<usize>], memory_bytes: usize) -> impl Iterator<Item = usize> {
    marked.iter().flat_map(move |range| pages_of(&(range.start..overhang(range, memory_bytes).end)))
}

/// Returns the numbers of the OS pages that cover `bytes`. Uses shifts, as each query calls this dozens of times.
fn pages_of(bytes: &Range<usize>) -> Range<usize> {
    let size = page_size();
    bytes.start >> size.ilog2()..(bytes.end + size - 1) >> size.ilog2()
}

/// Drops the private pages in `pages`, a page-aligned part of a private mapping, which then shows the file's content.
pub(crate) fn discard(pages: &mut [u8]) -> Result<(), HostMemoryError> {
    assert!(pages.len().is_multiple_of(rustix::param::page_size()), "{} bytes are whole pages", pages.len());
    // SAFETY: the kernel refuses an address within a page, so only the bytes of the slice change. Any content is valid.
    unsafe { madvise(pages.as_mut_ptr().cast(), pages.len(), Advice::LinuxDontNeed) }?;
    Ok(())
}
