//! Prints the state that a replay has reached.

use std::time::{Duration, Instant};

use anyhow::anyhow;
use replicator_machine::{AppliedEntry, Entry, Machine, QueryOutcome};
use replicator_offline::{History, ModuleState, OfflineError, Packed, ReadableState, Replay, Tally, client_response};
use replicator_types::{LogIndex, Position};
use serde::Serialize;
use serde_json::{Value, json};

use super::ReplayArgs;
use crate::{
    Failure,
    call::print::{readable, with_bytes},
    output::{self, Format},
};

/// Applies the entries up to `until`, calling `each` after each entry. `what` labels the progress bar. Returns the
/// elapsed time.
pub(crate) fn run(
    replay: &mut Replay<'_>,
    until: LogIndex,
    what: &'static str,
    each: impl FnMut(&mut Machine, Position, Option<(&Entry, &AppliedEntry)>) -> Result<(), OfflineError>,
) -> Result<Duration, Failure> {
    let from = replay.next();
    let bar = output::bar(what, (until.0 + 1).saturating_sub(from.0), output::ENTRIES);
    let began = Instant::now();
    replay.run(until, &mut |at| bar.set_position(at.0 - from.0), each)?;
    Ok(began.elapsed())
}

pub(crate) fn rate(count: u64, took: Duration) -> f64 {
    count as f64 / took.as_secs_f64().max(1e-9)
}

pub(crate) fn tally_json(tally: &Tally) -> Value {
    json!({
        "entries": tally.entries(),
        "kinds": tally.kinds().collect::<std::collections::BTreeMap<_, _>>(),
        "outcomes": tally.outcomes().collect::<std::collections::BTreeMap<_, _>>(),
        "pushes": tally.pushes,
        "push_bytes": tally.push_bytes,
        "request_bytes": tally.request_bytes,
    })
}

/// Formats counts, such as `request 3, tick 1`.
pub(crate) fn counts<'a>(counts: impl Iterator<Item = (&'a str, u64)>) -> String {
    let counts: Vec<String> = counts.map(|(what, count)| format!("{what} {count}")).collect();
    if counts.is_empty() { "nothing".to_owned() } else { counts.join(", ") }
}

/// The result of a replay in JSON.
#[derive(Serialize)]
struct WithState<'a> {
    #[serde(flatten)]
    told: Value,
    #[serde(skip_serializing_if = "Option::is_none")]
    state: Option<Packed<'a>>,
}

/// Prints the position, the state, and the answers to the queries.
pub(super) fn print(
    args: &ReplayArgs,
    mut replay: Replay<'_>,
    took: Duration,
    answers: &[QueryOutcome],
) -> Result<(), Failure> {
    let mut told = state_json(&mut replay, took);
    if let Some(file) = &args.export {
        told["exported"] = file.display().to_string().into();
    }
    let (history, tally) = (replay.history(), replay.tally().clone());
    let applied = replay.machine().applied().map(|at| at.index);
    let state = args.state.then(|| readable_state(replay, args.cluster.output.output)).transpose()?;
    let state = state.as_ref().map(ReadableState::value);
    let answers = args.query.iter().zip(answers);
    match args.cluster.output.output {
        Format::Json => {
            told["queries"] = answers.map(|(request, outcome)| answer_json(request, outcome)).collect();
            output::print_large_json(&WithState { told, state })?;
        }
        Format::Table => {
            told["applied"] = format!("{} entries: {}", tally.entries(), counts(tally.kinds())).into();
            told["outcomes"] = counts(tally.outcomes()).into();
            told["pushes"] = tally.pushes.into();
            output::print_text(crate::snapshot::images::fields(&told))?;
            state.as_ref().map(output::print_large_json).transpose()?;
            for (request, outcome) in answers {
                output::print_text(format_args!("{request}\n  {}", answer_text(outcome).replace('\n', "\n  ")))?;
            }
            note_uncommitted_entries(history, applied);
        }
    }
    Ok(())
}

/// Exports and decodes the replayed state. Drops the state machine before decoding, to save memory.
fn readable_state(replay: Replay<'_>, format: Format) -> Result<ReadableState, Failure> {
    let state = module_state(replay)?;
    if state.database().is_some() {
        output::print_remark(format, "the state is shown without its tables: `replicator sql` and `export` read them");
    }
    decode_state(&state)
}

/// Has the module export the replayed state, and then drops the state machine.
pub(crate) fn module_state(mut replay: Replay<'_>) -> Result<ModuleState, Failure> {
    let bar = output::bar("reading the state", 0, "{prefix} {spinner} {bytes}");
    match replay.module_state(&mut |bytes| bar.set_position(bytes)) {
        Err(OfflineError::ModuleRefused(why)) => Err(anyhow!("the module can't write its state: {why}").into()),
        state => Ok(state?),
    }
}

/// Decodes a module's exported state for display as JSON, without its SQL tables.
pub(crate) fn decode_state(state: &ModuleState) -> Result<ReadableState, Failure> {
    let own_form = "this module keeps its state in a form of its own, which can't be read as JSON: that is for services, \
                    and for modules that show their records";
    state.readable()?.ok_or_else(|| Failure::Usage(own_form.into()))
}

/// Prints a note about entries that aren't known to be committed.
fn note_uncommitted_entries(history: &dyn History, applied: Option<LogIndex>) {
    let (last, committed) = (history.last().map(|last| last.index), history.committed());
    let from = committed.map_or(LogIndex(0), LogIndex::next);
    let what = if applied > committed {
        format!("entries from {from} on were applied, although they aren't known to be committed")
    } else if last > committed && applied == committed {
        let last = last.unwrap_or_default();
        format!(
            "this log also has the entries {from} to {last}, which aren't known to be committed; --to-end applies them"
        )
    } else {
        return;
    };
    output::print_remark(Format::Table, &what);
}

fn state_json(replay: &mut Replay<'_>, took: Duration) -> Value {
    let (history, tally) = (replay.history(), replay.tally().clone());
    let image = replay.image().map(|image| image.index.0);
    let machine = replay.machine();
    let (position, stats) = (machine.applied().unwrap_or_default(), machine.stats());
    json!({
        "cluster_id": machine.genesis().map(|genesis| genesis.cluster.to_string()),
        "module_sha256": machine.active_module().map(|module| module.to_string()),
        "module": stats.module_description,
        "engine": machine.engine(),
        "lineage": machine.lineages().last().map(ToString::to_string),
        "began_with_image": image,
        "log_index": position.index.0,
        "epoch": position.epoch.0,
        "committed_log_index": history.committed().map(|at| at.0),
        "last_log_index": history.last().map(|at| at.index.0),
        "state_digest": machine.digest().to_string(),
        "state_hash": machine.state_hash().to_string(),
        "sessions": stats.sessions,
        "memory_bytes": stats.memory_bytes,
        "traps": stats.traps,
        "applied": tally_json(&tally),
        "seconds": (took.as_secs_f64() * 1e3).round() / 1e3,
        "entries_per_second": rate(tally.entries(), took).round(),
        "requests_per_second": rate(tally.requests(), took).round(),
    })
}

pub(super) fn answer_json(request: &str, outcome: &QueryOutcome) -> Value {
    let asked = json!({ "query": request });
    match outcome {
        QueryOutcome::Answered { result, .. } => match client_response(result) {
            Ok(response) => with_bytes(asked, "response", response),
            Err(trap) => {
                json!({ "query": request, "error": { "reason": "MODULE_TRAPPED", "message": trap.to_string() } })
            }
        },
        QueryOutcome::Refused(refusal) => json!({ "query": request, "error": { "message": refusal.to_string() } }),
    }
}

pub(super) fn answer_text(outcome: &QueryOutcome) -> String {
    match outcome {
        QueryOutcome::Answered { result, .. } => match client_response(result) {
            Ok(response) => readable(response, false),
            Err(trap) => output::escape_lines(&format!("the module trapped: {trap}")),
        },
        QueryOutcome::Refused(refusal) => format!("rejected: {refusal}"),
    }
}
