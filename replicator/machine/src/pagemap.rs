//! Finds the pages of a mapping that were written or are private, by Linux's PAGEMAP_SCAN (6.7 and later). On older
//! kernels private pages are found by reading the page table, which takes some ten times as long.

use std::{ffi::c_void, mem::MaybeUninit, ops::Range, os::fd::OwnedFd, ptr, sync::LazyLock};

use libc::{RUSAGE_THREAD, getrusage, rusage};
use rustix::{
    fs::{Mode, OFlags, open},
    io::{self, pread},
    ioctl::{Ioctl, IoctlOutput, Opcode, ioctl, opcode},
    param::page_size,
};

// The following definitions are from Linux's include/uapi/linux/fs.h.
const PAGEMAP_SCAN: Opcode = opcode::read_write::<Arguments>(b'f', 16);
/// Write-protects the pages that are found.
const WP_MATCHING: u64 = 1 << 0;
/// Makes the scan fail if the kernel can't track writes to protected pages asynchronously.
const CHECK_WPASYNC: u64 = 1 << 1;
const IS_WRITTEN: u64 = 1 << 1;
const IS_FILE: u64 = 1 << 2;
const IS_PRESENT: u64 = 1 << 3;
const IS_SWAPPED: u64 = 1 << 4;

/// The number of regions to request when scanning a whole memory.
pub(crate) const REGIONS: usize = 512;

/// Linux's `struct pm_scan_arg`: the arguments of PAGEMAP_SCAN.
#[repr(C)]
#[derive(Default)]
struct Arguments {
    size: u64,
    flags: u64,
    start: u64,
    end: u64,
    walk_end: u64,
    regions: u64,
    regions_len: u64,
    pages_max: u64,
    category_inverted: u64,
    category_mask: u64,
    category_anyof_mask: u64,
    return_mask: u64,
}

/// Linux's `struct page_region`: a range of pages that a scan has found.
#[repr(C)]
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct PageRegion {
    start: u64,
    end: u64,
    categories: u64,
}

impl PageRegion {
    /// The region's addresses, relative to `base`.
    pub(crate) const fn after(self, base: usize) -> Range<usize> {
        self.start as usize - base..self.end as usize - base
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PageFilter {
    /// Private copies of pages of a file mapping: at most `pages_max`, or all if that is 0.
    Private { pages_max: u64 },
    /// Pages written since they were last write-protected. `protect` protects them again.
    ///
    /// The kernel also reports pages without a page-table entry, such as swapped-out ones. So the result may contain
    /// pages that weren't written, but never misses one that was.
    Written { protect: bool },
}

/// The ioctl call PAGEMAP_SCAN. Its result is the number of regions found.
struct Scan<'a>(&'a mut Arguments);

// SAFETY: the opcode takes this struct, reads and writes it, and writes at most `regions_len` regions. It returns their
// number.
unsafe impl Ioctl for Scan<'_> {
    type Output = usize;
    const IS_MUTATING: bool = true;

    fn opcode(&self) -> Opcode {
        PAGEMAP_SCAN
    }

    fn as_ptr(&mut self) -> *mut c_void {
        ptr::from_mut(self.0).cast()
    }

    unsafe fn output_from_ptr(found: IoctlOutput, _: *mut c_void) -> io::Result<usize> {
        Ok(found as usize)
    }
}

/// Calls `each` for every range found in the first `bytes` bytes after `base`, in order, as offsets. Adjacent ranges
/// may be reported separately.
///
/// # Errors
/// If the kernel doesn't support the scan, or `each` fails.
pub(crate) fn scan_all(
    base: usize,
    bytes: usize,
    find: PageFilter,
    mut each: impl FnMut(Range<usize>) -> io::Result<()>,
) -> io::Result<()> {
    let mut regions = [PageRegion::default(); REGIONS];
    let mut left = base..base + bytes;
    while left.start < left.end {
        let (found, walked) = scan(&left, find, &mut regions)?;
        regions[..found].iter().try_for_each(|region| each(region.after(base)))?;
        assert!(walked > left.start, "a scan gets on: {walked:#x} of {left:#x?}");
        left.start = walked;
    }
    Ok(())
}

/// Checks that the kernel supports this scan.
///
/// # Errors
/// If it doesn't.
pub(crate) fn check(find: PageFilter) -> io::Result<()> {
    scan(&(0..0), find, &mut [PageRegion::default()]).map(drop)
}

/// Appends `range`, merging it with the last one if they overlap or touch. `range` must not begin before the last one.
pub(crate) fn add_range(ranges: &mut Vec<Range<usize>>, range: Range<usize>) {
    match ranges.last_mut() {
        Some(last) if range.start <= last.end => last.end = last.end.max(range.end),
        _ => ranges.push(range),
    }
}

/// Scans `addresses` in order until `regions` is full. Returns the number of regions found, and the address where the
/// scan stopped.
///
/// # Errors
/// If the kernel doesn't support the scan.
pub(crate) fn scan(
    addresses: &Range<usize>,
    find: PageFilter,
    regions: &mut [PageRegion],
) -> io::Result<(usize, usize)> {
    static PAGEMAP: LazyLock<io::Result<OwnedFd>> =
        LazyLock::new(|| open("/proc/self/pagemap", OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty()));
    let mut arguments = Arguments {
        size: size_of::<Arguments>() as u64,
        start: addresses.start as u64,
        end: addresses.end as u64,
        regions: regions.as_mut_ptr().expose_provenance() as u64,
        regions_len: regions.len() as u64,
        ..Arguments::default()
    };
    match find {
        PageFilter::Private { pages_max } => {
            arguments.pages_max = pages_max;
            (arguments.category_inverted, arguments.category_mask) = (IS_FILE, IS_FILE);
            (arguments.category_anyof_mask, arguments.return_mask) = (IS_PRESENT | IS_SWAPPED, IS_FILE);
        }
        // Use exactly these masks: with others the kernel leaves out pages without a page-table entry.
        PageFilter::Written { protect } => {
            arguments.flags = CHECK_WPASYNC | if protect { WP_MATCHING } else { 0 };
            (arguments.category_mask, arguments.return_mask) = (IS_WRITTEN, IS_WRITTEN);
        }
    }
    let pagemap = PAGEMAP.as_ref().map_err(|error| *error)?;
    // SAFETY: `arguments` and `regions` outlive the call. Protecting pages doesn't change their bytes.
    match (unsafe { ioctl(pagemap, Scan(&mut arguments)) }, find) {
        (Err(io::Errno::NOTTY), PageFilter::Private { pages_max }) => {
            read_private(pagemap, page_size(), addresses, pages_max, regions)
        }
        (found, _) => Ok((found?, arguments.walk_end as usize)),
    }
}

pub(crate) fn page_faults() -> i64 {
    let mut usage = MaybeUninit::<rusage>::uninit();
    // SAFETY: getrusage fills the whole struct, and fails only for invalid arguments.
    let usage = unsafe {
        getrusage(RUSAGE_THREAD, usage.as_mut_ptr());
        usage.assume_init()
    };
    usage.ru_minflt + usage.ru_majflt
}

// Bits of a page's 8-byte entry, from Linux's Documentation/admin-guide/mm/pagemap.rst.
const ENTRY_IS_FILE: u64 = 1 << 61;
const ENTRY_IS_SWAPPED: u64 = 1 << 62;
const ENTRY_IS_PRESENT: u64 = 1 << 63;
/// How many page entries are read at once.
const ENTRIES: usize = 1 << 12;

/// Does the scan [`PageFilter::Private`] on kernels without PAGEMAP_SCAN. `pagemap` has an entry for each
/// page of the host, whose size is `page_bytes`: 4, 16 or 64 KiB.
fn read_private(
    pagemap: &OwnedFd,
    page_bytes: usize,
    addresses: &Range<usize>,
    pages_max: u64,
    regions: &mut [PageRegion],
) -> io::Result<(usize, usize)> {
    let (mut buffer, mut found, mut pages, room) = (vec![0; ENTRIES * 8], 0, 0, regions.len());
    let mut at = addresses.start;
    while at < addresses.end {
        let wanted = ((addresses.end - at) / page_bytes).min(ENTRIES) * 8;
        let read = pread(pagemap, &mut buffer[..wanted], (at / page_bytes * 8) as u64)?;
        if read < 8 {
            return Err(io::Errno::IO);
        }
        for entry in buffer[..read].chunks_exact(8) {
            let entry = u64::from_le_bytes(entry.try_into().expect("they are eight"));
            let end = at + page_bytes;
            if entry & ENTRY_IS_FILE == 0 && entry & (ENTRY_IS_PRESENT | ENTRY_IS_SWAPPED) != 0 {
                match regions[..found].last_mut() {
                    Some(last) if last.end == at as u64 => last.end = end as u64,
                    _ if found == room => return Ok((found, at)),
                    _ => {
                        regions[found] = PageRegion { start: at as u64, end: end as u64, categories: 0 };
                        found += 1;
                    }
                }
                pages += 1;
                if pages == pages_max {
                    return Ok((found, end));
                }
            }
            at = end;
        }
    }
    Ok((found, at))
}

#[cfg(test)]
mod tests {
    use std::ptr;

    use rustix::{
        fs::{MemfdFlags, ftruncate, memfd_create},
        mm::{MapFlags, ProtFlags, mmap, munmap},
    };

    use super::*;

    #[test]
    fn scanning_and_reading_the_pagemap_find_the_same_private_pages() {
        const PAGES: usize = 3 * ENTRIES;
        let file = memfd_create("pagemap-tests", MemfdFlags::CLOEXEC).unwrap();
        ftruncate(&file, (PAGES * page_size()) as u64).unwrap();
        let (access, flags) = (ProtFlags::READ | ProtFlags::WRITE, MapFlags::PRIVATE);
        // SAFETY: a new mapping that nothing else refers to.
        let start = unsafe { mmap(ptr::null_mut(), PAGES * page_size(), access, flags, &file, 0) }.unwrap();
        let base = start.expose_provenance();
        for page in [0, 1, 2, 7, ENTRIES - 1, ENTRIES, PAGES - 1] {
            // SAFETY: within the mapping.
            unsafe { start.cast::<u8>().add(page * page_size()).write(1) };
        }
        // SAFETY: within the mapping. Reading doesn't make a page private.
        assert_eq!(unsafe { start.cast::<u8>().add(9 * page_size()).read() }, 0);
        let pagemap = open("/proc/self/pagemap", OFlags::RDONLY, Mode::empty()).unwrap();
        let addresses = base..base + PAGES * page_size();
        for (regions_max, pages_max) in [(8, 0), (3, 0), (8, 5)] {
            let mut read = vec![PageRegion::default(); regions_max];
            let (found, walked) = read_private(&pagemap, page_size(), &addresses, pages_max, &mut read).unwrap();
            let pages =
                |region: &PageRegion| region.after(base).start / page_size()..region.after(base).end / page_size();
            let read: Vec<_> = read[..found].iter().map(pages).collect();
            let all = [0..3, 7..8, ENTRIES - 1..ENTRIES + 1, PAGES - 1..PAGES];
            assert!(all.starts_with(&read) || pages_max > 0, "{read:?}");
            assert_eq!(walked == addresses.end, (regions_max, pages_max) == (8, 0));
            let mut scanned = vec![PageRegion::default(); regions_max];
            let Ok((found, _)) = scan(&addresses, PageFilter::Private { pages_max }, &mut scanned) else { continue };
            assert_eq!(read, scanned[..found].iter().map(pages).collect::<Vec<_>>());
        }
        // SAFETY: the mapping is this test's own, and is no longer used.
        unsafe { munmap(start, PAGES * page_size()) }.unwrap();
    }

    #[test]
    fn pagemap_is_read_by_the_page_size_of_the_host() {
        let pagemap = memfd_create("pagemap-tests", MemfdFlags::CLOEXEC).unwrap();
        let (private, shared) = (ENTRY_IS_PRESENT, ENTRY_IS_PRESENT | ENTRY_IS_FILE);
        io::write(&pagemap, [private, shared, private, private, 0, private].map(u64::to_le_bytes).as_flattened())
            .unwrap();
        for page in [4 << 10, 16 << 10, 64 << 10] {
            let mut regions = [PageRegion::default(); 4];
            let (found, walked) = read_private(&pagemap, page, &(page..6 * page), 0, &mut regions).unwrap();
            let found: Vec<_> = regions[..found].iter().map(|region| region.after(0)).collect();
            assert_eq!((found, walked), (vec![2 * page..4 * page, 5 * page..6 * page], 6 * page));
        }
    }
}
