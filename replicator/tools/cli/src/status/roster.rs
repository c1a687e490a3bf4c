//! Keeps track of a cluster's addresses, for commands that run while members fail, join and leave.

use std::time::Duration;

use replicator_client::Client;

use super::{NodeSurvey, Surveyor, answers};
use crate::ClusterArgs;

/// Status timeout for each node, so that a dead node doesn't delay a survey. The network delay is added.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// The addresses that the operator has given, and those of the members at the last survey.
pub struct Roster {
    client: Client,
    surveyor: Surveyor,
    given: Vec<String>,
    discovered: Vec<String>,
}

impl Roster {
    /// Fails if an address or the certificate is invalid.
    pub fn new(cluster: &ClusterArgs) -> anyhow::Result<Self> {
        let client = cluster.client()?;
        Ok(Self { given: client.endpoints(), client, surveyor: Surveyor::new(STATUS_TIMEOUT), discovered: Vec::new() })
    }

    pub fn addresses(&self) -> Vec<String> {
        [&self.given[..], &self.discovered].concat()
    }

    /// Requests the status of all nodes, and updates the addresses. If no node lists the members, they stay.
    pub async fn survey(&mut self) -> Vec<NodeSurvey> {
        let asked = self.addresses();
        let mut nodes = self.surveyor.survey(&self.client, &asked).await;
        if let Some(members) = find_member_addresses(&nodes, &self.given) {
            nodes.retain(|node| self.given.contains(&node.endpoint) || members.contains(&node.endpoint));
            self.discovered = members;
        }
        nodes
    }
}

/// Returns the addresses in the newest list of members, except for members that are `given`, or have responded at a
/// `given` address. None if no node lists the members.
fn find_member_addresses(nodes: &[NodeSurvey], given: &[String]) -> Option<Vec<String>> {
    let is_given = |address: &str| given.iter().any(|endpoint| endpoint == address);
    let informed = answers(nodes).filter(|(_, status)| !status.excluded && !status.members.is_empty());
    let (_, newest) = informed.max_by_key(|(_, status)| (status.epoch, status.last_log_index))?;
    let has_alias = |name: &str| answers(nodes).any(|(at, status)| status.node_id == name && is_given(at));
    let others = newest.members.iter().filter(|it| !is_given(&it.client_address) && !has_alias(&it.node_id));
    Some(others.map(|member| member.client_address.clone()).filter(|address| !address.is_empty()).collect())
}

#[cfg(test)]
mod tests {
    use replicator_proto::replicator::v1::{Member, StatusResponse};

    use super::*;

    fn node(endpoint: &str, name: &str, last_log_index: u64, members: &[&str]) -> NodeSurvey {
        let member =
            |name: &&str| Member { node_id: (*name).into(), client_address: (*name).into(), ..Member::default() };
        let members = members.iter().map(member).collect();
        let status = StatusResponse { node_id: name.into(), last_log_index, members, ..StatusResponse::default() };
        NodeSurvey { endpoint: endpoint.into(), status: Ok(status) }
    }

    #[test]
    fn newest_list_of_members_decides_and_a_tunnel_stands_for_its_node() {
        let nodes = [node("tunnel", "n1", 9, &["n1", "n2", "n4"]), node("n2", "n2", 8, &["n1", "n2", "n3"])];
        assert_eq!(find_member_addresses(&nodes, &["tunnel".into()]).unwrap(), ["n2", "n4"]);
        assert_eq!(find_member_addresses(&[node("n1", "n1", 0, &[])], &[]), None);
    }
}
