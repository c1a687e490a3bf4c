//! Submits a membership change or a leadership transfer, and waits for the result.
//!
//! Any node forwards the change to the steward, the component that decides about planned changes, and returns its
//! result: done, rejected, or pending. A pending change, for example while a member catches up, is retried.

use std::{
    cmp::Reverse,
    collections::HashMap,
    error::Error as _,
    time::{Duration, Instant},
};

use anyhow::{anyhow, bail};
use replicator_client::Client;
use replicator_proto::{
    REFUSED_KEY, WAITING_KEY,
    replicator::v1::{NodeState, StatusResponse},
};
use tonic::{Code, Request, Status};

use crate::{
    ClusterArgs,
    failure::{LostResponse, is_outcome_unknown},
    module::nodes::Admin,
    output::{self, Format},
    status::{NodeSurvey, answers, describe_mixed_clusters, find_nodes, not_ready},
};

/// How long a pending change is retried by commands that have no `--timeout`.
pub(super) const CHANGE_TIMEOUT: Duration = Duration::from_secs(60);
/// Delay between two attempts or status checks of a membership change.
pub(super) const POLL: Duration = Duration::from_millis(100);

/// Returns the active members among `nodes`, the most up-to-date first. Removed and rejoining nodes are omitted. Fails
/// if there is no active member, or if the nodes belong to several clusters.
pub(super) fn participants(nodes: &[NodeSurvey]) -> anyhow::Result<Vec<(&str, &StatusResponse)>> {
    use NodeState::{Candidate, Follower, Primary, Quarantined, Witness};
    if let Some(mixture) = describe_mixed_clusters(nodes) {
        bail!(mixture);
    }
    let takes_part =
        |status: &StatusResponse| matches!(status.state(), Primary | Follower | Witness | Candidate | Quarantined);
    let mut found: Vec<_> = answers(nodes).filter(|(_, status)| takes_part(status)).collect();
    if found.is_empty() {
        bail!("none of the endpoints leads to an active member; `replicator status` shows the nodes' states");
    }
    found.sort_by_key(|(_, it)| Reverse((serves(it), it.epoch, it.state() == Primary, it.round_trips.len())));
    Ok(found)
}

fn serves(status: &StatusResponse) -> bool {
    !status.witness && not_ready(status).is_none()
}

/// Wraps `message` with [`WAITING_KEY`], so that the node returns at once while the change is pending.
pub(super) fn request<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert(WAITING_KEY, 1.into());
    request
}

/// Submits membership changes and leadership transfers, retrying until a deadline.
pub(super) struct ChangeSubmitter {
    pub(super) client: Client,
    format: Format,
    until: Instant,
}

impl ChangeSubmitter {
    pub(super) fn new(cluster: &ClusterArgs, timeout: Duration) -> anyhow::Result<Self> {
        Ok(Self { client: cluster.client()?, format: cluster.format(), until: Instant::now() + timeout })
    }

    /// Tries `call` on each node in turn until the result is final or the deadline passes. `call` also gets all
    /// members' statuses, the most up-to-date first. The node named `last` is tried after the other ready replicas.
    pub(super) async fn ask<T>(
        &self,
        last: Option<&str>,
        call: impl AsyncFnMut(Admin, &[&StatusResponse]) -> Result<T, AttemptError>,
    ) -> anyhow::Result<T> {
        let mut attempts = Attempts::default();
        let result = self.try_nodes(last, &mut attempts, call).await;
        result.map_err(|error| attempts.explain(error))
    }

    async fn try_nodes<T>(
        &self,
        last: Option<&str>,
        attempts: &mut Attempts,
        mut call: impl AsyncFnMut(Admin, &[&StatusResponse]) -> Result<T, AttemptError>,
    ) -> anyhow::Result<T> {
        // Reuse connections, because retries on one connection share a single record in `log changes`.
        let (mut has_waited, mut connections) = (false, HashMap::<String, Admin>::new());
        loop {
            let nodes = find_nodes(&self.client, None).await?;
            let mut nodes = participants(&nodes)?;
            let statuses: Vec<_> = nodes.iter().map(|(_, status)| *status).collect();
            nodes.sort_by_key(|(_, status)| (!serves(status), Some(status.node_id.as_str()) == last));
            let mut error = anyhow!("no node was asked");
            for (endpoint, _) in nodes {
                let admin = match connections.get(endpoint) {
                    Some(admin) => Ok(admin.clone()),
                    None => self.client.admin(endpoint).await,
                };
                let answer = match admin {
                    Ok(admin) => {
                        let admin = connections.entry(endpoint.to_owned()).or_insert(admin).clone();
                        call(admin, &statuses).await.inspect_err(|error| attempts.record(error))
                    }
                    Err(error) => Err(AttemptError::WrongNode(Status::from_error(error.into()))),
                };
                match answer {
                    Ok(answer) => return Ok(answer),
                    Err(AttemptError::Final(status)) => return Err(status.into()),
                    Err(AttemptError::WrongNode(status)) => error = status.into(),
                    Err(AttemptError::Waiting(status)) => {
                        if Instant::now() < self.until && !std::mem::replace(&mut has_waited, true) {
                            output::print_remark(self.format, &format!("waiting: {}", status.message()));
                        }
                        error = status.into();
                        break;
                    }
                }
            }
            if Instant::now() >= self.until {
                return Err(error);
            }
            tokio::time::sleep(POLL).await;
        }
    }
}

/// The failed attempts of one change. Decides whether the command may say that it has changed nothing.
#[derive(Default)]
pub(super) struct Attempts {
    may_have_begun: bool,
}

impl Attempts {
    pub(super) fn record(&mut self, error: &AttemptError) {
        let (AttemptError::Waiting(status) | AttemptError::WrongNode(status) | AttemptError::Final(status)) = error;
        // Release 0.8 never sends `REFUSED_KEY`, and reports a change that has begun like a rejection.
        let is_ambiguous = status.code() == Code::FailedPrecondition
            && status.details().is_empty()
            && !status.metadata().contains_key(REFUSED_KEY);
        self.may_have_begun |= is_ambiguous || is_outcome_unknown(status);
    }

    /// Records that the cluster has accepted the change, and is carrying it out.
    pub(super) fn record_start(&mut self) {
        self.may_have_begun = true;
    }

    /// Marks the command's final `error` as an unknown outcome if any attempt may have taken effect. Even a rejection
    /// doesn't rule out an earlier attempt, because a node without a majority rejects all changes.
    pub(super) fn explain(&self, error: anyhow::Error) -> anyhow::Error {
        let unknown = LostResponse("the change may or may not have been made".into());
        if self.may_have_begun { error.context(unknown) } else { error }
    }
}

/// Why an attempt to change the membership failed. After the deadline, the command fails with the last status.
#[derive(Debug)]
pub(super) enum AttemptError {
    /// The change is blocked temporarily. Retry after a delay.
    Waiting(Status),
    /// The contacted node can't handle the change. Try the next node.
    WrongNode(Status),
    /// The cluster has rejected the change, or its outcome is unknown. Don't retry.
    Final(Status),
}

impl From<Status> for AttemptError {
    fn from(status: Status) -> Self {
        let is_unreachable = status.source().is_some();
        let is_not_running = status.code() == Code::Unavailable && !status.details().is_empty();
        if status.metadata().contains_key(WAITING_KEY) {
            Self::Waiting(status)
        } else if is_unreachable || is_not_running {
            Self::WrongNode(status)
        } else {
            Self::Final(status)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deposed_primary_and_cut_off_follower_are_asked_last() {
        let node = |name: &str, state: NodeState, epoch, unready: &str| NodeSurvey {
            endpoint: name.into(),
            status: Ok(StatusResponse {
                state: state.into(),
                epoch,
                unready: Some(unready.into()),
                ..Default::default()
            }),
        };
        let nodes = [
            node("cut off", NodeState::Follower, 3, "no primary"),
            node("deposed", NodeState::Primary, 2, ""),
            node("follower", NodeState::Follower, 3, ""),
            node("blank", NodeState::Blank, 0, "blank"),
            node("primary", NodeState::Primary, 3, ""),
        ];
        let order: Vec<_> = participants(&nodes).unwrap().into_iter().map(|(endpoint, _)| endpoint).collect();
        assert_eq!(order, ["primary", "follower", "deposed", "cut off"]);
        assert!(participants(&nodes[3..4]).is_err());
    }
}
