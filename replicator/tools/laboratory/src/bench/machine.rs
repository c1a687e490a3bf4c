//! Describes the host, and measures the resource usage of processes with /proc and, where permitted, `perf`.

use std::{
    fs,
    path::Path,
    process::{Child, Command, Stdio},
    time::Duration,
};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

/// File systems on which `fdatasync` may not reach a disk.
const MEMORY_FILE_SYSTEMS: [&str; 3] = ["tmpfs", "ramfs", "overlay"];

/// The host's CPU and kernel, and the file system of the nodes' data directories.
#[derive(Debug, Clone)]
pub(super) struct HostInfo {
    cpu: String,
    cores: usize,
    kernel: String,
    /// File system type of the nodes' data directories. `None` if it is unknown, as for a remote cluster.
    file_system: Option<String>,
}

impl HostInfo {
    /// Describes this machine, and the file system of `data`.
    pub(super) fn here(data: Option<&Path>) -> Self {
        let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
        let cpuinfo = read("/proc/cpuinfo");
        let model = cpuinfo.lines().find_map(|line| line.strip_prefix("model name")?.split_once(": ").map(|(_, m)| m));
        Self {
            cpu: model.unwrap_or("unknown CPU").trim().to_owned(),
            cores: std::thread::available_parallelism().map_or(0, usize::from),
            kernel: read("/proc/sys/kernel/osrelease").trim().to_owned(),
            file_system: data.and_then(|data| file_system(&read("/proc/self/mountinfo"), data)),
        }
    }

    /// Returns warnings about conditions that distort benchmarks: a debug build, or data on an in-memory file system.
    pub(super) fn warnings(&self) -> Vec<String> {
        let unoptimised =
            "this program is unoptimised, so its figures say little; measure with the one that `make` builds";
        let in_memory = self.file_system.as_deref().filter(|name| MEMORY_FILE_SYSTEMS.contains(name)).map(|name| {
            format!("the nodes' folders are on {name}, where fdatasync may reach no disk; give --data-dir a folder on a disk")
        });
        cfg!(debug_assertions).then(|| unoptimised.to_owned()).into_iter().chain(in_memory).collect()
    }

    pub(super) fn json(&self) -> Value {
        json!({ "cpu": self.cpu, "cores": self.cores, "kernel": self.kernel, "file_system": self.file_system })
    }
}

impl std::fmt::Display for HostInfo {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}, {} cores, Linux {}", self.cpu, self.cores, self.kernel)?;
        self.file_system.as_ref().map_or(Ok(()), |name| write!(f, ", data on {name}"))
    }
}

/// The type of the file system that contains `path`, which must be absolute.
fn file_system(mountinfo: &str, path: &Path) -> Option<String> {
    let mounts = mountinfo.lines().filter_map(|line| {
        // /proc/self/mountinfo: ID PARENT MAJOR:MINOR ROOT MOUNT-POINT OPTIONS … - TYPE SOURCE …
        let (place, kind) = line.split_once(" - ")?;
        Some((place.split(' ').nth(4)?, kind.split(' ').next()?))
    });
    let above = mounts.filter(|(place, _)| path.starts_with(place));
    above.max_by_key(|(place, _)| place.len()).map(|(_, kind)| kind.to_owned())
}

/// Resource usage, summed over a set of processes.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Usage {
    pub(super) cpu_seconds: f64,
    /// Context switches, voluntary and involuntary.
    pub(super) switches: u64,
    pub(super) resident_bytes: u64,
}

impl Usage {
    /// Returns the usage since `before`. `resident_bytes` is the current value, not a difference.
    pub(super) fn since(&self, before: &Self) -> Self {
        Self {
            cpu_seconds: self.cpu_seconds - before.cpu_seconds,
            switches: self.switches.saturating_sub(before.switches),
            resident_bytes: self.resident_bytes,
        }
    }
}

/// Sums the resource usage of `pids` from /proc. Unreadable values count as 0.
pub(super) fn usage(pids: &[u32]) -> Usage {
    let number = |status: &str, key: &str| {
        let line = status.lines().find_map(|line| line.strip_prefix(key));
        line.and_then(|line| line.split_whitespace().next()?.parse::<u64>().ok()).unwrap_or_default()
    };
    let mut usage = Usage::default();
    for pid in pids {
        usage.cpu_seconds += cpu_seconds(&[*pid]).unwrap_or_default();
        let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
        usage.resident_bytes += number(&status, "VmRSS:") << 10;
        for thread in fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().filter_map(Result::ok) {
            let status = fs::read_to_string(thread.path().join("status")).unwrap_or_default();
            usage.switches +=
                number(&status, "voluntary_ctxt_switches:") + number(&status, "nonvoluntary_ctxt_switches:");
        }
    }
    usage
}

/// Returns these processes and their children.
pub(super) fn with_children(pids: &[u32]) -> Vec<u32> {
    let children = fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(|entry| {
        let pid: u32 = entry.file_name().to_str()?.parse().ok()?;
        let stat = fs::read_to_string(entry.path().join("stat")).ok()?;
        let parent = stat.rsplit_once(')')?.1.split_whitespace().nth(1)?.parse().ok()?;
        pids.contains(&parent).then_some(pid)
    });
    pids.iter().copied().chain(children).collect()
}

/// The events that `perf` counts, and their names in reports.
pub(super) const COUNTED: [(&str, &str); 2] =
    [("raw_syscalls:sys_enter", "system calls"), ("instructions", "instructions")];
/// Time allowed for `perf` to attach before the measurement starts.
const PERF_BEGINS: Duration = Duration::from_millis(200);

/// One running `perf stat` process for each event in [`COUNTED`].
pub(super) struct PerfCounters([Option<Child>; COUNTED.len()]);

impl PerfCounters {
    pub(super) async fn of(pids: &[u32]) -> Self {
        let pids: Vec<String> = pids.iter().map(u32::to_string).collect();
        let perfs = COUNTED.map(|(event, _)| {
            let mut perf = Command::new("perf");
            perf.args(["stat", "-x,", "-e", event, "-p", &pids.join(",")]);
            perf.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn().ok()
        });
        if perfs.iter().any(Option::is_some) {
            tokio::time::sleep(PERF_BEGINS).await;
        }
        Self(perfs)
    }

    /// Stops `perf`, and returns the count of each event. None for events that this machine or user can't count.
    pub(super) fn end(self) -> [Option<f64>; COUNTED.len()] {
        self.0.map(|perf| {
            let perf = perf?;
            // Ignore the error, which means that `perf` has already ended.
            let _ = kill_process(Pid::from_child(&perf), Signal::INT);
            count(&String::from_utf8_lossy(&perf.wait_with_output().ok()?.stderr))
        })
    }
}

/// Parses the output of `perf stat -x,`: `NUMBER,UNIT,EVENT,…`. None if there is text instead of the number.
fn count(perf: &str) -> Option<f64> {
    perf.split(',').next()?.parse().ok()
}

/// Total user and kernel CPU time of `pids`. `None` if it is unreadable for any process.
pub(super) fn cpu_seconds(pids: &[u32]) -> Option<f64> {
    let ticks = pids.iter().map(|pid| cpu_ticks(&fs::read_to_string(format!("/proc/{pid}/stat")).ok()?));
    let ticks: u64 = ticks.sum::<Option<u64>>()?;
    Some(ticks as f64 / rustix::param::clock_ticks_per_second() as f64)
}

/// Returns the CPU time in clock ticks from the contents of `/proc/PID/stat`, including reaped children.
fn cpu_ticks(stat: &str) -> Option<u64> {
    Stat::parse(stat).map(|stat| stat.own_ticks + stat.children_ticks)
}

/// Parsed fields of a process's or thread's `stat` file in /proc. Times are user plus kernel mode.
pub(super) struct Stat<'a> {
    pub(super) name: &'a str,
    pub(super) own_ticks: u64,
    children_ticks: u64,
}

impl<'a> Stat<'a> {
    /// Parses the name, which is in parentheses and may contain anything, and the times in fields 14 to 17.
    pub(super) fn parse(stat: &'a str) -> Option<Self> {
        let (name, fields) = stat.split_once('(')?.1.rsplit_once(')')?;
        let mut times = fields.split_whitespace().skip(11);
        let mut next = || times.next()?.parse::<u64>().ok();
        Some(Self { name, own_ticks: next()? + next()?, children_ticks: next()? + next()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_time_is_found_after_any_process_name() {
        let stat = "42 (a ) b) S 1 2 3 4 5 6 7 8 9 10 700 35 0 0 20 0 9 0";
        assert_eq!(cpu_ticks(stat), Some(735));
        assert_eq!(cpu_ticks(&stat.replace("35 0 0", "35 4 1")), Some(740));
        assert_eq!(cpu_ticks("42 (short) S 1"), None);
        assert!(cpu_seconds(&[std::process::id()]).is_some());
        assert_eq!(cpu_seconds(&[u32::MAX]), None);
    }

    #[test]
    fn unsupported_perf_counters_have_no_value() {
        assert_eq!(count("517386,,raw_syscalls:sys_enter,517386,100.00,,\n"), Some(517_386.0));
        assert_eq!(count("<not supported>,,instructions,0,100.00,,\n"), None);
        assert_eq!(count("event syntax error: 'raw_syscalls:sys_enter'\n"), None);
    }

    #[test]
    fn nearest_mount_determines_the_file_system() {
        let mounts = "22 1 254:0 / / rw - ext4 /dev/vda rw\n30 22 0:26 / /tmp rw shared:5 - tmpfs tmpfs rw\n";
        assert_eq!(file_system(mounts, Path::new("/tmp/x")).as_deref(), Some("tmpfs"));
        assert_eq!(file_system(mounts, Path::new("/tmpfolder")).as_deref(), Some("ext4"));
    }
}
