//! Collects warnings for `status` that the nodes don't report themselves: unfinished backfills, workflow journals that
//! are filling up, and an outdated SDK in the module.
//!
//! All queries go to the primary concurrently, under one timeout. A query that fails, for example because the caller is
//! no operator, produces no note.

use std::time::Duration;

use replicator_client::Client;
use replicator_machine::description::word;
use replicator_offline::{REBUILD_ADVICE, WORKFLOWS_USER, has_outdated_sdk, has_workflows};
use replicator_proto::replicator::v1::{NodeState, QueryAsRequest, StatusResponse};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{NodeSurvey, answers, not_ready, problems::problem};
use crate::{ClusterArgs, output, sql::live::LiveTables, timers};

/// Timeout for all of the module queries that `status` makes.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(crate) struct ModuleNotes {
    /// A line for each unfinished SQL statement that runs in steps.
    pub(crate) backfills: Vec<String>,
    /// The workflow runs whose journals are closest to their size limit.
    large_runs: Vec<LargeRun>,
    needs_rebuild: bool,
}

#[derive(Deserialize)]
struct LargeRun {
    id: String,
    workflow: String,
    percent: u32,
}

impl ModuleNotes {
    /// Queries the primary.
    pub(crate) async fn ask(cluster: &ClusterArgs, client: &Client, nodes: &[NodeSurvey]) -> Self {
        let mut notes = Self::default();
        let mut ready = answers(nodes).filter(|(_, status)| not_ready(status).is_none());
        let Some((endpoint, status)) = ready.find(|(_, status)| status.state() == NodeState::Primary) else {
            return notes;
        };
        let primary = Primary { client, endpoint, status };
        let questions = futures::future::join3(
            primary.list_backfills(cluster, &mut notes.backfills),
            async { notes.large_runs = primary.list_large_runs().await.unwrap_or_default() },
            async { notes.needs_rebuild = primary.needs_rebuild().await },
        );
        let _ = tokio::time::timeout(QUERY_TIMEOUT, Box::pin(questions)).await;
        notes
    }

    fn advice(&self) -> impl Iterator<Item = String> {
        let journals = self.large_runs.iter().map(|LargeRun { id, workflow, percent }| {
            format!(
                "the journal of run {id:?} of {workflow} is {percent} % full, and the run fails when it is full; \
                 let it begin anew, or move parts into children"
            )
        });
        journals.chain(self.needs_rebuild.then(|| REBUILD_ADVICE.to_owned()))
    }

    pub(crate) fn text(&self) -> String {
        let backfills = self.backfills.iter().map(|line| format!("backfill: {}\n", output::escape(line)));
        backfills.chain(self.advice().map(|line| format!("advice: {}\n", output::escape(&line)))).collect()
    }

    /// Sets `backfills` in the JSON of a status, and extends its `advice`.
    pub(crate) fn add_to(&self, status: &mut Value) {
        status["backfills"] = json!(self.backfills);
        if let Some(advice) = status["advice"].as_array_mut() {
            advice.extend(self.advice().map(|message| problem(None, &message)));
        }
    }
}

struct Primary<'a> {
    client: &'a Client,
    endpoint: &'a str,
    status: &'a StatusResponse,
}

impl Primary<'_> {
    /// Lists the unfinished backfills in `lines`. Fills `lines` without row counts first, because counting may time
    /// out.
    async fn list_backfills(&self, cluster: &ClusterArgs, lines: &mut Vec<String>) -> Option<()> {
        let primary = ClusterArgs { endpoints: vec![self.endpoint.to_owned()], ..cluster.clone() };
        let mut tables = LiveTables::connect(&primary, None).await.ok()?;
        for counts in [false, true] {
            *lines = tables.migrations(counts).await.ok()?.0.unfinished_notes().collect();
            lines.first()?;
        }
        Some(())
    }

    async fn list_large_runs(&self) -> Option<Vec<LargeRun>> {
        if !has_workflows(&self.status.module_description) {
            return None;
        }
        let request = QueryAsRequest { user: WORKFLOWS_USER.into(), request: r#"{"$large_runs":{"limit":3}}"#.into() };
        let answer = self.client.admin(self.endpoint).await.ok()?.query_as(request).await.ok()?;
        timers::read(&answer.into_inner().response).ok()
    }

    async fn needs_rebuild(&self) -> bool {
        let description = &self.status.module_description;
        // The first condition saves `--watch` the download of a current module's interface at each update.
        word(description, "sdk").is_none()
            && self.client.describe_application().await.is_ok_and(|interface| has_outdated_sdk(description, &interface))
    }
}
