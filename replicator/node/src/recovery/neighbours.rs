//! Queries a stopped node's peers about their cluster.

use std::{collections::BTreeSet, time::Duration};

use futures::future::join_all;
use replicator_environment::Environment;
use replicator_replication::transport::{Envelope, Hello, HelloAnswer, Peers, TransportError};
use replicator_storage::Meta;
use replicator_types::{ClusterId, DiskId, Incarnation, LogIndex};

use crate::{config::NodeConfig, identity::STOPPED_NODE};

/// Base timeout of a `Hello` RPC.
const HELLO_TIMEOUT: Duration = Duration::from_secs(1);
/// Base timeout of the read index RPC. It is generous, because the primary may confirm its leadership along a chain
/// whose links a stopped node can't measure.
const CONFIRM_MAX: Duration = Duration::from_secs(8);

/// Builds a `Hello` with a random disk id. Peers don't know that id, so they record nothing about the sender.
fn introduction(config: &NodeConfig, environment: &Environment) -> Hello {
    Hello {
        cluster: None,
        node: config.name.to_string(),
        disk: DiskId(u64::from_le_bytes(environment.random())),
        incarnation: Incarnation(1),
        start: 0,
        last_log_index: LogIndex(0),
        floor: LogIndex(0),
        peer_address: String::new(),
    }
}

/// Asks the configured peers for their cluster ids. Returns the name and cluster id of each peer that responds and has
/// a cluster.
pub async fn clusters_of_peers(config: &NodeConfig, environment: &Environment) -> Vec<(String, ClusterId)> {
    let peers = Peers::new(environment.network.clone());
    let hello = introduction(config, environment);
    let asked = config.peers.iter().map(async |peer| {
        let answer = peers.channel(peer.peer_address.as_str()).ok()?.hello(&hello, HELLO_TIMEOUT).await.ok()?;
        let HelloAnswer { node, cluster: Some((cluster, _)), .. } = answer else { return None };
        Some((node, cluster))
    });
    join_all(asked).await.into_iter().flatten().collect()
}

/// Returns true if the cluster in `meta` works without this node, so that other replicas hold all acknowledged writes:
/// its primary confirms a linearizable read, or a peer rejects this replica as a non-member.
///
/// A rejection is weaker evidence than a read: a lagging peer also rejects a replica whose addition it hasn't seen yet.
/// The data directory is only moved aside, so an operator can undo a wrong decision.
pub(super) async fn is_dispensable(meta: &Meta, config: &NodeConfig, environment: &Environment) -> bool {
    let peers = Peers::new(environment.network.clone());
    let hello = introduction(config, environment);
    let configured = config.peers.iter().map(|peer| &peer.peer_address).chain(&config.join).map(|at| at.as_str());
    let members = meta.members.iter().filter(|member| member.disk != meta.disk);
    let known = configured.chain(members.map(|member| member.peer_address.as_str()));
    let mut addresses: BTreeSet<String> = known.map(String::from).collect();
    // Only the primary confirms a read, and it may have joined after this node's last contact with the cluster.
    let list =
        async |address: &String| peers.channel(address).ok()?.members(meta.cluster?, HELLO_TIMEOUT).await.ok()?;
    let present = join_all(addresses.iter().map(list)).await.into_iter().flatten().flatten();
    addresses.extend(present.filter(|member| member.disk != meta.disk).map(|member| member.peer_address));
    let asked = addresses.iter().map(async |address| {
        let channel = peers.channel(address).ok()?;
        let answer = channel.hello(&hello, HELLO_TIMEOUT).await.ok()?;
        let (cluster, lineage) =
            answer.cluster.filter(|(cluster, _)| Some(*cluster) == meta.cluster.map(|own| own.0))?;
        let envelope = Envelope { cluster, lineage, from: meta.disk, incarnation: STOPPED_NODE, to: answer.disk };
        match channel.read_index(envelope, CONFIRM_MAX).await {
            Ok(confirmed) => confirmed.map(drop),
            Err(TransportError::Refused(_)) => Some(()), // The peer doesn't list this replica as a member.
            Err(_) => None,
        }
    });
    join_all(asked).await.into_iter().flatten().next().is_some()
}
