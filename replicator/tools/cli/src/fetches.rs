//! `replicator fetches`: lists the module's HTTP requests to other servers, gives some up, and releases held ones.

use anyhow::Context as _;
use clap::Args;
use replicator_proto::replicator::v1::{self as pb, NodeState};
use replicator_types::FetchId;
use serde_json::json;

use super::{
    ClusterArgs, Failure, output,
    status::{answers, not_ready, warn_if_old},
};

#[derive(Debug, Args)]
#[command(after_help = "\
The cluster repeats a request until the server answers, or the request's time is over. If you give a request up, the module gets an \
error as the answer. The server may have received the request before.")]
pub struct FetchesArgs {
    /// End these requests, by the ids in the list
    #[arg(long, value_name = "ID,…", value_delimiter = ',')]
    give_up: Vec<FetchId>,
    /// End all requests in the list
    #[arg(long, conflicts_with = "give_up")]
    give_up_all: bool,
    /// Send the requests that are held since a restore, and all later ones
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
    let (endpoint, status) = replicas.first().context("no replica answers")?;
    warn_if_old(status, cluster.format());
    let mut admin = client.admin(endpoint).await?;
    if release {
        let released = admin.release_fetches(pb::ReleaseFetchesRequest {}).await?.into_inner();
        let text = if released.released { "requests to other servers are sent again" } else { "no requests were held" };
        return cluster.print(json!(released), || text.to_owned());
    }
    if give_up.is_empty() {
        let list = admin.list_fetches(pb::ListFetchesRequest {}).await?.into_inner();
        if !give_up_all {
            let held = "all requests are held since a restore. End those that the old cluster has sent with --give-up, then --release the others";
            return cluster.print(json!(list), || table(&list.fetches) + if list.held { held } else { "" });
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
            false => format!("{id} has an answer already, or never existed\n"),
        };
        ended.iter().map(line).collect()
    })
}

fn table(fetches: &[pb::Fetch]) -> String {
    if fetches.is_empty() {
        return "no request is waiting for an answer\n".to_owned();
    }
    let mut table = output::table(&["id", "log index", "age", "request", "failed", "last failure"]);
    for pb::Fetch { fetch_id, log_index, age_ms, method, url, failed_attempts, failure } in fetches {
        table.add_row([
            output::hex(fetch_id),
            log_index.to_string(),
            format!("{} s", age_ms / 1_000),
            output::escape(&format!("{method} {url}")),
            failed_attempts.to_string(),
            output::escape(failure),
        ]);
    }
    output::table_text(&mut table)
}
