//! `replicator log changes`: prints the audit log of operators' changes and of elections.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use replicator_client::Client;
use replicator_proto::replicator::v1::{
    Change, ChangeOutcome, DroppedChanges, ListChangesRequest, ListChangesResponse,
};
use serde::Serialize;
use serde_json::json;

use crate::{
    ClusterArgs, Failure,
    failure::join_messages,
    output,
    status::{NodeSurvey, names},
};

/// A gap in the list of changes: some or all records of one node are missing.
#[derive(Serialize)]
struct Gap {
    /// Name of the node that had the records, or its address if no other node knows it.
    node_id: String,
    /// Why the records are missing: `dropped`, `no_answer` or `removed`.
    reason: &'static str,
    /// The time before which records are missing. None if records of any time may be missing.
    before_us: Option<i64>,
    message: String,
}

impl Gap {
    fn of_dropped(node_id: String, DroppedChanges { kind, before_us }: DroppedChanges) -> Self {
        let message = format!("older records are gone: {kind} before {} are missing", output::utc(before_us));
        Self { node_id, reason: "dropped", before_us: Some(before_us), message }
    }

    fn of_silence(node_id: String, endpoint: &str, error: &anyhow::Error) -> Self {
        let why = join_messages(error);
        let message = format!("no response at {endpoint}: {why}. Changes that this node has carried out are missing");
        Self { node_id, reason: "no_answer", before_us: None, message }
    }

    /// If `change` is `remove NAME`, returns the gap left by that node, whose audit records are gone with it.
    fn of_removal(change: &Change) -> Option<Self> {
        let node_id = change.change.strip_prefix("remove ").filter(|name| !name.contains(' '))?.to_owned();
        let message = format!("its records left with it when it was removed, at {}", output::utc(change.time_us));
        Some(Self { node_id, reason: "removed", before_us: Some(change.time_us), message })
    }
}

pub(super) async fn run(cluster: &ClusterArgs) -> Result<(), Failure> {
    let (client, nodes) = cluster.survey().await?;
    let answers = join_all(nodes.iter().map(|node| changes_of(&client, node))).await;
    let names = names(&nodes);
    let (mut recorded, mut missing, mut errors) = (Vec::new(), Vec::new(), Vec::new());
    for (NodeSurvey { endpoint, status }, answer) in nodes.iter().zip(answers) {
        let name = status.as_ref().map_or(names.get(endpoint).unwrap_or(endpoint), |status| &status.node_id);
        match answer {
            Ok(ListChangesResponse { changes, dropped }) => {
                recorded.extend(changes);
                missing.extend(dropped.into_iter().map(|dropped| Gap::of_dropped(name.clone(), dropped)));
            }
            Err(error) => {
                missing.push(Gap::of_silence(name.clone(), endpoint, &error));
                errors.push(error);
            }
        }
    }
    if errors.len() == nodes.len()
        && let Some(error) = errors.pop()
    {
        return Err(error.into());
    }
    let changes = merge(recorded);
    missing.extend(changes.iter().filter_map(Gap::of_removal));
    cluster.print(json!({ "changes": changes, "missing": missing }), || {
        let mut table = output::table(&["time", "who", "node", "change"]);
        for Change { time_us, node_id, user, change, epoch, .. } in &changes {
            let (who, change) = match epoch {
                0 => (user.as_str(), change.clone()),
                epoch => ("election", format!("{change} in epoch {epoch}")),
            };
            table.add_row([&*output::utc(*time_us), &output::escape(who), node_id, &output::escape(&change)]);
        }
        let missing = missing.iter().map(|gap| (&gap.node_id, &gap.message));
        output::table_text(&mut table) + &output::remarks(missing)
    })
}

async fn changes_of(client: &Client, node: &NodeSurvey) -> anyhow::Result<ListChangesResponse> {
    node.status.as_ref().map_err(|error| anyhow::anyhow!("{error}"))?;
    Ok(client.admin(&node.endpoint).await?.list_changes(ListChangesRequest {}).await?.into_inner())
}

/// Merges the nodes' audit records, oldest first. Every node records an election, so only the earliest record is kept.
/// For an import that failed over to another node, the record with the most progress is kept.
fn merge(mut recorded: Vec<Change>) -> Vec<Change> {
    recorded.sort_by_key(|change| change.time_us);
    let mut elections = BTreeSet::new();
    recorded.retain(|change| change.epoch == 0 || elections.insert((change.epoch, change.node_id.clone())));
    let import = |change: &Change| (change.user.clone(), change.import_id.clone());
    let mut imports: Vec<_> = recorded.iter().filter(|change| !change.import_id.is_empty()).collect();
    let progress = [ChangeOutcome::Unfinished, ChangeOutcome::Refused, ChangeOutcome::Unknown, ChangeOutcome::Done];
    imports.sort_by_key(|change| progress.iter().position(|outcome| *outcome == change.outcome()));
    let farthest: BTreeMap<_, _> = imports.into_iter().map(|change| (import(change), change.clone())).collect();
    recorded.retain(|change| {
        let is_another = |best: &Change| change.outcome() == ChangeOutcome::Done && change.change != best.change;
        farthest.get(&import(change)).is_none_or(|best| best == change || is_another(best))
    });
    recorded
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn import_through_several_nodes_is_listed_once() {
        use ChangeOutcome::{Done, Refused, Unfinished, Unknown};
        let steps = [("a", Unfinished), ("a", Done), ("a", Unknown), ("b", Refused), ("b", Unfinished), ("", Refused)];
        let recorded = (0..).zip(steps).map(|(time_us, (id, outcome))| Change {
            time_us,
            import_id: id.into(),
            outcome: outcome.into(),
            ..Change::default()
        });
        assert_eq!(merge(recorded.collect()).iter().map(|change| change.time_us).collect::<Vec<_>>(), [1, 3, 5]);
    }

    #[test]
    fn only_the_removal_of_a_node_leaves_a_gap() {
        let gap = |text: &str| Gap::of_removal(&Change { change: text.into(), ..Change::default() }).is_some();
        assert_eq!(["remove n3", "remove n3 (refused)", "remove module 0a"].map(gap), [true, false, false]);
    }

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
