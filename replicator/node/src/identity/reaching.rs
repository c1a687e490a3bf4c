//! Checks, before a bootstrap, that all future members can reach each other.

use std::time::Duration;

use futures::future::join_all;
use replicator_replication::{Member, transport::FoundingNode};

use super::NodeIdentity;
use crate::{addresses::KnownPeer, config::NODES_MAX};

/// Maximum number of attempts. In a single attempt, a paused process is indistinguishable from a firewall that drops
/// packets.
const ROUNDS_MAX: u32 = 3;
/// Base timeout of the RPC in which a peer tests its own connections. It is generous, because this node can't measure
/// those links. The peer's RPCs have their own timeouts.
const TRYING_MAX: Duration = Duration::from_secs(20);

impl NodeIdentity {
    /// Tests all connections between `members`, in both directions, for up to [`ROUNDS_MAX`] rounds. Describes the
    /// failures of the last round.
    pub(crate) async fn find_failed_connections(&self, members: &[Member]) -> Vec<String> {
        let founder = |member: &Member| FoundingNode { node: member.node.clone(), disk: member.disk };
        let nodes: Vec<FoundingNode> = members.iter().map(founder).collect();
        let mut parted = Vec::new();
        for _ in 0..ROUNDS_MAX {
            parted = self.find_unreachable_nodes(&nodes).await;
            let asked =
                nodes.iter().filter(|node| node.disk != self.disk).map(|node| {
                    // A node without a confirmed address has no channel. Skip it: `parted` already reports it as unreachable.
                    let channel = self.addresses.channels().member(node.disk, "");
                    let nodes = nodes.clone();
                    async move {
                        let answer = channel.ok()?.find_unreachable(nodes, TRYING_MAX).await;
                        Some(answer.unwrap_or_else(|error| {
                            vec![format!("{} doesn't say whom it reaches: {error}", node.node)]
                        }))
                    }
                });
            parted.extend(join_all(asked).await.into_iter().flatten().flatten());
            if parted.is_empty() {
                break;
            }
        }
        parted
    }

    /// Describes each of the future members in `nodes` that this node can't reach. Tests at most `NODES_MAX` nodes.
    pub async fn find_unreachable_nodes(&self, nodes: &[FoundingNode]) -> Vec<String> {
        // Use new connections, because an established connection can survive the closing of its port.
        let addresses = self.addresses.with_own_connections();
        let (others, hello, own) = (addresses.others(), self.probe(), &self.config.name);
        let tried =
            nodes.iter().take(NODES_MAX).filter(|node| node.disk != self.disk).map(|FoundingNode { node, disk }| {
                let (address, hello, addresses) = (others.get(node).map(KnownPeer::address), &hello, &addresses);
                async move {
                    let Some(address) = address else {
                        return Some(format!("{own} has no peer called {node}"));
                    };
                    match self.send_hello(addresses, node, address, hello).await {
                        Ok(answer) if answer.disk == *disk => None,
                        Ok(_) => Some(format!("{own} finds another {node} at {address}")),
                        Err(unheard) if unheard.is_down => Some(format!("{own} can't reach {node} at {address}")),
                        Err(unheard) => Some(format!("{own}: {}", unheard.why)),
                    }
                }
            });
        join_all(tried).await.into_iter().flatten().collect()
    }
}
