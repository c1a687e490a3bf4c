//! Detects regressions in the cost of a single client's write, with counters that barely depend on the host's speed.
//!
//! A spurious task wake-up per message costs a few percent, which is lost in throughput noise. But it visibly adds a
//! context switch and some system calls to each write.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use replicator_bench::{load, usage::usage};
use replicator_cluster::Cluster;

use super::{
    perf::PerfCounters,
    work::{Load, Work},
};

/// Budget per streamed write on a three-node cluster in majority mode, summed over the client and the nodes.
const SYSTEM_CALLS_MAX: f64 = 55.0;
const SWITCHES_MAX: f64 = 28.0;
const NODES: usize = 3;

/// Counts system calls and context switches per write of `work`, in a separate load because counting slows writes.
/// Returns report notes, or none if the budget doesn't apply to this cluster.
pub(super) async fn check(cluster: &Cluster, work: Work) -> Vec<String> {
    count(cluster, work).await.unwrap_or_else(|error| vec![format!("can't count what a write costs: {error:#}")])
}

async fn count(cluster: &Cluster, work: Work) -> anyhow::Result<Vec<String>> {
    let primary = cluster.wait_primary().await?;
    if cluster.len() != NODES || cluster.status(primary).await?.mode != "majority" {
        return Ok(Vec::new());
    }
    let (pids, done) = ([cluster.pids(), vec![std::process::id()]].concat(), Arc::<AtomicU64>::default());
    let (writes, builder) = (Load::new(1, 0.5, work), cluster.builder_of(primary));
    load::run(&writes, &builder, Arc::default()).await?; // Warm-up: a new cluster has background work.
    let (counters, before) = (PerfCounters::of(&pids).await, usage(&pids));
    let measured = load::run(&writes, &builder, Arc::clone(&done)).await;
    let (switches, [calls, _]) = (usage(&pids).since(&before).switches as f64, counters.end());
    let writes = done.load(Ordering::Relaxed) as f64;
    if measured?.errors > 0 || writes == 0.0 {
        return Ok(Vec::new());
    }
    Ok(vec![
        describe("system calls", calls.map(|calls| calls / writes), SYSTEM_CALLS_MAX),
        describe("thread switches", Some(switches / writes), SWITCHES_MAX),
    ])
}

fn describe(what: &str, count: Option<f64>, max: f64) -> String {
    match count.map(f64::round) {
        Some(count) if count > max => format!("warning: one client's write takes {count} {what}, more than {max}"),
        Some(count) => format!("one client's write takes {count} {what}"),
        None => format!("counting the {what} of a write needs `perf`, and the right to trace"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_count_above_the_budget_is_a_warning() {
        let warns = |count| describe("system calls", count, SYSTEM_CALLS_MAX).starts_with("warning");
        assert_eq!([Some(55.2), Some(56.0), None].map(warns), [false, true, false]);
    }
}
