//! Shows the nodes' faults and advice, for people and for scripts.

use replicator_proto::replicator::v1::StatusResponse;
use serde_json::{Value, json};

use super::{NodeSurvey, answers, describe_mixed_clusters, describe_two_primaries, names, why_no_writes};
use crate::backup::health;

/// Returns a line for each fault of a node, and then for each piece of advice.
pub(crate) fn problem_lines(status: &StatusResponse) -> impl Iterator<Item = String> {
    status.faults.iter().cloned().chain(status.advice.iter().map(|advice| format!("advice: {advice}")))
}

/// Returns the cluster-wide fault that makes `status` fail: two primaries, mixed clusters, or unavailable writes.
pub(super) fn find_cluster_fault(nodes: &[NodeSurvey]) -> Option<String> {
    describe_two_primaries(answers(nodes))
        .or_else(|| describe_mixed_clusters(nodes))
        .or_else(|| Some(format!("the cluster takes no writes: {}", why_no_writes(nodes)?)))
}

/// Returns an object with the `faults` and the `advice` of all nodes. A node that doesn't answer is a fault too.
pub(super) fn problems_json(nodes: &[NodeSurvey]) -> Value {
    let names = names(nodes);
    let mut found: Vec<Value> = find_cluster_fault(nodes).iter().map(|fault| problem(None, fault)).collect();
    for NodeSurvey { endpoint, status } in nodes {
        match status {
            Ok(status) => found.extend(status.faults.iter().map(|fault| problem(Some(&status.node_id), fault))),
            Err(error) => found.push(problem(names.get(endpoint), &format!("{endpoint} is unreachable: {error}"))),
        }
    }
    let stores = health::stores(answers(nodes).map(|(_, status)| status));
    found.extend(health::faults(&stores).map(|fault| problem(None, &fault.message)));
    json!({ "faults": found, "advice": advice_json(answers(nodes).map(|(_, status)| status)) })
}

/// Lists the advice of all nodes.
pub(crate) fn advice_json<'a>(nodes: impl Iterator<Item = &'a StatusResponse>) -> Value {
    nodes.flat_map(|status| status.advice.iter().map(|text| problem(Some(&status.node_id), text))).collect()
}

pub(super) fn problem(node: Option<&String>, message: &str) -> Value {
    json!({ "node_id": node, "message": message })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_is_no_fault_but_an_unreachable_node_is() {
        let node = StatusResponse { node_id: "n1".into(), ..Default::default() };
        let slow = StatusResponse { advice: vec!["it is slow".into()], ..node.clone() };
        let faulty = StatusResponse { faults: vec!["it is slow".into()], ..node };
        assert!(problem_lines(&slow).eq(["advice: it is slow"]));
        let found = |status| problems_json(&[NodeSurvey { endpoint: "h:1".into(), status }]);
        let listed = json!([{ "node_id": "n1", "message": "it is slow" }]);
        assert_eq!(found(Ok(slow)), json!({ "faults": [], "advice": listed }));
        assert_eq!(found(Ok(faulty)), json!({ "faults": listed, "advice": [] }));
        assert_eq!(found(Err("down".into()))["faults"][1]["message"], "h:1 is unreachable: down");
    }
}
