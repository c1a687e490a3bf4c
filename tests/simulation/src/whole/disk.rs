//! The disks of the hosts: how long they need for a flush, and when they are full.

use std::{collections::BTreeMap, ffi::c_int, fs, path::Path, sync::Mutex, time::Duration};

use super::{threads, unsynced};
use crate::{
    events::random,
    progress::prolong,
    system::{lock, now_ns, ns},
};

/// The shortest and the longest time for a flush, in microseconds, by host.
static FLUSH_US: Mutex<BTreeMap<usize, (u64, u64)>> = Mutex::new(BTreeMap::new());

/// A full disk.
struct Full {
    until_ns: u64,
    /// Whether overwriting a part of a file needs space too, as on btrfs and ZFS.
    copies_on_write: bool,
    /// How many bytes removed files have freed.
    free: u64,
}

/// The disks that are or were full, by host.
static FULL: Mutex<BTreeMap<usize, Full>> = Mutex::new(BTreeMap::new());

pub(super) fn fill_for(host: usize, time: Duration, copies_on_write: bool) {
    lock(&FULL).insert(host, Full { until_ns: now_ns() + ns(time), copies_on_write, free: 0 });
}

/// Gives a host's full disk free space again.
pub(super) fn make_room(host: usize) {
    lock(&FULL).entry(host).and_modify(|full| full.until_ns = full.until_ns.min(now_ns()));
}

/// Lets the full disks stay full for at least this long.
pub(super) fn keep_full(time: Duration) {
    lock(&FULL).values_mut().for_each(|full| prolong(&mut full.until_ns, time));
}

/// Calls `change` if the disk of the current thread's host is full.
fn when_full<T>(change: impl FnOnce(&mut Full) -> T) -> Option<T> {
    lock(&FULL).get_mut(&threads::host()).filter(|full| full.until_ns > now_ns()).map(change)
}

/// Whether a host's disk has been full at any time since `since_ns`.
pub(super) fn was_full(host: usize, since_ns: u64) -> bool {
    lock(&FULL).get(&host).is_some_and(|full| full.until_ns > since_ns)
}

/// Returns false if the disk has no space for a write of `written` bytes that makes a file longer by `added` bytes.
pub(super) fn take_space(written: u64, added: u64) -> bool {
    let taken = when_full(|full| {
        let bytes = if full.copies_on_write { written.max(added) } else { added };
        full.free.checked_sub(bytes).map(|rest| full.free = rest).is_some()
    });
    taken.unwrap_or(true)
}

/// Records that a file of this size was removed.
pub(super) fn free_space(bytes: u64) {
    when_full(|full| full.free += bytes);
}

/// Sets how long a host's disk needs for a flush.
pub(super) fn set_flush_ms(host: usize, shortest: u64, longest: u64) {
    lock(&FLUSH_US).insert(host, (100 + 1_000 * shortest, 400 + 1_000 * longest));
}

fn flush_us(host: usize) -> (u64, u64) {
    lock(&FLUSH_US).get(&host).copied().unwrap_or((100, 400))
}

pub(super) fn longest_flush(host: usize) -> Duration {
    Duration::from_micros(flush_us(host).1)
}

/// Waits until the disk of the current thread's host has written everything.
pub(super) fn flush() {
    let (shortest, longest) = flush_us(threads::host());
    threads::sleep(Duration::from_micros(random(shortest..=longest)));
}

/// Closes all files in a folder whose program was stopped, as Linux does at the end of a process.
pub(super) fn close_files(folder: &Path) {
    let Ok(folder) = folder.canonicalize() else { return }; // No file was opened in a folder that doesn't exist.
    let open = fs::read_dir("/proc/self/fd").into_iter().flatten().flatten();
    let in_folder = open.filter(|entry| fs::read_link(entry.path()).is_ok_and(|file| file.starts_with(&folder)));
    let files: Vec<c_int> = in_folder.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect();
    for file in files.into_iter().filter(|file| !unsynced::is_own(*file)) {
        // SAFETY: the threads that used this file never run again.
        unsafe { libc::close(file) };
    }
}
