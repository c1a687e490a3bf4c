//! `laboratory distance`: compares majority mode, chain mode and etcd under WAN latency.
//!
//! Each system has three nodes with default timeouts, connected through the same kind of delaying proxy. Clients
//! connect directly to the primary, and make unary calls, as etcd supports no others. Each measurement gets a fresh
//! cluster. Measurements run sequentially, except the long election counts, which need little CPU.

mod far_cluster;
mod figures;

use std::{
    fs,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use anyhow::{Context as _, ensure};
use clap::{Args, ValueEnum};
use futures::future::try_join_all;
use replicator_bench::load::LoadMeasurement;
use replicator_cli::{Failure, Output, run_until_signal};
use replicator_client::Consistency;
use replicator_dev::local_cluster::temporary_dir;

use self::{
    far_cluster::{FarCluster, System},
    figures::Figures,
};
use super::work::{Load, Work};

/// Number of clients in the throughput measurement.
const CLIENTS: usize = 256;
/// The pause between two writes while elections are counted.
const WATCH_PACE: Duration = Duration::from_secs(1);

#[derive(Debug, Args)]
#[command(
    after_help = "Each system has three nodes on this computer, with default timing. A relay delays what they send to each other.
Clients are beside the primary. With the defaults it takes a quarter of an hour, and etcd must be installed.

  laboratory distance
  laboratory distance --systems majority,etcd --round-trips-ms 200 --parts speed"
)]
pub(crate) struct DistanceArgs {
    /// Round trips between the nodes, in milliseconds
    #[arg(long, value_name = "MS,…", value_delimiter = ',', default_value = "0,80,200,800")]
    #[arg(value_parser = clap::value_parser!(u64).range(..=2_000))]
    round_trips_ms: Vec<u64>,
    /// The systems to measure
    #[arg(long, value_enum, value_name = "SYSTEM,…", value_delimiter = ',', default_value = "majority,chain,etcd")]
    systems: Vec<System>,
    /// What to measure
    #[arg(long, value_enum, value_name = "PART,…", value_delimiter = ',')]
    #[arg(default_value = "speed,failover,elections,replica")]
    parts: Vec<Part>,
    /// Duration of each load in seconds. It lasts at least eight round trips
    #[arg(long, value_name = "S", default_value = "4", value_parser = clap::value_parser!(u32).range(1..=3_600))]
    seconds: u32,
    /// How often a primary is killed, and how often writes are compared with and without the replica
    #[arg(long, value_name = "N", default_value = "3", value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// How long elections are counted, in seconds
    #[arg(long, value_name = "S", default_value = "300", value_parser = clap::value_parser!(u64).range(1..=86_400))]
    watch_seconds: u64,
    /// Round trip to the replica that doesn't vote, in milliseconds
    #[arg(long, value_name = "MS", default_value = "200", value_parser = clap::value_parser!(u64).range(..=2_000))]
    replica_ms: u64,
    /// Where to put the nodes' folders, which are removed at the end. Default: the folder for temporary files
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    #[command(flatten)]
    output: Output,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Part {
    /// The latency of one client's writes and linearizable reads, and the writes a second of 256 clients
    Speed,
    /// The time from kill -9 of the primary until another node answers a write
    Failover,
    /// Elections, or changes of the chain, with about one write a second and no fault
    Elections,
    /// The latency of writes at three near voters, with and without a far replica that doesn't vote
    Replica,
}

pub(super) async fn run(args: DistanceArgs) -> Result<(), Failure> {
    let dir = temporary_dir(args.data_dir.as_deref(), "bench");
    fs::create_dir_all(&dir).with_context(|| format!("can't make {}", dir.display()))?;
    let mut figures = Figures::new(&dir, args.output.output);
    let measured = run_until_signal(args.measure(&dir, &mut figures)).await;
    if !matches!(measured, Ok(Err(_))) {
        let _ = fs::remove_dir_all(&dir);
    }
    measured?.with_context(|| format!("the nodes' folders and logs are kept in {}", dir.display()))?;
    figures.finish()
}

impl DistanceArgs {
    async fn measure(&self, dir: &Path, figures: &mut Figures) -> anyhow::Result<()> {
        for part in &self.parts {
            match part {
                Part::Speed => self.measure_speed(dir, figures).await?,
                Part::Failover => self.measure_failover(dir, figures).await?,
                Part::Elections => self.count_elections(dir, figures).await?,
                Part::Replica => self.measure_replica(dir, figures).await?,
            }
            figures.print_part()?;
        }
        Ok(())
    }

    /// Returns every combination of system and round-trip time.
    fn cases(&self) -> impl Iterator<Item = (System, Duration)> {
        let round_trips = self.round_trips_ms.iter().copied().map(Duration::from_millis);
        round_trips.flat_map(|round_trip| self.systems.iter().map(move |system| (*system, round_trip)))
    }

    fn writes(&self, clients: usize, round_trip: Duration) -> Load {
        let seconds = f64::from(self.seconds).max(8.0 * round_trip.as_secs_f64());
        Load { unary: true, ..Load::new(clients, seconds, Work::Bytes(128)) }
    }

    async fn measure_speed(&self, dir: &Path, figures: &mut Figures) -> anyhow::Result<()> {
        for (system, round_trip) in self.cases() {
            let mut cluster = start_apart(system, round_trip, dir, figures).await?;
            for (what, query) in [("write, p50", None), ("linearizable read, p50", Some(Consistency::Linearizable))] {
                let measured = run_load(&mut cluster, &Load { query, ..self.writes(1, round_trip) }, figures).await?;
                figures.add(system.name(), round_trip, what, "ms", quantile_ms(&measured, 0.5));
            }
            let measured = run_load(&mut cluster, &self.writes(CLIENTS, round_trip), figures).await?;
            // Derive throughput from mean latency (Little's law). Responses arrive in a few bursts, so their count
            // would depend on the cutoff.
            let rate = CLIENTS as f64 * 1e6 / measured.latency_us.mean();
            figures.add(system.name(), round_trip, &format!("writes of {CLIENTS} clients"), "/s", rate);
            cluster.remove()?;
        }
        Ok(())
    }

    async fn measure_failover(&self, dir: &Path, figures: &mut Figures) -> anyhow::Result<()> {
        for (system, round_trip) in (0..self.rounds).flat_map(|_| self.cases()) {
            let mut cluster = start_apart(system, round_trip, dir, figures).await?;
            let pause = cluster.kill_primary().await.with_context(|| cluster.to_string())?;
            if pause.is_none() {
                figures.note(format!("{cluster}: one pause hadn't ended when it was counted"));
            }
            let pause_ms = pause.unwrap_or(far_cluster::PAUSE_MAX).as_secs_f64() * 1e3;
            figures.add(system.name(), round_trip, "pause after kill -9", "ms", pause_ms);
            cluster.remove()?;
        }
        Ok(())
    }

    async fn count_elections(&self, dir: &Path, figures: &mut Figures) -> anyhow::Result<()> {
        let mut clusters = Vec::new();
        for (system, _) in self.cases() {
            clusters.push(FarCluster::start(system, dir).await?);
        }
        let watches = clusters.iter_mut().zip(self.cases()).map(async |(cluster, (_, round_trip))| {
            cluster.move_apart(round_trip).await;
            let (first, began, mut failed) = (cluster.epoch().await?, Instant::now(), 0_u32);
            while began.elapsed().as_secs() < self.watch_seconds {
                failed += u32::from(cluster.write().await.is_err());
                tokio::time::sleep(WATCH_PACE).await;
            }
            anyhow::Ok((cluster.epoch().await?.saturating_sub(first), failed))
        });
        let what = format!("elections in {} s", self.watch_seconds);
        for ((elections, failed), (system, round_trip)) in try_join_all(watches).await?.into_iter().zip(self.cases()) {
            figures.add(system.name(), round_trip, &what, "", elections as f64);
            figures.add(system.name(), round_trip, "failed writes meanwhile", "", failed.into());
        }
        clusters.into_iter().try_for_each(FarCluster::remove)
    }

    async fn measure_replica(&self, dir: &Path, figures: &mut Figures) -> anyhow::Result<()> {
        let round_trip = Duration::from_millis(self.replica_ms);
        let mut without = FarCluster::start(System::Majority, dir).await?;
        let mut with = FarCluster::start(System::Majority, dir).await?;
        with.add_far_replica(round_trip).await?;
        for clients in (0..self.rounds).flat_map(|_| [1, 16]) {
            for (name, cluster) in [("three near voters", &mut without), ("with a far replica", &mut with)] {
                let measured = run_load(cluster, &self.writes(clients, Duration::ZERO), figures).await?;
                for percent in [50, 99] {
                    let what = format!("write, {clients} at a time, p{percent}");
                    figures.add(name, round_trip, &what, "ms", quantile_ms(&measured, f64::from(percent) / 100.0));
                }
            }
            // Wait for the replica to catch up, so that it doesn't consume CPU during the other cluster's next load.
            with.wait_for_far_replica().await?;
        }
        [without, with].into_iter().try_for_each(FarCluster::remove)
    }
}

/// Starts a cluster with the given round-trip time. Adds a note if the epoch changed meanwhile, because a chain may
/// have dropped a member and become faster.
async fn start_apart(
    system: System,
    round_trip: Duration,
    dir: &Path,
    figures: &mut Figures,
) -> anyhow::Result<FarCluster> {
    let mut cluster = FarCluster::start(system, dir).await?;
    let epoch = cluster.epoch().await?;
    cluster.move_apart(round_trip).await;
    if cluster.epoch().await? != epoch {
        figures.note(format!("{cluster}: there was an election or a change of the chain while the nodes moved apart"));
    }
    Ok(cluster)
}

/// Runs a load on the primary. Adds a note for errors and elections, which make the results unreliable.
async fn run_load(cluster: &mut FarCluster, load: &Load, figures: &mut Figures) -> anyhow::Result<LoadMeasurement> {
    let epoch = cluster.epoch().await?;
    let measured = cluster.run(load).await.with_context(|| cluster.to_string())?;
    if let Some(error) = &measured.first_error {
        figures.note(format!("{cluster}: {} requests failed; the first: {error}", measured.errors));
    }
    if cluster.epoch().await? != epoch {
        figures.note(format!("{cluster}: there was an election during a load"));
    }
    ensure!(!measured.latency_us.is_empty(), "{cluster} has answered no request in time");
    Ok(measured)
}

fn quantile_ms(measured: &LoadMeasurement, quantile: f64) -> f64 {
    measured.latency_us.value_at_quantile(quantile) as f64 / 1e3
}
