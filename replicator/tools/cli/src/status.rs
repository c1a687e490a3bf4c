//! `replicator status`: shows the state of all nodes in a table.

mod clusters;
mod finding;
mod module_notes;
mod outage;
mod placement;
mod primaries;
mod problems;
mod roster;
mod survey;
mod work;

use std::{
    collections::{BTreeMap, HashMap},
    time::{Duration, Instant},
};

use anyhow::{anyhow, bail};
use clap::{Args, ValueEnum};
use futures::future::join_all;
use replicator_client::{Client, Error};
use replicator_proto::replicator::v1::{self as pb, StatusResponse};
use serde_json::{Value, json};
use tonic::Code;

pub(super) use self::{
    clusters::describe_mixed_clusters,
    finding::{find_nodes, warn_if_old},
    module_notes::ModuleNotes,
    outage::why_no_writes,
    placement::placement_lines,
    primaries::describe_two_primaries,
    problems::{advice_json, problem_lines},
    survey::{Surveyor, longest_round_trip, try_survey},
    work::{describe_swap, work_lines},
};
pub use self::{roster::Roster, survey::survey};
use super::{ClusterArgs, Failure, backup, chain, connections, module::nodes::short, output, watch};

/// How long `--verify` retries until all replicas report the same applied index. An attempt in progress isn't aborted.
const VERIFY_RETRY_TIMEOUT: Duration = Duration::from_secs(10);
/// Minimum timeout of a status RPC of `--wait`, even if `--timeout` is about to expire.
const STATUS_TIMEOUT_MIN: Duration = Duration::from_secs(1);

#[derive(Debug, Args)]
#[command(
    after_help = "Exit code 0: a replica takes writes, or the nodes are blank. 1: none does, none responds, the nodes belong to several clusters, or an epoch has two primaries."
)]
pub struct StatusArgs {
    /// Hash the whole state of every replica and compare them at the same log index; exit code 3 if they differ
    #[arg(long)]
    verify: bool,
    /// Update the output at this interval until Ctrl-C. Default: 1. In a pipe, each update is printed below the
    /// previous one
    #[arg(long, value_name = "SECONDS", value_parser = output::seconds, num_args = 0..=1, default_missing_value = "1", conflicts_with = "verify")]
    watch: Option<Duration>,
    /// Show the clients connected to each node instead
    #[arg(long, conflicts_with_all = ["verify", "watch"])]
    connections: bool,
    /// Wait until all nodes in --endpoints are ready, for example before you restart the next one. Fails after
    /// --timeout
    #[arg(long, value_enum, value_name = "STATE", conflicts_with = "watch")]
    wait: Option<WaitCondition>,
    /// How long --wait may take
    #[arg(long, value_name = "SECONDS", value_parser = output::seconds, default_value = "60", requires = "wait")]
    timeout: Duration,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// A condition for `--wait`.
#[derive(Debug, Clone, Copy, ValueEnum)]
enum WaitCondition {
    /// Each node can serve clients and is no learner, or is a witness that votes
    Ready,
}

/// A node's address, and its status or the error of the status RPC.
pub struct NodeSurvey {
    pub endpoint: String,
    pub status: Result<StatusResponse, String>,
}

/// Iterates over the nodes that answered, with their addresses.
pub fn answers(nodes: &[NodeSurvey]) -> impl Iterator<Item = (&str, &StatusResponse)> + Clone {
    nodes.iter().filter_map(|node| Some((node.endpoint.as_str(), node.status.as_ref().ok()?)))
}

pub async fn run(args: StatusArgs) -> Result<(), Failure> {
    if let Some(period) = args.watch {
        return watch::run(&args.cluster, period).await;
    }
    let client = args.cluster.client()?;
    if args.wait.is_some() {
        wait_ready(&client, args.timeout).await?;
    }
    let mut surveyor = Surveyor::default();
    let nodes = surveyor.survey(&client, &client.endpoints()).await;
    if args.connections {
        return connections::run(&client, &args.cluster, &nodes).await;
    }
    let verdict = if args.verify { Some(verify(&client, &nodes).await) } else { None };
    let names = names(&nodes);
    let named = |node: &NodeSurvey| {
        let mut json = node_json(node);
        if let (Err(_), Some(name)) = (&node.status, names.get(&node.endpoint)) {
            json["node_id"] = name.as_str().into();
        }
        json
    };
    let mut json = problems::problems_json(&nodes);
    json["nodes"] = nodes.iter().map(named).collect();
    json["backup_stores"] = json!(backup::health::stores(answers(&nodes).map(|(_, status)| status)));
    if let Some(verdict) = &verdict {
        json["verified"] = verdict.json();
    }
    let notes = ModuleNotes::ask(&args.cluster, &client, &nodes).await;
    notes.add_to(&mut json);
    let silent = nodes.len() - answers(&nodes).count();
    let text = text(&nodes) + &notes.text();
    args.cluster.print(json, || match &verdict {
        Some(verdict @ ReplicaComparison::Equal { .. }) if silent == 0 => format!("{text}{verdict}"),
        Some(verdict @ ReplicaComparison::Equal { .. }) => format!("{text}{verdict}; {silent} did not respond"),
        _ => text,
    })?;
    // Two primaries are the cause of whatever `--verify` has found.
    check_primaries(answers(&nodes))?;
    match verdict {
        Some(ReplicaComparison::Differ(what)) => Err(Failure::Damage(anyhow!("the replicas differ: {what}"))),
        Some(ReplicaComparison::Unknown(why)) => Err(anyhow!("the replicas could not be compared: {why}").into()),
        _ if silent == nodes.len() => {
            surveyor.check_admitted(&nodes)?;
            Err(anyhow!("none of the endpoints responds; is the cluster running, and are these client addresses?")
                .into())
        }
        _ => problems::find_cluster_fault(&nodes).map_or(Ok(()), |fault| Err(anyhow!(fault).into())),
    }
}

fn check_primaries<'a>(nodes: impl Iterator<Item = (&'a str, &'a StatusResponse)>) -> anyhow::Result<()> {
    describe_two_primaries(nodes).map_or(Ok(()), |fault| Err(anyhow!(fault)))
}

/// Waits until all endpoints are ready. Gives up at once if an epoch has two primaries.
async fn wait_ready(client: &Client, within: Duration) -> anyhow::Result<()> {
    let (began, endpoints) = (Instant::now(), client.endpoints());
    loop {
        let left = within.saturating_sub(began.elapsed());
        let client = client.with_deadline(left.clamp(STATUS_TIMEOUT_MIN, survey::UNKNOWN_NODE_MAX));
        let statuses = join_all(endpoints.iter().map(|endpoint| client.status(endpoint, false))).await;
        let members = Vec::from_iter(statuses.iter().flatten().flat_map(|status| status.members.clone()));
        let answered = endpoints.iter().zip(&statuses);
        let split = check_primaries(answered.filter_map(|(at, status)| Some((at.as_str(), status.as_ref().ok()?))));
        let mut unready = Vec::new();
        for (endpoint, status) in endpoints.iter().zip(statuses) {
            unready.extend(match (status, members.iter().find(|member| member.client_address == *endpoint)) {
                (Ok(status), _) => not_ready(&status).map(|why| format!("{} at {endpoint}: {why}", status.node_id)),
                (Err(error), _) if is_final(&error) => return Err(anyhow::Error::new(error).context(endpoint.clone())),
                (Err(error), Some(member)) => Some(format!("{} at {endpoint}: {error}", member.node_id)),
                (Err(error), None) => Some(format!("{endpoint}: {error}")),
            });
        }
        if unready.is_empty() {
            return Ok(());
        }
        split?;
        if began.elapsed() >= within {
            bail!("not ready after {} s: {}", within.as_secs(), unready.join("; "));
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Whether retrying is pointless. Connection errors aren't final, because the node may be restarting.
pub(crate) fn is_final(error: &Error) -> bool {
    let never = [Code::Unimplemented, Code::Unauthenticated, Code::PermissionDenied];
    matches!(error, Error::Rpc(status) if never.contains(&status.code()))
}

/// Returns why a node isn't ready, as it reports itself. None if it is ready.
pub(super) fn not_ready(status: &StatusResponse) -> Option<String> {
    let word = state_word(status);
    match status.unready.as_deref() {
        Some("") => None,
        Some(why) => Some(format!("{word}: {why}")),
        None => Some(word),
    }
}

/// Maps client addresses to members' names, since a node that doesn't answer can't report its own.
pub(super) fn names(nodes: &[NodeSurvey]) -> HashMap<String, String> {
    let members = answers(nodes).flat_map(|(_, status)| &status.members);
    members.map(|member| (member.client_address.clone(), member.node_id.clone())).collect()
}

/// Prints the table, followed by notes about the nodes.
pub fn print(nodes: &[NodeSurvey]) -> anyhow::Result<()> {
    Ok(output::print_text(text(nodes))?)
}

fn text(nodes: &[NodeSurvey]) -> String {
    let head = ["node", "state", "epoch", "log", "committed", "applied", "digest", "sessions", "memory", "address"];
    let mut table = output::table(&head);
    let (names, mut remarks) = (names(nodes), Vec::new());
    for NodeSurvey { endpoint, status } in nodes {
        match status {
            Ok(status) => {
                table.add_row([
                    status.node_id.clone(),
                    state_word(status),
                    status.epoch.to_string(),
                    status.last_log_index.to_string(),
                    status.committed_log_index.to_string(),
                    status.applied_log_index.to_string(),
                    format!("{:016x}", status.state_digest),
                    status.sessions.to_string(),
                    output::bytes(status.memory_bytes),
                    endpoint.clone(),
                ]);
                let repaired = status.restart.iter().flat_map(|restart| &restart.repaired);
                let told = status.restart.as_ref().filter(|_| !status.excluded).and_then(catching_up).into_iter();
                let told =
                    told.chain(repaired.map(|repaired| format!("repaired {repaired}"))).chain(problem_lines(status));
                remarks.extend(told.map(|remark| (status.node_id.as_str(), remark)));
            }
            Err(error) => {
                let name = names.get(endpoint);
                table.add_row(unreachable_row(name.map_or("-", |name| name), endpoint, head.len()));
                remarks.push((name.unwrap_or(endpoint), error.clone()));
            }
        }
    }
    let lines = module_lines(nodes)
        .into_iter()
        .chain(program_lines(nodes))
        .chain(chain::lines(nodes))
        .chain(placement_lines(answers(nodes).map(|(_, status)| status)))
        .chain(answers(nodes).flat_map(|(_, status)| work_lines(status)))
        .chain(backup::health::lines(answers(nodes).map(|(_, status)| status)))
        .chain(describe_fetches(nodes))
        .chain(describe_held_upgrade(nodes))
        .map(|line| line + "\n");
    output::table_text(&mut table) + &lines.collect::<String>() + &output::remarks(remarks)
}

/// Describes a node's state in one word.
pub(super) fn state_word(status: &StatusResponse) -> String {
    match status {
        status if status.excluded => "refused".to_owned(),
        status if status.starting => "starting".to_owned(),
        status => status.state().word(),
    }
}

/// Returns the table row of a node that doesn't answer: its name if that is known, and its client address.
pub(super) fn unreachable_row(name: &str, endpoint: &str, columns: usize) -> Vec<String> {
    let mut row = vec!["-".to_owned(); columns];
    row[0] = name.to_owned();
    row[1] = "unreachable".to_owned();
    row[columns - 1] = endpoint.to_owned();
    row
}

/// Describes how a node is catching up. None if it has caught up.
fn catching_up(restart: &pb::Restart) -> Option<String> {
    if restart.caught_up {
        return None;
    }
    let goal = restart.peers.iter().map(|peer| peer.log_index).max()?;
    let clocks: Vec<String> = restart.peers.iter().map(|peer| format!("{} {}", peer.node_id, peer.log_index)).collect();
    let how = match &restart.whole_state {
        Some(whole) if !whole.entered => format!(
            "takes the whole state from {}: {} of {}, for {:.1} s",
            whole.from_node_id,
            output::bytes(whole.bytes),
            output::bytes(whole.bytes_total),
            whole.took_ms as f64 / 1_000.0
        ),
        Some(whole) => format!("took the whole state from {}, and applies the log after it", whole.from_node_id),
        None if restart.own_log_index < goal => "takes the log".to_owned(),
        None => "applies its own log".to_owned(),
    };
    Some(format!("started with logical clock {}, its peers' are {}; {how}", restart.own_log_index, clocks.join(", ")))
}

/// Lists the active modules. If the nodes disagree, adds which nodes run each module.
fn module_lines(nodes: &[NodeSurvey]) -> Vec<String> {
    let replicas = answers(nodes).map(|(_, status)| status).filter(|status| !status.module_sha256.is_empty());
    group_nodes(replicas.map(|status| {
        let since = match status.module_since_log_index {
            0 => String::new(),
            since => format!(", since log index {since}"),
        };
        (format!("module {} ({}){since}", short(&status.module_sha256), status.module_description), status)
    }))
}

/// Lists the nodes' program builds. If they differ, adds which nodes run each build.
fn program_lines(nodes: &[NodeSurvey]) -> Vec<String> {
    group_nodes(answers(nodes).map(|(_, status)| (format!("program {}", status.build), status)))
}

/// Deduplicates per-node lines. If they differ, appends to each line the names of its nodes.
fn group_nodes<'a>(lines: impl Iterator<Item = (String, &'a StatusResponse)>) -> Vec<String> {
    let mut running: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for (line, status) in lines {
        running.entry(line).or_default().push(&status.node_id);
    }
    let everywhere = running.len() == 1;
    let told = |(line, nodes): (String, Vec<&str>)| {
        if everywhere { line } else { format!("{line} at {}", nodes.join(", ")) }
    };
    running.into_iter().map(told).collect()
}

/// Returns a line with the number of the module's pending outbound HTTP requests. None if there are none.
fn describe_fetches(nodes: &[NodeSurvey]) -> Option<String> {
    let pending = answers(nodes).map(|(_, status)| status.pending_fetches).max().filter(|pending| *pending > 0)?;
    Some(format!(
        "{pending} requests of the module wait for responses of other servers; `replicator fetches` lists them"
    ))
}

/// Returns a line that names the nodes on which `upgrade --hold` pins the feature level. None if there are none.
fn describe_held_upgrade(nodes: &[NodeSurvey]) -> Option<String> {
    let level = answers(nodes).map(|(_, status)| status.feature_level).max()?;
    let holding = answers(nodes).filter(|(_, status)| status.upgrade_held).map(|(_, status)| status.node_id.as_str());
    let holding: Vec<&str> = holding.collect();
    (!holding.is_empty()).then(|| {
        format!(
            "the upgrade is held at feature level {level} by {}; `replicator upgrade --finish` completes it",
            holding.join(", ")
        )
    })
}

pub fn node_json(NodeSurvey { endpoint, status }: &NodeSurvey) -> Value {
    let mut json = status.as_ref().map_or_else(|error| json!({ "error": error }), |status| json!(status));
    json["endpoint"] = endpoint.as_str().into();
    json
}

/// The result of comparing the replicas.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReplicaComparison {
    /// All replicas that answered are equal.
    Equal { replicas: usize, log_index: u64, digest: u64, state_hash: u64 },
    /// The replicas differ.
    Differ(String),
    /// The replicas couldn't be compared.
    Unknown(String),
}

impl ReplicaComparison {
    fn json(&self) -> Value {
        match self {
            Self::Equal { replicas, log_index, digest, state_hash } => json!({
                "result": "equal", "replicas": replicas, "log_index": log_index,
                "state_digest": format!("{digest:016x}"), "state_hash": format!("{state_hash:016x}"),
            }),
            Self::Differ(what) => json!({ "result": "differ", "detail": what }),
            Self::Unknown(why) => json!({ "result": "unknown", "detail": why }),
        }
    }
}

impl std::fmt::Display for ReplicaComparison {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Equal { replicas, log_index, digest, state_hash } => write!(
                f,
                "{replicas} replicas are equal at log index {log_index}: digest {digest:016x}, whole state {state_hash:016x}"
            ),
            Self::Differ(what) => write!(f, "the replicas differ: {what}"),
            Self::Unknown(why) => write!(f, "not compared: {why}"),
        }
    }
}

/// Waits until all answering replicas have applied the same index, and then compares their digests and state hashes.
pub async fn verify(client: &Client, nodes: &[NodeSurvey]) -> ReplicaComparison {
    // A node that was removed while it was down doesn't know that at startup, so check the newest primary's member
    // list.
    let primaries = answers(nodes).map(|(_, status)| status).filter(|status| status.state() == pb::NodeState::Primary);
    let primary = primaries.max_by_key(|status| status.epoch);
    let is_removed = |status: &StatusResponse| {
        let is_unlisted =
            |primary: &StatusResponse| primary.members.iter().all(|member| member.node_id != status.node_id);
        status.excluded || status.starting && primary.is_some_and(is_unlisted)
    };
    let replicas = answers(nodes).filter(|(_, status)| !status.witness && !is_removed(status));
    if let Some((_, blank)) = replicas.clone().find(|(_, status)| status.module_sha256.is_empty()) {
        return ReplicaComparison::Unknown(format!("{} has no state yet ({})", blank.node_id, state_word(blank)));
    }
    let endpoints: Vec<&str> = replicas.map(|(endpoint, _)| endpoint).collect();
    let began = Instant::now();
    loop {
        let answers = join_all(endpoints.iter().map(|endpoint| client.status(endpoint, true))).await;
        // Filter again, because a node learns of its removal only after some seconds.
        let answers = answers.into_iter().filter(|answer| !answer.as_ref().is_ok_and(|status| status.excluded));
        let why = match answers.collect::<Result<Vec<StatusResponse>, _>>() {
            Ok(answers) if answers.len() < 2 => {
                return ReplicaComparison::Unknown(format!(
                    "{} replicas respond; a comparison needs two",
                    answers.len()
                ));
            }
            Ok(answers) if answers.iter().all(|a| a.applied_log_index == answers[0].applied_log_index) => {
                return compare(&answers);
            }
            Ok(answers) => {
                let places = answers.iter().map(|a| format!("{} at {}", a.node_id, a.applied_log_index));
                let places = places.collect::<Vec<_>>().join(", ");
                format!("they didn't reach the same log index ({places}); pause the writes")
            }
            Err(error) => error.to_string(),
        };
        if began.elapsed() > VERIFY_RETRY_TIMEOUT {
            return ReplicaComparison::Unknown(why);
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

fn compare(answers: &[StatusResponse]) -> ReplicaComparison {
    let first = &answers[0];
    let different = answers.iter().find(|a| (a.state_digest, a.state_hash) != (first.state_digest, first.state_hash));
    let told = |a: &StatusResponse| {
        format!("{} has digest {:016x} and state {:016x}", a.node_id, a.state_digest, a.state_hash)
    };
    match different {
        None => ReplicaComparison::Equal {
            replicas: answers.len(),
            log_index: first.applied_log_index,
            digest: first.state_digest,
            state_hash: first.state_hash,
        },
        Some(other) => ReplicaComparison::Differ(format!(
            "at log index {}, {}, {}",
            first.applied_log_index,
            told(first),
            told(other)
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_permanent_errors_end_the_wait() {
        let error = |code| Error::Rpc(Box::new(tonic::Status::new(code, "")));
        assert!([Code::Unimplemented, Code::Unauthenticated, Code::PermissionDenied].map(error).iter().all(is_final));
        assert!(![Code::Unknown, Code::Internal, Code::Cancelled].map(error).iter().any(is_final));
    }

    #[test]
    fn node_is_ready_only_if_it_says_so() {
        let why = |unready: Option<&str>| {
            let (state, unready) = (pb::NodeState::Follower.into(), unready.map(str::to_owned));
            not_ready(&StatusResponse { state, unready, primary_node_id: "n1".into(), ..StatusResponse::default() })
        };
        assert_eq!(why(Some("")), None);
        assert_eq!(why(Some("it has no vote yet")).as_deref(), Some("follower: it has no vote yet"));
        assert_eq!(why(None).as_deref(), Some("follower"));
    }
}
