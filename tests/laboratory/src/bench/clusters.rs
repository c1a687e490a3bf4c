//! Starts the clusters of a benchmark.

use std::path::Path;

use anyhow::Context as _;
use bytes::Bytes;
use replicator_bench::local_cluster_args::{LocalClusterArgs, NodeSetup, SESSIONS_MAX};
use replicator_cli::Failure;
use replicator_cluster::Cluster;
use replicator_dev::{cluster_layout::ClusterLayout, local_cluster};
use replicator_proto::replicator::v1 as pb;

use super::comparison::Comparison;
use crate::nodes::replicator_program;

/// Runs `experiment` on a new cluster with this number of replicas, and prints its results. `module` is a bundled
/// module's name or a file path.
pub(super) async fn run_experiment(
    args: &LocalClusterArgs,
    replicas: usize,
    settings: &str,
    module: &str,
    experiment: impl AsyncFnOnce(&mut Cluster, &mut Comparison) -> anyhow::Result<()>,
) -> Result<(), Failure> {
    let layout = args.mode.layout(replicas)?;
    let setup = NodeSetup::new(replicator_program()?, settings, args.read_module(module)?);
    let experiment = async |cluster: &mut Cluster| {
        let mut found = Comparison::new(cluster);
        experiment(cluster, &mut found).await?;
        Ok(found)
    };
    args.run(&layout, setup, experiment).await?.print(args.output.output)
}

/// Starts a cluster of the baseline `program`, within the directory of the cluster `ours` that it is compared with.
pub(super) async fn start_baseline(
    program: &Path,
    module: &Bytes,
    layout: &ClusterLayout,
    settings: &str,
    ours: &Cluster,
) -> anyhow::Result<Cluster> {
    let mut cluster = local_cluster::prepare_program(program, layout, settings, &ours.dir().join("baseline"))?;
    let limits = pb::Limits { sessions: SESSIONS_MAX, ..pb::Limits::default() };
    local_cluster::found_with(&mut cluster, module, Bytes::new(), limits).await.context("can't start the baseline")?;
    Ok(cluster)
}
