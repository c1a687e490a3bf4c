//! `replicator replay --changes`: shows which requests have changed a query's result.

use replicator_machine::QueryOutcome;
use replicator_offline::{CallFilter, History, OfflineError, list_calls};
use replicator_types::LogIndex;
use serde_json::json;

use super::{
    ReplayArgs, parse_queries,
    source::on_machine_thread,
    state::{answer_json, answer_text},
};
use crate::{
    Failure,
    log::requests::{call_text, caller_text},
    output,
};

/// Maximum number of listed changes. A result that contains the current time, for example, changes at every entry.
const LISTED_MAX: usize = 1_000;

/// A logged call that changed the result of a query.
struct Change {
    log_index: u64,
    time_us: i64,
    caller: String,
    request: String,
    /// Index of the query in `ReplayArgs::query`.
    query: usize,
    /// The new answer to the query.
    answer: QueryOutcome,
}

/// Replays the entries up to `until`, and sends the queries after each call.
pub(super) fn run(args: &ReplayArgs, history: &dyn History, until: LogIndex) -> Result<(), Failure> {
    let filter = CallFilter { after: args.from.map(LogIndex), ..CallFilter::default() };
    let mut changes: Vec<Change> = on_machine_thread(|| {
        let bar = output::bar("replaying", until.0 + 1, output::ENTRIES);
        let (mut queries, mut changes) = (Vec::new(), Vec::new());
        let mut latest: Vec<Option<QueryOutcome>> = vec![None; args.query.len()];
        list_calls::<Failure>(
            history,
            until,
            &filter,
            &mut |at: LogIndex| bar.set_position(at.0),
            &mut |machine, call| {
                if queries.is_empty() {
                    queries = parse_queries(args, machine, history)?;
                }
                for (query, (request, latest)) in queries.iter().zip(&mut latest).enumerate() {
                    let answer = machine.query_as(args.user.as_ref(), None, request).map_err(OfflineError::Query)?;
                    if latest.as_ref() == Some(&answer) {
                        continue;
                    }
                    *latest = Some(answer.clone());
                    // The initial result is the baseline, and not a change.
                    let Some(call) = &call else { continue };
                    changes.push(Change {
                        log_index: call.position.index.0,
                        time_us: call.time_us,
                        caller: caller_text(call),
                        request: call_text(call),
                        query,
                        answer,
                    });
                }
                Ok(())
            },
        )?;
        Ok(changes)
    })?;
    let left_out = changes.len().saturating_sub(LISTED_MAX);
    changes.drain(..left_out);
    let json = changes.iter().map(|change| {
        let mut json = answer_json(&args.query[change.query], &change.answer);
        json["log_index"] = change.log_index.into();
        json["time_us"] = change.time_us.into();
        json["user"] = change.caller.as_str().into();
        json["request"] = change.request.as_str().into();
        json
    });
    let json = json!({ "changes": json.collect::<Vec<_>>(), "left_out": left_out });
    output::print(args.cluster.output.output, json, || {
        let mut text = String::new();
        for Change { log_index, time_us, caller, request, query, answer } in &changes {
            let query = &args.query[*query];
            text += &format!(
                "{log_index}  {}  {caller}  {request}\n    {query}: {}\n",
                output::utc(*time_us),
                answer_text(answer).replace('\n', "\n    ")
            );
        }
        match left_out {
            0 => text,
            _ => text + &output::remarks([("left out", output::count(left_out, "earlier change"))]),
        }
    })
}
