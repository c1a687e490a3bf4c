//! Discovers a cluster's nodes, and sorts them in the order in which commands try them.
//!
//! Ready replicas come first, because they are in contact with a primary. Among them, replicas in `--endpoints` precede
//! discovered replicas, voters precede non-voters, and followers precede the primary, which is busiest. For example, if
//! only the primary is given, the command uses it, and never a partitioned follower. A replica that isn't ready is the
//! last resort, and [`warn_if_old`] reports it.

use std::cmp::Reverse;

use replicator_client::{Client, Error};
use replicator_proto::replicator::v1::{NodeState, StatusResponse};

use super::{NodeSurvey, Surveyor, answers, not_ready};
use crate::output::{self, Format};

/// Returns the nodes in order of preference. Once a ready primary and the `named` node, if any, have responded, the
/// other nodes get only a short grace period. Fails as [`Surveyor::check_admitted`].
pub(crate) async fn find_nodes(client: &Client, named: Option<&str>) -> Result<Vec<NodeSurvey>, Error> {
    let given = client.endpoints();
    let is_enough = |nodes: &[NodeSurvey]| {
        answers(nodes).any(|(_, status)| status.state() == NodeState::Primary && not_ready(status).is_none())
            && named.is_none_or(|name| answers(nodes).any(|(_, status)| status.node_id == name))
    };
    let mut surveyor = Surveyor::patient();
    let mut nodes = surveyor.survey_until(client, &given, is_enough).await;
    surveyor.check_admitted(&nodes)?;
    sort_by_preference(&mut nodes, &given);
    Ok(nodes)
}

fn sort_by_preference(nodes: &mut [NodeSurvey], given: &[String]) {
    nodes.sort_by_cached_key(|node| {
        let place = given.iter().position(|endpoint| *endpoint == node.endpoint);
        Reverse(node.status.as_ref().ok().filter(|status| !status.witness).map(|status| {
            let votes = status.members.iter().any(|member| member.disk_id == status.disk_id && member.voter);
            let is_sound = !matches!(status.state(), NodeState::Quarantined | NodeState::Halted);
            let ready = (place.is_some(), votes, status.state() != NodeState::Primary, Reverse(place));
            (not_ready(status).is_none().then_some(ready), is_sound, status.applied_log_index)
        }))
    });
}

/// Warns that a node's state may be stale, unless `status` shows that the node is ready.
pub(crate) fn warn_if_old(status: &StatusResponse, format: Format) {
    if let Some(why) = not_ready(status) {
        output::print_remark(format, &format!("{} isn't ready, so its state may be old ({why})", status.node_id));
    }
}

#[cfg(test)]
mod tests {
    use replicator_proto::replicator::v1::Member;

    use super::*;

    /// Returns the order of five nodes for a command that was `given` some of them.
    fn order(given: &[&str], cut_off: &[&str]) -> String {
        let node = |disk_id: u64| {
            let name = format!("n{disk_id}");
            let status = StatusResponse {
                disk_id,
                state: if disk_id == 1 { NodeState::Primary } else { NodeState::Follower }.into(),
                members: vec![Member { disk_id, voter: disk_id != 4, ..Member::default() }],
                unready: Some(if cut_off.contains(&name.as_str()) { "no primary" } else { "" }.into()),
                applied_log_index: disk_id,
                ..StatusResponse::default()
            };
            NodeSurvey { endpoint: name, status: if disk_id == 0 { Err("down".into()) } else { Ok(status) } }
        };
        let mut nodes: Vec<_> = (0..5).map(node).collect();
        sort_by_preference(&mut nodes, &given.iter().map(|name| name.to_string()).collect::<Vec<_>>());
        nodes.iter().map(|node| node.endpoint.as_str()).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn given_nodes_come_first_unless_they_are_out_of_touch() {
        assert_eq!(order(&["n1"], &[]), "n1 n3 n2 n4 n0");
        assert_eq!(order(&["n0", "n1", "n2", "n3"], &[]), "n2 n3 n1 n4 n0");
        assert_eq!(order(&["n4"], &[]), "n4 n3 n2 n1 n0");
        assert_eq!(order(&["n2"], &["n2", "n3"]), "n1 n4 n3 n2 n0");
    }
}
