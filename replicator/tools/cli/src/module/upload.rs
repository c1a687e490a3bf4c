//! `replicator module upload`.

use std::{
    path::PathBuf,
    time::{Duration, Instant},
};

use anyhow::bail;
use bytes::Bytes;
use clap::Args;
use indicatif::ProgressBar;
use replicator_proto::replicator::v1 as pb;
use serde_json::json;
use tonic::Status;

use super::nodes::{Admin, Nodes};
use crate::{ClusterArgs, Failure, init, output};

/// Size of the module chunk in each message of the upload stream.
const CHUNK_BYTES: usize = 256 << 10;
/// Maximum interval between two polls of the module's state on the replicas. The first intervals are shorter.
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(150);
/// How long to keep polling while a voter's module state is unknown. The polled node already allows for network
/// latency.
const UNRESPONSIVE_TIMEOUT: Duration = Duration::from_secs(3);
/// Base timeout of the upload RPC. The transmission time at [`SLOWEST_BYTES_PER_SEC`] is added.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(120);
/// The lowest bandwidth that the upload timeout allows for.
const SLOWEST_BYTES_PER_SEC: u64 = 16_000;

#[derive(Debug, Args)]
#[command(
    after_help = "Exit code 0: a majority of the voters is ready to run the module, and none rejects it. Replicas that are down fetch it later."
)]
pub struct UploadArgs {
    /// The module
    #[arg(value_name = "FILE.wasm")]
    file: PathBuf,
    /// How long the replicas may take to fetch, check and compile the module
    #[arg(long, value_name = "SECONDS", value_parser = output::seconds, default_value = "60")]
    wait: Duration,
    #[command(flatten)]
    cluster: ClusterArgs,
}

pub async fn run(UploadArgs { file, wait, cluster }: UploadArgs) -> Result<(), Failure> {
    let module: Bytes = init::read_module(&file, cluster.format())?.into();
    let nodes = Nodes::new(cluster.client()?, wait.max(Duration::from_secs(5)));
    let uploaded = upload_to_all(&nodes, module, wait).await?;
    let pb::Module { sha256, description, bytes, nodes, .. } = &uploaded;
    let hash = output::hex(sha256);
    cluster.print(json!({ "sha256": hash, "module": description, "bytes": bytes, "nodes": nodes }), || {
        let mut table = output::table(&["node", "module", ""]);
        table.add_rows(nodes.iter().map(|node| [node.node_id.clone(), node.state().word(), node.detail.clone()]));
        format!("{description}\n{hash} ({})\n{}", output::bytes(*bytes), output::table_text(&mut table))
    })?;
    Ok(judge(&uploaded)?)
}

fn count(module: &pb::Module, state: pb::ModuleState) -> usize {
    module.nodes.iter().filter(|node| node.state() == state).count()
}

/// Returns the module's state at the replicas that have a vote, or are about to get one.
fn voters(module: &pb::Module) -> impl Iterator<Item = &pb::NodeModule> {
    module.nodes.iter().filter(|node| !node.never_votes)
}

/// Fails if a replica has rejected the module, or if it isn't ready on a majority of the voters.
pub fn judge(module: &pb::Module) -> anyhow::Result<()> {
    if let Some(node) = module.nodes.iter().find(|node| node.state() == pb::ModuleState::Refused) {
        bail!("{} rejects the module: {}", node.node_id, node.detail);
    }
    let ready = voters(module).filter(|node| node.state() == pb::ModuleState::Ready).count();
    let all = voters(module).count();
    if 2 * ready <= all {
        bail!(
            "only {ready} of {all} replicas are ready to run it; `replicator module list` shows how the others get on"
        );
    }
    Ok(())
}

/// Uploads a module to one replica, and waits until the others have fetched and checked it. Returns its state at each
/// replica.
pub async fn upload_to_all(cluster: &Nodes, module: Bytes, wait: Duration) -> anyhow::Result<pb::Module> {
    let bytes = module.len() as u64;
    let bar = output::bar("uploading", bytes, output::BYTES);
    let stored = cluster.upload(async |mut admin| send(&mut admin, module.clone(), &bar).await).await?;
    bar.finish_and_clear();
    let pb::UploadModuleResponse { sha256, description, .. } = stored;
    let mut uploaded = pb::Module { sha256, description, bytes, ..pb::Module::default() };
    let spinner = ProgressBar::new_spinner();
    let began = Instant::now();
    loop {
        let modules = cluster.list().await?;
        if let Some(module) = modules.into_iter().find(|module| module.sha256 == uploaded.sha256) {
            uploaded.nodes = module.nodes;
        }
        let states = uploaded.nodes.iter().map(|node| format!("{} {}", node.node_id, node.state().word()));
        spinner.set_message(states.collect::<Vec<_>>().join(", "));
        spinner.tick();
        let waits = count(&uploaded, pb::ModuleState::Missing) + count(&uploaded, pb::ModuleState::Checking);
        let silent = voters(&uploaded).any(|node| node.state() == pb::ModuleState::Unknown)
            && began.elapsed() < UNRESPONSIVE_TIMEOUT;
        if (!uploaded.nodes.is_empty() && waits == 0 && !silent) || began.elapsed() >= wait {
            spinner.finish_and_clear();
            return Ok(uploaded);
        }
        tokio::time::sleep((began.elapsed() / 4).clamp(POLL_INTERVAL_MAX / 10, POLL_INTERVAL_MAX)).await;
    }
}

/// Returns the hash that identifies a module in a cluster.
pub fn hash(module: &[u8]) -> Bytes {
    Bytes::copy_from_slice(&replicator_machine::load::hash(module).0)
}

/// Uploads a module to one node.
pub async fn send(admin: &mut Admin, module: Bytes, bar: &ProgressBar) -> Result<pb::UploadModuleResponse, Status> {
    let sha256 = hash(&module);
    let (length, bar) = (module.len(), bar.clone());
    let chunks = (0..length.max(1)).step_by(CHUNK_BYTES).map(move |at| {
        let end = length.min(at + CHUNK_BYTES);
        bar.set_position(end as u64);
        let chunk = module.slice(at..end);
        pb::UploadModuleRequest { chunk, sha256: if at == 0 { sha256.clone() } else { Bytes::new() } }
    });
    let mut request = tonic::Request::new(futures::stream::iter(chunks));
    request.set_timeout(UPLOAD_TIMEOUT + Duration::from_secs(length as u64 / SLOWEST_BYTES_PER_SEC));
    Ok(admin.upload_module(request).await?.into_inner())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn upload_needs_a_ready_majority_and_no_refusal() {
        use pb::ModuleState::{Checking, Missing, Ready, Refused, Unknown};
        let judged = |states: &[pb::ModuleState]| {
            let node = |state: &pb::ModuleState| pb::NodeModule {
                node_id: "n".into(),
                state: (*state).into(),
                detail: "no".into(),
                never_votes: false,
            };
            let nodes = states.iter().map(node).collect();
            judge(&pb::Module { nodes, ..pb::Module::default() }).is_ok()
        };
        assert!(judged(&[Ready, Ready, Unknown]) && judged(&[Ready]));
        assert!(!judged(&[Ready, Ready, Refused]) && !judged(&[Ready, Missing, Checking]) && !judged(&[]));
    }
}
