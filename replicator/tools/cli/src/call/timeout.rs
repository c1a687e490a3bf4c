//! Names a swap as the cause of a call's timeout. The client gives up before the node does, so it never receives the
//! node's own explanation.

use std::time::Duration;

use replicator_client::Error;

use crate::{
    ClusterArgs, Failure,
    status::{Surveyor, answers, describe_swap},
};

/// Base timeout of the status queries. It is short, because the command has already failed.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// If `result` is a timeout, and a node reports a swap, puts that swap before the error's message.
pub(super) async fn explain(cluster: &ClusterArgs, result: Result<(), Failure>) -> Result<(), Failure> {
    let Err(Failure::Failed(error)) = result else { return result };
    let is_timeout = |error: &Error| matches!(error, Error::Unavailable { .. } | Error::OutcomeUnknown { .. });
    if error.chain().filter_map(|cause| cause.downcast_ref()).any(is_timeout)
        && let Ok(client) = cluster.client()
    {
        let nodes = Surveyor::new(STATUS_TIMEOUT).survey(&client, &client.endpoints()).await;
        if let Some(swap) = answers(&nodes).find_map(|(_, status)| describe_swap(status)) {
            return Err(Failure::Failed(error.context(swap)));
        }
    }
    Err(Failure::Failed(error))
}
