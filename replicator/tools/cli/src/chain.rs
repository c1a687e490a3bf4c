//! Formats the topology of chain replication for `status` and the demo.

use std::time::Duration;

use replicator_node::NodeStatus;
use replicator_proto::replicator::v1::{self as pb, NodeState, StatusResponse};

use super::status::{self, NodeSurvey};

/// Formats the chain as one line, such as `client → n1(primary) → n2 → n3(tail)  epoch 4`. None if no answering node
/// knows a chain.
pub fn chain_line(nodes: &[NodeSurvey]) -> Option<String> {
    let chain = newest(nodes)?;
    let last = chain.members.len().saturating_sub(1);
    let members = chain.members.iter().enumerate().map(|(place, member)| {
        let name = if member.node_id.is_empty() { format!("{:016x}", member.disk_id) } else { member.node_id.clone() };
        match place {
            0 if last == 0 => format!("{name}(primary, alone)"),
            0 => format!("{name}(primary)"),
            place if place == last => format!("{name}(tail)"),
            _ => name,
        }
    });
    let row: Vec<String> = ["client".to_owned()].into_iter().chain(members).collect();
    Some(format!("{}  epoch {}", row.join(" → "), chain.epoch))
}

/// Formats the chain, its links, and the nodes that are about to rejoin it. Empty in majority mode.
pub fn lines(nodes: &[NodeSurvey]) -> Vec<String> {
    let Some(drawn) = chain_line(nodes) else { return Vec::new() };
    let mut lines = vec![drawn];
    let newest = newest(nodes).map_or(0, |chain| chain.epoch);
    let head = answers(nodes).map(|status| status.committed_log_index).max().unwrap_or_default();
    for status in answers(nodes) {
        let Some(chain) = &status.chain else { continue };
        match (&chain.link, status.state()) {
            (Some(link), _) if chain.epoch == newest => lines.push(link_line(status, link)),
            _ if status.excluded => {} // The node's `detail` already says why.
            (_, NodeState::Learner) if Duration::from_micros(status.flush_us) >= NodeStatus::DISK_HANGS_AFTER => {
                lines.push(format!("  {} is out of the chain while its disk hangs", status.node_id));
            }
            (_, NodeState::Learner) => {
                let behind = head.saturating_sub(status.durable_log_index);
                lines.push(format!("  {} is catching up: {behind} entries behind", status.node_id));
            }
            (_, NodeState::Candidate) => lines.push(format!(
                "  {} has sealed epoch {}: it waits for the next one",
                status.node_id, chain.sealed_epoch
            )),
            _ => {}
        }
        if !chain.detail.is_empty() && !status.excluded {
            lines.push(format!("  {} (coordinator): {}", status.node_id, chain.detail));
        }
    }
    lines
}

fn link_line(status: &StatusResponse, link: &pb::ChainLink) -> String {
    let from = &status.node_id;
    let pb::ChainLink { node_id, sent_log_index, received_log_index, durable_log_index, silent_ms } = link;
    let mut line = format!(
        "  {from} → {node_id}: sent {sent_log_index}, acknowledged {received_log_index}, durable {durable_log_index}"
    );
    if Duration::from_millis(*silent_ms) >= STUCK_AFTER + 2 * status::longest_round_trip(status) {
        line.push_str(&format!(
            "; no response for {silent_ms} ms. Look at {node_id}'s log and disk, and whether {from} can reach its peer address; if it stays so, the \
             chain goes on without it"
        ));
    }
    line
}

/// A link is reported as stuck after `STUCK_AFTER + 2 * longest round trip` without an acknowledgement.
const STUCK_AFTER: Duration = Duration::from_millis(300);

fn answers(nodes: &[NodeSurvey]) -> impl Iterator<Item = &StatusResponse> {
    status::answers(nodes).map(|(_, status)| status)
}

fn newest(nodes: &[NodeSurvey]) -> Option<&pb::Chain> {
    let chains = answers(nodes).filter_map(|status| status.chain.as_ref());
    chains.filter(|chain| !chain.members.is_empty()).max_by_key(|chain| chain.epoch)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(name: &str, chain: pb::Chain) -> NodeSurvey {
        let status = StatusResponse { node_id: name.into(), chain: Some(chain), ..StatusResponse::default() };
        NodeSurvey { endpoint: name.into(), status: Ok(status) }
    }

    fn chain(epoch: u64, members: &[&str]) -> pb::Chain {
        let members = members.iter().map(|name| pb::ChainMember { node_id: (*name).into(), ..Default::default() });
        pb::Chain { epoch, members: members.collect(), ..Default::default() }
    }

    #[test]
    fn newest_chain_is_drawn_from_client_to_tail() {
        let nodes = [node("n1", chain(3, &["n1", "n2"])), node("n2", chain(4, &["n1", "n2", "n3"]))];
        assert_eq!(chain_line(&nodes).unwrap(), "client → n1(primary) → n2 → n3(tail)  epoch 4");
        assert_eq!(chain_line(&[node("n2", chain(5, &["n2"]))]).unwrap(), "client → n2(primary, alone)  epoch 5");
        assert_eq!(chain_line(&[node("n2", chain(0, &[]))]), None);
    }

    #[test]
    fn silent_link_names_the_node_to_check() {
        let link = pb::ChainLink { node_id: "n2".into(), silent_ms: 900, ..Default::default() };
        let mut nodes = [node("n1", pb::Chain { link: Some(link), ..chain(3, &["n1", "n2"]) })];
        assert!(lines(&nodes)[1].contains("Look at n2's log and disk"), "{:?}", lines(&nodes));
        let far = pb::RoundTrip { node_id: "n2".into(), round_trip_us: 800_000 };
        nodes[0].status.as_mut().unwrap().round_trips.push(far);
        assert!(!lines(&nodes)[1].contains("silent"), "the answer is still on its way");
    }
}
