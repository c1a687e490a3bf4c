//! Starts a node. While corrupt logs are being repaired, a temporary server lets peers read the intact entries.

mod executions;

use std::{sync::Arc, time::Duration};

use replicator_environment::{ConnectionSlots, Environment};
use replicator_node::{DamagedLogs, Node, StartError, config::NodeConfig};
use tokio::sync::oneshot;

use self::executions::log_long_executions;
use super::{peer::PeerApi, peer_services};

/// How long startup waits for the temporary server's RPCs in flight to finish.
const CLOSE_MAX: Duration = Duration::from_secs(1);

/// Starts a node. While its corrupt logs are being repaired, serves their intact entries to peers, which may need them
/// to repair their own logs.
///
/// # Errors
/// As [`Node::start`].
pub async fn start(config: NodeConfig, environment: Environment) -> Result<Arc<Node>, StartError> {
    let damaged = DamagedLogs::default();
    let (started, starting) = oneshot::channel();
    let serving = tokio::spawn(serve_damaged(damaged.clone(), config.clone(), environment.clone(), starting));
    let node = Node::start(config, environment, damaged).await;
    drop(started);
    // Wait for the temporary server to stop, because the node's peer server binds the same address.
    let _ = tokio::time::timeout(CLOSE_MAX, serving).await;
    node.inspect(log_long_executions).inspect(|node| node.module_log().name_methods_with(crate::methods::name_method))
}

/// If startup finds a corrupt log, serves the intact entries to peers until `started` completes.
async fn serve_damaged(
    damaged: DamagedLogs,
    config: NodeConfig,
    environment: Environment,
    mut started: oneshot::Receiver<()>,
) {
    tokio::select! {
        () = damaged.wait_for_damaged_log() => {}
        _ = &mut started => return,
    }
    let address = config.peer_listen_address.as_ref().unwrap_or(&config.peer_address).to_string();
    match environment.network.listen(address.clone(), ConnectionSlots::of_peers()).await {
        Ok((_, incoming)) => {
            peer_services(PeerApi::Damaged(damaged)).serve(incoming, async move { drop(started.await) }).await;
        }
        Err(error) => {
            tracing::warn!(address, %error, "peers can't read this node's damaged log before it is repaired");
        }
    }
}
