//! Tests the tracking of written pages on plain mappings, without a wasm instance.

use std::{io::Read, os::unix::process::CommandExt, process::Command, ptr, slice};

use rustix::{
    fs::{MemfdFlags, ftruncate, memfd_create},
    mm::{MapFlags, MprotectFlags, ProtFlags, mmap, mprotect, munmap},
    param::page_size,
};

use super::*;
use crate::pagemap::REGIONS;

const CAPACITY: usize = 1 << 30;

/// A shared mapping like that of the live memory.
struct Live(usize);

impl Live {
    fn new() -> Self {
        let file = memfd_create("written-tests", MemfdFlags::CLOEXEC).unwrap();
        ftruncate(&file, CAPACITY as u64).unwrap();
        let flags = MapFlags::SHARED | MapFlags::NORESERVE;
        // SAFETY: this creates a new mapping.
        let base = unsafe { mmap(ptr::null_mut(), CAPACITY, ProtFlags::empty(), flags, &file, 0) };
        Self(base.unwrap().expose_provenance())
    }

    fn bytes(&mut self, size: usize) -> &mut [u8] {
        let base: *mut u8 = ptr::with_exposed_provenance_mut(self.0);
        // SAFETY: the range is mapped, accessible after `mprotect`, and borrowed from `self`.
        unsafe {
            mprotect(base.cast(), size, MprotectFlags::READ | MprotectFlags::WRITE).unwrap();
            slice::from_raw_parts_mut(base, size)
        }
    }
}

impl Drop for Live {
    fn drop(&mut self) {
        // SAFETY: this value owns the mapping.
        unsafe { munmap(ptr::with_exposed_provenance_mut(self.0), CAPACITY) }.unwrap();
    }
}

/// Returns each range of written pages as its first page and the one after its last.
fn pages(tracker: &WriteTracker, protect: bool) -> Vec<(usize, usize)> {
    tracker.written(protect).unwrap().iter().map(|range| (range.start / page_size(), range.end / page_size())).collect()
}

fn pipe_into(buffer: &mut [u8]) {
    let mut zeros = std::fs::File::open("/dev/zero").unwrap();
    zeros.read_exact(buffer).unwrap();
}

/// Whether this user can track writes on this system.
fn tracks() -> bool {
    let live = Live::new();
    WriteTracker::new(live.0, CAPACITY).is_some()
}

#[test]
#[ignore = "needs Linux 6.7 and userfaultfd: make test-all"]
fn written_pages_are_reported_until_write_protected_again() {
    let mut live = Live::new();
    let size = 4_096 * page_size();
    live.bytes(size)[5 * page_size()..9 * page_size()].fill(1);
    let mut tracker = WriteTracker::new(live.0, CAPACITY).unwrap();
    assert!(pages(&tracker, true).is_empty(), "nothing is tracked yet");
    tracker.extend_to(size).unwrap();
    assert!(pages(&tracker, false).is_empty());

    let bytes = live.bytes(size);
    assert!(bytes.iter().map(|byte| usize::from(*byte)).sum::<usize>() > 0);
    assert!(pages(&tracker, false).is_empty(), "reading is no writing, not even where there was no page");

    let bytes = live.bytes(size);
    bytes[6 * page_size() + 9] = 2;
    bytes[4_095 * page_size()] = 2;
    bytes[0] = 0;
    pipe_into(&mut bytes[100 * page_size() + 5..][..page_size()]); // writes by the kernel count too
    let expected = [(0, 1), (6, 7), (100, 102), (4_095, 4_096)];
    assert_eq!(pages(&tracker, false), expected);
    assert_eq!(pages(&tracker, true), expected);
    assert!(pages(&tracker, true).is_empty());

    live.bytes(size)[6 * page_size()] = 3;
    tracker.protect_again(slice::from_ref(&(6 * page_size()..7 * page_size()))).unwrap();
    assert!(pages(&tracker, false).is_empty());
    live.bytes(size)[6 * page_size()] = 4;
    assert_eq!(pages(&tracker, false), [(6, 7)]);
}

#[test]
#[ignore = "needs Linux 6.7 and userfaultfd: make test-all"]
fn grown_memory_is_tracked_after_extending_the_tracker() {
    let mut live = Live::new();
    live.bytes(16 * page_size()).fill(1);
    let mut tracker = WriteTracker::new(live.0, CAPACITY).unwrap();
    tracker.extend_to(16 * page_size()).unwrap();
    live.bytes(32 * page_size())[20 * page_size()] = 1;
    assert!(pages(&tracker, true).is_empty());
    tracker.extend_to(32 * page_size()).unwrap();
    assert_eq!(tracker.bytes, 32 * page_size());
    live.bytes(32 * page_size())[15 * page_size()..17 * page_size()].fill(2);
    assert_eq!(pages(&tracker, true), [(15, 17)]);
}

#[test]
#[ignore = "needs Linux 6.7 and userfaultfd: make test-all"]
fn more_ranges_than_fit_one_scan_are_reported() {
    let mut live = Live::new();
    let size = 5 * REGIONS * page_size();
    live.bytes(size).fill(1);
    let mut tracker = WriteTracker::new(live.0, CAPACITY).unwrap();
    tracker.extend_to(size).unwrap();
    let scattered: Vec<_> = (0..5 * REGIONS).step_by(2).map(|page| (page, page + 1)).collect();
    scattered.iter().for_each(|(page, _)| live.bytes(size)[page * page_size()] = 2);
    assert_eq!(pages(&tracker, false), scattered);
    let ranges: Vec<_> = scattered.iter().map(|(start, end)| start * page_size()..end * page_size()).collect();
    tracker.protect_again(&ranges).unwrap();
    assert!(pages(&tracker, true).is_empty());
}

#[test]
fn no_tracker_exists_if_the_kernel_refuses_tracking() {
    let live = Live::new();
    ImitatedHost::WithoutUserfaultfd.runs(|| assert!(WriteTracker::new(live.0, CAPACITY).is_none()));
    assert_eq!(WriteTracker::new(live.0, CAPACITY).is_some(), tracks());
}

/// Environment variable that tells the process started by the next test whether it should be able to track writes:
/// `yes` or `no`.
const EXPECTED: &str = "REPLICATOR_TEST_TRACKS";

#[test]
#[ignore = "needs root: make test-all"]
fn unprivileged_user_can_track_pages_like_root() {
    if let Some(expected) = std::env::var_os(EXPECTED) {
        assert!(!rustix::process::geteuid().is_root());
        assert_eq!(expected.to_str(), Some(if tracks() { "yes" } else { "no" }));
        return;
    }
    const NOBODY: u32 = 65_534;
    let name = std::thread::current().name().map(str::to_owned).unwrap();
    let mut other = Command::new("/proc/self/exe"); // The other user may have no access to the program's folder.
    other.args(["--exact", &name, "--ignored", "--nocapture"]).env(EXPECTED, if tracks() { "yes" } else { "no" });
    let output = other.uid(NOBODY).gid(NOBODY).output().unwrap();
    let said = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && said.contains("1 passed"), "{said}{}", String::from_utf8_lossy(&output.stderr));
}
