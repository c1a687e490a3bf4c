//! Finds the waiting runs of workflows that a module can't continue. The module itself replays their journals, in
//! queries of an operator (`docs/reference/guest-abi.md`).

use std::collections::BTreeMap;

use replicator_machine::{Machine, QueryOutcome, RequestResult, description::word};
use replicator_types::User;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::{Value, json};

use crate::{FuelUse, OfflineError};

/// The user to whom a module shows its runs.
pub const WORKFLOWS_USER: &str = "operator:workflows";
const EXAMPLES_MAX: usize = 10;
/// How many runs one query replays, if its fuel suffices.
const BATCH_RUNS: usize = 128;

/// Whether the module with this description answers [`WORKFLOWS_USER`].
#[must_use]
pub fn has_workflows(description: &str) -> bool {
    word(description, "workflows") == Some("1")
}

/// The runs that a module can't continue, or only with another past.
#[derive(Debug, Default, Serialize)]
pub struct StrandedRuns {
    pub count: usize,
    /// Run, step, line and reason of the first few.
    pub examples: Vec<String>,
    /// The past requests and writes of the other runs that would have other values, as `WORKFLOW: FILE:LINE: CALL`.
    pub changed_calls: BTreeMap<String, ChangedRuns>,
}

/// The runs that have made a call with other values than the module would.
#[derive(Debug, Default, Serialize)]
pub struct ChangedRuns {
    pub count: usize,
    /// The ids of the first few.
    pub examples: Vec<String>,
}

#[derive(Deserialize)]
struct Change {
    run: String,
    workflow: String,
    calls: Vec<String>,
}

#[derive(Deserialize)]
struct Batch {
    /// The id of the last run. None if there was none.
    last: Option<String>,
    faults: Vec<String>,
    /// Modules that were built with release 0.6 report none.
    #[serde(default)]
    changes: Vec<Change>,
}

impl StrandedRuns {
    /// Returns all waiting runs of the machine's module, as a module without workflows would strand them.
    pub(crate) fn all_waiting(machine: &mut Machine) -> Result<Self, OfflineError> {
        if !has_workflows(&machine.stats().module_description) {
            return Ok(Self::default());
        }
        let list: Value = ask(machine, &json!({ "$runs": { "limit": EXAMPLES_MAX } }))?;
        let count = list["waiting"].as_u64().unwrap_or(0) as usize;
        let runs = list["runs"].as_array().into_iter().flatten().take(count);
        let examples = runs.map(|run| {
            let workflow = run["workflow"].as_str().unwrap_or_default();
            format!("run {} of {workflow}: the module has no workflows", run["id"])
        });
        Ok(Self { count, examples: examples.collect(), ..Self::default() })
    }

    fn add_change(&mut self, Change { run, workflow, calls }: &Change) {
        for call in calls {
            let runs = self.changed_calls.entry(format!("{workflow}: {call}")).or_default();
            runs.count += 1;
            runs.examples.extend((runs.count <= EXAMPLES_MAX).then(|| run.clone()));
        }
    }

    /// Replays all waiting runs with the machine's module. None if that has no workflows.
    pub(crate) fn find(machine: &mut Machine) -> Result<Option<Self>, OfflineError> {
        if !has_workflows(&machine.stats().module_description) {
            return Ok(None);
        }
        let (mut stranded, mut after, mut limit) = (Self::default(), String::new(), BATCH_RUNS);
        loop {
            let query =
                |replays: bool| json!({ "$check_runs": { "after": after, "limit": limit, "replays": replays } });
            let Batch { last, faults, changes } = match replay(machine, &query(true)) {
                // A trap, as for lack of fuel, ends the whole query. Smaller batches show whether one run is the cause.
                Err(OfflineError::Runs(_)) if limit > 1 => {
                    limit = limit.div_ceil(4);
                    continue;
                }
                Err(OfflineError::Runs(why)) => {
                    let Batch { last, .. } = ask(machine, &query(false))?;
                    Batch { faults: vec![format!("run {}: {why}", json!(last))], last, changes: Vec::new() }
                }
                batch => batch?,
            };
            stranded.count += faults.len();
            stranded.examples.extend(faults);
            stranded.examples.truncate(EXAMPLES_MAX);
            changes.iter().for_each(|change| stranded.add_change(change));
            let Some(last) = last else { return Ok(Some(stranded)) };
            let FuelUse { used, limit: fuel } = FuelUse::of(machine.last_call_fuel(), machine);
            let has_room = used + used / limit as u64 <= fuel;
            (after, limit) = (last, BATCH_RUNS.min(limit + usize::from(has_room)));
        }
    }
}

/// Replays a batch of runs. Fails if that exceeds `apply_fuel`, a real step's limit, as operators' queries get more.
fn replay(machine: &mut Machine, query: &Value) -> Result<Batch, OfflineError> {
    let batch = ask(machine, query)?;
    let fuel = FuelUse::of(machine.last_call_fuel(), machine);
    if fuel.used > fuel.limit {
        return Err(OfflineError::Runs(format!(
            "its replay takes {:.0} % of the fuel of a call, which `replicator limits --apply-fuel` raises",
            fuel.percent()
        )));
    }
    Ok(batch)
}

fn ask<T: DeserializeOwned>(machine: &mut Machine, query: &Value) -> Result<T, OfflineError> {
    let user = User::try_from(WORKFLOWS_USER.to_owned()).expect("the name is short");
    match machine.query_as(Some(&user), None, query.to_string().as_bytes()).map_err(OfflineError::Query)? {
        QueryOutcome::Answered { result: RequestResult::Reply(reply), .. } => {
            let answer: Value = serde_json::from_slice(&reply).unwrap_or_default();
            answer.get("ok").and_then(|ok| T::deserialize(ok).ok()).ok_or_else(|| answer.to_string())
        }
        QueryOutcome::Answered { result: RequestResult::Trap(trap), .. } => Err(trap.message),
        QueryOutcome::Refused(refusal) => Err(refusal.to_string()),
    }
    .map_err(OfflineError::Runs)
}
