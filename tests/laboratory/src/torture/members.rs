//! Checks that all nodes are full members. Only then may a test wipe a node, which could otherwise hold the only copy
//! of an entry.

use replicator_proto::replicator::v1::{NodeState, StatusResponse};

/// Returns the reason why some node isn't a full member in the primary's view, or `None` if all are. A full member
/// votes under its current replica id (`disk_id`), has no stale id in the membership, and, in chain mode, is in the
/// chain unless it is a witness.
pub(super) fn incomplete(nodes: &[StatusResponse], chain: bool) -> Option<String> {
    let primaries = nodes.iter().filter(|node| node.state() == NodeState::Primary);
    let Some(primary) = primaries.max_by_key(|primary| primary.epoch) else {
        return Some("there is no primary".into());
    };
    let in_chain: Vec<u64> =
        primary.chain.iter().flat_map(|chain| &chain.members).map(|member| member.disk_id).collect();
    nodes.iter().find_map(|node| {
        let name = &node.node_id;
        let disks: Vec<_> = primary.members.iter().filter(|member| member.node_id == *name).collect();
        if let Some(other) = disks.iter().find(|member| member.disk_id != node.disk_id) {
            return Some(format!("{name}'s old disk {:016x} is still a member", other.disk_id));
        }
        if !disks.iter().any(|member| member.voter) {
            return Some(format!("{name}'s disk {:016x} doesn't vote", node.disk_id));
        }
        let is_outside = chain && !node.witness && !in_chain.contains(&node.disk_id);
        is_outside.then(|| format!("{name} is not in the chain"))
    })
}

#[cfg(test)]
mod tests {
    use replicator_proto::replicator::v1::{Chain, ChainMember, Member};

    use super::*;

    /// The status of the replicas n1 (primary) and n2 and the witness w1, on disks 1, 2 and 3.
    fn cluster() -> Vec<StatusResponse> {
        let member = |(disk_id, node_id): (u64, &&str)| Member {
            node_id: (*node_id).into(),
            disk_id,
            voter: true,
            ..Member::default()
        };
        let names = ["n1", "n2", "w1"];
        let members: Vec<Member> = (1..).zip(&names).map(member).collect();
        let chain_members = [1, 2].map(|disk_id| ChainMember { disk_id, ..ChainMember::default() });
        let node = |member: &Member| StatusResponse {
            node_id: member.node_id.clone(),
            disk_id: member.disk_id,
            witness: member.node_id == "w1",
            members: members.clone(),
            chain: Some(Chain { members: chain_members.to_vec(), ..Chain::default() }),
            ..StatusResponse::default()
        };
        let mut nodes: Vec<StatusResponse> = members.iter().map(node).collect();
        nodes[0].set_state(NodeState::Primary);
        nodes
    }

    #[test]
    fn new_disk_is_incomplete_until_it_votes_alone_and_is_in_the_chain() {
        let mut nodes = cluster();
        assert_eq!(incomplete(&nodes, true), None);
        nodes[1].disk_id = 9;
        assert!(incomplete(&nodes, true).unwrap().contains("n2's old disk 0000000000000002 is still a member"));
        nodes[0].members[1].disk_id = 9;
        nodes[0].members[1].voter = false;
        assert!(incomplete(&nodes, false).unwrap().contains("n2's disk 0000000000000009 doesn't vote"));
        nodes[0].members[1].voter = true;
        assert_eq!(incomplete(&nodes, true), Some("n2 is not in the chain".into()));
        assert_eq!(incomplete(&nodes, false), None);
    }

    #[test]
    fn membership_is_judged_by_the_primary_of_the_latest_epoch() {
        let mut nodes = cluster();
        nodes[1].set_state(NodeState::Primary);
        nodes[1].epoch = 1;
        nodes[1].members[2].voter = false;
        assert!(incomplete(&nodes, true).unwrap().starts_with("w1"));
        nodes[0].set_state(NodeState::Follower);
        nodes[1].set_state(NodeState::Follower);
        assert_eq!(incomplete(&nodes, true), Some("there is no primary".into()));
    }
}
