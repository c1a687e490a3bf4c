//! Finds the suspended workflow runs that a new module can't resume, and the stored values of runs that its types drop.
//! The module itself replays the journals, in privileged queries (`docs/reference/guest-abi.md`).

use std::collections::{BTreeMap, BTreeSet};

use replicator_machine::{Machine, QueryOutcome, RequestResult, description::word};
use replicator_types::User;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::{Value, json};

use crate::{FuelUse, Loss, LossKind, OfflineError};

/// The privileged user that may query a module's workflow runs.
pub const WORKFLOWS_USER: &str = "operator:workflows";
const EXAMPLES_MAX: usize = 10;
/// Maximum number of dropped fields that are named.
const LABELS_MAX: usize = 50;
/// Maximum number of workflow runs replayed per query. Batches shrink if they exceed the fuel limit.
const BATCH_RUNS: usize = 128;

/// Returns true if the module with this `description` has workflows, and so supports queries by [`WORKFLOWS_USER`].
#[must_use]
pub fn has_workflows(description: &str) -> bool {
    word(description, "workflows") == Some("1")
}

/// Suspended workflow runs that a new module can't resume, or whose past calls it would have made differently.
#[derive(Debug, Default, Serialize)]
pub struct StrandedRuns {
    pub count: usize,
    /// Descriptions (run, step, line and reason) of the first `EXAMPLES_MAX` runs that can't resume.
    pub examples: Vec<String>,
    /// Past requests and writes of resumable runs that the new module would make with different values, keyed by
    /// `WORKFLOW: FILE:LINE: CALL`.
    pub changed_calls: BTreeMap<String, ChangedRuns>,
    /// [`Change::digest`] of each run in `changed_calls`, by run id.
    #[serde(skip)]
    digests: BTreeMap<String, String>,
    /// The stored values that the module's types drop, by run id.
    #[serde(skip)]
    drops: BTreeMap<String, DroppedValues>,
    /// The ids of the runs that have stored too many values to search them for losses.
    #[serde(skip)]
    unsearched: BTreeSet<String>,
}

/// The stored values of one run, waiting or done, that are lost when a module decodes them with its types.
#[derive(Debug, Deserialize)]
struct DroppedValues {
    run: String,
    workflow: String,
    fields: Vec<DroppedField>,
}

/// A field that one read of a run drops, in one or more rows.
#[derive(Debug, Deserialize)]
struct DroppedField {
    /// A text such as `the field to.phone of the arguments`.
    label: String,
    /// An id for each prefix of the field's path, and last for the field itself. They are the same in all versions.
    ids: Vec<u32>,
    /// The start and the end of each range of rows.
    ranges: Vec<(u32, u32)>,
}

impl DroppedField {
    fn rows(&self) -> impl Iterator<Item = u32> {
        self.ranges.iter().flat_map(|&(start, end)| start..end)
    }

    /// Returns the field's own id with each row.
    fn values(&self) -> impl Iterator<Item = (u32, u32)> {
        self.ids.last().into_iter().flat_map(|id| self.rows().map(|row| (*id, row)))
    }
}

/// The workflow runs whose journaled call has different values than the new module produces on replay.
#[derive(Debug, Default, Serialize)]
pub struct ChangedRuns {
    pub count: usize,
    /// Ids of the first `EXAMPLES_MAX` runs.
    pub examples: Vec<String>,
}

#[derive(Deserialize)]
struct Change {
    run: String,
    workflow: String,
    calls: Vec<String>,
    /// Hash of the calls' new values. Absent from the response of a module that was built with release 0.8.
    digest: Option<String>,
}

#[derive(Default, Deserialize)]
struct Batch {
    /// Id of the batch's last run, the cursor for the next batch. `None` if the batch is empty.
    last: Option<String>,
    faults: Vec<String>,
    /// Absent from the response of a stored module that doesn't compare values.
    #[serde(default)]
    changes: Vec<Change>,
    /// Absent from the response of a module that was built with release 0.8.
    #[serde(default)]
    drops: Vec<DroppedValues>,
}

/// The suspended workflow runs, listed before a module swap.
pub(crate) struct WaitingRuns {
    pub(crate) all: StrandedRuns,
    /// True if any run is stored, waiting or ended.
    pub(crate) has_runs: bool,
    /// The findings under the old module, which include the changes that earlier swaps have made.
    before: StrandedRuns,
    /// The version of the SDK that has stored the runs.
    sdk: Option<Vec<u32>>,
}

/// Returns the major and the minor version of the active module's SDK.
fn sdk_of(machine: &Machine) -> Option<Vec<u32>> {
    word(&machine.stats().module_description, "sdk")?.split('.').take(2).map(|number| number.parse().ok()).collect()
}

impl WaitingRuns {
    pub(crate) fn list(machine: &mut Machine) -> Result<Self, OfflineError> {
        let list = match has_workflows(&machine.stats().module_description) {
            true => ask(machine, &json!({ "$runs": { "limit": EXAMPLES_MAX } }))?,
            false => Value::Null,
        };
        let (all, nothing) = (StrandedRuns::all_waiting(&list), StrandedRuns::default());
        let has_runs = list["total"].as_u64().is_some_and(|total| total > 0);
        // The new module may be the fix for an old module that can't replay its runs, so ignore that error.
        let before = has_runs.then(|| StrandedRuns::find(machine, &nothing).ok()).flatten().unwrap_or(nothing);
        Ok(Self { all, has_runs, before, sdk: sdk_of(machine) })
    }

    /// After the swap, returns a risk if runs wait and the new module has an older SDK. That SDK can replay the runs'
    /// journals, but can't tell whether it understands all their other rows, such as pending starts.
    pub(crate) fn find_risk(&self, machine: &Machine) -> Option<Loss> {
        let what = "the module has an older SDK than the waiting runs, and may drop their pending signals and starts; build \
                    its source again with this program";
        let is_older = self.all.count > 0 && sdk_of(machine) < self.sdk;
        is_older.then(|| Loss { what: what.to_owned(), kind: LossKind::Risk, count: 1, moved_to: None })
    }

    /// After the swap, returns the runs that the new module on `machine` can't resume, and the stored values of runs
    /// that it drops.
    pub(crate) fn check(self, machine: &mut Machine) -> Result<(StrandedRuns, Vec<Loss>), OfflineError> {
        if !has_workflows(&machine.stats().module_description) {
            return Ok((self.all, Vec::new()));
        }
        let found = StrandedRuns::find(machine, &self.before)?;
        let losses = found.losses_since(&self.before);
        Ok((found, losses))
    }
}

impl StrandedRuns {
    /// Returns all suspended runs as stranded, which is the outcome of a swap to a module without workflows. `list` is
    /// the response to the query `$runs`.
    fn all_waiting(list: &Value) -> Self {
        let count = list["waiting"].as_u64().unwrap_or(0) as usize;
        let runs = list["runs"].as_array().into_iter().flatten().take(count);
        let examples = runs.map(|run| {
            let workflow = run["workflow"].as_str().unwrap_or_default();
            format!("run {} of {workflow}: the module has no workflows", run["id"])
        });
        Self { count, examples: examples.collect(), ..Self::default() }
    }

    /// Sums the dropped values by workflow and label. Leaves out the values that the old module had dropped `before`
    /// the swap: the operator has accepted their loss, or the run has never read them.
    fn losses_since(&self, before: &Self) -> Vec<Loss> {
        let mut sums = BTreeMap::<String, u64>::new();
        let unsearched = &self.unsearched | &before.unsearched;
        for DroppedValues { run, workflow, fields } in self.drops.values().filter(|it| !unsearched.contains(&it.run)) {
            let old = before.drops.get(run).into_iter().flat_map(|old| &old.fields);
            let mut known = BTreeSet::from_iter(old.flat_map(DroppedField::values));
            for field in fields {
                // A version that has dropped an object has also dropped its fields.
                let count =
                    field.rows().filter(|row| !field.ids.iter().any(|id| known.contains(&(*id, *row)))).count() as u64;
                known.extend(field.values());
                let what = format!("{workflow}: {}", field.label);
                let is_named = sums.len() < LABELS_MAX || sums.contains_key(&what);
                if count > 0 {
                    *sums.entry(if is_named { what } else { format!("{workflow}: further values") }).or_default() +=
                        count;
                }
            }
        }
        let losses =
            sums.into_iter().map(|(what, count)| Loss { what, kind: LossKind::RunValues, count, moved_to: None });
        let risk = unsearched.first().map(|run| {
            let count = unsearched.len() as u64;
            let what = format!(
                "runs such as {run:?} ({count} in all) have read too much to check which values the new types drop"
            );
            Loss { what, kind: LossKind::Risk, count, moved_to: None }
        });
        losses.chain(risk).collect()
    }

    fn add_change(&mut self, Change { run, workflow, calls, digest }: &Change) {
        self.digests.extend(digest.clone().map(|digest| (run.clone(), digest)));
        for call in calls {
            let runs = self.changed_calls.entry(format!("{workflow}: {call}")).or_default();
            runs.count += 1;
            runs.examples.extend((runs.count <= EXAMPLES_MAX).then(|| run.clone()));
        }
    }

    /// Replays all waiting runs with the machine's module, and returns the findings. Leaves out the runs whose
    /// changed calls had the same new values `before` the swap.
    fn find(machine: &mut Machine, before: &Self) -> Result<Self, OfflineError> {
        let (mut stranded, mut after, mut limit) = (Self::default(), String::new(), BATCH_RUNS);
        loop {
            let Batch { last, faults, changes, drops } = match stranded.check_batch(machine, &after, limit) {
                // A trap, such as running out of fuel, aborts the whole query. Shrink the batch to isolate the
                // responsible run.
                Err(OfflineError::Runs(_)) if limit > 1 => {
                    limit = limit.div_ceil(4);
                    continue;
                }
                Err(OfflineError::Runs(why)) => {
                    let query = json!({ "$check_runs": { "after": after, "limit": 1, "replays": false } });
                    let Batch { last, .. } = ask(machine, &query)?;
                    Batch { faults: vec![format!("run {}: {why}", json!(last))], last, ..Batch::default() }
                }
                batch => batch?,
            };
            stranded.count += faults.len();
            stranded.examples.extend(faults);
            stranded.examples.truncate(EXAMPLES_MAX);
            stranded.drops.extend(drops.into_iter().map(|values| (values.run.clone(), values)));
            let is_new = |it: &&Change| it.digest.is_none() || before.digests.get(&it.run) != it.digest.as_ref();
            for change in changes.iter().filter(is_new) {
                stranded.add_change(change);
            }
            let Some(last) = last else { return Ok(stranded) };
            let FuelUse { used, limit: fuel } = FuelUse::of(machine.last_call_fuel(), machine);
            // Grow the batch by one run if another average run would fit in the fuel limit.
            let has_spare_fuel = used + used / limit as u64 <= fuel;
            (after, limit) = (last, BATCH_RUNS.min(limit + usize::from(has_spare_fuel)));
        }
    }

    /// Replays up to `limit` runs whose ids follow `after`. Fails if that takes more than `apply_fuel`: privileged
    /// queries get more fuel, but a real workflow step wouldn't.
    ///
    /// A single run is measured again without the search for dropped values. If only that search has failed, the run is
    /// added to `unsearched`.
    fn check_batch(&mut self, machine: &mut Machine, after: &str, limit: usize) -> Result<Batch, OfflineError> {
        let mut query = json!({ "$check_runs": { "after": after, "limit": limit, "replays": true } });
        let searched = ask(machine, &query);
        let searches_drops = sdk_of(machine) >= Some(vec![0, 9]);
        if limit > 1 || !searches_drops || (searched.is_ok() && check_fuel(machine).is_ok()) {
            return searched.and_then(|batch| check_fuel(machine).map(|()| batch));
        }
        // A real step doesn't search for dropped values, so that fuel must not count against the run.
        query["$check_runs"]["skips_drops"] = true.into();
        let replayed: Batch = ask(machine, &query)?;
        check_fuel(machine)?;
        Ok(searched.unwrap_or_else(|_| {
            self.unsearched.extend(replayed.last.clone());
            replayed
        }))
    }
}

/// Fails if the last query has used more than `apply_fuel`.
fn check_fuel(machine: &Machine) -> Result<(), OfflineError> {
    let fuel = FuelUse::of(machine.last_call_fuel(), machine);
    if fuel.used > fuel.limit {
        return Err(OfflineError::Runs(format!(
            "its replay takes {:.0} % of the fuel of a call, which `replicator limits --apply-fuel` raises",
            fuel.percent()
        )));
    }
    Ok(())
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
