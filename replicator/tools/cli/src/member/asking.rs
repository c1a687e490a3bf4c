//! Takes a change of the members or of the primary to the cluster, and waits for the answer.
//!
//! The command decides nothing. Any node passes the change on to the steward that decides about it, and returns that
//! one's answer: done, refused, or waiting. A change that waits, for example for a member that is catching up, is asked
//! for again. Nodes of release 0.6 and before pass nothing on, so the next node is asked in their place.

use std::{
    cmp::Reverse,
    collections::HashMap,
    error::Error as _,
    time::{Duration, Instant},
};

use anyhow::{anyhow, bail};
use replicator_client::Client;
use replicator_proto::{
    WAITING_KEY,
    replicator::v1::{NodeState, StatusResponse},
};
use tonic::{Code, Request, Status};

use crate::{
    ClusterArgs,
    module::nodes::Admin,
    output::{self, Format},
    status::{NodeSurvey, answers, describe_mixed_clusters, find_nodes, not_ready},
};

/// How long a command asks again for a change that waits, unless it has a `--timeout`.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(60);
/// The pause before the cluster is asked again.
pub(super) const POLL: Duration = Duration::from_millis(100);

/// Returns the nodes that take part in the cluster, the best informed one first. A removed node, or one that is joining
/// again, doesn't. Fails if there is none, or if the nodes belong to several clusters.
pub(super) fn participants(nodes: &[NodeSurvey]) -> anyhow::Result<Vec<(&str, &StatusResponse)>> {
    use NodeState::{Candidate, Follower, Primary, Quarantined, Witness};
    if let Some(mixture) = describe_mixed_clusters(nodes) {
        bail!(mixture);
    }
    let takes_part =
        |status: &StatusResponse| matches!(status.state(), Primary | Follower | Witness | Candidate | Quarantined);
    let mut found: Vec<_> = answers(nodes).filter(|(_, status)| takes_part(status)).collect();
    if found.is_empty() {
        bail!("none of the endpoints leads to a node that takes part; `replicator status` tells more");
    }
    found.sort_by_key(|(_, it)| Reverse((serves(it), it.epoch, it.state() == Primary, it.round_trips.len())));
    Ok(found)
}

pub(super) fn serves(status: &StatusResponse) -> bool {
    !status.witness && not_ready(status).is_none()
}

/// Creates a request whose caller asks again while the change waits.
pub(super) fn request<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert(WAITING_KEY, 1.into());
    request
}

/// Asks a cluster for changes.
pub(super) struct Asker {
    pub(super) client: Client,
    format: Format,
    until: Instant,
}

impl Asker {
    pub(super) fn new(cluster: &ClusterArgs, timeout: Duration) -> anyhow::Result<Self> {
        Ok(Self { client: cluster.client()?, format: cluster.format(), until: Instant::now() + timeout })
    }

    /// Makes `call` at one node after the other, until it has a final answer. `call` also gets all nodes' statuses, the
    /// best informed one first. The node called `last` is asked only if no other one serves.
    pub(super) async fn ask<T>(
        &self,
        last: Option<&str>,
        mut call: impl AsyncFnMut(Admin, &[&StatusResponse]) -> Result<T, Setback>,
    ) -> anyhow::Result<T> {
        // The attempts on one connection share a record in `log changes`.
        let (mut has_waited, mut connections) = (false, HashMap::<String, Admin>::new());
        loop {
            let nodes = find_nodes(&self.client, None).await;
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
                    Ok(admin) => call(connections.entry(endpoint.to_owned()).or_insert(admin).clone(), &statuses).await,
                    Err(error) => Err(Setback::WrongNode(Status::from_error(error.into()))),
                };
                match answer {
                    Ok(answer) => return Ok(answer),
                    Err(Setback::Final(status)) => return Err(status.into()),
                    Err(Setback::WrongNode(status)) => error = status.into(),
                    Err(Setback::Waiting(status)) => {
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

/// Why one call hasn't made a change. The command fails with the last status if it gives up.
#[derive(Debug)]
pub(super) enum Setback {
    /// The change's obstacle is about to go, so the command asks again after a pause.
    Waiting(Status),
    /// The node that was asked can't answer for the cluster, so the command asks the next one.
    WrongNode(Status),
    /// The cluster has refused the change, or doesn't know its result.
    Final(Status),
}

impl From<Status> for Setback {
    /// Classifies a node's answer. Releases up to 0.6 show two of the cases only in the text of their error.
    fn from(status: Status) -> Self {
        let is_unreachable = status.source().is_some();
        let is_not_running = status.code() == Code::Unavailable && !status.details().is_empty();
        if status.metadata().contains_key(WAITING_KEY) || status.message().ends_with("is in progress") {
            Self::Waiting(status)
        } else if is_unreachable || is_not_running || status.message().starts_with("this node isn't the primary") {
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
