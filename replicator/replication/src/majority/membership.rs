//! Changes the group's members. A new disk first joins as a learner, and becomes a voter when it has caught up: as an
//! additional member if an operator wants that, or in place of the old disk with the same name. A disk that has moved
//! gets its new addresses.
//!
//! By safety rule 1 a new disk is a new voter. If it counted as the old one, the promises of the old disk would be
//! lost. The change that makes the new disk a voter also removes the old one, in a single joint step.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures::{FutureExt as _, future::BoxFuture};
use openraft::{
    ChangeMembers, Precondition,
    async_runtime::watch::WatchReceiver as _,
    errors::{ChangeMembershipError, ClientWriteError, RaftError},
};
use replicator_types::{DiskId, is_planted};
use tokio::time::Instant;

use super::{
    Majority, MajorityRaft,
    handover::POLL,
    heartbeats::Followers,
    types::{Address, TypeConfig, members},
};
use crate::{
    ChangeError, Member,
    transport::{Join, JoinAnswer},
};

/// How long a disk must have answered no heartbeat before another disk can replace it. It must be out of
/// contact too, which takes longer at a distance.
const SILENCE: Duration = Duration::from_secs(3);

/// The most nodes of a cluster, including witnesses. Each node costs every write a message and an answer.
pub const MEMBERS_MAX: usize = 9;

/// A learner becomes a voter when it lacks at most this many entries.
const LAG_MAX: u64 = 1_000;

/// Handles a node's request to join, and carries out the next step of the join. The node repeats its request until its
/// disk is a voter.
pub(super) async fn join(raft: &MajorityRaft, followers: &Followers, own: DiskId, join: Join) -> JoinAnswer {
    let metrics = raft.metrics().borrow_watched().clone();
    let members = members(metrics.membership_config.membership());
    if metrics.current_leader != Some(own) {
        let primary = members.iter().find(|member| Some(member.disk) == metrics.current_leader);
        return JoinAnswer {
            primary_peer_address: primary.map(|member| member.peer_address.clone()),
            detail: "not the primary".into(),
            ..JoinAnswer::default()
        };
    }
    let refused = |detail: String| JoinAnswer { detail, ..JoinAnswer::default() };
    let accepted = |detail: String| JoinAnswer { accepted: true, detail, ..JoinAnswer::default() };

    if let Some(member) = members.iter().find(|member| member.disk == join.disk) {
        if join.has_moved(member) {
            // Don't override another membership change, which may just have removed the disk.
            let last_membership_log_id = *metrics.membership_config.log_id();
            record(
                raft.clone(),
                addresses_of(join, Some(member)),
                Precondition::LastMembershipLogId { last_membership_log_id },
            );
            return accepted("has moved, which is being recorded".into());
        }
        if member.voter {
            return accepted("votes".into());
        }
        let matched = metrics.replication.as_ref().and_then(|all| all.get(&join.disk)).and_then(|id| *id);
        let lag = metrics.last_log_index.unwrap_or(0).saturating_sub(matched.map_or(0, |id| id.index));
        if matched.is_none() || lag > LAG_MAX {
            return accepted(format!("learns: {lag} entries behind"));
        }
        let old = old_disks(&members, &join);
        if let Some(alive) = find_responsive(followers, own, &old) {
            return accepted(format!("waits: disk {alive} of the same name answers again"));
        }
        let votes = |disk: &DiskId| members.iter().any(|member| member.disk == *disk && member.voter);
        let (voters, learners) = old.into_iter().partition(votes);
        let change = ChangeMembers::Batch(vec![
            ChangeMembers::AddVoterIds([join.disk].into()),
            ChangeMembers::RemoveVoters(voters),
            ChangeMembers::RemoveNodes(learners),
        ]);
        // Use a separate task: if the change were dropped with the peer's call, it could stop halfway.
        let (raft, followers, disk) = (raft.clone(), followers.clone(), join.disk);
        tokio::spawn(async move {
            if let Err(error) = raft.change_membership(change, false).await {
                let error = explain(&raft, &followers, own, &error);
                tracing::warn!(%disk, %error, "making a learner a voter failed; it asks again");
            }
        });
        return accepted("becomes a voter".into());
    }

    let old = old_disks(&members, &join);
    if old.is_empty() && !join.invited {
        let names: Vec<&str> = members.iter().map(|member| member.node.as_str()).collect();
        let names = names.join(", ");
        return refused(format!(
            "no member is called {:?}; the members are {names}. To be another one, it needs --join",
            join.node
        ));
    }
    if old.is_empty() && members.len() >= MEMBERS_MAX {
        return refused(format!("the cluster has {MEMBERS_MAX} nodes already, as many as it may"));
    }
    if let Some(kind) = members.iter().find(|member| member.node == join.node && member.witness != join.witness) {
        let command = if kind.witness { "witness" } else { "node" };
        return refused(format!("{} is one that is run by `replicator {command}`: start it so", join.node));
    }
    if let Some(alive) = find_responsive(followers, own, &old) {
        return refused(explain_living_disk(&members, alive, &join.node));
    }
    let before = members.iter().find(|member| member.node == join.node);
    // Each change also completes an interrupted change of the voters. `Raft::add_learner` would then keep the removed
    // voters as learners.
    let learner = ChangeMembers::AddNodes(BTreeMap::from([addresses_of(join, before)]));
    match raft.change_membership(learner, false).await {
        Ok(_) => accepted("learns".into()),
        Err(error) => refused(explain(raft, followers, own, &error).to_string()),
    }
}

/// Converts openraft's error for a membership change, whose messages are for programmers. `own` is the disk of the
/// leader, which is this replica.
fn explain(
    raft: &MajorityRaft,
    followers: &Followers,
    own: DiskId,
    error: &RaftError<TypeConfig, ClientWriteError<TypeConfig>>,
) -> ChangeError {
    use ChangeMembershipError::{
        EmptyMembership, InProgress, LearnerNotFound, NodeMetadataChanged, UncommittedLeaderLog,
        UnsupportedMembershipTransition,
    };
    let RaftError::APIError(error) = error else { return ChangeError::Stopping };
    let why = match error {
        // The leader hasn't heard from a majority for a while, or there is another leader.
        ClientWriteError::ForwardToLeader(_) | ClientWriteError::LogEntryDiscarded(_) => {
            let metrics = raft.metrics().borrow_watched().clone();
            let members = members(metrics.membership_config.membership());
            let voters = members.iter().filter(|member| member.voter);
            let answers = |disk| disk == own || followers.may_be_alive(disk, SILENCE);
            let silent: Vec<String> =
                voters.clone().filter(|voter| !answers(voter.disk)).map(|voter| voter.node.clone()).collect();
            if 2 * silent.len() >= voters.count() {
                return ChangeError::NoMajority { silent };
            }
            "the primary is changing; ask again"
        }
        ClientWriteError::PreconditionFailed(_) => "the members have changed meanwhile; ask again",
        ClientWriteError::ChangeMembershipError(error) => match error {
            InProgress(_) | UncommittedLeaderLog(_) => "another change of the members is in progress",
            EmptyMembership(_) => "no node that votes would be left",
            LearnerNotFound(_) => "it is no member",
            UnsupportedMembershipTransition(_) | NodeMetadataChanged(_) => {
                tracing::error!(?error, "the group can't make this change of its members");
                "the group can't make this change; the log of the primary says more"
            }
        },
    };
    ChangeError::Refused(why.to_owned())
}

/// Returns the disk's entry in the membership. Addresses missing in the request stay as they were `before`.
fn addresses_of(join: Join, before: Option<&Member>) -> (DiskId, Address) {
    let or_before =
        |now: String, before: Option<&String>| if now.is_empty() { before.cloned().unwrap_or_default() } else { now };
    let address = Address {
        client: or_before(join.client_address, before.map(|member| &member.client_address)),
        peer: or_before(join.peer_address, before.map(|member| &member.peer_address)),
        node: join.node,
        witness: join.witness,
    };
    (join.disk, address)
}

/// Starts to update the disk's addresses in the membership. Does nothing if the membership isn't `unchanged`.
fn record(raft: MajorityRaft, (disk, address): (DiskId, Address), unchanged: Precondition<TypeConfig>) {
    // Use a separate task: if the change were dropped with the peer's call, it could stop halfway.
    tokio::spawn(async move {
        let (node, client, peer) = (address.node.clone(), address.client.clone(), address.peer.clone());
        let change = ChangeMembers::SetNodes(BTreeMap::from([(disk, address)]));
        match raft.change_membership_if(change, false, [unchanged]).await {
            Ok(_) => tracing::info!(node, client, peer, "a member has moved"),
            Err(error) => tracing::debug!(node, %error, "a member's new address isn't recorded yet; it asks again"),
        }
    });
}

/// Removes a member from the group that `own` leads. Refuses if too few of the other voters answer. Those that are out
/// of contact get `patience` to return.
pub(super) async fn remove(
    raft: MajorityRaft,
    followers: Followers,
    own: DiskId,
    disk: DiskId,
    patience: Duration,
) -> Result<(), ChangeError> {
    let members = members(raft.metrics().borrow_watched().membership_config.membership());
    let votes = members.iter().any(|member| member.disk == disk && member.voter);
    if votes {
        let left: Vec<&Member> = members.iter().filter(|member| member.voter && member.disk != disk).collect();
        if left.is_empty() {
            return Err(ChangeError::Refused("no other node votes; add one first".to_owned()));
        }
        let silent = find_silent_voters(&followers, own, &left, patience).await;
        if silent.len() * 2 >= left.len() {
            let silent = silent.join(", ");
            return Err(ChangeError::Refused(format!(
                "the {} nodes that would be left have no majority without {silent}. Start {silent} first",
                left.len()
            )));
        }
        // The current voters decide on the removal, so a majority of them must answer too.
        let voters: Vec<&Member> = members.iter().filter(|member| member.voter).collect();
        let silent = find_silent_voters(&followers, own, &voters, patience).await;
        if silent.len() * 2 >= voters.len() {
            return Err(ChangeError::NoMajority { silent: silent.into_iter().map(str::to_owned).collect() });
        }
    }
    let gone = [disk].into();
    let change = if votes { ChangeMembers::RemoveVoters(gone) } else { ChangeMembers::RemoveNodes(gone) };
    // Use a separate task: if the change were dropped with its caller, it could stop halfway.
    let changing = raft.clone();
    let changed = tokio::spawn(async move { changing.change_membership(change, false).await }).await;
    let changed = changed.map_err(|_| ChangeError::Stopping)?;
    changed.map(drop).map_err(|error| explain(&raft, &followers, own, &error))
}

/// While this replica is the primary, completes membership changes that a former primary has left halfway.
pub(super) async fn finish_changes(raft: MajorityRaft, followers: Followers) {
    let mut metrics = raft.server_metrics();
    loop {
        let (own, leads, joint) = {
            let now = metrics.borrow_watched();
            let joint = now.membership_config.membership().get_joint_config().clone();
            (now.id, now.current_leader == Some(now.id), joint)
        };
        let waited = tokio::time::timeout(SILENCE, metrics.changed()).await;
        match waited {
            Ok(Err(_)) => return, // The group has stopped.
            // The change has been incomplete for so long that the primary that began it must have gone.
            Err(_) if leads && joint.len() > 1 => {
                let voters = joint.last().cloned().unwrap_or_default();
                tracing::info!(?voters, "finishing a change of voters");
                if let Err(error) = raft.change_membership(ChangeMembers::ReplaceAllVoters(voters), false).await {
                    let error = explain(&raft, &followers, own, &error);
                    tracing::warn!(%error, "finishing a change of voters failed; trying again");
                }
            }
            _ => {}
        }
    }
}

/// Returns the voters that don't answer current heartbeats, as soon as they are a minority, or when they are out of
/// contact after `patience`.
async fn find_silent_voters<'a>(
    followers: &Followers,
    own: DiskId,
    voters: &[&'a Member],
    patience: Duration,
) -> Vec<&'a str> {
    let began = Instant::now();
    loop {
        let is_silent = |voter: &&Member| voter.disk != own && !followers.has_answered(voter.disk, began);
        let silent: Vec<&Member> = voters.iter().copied().filter(is_silent).collect();
        let may_answer = began.elapsed() < patience || silent.iter().any(|voter| followers.is_in_contact(voter.disk));
        if silent.len() * 2 < voters.len() || !may_answer {
            return silent.into_iter().map(|voter| voter.node.as_str()).collect();
        }
        tokio::time::sleep(POLL).await;
    }
}

fn old_disks(members: &[Member], join: &Join) -> Vec<DiskId> {
    members.iter().filter(|m| m.node == join.node && m.disk != join.disk).map(|m| m.disk).collect()
}

/// Finds a disk that is alive, and so must not be replaced: the leader's own, or one that has recently answered a
/// heartbeat, or hasn't had the time to.
fn find_responsive(followers: &Followers, own: DiskId, disks: &[DiskId]) -> Option<DiskId> {
    let is_alive = |disk| disk == own && !is_planted("replaced-leader") || followers.may_be_alive(disk, SILENCE);
    disks.iter().copied().find(|disk| is_alive(*disk))
}

/// Explains why a new disk can't take the name `node`: the disk `alive` has it.
fn explain_living_disk(members: &[Member], alive: DiskId, node: &str) -> String {
    let votes_alone = members.iter().all(|member| !member.voter || member.disk == alive);
    let remedy = match votes_alone {
        true => "It is the only one that votes, and may have the only copy of the data: give the new node another name",
        false => {
            "Give the new node another name; or, to replace that one, stop that process, or wait a few seconds if it has ended"
        }
    };
    format!("{node} runs on disk {alive} and has just answered. {remedy}")
}

impl Majority {
    /// Waits until no change of the members is pending, and returns their disks. Until a change is committed, another
    /// leader may undo it.
    pub fn committed_members(&self) -> BoxFuture<'_, BTreeSet<DiskId>> {
        let mut metrics = self.raft.server_metrics();
        async move {
            loop {
                {
                    let now = metrics.borrow_watched();
                    if now.committed_membership_config == now.membership_config {
                        return now.membership_config.membership().nodes().map(|(disk, _)| *disk).collect();
                    }
                }
                if metrics.changed().await.is_err() {
                    return std::future::pending().await; // The group has stopped.
                }
            }
        }
        .boxed()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use replicator_environment::TcpNetwork;

    use super::{
        super::timing::{Limits, RaftTiming},
        *,
    };
    use crate::transport::Peers;

    #[test]
    fn leader_counts_as_alive_without_followers() {
        let limits = Limits::new(RaftTiming::default(), Peers::new(Arc::new(TcpNetwork::default())));
        let (followers, own) = (&Followers::new(limits), DiskId(1));
        assert_eq!(find_responsive(followers, own, &[DiskId(1)]), Some(DiskId(1)));
        assert_eq!(find_responsive(followers, own, &[DiskId(2)]), None);
        assert_eq!(find_responsive(followers, own, &[]), None);
    }
}
