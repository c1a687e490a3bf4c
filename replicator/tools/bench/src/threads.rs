//! Measures the CPU time of each thread of a node.
//!
//! A thread can't use more than one core, so the busiest thread bounds the throughput of a node with enough cores: 10
//! µs per request on the apply thread allows 100,000 requests/s. The bound doesn't hold for client and query threads,
//! whose number grows with the cores.

use std::{collections::BTreeMap, fs};

use crate::usage::Stat;

/// The name and the CPU seconds of each thread of a process, by the thread's id.
#[derive(Debug, Default)]
pub struct ThreadTimes(BTreeMap<u32, (String, f64)>);

impl ThreadTimes {
    /// Reads the CPU time of each thread of process `pid`. The main thread and tokio's threads are labelled `clients`.
    pub fn of_node(pid: u32) -> Self {
        let threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten().filter_map(|thread| {
            let id = thread.file_name().to_str()?.parse().ok()?;
            let stat = fs::read_to_string(thread.path().join("stat")).ok()?;
            let Stat { name, own_ticks, .. } = Stat::parse(&stat)?;
            let name = if id == pid || name.starts_with("tokio-") { "clients" } else { name };
            Some((id, (name.to_owned(), own_ticks as f64 / rustix::param::clock_ticks_per_second() as f64)))
        });
        Self(threads.collect())
    }

    /// Returns each thread's CPU time since `before`.
    #[must_use]
    pub fn since(mut self, before: &Self) -> Self {
        for (id, (_, seconds)) in &mut self.0 {
            *seconds -= before.0.get(id).map_or(0.0, |(_, earlier)| *earlier);
        }
        self
    }

    /// Returns the CPU microseconds per request, summed by thread name. Omits idle threads.
    pub fn us_each(&self, requests: u64) -> BTreeMap<&str, f64> {
        let mut sums = BTreeMap::new();
        for (name, seconds) in self.0.values().filter(|(_, seconds)| *seconds > 0.0 && requests > 0) {
            *sums.entry(name.as_str()).or_default() += seconds * 1e6 / requests as f64;
        }
        sums
    }

    /// Returns the requests per second at which the busiest thread would saturate a core.
    pub fn rate_max(&self, requests: u64) -> Option<f64> {
        let busiest = self.0.values().map(|(_, seconds)| *seconds).fold(0.0, f64::max);
        (busiest > 0.0 && requests > 0).then(|| requests as f64 / busiest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn threads_of_one_name_are_summed_but_the_busiest_single_one_limits_the_rate() {
        let times = |threads: &[(&str, f64)]| {
            ThreadTimes((0..).zip(threads.iter().map(|(name, seconds)| ((*name).to_owned(), *seconds))).collect())
        };
        let before = times(&[("apply", 5.0), ("group", 9.0)]);
        let used = times(&[("apply", 7.0), ("group", 9.0), ("clients", 1.5), ("clients", 1.5)]).since(&before);
        assert_eq!(used.us_each(100_000), BTreeMap::from([("apply", 20.0), ("clients", 30.0)]));
        assert_eq!((used.rate_max(100_000), used.rate_max(0)), (Some(50_000.0), None));
    }
}
