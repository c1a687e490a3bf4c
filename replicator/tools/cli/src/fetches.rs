//! `replicator fetches`: lists or aborts the module's pending outbound HTTP requests, or releases them after a restore
//! has paused them.

use std::collections::HashMap;

use anyhow::Context as _;
use clap::Args;
use replicator_proto::replicator::v1::{self as pb, NodeState};
use replicator_types::FetchId;
use serde_json::{Value, json};

use super::{
    ClusterArgs, Failure, output,
    status::{answers, not_ready, warn_if_old},
    timers,
};

const HELD_ADVICE: &str = "all requests are held since a restore or recovery. A server that honours Idempotency-Key ignores those whose key \
    it knows. End the others that were sent before with --give-up, then --release the rest\n";

const UNREPEATABLE_NOTE: &str = "at most once: it isn't sent again, and ends with an error";

#[derive(Debug, Args)]
#[command(after_help = "\
The cluster repeats a request until the server responds, or the request's time is over. If you give a request up, the module gets an \
error as the response. The server may have received the request before.")]
pub struct FetchesArgs {
    /// End these requests, by the ids in the list
    #[arg(long, value_name = "ID,…", value_delimiter = ',')]
    give_up: Vec<FetchId>,
    /// End all requests in the list
    #[arg(long, conflicts_with = "give_up")]
    give_up_all: bool,
    /// Send the requests that are held since a restore or recovery, and all later ones
    #[arg(long, conflicts_with_all = ["give_up", "give_up_all"])]
    release: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

pub(super) async fn run(
    FetchesArgs { mut give_up, give_up_all, release, cluster }: FetchesArgs,
) -> Result<(), Failure> {
    let (client, nodes) = cluster.find_nodes(None).await?;
    // Only the primary knows why attempts have failed.
    let mut replicas: Vec<_> = answers(&nodes).filter(|(_, status)| !status.witness).collect();
    replicas.sort_by_key(|(_, status)| (not_ready(status).is_some(), status.state() != NodeState::Primary));
    let (endpoint, status) = replicas.first().context("no replica responds")?;
    warn_if_old(status, cluster.format());
    let mut admin = client.admin(endpoint).await?;
    if release {
        let list = admin.list_fetches(pb::ListFetchesRequest {}).await?.into_inner();
        let released = admin.release_fetches(pb::ReleaseFetchesRequest {}).await?.into_inner();
        let text = match released.released {
            true => format!("requests to other servers are sent again\n{}", describe_unrepeatable(&list.fetches)),
            false => "no requests were held\n".to_owned(),
        };
        return cluster.print(json!(released), || text + &describe_blocked(&list.fetches));
    }
    if give_up.is_empty() {
        let list = admin.list_fetches(pb::ListFetchesRequest {}).await?.into_inner();
        if !give_up_all {
            // Ignore errors: listing must also work without a quorum, and for modules that don't expose their timers.
            let ids: Vec<_> = list.fetches.iter().map(|fetch| fetch.timer_id).collect();
            let calls = match not_ready(status) {
                None => timers::find_waiting(&mut admin, &ids, client.deadline()).await.unwrap_or_default(),
                Some(_) => HashMap::new(),
            };
            return cluster.print(list_json(&list, &calls), || {
                table(&list.fetches, &calls)
                    + &describe_blocked(&list.fetches)
                    + if list.held { HELD_ADVICE } else { "" }
            });
        }
        give_up = list.fetches.iter().map(|fetch| FetchId::try_from(&fetch.fetch_id[..])).collect::<Result<_, _>>()?;
    }
    let mut ended = Vec::new();
    for id in give_up {
        let request = pb::GiveUpFetchRequest { fetch_id: id.0.to_vec().into() };
        ended.push((id.to_string(), admin.give_up_fetch(request).await?.into_inner().given_up));
    }
    let rows: Vec<_> = ended.iter().map(|(id, given_up)| json!({ "fetch_id": id, "given_up": given_up })).collect();
    cluster.print(json!({ "fetches": rows }), || {
        let line = |(id, given_up): &(String, bool)| match given_up {
            true => format!("{id} is given up\n"),
            false => format!("{id} has a response already, or never existed\n"),
        };
        ended.iter().map(line).collect()
    })
}

/// Returns `list` as JSON, and adds to each fetch the timer call that will receive its response. `calls` is keyed by
/// timer id.
fn list_json(list: &pb::ListFetchesResponse, calls: &HashMap<u64, String>) -> Value {
    let mut json = json!(list);
    for (index, fetch) in list.fetches.iter().enumerate() {
        json["fetches"][index]["timer_call"] = json!(calls.get(&fetch.timer_id));
    }
    json
}

/// Lists the at-most-once requests, which `fetches --release` ends instead of sending them. Empty if there are none.
fn describe_unrepeatable(fetches: &[pb::Fetch]) -> String {
    let ended: Vec<_> = fetches.iter().filter(|fetch| fetch.unrepeatable).cloned().collect();
    if ended.is_empty() {
        return String::new();
    }
    format!("except for these, which may have been sent before:\n{}", table(&ended, &HashMap::new()))
}

/// Returns advice about the fetches that stay paused because the node lacks their host or a secret. Empty if there are
/// none.
fn describe_blocked(fetches: &[pb::Fetch]) -> String {
    let mut blocked = fetches.iter().filter(|fetch| fetch.blocked);
    let Some(first) = blocked.next() else { return String::new() };
    format!(
        "requests that stay held after a release: {}. The first one: {}. Add what is missing to each node and restart it, \
         or end them with --give-up\n",
        1 + blocked.count(),
        output::escape(&first.failure)
    )
}

fn table(fetches: &[pb::Fetch], calls: &HashMap<u64, String>) -> String {
    if fetches.is_empty() {
        return "no request is waiting for a response\n".to_owned();
    }
    let mut table = output::table(&["id", "log index", "age", "request", "failed", "last failure"]);
    for fetch in fetches {
        let pb::Fetch { fetch_id, log_index, age_ms, method, url, failed_attempts, failure, .. } = fetch;
        let call = calls.get(&fetch.timer_id).map_or("", String::as_str);
        let mut lines = vec![output::escape(&format!("{method} {url}"))];
        for (name, text) in [("for", call), ("body", &fetch.body), ("key", &fetch.idempotency_key)] {
            lines.extend((!text.is_empty()).then(|| format!("{name}: {}", output::escape(text))));
        }
        lines.extend(fetch.unrepeatable.then(|| UNREPEATABLE_NOTE.to_owned()));
        table.add_row([
            output::hex(fetch_id),
            log_index.to_string(),
            format!("{} s", age_ms / 1_000),
            lines.join("\n"),
            failed_attempts.to_string(),
            output::escape(failure),
        ]);
    }
    output::table_text(&mut table)
}
