//! `laboratory soak`: measures how much disk space a node uses over millions of entries.

use std::{
    convert::Infallible,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use anyhow::{anyhow, bail};
use clap::Args;
use replicator_bench::{
    host::HostInfo,
    load::LoadMeasurement,
    local_cluster_args::{LocalClusterArgs, NodeSetup},
};
use replicator_cli::{
    Failure, output,
    status::{self, ReplicaComparison},
};
use replicator_cluster::Cluster;
use replicator_dev::local_cluster::survey;
use serde_json::json;

use super::{
    state::{FilledCluster, MODULE, wait_caught_up},
    work::Load,
};
use crate::nodes::{image_settings, replicator_program, used_bytes};

#[derive(Debug, Args)]
#[command(
    after_help = "Exit code 1 if a folder ever took more than the bound, which docs/operations/running.md derives from [images] log_bytes and the size of
an image, or if a request failed; 3 if the replicas differ at the end.

  laboratory soak --requests 10000000
  laboratory soak --mode chain --requests 10000000 --log-bytes 16777216"
)]
pub(crate) struct SoakArgs {
    /// Number of requests. Each is a log entry
    #[arg(long, value_name = "N", default_value = "1000000", value_parser = clap::value_parser!(u64).range(1..))]
    requests: u64,
    /// Size of each request in bytes
    #[arg(long, value_name = "B", default_value = "128", value_parser = clap::value_parser!(u32).range(32..=4_000))]
    bytes: u32,
    /// [images] log_bytes of each node, which is the amount of log between two images
    #[arg(long, value_name = "B", default_value = "67108864", value_parser = clap::value_parser!(u64).range(65_536..=1 << 40))]
    log_bytes: u64,
    /// Size of the state in MiB. It can't be compressed
    #[arg(long, value_name = "MIB", default_value = "64", value_parser = clap::value_parser!(u32).range(1..=900))]
    state_mib: u32,
    /// Number of clients, each with one request in flight
    #[arg(long, value_name = "N", default_value = "1024", value_parser = clap::value_parser!(u32).range(1..=50_000))]
    clients: u32,
    /// Number of replicas to start: 1, 3 or 5 in majority mode
    #[arg(long, default_value_t = 3, value_name = "N")]
    nodes: usize,
    #[command(flatten)]
    cluster: LocalClusterArgs,
}

/// Sampling interval for the size of the data directories.
const MEASURE_INTERVAL: Duration = Duration::from_millis(50);
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(120);
const SECONDS_MAX: u32 = 10_000_000;

/// Size limit of a log segment, unless a request is larger.
const SEGMENT_BYTES: u64 = 64 << 20;
/// Allowance for all files other than the log and images: the module, its compiled code, metadata, and the log of a
/// chain's configuration group.
const REST_BYTES: u64 = 64 << 20;

/// Returns the documented upper bound on the size of a node's data directory (docs/operations/running.md).
///
/// The log is retained from the second-newest image, so it spans up to `3 * log_bytes`: between the last two images,
/// until the next is due, and while that is written. Up to three segments are overhead: the obsolete start of the
/// first, the unused end of the last, and a preallocated segment. Two images are kept while a third is written.
const fn bound(log_bytes: u64, image_bytes: u64) -> u64 {
    3 * log_bytes + 3 * SEGMENT_BYTES + 3 * image_bytes + REST_BYTES
}

/// Peak and latest disk usage of a node's data directory, in bytes.
#[derive(Default)]
struct Usage {
    index: usize,
    name: String,
    folder: PathBuf,
    log_max: u64,
    images_max: u64,
    all_max: u64,
    /// Last measured size of the whole folder.
    all: u64,
    last_image_log_index: u64,
}

impl Usage {
    fn measure(&mut self) {
        self.log_max = self.log_max.max(used_bytes(&self.folder.join("log")));
        self.images_max = self.images_max.max(used_bytes(&self.folder.join("snapshots")));
        self.all = used_bytes(&self.folder);
        self.all_max = self.all_max.max(self.all);
    }
}

struct SoakResult {
    machine: HostInfo,
    /// Number of successful requests, including the warm-up.
    requests: u64,
    measured: LoadMeasurement,
    nodes: Vec<Usage>,
    equal: bool,
}

pub(super) async fn run(args: SoakArgs) -> Result<(), Failure> {
    let layout = args.cluster.mode.layout(args.nodes)?;
    let settings = image_settings(args.log_bytes, None);
    let setup = NodeSetup::new(replicator_program()?, &settings, args.cluster.read_module(MODULE)?);
    let SoakResult { machine, requests, measured, nodes, equal } =
        args.cluster.run(&layout, setup, async |cluster| soak(&args, cluster).await).await?;
    // Allow 16 MiB beyond the incompressible state, for an image's session table and framing.
    let image_bytes = u64::from(args.state_mib + 16) << 20;
    let bound = bound(args.log_bytes, image_bytes);
    let json = json!({
        "machine": machine.json(),
        "requests": requests,
        "requests_per_sec": measured.requests_per_sec().round(),
        "errors": measured.errors,
        "bound_bytes": bound,
        "state_equal": equal,
        "nodes": nodes.iter().map(|node| json!({
            "node_id": node.name,
            "log_bytes_max": node.log_max,
            "images_bytes_max": node.images_max,
            "bytes_max": node.all_max,
            "bytes_at_end": node.all,
            "last_image_log_index": node.last_image_log_index,
        })).collect::<Vec<_>>(),
    });
    output::print(args.cluster.output.output, json, || {
        let mut table = output::table(&["node", "most of log", "most of images", "most of all", "bound", "at the end"]);
        table.add_rows(nodes.iter().map(|node| {
            let bytes = [node.log_max, node.images_max, node.all_max, bound, node.all].map(output::bytes);
            std::iter::once(node.name.clone()).chain(bytes)
        }));
        format!(
            "{machine}\n{requests} requests of {} bytes, {:.0} a second; an image after {} of log; {} MiB of state\n{}",
            args.bytes,
            measured.requests_per_sec(),
            output::bytes(args.log_bytes),
            args.state_mib,
            output::table_text(&mut table)
        )
    })?;
    if !equal {
        return Err(Failure::Damage(anyhow!("the replicas' states differ")));
    }
    if let Some(error) = &measured.first_error {
        return Err(Failure::Failed(anyhow!("{} requests failed; the first: {error}", measured.errors)));
    }
    match nodes.iter().find(|node| node.all_max > bound) {
        Some(node) => Err(Failure::Failed(anyhow!(
            "{} took {} of the disk, more than the bound of {}",
            node.name,
            output::bytes(node.all_max),
            output::bytes(bound)
        ))),
        None => Ok(()),
    }
}

async fn soak(args: &SoakArgs, cluster: &mut Cluster) -> anyhow::Result<SoakResult> {
    let machine = HostInfo::here(Some(cluster.dir()));
    let filled = FilledCluster::new(cluster, args.state_mib).await?;
    let usage = |index: usize| {
        let node = &cluster[index];
        Usage { index, name: node.name.clone(), folder: node.data_dir.clone(), ..Usage::default() }
    };
    let mut nodes: Vec<Usage> = cluster.replicas().map(usage).collect();

    let writes = filled.writes(args.clients, args.bytes as usize, SECONDS_MAX);
    let load = Load { requests: Some(args.requests), ..writes };
    let done = Arc::new(AtomicU64::new(0));
    let soaking = async {
        let measured = tokio::select! {
            measured = filled.run_counted(load, Arc::clone(&done)) => measured?,
            (node, how) = cluster.wait_for_death() => bail!("{} ended ({how})", cluster[node].name),
        };
        for node in cluster.replicas() {
            wait_caught_up(cluster, node, CATCH_UP_TIMEOUT).await?;
        }
        Ok((measured, states_are_equal(cluster).await?))
    };
    let (measured, equal) = tokio::select! {
        soaked = soaking => soaked?,
        never = watch(&mut nodes) => match never {},
    };
    for node in &mut nodes {
        node.last_image_log_index = cluster.status(node.index).await?.snapshot_log_index;
        node.measure();
    }
    Ok(SoakResult { machine, requests: done.load(Ordering::Relaxed), measured, nodes, equal })
}

async fn watch(nodes: &mut [Usage]) -> Infallible {
    loop {
        nodes.iter_mut().for_each(Usage::measure);
        tokio::time::sleep(MEASURE_INTERVAL).await;
    }
}

async fn states_are_equal(cluster: &Cluster) -> anyhow::Result<bool> {
    let replicas = cluster.replicas().count();
    match status::verify(cluster.observer(), &survey(cluster).await).await {
        ReplicaComparison::Differ(_) => Ok(false),
        ReplicaComparison::Equal { replicas: equal, .. } if equal == replicas => Ok(true),
        _ if replicas == 1 => Ok(true),
        other => bail!("{other}"),
    }
}
