//! The sizes on which the inserted code and the host must agree: of the stack budget, and of the marks of written pages.

/// The stack budget of one call from the host, in bytes as computed from the module's code. An interpreter is one
/// function that counts for 50 KB, so it can nest 2,500 calls.
pub const BUDGET_BYTES: u32 = 128 << 20;
/// The stack budget without the rule `runs_large_programs`.
pub const FIRST_BUDGET_BYTES: u32 = 4 << 20;

/// The size of the pages in which a module's memory is marked, hashed and saved. Images leave out pages of zeros. It
/// is equal on all hosts, also on those with larger pages.
pub const PAGE_BYTES: usize = 4 << 10;
/// How far a store may reach into the page after the one that it has marked.
pub const OVERHANG_BYTES: usize = 512;
/// The number of pages that 32-bit addresses can name.
const PAGES: usize = (1 << 32) / PAGE_BYTES;
/// Where the ends of ranges are: a little-endian u32 for each page, which is 0 unless the page is marked.
pub const ENDS_ADDRESS: usize = PAGES;
/// The size of the memory with the marks.
pub const MARKS_BYTES: usize = ENDS_ADDRESS + PAGES * size_of::<u32>();
