//! Infers from the nodes' statuses whether the cluster accepts writes.

use std::time::Duration;

use replicator_node::NodeStatus;
use replicator_proto::replicator::v1::{NodeState, StatusResponse};

use super::{NodeSurvey, answers};

/// Returns why the cluster accepts no writes. None if it does, or if there is no cluster yet.
pub(crate) fn why_no_writes(nodes: &[NodeSurvey]) -> Option<String> {
    let why = find_refusal(nodes)?;
    // Name the nodes with a hung disk, which their peers can't tell from a network failure.
    let hangs = |status: &&StatusResponse| Duration::from_micros(status.flush_us) >= NodeStatus::DISK_HANGS_AFTER;
    let hung = answers(nodes).map(|(_, status)| status).filter(hangs).map(|status| status.node_id.as_str());
    Some(match hung.collect::<Vec<_>>().as_slice() {
        [] => why,
        [one] => format!("{why}; the disk of {one} hangs"),
        several => format!("{why}; the disks of {} hang", several.join(", ")),
    })
}

fn find_refusal(nodes: &[NodeSurvey]) -> Option<String> {
    if answers(nodes).next().is_none() {
        return Some("no node responds".to_owned());
    }
    let members = answers(nodes).map(|(_, status)| status).filter(|status| status.state() != NodeState::Blank);
    members.clone().next()?;
    let replicas = members.filter(|status| !status.witness);
    let Some(newest) = replicas.clone().map(|status| status.epoch).max() else {
        return Some("no replica responds".to_owned());
    };
    // Consider only the newest epoch: a stale replica may not know yet that the cluster accepts writes again.
    if let Some(status) = replicas.clone().find(|status| status.epoch == newest && !status.write_refusal.is_empty()) {
        return Some(status.write_refusal.clone());
    }
    let is_primary = |status: &&StatusResponse| status.state() == NodeState::Primary;
    let first = replicas.clone().max_by_key(|status| (is_primary(status), status.epoch))?;
    let refused = replicas.clone().all(|status| !status.refusal.is_empty());
    refused.then(|| format!("{}: {}", first.node_id, first.refusal))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(state: NodeState, refusal: &str) -> NodeSurvey {
        let witness = state == NodeState::Witness;
        let status = StatusResponse {
            node_id: "n".into(),
            state: state.into(),
            refusal: refusal.into(),
            witness,
            epoch: 7,
            ..StatusResponse::default()
        };
        NodeSurvey { endpoint: "at-n".into(), status: Ok(status) }
    }

    /// Returns a node with another status.
    fn with(mut node: NodeSurvey, change: impl FnOnce(&mut StatusResponse)) -> NodeSurvey {
        change(node.status.as_mut().unwrap());
        node
    }

    #[test]
    fn cluster_accepts_writes_if_one_replica_does() {
        use NodeState::{Blank, Candidate, Follower, Primary, Witness};
        let down = || NodeSurvey { endpoint: "at-m".into(), status: Err("down".into()) };
        assert_eq!(why_no_writes(&[node(Primary, ""), node(Follower, "cut off"), down()]), None);
        assert_eq!(why_no_writes(&[node(Blank, "no cluster"), node(Blank, "no cluster")]), None);
        assert_eq!(why_no_writes(&[node(Candidate, "cut off"), down()]).as_deref(), Some("n: cut off"));
        assert_eq!(why_no_writes(&[node(Witness, "a witness"), down()]).as_deref(), Some("no replica responds"));
        assert_eq!(why_no_writes(&[down(), down()]).as_deref(), Some("no node responds"));
    }

    #[test]
    fn outage_names_all_hung_disks() {
        let hung = |name: &str, refusal: &str| {
            with(node(NodeState::Follower, ""), |status| {
                (status.node_id, status.flush_us, status.write_refusal) = (name.into(), 9_000_000, refusal.into());
            })
        };
        let nodes = [hung("n1", "no commit"), node(NodeState::Primary, ""), hung("n3", "")];
        assert_eq!(why_no_writes(&nodes).as_deref(), Some("no commit; the disks of n1, n3 hang"));
        assert_eq!(why_no_writes(&nodes[1..]), None, "the others go on");
    }

    #[test]
    fn reason_that_concerns_the_whole_cluster_needs_only_one_node() {
        use NodeState::{Follower, Primary};
        let short = |epoch| {
            with(node(Follower, ""), |status| {
                (status.write_refusal, status.epoch) = ("the chain is too short".into(), epoch);
            })
        };
        assert_eq!(why_no_writes(&[node(Primary, ""), short(7)]).as_deref(), Some("the chain is too short"));
        assert_eq!(why_no_writes(&[node(Primary, ""), short(6)]), None, "the chain has changed since");
    }
}
