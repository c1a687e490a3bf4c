//! Constants shared by the instrumented code and the host: the stack budget, and the layout of the dirty-page marks.

/// Stack budget of one call from the host, in bytes as [`crate::instrument`] counts them. An interpreter's main
/// function counts as about 50 KB, so it can recurse 2,500 deep.
pub const BUDGET_BYTES: u32 = 128 << 20;
/// Stack budget at feature levels without `Rules::runs_large_programs`.
pub const FIRST_BUDGET_BYTES: u32 = 4 << 20;

/// Granularity at which a module's memory is dirty-tracked, hashed and stored in images. Independent of the host's page
/// size.
pub const PAGE_BYTES: usize = 4 << 10;
/// Maximum number of bytes that a write may extend past the end of the page that it marks dirty.
pub const OVERHANG_BYTES: usize = 512;
/// Number of pages in a 32-bit address space.
const PAGES: usize = (1 << 32) / PAGE_BYTES;
/// Offset of the range-end table in the marks memory, after one dirty byte per page. For each page, a little-endian
/// `u32` holds the highest end address of the bulk writes that start in the page. It is 0 for a clean page.
pub const ENDS_ADDRESS: usize = PAGES;
/// Size of the marks memory: the dirty bytes, then the range-end table.
pub const MARKS_BYTES: usize = ENDS_ADDRESS + PAGES * size_of::<u32>();
