//! `replicator erase`: removes the traces of deleted data from the state.

use std::time::Duration;

use anyhow::Context as _;
use clap::Args;
use replicator_proto::replicator::v1 as pb;
use serde_json::json;
use tonic::{Code, Request};

use super::{ClusterArgs, Failure, status::answers};

/// How long the rehearsal and the erasure may take together.
const ERASURE_MAX: Duration = Duration::from_secs(600);

#[derive(Debug, Args)]
#[command(after_help = "\
Data that the module has deleted stays in its freed memory, in stored answers and in retained events, and so in backups. This \
command removes it there, and gives unused memory back. Writes pause for as long as when a module is activated. Subscribers that \
return with an older cursor must read the state again.

Older backups, images and the log still have the data: see docs/operations/backup.md, \"Erasing deleted data\".")]
pub struct EraseArgs {
    #[command(flatten)]
    cluster: ClusterArgs,
}

pub(super) async fn run(EraseArgs { cluster }: EraseArgs) -> Result<(), Failure> {
    let (client, nodes) = cluster.survey().await?;
    let mut refused = None;
    for (endpoint, _) in answers(&nodes).filter(|(_, status)| !status.witness) {
        let mut request = Request::new(pb::EraseRequest {});
        request.set_timeout(ERASURE_MAX);
        match client.admin(endpoint).await?.erase(request).await {
            // Another node may have a primary, or a newer program.
            Err(status) if matches!(status.code(), Code::Unavailable | Code::Unimplemented) => refused = Some(status),
            erased => {
                let index = erased?.into_inner().log_index;
                let text = || format!("erased at log index {index}: new images and backups have no deleted data");
                return cluster.print(json!({ "log_index": index }), text);
            }
        }
    }
    Err(refused.context("no replica answers")?.into())
}
