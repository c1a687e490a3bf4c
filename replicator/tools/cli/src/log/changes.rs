//! `replicator log changes`: lists who has changed the cluster, and its elections.

use std::collections::BTreeSet;

use futures::future::join_all;
use replicator_client::Client;
use replicator_proto::replicator::v1::{Change, ListChangesRequest};
use serde_json::json;

use crate::{ClusterArgs, Failure, failure::join_messages, output, status::NodeSurvey};

pub(super) async fn run(cluster: &ClusterArgs) -> Result<(), Failure> {
    let (client, nodes) = cluster.survey().await?;
    let answers = join_all(nodes.iter().map(|node| changes_of(&client, node))).await;
    let (mut recorded, mut silent) = (Vec::new(), Vec::new());
    for (node, answer) in nodes.iter().zip(answers) {
        match answer {
            Ok(changes) => recorded.extend(changes),
            Err(error) => silent.push((node, error)),
        }
    }
    if silent.len() == nodes.len()
        && let Some((_, error)) = silent.pop()
    {
        return Err(error.into());
    }
    let changes = merge(recorded);
    cluster.print(json!({ "changes": changes }), || {
        let mut table = output::table(&["time", "who", "node", "change"]);
        for Change { time_us, node_id, user, change, epoch, .. } in &changes {
            let (who, change) = match epoch {
                0 => (user.as_str(), change.clone()),
                epoch => ("election", format!("{change} in epoch {epoch}")),
            };
            table.add_row([&*output::utc(*time_us), &output::escape(who), node_id, &output::escape(&change)]);
        }
        let missing = silent.iter().map(|(node, error)| {
            (&node.endpoint, format!("{}. Changes that this node has carried out are missing", join_messages(error)))
        });
        output::table_text(&mut table) + &output::remarks(missing)
    })
}

async fn changes_of(client: &Client, node: &NodeSurvey) -> anyhow::Result<Vec<Change>> {
    node.status.as_ref().map_err(|error| anyhow::anyhow!("{error}"))?;
    Ok(client.admin(&node.endpoint).await?.list_changes(ListChangesRequest {}).await?.into_inner().changes)
}

/// Merges the changes that the nodes have recorded, oldest first. All nodes record each election, and the first record
/// counts.
fn merge(mut recorded: Vec<Change>) -> Vec<Change> {
    recorded.sort_by_key(|change| change.time_us);
    let mut elections = BTreeSet::new();
    recorded.retain(|change| change.epoch == 0 || elections.insert((change.epoch, change.node_id.clone())));
    recorded
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn elections_are_listed_once_among_the_changes_of_all_nodes() {
        let change = |time_us, node: &str, user: &str, epoch| Change {
            time_us,
            node_id: node.into(),
            user: user.into(),
            epoch,
            ..Change::default()
        };
        let (n1, n2) = ([change(1, "n1", "", 1), change(5, "n1", "ann", 0)], [change(2, "n1", "", 1)]);
        let n3 = [change(3, "n3", "ann", 0), change(4, "n1", "", 2), change(5, "n3", "ann", 0)];
        let times: Vec<i64> = merge([&n1[..], &n2, &n3].concat()).iter().map(|change| change.time_us).collect();
        assert_eq!(times, [1, 3, 4, 5, 5]);
        let many = (0..1_200).map(|at| change(at, "n1", "ann", 0));
        assert_eq!(merge(many.collect()).len(), 1_200, "only the nodes know which records are old enough to drop");
    }
}
