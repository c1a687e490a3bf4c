//! `replicator workflows`: lists the runs of a service's workflows, and shows, cancels or ends a run.
//!
//! The module handles these calls itself. A failed step is rolled back, so its error is recorded only in the run's
//! timer.

use std::collections::BTreeMap;

use anyhow::{Context as _, anyhow};
use clap::Args;
use replicator_client::Client;
use replicator_offline::{WORKFLOWS_USER, has_workflows};
use replicator_proto::replicator::v1 as pb;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::{Value, json};

use crate::{
    ClusterArgs, Failure,
    module::nodes::{Admin, Nodes},
    output::{self, escape},
    snapshot::online::choose,
    status::answers,
    timers,
};

const FUEL_ADVICE: &str = "A step shares its fuel with the replay of all earlier ones. \
    Move parts into children with cx.run(), start fewer at once, or raise apply_fuel with `replicator limits`";

#[derive(Debug, Args)]
#[command(
    after_help = "Lists the runs that fail, then the other waiting ones, oldest first, and then those that have ended in the last day."
)]
pub struct WorkflowsArgs {
    /// Show this run with its steps, and with what it has left undone
    #[arg(long, value_name = "ID", group = "run")]
    show: Option<String>,
    /// Cancel this run and its children: they stop, and then clean up
    #[arg(long, value_name = "ID", group = "run")]
    cancel: Option<String>,
    /// End this run without executing any of its code. If it has ended already, delete its result
    #[arg(long, value_name = "ID", group = "run")]
    end: Option<String>,
    /// List at most this many runs, up to 1000
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u16).range(1..=1_000))]
    limit: u16,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Default, Serialize, Deserialize)]
struct RunList {
    /// Numbers of all runs and of the waiting ones, including those beyond the limit.
    total: usize,
    waiting: usize,
    runs: Vec<Run>,
}

#[derive(Serialize, Deserialize)]
struct Run {
    id: String,
    workflow: String,
    status: String,
    /// `stopping` or `cleaning up`, once a waiting run has stopped.
    phase: Option<String>,
    user: Option<String>,
    started_ms: i64,
    waits: Vec<String>,
    /// The run's result or rejection as JSON, possibly truncated.
    result: Option<String>,
    failure: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    steps: Vec<Step>,
    /// How many steps precede those in `steps`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    omitted_steps: Option<u32>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    left_undone: Vec<String>,
}

#[derive(Serialize, Deserialize)]
struct Step {
    time_ms: i64,
    /// The event that woke the run for this step.
    after: String,
    calls: Vec<String>,
}

pub(super) async fn run(WorkflowsArgs { show, cancel, end, limit, cluster }: WorkflowsArgs) -> Result<(), Failure> {
    let (client, nodes) = cluster.find_nodes(None).await?;
    let endpoint = choose(&nodes, None)?;
    if !answers(&nodes).any(|(_, status)| has_workflows(&status.module_description)) {
        return match show.or(cancel).or(end) {
            Some(_) => Err(anyhow!("the module has no workflows").into()),
            None => cluster.print(json!(RunList::default()), || "the module has no workflows".to_owned()),
        };
    }
    if let Some((method, id, done)) = cancel
        .map(|id| ("$cancel_run", id, "is being cancelled"))
        .or(end.map(|id| ("$end_run", id, "has ended, or is deleted if it had ended before")))
    {
        let request = pb::ExecuteAsRequest {
            user: WORKFLOWS_USER.into(),
            request: json!({ method: { "id": id } }).to_string().into(),
        };
        let changed: bool =
            timers::read(&client.admin(endpoint).await?.execute_as(request).await?.into_inner().response)?;
        let shown = query::<Option<Run>>(&client, WORKFLOWS_USER, json!({ "$steps": { "id": id } })).await;
        let outcome = match shown.ok().flatten().and_then(|run| run.phase).as_deref() {
            _ if !changed => "was over already, or never existed",
            Some("cleaning up") => "has stopped, and is cleaning up. Nothing cancels that, but --end gives it up",
            _ => done,
        };
        return cluster.print(json!({ "id": id, "changed": changed }), || format!("run {} {outcome}", escape(&id)));
    }
    let mut failures = list_failures(&client).await?;
    if let Some(id) = show {
        let run: Option<Run> = query(&client, WORKFLOWS_USER, json!({ "$steps": { "id": id } })).await?;
        let run = Run { failure: failures.remove(&id), ..run.with_context(|| format!("there is no run {id:?}"))? };
        let undone = output::remarks(run.left_undone.iter().map(|note| ("note", escape(&format!("the run {note}")))));
        return cluster.print(json!(run), || runs_table(std::slice::from_ref(&run)) + &steps_table(&run) + &undone);
    }
    let first = Vec::from_iter(failures.keys().take(limit.into()));
    let mut list: RunList =
        query(&client, WORKFLOWS_USER, json!({ "$runs": { "limit": limit, "first": first } })).await?;
    list.runs.iter_mut().for_each(|run| run.failure = failures.remove(&run.id));
    cluster.print(json!(list), || {
        format!("{}{} waiting, {} ended", runs_table(&list.runs), list.waiting, list.total - list.waiting)
    })
}

/// Returns the last error of each failing workflow run, by run id.
async fn list_failures(client: &Client) -> anyhow::Result<BTreeMap<String, String>> {
    let list: Value = query(client, timers::OPERATOR, json!({ "$timers": {} })).await?;
    let failure = |timer: &Value| {
        let call: BTreeMap<String, Value> = serde_json::from_str(timer["call"].as_str()?).ok()?;
        let (_, arguments) = call.iter().find(|(method, _)| method.starts_with("$run:"))?;
        let (id, why) = (arguments["run"].as_str()?.to_owned(), timer["failure"].as_str()?);
        Some((
            id,
            if why.contains("out of fuel") {
                format!("run {}: {why}. {FUEL_ADVICE}", arguments["run"])
            } else {
                why.to_owned()
            },
        ))
    };
    Ok(list["timers"].as_array().into_iter().flatten().filter_map(failure).collect())
}

async fn query<T: DeserializeOwned>(client: &Client, user: &str, query: Value) -> anyhow::Result<T> {
    let request = pb::QueryAsRequest { user: user.to_owned(), request: query.to_string().into() };
    let ask = async |mut admin: Admin| admin.query_as(request.clone()).await;
    timers::read(&Nodes::new(client.clone(), client.deadline()).call(ask).await?.into_inner().response)
}

fn runs_table(runs: &[Run]) -> String {
    let mut table = output::table(&["id", "workflow", "status", "started", "waits for, or result"]);
    for Run { id, workflow, status, phase, started_ms, waits, result, failure, .. } in runs {
        let (status, detail) = (
            if failure.is_some() { "failing" } else { phase.as_ref().unwrap_or(status) },
            result.clone().unwrap_or_else(|| waits.join("; ")),
        );
        table.add_row([id, workflow, status, &output::utc(started_ms * 1_000), &detail].map(escape));
    }
    let failures = runs.iter().filter_map(|run| Some(("failure", escape(run.failure.as_ref()?))));
    output::table_text(&mut table) + &output::remarks(failures)
}

fn steps_table(Run { steps, omitted_steps, .. }: &Run) -> String {
    let mut table = output::table(&["step", "time", "after", "did"]);
    for (number, Step { time_ms, after, calls }) in (omitted_steps.unwrap_or(0) + 1..).zip(steps) {
        table.add_row([
            u32::to_string(&number),
            output::utc(time_ms * 1_000),
            escape(after),
            escape(&calls.join("; ")),
        ]);
    }
    if steps.is_empty() { String::new() } else { output::table_text(&mut table) }
}
