//! Checks that the future members of a cluster can reach each other.

use std::time::Duration;

use futures::future::join_all;
use replicator_replication::{Member, transport::FoundingNode};

use super::NodeIdentity;
use crate::{addresses::KnownPeer, config::NODES_MAX};

/// How often the connections are tried. In a single round, a node that stands still looks like a port that drops
/// packets.
const ROUNDS_MAX: u32 = 3;
/// How long a peer may work on trying the others, over routes that aren't measured here. Its calls end by themselves.
const TRYING_MAX: Duration = Duration::from_secs(20);

impl NodeIdentity {
    /// Describes every connection between these nodes that still fails in the last round.
    pub(crate) async fn find_failed_connections(&self, members: &[Member]) -> Vec<String> {
        for _ in 1..ROUNDS_MAX {
            if self.try_connections(members).await.is_empty() {
                return Vec::new();
            }
        }
        self.try_connections(members).await
    }

    /// Tries every connection between these nodes once, and describes those that fail.
    async fn try_connections(&self, members: &[Member]) -> Vec<String> {
        let founder = |member: &Member| FoundingNode { node: member.node.clone(), disk: member.disk };
        let nodes: Vec<FoundingNode> = members.iter().map(founder).collect();
        let mut parted = self.find_unreachable_nodes(&nodes).await;
        let asked = nodes.iter().filter(|node| node.disk != self.disk).map(|node| {
            // If there is no channel to a node, it is already reported as unreachable, and isn't asked.
            let channel = self.addresses.channels().member(node.disk, "");
            let nodes = nodes.clone();
            async move {
                let answer = channel.ok()?.find_unreachable(nodes, TRYING_MAX).await;
                Some(answer.unwrap_or_else(|error| vec![format!("{} doesn't say whom it reaches: {error}", node.node)]))
            }
        });
        parted.extend(join_all(asked).await.into_iter().flatten().flatten());
        parted
    }

    /// Describes which of the future members this node can't reach. Tries no more nodes than a cluster can have.
    pub async fn find_unreachable_nodes(&self, nodes: &[FoundingNode]) -> Vec<String> {
        // Use new connections, because existing ones may date from before a port was closed.
        let addresses = self.addresses.with_own_connections();
        let (others, hello, own) = (addresses.others(), self.hello(), &self.config.name);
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
