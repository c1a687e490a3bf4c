//! `replicator timers`: lists the timers of a service, and ends some.
//!
//! The timers are in the module's state. The module itself lists and ends them, for a user that only operators can act
//! as (`docs/reference/guest-abi.md`).

use std::{collections::HashMap, time::Duration};

use anyhow::{Context as _, bail};
use bytes::Bytes;
use clap::Args;
use replicator_machine::{Machine, QueryOutcome, RequestResult, description::word};
use replicator_proto::replicator::v1 as pb;
use replicator_types::User;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::json;
use tonic::{Request, Status};

use super::{
    ClusterArgs, Failure,
    module::nodes::{Admin, Nodes},
    output,
    snapshot::online::choose,
    status::answers,
};

/// The reserved user whose calls can list and end a module's timers.
pub(crate) const OPERATOR: &str = replicator_offline::TIMERS_USER;

#[derive(Debug, Args)]
#[command(after_help = "\
Lists the timers whose last run has failed, then the repeated ones, and then the others in the order in which they are due. An ended \
timer is gone as if the service had cancelled it, so the service can set it again. A timer whose schedule stands in the code \
can't be ended.")]
pub struct TimersArgs {
    /// End these timers, by the ids in the list
    #[arg(long, value_name = "ID,…", value_delimiter = ',', conflicts_with_all = ["method", "limit"])]
    end: Vec<u64>,
    /// List only the timers of this method
    #[arg(long, value_name = "NAME")]
    method: Option<String>,
    /// List at most this many timers, up to 1000
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u16).range(1..=1_000))]
    limit: u16,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct TimerList {
    /// Number of the matching timers, including those beyond the limit.
    total: u64,
    timers: Vec<Timer>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Timer {
    id: u64,
    /// The timer's call as JSON, possibly truncated.
    call: String,
    /// When the timer is due, in microseconds since 1970. None while it waits for an HTTP response.
    due_us: Option<i64>,
    every_us: Option<u64>,
    schedule: Option<String>,
    /// Number of consecutive failed runs.
    failures: u32,
    failure: Option<String>,
}

impl Timer {
    /// Whether this is the timer with which the workflow runtime deletes old runs. A failing one doesn't count, because
    /// it may be left over from a module that had workflows.
    fn is_needed_by_runtime(&self) -> bool {
        self.call.starts_with(r#"{"$forget_runs""#) && self.failures == 0
    }
}

pub(super) async fn run(TimersArgs { end, method, limit, cluster }: TimersArgs) -> Result<(), Failure> {
    let (client, nodes) = cluster.find_nodes(None).await?;
    choose(&nodes, None)?; // Fails with advice if no replica is reachable.
    let has_timers = answers(&nodes).any(|(_, status)| word(&status.module_description, "timers") == Some("1"));
    let replicas = || Nodes::new(client.clone(), client.deadline());
    // List the timers even for `--end`, to check that the module supports these calls. Another module could mistake
    // them for its own requests.
    let mut list = TimerList::default();
    if has_timers {
        let selection = match end.is_empty() {
            true => json!({ "method": method, "limit": limit }),
            false => json!({ "method": null, "ids": end, "limit": 1_000 }),
        };
        let request: Bytes = json!({ "$timers": selection }).to_string().into();
        let ask = async |mut admin: Admin| {
            let mut query = Request::new(pb::QueryAsRequest { user: OPERATOR.to_owned(), request: request.clone() });
            query.set_timeout(client.deadline());
            admin.query_as(query).await
        };
        list = read(&replicas().call(ask).await?.into_inner().response)?;
    }
    if end.is_empty() {
        return cluster.print(json!(list), || table(&list));
    }
    if let Some(timer) = list.timers.iter().find(|timer| end.contains(&timer.id) && timer.is_needed_by_runtime()) {
        let why = format!("timer {} deletes the old runs of workflows, and can't be ended", timer.id);
        return Err(Failure::Usage(why));
    }
    let mut ended = Vec::new();
    for id in end {
        let request: Bytes = json!({ "$end_timer": { "id": id } }).to_string().into();
        // Retry only `NotReady` rejections. After a lost response, a retry would wrongly report that the timer had
        // already ended.
        let ask = async |mut admin: Admin| {
            let mut request =
                Request::new(pb::ExecuteAsRequest { user: OPERATOR.to_owned(), request: request.clone() });
            request.set_timeout(client.deadline());
            match admin.execute_as(request).await {
                Err(status) if is_not_ready(&status) => Err(status),
                answer => Ok(answer),
            }
        };
        let existed = has_timers && {
            let done = replicas().call(ask).await?.with_context(|| format!("timer {id} may or may not have ended"))?;
            read(&done.into_inner().response)?
        };
        ended.push((id, existed));
    }
    let rows: Vec<_> = ended.iter().map(|(id, ended)| json!({ "id": id, "ended": ended })).collect();
    cluster.print(json!({ "timers": rows }), || {
        let line = |(id, ended): &(u64, bool)| match ended {
            true => format!("timer {id} has ended\n"),
            false => format!("timer {id} was over already, or never existed\n"),
        };
        ended.iter().map(line).collect()
    })
}

/// Maps each timer in `ids` that waits for an HTTP response to its call.
pub(crate) async fn find_waiting(
    admin: &mut Admin,
    ids: &[u64],
    timeout: Duration,
) -> anyhow::Result<HashMap<u64, String>> {
    let mut calls = HashMap::new();
    for ids in ids.chunks(1_000) {
        let request = json!({ "$timers": { "method": null, "ids": ids, "limit": 1_000 } }).to_string().into();
        let mut query = Request::new(pb::QueryAsRequest { user: OPERATOR.to_owned(), request });
        query.set_timeout(timeout);
        let TimerList { timers, .. } = read(&admin.query_as(query).await?.into_inner().response)?;
        calls.extend(timers.into_iter().filter(|timer| timer.due_us.is_none()).map(|timer| (timer.id, timer.call)));
    }
    Ok(calls)
}

/// Describes the timers in `machine` that are due at `now_us`. Also returns whether the list may be incomplete.
pub(crate) fn list_due(machine: &mut Machine, now_us: i64) -> (Vec<String>, bool) {
    let description = machine.stats().module_description;
    if word(&description, "timers") != Some("1") {
        return (Vec::new(), false);
    }
    let operator = User::try_from(OPERATOR.to_owned()).expect("the name is short");
    let request = json!({ "$timers": { "method": null, "limit": 1_000 } }).to_string();
    let list = match machine.query_as(Some(&operator), None, request.as_bytes()) {
        Ok(QueryOutcome::Answered { result: RequestResult::Reply(answer), .. }) => read(&answer).ok(),
        _ => None,
    };
    let Some(TimerList { total, timers }) = list else { return (Vec::new(), true) };
    // One-shot timers are listed last, by due time. So if the last listed timer is such a timer and not yet due, no due
    // timer is missing.
    let is_single = |timer: &Timer| timer.failures == 0 && timer.every_us.is_none() && timer.schedule.is_none();
    let has_all =
        timers.len() as u64 == total || timers.last().is_some_and(|last| is_single(last) && last.due_us > Some(now_us));
    let describe = |timer: &Timer| match timer.due_us.filter(|due_us| *due_us <= now_us)? {
        0 => Some(timer.call.clone()),
        due_us => Some(format!("{}, due at {}", timer.call, output::utc(due_us))),
    };
    (timers.iter().filter_map(describe).collect(), !has_all)
}

fn is_not_ready(status: &Status) -> bool {
    pb::Error::of(status).is_some_and(|error| error.reason() == pb::ErrorReason::NotReady)
}

/// Parses a module's response `{"ok": VALUE}`, and turns any other response into an error.
pub(crate) fn read<T: DeserializeOwned>(answer: &[u8]) -> anyhow::Result<T> {
    #[derive(Deserialize)]
    struct OkResponse<T> {
        ok: T,
    }
    let json: serde_json::Value = serde_json::from_slice(answer).unwrap_or_default();
    if let Some(why) = json["error"].as_str() {
        bail!("{why}");
    }
    match serde_json::from_slice(answer) {
        Ok(OkResponse { ok }) => Ok(ok),
        Err(_) if json.get("invalid").is_some() => {
            bail!("the module's SDK is too old to list timers; rebuild the module, and activate it")
        }
        Err(_) => bail!("only services list their timers; this module takes bytes, and manages its timers itself"),
    }
}

fn table(TimerList { total, timers }: &TimerList) -> String {
    if timers.is_empty() {
        return "no timer is set\n".to_owned();
    }
    let mut table = output::table(&["id", "call", "due", "repeated", "failed", "last failure"]);
    for Timer { id, call, due_us, every_us, schedule, failures, failure } in timers {
        // A module swap resets a failed timer's due time to 0, so that it runs at once.
        let due = |due_us| if due_us == 0 { "now".to_owned() } else { output::utc(due_us) };
        table.add_row([
            id.to_string(),
            output::escape(call),
            due_us.map_or_else(|| "when its request is answered".to_owned(), due),
            schedule.as_deref().map(output::escape).or(every_us.map(period)).unwrap_or_default(),
            failures.to_string(),
            output::escape(failure.as_deref().unwrap_or_default()),
        ]);
    }
    match total.saturating_sub(timers.len() as u64) {
        0 => output::table_text(&mut table),
        more => format!("{}and {more} more; --method and --limit select others\n", output::table_text(&mut table)),
    }
}

/// Describes a period in the largest unit of which it is a multiple.
fn period(every_us: u64) -> String {
    let units = [("d", 86_400_000_000), ("h", 3_600_000_000), ("min", 60_000_000), ("s", 1_000_000), ("ms", 1_000)];
    let (unit, unit_us) = units.into_iter().find(|(_, unit_us)| every_us.is_multiple_of(*unit_us)).unwrap_or(("µs", 1));
    format!("every {} {unit}", every_us / unit_us)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_escapes_texts_and_counts_the_timers_beyond_the_limit() {
        let timers = json!([
            { "id": 7, "call": "clean", "due_us": 0, "every_us": 5_400_000_000_u64, "failures": 2, "failure": "\u{1b}[2J" },
            { "id": 8, "call": "sent", "failures": 0 },
        ]);
        let text = table(&read(json!({ "ok": { "total": 5, "timers": timers } }).to_string().as_bytes()).unwrap());
        assert!(["every 90 min", "is answered", "and 3 more"].iter().all(|part| text.contains(part)), "{text}");
        assert!(!text.contains("\u{1b}[2J"), "{text}");
    }

    #[test]
    fn module_of_an_earlier_sdk_gets_advice() {
        let error = read::<TimerList>(br#"{"invalid":"there is no method \"$timers\""}"#).unwrap_err();
        assert!(error.to_string().contains("rebuild the module"), "{error}");
    }

    #[test]
    fn module_of_bytes_is_not_told_to_rebuild() {
        let error = read::<TimerList>(b"\x0a\x02no").unwrap_err();
        assert!(error.to_string().starts_with("only services"), "{error}");
    }
}
