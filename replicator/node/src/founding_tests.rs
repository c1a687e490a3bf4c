//! Starts a cluster of one node for tests.

use std::{path::Path, sync::Arc};

use replicator_environment::Environment;
use replicator_machine::Limits;
use replicator_replication::{Member, Placement};
use replicator_types::{ClusterId, FEATURE_LEVEL, LEVEL_FLOOR};

use crate::{
    ClusterSettings, DamagedLogs, Node,
    config::{NodeConfig, NodeFlags},
};

/// Starts a node that forms a cluster alone. It listens on no port.
pub(crate) async fn alone(data_dir: &Path, limits: Limits, environment: Environment) -> Arc<Node> {
    start(config(data_dir), limits, environment).await
}

/// Returns the default configuration of a test node that keeps its data in `data_dir`.
pub(crate) fn config(data_dir: &Path) -> NodeConfig {
    let flags = NodeFlags {
        name: "n1".parse().ok(),
        data_dir: Some(data_dir.to_owned()),
        client_address: "127.0.0.1:1".parse().ok(),
        peer_address: "127.0.0.1:2".parse().ok(),
        ..NodeFlags::default()
    };
    NodeConfig::load(&flags, false).expect("settings")
}

/// Starts a node with `config`, and creates a cluster whose only member is that node.
pub(crate) async fn start(config: NodeConfig, limits: Limits, environment: Environment) -> Arc<Node> {
    let node = Node::start(config, environment, DamagedLogs::default()).await.expect("it starts");
    let module = wat::parse_str(include_str!("../../machine/tests/machine/guest.wat")).expect("a module");
    let (module, _) = node.modules.store(module.into(), None).await.expect("it loads");
    let member = Member {
        node: "n1".into(),
        disk: node.identity.disk,
        client_address: "127.0.0.1:1".into(),
        peer_address: "127.0.0.1:2".into(),
        voter: true,
        witness: false,
        placement: Placement::Ordinary,
    };
    // The test module has a small memory, so requests and chunks must be small.
    let limits = Limits { request_bytes: 50_000, chunk_bytes: 64 << 10, ..limits };
    let founding =
        ClusterSettings { cluster: ClusterId([1; 16]), members: vec![member], module, app_config: "".into(), limits };
    node.found_cluster(founding).await.expect("it is founded");
    // Founding waits only a limited time for the feature level.
    let (mut applied, level) =
        (node.requests.applied(), if node.status().upgrade_held { LEVEL_FLOOR } else { FEATURE_LEVEL });
    drop(applied.wait_for(|state| state.level >= level).await.expect("the node runs"));
    node
}
