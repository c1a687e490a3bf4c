//! Chooses a new cluster's first chain, once all replicas have reported empty logs.

use std::collections::BTreeMap;

use replicator_chain::MemberId;
use replicator_types::{DiskId, Position};

use crate::Member;

/// The replicas that have sent a `Beat` (a heartbeat to the coordinator), each with its last log position.
pub(super) type KnownReplicas = BTreeMap<DiskId, (MemberId, Option<Position>)>;

/// Returns the first chain: the voting replicas, sorted by client port and then by name. `None` until all of them have
/// reported an empty log, as every replica of a new cluster does.
pub(super) fn first_chain(alive: &KnownReplicas, members: &[Member]) -> Option<Vec<MemberId>> {
    let port = |member: &Member| member.client_address.rsplit(':').next().and_then(|p| p.parse::<u16>().ok());
    let mut replicas: Vec<&Member> = members.iter().filter(|member| member.voter && !member.witness).collect();
    replicas.sort_by_key(|member| (port(member), member.node.clone()));
    let member_id = |member: &&Member| match alive.get(&member.disk) {
        Some((member_id, None)) => Some(*member_id),
        _ => None,
    };
    let chain: Option<Vec<MemberId>> = replicas.iter().map(member_id).collect();
    chain.filter(|chain| !chain.is_empty())
}
