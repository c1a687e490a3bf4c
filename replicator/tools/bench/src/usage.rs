//! Reads the resource usage of processes from /proc.

use std::fs;

/// Resource usage, summed over a set of processes.
#[derive(Debug, Clone, Copy, Default)]
pub struct Usage {
    pub cpu_seconds: f64,
    /// Context switches, voluntary and involuntary.
    pub switches: u64,
    pub resident_bytes: u64,
}

impl Usage {
    /// Returns the usage since `before`. `resident_bytes` is the current value, not a difference.
    #[must_use]
    pub fn since(&self, before: &Self) -> Self {
        Self {
            cpu_seconds: self.cpu_seconds - before.cpu_seconds,
            switches: self.switches.saturating_sub(before.switches),
            resident_bytes: self.resident_bytes,
        }
    }
}

/// Sums the resource usage of `pids` from /proc. Unreadable values count as 0.
pub fn usage(pids: &[u32]) -> Usage {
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

/// Total user and kernel CPU time of `pids`. `None` if it is unreadable for any process.
pub fn cpu_seconds(pids: &[u32]) -> Option<f64> {
    let ticks = pids.iter().map(|pid| cpu_ticks(&fs::read_to_string(format!("/proc/{pid}/stat")).ok()?));
    let ticks: u64 = ticks.sum::<Option<u64>>()?;
    Some(ticks as f64 / rustix::param::clock_ticks_per_second() as f64)
}

/// Returns the CPU time in clock ticks from the contents of `/proc/PID/stat`, including reaped children.
fn cpu_ticks(stat: &str) -> Option<u64> {
    Stat::parse(stat).map(|stat| stat.own_ticks + stat.children_ticks)
}

/// Parsed fields of a process's or thread's `stat` file in /proc. Times are user plus kernel mode.
pub(crate) struct Stat<'a> {
    pub(crate) name: &'a str,
    pub(crate) own_ticks: u64,
    children_ticks: u64,
}

impl<'a> Stat<'a> {
    /// Parses the name, which is in parentheses and may contain anything, and the times in fields 14 to 17.
    pub(crate) fn parse(stat: &'a str) -> Option<Self> {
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
}
