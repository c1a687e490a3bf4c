//! Counts the system calls and instructions of processes with `perf`, where that is permitted.

use std::{
    process::{Child, Command, Stdio},
    time::Duration,
};

use rustix::process::{Pid, Signal, kill_process};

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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsupported_perf_counters_have_no_value() {
        assert_eq!(count("517386,,raw_syscalls:sys_enter,517386,100.00,,\n"), Some(517_386.0));
        assert_eq!(count("<not supported>,,instructions,0,100.00,,\n"), None);
        assert_eq!(count("event syntax error: 'raw_syscalls:sys_enter'\n"), None);
    }
}
