//! Fault injection from the console of a demo cluster. `replicator demo` applies the faults.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot};

/// The faults currently injected into a demo cluster, and its generated load.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Faults {
    /// The injected faults by node name.
    pub nodes: BTreeMap<String, NodeFaults>,
    /// Requests per second that the demo sends, besides those of other clients.
    pub load: u32,
    /// Whether nodes can be disconnected, delayed and given a wrong clock. False for a demo with `--data-dir`.
    pub has_proxies: bool,
}

/// The faults injected into one node.
#[derive(Debug, Clone, Default, Serialize)]
pub struct NodeFaults {
    /// Whether the process was killed, and hasn't been started again.
    pub is_dead: bool,
    /// Whether the process is suspended.
    pub is_frozen: bool,
    /// Whether the node is partitioned from the other nodes. Clients can still reach it.
    pub is_disconnected: bool,
    /// The latency added to messages from and to other nodes.
    pub delay_ms: u64,
    /// By how much the node's clock is ahead, in seconds.
    pub clock_ahead_s: i64,
}

/// A request to change the injected faults. Omitted fields stay unchanged.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct FaultOrder {
    /// Name of the node that the other fields are for.
    pub node: Option<String>,
    /// Kills the node, or starts it again.
    pub kill: Option<bool>,
    /// Suspends the node, or resumes it.
    pub freeze: Option<bool>,
    /// Partitions the node from the other nodes, or heals the partition.
    pub disconnect: Option<bool>,
    /// Delays the node's messages from and to other nodes.
    pub delay_ms: Option<u64>,
    /// Sets by how much the node's clock is ahead.
    pub clock_ahead_s: Option<i64>,
    /// Sets the load of the whole cluster, in requests per second.
    pub load: Option<u32>,
}

/// A fault injection request, with a reply channel for the resulting faults or an error.
#[derive(Debug)]
pub struct FaultCall {
    pub order: FaultOrder,
    pub answer: oneshot::Sender<Result<Faults, String>>,
}

/// Sends a fault injection request to the demo, and returns the resulting faults.
pub(crate) async fn send(demo: &mpsc::Sender<FaultCall>, order: FaultOrder) -> Result<Faults, String> {
    let (answer, answered) = oneshot::channel();
    let ended = || "the demo has ended".to_owned();
    demo.send(FaultCall { order, answer }).await.map_err(|_| ended())?;
    answered.await.map_err(|_| ended())?
}
