//! Tracks which pages of the live memory were written, by userfaultfd's asynchronous write protection (Linux 6.7).
//!
//! A protected page can be written as usual: at the first write, by the guest, the host or the kernel, the kernel
//! itself removes the protection, which takes about a microsecond. So the unprotected pages are the written ones.
//! Scanning takes 0.3 ms for each GiB of memory. A protected page stays protected if it is dropped from the mapping.
//!
//! No privileges are needed, because the descriptor is restricted to faults from user mode, and this mode reports no
//! faults at all. Where the kernel doesn't offer it (an older version, or a sandbox that forbids the call), there is no
//! tracker, and private pages are used instead ([`crate::shadow`]).

use std::{ops::Range, os::fd::OwnedFd, sync::Once};

use rustix::{
    io,
    ioctl::{Opcode, Updater, ioctl, opcode},
    mm::{UserfaultfdFlags, userfaultfd},
};

use crate::{
    imitation::ImitatedHost,
    pagemap::{PageFilter, add_range, check, scan_all},
};

// The following definitions are from Linux's include/uapi/linux/userfaultfd.h.
const USER_MODE_ONLY: u32 = 1;
const UFFD_API: u64 = 0xaa;
const FEATURE_PAGEFAULT_FLAG_WP: u64 = 1 << 0;
const FEATURE_WP_HUGETLBFS_SHMEM: u64 = 1 << 12;
const FEATURE_WP_ASYNC: u64 = 1 << 15;
const REGISTER_MODE_WP: u64 = 1 << 1;
const WRITEPROTECT_MODE_WP: u64 = 1 << 0;
const UFFDIO_API: Opcode = opcode::read_write::<Api>(0xaa, 0x3f);
const UFFDIO_REGISTER: Opcode = opcode::read_write::<Register>(0xaa, 0x00);
const UFFDIO_WRITEPROTECT: Opcode = opcode::read_write::<WriteProtect>(0xaa, 0x06);

/// Linux's `struct uffdio_api`, with the fields api, features and ioctls.
type Api = [u64; 3];
/// Linux's `struct uffdio_register`, with the fields start, length, mode and ioctls.
type Register = [u64; 4];
/// Linux's `struct uffdio_writeprotect`, with the fields start, length and mode.
type WriteProtect = [u64; 3];

/// Up to this many ranges are write-protected one by one. For more, scanning the whole memory again is quicker.
const RANGES_PROTECTED_SINGLY: usize = 128;

#[derive(Debug)]
pub(crate) struct WriteTracker {
    uffd: OwnedFd,
    base: usize,
    /// The size of the tracked part of the mapping, which begins at `base`.
    pub(crate) bytes: usize,
}

impl WriteTracker {
    /// Tracks the mapping of `capacity` bytes at `base`, which must be a mapping of a memory file without protected
    /// pages. Returns None if the kernel doesn't support it.
    ///
    /// The mapping must exist for as long as the tracker is used.
    pub(crate) fn new(base: usize, capacity: usize) -> Option<Self> {
        if let Some(ImitatedHost::WithoutUserfaultfd | ImitatedHost::WithoutPageMap) = ImitatedHost::current() {
            return None;
        }
        match Self::try_new(base, capacity) {
            Ok(tracker) => Some(tracker),
            Err(error) => {
                static LOGGED: Once = Once::new();
                LOGGED.call_once(|| {
                    tracing::info!(%error, "the kernel can't track a module's writes; that needs Linux 6.7");
                });
                None
            }
        }
    }

    fn try_new(base: usize, capacity: usize) -> io::Result<Self> {
        let flags = UserfaultfdFlags::CLOEXEC | UserfaultfdFlags::NONBLOCK;
        let flags = flags | UserfaultfdFlags::from_bits_retain(USER_MODE_ONLY);
        // SAFETY: the descriptor never leaves this type, and is only used for write protection.
        let uffd = unsafe { userfaultfd(flags) }?;
        let features = FEATURE_PAGEFAULT_FLAG_WP | FEATURE_WP_HUGETLBFS_SHMEM | FEATURE_WP_ASYNC;
        let mut api = [UFFD_API, features, 0];
        // SAFETY: the opcode takes this struct, and changes no other memory.
        unsafe { ioctl(&uffd, Updater::<UFFDIO_API, Api>::new(&mut api)) }?;
        let mut register = [base as u64, capacity as u64, REGISTER_MODE_WP, 0];
        // SAFETY: the opcode takes this struct, and changes no other memory. Asynchronous protection never blocks an
        // access, so the mapping behaves as before.
        unsafe { ioctl(&uffd, Updater::<UFFDIO_REGISTER, Register>::new(&mut register)) }?;
        check(PageFilter::Written { protect: true })?;
        Ok(Self { uffd, base, bytes: 0 })
    }

    /// Extends the tracked part of the mapping to its first `bytes` bytes.
    ///
    /// # Errors
    /// If the kernel fails; the tracker is then useless.
    pub(crate) fn extend_to(&mut self, bytes: usize) -> io::Result<()> {
        if bytes > self.bytes {
            self.protect(&(self.bytes..bytes))?;
            self.bytes = bytes;
        }
        Ok(())
    }

    /// Returns the ranges of pages written since they were last write-protected. With `protect`, protects them again.
    ///
    /// # Errors
    /// If the kernel fails; the tracker is then useless.
    pub(crate) fn written(&self, protect: bool) -> io::Result<Vec<Range<usize>>> {
        let mut ranges = Vec::new();
        scan_all(self.base, self.bytes, PageFilter::Written { protect }, |range| {
            add_range(&mut ranges, range);
            Ok(())
        })?;
        Ok(ranges)
    }

    /// Protects `ranges`, which the last call of [`WriteTracker::written`] returned without protecting them.
    ///
    /// # Errors
    /// If the kernel fails; the tracker is then useless.
    pub(crate) fn protect_again(&self, ranges: &[Range<usize>]) -> io::Result<()> {
        if ranges.len() > RANGES_PROTECTED_SINGLY {
            return self.written(true).map(drop);
        }
        ranges.iter().try_for_each(|range| self.protect(range))
    }

    fn protect(&self, range: &Range<usize>) -> io::Result<()> {
        let mut protect = [(self.base + range.start) as u64, range.len() as u64, WRITEPROTECT_MODE_WP];
        // SAFETY: the opcode takes this struct. Asynchronous protection never blocks an access to the pages.
        unsafe { ioctl(&self.uffd, Updater::<UFFDIO_WRITEPROTECT, WriteProtect>::new(&mut protect)) }
    }
}

#[cfg(test)]
#[path = "written_tests.rs"]
mod tests;
