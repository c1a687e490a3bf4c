//! `laboratory images`: measures how fast images (state machine snapshots) are written and transferred, and what
//! they cost clients and nodes.
//!
//! Speed is measured on an idle cluster, and compared with a plain file write and a loopback copy of the same size.
//! Cost is measured in the worst case, with back-to-back images under load.

use std::{
    fs,
    num::NonZeroU64,
    path::PathBuf,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use anyhow::Context as _;
use clap::Args;
use futures::future::try_join_all;
use replicator_bench::{
    load::{LoadMeasurement, WARM_UP},
    local_cluster_args::LocalClusterArgs,
};
use replicator_cli::{Failure, output};
use replicator_cluster::Cluster;
use replicator_proto::replicator::v1 as pb;

use super::{
    clusters::run_experiment,
    comparison::Comparison,
    lag::purge_log,
    plain,
    state::{FilledCluster, MODULE, NO_IMAGES, Trials, take_image},
};
use crate::nodes::image_settings;

#[derive(Debug, Args)]
#[command(
    after_help = "The nodes and the load share this computer's cores and its disk. When all three nodes take images, one costs three times as much
as on separate computers.

  laboratory images
  laboratory images --state-mib 64 --clients 1024 -o json",
    mut_arg("state_mib", |arg| arg.default_value("512"))
)]
pub(crate) struct ImagesArgs {
    #[command(flatten)]
    trials: Trials,
    /// Size of each write to a random block, in bytes
    #[arg(long, value_name = "B", default_value = "128", value_parser = clap::value_parser!(u32).range(32..=4_000))]
    bytes: u32,
    /// Limit the rate at which a node sends images to a peer, in bytes per second. Default: the node's default
    #[arg(long, value_name = "BYTES")]
    transfer_bytes_per_sec: Option<NonZeroU64>,
    #[command(flatten)]
    cluster: LocalClusterArgs,
}

pub(super) async fn run(args: ImagesArgs) -> Result<(), Failure> {
    let settings = image_settings(NO_IMAGES, args.transfer_bytes_per_sec);
    run_experiment(&args.cluster, 3, &settings, MODULE, async |cluster, found| measure(&args, cluster, found).await)
        .await
}

async fn measure(args: &ImagesArgs, cluster: &mut Cluster, found: &mut Comparison) -> anyhow::Result<()> {
    let Trials { state_mib, clients, rounds, .. } = args.trials;
    let mut filled = FilledCluster::new(cluster, state_mib).await?;
    let follower = follower(cluster, filled.primary);
    let mut file_bytes = 0;
    for _ in 0..rounds {
        file_bytes = write(cluster, follower, found).await?;
    }
    for _ in 0..rounds {
        transfer(cluster, follower, found).await?;
    }
    filled.refresh(cluster).await?;
    found.about = format!(
        "images of {state_mib} MiB of state ({} in a file); {clients} clients, one write of {} bytes in flight each",
        output::bytes(file_bytes),
        args.bytes
    );

    let places: [(&str, Vec<usize>); 4] = [
        ("no image", Vec::new()),
        ("images at a follower", vec![follower]),
        ("images at the primary", vec![filled.primary]),
        ("images at all at once", cluster.replicas().collect()),
    ];
    for _ in 0..rounds {
        for (place, nodes) in &places {
            let (measured, images) = load_with_images(args, cluster, &filled, nodes).await?;
            found.load(*place, measured);
            for image in images {
                for (what, us) in [
                    ("the machine stood still", image.paused_us),
                    ("of that, its thread worked", image.paused_cpu_us),
                    ("an image took", image.took_us),
                ] {
                    found.figure(format!("{place}: {what}"), "ms", us as f64 / 1e3);
                }
            }
        }
    }
    Ok(())
}

/// The last replica that isn't the primary.
pub(super) fn follower(cluster: &Cluster, primary: usize) -> usize {
    cluster.replicas().filter(|&node| node != primary).last().unwrap_or(primary)
}

/// Runs a write load while each of `nodes` takes images (snapshots) back to back.
async fn load_with_images(
    args: &ImagesArgs,
    cluster: &Cluster,
    filled: &FilledCluster,
    nodes: &[usize],
) -> anyhow::Result<(LoadMeasurement, Vec<pb::TakeSnapshotResponse>)> {
    let ended = AtomicBool::new(false);
    let load = async {
        let measured = filled.run(filled.writes(args.trials.clients, args.bytes as usize, args.trials.seconds)).await;
        ended.store(true, Ordering::Relaxed);
        measured
    };
    let ended = &ended;
    let images = try_join_all(nodes.iter().map(|&node| async move {
        tokio::time::sleep(WARM_UP).await;
        let mut images = Vec::new();
        while !ended.load(Ordering::Relaxed) {
            images.push(take_image(cluster, node).await?);
        }
        Ok::<_, anyhow::Error>(images)
    }));
    let (measured, images) = futures::future::join(load, images).await;
    Ok((measured?, images?.concat()))
}

/// Megabytes per second.
pub(super) fn speed(bytes: u64, time: Duration) -> f64 {
    bytes as f64 / 1e6 / time.as_secs_f64()
}

/// Measures how fast a node writes an image, compared with a plain file of the same size. Returns that size.
async fn write(cluster: &Cluster, node: usize, found: &mut Comparison) -> anyhow::Result<u64> {
    let dir = cluster.dir().to_owned();
    settle().await?;
    let image = take_image(cluster, node).await?;
    settle().await?;
    let plainly = tokio::task::spawn_blocking(move || plain::write(&dir, image.file_bytes)).await??;
    let took = Duration::from_micros(image.took_us);
    let written = found.figure("an image is written, quiet", "MB/s", speed(image.file_bytes, took));
    written.add_reference("a file and its fsync", speed(image.file_bytes, plainly));
    Ok(image.file_bytes)
}

/// Wipes a node's data directory, and measures how fast it fetches an image from a peer, compared with a plain file
/// copy.
async fn transfer(cluster: &mut Cluster, node: usize, found: &mut Comparison) -> anyhow::Result<()> {
    let file = newest_image(cluster, node)?;
    let dir = cluster.dir().to_owned();
    settle().await?;
    let (plainly, bytes) = tokio::task::spawn_blocking(move || plain::copy(&file, &dir)).await??;
    // Purge the other nodes' logs, so that the wiped node must fetch an image.
    purge_log(cluster, node).await?;
    cluster[node].kill()?;
    cluster.wipe(node)?;
    settle().await?;
    cluster.start(node).await?;
    let whole = cluster.wait_whole_state(node).await?;
    let took = Duration::from_millis(whole.took_ms.max(1));
    let given = found.figure("an image is given to a new disk, quiet", "MB/s", speed(whole.bytes, took));
    given.add_reference("a copy over loopback TCP, with its fsync", speed(bytes, plainly));
    cluster.wait_serves(node).await?;
    Ok(())
}

fn newest_image(cluster: &Cluster, node: usize) -> anyhow::Result<PathBuf> {
    let folder = cluster[node].data_dir.join("snapshots");
    let files = fs::read_dir(&folder).with_context(|| format!("can't read {}", folder.display()))?;
    let mut images: Vec<PathBuf> = files.map(|file| Ok(file?.path())).collect::<std::io::Result<_>>()?;
    images.retain(|path| path.extension().is_some_and(|ending| ending == "image"));
    images.into_iter().max().with_context(|| format!("no image in {}", folder.display()))
}

/// Flushes all dirty pages with `sync`, so that earlier writes don't skew the next measurement.
async fn settle() -> anyhow::Result<()> {
    Ok(tokio::task::spawn_blocking(rustix::fs::sync).await?)
}
