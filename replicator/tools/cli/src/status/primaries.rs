//! Detects split brain: several primaries in one epoch of one cluster and lineage.

use std::collections::BTreeMap;

use replicator_proto::replicator::v1::{NodeState, StatusResponse};

/// Returns an error message if several `nodes`, given with their endpoints, are the primary of the same epoch.
///
/// Both replication modes allow one primary per epoch, so this is never a transient state of a failover. A deposed
/// primary has an older epoch, and isn't reported.
pub(crate) fn describe_two_primaries<'a>(nodes: impl Iterator<Item = (&'a str, &'a StatusResponse)>) -> Option<String> {
    let mut epochs: BTreeMap<_, BTreeMap<_, String>> = BTreeMap::new();
    for (endpoint, status) in nodes.filter(|(_, status)| is_primary(status)) {
        // One process may answer at two endpoints. A copy of its data directory has the same name and replica id.
        let process = (&status.node_id, status.disk_id, status.incarnation, &status.peer_address);
        let members = Vec::from_iter(status.members.iter().map(|member| member.node_id.as_str())).join(", ");
        let primaries = epochs.entry((status.epoch, &status.cluster_id, status.lineage)).or_default();
        primaries.entry(process).or_insert_with(|| format!("{} at {endpoint} (members: {members})", status.node_id));
    }
    let ((epoch, ..), primaries) = epochs.into_iter().rfind(|(_, primaries)| primaries.len() > 1)?;
    Some(format!(
        "epoch {epoch} has {} primaries, so reads may be stale and writes may be lost: {}. Stop the node that runs on an \
         old copy of its folder now: usually its members are out of date. Then start it with --rejoin",
        primaries.len(),
        Vec::from_iter(primaries.into_values()).join(" and "),
    ))
}

fn is_primary(status: &StatusResponse) -> bool {
    match status.state() {
        // These states hide the role of a node that still replicates.
        NodeState::Halted | NodeState::Quarantined => status.primary_node_id == status.node_id,
        state => state == NodeState::Primary,
    }
}

#[cfg(test)]
mod tests {
    use replicator_proto::replicator::v1::Member;

    use super::*;

    fn primary(name: &str, members: &[&str]) -> StatusResponse {
        StatusResponse {
            node_id: name.into(),
            primary_node_id: name.into(),
            state: NodeState::Primary.into(),
            epoch: 3,
            members: members.iter().map(|name| Member { node_id: (*name).into(), ..Member::default() }).collect(),
            ..StatusResponse::default()
        }
    }

    /// Returns the message for the lone primary n1 and `other`.
    fn beside_n1(other: &StatusResponse) -> Option<String> {
        describe_two_primaries([("a:1", &primary("n1", &["n1"])), ("b:1", other)].into_iter())
    }

    #[test]
    fn second_primary_of_an_epoch_is_reported() {
        let n2 = primary("n2", &["n1", "n2"]);
        let message = beside_n1(&n2).unwrap();
        assert!(message.starts_with("epoch 3 has 2 primaries"), "{message}");
        assert!(message.contains("n1 at a:1 (members: n1) and n2 at b:1 (members: n1, n2)"), "{message}");
        assert_eq!(beside_n1(&StatusResponse { state: NodeState::Halted.into(), ..n2 }), Some(message));
        let copy = StatusResponse { peer_address: "b:2".into(), ..primary("n1", &["n1"]) };
        assert!(beside_n1(&copy).is_some());
    }

    #[test]
    fn other_epochs_histories_and_endpoints_are_no_split_brain() {
        let n2 = || primary("n2", &["n1", "n2"]);
        for other in [
            StatusResponse { epoch: 4, ..n2() },
            StatusResponse { lineage: 1, ..n2() },
            StatusResponse { cluster_id: vec![1; 16].into(), ..n2() },
            StatusResponse { state: NodeState::Candidate.into(), ..n2() },
            StatusResponse { state: NodeState::Halted.into(), primary_node_id: "n1".into(), ..n2() },
            primary("n1", &["n1"]),
        ] {
            assert_eq!(beside_n1(&other), None, "{other:?}");
        }
    }
}
