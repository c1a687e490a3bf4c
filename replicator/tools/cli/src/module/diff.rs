//! `replicator module diff`: applies the same part of a real log to the active module and to a new one, and compares
//! the results.

use std::{
    ops::RangeInclusive,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use clap::Args;
use replicator_machine::keep_memory_once;
use replicator_offline::{
    CostliestCall, History, ShownEntry,
    module_comparison::{DifferenceKind, DifferingEntry, ModuleComparison, StateComparison, compare_modules},
};
use replicator_types::LogIndex;
use serde_json::{Value, json};

use super::{
    differing_parts::DifferingParts,
    losses::{VERSION_ADVICE, changed_past_text, losses_json, losses_text, stranded_text},
    online::{Reach, Replica},
};
use crate::{
    ClusterArgs, Failure, init,
    output::{self, Format},
    replay::{
        self,
        examples::{entry_text, outcome_json, preview},
        source::{Source, on_machine_thread},
        state::{counts, rate, tally_json},
    },
};

#[derive(Debug, Args)]
#[command(
    mut_arg("endpoints", |arg| arg.required(false).required_unless_present("data_dir").help(
        "Client addresses of one or more nodes of a running cluster: a replica's newest image and the log after it are compared here"
    )),
    after_help = "The new module takes over the logical state as in an activation, and gets the same entries as the active one. Prints the
requests with different results: another response, a trap, or other pushes. Requests that only the new version supports are
among them, and are no errors. Also names the data that an activation would lose, and the waiting runs that it would strand.
Exit code 0 even if there are differences or losses, and 1 if the module would be rejected.

In a running cluster only one replica is read, preferably not the primary. This uses at most a tenth of one of its cores.

Examples:
  replicator module diff new.wasm --data-dir /var/lib/replicator/n1
  replicator module diff new.wasm --endpoints 10.0.0.1:7101,10.0.0.2:7101"
)]
pub struct DiffArgs {
    /// The new module
    #[arg(value_name = "FILE.wasm")]
    module: PathBuf,
    /// A stopped node's data directory, a saved snapshot, or a fixture
    #[arg(long, value_name = "DIR|FILE", conflicts_with = "node")]
    data_dir: Option<PathBuf>,
    /// With --endpoints: the node to read from. Default: a replica that isn't the primary
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
    /// Stop after the entry with this index
    #[arg(long, value_name = "N")]
    until: Option<u64>,
    /// Compare only the last N entries
    #[arg(long, value_name = "N")]
    last: Option<u64>,
    /// Include the entries at the end of the log that aren't known to be committed
    #[arg(long, requires = "data_dir")]
    to_end: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

pub(super) async fn run(args: DiffArgs) -> Result<(), Failure> {
    let format = args.cluster.output.output;
    let source = match &args.data_dir {
        Some(path) => Source::open(path, format)?,
        None => {
            let replica = Replica::choose(&args.cluster, args.node.as_deref()).await?;
            let reach = args.until.map_or(Reach::NewestImage, |until| Reach::Index(LogIndex(until)));
            Source::Log(Box::new(replica.download(reach).await?))
        }
    };
    let until = replay::last_entry_to_apply(source.history(), args.until.map(LogIndex), args.to_end)?;
    let from = LogIndex(args.last.map_or(0, |last| until.0.saturating_sub(last)));
    compare(source.history(), &args.module, from..=until, format)
}

/// Replays `entries` with both the recorded module and the module file `module`, and prints the differences.
pub(crate) fn compare(
    history: &dyn History,
    module: &Path,
    entries: RangeInclusive<LogIndex>,
    format: Format,
) -> Result<(), Failure> {
    let module = init::read_module(module, format)?;
    keep_memory_once();
    let (compared, took) = on_machine_thread(|| {
        let bar = output::bar("comparing", entries.end().0 + 1, output::ENTRIES);
        let (mut began, mut reached) = (Instant::now(), Instant::now());
        let mut progress = |at: LogIndex| {
            reached = Instant::now();
            bar.set_position(at.0);
        };
        let compared = compare_modules(history, module.into(), entries, &mut progress, &mut || began = Instant::now())?;
        Ok((compared, reached.saturating_duration_since(began)))
    })?;
    compared.notes.iter().for_each(|note| output::print_remark(format, note));
    if compared.tally.requests() == 0 {
        let note = format!(
            "no response was compared, because there is no request after entry {} and up to entry {}. A comparison \
             begins at the newest image or activation, and needs calls after that",
            compared.from.index, compared.to.index
        );
        output::print_remark(format, &note);
    }
    output::print(format, compared_json(&compared, took), || text(&compared, took))
}

pub(super) fn text(compared: &ModuleComparison, took: Duration) -> String {
    let ModuleComparison { from, to, old, new, state_bytes, tally, traps, differences, states, takeover, .. } =
        compared;
    let told = DifferenceKind::ALL
        .into_iter()
        .map(|kind| (kind.name(), differences.count(kind)))
        .filter(|(_, count)| *count > 0);
    let results = match differences.total() {
        0 => "every response and push is the same".to_owned(),
        total => format!("{total} of {} entries differ: {}", tally.entries(), counts(told)),
    };
    let state = match states {
        StateComparison::Equal { bytes } => {
            format!(
                "the new module has the same state, whether it takes over before or after these entries: {}",
                output::bytes(*bytes)
            )
        }
        StateComparison::Differ { old_bytes, new_bytes, at } => {
            let place = match compared.state_differences.as_ref().map(|found| (&found.tables[..], found.total)) {
                None => format!("from byte {at} on: {new_bytes} bytes against {old_bytes}"),
                Some(([], 0)) => "but in none of the application's own values".to_owned(),
                Some(([], _)) => "in the values below".to_owned(),
                Some(([table], _)) => format!("in the table {}", output::escape(table)),
                Some((tables, _)) => format!("in the tables {}", output::escape(&tables.join(", "))),
            };
            format!("the new module has another state if it takes over before these entries than after them, {place}")
        }
        StateComparison::Refused(refusal) => format!("the state at the end can't be taken over: {refusal}"),
    };
    let swap = match states {
        StateComparison::Refused(_) => String::new(),
        _ => format!(
            "swap:    an activation would stop the state machine for about {:.1} ms\n",
            takeover.as_secs_f64() * 1e3
        ),
    };
    let heading = "if the new module had run these entries, which an activation doesn't do, these values would differ";
    let values = compared.state_differences.as_ref().map(|values| replay::changes::state_text(values, heading));
    let values = values.unwrap_or_default();
    let fuel = compared.costliest_call.as_ref().map(|costliest| format!("fuel:    {costliest}\n")).unwrap_or_default();
    let losses = match (states, compared.losses.list.is_empty()) {
        (StateComparison::Refused(_), _) => String::new(),
        (_, true) => "data:    an activation would keep all of it\n".to_owned(),
        (_, false) => format!("data:    an activation would lose:\n{}", losses_text(&compared.losses)),
    };
    let runs =
        stranded_text(&compared.stranded).into_iter().chain(changed_past_text(&compared.stranded, VERSION_ADVICE));
    let runs: String = runs.map(|runs| format!("runs:    {runs}\n")).collect();
    let mut text = format!(
        "active:  {} ({})
new:     {} ({})
over:    the state after entry {}, of which the new one took over {}, and the entries up to {}: {}
traps:   {} in the active one, {} in the new one
speed:   {:.0} requests/s
{fuel}{runs}results: {results}
state:   {state}
{values}{losses}{swap}",
        old.1,
        old.0,
        new.1,
        new.0,
        from.index,
        output::bytes(*state_bytes),
        to.index,
        counts(tally.kinds()),
        traps.0,
        traps.1,
        rate(tally.requests(), took)
    );
    for (example, shown) in differences.examples().iter().zip(&compared.shown_examples) {
        let (kind, position) = (example.kind.name(), example.position);
        text += &format!("\n{kind} at entry {position}: {}\n", entry_text(&example.entry, &shown[1].entry));
        text += &differing_parts(example, shown).text();
    }
    let left_out = differences.total() - differences.examples().len() as u64;
    if left_out > 0 {
        text += &format!("\nentries that differ too: {left_out}; `module diff --last N` compares only the last ones\n");
    }
    text
}

fn differing_parts(example: &DifferingEntry, shown: &[ShownEntry; 2]) -> DifferingParts {
    DifferingParts::new([&example.old, &example.new], shown.each_ref().map(|shown| &shown.applied))
}

pub(super) fn costliest_json(costliest: &CostliestCall) -> Value {
    let (request, fuel) = (costliest.method().unwrap_or_else(|| preview(&costliest.request)), costliest.fuel);
    json!({ "request": request, "fuel": fuel.used, "fuel_limit": fuel.limit, "text": costliest.to_string() })
}

fn compared_json(compared: &ModuleComparison, took: Duration) -> Value {
    let ModuleComparison { from, to, old, new, state_bytes, tally, traps, differences, states, takeover, .. } =
        compared;
    let counts: serde_json::Map<String, Value> =
        DifferenceKind::ALL.into_iter().map(|kind| (kind.name().to_owned(), differences.count(kind).into())).collect();
    let example = |(example, shown): (&DifferingEntry, &[ShownEntry; 2])| {
        let parts = differing_parts(example, shown);
        json!({
            "kind": example.kind.name(),
            "log_index": example.position.index.0,
            "epoch": example.position.epoch.0,
            "entry": entry_text(&example.entry, &example.entry),
            "shown_entry": entry_text(&example.entry, &shown[1].entry),
            "differing_parts": parts.json(),
            "differing_parts_left_out": parts.left_out,
            "active": outcome_json(&example.old),
            "new": outcome_json(&example.new),
        })
    };
    json!({
        "active": { "module": old.1, "module_sha256": old.0.to_string(), "traps": traps.0 },
        "new": { "module": new.1, "module_sha256": new.0.to_string(), "traps": traps.1 },
        "from_log_index": from.index.0,
        "to_log_index": to.index.0,
        "state_bytes": state_bytes,
        "applied": tally_json(tally),
        "differing": differences.total(),
        "differences": counts,
        "examples": differences.examples().iter().zip(&compared.shown_examples).map(example).collect::<Vec<_>>(),
        "state": match states {
            StateComparison::Equal { bytes } => json!({ "equal": true, "bytes": bytes }),
            StateComparison::Differ { old_bytes, new_bytes, at } => {
                json!({ "equal": false, "active_bytes": old_bytes, "new_bytes": new_bytes, "differs_at": at })
            }
            StateComparison::Refused(refusal) => json!({ "equal": false, "refused": refusal.to_string() }),
        },
        "state_differences": compared.state_differences.as_ref().map(replay::changes::state_json),
        "losses": losses_json(&compared.losses),
        "stranded_runs": compared.stranded,
        "migrates": compared.losses.migrates,
        "dearest_call": compared.costliest_call.as_ref().map(costliest_json),
        "swap_us": (!matches!(states, StateComparison::Refused(_))).then_some(takeover.as_micros() as u64),
        "requests_per_second": rate(tally.requests(), took).round(),
    })
}
