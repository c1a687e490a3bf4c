//! Starts a cluster for a measurement, and removes it afterwards.

use std::path::{Path, PathBuf};

use anyhow::anyhow;
use bytes::Bytes;
use clap::Args;
use replicator_cli::{Failure, Output, init, output};
use replicator_cluster::Cluster;
use replicator_dev::{
    cluster_layout::{ClusterLayout, ModeFlags},
    local_cluster::{self, ClusterRunResult, bundled_module, temporary_dir},
};
use replicator_proto::replicator::v1 as pb;

/// Session limit of benchmark clusters, higher than the default.
pub const SESSIONS_MAX: u32 = 1 << 18;

/// Flags that `replicator bench` and the laboratory's benchmarks have in common.
#[derive(Debug, Args)]
pub struct LocalClusterArgs {
    #[command(flatten)]
    pub mode: ModeFlags,
    /// Where to put the nodes' data directories, which are removed at the end. Default: the directory for temporary files
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    #[command(flatten)]
    pub output: Output,
}

/// The executable, settings, wasm module and limits for a new benchmark cluster.
pub struct NodeSetup<'a> {
    pub program: PathBuf,
    pub settings: &'a str,
    pub module: Bytes,
    pub limits: pb::Limits,
}

impl<'a> NodeSetup<'a> {
    /// Creates a setup with the default limits.
    pub fn new(program: PathBuf, settings: &'a str, module: Bytes) -> Self {
        Self { program, settings, module, limits: pb::Limits::default() }
    }
}

impl LocalClusterArgs {
    /// Returns the module that `--module` names: a file, or a bundled module.
    pub fn read_module(&self, module: &str) -> Result<Bytes, Failure> {
        let is_file = module.contains(['/', '.']);
        Ok(if is_file {
            init::read_module(Path::new(module), self.output.output)?.into()
        } else {
            bundled_module(module)?
        })
    }

    /// Runs `measure` on a new cluster. On failure, the nodes' data directories are kept.
    pub async fn run<T>(
        &self,
        layout: &ClusterLayout,
        NodeSetup { program, settings, module, limits }: NodeSetup<'_>,
        measure: impl AsyncFnOnce(&mut Cluster) -> anyhow::Result<T>,
    ) -> Result<T, Failure> {
        let dir = temporary_dir(self.data_dir.as_deref(), "bench");
        let mut cluster = local_cluster::prepare_program(&program, layout, settings, &dir)?;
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
        let kept = format!("the nodes' data directories and logs are kept in {}", cluster.dir().display());
        output::print_remark(self.output.output, &kept);
        let error = result.err().unwrap_or_else(|| anyhow!("the figures would mean nothing"));
        let error = if unexpected_exits.is_empty() { error } else { error.context(unexpected_exits.join("; ")) };
        Err(error.into())
    }
}
