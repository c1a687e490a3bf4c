//! `replicator upgrade --hold` and `--finish`: pin and unpin the cluster's feature level, so that a downgrade stays
//! possible.

use anyhow::anyhow;
use replicator_client::Client;
use replicator_proto::replicator::v1::{HoldUpgradeRequest, NodeState};
use serde_json::json;

use crate::{
    ClusterArgs, Failure, failure, output,
    status::{NodeSurvey, answers, names},
};

/// Tells every member to pin the feature level if `hold` is true, or else to unpin it.
///
/// A single member suffices to pin the level. So `--hold` tolerates unreachable nodes, but `--finish` needs all.
pub(super) async fn run(cluster: &ClusterArgs, hold: bool) -> Result<(), Failure> {
    let (client, nodes) = cluster.survey().await?;
    let (mut told, mut silent) = (Vec::new(), Vec::new());
    let names = names(&nodes);
    for node in &nodes {
        match tell(&client, node, hold).await {
            Ok(Some(name)) => told.push(name),
            Ok(None) => {}
            Err(error) => {
                let name = names.get(&node.endpoint).map(|name| format!("{name} at ")).unwrap_or_default();
                silent.push(format!("{name}{}: {}", node.endpoint, failure::join_messages(&error)));
            }
        }
    }
    let missing = silent.join("; ");
    if hold && told.is_empty() {
        let why = if missing.is_empty() { "none of the nodes belongs to a cluster" } else { &missing };
        return Err(anyhow!("the upgrade isn't held: {why}").into());
    }
    if !hold && !silent.is_empty() {
        return Err(anyhow!("these nodes may still hold the upgrade; repeat this once they respond: {missing}").into());
    }
    if !silent.is_empty() {
        output::print_remark(cluster.output.output, &format!("not all nodes respond, which does no harm: {missing}"));
    }
    let level = answers(&nodes).map(|(_, status)| status.feature_level).max().unwrap_or_default();
    let json = json!({ "held": hold, "feature_level": level, "node_ids": told });
    cluster.print(json, || match hold {
        true => format!("the cluster keeps feature level {level} until `replicator upgrade --finish`"),
        false => format!(
            "the hold has ended: feature level {level} rises if all nodes run a program that knows a higher one"
        ),
    })
}

/// Sends `hold` to one node, and returns its name. None if it has no cluster.
async fn tell(
    client: &Client,
    NodeSurvey { endpoint, status }: &NodeSurvey,
    hold: bool,
) -> anyhow::Result<Option<String>> {
    let status = status.as_ref().map_err(|error| anyhow!("{error}"))?;
    if status.state() == NodeState::Blank {
        return Ok(None);
    }
    client.admin(endpoint).await?.hold_upgrade(HoldUpgradeRequest { hold }).await?;
    Ok(Some(status.node_id.clone()))
}
