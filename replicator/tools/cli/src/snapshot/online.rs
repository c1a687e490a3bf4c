//! Downloads a snapshot from a running cluster, trying the replicas in order of preference.

use std::path::Path;

use anyhow::{Context as _, anyhow};
use replicator_client::Client;
use replicator_proto::replicator::v1 as pb;
use replicator_storage::{ImagePiece, SavedSnapshotHead, SavedSnapshotWriter, StorageError};

use crate::{
    Failure,
    output::{self, Format},
    status::{NodeSurvey, answers},
};

/// A node from which a snapshot may be downloaded.
pub(super) struct Candidate<'a> {
    pub(super) endpoint: &'a str,
    pub(super) status: &'a pb::StatusResponse,
}

/// Tries `save` on each candidate until it succeeds or fails locally. Reports the nodes that failed.
pub(super) async fn save_from_any<T>(
    candidates: &[Candidate<'_>],
    format: Format,
    save: impl AsyncFn(&Candidate<'_>) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let mut failures = Vec::new();
    for candidate in candidates {
        match save(candidate).await {
            Ok(saved) => {
                let others = failures.iter().map(describe);
                others.for_each(|failed| output::print_remark(format, &format!("{failed}. Another node was asked")));
                return Ok(saved);
            }
            Err(failure) if is_local(&failure) => return Err(failure),
            Err(failure) => failures.push((candidate.status.node_id.as_str(), failure)),
        }
    }
    Err(join_failures(failures))
}

fn describe((node, failure): &(&str, Failure)) -> String {
    format!("{node}: {}", failure.message())
}

/// Whether a save has failed in local storage, so that trying another node wouldn't help.
fn is_local(failure: &Failure) -> bool {
    let Failure::Failed(error) = failure else { return false };
    let error = error.downcast_ref::<StorageError>();
    matches!(error, Some(StorageError::Full { .. } | StorageError::Io { .. } | StorageError::Exists(_)))
}

/// Combines the failures of all nodes that were asked.
fn join_failures(mut failures: Vec<(&str, Failure)>) -> Failure {
    if failures.len() > 1 {
        let told = failures.iter().map(describe).collect::<Vec<_>>().join("; ");
        let is_usage = failures.iter().all(|(_, failure)| matches!(failure, Failure::Usage(_)));
        return if is_usage { Failure::Usage(told) } else { anyhow!("no node can give its state. {told}").into() };
    }
    match failures.pop() {
        Some((node, failure)) => name_node(node, failure),
        None => anyhow!("no node was asked").into(),
    }
}

/// Adds the name of the node to a failure.
pub(super) fn name_node(node: &str, failure: Failure) -> Failure {
    match failure {
        Failure::Failed(error) => Failure::Failed(error.context(node.to_owned())),
        Failure::Damage(error) => Failure::Damage(error.context(node.to_owned())),
        Failure::Usage(why) => Failure::Usage(format!("{node}: {why}")),
    }
}

/// Saves the state of the node at `endpoint` to `file`: an existing image, or one taken now. Also returns whether the
/// snapshot certainly includes every request acknowledged before the call.
pub(crate) async fn fetch(
    client: &Client,
    endpoint: &str,
    request: pb::SaveSnapshotRequest,
    file: &Path,
) -> Result<(SavedSnapshotHead, bool), Failure> {
    let mut pieces = client.admin(endpoint).await?.save_snapshot(request).await?.into_inner();
    let cut = || anyhow!("the node ended the transfer early; nothing was saved");
    let first = pieces.message().await?.ok_or_else(cut)?;
    let mut writer = SavedSnapshotWriter::begin(file, true)?;
    let bar = output::bar("saving", first.total_bytes, output::BYTES);
    while let Some(pb::SaveSnapshotResponse { offset, piece, checksum, .. }) = pieces.message().await? {
        writer.take(&ImagePiece { offset, bytes: piece, checksum })?;
        bar.set_position(writer.written());
    }
    if writer.written() != first.total_bytes {
        return Err(cut().into());
    }
    Ok((writer.finish()?, first.up_to_date))
}

/// Returns the node that is `named`, or else all initialised replicas, in the order of [`crate::status::find_nodes`].
pub(super) fn candidates<'a>(nodes: &'a [NodeSurvey], named: Option<&str>) -> anyhow::Result<Vec<Candidate<'a>>> {
    let all = answers(nodes).map(|(endpoint, status)| Candidate { endpoint, status });
    if let Some(name) = named {
        let found = all.into_iter().find(|node| node.status.node_id == name);
        return Ok(vec![found.with_context(|| format!("no node called {name:?} responds"))?]);
    }
    let replicas: Vec<_> = all.filter(|node| !node.status.module_sha256.is_empty() && !node.status.witness).collect();
    match replicas.is_empty() {
        true => {
            Err(anyhow!("no replica of a cluster responds; from a stopped node's data directory, save with --data-dir"))
        }
        false => Ok(replicas),
    }
}

/// Returns the address of the first of the [`candidates`].
pub(crate) fn choose<'a>(nodes: &'a [NodeSurvey], named: Option<&str>) -> anyhow::Result<&'a str> {
    choose_avoiding(nodes, named, &[])
}

/// Like [`choose`], but uses the nodes named in `failed` only as a last resort.
pub(crate) fn choose_avoiding<'a>(
    nodes: &'a [NodeSurvey],
    named: Option<&str>,
    failed: &[String],
) -> anyhow::Result<&'a str> {
    let all = candidates(nodes, named)?;
    Ok(all.iter().find(|node| !failed.contains(&node.status.node_id)).unwrap_or(&all[0]).endpoint)
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    fn node(name: &str, state: pb::NodeState, applied: u64) -> NodeSurvey {
        let status = pb::StatusResponse {
            node_id: name.into(),
            state: state.into(),
            applied_log_index: applied,
            module_sha256: vec![1; 32].into(),
            ..pb::StatusResponse::default()
        };
        NodeSurvey { endpoint: format!("at-{name}"), status: Ok(status) }
    }

    #[test]
    fn only_replicas_that_answer_are_candidates() {
        use pb::NodeState::{Follower, Primary};
        let down = NodeSurvey { endpoint: "at-n5".into(), status: Err("down".into()) };
        let nodes = vec![node("n2", Follower, 7), node("n1", Primary, 9), down];
        let order: Vec<_> = candidates(&nodes, None).unwrap().iter().map(|node| node.endpoint).collect();
        assert_eq!(order, ["at-n2", "at-n1"]);
        assert_eq!(choose(&nodes, Some("n1")).unwrap(), "at-n1");
        assert!(choose(&nodes, Some("n5")).unwrap_err().to_string().contains("\"n5\""));
        let mut witness = node("w1", Follower, 9);
        witness.status.as_mut().unwrap().witness = true;
        assert!(choose(&[witness], None).unwrap_err().to_string().contains("--data-dir"));
    }

    #[test]
    fn failed_replica_is_chosen_again_only_if_all_have_failed() {
        let nodes = [node("n2", pb::NodeState::Follower, 9), node("n1", pb::NodeState::Primary, 9)];
        assert_eq!(choose_avoiding(&nodes, None, &["n2".into()]).unwrap(), "at-n1");
        assert_eq!(choose_avoiding(&nodes, None, &["n2".into(), "n1".into()]).unwrap(), "at-n2");
    }

    #[test]
    fn next_node_is_asked_unless_the_fault_is_here() {
        use pb::NodeState::Follower;
        let nodes = [node("n1", Follower, 9), node("n2", Follower, 8), node("n3", Follower, 7)];
        let candidates = candidates(&nodes, None).unwrap();
        let save = |failing: &'static [&'static str], error: fn() -> anyhow::Error| {
            let save = async |node: &Candidate<'_>| match failing.contains(&node.status.node_id.as_str()) {
                true => Err(error().into()),
                false => Ok(node.endpoint.to_owned()),
            };
            save_from_any(&candidates, Format::Json, save).now_or_never().expect("it doesn't wait")
        };
        let no_room = || anyhow!("no room");
        assert_eq!(save(&["n1", "n2"], no_room).unwrap(), "at-n3");
        let Err(Failure::Failed(error)) = save(&["n1", "n2", "n3"], no_room) else { panic!("all have failed") };
        assert_eq!(error.to_string(), "no node can give its state. n1: no room; n2: no room; n3: no room");
        let Err(Failure::Failed(error)) = save(&["n1"], || StorageError::Exists("a".into()).into()) else {
            panic!("the file is on this machine")
        };
        assert!(error.is::<StorageError>());
    }
}
