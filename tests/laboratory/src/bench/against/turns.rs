//! Benchmarks the systems in alternating rounds, so that background noise on the host affects them equally.
//!
//! The first contender is always replicator. The other systems' results are reported as references for it.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use anyhow::{Context as _, bail, ensure};
use futures::future::OptionFuture;
use replicator_bench::{
    load::{LoadMeasurement, WARM_UP},
    usage::{Usage, usage},
};
use replicator_client::Consistency;

use super::{OtherProgram, OtherSystem};
use crate::bench::{
    comparison::{Comparison, RATE},
    perf::{COUNTED, PerfCounters},
    work::{Load, Work},
};

/// Duration of the measurement of idle CPU and memory use.
const IDLE: Duration = Duration::from_secs(5);
/// Duration of a new system's write warm-up, and of its read warm-up. Each round has its own [`WARM_UP`] too.
const FIRST_WARM_UP: Duration = Duration::from_secs(2);

/// One of the compared systems. In each round, they run the same load one after the other.
pub(super) struct Contender<'a> {
    pub(super) name: &'static str,
    /// `None` for a replicator cluster, which supports every load.
    pub(super) program: Option<OtherProgram>,
    pub(super) system: &'a dyn OtherSystem,
}

impl Contender<'_> {
    fn supports(&self, load: &Load) -> bool {
        self.program.is_none_or(|program| program.supports(load))
    }

    /// Warms the system up with the writes of `work`, and then with its queries if `with_queries`.
    pub(super) async fn warm_up(&self, work: Work, with_queries: bool) -> anyhow::Result<()> {
        let writes = work.comparable_load(64, (FIRST_WARM_UP - WARM_UP).as_secs_f64());
        let reads = with_queries.then(|| Load { query: Some(Consistency::Linearizable), ..writes.clone() });
        for load in std::iter::once(writes).chain(reads).filter(|load| self.supports(load)) {
            run(self.system, &load, Arc::default()).await.with_context(|| format!("{}: warm-up", self.name))?;
        }
        Ok(())
    }
}

/// Runs rounds of a load on each system that supports it, and then checks the systems.
pub(super) async fn compare_load(
    all: &[Contender<'_>],
    (load_name, load): &(String, Load),
    rounds: u32,
    report: &mut Comparison,
) -> anyhow::Result<()> {
    let mut contenders = vec![&all[0]];
    for other in &all[1..] {
        if other.supports(load) && other.system.has_methods(load.work).await? {
            contenders.push(other);
        }
    }
    for _ in 0..rounds {
        let mut measured = Vec::new();
        for Contender { name, system, .. } in &contenders {
            measured.push(measure(*system, load).await.with_context(|| format!("{name}: {load_name}"))?);
        }
        for (what, unit, ours) in &measured[0] {
            let Some(ours) = ours else { continue };
            let figure = report.figure(format!("{load_name}{what}"), unit, *ours);
            for (contender, theirs) in contenders.iter().zip(&measured).skip(1) {
                if let Some(&(_, _, Some(theirs))) = theirs.iter().find(|(name, ..)| name == what) {
                    figure.add_reference(contender.name, theirs);
                }
            }
        }
    }
    for Contender { name, system, .. } in contenders {
        system.check(load.work).await.with_context(|| format!("{name}: after {load_name}"))?;
    }
    Ok(())
}

/// Compares the CPU time and memory of systems without clients.
pub(super) async fn compare_idle(contenders: &[Contender<'_>], report: &mut Comparison) {
    let pids: Vec<Vec<u32>> = contenders.iter().map(|contender| contender.system.pids()).collect();
    let before: Vec<Usage> = pids.iter().map(|pids| usage(pids)).collect();
    tokio::time::sleep(IDLE).await;
    let used: Vec<Usage> = pids.iter().zip(&before).map(|(pids, before)| usage(pids).since(before)).collect();
    let values = |usage: &Usage| [usage.cpu_seconds / IDLE.as_secs_f64() * 100.0, usage.resident_bytes as f64 / 1e6];
    for (index, (what, unit)) in [("CPU", "% of a core"), ("memory", "MB")].into_iter().enumerate() {
        let figure = report.figure(format!("left alone: {what}"), unit, values(&used[0])[index]);
        for (contender, used) in contenders.iter().zip(&used).skip(1) {
            figure.add_reference(contender.name, values(used)[index]);
        }
    }
}

/// Runs a load once. Returns `(name suffix, unit, value)` for each metric, with `None` if it couldn't be measured.
async fn measure(system: &dyn OtherSystem, load: &Load) -> anyhow::Result<Vec<(String, &'static str, Option<f64>)>> {
    let done = Arc::new(AtomicU64::new(0));
    // Skip `perf` for the bank: tracing slows each system call, which would penalise PostgreSQL, as it makes many more.
    let counting = if matches!(load.work, Work::Bank(_)) { None } else { Some(PerfCounters::of(&system.pids()).await) };
    let before = usage(&system.pids());
    let lone_writes = Load::new(1, load.seconds, load.work);
    let writer = OptionFuture::from(load.has_lone_writer.then(|| run(system, &lone_writes, Arc::default())));
    let (measured, writer) = tokio::join!(run(system, load, Arc::clone(&done)), writer);
    let (measured, writer) = (measured?, writer.transpose()?);
    ensure!(!measured.latency_us.is_empty(), "no request ended in time; give it more --seconds");
    let used = usage(&system.pids()).since(&before);
    // Divide by `done`, which includes the warm-up's requests, as `used` does.
    let each = |total: f64| total / done.load(Ordering::Relaxed).max(1) as f64;
    let mut figures = vec![
        (String::new(), RATE, Some(measured.requests_per_sec())),
        (": p50".to_owned(), "us", Some(measured.latency_us.value_at_quantile(0.5) as f64)),
        (": CPU of the nodes".to_owned(), "us each", Some(each(used.cpu_seconds * 1e6))),
        (": thread switches".to_owned(), "each", Some(each(used.switches as f64))),
    ];
    let (threads, requests) = (&measured.primary_threads, measured.latency_us.len());
    for (name, us) in threads.us_each(requests) {
        figures.push((format!(": the primary's thread {name}"), "us each", Some(us)));
    }
    figures.push((": its busiest thread allows".to_owned(), "a second", threads.rate_max(requests)));
    let writes_us = writer.map(|writer| writer.latency_us).filter(|latency_us| !latency_us.is_empty());
    figures.push((": p99 of the writer".to_owned(), "us", writes_us.map(|us| us.value_at_quantile(0.99) as f64)));
    let counted = COUNTED.iter().zip(counting.into_iter().flat_map(PerfCounters::end));
    figures.extend(counted.map(|((_, what), count)| (format!(": {what}"), "each", count.map(each))));
    Ok(figures)
}

/// Runs a load, and fails if any request failed.
async fn run(system: &dyn OtherSystem, load: &Load, done: Arc<AtomicU64>) -> anyhow::Result<LoadMeasurement> {
    let measured = system.run(load, done).await?;
    if let Some(error) = &measured.first_error {
        bail!("{} errors, the first: {error}", measured.errors);
    }
    Ok(measured)
}
