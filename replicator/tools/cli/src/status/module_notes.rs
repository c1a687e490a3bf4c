//! Collects warnings for `status` that the nodes don't report themselves: unfinished backfills, workflow journals that
//! are filling up, and known bugs of the module's SDK.
//!
//! All queries go to the primary concurrently, under one timeout. A query that fails, for example because the caller is
//! no operator, produces no note.

use std::time::Duration;

use bytes::Bytes;
use replicator_client::Client;
use replicator_offline::{BuiltWith, WORKFLOWS_USER, has_workflows};
use replicator_proto::replicator::v1::{DownloadModuleRequest, NodeState, QueryAsRequest, StatusResponse};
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
    /// The hash of the module, and the libraries in it.
    built_with: Option<(Bytes, BuiltWith)>,
}

#[derive(Deserialize)]
struct LargeRun {
    id: String,
    workflow: String,
    percent: u32,
}

impl ModuleNotes {
    /// Queries the primary. If the module hasn't changed since the `earlier` notes, it isn't downloaded again.
    pub(crate) async fn ask(
        cluster: &ClusterArgs,
        client: &Client,
        nodes: &[NodeSurvey],
        earlier: Option<&Self>,
    ) -> Self {
        let mut notes = Self::default();
        let mut ready = answers(nodes).filter(|(_, status)| not_ready(status).is_none());
        let Some((endpoint, status)) = ready.find(|(_, status)| status.state() == NodeState::Primary) else {
            return notes;
        };
        let (primary, hash) = (Primary { client, endpoint, status }, &status.module_sha256);
        notes.built_with = earlier.and_then(|earlier| earlier.built_with.clone()).filter(|(known, _)| known == hash);
        let questions = futures::future::join3(
            primary.list_backfills(cluster, &mut notes.backfills),
            async { notes.large_runs = primary.list_large_runs().await.unwrap_or_default() },
            async {
                if notes.built_with.is_none() {
                    notes.built_with = primary.recognise_module().await.map(|found| (hash.clone(), found));
                }
            },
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
        journals.chain(self.built_with.as_ref().and_then(|(_, built_with)| built_with.advice()))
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

    /// Identifies the libraries in the active module, downloading only as much of it as necessary.
    async fn recognise_module(&self) -> Option<BuiltWith> {
        let (description, mut file) = (&self.status.module_description, Vec::new());
        if let Some(named) = BuiltWith::recognise(description, &file) {
            return Some(named);
        }
        let request = DownloadModuleRequest { sha256: self.status.module_sha256.clone() };
        let mut parts = self.client.admin(self.endpoint).await.ok()?.download_module(request).await.ok()?.into_inner();
        while let Some(part) = parts.message().await.ok()? {
            file.extend_from_slice(&part.chunk);
            if let Some(found) = BuiltWith::recognise(description, &file) {
                return Some(found);
            }
        }
        Some(BuiltWith::default())
    }
}
