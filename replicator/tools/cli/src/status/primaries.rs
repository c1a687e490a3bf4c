//! Detects split brain: several primaries in one cluster and lineage.

use std::collections::BTreeMap;

use replicator_proto::replicator::v1::{NodeState, StatusResponse};

/// Returns an error message if several `nodes`, given with their endpoints, are the primary of the same epoch, or
/// are ready primaries while one of them is the only voter that it knows.
///
/// Neither is a transient state of a failover: an epoch has one primary, and nobody can depose a lone voter. A deposed
/// primary has an older epoch, and isn't reported.
pub(crate) fn describe_two_primaries<'a>(nodes: impl Iterator<Item = (&'a str, &'a StatusResponse)>) -> Option<String> {
    let mut epochs: BTreeMap<_, BTreeMap<_, String>> = BTreeMap::new();
    let found = Vec::from_iter(nodes.filter(|(_, status)| is_primary(status)));
    let is_ready = |status: &StatusResponse| status.unready.as_deref() == Some("");
    let is_lone = |status: &StatusResponse| status.members.iter().filter(|member| member.voter).count() == 1;
    for &(endpoint, status) in &found {
        let is_related =
            |other: &StatusResponse| (&other.cluster_id, other.lineage) == (&status.cluster_id, status.lineage);
        let has_lone_voter = found.iter().any(|(_, other)| is_related(other) && is_ready(other) && is_lone(other));
        // One process may answer at two endpoints. A copy of its data directory has the same name and replica id.
        let process = (&status.node_id, status.disk_id, status.incarnation, &status.peer_address);
        let members = Vec::from_iter(status.members.iter().map(|member| member.node_id.as_str())).join(", ");
        // `None` stands for any epoch.
        for epoch in [Some(status.epoch)].into_iter().chain((has_lone_voter && is_ready(status)).then_some(None)) {
            let primaries = epochs.entry((epoch, &status.cluster_id, status.lineage)).or_default();
            primaries
                .entry(process)
                .or_insert_with(|| format!("{} at {endpoint} (members: {members})", status.node_id));
        }
    }
    let ((epoch, ..), primaries) = epochs.into_iter().rfind(|(_, primaries)| primaries.len() > 1)?;
    let scope = epoch.map_or_else(|| "the cluster".to_owned(), |epoch| format!("epoch {epoch}"));
    Some(format!(
        "{scope} has {} primaries, so reads may be stale and writes may be lost: {}. Stop the node that runs on an \
         old copy of its data directory now: usually its members are out of date. Then start it with --rejoin",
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
    fn ready_primary_beside_a_lone_voter_is_reported_in_any_epoch() {
        let ready = |name, members: &[&str], epoch| {
            let mut status = StatusResponse { epoch, unready: Some(String::new()), ..primary(name, members) };
            status.members.iter_mut().for_each(|member| member.voter = true);
            status
        };
        let beside_n2 = |n1, n2| describe_two_primaries([("a:1", &n1), ("b:1", &n2)].into_iter());
        let n2 = || ready("n2", &["n1", "n2"], 4);
        assert!(
            beside_n2(ready("n1", &["n1"], 2), n2()).is_some_and(|it| it.starts_with("the cluster has 2 primaries"))
        );
        assert_eq!(beside_n2(ready("n1", &["n1", "n2"], 2), n2()), None, "n1 was just deposed");
        let cut_off = StatusResponse { unready: Some("no majority".into()), ..n2() };
        assert_eq!(beside_n2(ready("n1", &["n1"], 9), cut_off), None, "n2 was removed while it was cut off");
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
