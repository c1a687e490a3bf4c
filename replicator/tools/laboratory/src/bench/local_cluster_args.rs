//! Starts a cluster for a measurement, and removes it afterwards.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, anyhow};
use bytes::Bytes;
use clap::Args;
use replicator_cli::{Failure, Output, init, output};
use replicator_cluster::Cluster;
use replicator_launcher::{
    cluster_layout::{ClusterLayout, ModeFlags},
    local_cluster::{self, ClusterRunResult, EmbeddedModules, bundled_module_or, temporary_dir},
};
use replicator_proto::replicator::v1 as pb;

use super::comparison::Comparison;

/// Session limit of benchmark clusters, higher than the default.
pub(super) const SESSIONS_MAX: u32 = 1 << 18;

/// Flags that `replicator bench` and its experiments have in common.
#[derive(Debug, Args)]
pub(super) struct LocalClusterArgs {
    #[command(flatten)]
    pub(super) mode: ModeFlags,
    /// Where to put the nodes' folders, which are removed at the end. Default: the folder for temporary files
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    #[command(flatten)]
    pub(super) output: Output,
    /// Modules in this program that `--module` may name.
    #[arg(skip)]
    pub(super) embedded: EmbeddedModules,
}

/// The executable, settings, wasm module and limits for a new benchmark cluster.
pub(super) struct NodeSetup<'a> {
    /// The node executable, or `None` for the current executable.
    pub(super) program: Option<PathBuf>,
    pub(super) settings: &'a str,
    pub(super) module: Bytes,
    pub(super) limits: pb::Limits,
}

impl LocalClusterArgs {
    /// Runs an experiment on a new cluster with this number of replicas, and prints its results.
    pub(super) async fn compare(
        &self,
        replicas: usize,
        settings: &str,
        module: &str,
        experiment: impl AsyncFnOnce(&mut Cluster, &mut Comparison) -> anyhow::Result<()>,
    ) -> Result<(), Failure> {
        let layout = self.mode.layout(replicas)?;
        let experiment = async |cluster: &mut Cluster| {
            let mut found = Comparison::new(cluster);
            experiment(cluster, &mut found).await?;
            Ok(found)
        };
        self.run(&layout, settings, module, experiment).await?.print(self.output.output)
    }

    /// Runs `measure` on a fresh cluster. `module` is a bundled module's name or a file path. On failure, the nodes'
    /// data directories are kept.
    pub(super) async fn run<T>(
        &self,
        layout: &ClusterLayout,
        settings: &str,
        module: &str,
        measure: impl AsyncFnOnce(&mut Cluster) -> anyhow::Result<T>,
    ) -> Result<T, Failure> {
        let is_file = module.contains(['/', '.']);
        let module: Bytes = if is_file {
            init::read_module(Path::new(module), self.output.output)?.into()
        } else {
            bundled_module_or(module, self.embedded)?
        };
        self.run_with(layout, NodeSetup { program: None, settings, module, limits: pb::Limits::default() }, measure)
            .await
    }

    /// Like [`Self::run`], with any program and limits.
    pub(super) async fn run_with<T>(
        &self,
        layout: &ClusterLayout,
        NodeSetup { program, settings, module, limits }: NodeSetup<'_>,
        measure: impl AsyncFnOnce(&mut Cluster) -> anyhow::Result<T>,
    ) -> Result<T, Failure> {
        let dir = temporary_dir(self.data_dir.as_deref(), "bench");
        let mut cluster = match program {
            Some(program) => local_cluster::prepare_program(&program, layout, settings, &dir)?,
            None => local_cluster::prepare(layout, settings, &dir)?,
        };
        let ClusterRunResult { result, is_interrupted, unexpected_exits } =
            local_cluster::run_on_cluster(&mut cluster, async |cluster| {
                let limits = pb::Limits { sessions: SESSIONS_MAX, ..limits };
                local_cluster::found_with(cluster, &module, Bytes::new(), limits).await?;
                measure(cluster).await
            })
            .await;
        // Ctrl-C in a terminal also reaches the nodes, so ignore their exits after an interrupt.
        if is_interrupted || (unexpected_exits.is_empty() && result.is_ok()) {
            let _ = std::fs::remove_dir_all(cluster.dir());
            return Ok(result?);
        }
        let kept = format!("the nodes' folders and logs are kept in {}", cluster.dir().display());
        output::print_remark(self.output.output, &kept);
        let error = result.err().unwrap_or_else(|| anyhow!("the figures would mean nothing"));
        let error = if unexpected_exits.is_empty() { error } else { error.context(unexpected_exits.join("; ")) };
        Err(error.into())
    }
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
