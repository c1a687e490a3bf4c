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
    /// None from a module that was built with release 0.6.
    changes: Option<Vec<Change>>,
}

/// The runs of the module that is about to be replaced.
pub(crate) struct WaitingRuns {
    pub(crate) all: StrandedRuns,
    unbegun: StrandedRuns,
}

impl WaitingRuns {
    pub(crate) fn list(machine: &mut Machine) -> Result<Self, OfflineError> {
        let all = StrandedRuns::all_waiting(machine)?;
        let query = json!({ "$unbegun_runs": { "limit": EXAMPLES_MAX } });
        let may_have_unbegun = all.count > 0 && knows_unbegun_runs(machine)?;
        let runs: Vec<Value> = if may_have_unbegun { ask(machine, &query)? } else { Vec::new() };
        let describe = |run: &Value| {
            format!(
                "run {} awaits its first step, which needs a module built after 0.6; try again, or cancel it",
                run["id"]
            )
        };
        let count = runs.first().and_then(|run| run["total"].as_u64()).unwrap_or(0) as usize;
        Ok(Self {
            all,
            unbegun: StrandedRuns { count, examples: runs.iter().map(describe).collect(), ..Default::default() },
        })
    }

    /// Checks the runs with the module that the machine has now.
    pub(crate) fn check(self, machine: &mut Machine) -> Result<StrandedRuns, OfflineError> {
        if !has_workflows(&machine.stats().module_description) {
            return Ok(self.all);
        }
        let stranded = if knows_unbegun_runs(machine)? { StrandedRuns::default() } else { self.unbegun };
        StrandedRuns::find(machine, stranded)
    }
}

/// Whether the machine's module can have runs that await their first step. One that was built with release 0.6 can't.
fn knows_unbegun_runs(machine: &mut Machine) -> Result<bool, OfflineError> {
    let batch: Batch = ask(machine, &json!({ "$check_runs": { "after": "", "limit": 0, "replays": false } }))?;
    Ok(batch.changes.is_some())
}

impl StrandedRuns {
    /// Returns all waiting runs of the machine's module, as a module without workflows would strand them.
    fn all_waiting(machine: &mut Machine) -> Result<Self, OfflineError> {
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

    /// Replays all waiting runs with the machine's module, and adds the findings to `stranded`.
    fn find(machine: &mut Machine, mut stranded: Self) -> Result<Self, OfflineError> {
        let (mut after, mut limit) = (String::new(), BATCH_RUNS);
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
                    Batch { faults: vec![format!("run {}: {why}", json!(last))], last, changes: None }
                }
                batch => batch?,
            };
            stranded.count += faults.len();
            stranded.examples.extend(faults);
            stranded.examples.truncate(EXAMPLES_MAX);
            changes.iter().flatten().for_each(|change| stranded.add_change(change));
            let Some(last) = last else { return Ok(stranded) };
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
