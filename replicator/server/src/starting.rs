//! Starts a node. If its logs are damaged, peers can read the intact entries until they are repaired.

mod executions;

use std::{sync::Arc, time::Duration};

use replicator_environment::{ConnectionSlots, Environment};
use replicator_node::{DamagedLogs, Node, StartError, config::NodeConfig};
use tokio::sync::oneshot;

use self::executions::log_long_executions;
use super::{peer::PeerApi, peer_services};

/// How long to wait for peers' open calls to end after the logs have been repaired.
const CLOSE_MAX: Duration = Duration::from_secs(1);

/// Starts a node. Until damaged logs are repaired, peers can read the intact entries, which they may need to repair
/// their own logs.
///
/// # Errors
/// As [`Node::start`].
pub async fn start(config: NodeConfig, environment: Environment) -> Result<Arc<Node>, StartError> {
    let damaged = DamagedLogs::default();
    let (started, starting) = oneshot::channel();
    let serving = tokio::spawn(serve_damaged(damaged.clone(), config.clone(), environment.clone(), starting));
    let node = Node::start(config, environment, damaged).await;
    drop(started);
    // The node itself will listen at the same address, so the temporary server must have ended.
    let _ = tokio::time::timeout(CLOSE_MAX, serving).await;
    node.inspect(log_long_executions)
}

/// If logs are damaged, lets peers read the intact entries until the node has started.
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
