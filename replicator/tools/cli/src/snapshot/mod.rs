//! `replicator snapshot`: manages images on the nodes, and saved snapshots.

pub(super) mod images;
mod keeping;
pub(super) mod online;
mod overdue;
pub(super) mod restore;
mod save;
pub(super) mod until;

use clap::Subcommand;
use replicator_proto::replicator::v1 as pb;

use super::{Failure, FolderArgs, NodeNameArgs, output};

#[derive(Debug, Subcommand)]
pub enum SnapshotCommand {
    /// Make a running node take an image now. The log before its previous image is then deleted
    Take(NodeNameArgs),
    /// List and verify the images in a stopped node's data directory
    List(FolderArgs),
    /// Show and verify a saved snapshot, or one image in a stopped node's data directory
    Inspect(images::InspectArgs),
    /// Save the whole state to a file, from a running node or a stopped node's data directory
    Save(save::SaveArgs),
    /// Create the first node of a new cluster from a saved snapshot
    Restore(Box<restore::RestoreArgs>),
}

pub(super) async fn run(command: SnapshotCommand) -> Result<(), Failure> {
    match command {
        SnapshotCommand::Take(args) => take(args).await,
        SnapshotCommand::List(args) => images::list(&args),
        SnapshotCommand::Inspect(args) => images::inspect(&args),
        SnapshotCommand::Save(args) => save::run(args).await,
        SnapshotCommand::Restore(args) => restore::run(&args).await,
    }
}

async fn take(NodeNameArgs { node, cluster }: NodeNameArgs) -> Result<(), Failure> {
    let (client, nodes) = cluster.find_nodes(Some(&node)).await?;
    let endpoint = online::choose(&nodes, Some(&node))?;
    let taken = client.admin(endpoint).await?.take_snapshot(pb::TakeSnapshotRequest {}).await?.into_inner();
    let mut json = serde_json::to_value(taken)?;
    json["node_id"] = node.as_str().into();
    cluster.print(json, || {
        format!(
            "{node} has an image of log index {}: {} of memory in a file of {}, written in {:.2} s; the state machine stood still for {:.1} ms",
            taken.log_index,
            output::bytes(taken.state_bytes),
            output::bytes(taken.file_bytes),
            taken.took_us as f64 / 1e6,
            taken.paused_us as f64 / 1e3,
        )
    })
}
