//! `replicator member`: lists, adds, promotes, removes and replaces members.

mod asking;

use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use clap::{Args, Subcommand};
use replicator_client::Client;
use replicator_proto::replicator::v1::{self as pb, NodeState, StatusResponse};
use serde_json::json;
use tonic::{Code, Status};

use self::asking::{AttemptError, Attempts, CHANGE_TIMEOUT, ChangeSubmitter, POLL, participants, request};
use super::{
    ClusterArgs, Failure, NodeNameArgs,
    failure::LostResponse,
    init::new_member,
    module::nodes::Admin,
    output,
    status::{find_nodes, not_ready, warn_if_old},
};

/// Minimum interval between two `waiting:` lines of `member add`, and the delay before the first.
const PROGRESS_PERIOD: Duration = Duration::from_secs(3);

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
    /// Make another voter the primary, without losing a request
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
            let (client, nodes) = by.cluster.find_nodes(None).await?;
            let members = &participants(&nodes)?[0].1.members;
            check_exchange(members, &node, &newcomer(&client, &by.address).await?)?;
            let added = add(&by).await.map_err(|error| match error.is::<LostResponse>() {
                true => error.context(format!("this command hasn't removed {node}")),
                false => error,
            })?;
            let (name, work) = (added.node_id.as_str(), describe_work(&added));
            // If the names are equal, the new node has already replaced the old one.
            if name != node {
                remove(&node, &by.cluster).await.context(LostResponse(format!("{name} was added")))?;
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

/// Rejects a replacement that would only add or only remove a node.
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
    // A node that returns with a new data directory can only replace its own former replica.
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

async fn list(cluster: &ClusterArgs) -> Result<(), Failure> {
    let (_, nodes) = cluster.find_nodes(None).await?;
    let (_, status) = participants(&nodes)?[0];
    warn_if_old(status, cluster.format());
    cluster.print(json!({ "members": status.members }), || {
        let mut table = output::table(&["node", "role", "clients", "peers", "replica id"]);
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
    client.status(address, false).await.map_err(|error| crate::init::status_error(address, error))
}

/// Adds a node, and waits until it is ready, so that the member that it replaces can be removed safely.
async fn add(NewNode { address, timeout, cluster }: &NewNode) -> anyhow::Result<pb::Member> {
    let (submitter, began) = (ChangeSubmitter::new(cluster, *timeout)?, Instant::now());
    let client = &submitter.client;
    let new = newcomer(client, address).await?;
    let (name, cluster_id) = (new.node_id.clone(), new.cluster_id.clone());
    let member = new_member(new, address);
    let (mut obstacle, mut printed, mut print_at) = (String::new(), String::new(), began + PROGRESS_PERIOD);
    let mut attempts = Attempts::default();
    loop {
        let explain = |error: anyhow::Error| attempts.explain(error);
        let nodes = find_nodes(client, None).await.map_err(|error| explain(error.into()))?;
        let (_, status) = participants(&nodes).map_err(explain)?[0];
        if !cluster_id.is_empty() && cluster_id != status.cluster_id {
            let theirs = output::hex(&cluster_id);
            bail!("{name} at {address} belongs to cluster {theirs}; only a node without a cluster can join");
        }
        let known = status.members.iter().find(|known| known.disk_id == member.disk_id);
        if let Some(known) = known {
            match newcomer(client, address).await.map(|new| (not_ready(&new), new.state())) {
                Ok((None, _)) if known.voter || known.never_votes => return Ok(known.clone()),
                Ok((None, _)) => {}
                Ok((Some(why), NodeState::Halted | NodeState::Quarantined)) if known.voter || known.never_votes => {
                    let stage = if known.voter { "votes" } else { "is a member" };
                    bail!(LostResponse(format!("{name} {stage}, but can't serve clients: {why}")));
                }
                Ok((Some(why), _)) => obstacle = why,
                Err(error) => obstacle = error.to_string(),
            }
        } else {
            let addition = pb::AddNodeRequest { node: Some(member.clone()) };
            let add =
                async |mut admin: Admin, _: &[&StatusResponse]| Ok(admin.add_node(request(addition.clone())).await?);
            submitter.ask(None, add).await.map_err(explain)?;
        }
        attempts.record_start(); // The join goes on by itself, even if this command fails.
        if began.elapsed() > *timeout {
            let secs = timeout.as_secs_f64();
            // The node's faults come with advice, which its reason for not being ready lacks.
            let faults = newcomer(client, address).await.map(|new| new.faults).unwrap_or_default();
            let why = if obstacle.is_empty() { obstacle } else { format!(" ({obstacle})") };
            let faults: String = faults.iter().map(|fault| format!("\n{name}: {fault}")).collect();
            bail!(LostResponse(format!(
                "{name} was added, but has not caught up within {secs} s{why}; `replicator status` shows its progress{faults}"
            )));
        }
        if Instant::now() >= print_at && obstacle != printed {
            output::print_remark(cluster.format(), &format!("waiting: {obstacle}"));
            (printed, print_at) = (obstacle.clone(), Instant::now() + PROGRESS_PERIOD);
        }
        tokio::time::sleep(POLL).await;
    }
}

async fn promote(NodeNameArgs { node, cluster }: NodeNameArgs) -> Result<(), Failure> {
    let mut had_vote = None;
    let promote = async |mut admin: Admin, statuses: &[&StatusResponse]| {
        if *had_vote.get_or_insert_with(|| statuses[0].members.iter().any(|it| it.node_id == node && it.voter)) {
            return Ok(format!("{node} votes already"));
        }
        admin.promote_node(request(pb::PromoteNodeRequest { node_id: node.clone() })).await?;
        Ok(format!("{node} votes; take `votes = false` out of its configuration"))
    };
    let told = ChangeSubmitter::new(&cluster, CHANGE_TIMEOUT)?.ask(None, promote).await;
    let told = told.map_err(|error| explain_refusal(error, &format!("{node} can't be promoted")))?;
    cluster.print(json!({ "promoted_node_id": node }), || told)
}

/// Prefixes the message of a `FailedPrecondition` status with `what`, unless the change may have been made. Returns
/// other errors unchanged.
fn explain_refusal(error: anyhow::Error, what: &str) -> anyhow::Error {
    match error.downcast_ref::<Status>() {
        _ if error.is::<LostResponse>() => error,
        Some(status) if status.code() == Code::FailedPrecondition => anyhow::anyhow!("{what}: {}", status.message()),
        _ => error,
    }
}

/// Removes `node`. Returns `cluster` or `chain`, depending on the replication mode, for the success message.
async fn remove(node: &str, cluster: &ClusterArgs) -> anyhow::Result<&'static str> {
    let (mut was_member, mut others) = (false, Vec::new());
    let remove = async |mut admin: Admin, statuses: &[&StatusResponse]| {
        let left = if statuses[0].mode == "chain" { "chain" } else { "cluster" };
        let is_member = statuses[0].members.iter().any(|member| member.node_id == node);
        if was_member && !is_member {
            return Ok(left); // An earlier attempt, whose response was lost, has removed the node.
        }
        was_member = is_member;
        let replicas = statuses[0].members.iter().filter(|member| member.voter && !member.witness);
        others = replicas.map(|member| member.node_id.clone()).filter(|name| name != node).collect();
        match admin.remove_node(request(pb::RemoveNodeRequest { node_id: node.to_owned() })).await {
            // The contacted node doesn't know the member, but the most up-to-date node does. Retry with fresh statuses.
            Err(status) if status.code() == Code::InvalidArgument && is_member => Err(AttemptError::WrongNode(status)),
            answer => Ok(answer.map(|_| left)?),
        }
    };
    // Contact `node` itself last, because its audit record of the removal would leave the cluster with it.
    let left = ChangeSubmitter::new(cluster, CHANGE_TIMEOUT)?.ask(Some(node), remove).await;
    let left = left.map_err(|error| explain_refusal(error, &format!("{node} can't be removed")))?;
    if let [last] = &others[..] {
        let remark = format!("{last} is now the only voting replica, so it acknowledges writes that only its disk has");
        output::print_remark(cluster.format(), &remark);
    }
    Ok(left)
}

async fn transfer(NodeNameArgs { node, cluster }: NodeNameArgs) -> Result<(), Failure> {
    let (mut from, mut members) = (String::new(), Vec::new());
    let transfer = async |mut admin: Admin, statuses: &[&StatusResponse]| {
        if from.is_empty() {
            from.clone_from(&statuses[0].primary_node_id);
        }
        members.clone_from(&statuses[0].members);
        Ok(admin.transfer_primary(request(pb::TransferPrimaryRequest { node_id: node.clone() })).await?)
    };
    if let Err(error) = ChangeSubmitter::new(&cluster, CHANGE_TIMEOUT)?.ask(None, transfer).await {
        let never_votes = members.iter().any(|member| member.node_id == node && member.never_votes);
        let invalid =
            error.downcast_ref::<Status>().filter(|status| status.code() == Code::InvalidArgument && never_votes);
        let hint = invalid
            .map(|status| format!("{}. `replicator member promote {node}` gives {node} a vote", status.message()));
        return Err(hint.into_iter().fold(error, anyhow::Error::context).into());
    }
    if let Some(warning) = preferred_primary_warning(&members, &node).filter(|_| from != node) {
        output::print_remark(cluster.format(), &warning);
    }
    cluster.print(json!({ "from_node_id": from, "to_node_id": node }), || match from.as_str() {
        "" => format!("{node} is the primary"),
        _ if from == node => format!("{node} is the primary already"),
        _ => format!("{from} → {node}"),
    })
}

/// Returns a warning if a node with `prefer_primary` will take leadership back from the new `primary`.
fn preferred_primary_warning(members: &[pb::Member], primary: &str) -> Option<String> {
    let preferred = members.iter().filter(|member| member.prefer_primary);
    let preferred: Vec<&str> = preferred.map(|member| member.node_id.as_str()).collect();
    (!preferred.is_empty() && !preferred.contains(&primary))
        .then(|| format!("leadership will return to {}, because of `prefer_primary`", preferred.join(" or ")))
}

#[cfg(test)]
mod tests {
    use replicator_proto::{REFUSED_KEY, WAITING_KEY};

    use super::*;
    use crate::failure::error_json;

    #[test]
    fn change_that_has_begun_is_not_reported_as_refused() {
        let status = |reason: pb::ErrorReason, keys: &[&'static str]| {
            let (code, message) = (Code::FailedPrecondition.into(), "no majority".to_owned());
            let mut status = Status::from(pb::Error { code, reason: reason.into(), message, ..pb::Error::default() });
            keys.iter().for_each(|key| drop(status.metadata_mut().insert(*key, 1.into())));
            status
        };
        let explain = |statuses: &[&Status]| {
            let mut attempts = Attempts::default();
            statuses.iter().for_each(|status| attempts.record(&AttemptError::from((*status).clone())));
            let error = attempts.explain(statuses[statuses.len() - 1].clone().into());
            let json = error_json(&explain_refusal(error, "n3 can't be removed"));
            (json["message"].to_string().contains("can't be removed"), json["outcome_unknown"] == true)
        };
        let (unknown, plain) = (pb::ErrorReason::OutcomeUnknown, pb::ErrorReason::Unspecified);
        let (refused, waiting) = (status(plain, &[REFUSED_KEY]), status(plain, &[REFUSED_KEY, WAITING_KEY]));
        assert_eq!([explain(&[&waiting]), explain(&[&waiting, &refused])], [(true, false); 2]);
        let from_release_0_8 = [status(plain, &[]), status(plain, &[WAITING_KEY])];
        for begun in [status(unknown, &[]), status(unknown, &[WAITING_KEY])].iter().chain(&from_release_0_8) {
            assert_eq!([explain(&[begun]), explain(&[begun, &refused])], [(false, true); 2], "{begun:?}");
        }
    }

    #[test]
    fn failure_after_an_addition_has_an_unknown_outcome() {
        let is_unknown = |attempts: &Attempts| {
            error_json(&attempts.explain(anyhow::anyhow!("no active member")))["outcome_unknown"] == true
        };
        let mut attempts = Attempts::default();
        assert!(!is_unknown(&attempts));
        attempts.record_start();
        assert!(is_unknown(&attempts));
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
