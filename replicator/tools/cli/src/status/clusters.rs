//! Detects nodes of several clusters behind one list of endpoints.

use std::collections::BTreeMap;

use super::{NodeSurvey, answers};
use crate::module::nodes::short;

/// Returns an error message if the nodes belong to several clusters or lineages.
///
/// That happens if a snapshot is restored on one host while the old nodes keep running, or after `replicator recover`.
/// A client that knows all addresses may write to either cluster.
pub(crate) fn describe_mixed_clusters(nodes: &[NodeSurvey]) -> Option<String> {
    let mut histories: BTreeMap<(&[u8], u64), Vec<&str>> = BTreeMap::new();
    for (_, status) in answers(nodes).filter(|(_, status)| !status.cluster_id.is_empty()) {
        histories.entry((&status.cluster_id, status.lineage)).or_default().push(&status.node_id);
    }
    let count = histories.len();
    if count < 2 {
        return None;
    }
    let is_one_cluster =
        histories.keys().all(|(cluster, _)| histories.keys().next().is_some_and(|one| one.0 == *cluster));
    let told = histories.iter().map(|((cluster, lineage), names)| match is_one_cluster {
        true => format!("{} to lineage {lineage:016x}", names.join(", ")),
        false => format!("{} to cluster {}", names.join(", "), short(cluster)),
    });
    let told = told.collect::<Vec<_>>().join("; ");
    Some(match is_one_cluster {
        true => format!(
            "these nodes belong to {count} histories of one cluster: {told}. `replicator recover` has begun the newest one: start the nodes of the others with \
             --rejoin"
        ),
        false => format!(
            "these nodes belong to {count} clusters: {told}. Name the nodes of one cluster only, and stop those that you don't need"
        ),
    })
}

#[cfg(test)]
mod tests {
    use replicator_proto::replicator::v1::StatusResponse;

    use super::*;

    #[test]
    fn nodes_of_different_clusters_are_reported() {
        let node = |name: &str, cluster: u8, lineage| NodeSurvey {
            endpoint: name.into(),
            status: Ok(StatusResponse {
                node_id: name.into(),
                cluster_id: if cluster == 0 { Vec::new() } else { vec![cluster; 16] }.into(),
                lineage,
                ..StatusResponse::default()
            }),
        };
        let down = || NodeSurvey { endpoint: "n4".into(), status: Err("down".into()) };
        assert_eq!(describe_mixed_clusters(&[node("n1", 1, 7), node("n2", 1, 7), node("n3", 0, 0), down()]), None);
        let told = describe_mixed_clusters(&[node("n1", 1, 7), node("n3", 2, 8), node("n2", 1, 7)]).unwrap();
        assert!(told.contains("2 clusters: n1, n2 to cluster 010101010101; n3 to cluster 0202"), "{told}");
        let told = describe_mixed_clusters(&[node("n1", 1, 7), node("n2", 1, 8)]).unwrap();
        assert!(told.contains("2 histories") && told.contains("--rejoin"), "{told}");
    }
}
