//! Asks a module with workflows for the runs whose journals are filling up. The nodes know nothing of them.

use std::time::Duration;

use replicator_client::Client;
use replicator_offline::{WORKFLOWS_USER, has_workflows};
use replicator_proto::replicator::v1::{NodeState, QueryAsRequest};
use serde::Deserialize;

use super::{NodeSurvey, answers, not_ready};
use crate::timers;

/// How long the module may delay the status.
const ANSWER_MAX: Duration = Duration::from_secs(2);

#[derive(Deserialize)]
struct LargeRun {
    id: String,
    workflow: String,
    percent: u32,
}

/// Returns advice for each of the fullest journals, or none if the module doesn't answer the caller.
pub(super) async fn advice(client: &Client, nodes: &[NodeSurvey]) -> Vec<String> {
    let ask = async {
        let (endpoint, _) = answers(nodes).find(|(_, status)| {
            status.state() == NodeState::Primary
                && not_ready(status).is_none()
                && has_workflows(&status.module_description)
        })?;
        let request = QueryAsRequest { user: WORKFLOWS_USER.into(), request: r#"{"$large_runs":{"limit":3}}"#.into() };
        let answer = client.admin(endpoint).await.ok()?.query_as(request).await.ok()?;
        timers::read::<Vec<LargeRun>>(&answer.into_inner().response).ok()
    };
    let runs = tokio::time::timeout(ANSWER_MAX, ask).await.ok().flatten().unwrap_or_default();
    let describe = |LargeRun { id, workflow, percent }| {
        format!(
            "the journal of run {id:?} of {workflow} is {percent} % full, and the run fails when it is full; \
             let it begin anew, or move parts into children"
        )
    };
    runs.into_iter().map(describe).collect()
}
