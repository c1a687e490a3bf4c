//! `laboratory replay`: measures how fast a restarted node applies its log.
//!
//! Fills a single node's log, and restarts the node on a limited number of cores, with no image (snapshot). The node
//! then replays its whole log through the normal startup path.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context as _, ensure};
use clap::Args;
use replicator_bench::{load, local_cluster_args::LocalClusterArgs, usage::cpu_seconds};
use replicator_cli::{Failure, output};
use replicator_cluster::Cluster;
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

use super::{
    clusters::run_experiment,
    comparison::Comparison,
    state::NO_IMAGES,
    work::{Load, Work},
};
use crate::nodes::image_settings;

#[derive(Debug, Args)]
#[command(after_help = "  laboratory replay
  laboratory replay --entries 10000000 --cores 2 -o json")]
pub(crate) struct ReplayArgs {
    /// Number of log entries
    #[arg(long, value_name = "N", default_value = "2000000", value_parser = clap::value_parser!(u64).range(1..=1_000_000_000))]
    entries: u64,
    /// Size of each request in bytes
    #[arg(long, value_name = "B", default_value = "32", value_parser = clap::value_parser!(u32).range(0..=4_000))]
    bytes: u32,
    /// The bundled module that executes the requests
    #[arg(long, value_name = "NAME", default_value = "echo")]
    module: String,
    /// Number of cores for the restarted node
    #[arg(long, value_name = "N", default_value = "1", value_parser = clap::value_parser!(u32).range(1..=256))]
    cores: u32,
    /// How often the node is restarted
    #[arg(long, value_name = "N", default_value = "3", value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    #[command(flatten)]
    cluster: LocalClusterArgs,
}

/// Number of clients that fill the log: enough for large batches.
const CLIENTS: usize = 512;
const REPLAY_TIMEOUT: Duration = Duration::from_secs(600);
/// Effectively no time limit for filling the log.
const SECONDS_MAX: f64 = 1e6;

pub(super) async fn run(args: ReplayArgs) -> Result<(), Failure> {
    let settings = image_settings(NO_IMAGES, None);
    run_experiment(&args.cluster, 1, &settings, &args.module, async |cluster, found| {
        measure(&args, cluster, found).await
    })
    .await
}

async fn measure(args: &ReplayArgs, cluster: &mut Cluster, found: &mut Comparison) -> anyhow::Result<()> {
    found.about = format!(
        "a start with {} entries of {} bytes each for {}, on {}",
        args.entries,
        args.bytes,
        args.module,
        output::count(args.cores as usize, "core")
    );
    fill(args, cluster).await?;
    for _ in 0..args.rounds {
        let before = cluster.status(0).await?;
        cluster[0].shut_down().await?;
        let began = Instant::now();
        on_cores(args.cores as usize, || cluster[0].start(&[]))?;
        let caught_up = |status: &replicator_client::proto::StatusResponse| {
            status.restart.as_ref().is_some_and(|restart| restart.caught_up)
                && status.applied_log_index >= before.applied_log_index
        };
        let status = cluster.wait_status_within(REPLAY_TIMEOUT, 0, "has applied its log", caught_up).await?;
        let took = began.elapsed();
        let cpu = cpu_seconds(&cluster.pids()).context("can't tell what the node has used of its cores")?;
        let restart = status.restart.context("it says how it started")?;
        ensure!(restart.snapshot_log_index == 0, "it began with an image, and didn't apply all of its log");
        let entries = restart.own_log_index as f64;
        found.figure("entries applied", "/s", entries / (restart.took_ms.max(1) as f64 / 1e3));
        found.figure("entries for each second of CPU, all of the start counted", "/s", entries / cpu.max(0.01));
        found.figure("from the process's start until all is applied", "s", took.as_secs_f64());
    }
    Ok(())
}

async fn fill(args: &ReplayArgs, cluster: &Cluster) -> anyhow::Result<()> {
    let writes = Load::new(CLIENTS, SECONDS_MAX, Work::Bytes(args.bytes as usize));
    let load = Load { requests: Some(args.entries), ..writes };
    let measured = load::run(&load, &cluster.builder_of(0), Arc::default()).await?;
    ensure!(
        measured.errors == 0,
        "{} requests failed; the first: {}",
        measured.errors,
        measured.first_error.unwrap_or_default()
    );
    Ok(())
}

/// Calls `start` with this thread's CPU affinity restricted to `cores` cores, so that spawned processes inherit the
/// restriction.
fn on_cores<T>(cores: usize, start: impl FnOnce() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let own = sched_getaffinity(None).context("can't tell which cores this process may use")?;
    let mut some = CpuSet::new();
    let chosen: Vec<usize> = (0..CpuSet::MAX_CPU).filter(|&core| own.is_set(core)).take(cores).collect();
    ensure!(
        chosen.len() == cores,
        "this process may use {} only; give fewer --cores",
        output::count(chosen.len(), "core")
    );
    chosen.iter().for_each(|&core| some.set(core));
    sched_setaffinity(None, &some).context("can't choose cores")?;
    let started = start();
    sched_setaffinity(None, &own).context("can't go back to all cores")?;
    started
}
