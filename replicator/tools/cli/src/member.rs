//! `replicator member`: lists, adds, promotes, removes and replaces members.

mod patience;

use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow, bail};
use clap::{Args, Subcommand};
use replicator_client::Client;
use replicator_proto::replicator::v1::{self as pb, NodeState, StatusResponse};
use replicator_replication::SLOW_LATENCY;
use serde_json::json;
use tonic::Code;

use self::patience::Patience;
use super::{
    ClusterArgs, Failure, NodeNameArgs,
    init::new_member,
    output,
    status::{NodeSurvey, answers, describe_mixed_clusters, not_ready, survey},
};

#[derive(Debug, Subcommand)]
pub enum MemberCommand {
    /// List the members of the cluster
    List(ClusterArgs),
    /// Add a blank node that is running. `replicator node --join …` does the same
    Add(NewNode),
    /// Give a vote to a replica that has joined with `votes = false`
    Promote(NodeNameArgs),
    /// Remove a node for good, without losing a request. It may be stopped afterwards
    Remove(NodeNameArgs),
    /// Add a new node, and then remove another one
    Replace {
        /// The name of the node to remove
        #[arg(value_name = "NODE")]
        node: String,
        #[command(flatten)]
        by: NewNode,
    },
    /// Transfer the primary role to another voter, without losing a request
    Transfer(NodeNameArgs),
}

#[derive(Debug, Args)]
pub struct NewNode {
    /// The new node's client address
    #[arg(value_name = "HOST:PORT")]
    address: String,
    /// How long to wait until the new node has caught up
    #[arg(long, value_name = "SECONDS", value_parser = output::seconds, default_value = "600")]
    timeout: Duration,
    #[command(flatten)]
    cluster: ClusterArgs,
}

pub(super) async fn run(command: MemberCommand) -> Result<(), Failure> {
    match command {
        MemberCommand::List(cluster) => list(&cluster).await,
        MemberCommand::Add(new) => {
            let added = add(&new).await?;
            let (name, work) = (&added.node_id, describe_work(&added));
            new.cluster.print(json!({ "added_node_id": name }), || format!("{name} has caught up, and {work}"))
        }
        MemberCommand::Promote(args) => promote(args).await,
        MemberCommand::Remove(NodeNameArgs { node, cluster }) => {
            let left = remove(&node, &cluster).await?;
            let json = json!({ "removed_node_id": node });
            cluster.print(json, || format!("{node} is out of the {left}; its node may be stopped"))
        }
        MemberCommand::Replace { node, by } => {
            let (client, nodes) = by.cluster.survey().await?;
            let members = &newest(&nodes)?.1.members;
            check_exchange(members, &node, &newcomer(&client, &by.address).await?)?;
            let added = add(&by).await?;
            let (name, work) = (added.node_id.as_str(), describe_work(&added));
            // If the names are equal, the new node has already replaced the old one.
            if name != node {
                remove(&node, &by.cluster).await?;
            }
            let json = json!({ "added_node_id": name, "removed_node_id": node });
            by.cluster.print(json, || format!("{name} {work} in place of {node}, whose node may be stopped"))
        }
        MemberCommand::Transfer(args) => transfer(args).await,
    }
}

const fn describe_work(member: &pb::Member) -> &'static str {
    if member.never_votes { "serves without a vote" } else { "votes" }
}

/// Refuses a replacement that would only add or only remove a node.
fn check_exchange(members: &[pb::Member], old: &str, new: &StatusResponse) -> Result<(), Failure> {
    if members.iter().all(|member| member.node_id != old) {
        let names: Vec<&str> = members.iter().map(|member| member.node_id.as_str()).collect();
        return Err(Failure::Usage(format!("{old} is no member; there are: {}", names.join(", "))));
    }
    if new.joins_without_vote && members.iter().any(|member| member.node_id == old && member.voter) {
        return Err(Failure::Usage(format!(
            "{old} votes, and {} has `votes = false`; to have one voter less, use `member add` and `member remove`",
            new.node_id
        )));
    }
    // A node that returns with a new disk can only replace its own old disk.
    let stays = |member: &&pb::Member| member.node_id == new.node_id && member.node_id != old;
    let mut joined = members.iter().filter(|member| member.voter || member.never_votes);
    match joined.find(|member| member.disk_id == new.disk_id || stays(member)) {
        None => Ok(()),
        Some(member @ pb::Member { node_id, client_address, .. }) => Err(Failure::Usage(format!(
            "{node_id} at {client_address} {} already; to take {old} out, type: replicator member remove {old}",
            describe_work(member)
        ))),
    }
}

/// Returns the nodes that can change the membership. A removed node, or one that is joining again, can't.
fn participants(nodes: &[NodeSurvey]) -> impl Iterator<Item = (&str, &StatusResponse)> {
    use NodeState::{Candidate, Follower, Primary, Quarantined, Witness};
    answers(nodes)
        .filter(|(_, status)| matches!(status.state(), Primary | Follower | Witness | Candidate | Quarantined))
}

/// Returns the node with the latest membership: one of the latest epoch, and if possible the primary. Fails if the
/// nodes belong to several clusters, because it is unclear which one to change.
fn newest(nodes: &[NodeSurvey]) -> anyhow::Result<(&str, &StatusResponse)> {
    if let Some(mixture) = describe_mixed_clusters(nodes) {
        bail!(mixture);
    }
    let newest = participants(nodes).max_by_key(|(_, status)| (status.epoch, status.state() == NodeState::Primary));
    newest.context("none of the endpoints leads to a node that takes part; `replicator status` tells more")
}

async fn list(cluster: &ClusterArgs) -> Result<(), Failure> {
    let (_, nodes) = cluster.survey().await?;
    let (_, status) = newest(&nodes)?;
    cluster.print(json!({ "members": status.members }), || {
        let mut table = output::table(&["node", "part", "clients", "peers", "disk"]);
        for member in &status.members {
            let part = match (member.voter, member.witness) {
                (false, _) if member.never_votes => "replica without a vote",
                (false, _) => "learner",
                (true, true) => "witness",
                (true, false) if member.prefer_primary => "replica, preferred as primary",
                (true, false) => "replica",
            };
            let disk = format!("{:016x}", member.disk_id);
            table.add_row([&member.node_id, part, &member.client_address, &member.peer_address, &disk]);
        }
        output::table_text(&mut table)
    })
}

async fn newcomer(client: &Client, address: &str) -> anyhow::Result<StatusResponse> {
    client.status(address, false).await.with_context(|| format!("{address} doesn't answer"))
}

/// Adds a node. Returns it once it is ready, so that the node that it replaces may be removed.
async fn add(NewNode { address, timeout, cluster }: &NewNode) -> anyhow::Result<pb::Member> {
    let (client, began) = (cluster.client()?, Instant::now());
    let mut patience = Patience::default();
    let new = newcomer(&client, address).await?;
    let (name, cluster_id) = (new.node_id.clone(), new.cluster_id.clone());
    let member = new_member(new, address);
    loop {
        let nodes = survey(&client, &client.endpoints()).await;
        let (endpoint, status) = newest(&nodes)?;
        if !cluster_id.is_empty() && cluster_id != status.cluster_id {
            let theirs = output::hex(&cluster_id);
            bail!("{name} at {address} belongs to cluster {theirs}; only a node without a cluster can join");
        }
        let known = status.members.iter().find(|known| known.disk_id == member.disk_id);
        if let Some(known) = known.filter(|known| known.voter || known.never_votes)
            && let Ok(new) = newcomer(&client, address).await
        {
            match not_ready(&new) {
                None => return Ok(known.clone()),
                Some(why) if matches!(new.state(), NodeState::Halted | NodeState::Quarantined) => {
                    let stage = if known.voter { "votes" } else { "is a member" };
                    bail!("{name} {stage}, but can't answer clients: {why}");
                }
                Some(_) => {}
            }
        }
        if known.is_none() {
            let asked = client.admin(endpoint).await?.add_node(pb::AddNodeRequest { node: Some(member.clone()) }).await;
            if let Err(status) = asked
                && (status.code() != Code::FailedPrecondition
                    || began.elapsed() > *timeout
                    || patience.is_over(&nodes, status.message(), Instant::now()))
            {
                return Err(status.into());
            }
        }
        if began.elapsed() > *timeout {
            let (secs, how) = (timeout.as_secs(), if known.is_some() { "caught up" } else { "become a member" });
            bail!("{name} was added, but has not {how} within {secs} s; `replicator status` shows its progress");
        }
        tokio::time::sleep(POLL).await;
    }
}

async fn promote(NodeNameArgs { node, cluster }: NodeNameArgs) -> Result<(), Failure> {
    let (client, mut patience) = (cluster.client()?, Patience::default());
    loop {
        let nodes = survey(&client, &client.endpoints()).await;
        let (endpoint, status) = newest(&nodes)?;
        let tell = |text: String| cluster.print(json!({ "promoted_node_id": node }), || text);
        if status.members.iter().any(|member| member.node_id == node && member.voter) {
            return tell(format!("{node} votes already"));
        }
        let refused = if status.state() == NodeState::Primary {
            let request = pb::PromoteNodeRequest { node_id: node.clone() };
            match client.admin(endpoint).await?.promote_node(request).await {
                Ok(_) => return tell(format!("{node} votes; take `votes = false` out of its configuration")),
                Err(status) if status.code() == Code::FailedPrecondition => status.message().to_owned(),
                Err(status) => return Err(status.into()),
            }
        } else {
            no_primary(&nodes)
        };
        if patience.is_over(&nodes, &refused, Instant::now()) {
            return Err(anyhow!("{node} can't be promoted: {refused}").into());
        }
        tokio::time::sleep(POLL).await;
    }
}

/// Explains why there is no primary, and what to do, in the words of a replica that refuses new requests for that
/// reason.
fn no_primary(nodes: &[NodeSurvey]) -> String {
    let mut replicas =
        answers(nodes).map(|(_, status)| status).filter(|status| !status.witness && !status.excluded).peekable();
    if replicas.peek().is_none() {
        return "no replica answers; is the cluster running, and are these client addresses?".to_owned();
    }
    let refusing = replicas.find(|status| !status.refusal.is_empty());
    // Prefer `detail`, because it also names the nodes that don't answer.
    let why = refusing.map(|status| if status.detail.is_empty() { &status.refusal } else { &status.detail }.clone());
    why.unwrap_or_else(|| "no primary is known now; `replicator status` tells why".to_owned())
}

/// Removes a node. Returns what it was removed from: the cluster or the chain.
async fn remove(node: &str, cluster: &ClusterArgs) -> anyhow::Result<&'static str> {
    let (client, mut patience) = (cluster.client()?, Patience::default());
    let mut was_asked = false;
    loop {
        let nodes = survey(&client, &client.endpoints()).await;
        let (_, known) = newest(&nodes)?;
        let chain = known.mode == "chain";
        // If two changes of the members overlap, the later one can complete a removal that was reported as refused.
        if was_asked && known.members.iter().all(|member| member.node_id != node) {
            return Ok(if chain { "chain" } else { "cluster" });
        }
        // In a chain any node can forward the request. Use the node to remove only if no other one answers.
        let asked = participants(&nodes).filter(|(_, status)| chain || status.state() == NodeState::Primary);
        // A removed witness keeps its epoch, and may not know of its removal. A node that is cut off has no round trips.
        let is_member = |status: &StatusResponse| known.members.iter().any(|member| member.disk_id == status.disk_id);
        let asked = asked.max_by_key(|(_, status)| {
            (is_member(status), status.node_id != node, status.epoch, status.round_trips.len())
        });
        let refused = match asked {
            None => no_primary(&nodes),
            Some((endpoint, primary)) if !chain && primary.node_id == node && primary.members.len() > 1 => {
                match successor(primary, &nodes) {
                    Err(why) => why,
                    Ok(next) => {
                        let request = pb::TransferPrimaryRequest { node_id: next.to_owned() };
                        match client.admin(endpoint).await?.transfer_primary(request).await {
                            Ok(_) => continue,
                            Err(status) => status.message().to_owned(),
                        }
                    }
                }
            }
            Some((endpoint, _)) => {
                let request = pb::RemoveNodeRequest { node_id: node.to_owned() };
                match client.admin(endpoint).await?.remove_node(request).await {
                    Ok(_) => return Ok(if chain { "chain" } else { "cluster" }),
                    Err(status) if status.code() == Code::FailedPrecondition => {
                        was_asked = true;
                        status.message().to_owned()
                    }
                    Err(status) => return Err(status.into()),
                }
            }
        };
        if patience.is_over(&nodes, &refused, Instant::now()) {
            bail!("{node} can't be removed: {refused}");
        }
        tokio::time::sleep(POLL).await;
    }
}

/// Chooses the next primary among the other started voters: preferably one that can answer clients, then one whose
/// disk isn't much slower than the primary's, then a preferred one, then the one with the longest log.
fn successor<'a>(primary: &'a StatusResponse, nodes: &[NodeSurvey]) -> Result<&'a str, String> {
    let (mut next, mut unready) = (None, Vec::new());
    for member in primary.members.iter().filter(|member| member.voter && member.disk_id != primary.disk_id) {
        let status = answers(nodes).map(|(_, status)| status).find(|status| status.disk_id == member.disk_id);
        match status {
            None => unready.push(format!("{} (unreachable)", member.node_id)),
            Some(status) if status.starting => unready.push(format!("{} (starting)", member.node_id)),
            Some(status) => {
                let is_slow = status.flush_us >= (2 * primary.flush_us).max(SLOW_LATENCY.as_micros() as u64);
                let rank = (not_ready(status).is_none(), !is_slow, member.prefer_primary);
                next = next.max(Some((rank, member.matched_log_index, member.node_id.as_str())));
            }
        }
    }
    match next {
        Some((_, _, next)) => Ok(next),
        None if unready.is_empty() => Err("no other node votes".to_owned()),
        None => Err(format!("no other node can be the primary now: {}", unready.join(", "))),
    }
}

/// The interval between status requests.
const POLL: Duration = Duration::from_millis(100);

async fn transfer(NodeNameArgs { node, cluster }: NodeNameArgs) -> Result<(), Failure> {
    let (client, mut patience) = (cluster.client()?, Patience::default());
    let leads = |status: &StatusResponse| match status.state() {
        NodeState::Primary => true,
        NodeState::Quarantined => status.primary_node_id == status.node_id,
        _ => false,
    };
    let never_votes = |member: &pb::Member| member.node_id == node && member.never_votes;
    loop {
        let nodes = survey(&client, &client.endpoints()).await;
        if let Some(mixture) = describe_mixed_clusters(&nodes) {
            return Err(anyhow!(mixture).into());
        }
        let late = patience.is_over(&nodes, "", Instant::now());
        if let Some((endpoint, primary)) = answers(&nodes).find(|(_, status)| leads(status)) {
            let from = &primary.node_id;
            let tell =
                |to: &str, told: String| cluster.print(json!({ "from_node_id": from, "to_node_id": to }), || told);
            if *from == node {
                return tell(&node, format!("{node} is the primary already"));
            }
            let request = pb::TransferPrimaryRequest { node_id: node.clone() };
            match client.admin(endpoint).await?.transfer_primary(request).await {
                // The node has lost the primary role since it reported its status.
                Err(status) if status.code() == Code::FailedPrecondition && !late => {}
                Err(status) if status.code() == Code::InvalidArgument && primary.members.iter().any(never_votes) => {
                    let hint = format!("{}. `replicator member promote {node}` gives {node} a vote", status.message());
                    return Err(anyhow::Error::from(status).context(hint).into());
                }
                Err(status) => return Err(status.into()),
                Ok(moved) => {
                    let to = moved.into_inner().primary_node_id;
                    if let Some(warning) = warn_of_return(&primary.members, &to) {
                        output::print_remark(cluster.format(), &warning);
                    }
                    return tell(&to, format!("{from} → {to}"));
                }
            }
        } else if late || answers(&nodes).count() == 0 {
            return Err(anyhow!(no_primary(&nodes)).into());
        }
        tokio::time::sleep(POLL).await;
    }
}

/// Warns that a preferred node will take the role from the new `primary`. None if no node will.
fn warn_of_return(members: &[pb::Member], primary: &str) -> Option<String> {
    let preferred = members.iter().filter(|member| member.prefer_primary);
    let preferred: Vec<&str> = preferred.map(|member| member.node_id.as_str()).collect();
    (!preferred.is_empty() && !preferred.contains(&primary))
        .then(|| format!("the role will return to {}, because of `prefer_primary`", preferred.join(" or ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn next_primary_must_be_able_to_serve_clients() {
        let member = |disk_id: u64, matched_log_index| pb::Member {
            node_id: format!("n{disk_id}"),
            disk_id,
            matched_log_index,
            voter: disk_id != 5,
            ..pb::Member::default()
        };
        let members = vec![member(1, 9), member(2, 9), member(3, 8), member(4, 7), member(5, 9)];
        let primary = StatusResponse { disk_id: 1, members, ..StatusResponse::default() };
        let next = |starting: &[u64], dead: &[u64], halted: &[u64]| {
            let node = |disk_id: u64| {
                let status = StatusResponse {
                    disk_id,
                    state: if halted.contains(&disk_id) { NodeState::Halted } else { NodeState::Follower }.into(),
                    starting: starting.contains(&disk_id),
                    primary_node_id: "n1".into(),
                    ..StatusResponse::default()
                };
                let dead = dead.contains(&disk_id);
                NodeSurvey { endpoint: String::new(), status: if dead { Err("dead".into()) } else { Ok(status) } }
            };
            successor(&primary, &(1..=5).map(node).collect::<Vec<_>>()).map(str::to_owned)
        };
        assert_eq!(next(&[], &[], &[]).as_deref(), Ok("n2"));
        assert_eq!(next(&[2], &[], &[]).as_deref(), Ok("n3"));
        assert_eq!(next(&[3], &[2], &[]).as_deref(), Ok("n4"));
        assert_eq!(next(&[], &[], &[2]).as_deref(), Ok("n3"));
        // If no voter can answer clients, any of them may become the primary.
        assert_eq!(next(&[], &[], &[2, 3, 4]).as_deref(), Ok("n2"));
        let told = "no other node can be the primary now: n2 (unreachable), n3 (starting), n4 (starting)";
        assert_eq!(next(&[3, 4], &[2], &[]), Err(told.to_owned()));
    }

    #[test]
    fn preferred_node_is_the_successor_unless_its_disk_is_slow() {
        let member = |disk_id| pb::Member {
            node_id: format!("n{disk_id}"),
            disk_id,
            voter: true,
            prefer_primary: disk_id == 2,
            ..pb::Member::default()
        };
        let primary = StatusResponse { disk_id: 1, members: [1, 2, 3].map(member).into(), ..StatusResponse::default() };
        for (flush_us, expected) in [(50_000, "n2"), (1_200_000, "n3")] {
            let nodes = [(2, flush_us), (3, 0)].map(|(disk_id, flush_us)| NodeSurvey {
                endpoint: String::new(),
                status: Ok(StatusResponse { disk_id, flush_us, ..StatusResponse::default() }),
            });
            assert_eq!(successor(&primary, &nodes), Ok(expected));
        }
    }

    #[test]
    fn replacement_keeps_the_number_of_voters() {
        let member = |name: &str, disk_id, voter| pb::Member {
            node_id: name.into(),
            disk_id,
            client_address: format!("{name}:1"),
            voter,
            ..pb::Member::default()
        };
        let voteless = pb::Member { never_votes: true, ..member("n5", 5, false) };
        let members = [member("n1", 1, true), member("n2", 2, true), member("n4", 4, false), voteless];
        let check = |old: &str, new: &str, disk_id| {
            let new = StatusResponse { node_id: new.into(), disk_id, ..StatusResponse::default() };
            check_exchange(&members, old, &new)
        };
        for (old, new, disk) in [("n1", "n3", 3), ("n1", "n4", 4), ("n1", "n1", 9), ("n5", "n5", 9)] {
            assert!(check(old, new, disk).is_ok(), "{new} for {old}");
        }
        for (old, new, disk, why) in [
            ("n9", "n3", 3, "there are: n1, n2, n4"),
            ("n1", "n2", 2, "n2 at n2:1 votes already"),
            ("n1", "n2", 9, "n2 at n2:1 votes already"),
            ("n4", "n5", 5, "n5 at n5:1 serves without a vote already"),
        ] {
            let refused = check(old, new, disk);
            assert!(matches!(&refused, Err(Failure::Usage(told)) if told.contains(why)), "{refused:?}");
        }
    }
}
