//! Clears the bytes of a database that belong to no row, while its pages are copied into a snapshot.
//!
//! `secure_delete` isn't enough. SQLite leaves copies of rows behind when it moves them to another page. It doesn't
//! zero the free pages that a rolled-back statement has used, and may later overwrite them only partly. `vacuum` would
//! help, but needs a second database in memory, and changes rowids. <https://sqlite.org/fileformat2.html> has the
//! layout. Where a file contradicts it, the functions here return None, and leave the rest of that structure alone.

use super::{
    pages::{PAGE_BYTES, Page, Pages},
    varint,
};

/// Size of the file's header, at the beginning of its first page.
pub(crate) const HEADER_BYTES: usize = 100;

const INDEX_INTERIOR: u8 = 2;
const TABLE_INTERIOR: u8 = 5;
const INDEX_LEAF: u8 = 10;
const TABLE_LEAF: u8 = 13;
/// SQLite treats deeper b-trees as corrupt.
const DEPTH_MAX: usize = 20;

/// The file-wide information needed to zero the unused bytes of any single page. Page indexes start at 0.
pub(crate) struct Traces {
    /// For each page, the offset at which its unused tail begins. Only for free, freelist trunk and last overflow pages
    /// is it below `PAGE_BYTES`.
    ends: Vec<u16>,
    /// The page size minus the reserved bytes at the end of each page.
    usable_bytes: usize,
    /// The interval of pointer-map pages in an imported file with `auto_vacuum`. Such pages can look like b-tree pages.
    map_distance: Option<usize>,
    is_erasure: bool,
}

/// The header of a b-tree page.
struct TreePage {
    kind: u8,
    /// Offset of the header in the page.
    start: usize,
    cell_count: usize,
}

impl Traces {
    pub(crate) fn find(file: &Pages, is_erasure: bool) -> Self {
        let mut header = [0; HEADER_BYTES];
        file.read(0, &mut header);
        let usable_bytes = PAGE_BYTES - usize::from(header[20]);
        let map_distance = (header[52..56] != [0; 4]).then_some(usable_bytes / 5 + 1);
        let ends = vec![PAGE_BYTES as u16; file.len() / PAGE_BYTES];
        let mut traces = Self { ends, usable_bytes, map_distance, is_erasure };
        traces.find_free_pages(file, &header);
        for index in 0..traces.ends.len() {
            traces.find_overflow_ends(file, index);
        }
        traces
    }

    /// Zeroes the unused bytes in `page`, a copy of the page `index` of `file`.
    pub(crate) fn clear(&self, file: &Pages, index: usize, page: &mut Page) {
        let Some(tree) = self.tree_page(index, page) else { return page[usize::from(self.ends[index])..].fill(0) };
        tree.clear_free_space(page);
        // New dividers change which pages later rows go to. Only an erasure may do that, not an ordinary swap.
        if self.is_erasure && tree.kind == TABLE_INTERIOR {
            self.renew_dividers(file, &tree, page);
        }
    }

    /// Walks the freelist's trunk pages, and marks the free pages and each trunk's tail as unused.
    fn find_free_pages(&mut self, file: &Pages, header: &[u8]) -> Option<()> {
        let mut index = link(header, 32)?;
        for _ in 0..self.ends.len() {
            let trunk = file.page(index)?;
            let leaves = trunk[8..].get(..number::<4>(trunk, 4)?.checked_mul(4)?)?;
            for leaf in leaves.chunks(4) {
                *self.ends.get_mut(link(leaf, 0)?)? = 0;
            }
            self.ends[index] = 8 + leaves.len() as u16;
            index = link(trunk, 0)?;
        }
        Some(())
    }

    /// For each cell of the page `index` that spills, records where its payload ends in its last overflow page.
    fn find_overflow_ends(&mut self, file: &Pages, index: usize) -> Option<()> {
        let page = file.page(index)?;
        let tree = self.tree_page(index, page).filter(|tree| tree.kind != TABLE_INTERIOR)?;
        let share = |of_255: usize| (self.usable_bytes - 12) * of_255 / 255 - 23;
        let (local_min, overflow_bytes) = (share(32), self.usable_bytes - 4);
        let local_max = if tree.kind == TABLE_LEAF { self.usable_bytes - 35 } else { share(64) };
        let child_bytes = if tree.kind == INDEX_INTERIOR { 4 } else { 0 };
        for cell in 0..tree.cell_count {
            let mut bytes = page.get(tree.cell(page, cell)? + child_bytes..)?;
            let payload_bytes = usize::try_from(varint::take(&mut bytes)?).ok()?;
            // Skip the cell if it doesn't spill, or stores the remainder locally, so that all its overflow pages are
            // full.
            if payload_bytes <= local_max || local_min + (payload_bytes - local_min) % overflow_bytes <= local_max {
                continue;
            }
            if tree.kind == TABLE_LEAF {
                varint::take(&mut bytes)?;
            }
            let (mut last, spilled_bytes) = (link(bytes, local_min)?, payload_bytes - local_min);
            for _ in 0..spilled_bytes / overflow_bytes {
                last = link(file.page(last)?, 0)?;
            }
            *self.ends.get_mut(last)? = (4 + spilled_bytes % overflow_bytes) as u16;
        }
        Some(())
    }

    /// Replaces each divider key of an interior table page by the left child's greatest rowid. The old divider may be a
    /// deleted row's key, which can be sensitive, such as a phone number. Index dividers are live entries, and stay.
    fn renew_dividers(&self, file: &Pages, tree: &TreePage, page: &mut Page) -> Option<()> {
        for cell in 0..tree.cell_count {
            let at = tree.cell(page, cell)?;
            let rowid = self.last_rowid(file, link(page, at)?)?;
            let mut rest = &page[at + 4..];
            varint::take(&mut rest)?;
            let place = at + 4..PAGE_BYTES - rest.len();
            // The smaller rowid has a longer varint only if it is negative and the divider isn't. Then 0 is a valid
            // divider.
            let divider = if varint::len(rowid) <= place.len() { rowid } else { 0 };
            varint::fill(&mut page[place], divider);
        }
        Some(())
    }

    /// Returns the greatest rowid in the table subtree rooted at the page `index`.
    fn last_rowid(&self, file: &Pages, mut index: usize) -> Option<u64> {
        for _ in 0..DEPTH_MAX {
            let page = file.page(index)?;
            let tree = self.tree_page(index, page)?;
            if tree.kind == TABLE_LEAF {
                let mut bytes = page.get(tree.cell(page, tree.cell_count.checked_sub(1)?)?..)?;
                varint::take(&mut bytes)?;
                return varint::take(&mut bytes);
            }
            index = link(page, tree.start + 8)?;
        }
        None
    }

    /// Parses a b-tree page's header. None for other pages, such as overflow pages, which begin with a zero byte.
    fn tree_page(&self, index: usize, page: &Page) -> Option<TreePage> {
        let start = if index == 0 { HEADER_BYTES } else { 0 };
        let is_map = index > 0 && self.map_distance.is_some_and(|distance| (index - 1).is_multiple_of(distance));
        let is_tree = matches!(page[start], INDEX_INTERIOR | TABLE_INTERIOR | INDEX_LEAF | TABLE_LEAF);
        let tree = TreePage { kind: page[start], start, cell_count: number::<2>(page, start + 3)? };
        (is_tree && !is_map && self.ends[index] > 0).then_some(tree)
    }
}

impl TreePage {
    /// Returns the offset of the entry for `cell` in the cell pointer array.
    fn pointer(&self, cell: usize) -> usize {
        self.start + 2 * cell + if matches!(self.kind, INDEX_LEAF | TABLE_LEAF) { 8 } else { 12 }
    }

    /// Returns the offset of a cell.
    fn cell(&self, page: &Page, cell: usize) -> Option<usize> {
        number::<2>(page, self.pointer(cell))
    }

    /// Clears the gap between the pointers and the cells, and the chain of free blocks among the cells.
    fn clear_free_space(&self, page: &mut Page) -> Option<()> {
        let mut end = number::<2>(page, self.start + 5)?;
        page.get_mut(self.pointer(self.cell_count)..end)?.fill(0);
        let mut block = number::<2>(page, self.start + 1)?;
        while block >= end {
            end = block + number::<2>(page, block + 2)?;
            page.get_mut(block + 4..end)?.fill(0);
            block = number::<2>(page, block)?;
        }
        Some(())
    }
}

/// Reads a big-endian number of `N` bytes.
fn number<const N: usize>(bytes: &[u8], at: usize) -> Option<usize> {
    Some(bytes.get(at..)?.first_chunk::<N>()?.iter().fold(0, |number, byte| (number << 8) | usize::from(*byte)))
}

/// Reads a 1-based page number at `at`, and returns the 0-based index. None for 0, which ends a chain.
fn link(bytes: &[u8], at: usize) -> Option<usize> {
    number::<4>(bytes, at)?.checked_sub(1)
}
