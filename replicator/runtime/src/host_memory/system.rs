//! Reads how much memory this process can still use, from its cgroup (container) limits and from `/proc/meminfo`.

use std::path::{Path, PathBuf};

use rustix::{
    fs::{Mode, OFlags, open},
    io,
};

use crate::halt::HostMemoryError;

/// Mount point of cgroups, both v1 and v2.
const ROOT: &str = "/sys/fs/cgroup";
/// `limit / RESERVED_SHARE` of a cgroup's memory is reserved for the rest of the node.
const RESERVED_SHARE: u64 = 16;
/// The kernel reports an absent limit as a number at least this large.
const UNLIMITED: u64 = 1 << 50;

/// System-wide memory that is reserved, and never granted.
const RESERVED_BYTES: i64 = 16 << 20;

/// Total and free memory of a cgroup or of the whole system, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Allowance {
    pub(super) size: i64,
    /// Free bytes beyond the reserve. Negative if part of the reserve is in use.
    pub(super) free: i64,
    pub(super) is_group: bool,
}

impl Allowance {
    fn of_group(limit: u64, left: u64) -> Self {
        Self { size: limit as i64, free: left as i64 - (limit / RESERVED_SHARE) as i64, is_group: true }
    }

    /// Parses the content of `/proc/meminfo`.
    fn of_computer(meminfo: &str) -> Self {
        let bytes = |key, absent| meminfo_bytes(meminfo, key).unwrap_or(absent) as i64;
        let free = bytes("MemAvailable:", UNLIMITED) + bytes("SwapFree:", 0) - RESERVED_BYTES;
        Self { size: bytes("MemTotal:", UNLIMITED), free, is_group: false }
    }

    pub(super) fn shortage(self) -> HostMemoryError {
        if !self.is_group {
            let free = self.free.max(0) >> 20;
            return HostMemoryError(format!("the module needs more memory, and only {free} MiB are free"));
        }
        HostMemoryError(format!(
            "the module needs more memory than this process can have: its container, or control group, is limited to {} MiB, of which {} MiB are \
             left, and some must stay free",
            self.size >> 20,
            (self.free + self.size / RESERVED_SHARE as i64) >> 20
        ))
    }
}

/// One reading of the free memory.
#[derive(Debug, Clone, Copy)]
pub(super) struct Reading {
    /// The cgroup with the least free memory. `None` if no cgroup has a limit.
    pub(super) group: Option<Allowance>,
    pub(super) computer: Allowance,
}

impl Reading {
    pub(super) fn tightest(self) -> Allowance {
        self.group.filter(|group| group.free <= self.computer.free).unwrap_or(self.computer)
    }
}

/// Finds the control groups of this process, and returns a function that reads them.
pub(super) fn reader() -> impl Fn() -> Reading {
    let groups = ControlGroup::find_all(&read(Path::new("/proc/self/cgroup")).unwrap_or_default(), Path::new(ROOT));
    move || Reading {
        group: groups.iter().filter_map(ControlGroup::allowance).min_by_key(|group| group.free),
        computer: Allowance::of_computer(&read(Path::new("/proc/meminfo")).unwrap_or_default()),
    }
}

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

impl ControlGroup {
    /// Returns the cgroups listed in `named`, the content of `/proc/PID/cgroup`, and their ancestors, if they have a
    /// numeric memory limit. In a container, the listed path may be the host's and not exist; the container's own
    /// cgroup is then at `root`.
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

    fn allowance(&self) -> Option<Allowance> {
        let limit = self.limit().filter(|limit| *limit < UNLIMITED)?;
        let used: u64 = read(&self.dir.join(self.files.used))?.trim().parse().ok()?;
        let stat = read(&self.dir.join("memory.stat")).unwrap_or_default();
        let cached =
            stat.lines().filter_map(|line| line.split_once(' ')).filter(|(name, _)| self.files.cache.contains(name));
        let cache: u64 = cached.filter_map(|(_, bytes)| bytes.parse::<u64>().ok()).sum();
        Some(Allowance::of_group(limit, limit.saturating_sub(used.saturating_sub(cache))))
    }
}

/// Returns the system's physical memory in bytes, ignoring this process's limits.
pub(crate) fn physical_memory() -> u64 {
    meminfo_bytes(&read(Path::new("/proc/meminfo")).unwrap_or_default(), "MemTotal:").unwrap_or(UNLIMITED)
}

/// True under strict overcommit accounting, where the kernel commits memory for all writable pages, even if unused.
pub(crate) fn is_strict() -> bool {
    read(Path::new("/proc/sys/vm/overcommit_memory")).is_some_and(|mode| mode.trim() == "2")
}

fn meminfo_bytes(meminfo: &str, key: &str) -> Option<u64> {
    let line = meminfo.lines().find_map(|line| line.strip_prefix(key))?;
    Some(line.split_whitespace().next()?.parse::<u64>().ok()? << 10)
}

/// Reads a small file from procfs or sysfs. `None` on any error.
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
#[path = "system_tests.rs"]
mod tests;
