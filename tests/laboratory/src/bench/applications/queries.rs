//! Measures how queries of the module `blocks` slow down writes: one long query, and short queries on a large state.

use std::{
    cell::Cell,
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::ensure;
use futures::future::{try_join, try_join_all};
use replicator_bench::load::{LoadClient, run_clients};
use replicator_client::{Client, Consistency, Session};
use replicator_cluster::{Cluster, DEFAULT_TIMEOUT};

use super::{Figures, cpu_us_each, quantile_ms};
use crate::bench::{
    state::FilledCluster,
    work::{Load, Work},
};

/// Loop iterations of the `spin` query that calibrates the module's speed. They take tens of milliseconds.
const TRIAL_STEPS: u64 = 20_000_000;
/// Number of 4 KiB blocks that the kernel maps per page fault (fault-around).
const BLOCKS_PER_FAULT: usize = 16;
/// How many sessions read the whole state.
const READERS: usize = 64;

/// Returns how long the query `spin` takes with this many steps.
async fn spin(client: &Client, steps: u64) -> anyhow::Result<Duration> {
    let began = Instant::now();
    let answer = client.query(format!("spin {steps}"), Consistency::Local, None).await?.response;
    ensure!(!answer.starts_with(b"error: "), "the module answered {}", String::from_utf8_lossy(&answer));
    Ok(began.elapsed())
}

/// Calibrates how many iterations of the `spin` query take about `time`.
pub(super) async fn steps_for(client: &Client, time: Duration) -> anyhow::Result<u64> {
    let mut fastest = Duration::MAX;
    for _ in 0..5 {
        fastest = fastest.min(spin(client, TRIAL_STEPS).await?);
    }
    Ok((TRIAL_STEPS as f64 * time.div_duration_f64(fastest)) as u64)
}

pub(super) async fn long_query(cluster: &Cluster, primary: usize) -> anyhow::Result<Figures> {
    let connect = || cluster.builder_of(primary).deadline(DEFAULT_TIMEOUT).attempt_timeout(DEFAULT_TIMEOUT).build();
    let (reader, session) = (connect()?, connect()?.open_session(None).await?);
    session.execute("fill 1").await?;
    let (steps, is_running) = (steps_for(&reader, Duration::from_secs(1)).await?, Cell::new(true));
    let reading = async {
        let took = spin(&reader, steps).await;
        is_running.set(false);
        took
    };
    let writing = async {
        let mut times = Vec::new();
        while is_running.get() {
            let began = Instant::now();
            session.execute("write 0 text").await?;
            times.push(began.elapsed());
        }
        Ok(times)
    };
    let (took, times) = try_join(reading, writing).await?;
    Ok(vec![
        ("a long query".to_owned(), "ms", took.as_secs_f64() * 1e3),
        ("a write beside it: p50".to_owned(), "ms", quantile_ms(times.clone(), 0.5)),
        ("a write beside it: the slowest".to_owned(), "ms", quantile_ms(times, 1.0)),
    ])
}

/// A client that writes a few bytes, and reads them again.
struct WriteAndQuery(Session);

impl LoadClient for WriteAndQuery {
    async fn ask(&mut self, _: Option<Consistency>) -> Result<(), String> {
        self.0.execute("write 7 text").await.map_err(|error| error.to_string())?;
        let answer = self.0.client().query("read 7", Consistency::Linearizable, None).await;
        answer.map(drop).map_err(|error| error.to_string())
    }
}

pub(super) async fn large_memory(cluster: &Cluster, state_mib: u32, seconds: f64) -> anyhow::Result<Figures> {
    let (mut figures, mut cpu_us) = (Figures::new(), [0.0; 2]);
    for ((mib, added_mib), cpu_us) in [(1, 1), (state_mib, state_mib - 1)].into_iter().zip(&mut cpu_us) {
        let filled = FilledCluster::new(cluster, added_mib).await?;
        let client = cluster.builder_of(filled.primary).deadline(DEFAULT_TIMEOUT).build()?;
        // Fault in the whole state through requests first, as on a long-running node.
        let reading = (0..READERS).map(async |reader| {
            let session = client.open_session(None).await?;
            for block in (0..filled.blocks).step_by(BLOCKS_PER_FAULT).skip(reader).step_by(READERS) {
                session.execute(format!("read {block}")).await?;
            }
            session.close().await
        });
        try_join_all(reading).await?;
        let load = Load { servers: cluster.pids(), ..Load::new(1, seconds, Work::Bytes(0)) };
        let clients = vec![WriteAndQuery(client.open_session(None).await?)];
        let (measured, _) = run_clients(&load, clients, Arc::default()).await?;
        *cpu_us = cpu_us_each(&measured)?;
        let p50_us = measured.latency_us.value_at_quantile(0.5) as f64;
        figures.push((format!("a write and a query, {mib} MiB: p50"), "us", p50_us));
        figures.push((format!("a write and a query, {mib} MiB: CPU of the nodes"), "us each", *cpu_us));
    }
    figures.push((format!("CPU with {state_mib} MiB, compared with 1 MiB"), "times", cpu_us[1] / cpu_us[0]));
    Ok(figures)
}
