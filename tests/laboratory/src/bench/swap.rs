//! `laboratory swap`: measures how long an activation delays clients.
//!
//! The module is swapped for a copy with a different hash, so both use the same state format. A swap on an idle cluster
//! gives the minimum pause, for snapshot and restore. Under load, the metric is the longest gap between
//! acknowledgements.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use anyhow::{Context as _, anyhow, bail};
use bytes::Bytes;
use clap::Args;
use replicator_bench::{
    load::{LoadMeasurement, WARM_UP},
    local_cluster_args::LocalClusterArgs,
};
use replicator_cli::Failure;
use replicator_client::Client;
use replicator_cluster::Cluster;
use replicator_dev::local_cluster::{bundled_module, upload};
use replicator_proto::replicator::v1 as pb;

use super::{
    clusters::run_experiment,
    comparison::Comparison,
    state::{FilledCluster, MODULE, NO_IMAGES, Trials, WRITE_BYTES},
};
use crate::{gap::longest_gap, nodes::image_settings};

#[derive(Debug, Args)]
#[command(
    after_help = "Target: the longest gap is at most 1.2 times as long as snapshot and restore alone, plus 20 ms, and at most 250 ms for 64 MiB.

  laboratory swap
  laboratory swap --mode chain --state-mib 256 -o json",
    mut_arg("state_mib", |arg| arg.help("Bytes of state, in MiB, in values of 1 KiB")),
    mut_arg("seconds", |arg| arg.default_value("4").value_parser(clap::value_parser!(u32).range(2..=3_600))),
    mut_arg("rounds", |arg| arg.default_value("5"))
)]
pub(crate) struct SwapArgs {
    #[command(flatten)]
    trials: Trials,
    #[command(flatten)]
    cluster: LocalClusterArgs,
}

const ACTIVATION_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) async fn run(args: SwapArgs) -> Result<(), Failure> {
    run_experiment(&args.cluster, 3, &image_settings(NO_IMAGES, None), MODULE, async |cluster, found| {
        measure(&args, cluster, found).await
    })
    .await
}

async fn measure(args: &SwapArgs, cluster: &mut Cluster, found: &mut Comparison) -> anyhow::Result<()> {
    let Trials { state_mib, clients, rounds, .. } = args.trials;
    found.about = format!(
        "swaps of {state_mib} MiB of state in values of 1 KiB; {clients} clients, one write of {WRITE_BYTES} bytes in flight each"
    );
    let mut filled = FilledCluster::new(cluster, state_mib).await?;
    let mut swapper = Swapper::prepare(cluster, filled.primary).await?;
    let (mut kept, mut longest) = (0, 0.0_f64);
    for _ in 0..rounds {
        let alone = ms(swapper.swap().await?);
        filled.refresh(cluster).await?;
        // Extend the load to outlast the swap and its rehearsal (a trial run), which are slower under load.
        let seconds = args.trials.seconds + (8.0 * alone / 1e3) as u32;
        let (measured, quiet, _) = load_with_swap(clients, seconds, &filled, None).await?;
        found.load("no swap", measured);
        let (measured, gap, paused) = load_with_swap(clients, seconds, &filled, Some(&mut swapper)).await?;
        found.load("one swap", measured);
        let (gap, allowed) = (ms(gap), 1.2 * alone + 20.0);
        kept += u32::from(gap <= allowed);
        longest = longest.max(gap);
        found.figure("snapshot and restore alone: the machine stood still", "ms", alone);
        let paused = ms(paused.context("a swap was asked for")?);
        found.figure("under load: the machine stood still", "ms", paused);
        found.figure("under load, no swap: longest time without an acknowledgement", "ms", ms(quiet));
        found
            .figure("under load, one swap: longest time without an acknowledgement", "ms", gap)
            .add_reference("what is allowed", allowed);
    }
    found.notes.push(format!(
        "{kept} of {rounds} swaps kept clients waiting for at most 1.2 times snapshot and restore alone and 20 ms more; the longest gap was {longest:.0} ms"
    ));
    Ok(())
}

fn ms(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}

/// Runs a write load. If `swapper` is given, swaps the module after the first quarter. Returns the measurement, the
/// longest gap between acknowledgements from that point on, and the state machine's pause.
async fn load_with_swap(
    clients: u32,
    seconds: u32,
    filled: &FilledCluster,
    swapper: Option<&mut Swapper>,
) -> anyhow::Result<(LoadMeasurement, Duration, Option<Duration>)> {
    let done = Arc::new(AtomicU64::new(0));
    let load = filled.run_counted(filled.writes(clients, WRITE_BYTES, seconds), Arc::clone(&done));
    let whole = Duration::from_secs(seconds.into());
    let (start, watched) = (WARM_UP + whole / 4, whole * 5 / 8);
    let gap = async {
        tokio::time::sleep(start).await;
        longest_gap(|| done.load(Ordering::Relaxed), watched).await
    };
    let swap = async {
        let Some(swapper) = swapper else { return Ok(None) };
        tokio::time::sleep(start).await;
        let paused = tokio::time::timeout(watched, swapper.swap()).await;
        paused.context("the activation took longer than the load; raise --seconds")?.map(Some)
    };
    let (measured, gap, paused) = futures::future::join3(load, gap, swap).await;
    Ok((measured?, gap, paused?))
}

/// Alternately activates two copies of the same module that differ only in their hash.
struct Swapper {
    client: Client,
    endpoint: String,
    running: Bytes,
    other: Bytes,
}

impl Swapper {
    async fn prepare(cluster: &Cluster, primary: usize) -> anyhow::Result<Self> {
        let endpoint = cluster[primary].client_address.clone();
        let client = cluster.builder_of(primary).deadline(ACTIVATION_TIMEOUT).build()?;
        let mut module = Vec::from(bundled_module(MODULE)?);
        // An empty custom section with the name "x", which changes the hash.
        module.extend([0, 2, 1, b'x']);
        let (running, other) = upload(&client, &endpoint, module.into()).await?;
        Ok(Self { client, endpoint, running, other })
    }

    /// Activates the inactive copy of the module. Returns how long the state machine was paused.
    async fn swap(&mut self) -> anyhow::Result<Duration> {
        let (sha256, expected_sha256) = (self.other.clone(), self.running.clone());
        let mut request = tonic::Request::new(pb::ActivateModuleRequest { sha256, expected_sha256 });
        request.set_timeout(ACTIVATION_TIMEOUT);
        let swapped = self.client.admin(&self.endpoint).await?.activate_module(request).await;
        let swapped = swapped.map_err(|status| anyhow!("{}", status.message()))?.into_inner();
        if swapped.already {
            bail!("the module was active already");
        }
        std::mem::swap(&mut self.running, &mut self.other);
        Ok(Duration::from_micros(swapped.paused_us))
    }
}
