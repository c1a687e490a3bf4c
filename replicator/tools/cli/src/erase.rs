//! `replicator erase`: removes the traces of deleted data from the state.

use std::time::Duration;

use clap::Args;
use replicator_proto::replicator::v1 as pb;
use serde_json::json;
use tonic::Request;

use super::{ClusterArgs, Failure};

/// Timeout of the erase RPC, which covers a trial run on a copy of the state and the erasure itself.
const ERASE_TIMEOUT: Duration = Duration::from_secs(600);

#[derive(Debug, Args)]
#[command(after_help = "\
Data that the module has deleted stays in its freed memory, in stored answers and in retained events, and so in backups. This \
command removes it there, and gives unused memory back. Writes pause for as long as when a module is activated. Subscribers that \
return with an older cursor must read the state again. Idempotency keys and their answers stay until an erasure a day after \
their call.

Each node deletes its log and images from before the erasure once its `history` has passed, by default at once. \
Older backups still have the data: see docs/operations/backup.md, \"Erasing deleted data\".")]
pub struct EraseArgs {
    #[command(flatten)]
    cluster: ClusterArgs,
}

pub(super) async fn run(EraseArgs { cluster }: EraseArgs) -> Result<(), Failure> {
    let erased = cluster.call_any_replica(async |mut admin| {
        let mut request = Request::new(pb::EraseRequest {});
        request.set_timeout(ERASE_TIMEOUT);
        admin.erase(request).await
    });
    let index = erased.await?.log_index;
    let text = || {
        format!(
            "erased at log index {index}: new images and backups have no deleted data, \
             except in idempotency keys of the last day and their answers"
        )
    };
    cluster.print(json!({ "log_index": index }), text)
}
