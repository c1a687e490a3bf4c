//! Starts and stops a local cluster, and finds the modules that it runs.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, anyhow};
use bytes::Bytes;
use indicatif::ProgressBar;
use replicator_cli::{
    init, module, run_until_signal,
    status::{self, NodeSurvey},
};
use replicator_client::Client;
use replicator_cluster::Cluster;
use replicator_proto::replicator::v1::{self as pb, NodeState};

use crate::{EMBEDDED_MODULES, cluster_layout::ClusterLayout, node_settings};

/// Node settings that allow cross-origin requests from pages on localhost. A local cluster isn't reachable from
/// elsewhere.
pub const PAGE_SETTINGS: &str = "allowed_origins = [\"localhost\"]\n";

/// Maximum number of attempts to bootstrap a cluster.
const FOUNDING_TRIES: usize = 3;

/// Prepares nodes that run this program. `settings` are appended to their configurations.
pub fn prepare(layout: &ClusterLayout, settings: &str, dir: &Path) -> anyhow::Result<Cluster> {
    prepare_program(&std::env::current_exe()?, layout, settings, dir)
}

/// Like [`prepare`], for nodes that run `program`.
pub fn prepare_program(program: &Path, layout: &ClusterLayout, settings: &str, dir: &Path) -> anyhow::Result<Cluster> {
    let settings = node_settings::combine(&(PAGE_SETTINGS.to_owned() + &layout.settings()), settings);
    let mut cluster = Cluster::prepare(program, dir, layout.replicas, layout.witnesses, &settings)?;
    if layout.tls {
        cluster.certify()?;
    }
    Ok(cluster)
}

/// Returns the path `replicator-COMMAND-PID` in `within`, or else in the system's temporary directory. Doesn't create
/// it.
pub fn temporary_dir(within: Option<&Path>, command: &str) -> PathBuf {
    let folder = format!("replicator-{command}-{}", std::process::id());
    within.map_or_else(std::env::temp_dir, Path::to_owned).join(folder)
}

/// The result of [`run_on_cluster`], after all nodes were stopped.
pub struct ClusterRunResult<T> {
    pub result: anyhow::Result<T>,
    /// Whether SIGINT or SIGTERM has interrupted the work.
    pub is_interrupted: bool,
    /// A message for each node that exited unexpectedly.
    pub unexpected_exits: Vec<String>,
}

/// Runs `work` until it ends or a signal arrives, and then stops the nodes.
pub async fn run_on_cluster<T>(
    cluster: &mut Cluster,
    work: impl AsyncFnOnce(&mut Cluster) -> anyhow::Result<T>,
) -> ClusterRunResult<T> {
    let (result, is_interrupted) = match run_until_signal(work(cluster)).await {
        Ok(result) => (result, false),
        Err(interrupted) => (Err(interrupted), true),
    };
    let unexpected_exits = cluster.describe_unexpected_exits();
    cluster.stop().await;
    ClusterRunResult { result, is_interrupted, unexpected_exits }
}

/// Starts the nodes, and bootstraps the cluster unless their data directories already belong to one.
pub async fn found_cluster(cluster: &mut Cluster, module: &Bytes) -> anyhow::Result<()> {
    found_with(cluster, module, Bytes::new(), pb::Limits::default()).await
}

/// The configuration of the demo's chat. Its nodes listen only on this computer, so everybody may register in the page.
pub(crate) const OPEN_CHAT: Bytes = Bytes::from_static(b"registration=open");

/// Like [`found_cluster`], with an application configuration and with limits.
pub async fn found_with(
    cluster: &mut Cluster,
    module: &Bytes,
    config: Bytes,
    limits: pb::Limits,
) -> anyhow::Result<()> {
    cluster.start_all().await?;
    found_running(cluster, module, config, limits).await
}

/// Like [`found_with`], for nodes that are already running.
pub async fn found_running(cluster: &Cluster, module: &Bytes, config: Bytes, limits: pb::Limits) -> anyhow::Result<()> {
    let first = cluster.wait_answers(0).await?;
    let is_new = first.cluster_id.is_empty() && first.state() != NodeState::Checking;
    if is_new {
        let client = cluster.builder().endpoints(cluster.endpoints()).build()?;
        let mut tries = 1;
        // On a busy host the nodes may not connect in time. Each attempt resumes where the previous attempt stopped.
        while let Err(error) = init::make_cluster(&client, module.clone(), config.clone(), limits, &|_| ()).await {
            if tries == FOUNDING_TRIES {
                return Err(error);
            }
            tries += 1;
        }
    }
    for index in 0..cluster.len() {
        if is_new {
            cluster.wait_healthy(index).await?;
        } else {
            // Stored data may bring lasting faults, such as a failing timer, or requests that are held since a restore.
            // Only readiness proves that the node has applied its whole log, and so reports the active module.
            cluster.wait_status(index, "is ready", |status| status.unready().is_empty()).await?;
        }
    }
    Ok(())
}

pub async fn survey(cluster: &Cluster) -> Vec<NodeSurvey> {
    status::survey(cluster.observer(), &cluster.endpoints()).await
}

/// Uploads a module to a node. Returns the hashes of the active module and of the uploaded one.
pub async fn upload(client: &Client, endpoint: &str, module: Bytes) -> anyhow::Result<(Bytes, Bytes)> {
    let running = client.status(endpoint, false).await?.module_sha256;
    let uploaded = module::upload::send(&mut client.admin(endpoint).await?, module, &ProgressBar::hidden()).await;
    Ok((running, uploaded.map_err(|status| anyhow!("{}", status.message()))?.sha256))
}

/// Returns the module called `name`: from a file that was built or installed next to this program, or else from
/// the modules that are embedded in it.
pub fn bundled_module(name: &str) -> anyhow::Result<Bytes> {
    let here = std::env::current_exe().context("can't tell where this program is")?;
    if let Some(module) = module_beside(&here, name)? {
        return Ok(module);
    }
    let embedded = EMBEDDED_MODULES.iter().find(|(embedded, _)| *embedded == name);
    embedded.map(|(_, module)| Bytes::from_static(module)).ok_or_else(|| {
        anyhow!(
            "{name}.wasm is not beside this program (looked in {}); run `make`, or give --module",
            module_folders(&here).map(|place| place.display().to_string()).join(", ")
        )
    })
}

/// Returns the module called `name`, if it was built or installed next to `program`.
pub fn module_beside(program: &Path, name: &str) -> anyhow::Result<Option<Bytes>> {
    let files = module_folders(program).map(|folder| folder.join(format!("{name}.wasm")));
    files.iter().find(|file| file.is_file()).map(|file| Ok(init::read(file)?.into())).transpose()
}

fn module_folders(program: &Path) -> [PathBuf; 3] {
    let folder = program.parent().unwrap_or(Path::new("."));
    ["modules", "../modules", "../share/replicator/modules"].map(|place| folder.join(place))
}
