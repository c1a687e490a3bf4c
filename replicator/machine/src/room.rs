//! Checks how much memory the system still allows this process, by the limits of its control groups, which are also
//! those of its container.
//!
//! The kernel kills a process that exceeds them without a message, and after a restart the same log entry would get it
//! killed again. So the module's memory is requested here first. If it isn't available, the machine waits, as other
//! memory may be freed soon. After a minute it halts and says why, and the node goes on replicating. The available
//! memory never influences a result: the logged limits alone do.

use std::{
    path::{Path, PathBuf},
    sync::{
        LazyLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use rustix::{
    fs::{Mode, OFlags, open},
    io,
};

use crate::{imitation::ImitatedHost, memory::HostMemoryError, patience::retry_shortage};

/// Where control groups are mounted, for both versions.
const ROOT: &str = "/sys/fs/cgroup";
/// The memory limit divided by this number stays free for the rest of the node.
const RESERVED_SHARE: u64 = 16;
/// The kernel reports an absent limit as a number at least this large.
const UNLIMITED: u64 = 1 << 50;

/// The memory that a busy node needs besides that of the module, mostly for the log's cache and for clients.
const NODE_BYTES: u64 = 256 << 20;

/// A control group, which may have a memory limit.
#[derive(Debug, Clone, PartialEq, Eq)]
struct ControlGroup {
    dir: PathBuf,
    files: &'static GroupFiles,
}

/// The file names of one version of control groups.
#[derive(Debug, PartialEq, Eq)]
struct GroupFiles {
    limit: &'static str,
    used: &'static str,
    /// Keys in `memory.stat` for page cache, which the kernel frees when memory is needed.
    cache: [&'static str; 2],
}

static CGROUP_V1: GroupFiles = GroupFiles {
    limit: "memory.limit_in_bytes",
    used: "memory.usage_in_bytes",
    cache: ["total_inactive_file", "total_active_file"],
};
static CGROUP_V2: GroupFiles =
    GroupFiles { limit: "memory.max", used: "memory.current", cache: ["inactive_file", "active_file"] };

/// A control group's limit, and how much of it is left.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct MemoryAllowance {
    limit: u64,
    left: u64,
}

impl ControlGroup {
    /// Returns the control groups with a memory limit that `named`, the content of `/proc/PID/cgroup`, lists, and their
    /// parents. In a container, the path there may be the host's and not exist; the container's own group is then at
    /// the root.
    fn find_all(named: &str, root: &Path) -> Vec<Self> {
        let mut groups = Vec::new();
        for line in named.lines() {
            let mut parts = line.splitn(3, ':');
            let (Some(_), Some(controllers), Some(path)) = (parts.next(), parts.next(), parts.next()) else { continue };
            let (top, files) = match controllers {
                "" => (root.to_owned(), &CGROUP_V2),
                _ if controllers.split(',').any(|controller| controller == "memory") => {
                    (root.join("memory"), &CGROUP_V1)
                }
                _ => continue,
            };
            let own = top.join(path.trim_start_matches('/'));
            let around = own.ancestors().take_while(|dir| dir.starts_with(&top));
            groups.extend(around.map(|dir| Self { dir: dir.to_owned(), files }));
        }
        groups.retain(|group| group.limit().is_some());
        groups
    }

    fn limit(&self) -> Option<u64> {
        read(&self.dir.join(self.files.limit))?.trim().parse().ok()
    }

    fn allowance(&self) -> Option<MemoryAllowance> {
        let limit = self.limit().filter(|limit| *limit < UNLIMITED)?;
        let used: u64 = read(&self.dir.join(self.files.used))?.trim().parse().ok()?;
        let stat = read(&self.dir.join("memory.stat")).unwrap_or_default();
        let cached =
            stat.lines().filter_map(|line| line.split_once(' ')).filter(|(name, _)| self.files.cache.contains(name));
        let cache: u64 = cached.filter_map(|(_, bytes)| bytes.parse::<u64>().ok()).sum();
        Some(MemoryAllowance { limit, left: limit.saturating_sub(used.saturating_sub(cache)) })
    }
}

/// Returns the limit and the remaining memory of one of this process's control groups: the one that has the least left.
fn smallest_allowance() -> Option<MemoryAllowance> {
    static GROUPS: LazyLock<Vec<ControlGroup>> = LazyLock::new(|| {
        ControlGroup::find_all(&read(Path::new("/proc/self/cgroup")).unwrap_or_default(), Path::new(ROOT))
    });
    GROUPS.iter().filter_map(ControlGroup::allowance).min_by_key(|room| room.left)
}

/// The memory limit of this process, if its control groups have one.
#[must_use]
pub fn host_memory_limit() -> Option<u64> {
    smallest_allowance().map(|room| room.limit)
}

/// How many more bytes this process may take for modules, by its control groups and by the machine's free memory.
#[must_use]
pub fn free_host_memory() -> u64 {
    let meminfo = read(Path::new("/proc/meminfo")).unwrap_or_default();
    let swap = meminfo_bytes(&meminfo, "SwapFree:").unwrap_or(0);
    let machine = meminfo_bytes(&meminfo, "MemAvailable:").map(|available| available + swap);
    let group = smallest_allowance().map(|room| room.left.saturating_sub(room.limit / RESERVED_SHARE));
    machine.into_iter().chain(group).min().unwrap_or(UNLIMITED)
}

/// Returns the size of the machine's memory, whatever the limits of this process are.
pub(crate) fn physical_memory() -> u64 {
    meminfo_bytes(&read(Path::new("/proc/meminfo")).unwrap_or_default(), "MemTotal:").unwrap_or(UNLIMITED)
}

/// Whether the kernel reserves memory for all writable pages, even if they are never used.
pub(crate) fn is_strict() -> bool {
    read(Path::new("/proc/sys/vm/overcommit_memory")).is_some_and(|mode| mode.trim() == "2")
}

static KEEPS_MEMORY_ONCE: AtomicBool = AtomicBool::new(false);

/// Makes the machines that this process creates from now on keep the module's memory once, even if the host has room
/// for a second copy. Their writes are slower, so this is for tools that mostly read.
pub fn keep_memory_once() {
    KEEPS_MEMORY_ONCE.store(true, Ordering::Relaxed);
}

pub(crate) fn keeps_memory_once() -> bool {
    KEEPS_MEMORY_ONCE.load(Ordering::Relaxed)
}

/// How large a second copy of the module's memory may become on this host.
pub(crate) fn second_copy_bytes_max() -> u64 {
    static INSTALLED: LazyLock<Option<u64>> = LazyLock::new(|| installed_bytes(&read(Path::new("/proc/meminfo"))?));
    if let Some(ImitatedHost::SecondCopyUpTo(bytes)) = ImitatedHost::current() {
        return bytes;
    }
    let host = host_memory_limit().into_iter().chain(*INSTALLED).min().unwrap_or(UNLIMITED);
    // An image or a swap can take as much as the module's memory for a while.
    host.saturating_sub(NODE_BYTES) / 3
}

/// Returns the machine's memory, given the content of `/proc/meminfo`.
fn installed_bytes(meminfo: &str) -> Option<u64> {
    meminfo_bytes(meminfo, "MemTotal:")
}

fn meminfo_bytes(meminfo: &str, key: &str) -> Option<u64> {
    let line = meminfo.lines().find_map(|line| line.strip_prefix(key))?;
    Some(line.split_whitespace().next()?.parse::<u64>().ok()? << 10)
}

/// [`reserve`] or [`wait_for`].
pub(crate) type Reserve = fn(usize) -> Result<(), HostMemoryError>;

/// Like [`reserve`], but outlasts a short peak of other memory. For memory without which the machine halts.
pub(crate) fn wait_for(bytes: usize) -> Result<(), HostMemoryError> {
    retry_shortage(|| reserve(bytes), |_| true)
}

/// Like [`reserve`], but also leaves room on a machine without limits of control groups. For work that may fail.
pub(crate) fn reserve_spare(bytes: usize) -> Result<(), HostMemoryError> {
    /// The kernel is asked again after this many bytes.
    const STEP_BYTES: u64 = 8 << 20;
    static UNCHECKED: AtomicU64 = AtomicU64::new(0);
    reserve(bytes)?;
    if UNCHECKED.fetch_add(bytes as u64, Ordering::Relaxed) + bytes as u64 >= STEP_BYTES {
        UNCHECKED.store(0, Ordering::Relaxed);
        let free = free_host_memory();
        if free < bytes as u64 + STEP_BYTES {
            return Err(HostMemoryError(format!("the module needs more memory, and only {} MiB are free", free >> 20)));
        }
    }
    Ok(())
}

#[cfg(test)]
thread_local! {
    /// How many of the next reservations fail.
    pub(crate) static REFUSALS: std::cell::Cell<u32> = const { std::cell::Cell::new(0) };
}

/// Checks that the system allows this process `bytes` more memory.
///
/// Asks the kernel again only after a quarter of what was left has been used.
pub(crate) fn reserve(bytes: usize) -> Result<(), HostMemoryError> {
    static GRANTED: AtomicU64 = AtomicU64::new(0);
    #[cfg(test)]
    if REFUSALS.replace(REFUSALS.get().saturating_sub(1)) > 0 {
        return Err(HostMemoryError("the container is full".to_owned()));
    }
    let bytes = bytes as u64;
    if GRANTED.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |granted| granted.checked_sub(bytes)).is_ok() {
        return Ok(());
    }
    GRANTED.store(grant(smallest_allowance(), bytes)?, Ordering::Relaxed);
    Ok(())
}

/// Checks that `bytes` more bytes may be used. Returns how many more than these may be used before the kernel must be
/// asked again.
fn grant(room: Option<MemoryAllowance>, bytes: u64) -> Result<u64, HostMemoryError> {
    let Some(MemoryAllowance { limit, left }) = room else { return Ok(UNLIMITED) };
    match left.saturating_sub(limit / RESERVED_SHARE).checked_sub(bytes) {
        Some(free) => Ok(free / 4),
        None => Err(HostMemoryError(format!(
            "the module needs more memory than this process can have: its container, or control group, is limited to {} MiB, of which {} MiB are \
             left, and some must stay free",
            limit >> 20,
            left >> 20
        ))),
    }
}

/// Reads a small file of the kernel.
fn read(path: &Path) -> Option<String> {
    let file = open(path, OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty()).ok()?;
    let (mut bytes, mut piece) = (Vec::new(), [0; 4 << 10]);
    loop {
        match io::read(&file, &mut piece).ok()? {
            0 => return String::from_utf8(bytes).ok(),
            len => bytes.extend_from_slice(&piece[..len]),
        }
    }
}

#[cfg(test)]
#[path = "room_tests.rs"]
mod tests;
