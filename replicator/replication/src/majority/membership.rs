//! Changes the group's members. A new disk first joins as a learner, and becomes a voter when it has caught up: as an
//! additional member if an operator wants that, or in place of the old disk with the same name. A disk that has moved
//! gets its new addresses. A replica that never votes stays a learner until it is promoted.
//!
//! By safety rule 1 a new disk is a new voter. If it counted as the old one, the promises of the old disk would be
//! lost. The change that makes the new disk a voter also removes the old one, in a single joint step.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures::{FutureExt as _, future::BoxFuture};
use openraft::{
    ChangeMembers, Precondition, RaftMetrics,
    async_runtime::watch::WatchReceiver as _,
    errors::{ChangeMembershipError, ClientWriteError, RaftError},
};
use replicator_types::{DiskId, is_planted};
use tokio::time::Instant;

use super::{
    Majority, MajorityRaft,
    handover::POLL,
    heartbeats::Followers,
    network::Links,
    types::{Address, MemberKind, TypeConfig, members},
};
use crate::{
    ChangeError, Member, Placement,
    transport::{Join, JoinAnswer},
};

/// How long a disk must have answered no heartbeat before another disk can replace it. It must be out of
/// contact too, which takes longer at a distance.
const SILENCE: Duration = Duration::from_secs(3);

/// The most nodes of a cluster, including witnesses. Each node costs every write a message and an answer.
pub const MEMBERS_MAX: usize = 9;

/// A learner becomes a voter when it lacks at most this many entries.
const LAG_MAX: u64 = 1_000;
/// A learner also becomes a voter if it stores its missing entries in this time, plus two round trips. Under load, a far
/// learner always lacks more than [`LAG_MAX`].
const LAG_TIME_MAX: Duration = Duration::from_millis(500);

/// Handles a node's request to join, and carries out the next step of the join. The node repeats its request until its
/// disk is a member as it wants to be.
pub(super) async fn join(raft: &MajorityRaft, links: &Links, own: DiskId, mut join: Join) -> JoinAnswer {
    let (followers, round_trip) = (&links.followers, links.limits.round_trip(join.disk));
    let lag = excessive_lag(raft, &join, LAG_TIME_MAX + 2 * round_trip).await;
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

    let old = old_disks(&members, &join);
    let is_or_becomes_voter = |disk: &DiskId| metrics.membership_config.membership().voter_ids().any(|id| id == *disk);
    if join.placement == Placement::NeverVotes {
        if is_or_becomes_voter(&join.disk) {
            join.placement = Placement::Ordinary; // It was promoted, and may not know that yet.
        } else if old.iter().any(is_or_becomes_voter) {
            return refused(format!(
                "{0} has a vote, which its new disk must take over: start it without `votes = false`, or first type \
                 `replicator member remove {0}`",
                join.node
            ));
        }
    }
    // Other disks replace their predecessors when they get their vote.
    let replaced = old.iter().copied().filter(|_| join.placement == Placement::NeverVotes);
    let replacement = ChangeMembers::RemoveNodes(replaced.collect());

    if let Some(member) = members.iter().find(|member| member.disk == join.disk) {
        if join.differs_from(member) {
            record(raft.clone(), addresses_of(join, Some(member)), replacement, unchanged(&metrics));
            return accepted("has changed, which is being recorded".into());
        }
        if member.voter {
            return accepted("votes".into());
        }
        if member.never_votes() {
            return accepted("never votes".into());
        }
        if let Some(lag) = lag {
            return accepted(format!("learns: {lag} entries behind"));
        }
        if let Some(alive) = find_responsive(followers, own, &old) {
            return refused(format!("disk {alive} of the same name answers again: stop one of the two nodes"));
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
    links.voter_logs.record_newcomer(join.disk, metrics.current_term);
    // Each change also completes an interrupted change of the voters. `Raft::add_learner` would then keep the removed
    // voters as learners.
    let learner = ChangeMembers::AddNodes(BTreeMap::from([addresses_of(join, before)]));
    match raft.change_membership(ChangeMembers::Batch(vec![learner, replacement]), false).await {
        Ok(_) => accepted("learns".into()),
        Err(error) => refused(explain(raft, followers, own, &error).to_string()),
    }
}

/// Returns how many entries a learner lacks. None if it may vote: they are few, or it stores them within `patience`.
async fn excessive_lag(raft: &MajorityRaft, join: &Join, patience: Duration) -> Option<u64> {
    let matched = |metrics: &RaftMetrics<TypeConfig>| Some((*metrics.replication.as_ref()?.get(&join.disk)?)?.index);
    let now = raft.metrics().borrow_watched().clone();
    let last = now.last_log_index.unwrap_or(0);
    let Some(lag) = matched(&now).map(|stored| last.saturating_sub(stored)) else { return Some(last) };
    let wants_vote = join.placement != Placement::NeverVotes
        && now.membership_config.membership().voter_ids().all(|disk| disk != join.disk);
    let has_stored = |metrics: &RaftMetrics<TypeConfig>| matched(metrics) >= Some(last);
    let keeps_up = lag <= LAG_MAX
        || wants_vote && raft.wait(Some(patience)).metrics(has_stored, "the learner keeps up").await.is_ok();
    (!keeps_up).then_some(lag)
}

/// Keeps a change from overriding another one since `metrics`, which may just have removed the disk.
fn unchanged(metrics: &RaftMetrics<TypeConfig>) -> Precondition<TypeConfig> {
    Precondition::LastMembershipLogId { last_membership_log_id: *metrics.membership_config.log_id() }
}

/// Converts openraft's error for a membership change, whose messages are for programmers. `own` is the disk of the
/// leader, which is this replica.
fn explain(
    raft: &MajorityRaft,
    followers: &Followers,
    own: DiskId,
    error: &RaftError<TypeConfig, ClientWriteError<TypeConfig>>,
) -> ChangeError {
    use ChangeMembershipError::{EmptyMembership, InProgress, LearnerNotFound, UncommittedLeaderLog};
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
            _ => {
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
        kind: MemberKind::new(join.witness, join.placement),
    };
    (join.disk, address)
}

/// Starts to update the disk's entry in the membership, together with the `replacement` of older disks. Does nothing if
/// the membership isn't `unchanged`.
fn record(
    raft: MajorityRaft,
    (disk, address): (DiskId, Address),
    replacement: ChangeMembers<DiskId, Address>,
    unchanged: Precondition<TypeConfig>,
) {
    // Use a separate task: if the change were dropped with the peer's call, it could stop halfway.
    tokio::spawn(async move {
        let Address { node, client, peer, kind } = address.clone();
        let change = ChangeMembers::Batch(vec![ChangeMembers::SetNodes([(disk, address)].into()), replacement]);
        match raft.change_membership_if(change, false, [unchanged]).await {
            Ok(_) => tracing::info!(node, client, peer, ?kind, "a member has moved, or changed its placement"),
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
    /// Gives a vote to a replica that never votes by itself. This replica must be the leader.
    pub fn promote(&self, disk: DiskId) -> BoxFuture<'_, Result<(), ChangeError>> {
        async move {
            let refused = |why: &str| Err(ChangeError::Refused(why.to_owned()));
            let (metrics, followers) = (self.raft.metrics().borrow_watched().clone(), &self.links.followers);
            if metrics.current_leader != Some(self.disk) {
                return Err(ChangeError::NotPrimary);
            }
            let members = members(metrics.membership_config.membership());
            let member = match members.iter().find(|member| member.disk == disk) {
                None => return refused("it is no member"),
                Some(member) if member.voter => return Ok(()),
                Some(member) if member.never_votes() => member,
                Some(_) => return refused("it is catching up, and then gets its vote by itself"),
            };
            // The next commit may need the new voter, so it must show that it can store entries.
            self.raft.trigger().heartbeat().await.map_err(|_| ChangeError::Stopping)?;
            self.catch_up(disk, Instant::now(), false).await?;
            let address = Address { kind: MemberKind::Ordinary, ..member.into() };
            let change = ChangeMembers::Batch(vec![
                ChangeMembers::SetNodes([(disk, address)].into()),
                ChangeMembers::AddVoterIds([disk].into()),
            ]);
            // Use a separate task: if the change were dropped with its caller, it could stop halfway.
            let (raft, unchanged) = (self.raft.clone(), unchanged(&metrics));
            let changed = tokio::spawn(async move { raft.change_membership_if(change, false, [unchanged]).await });
            let changed = changed.await.map_err(|_| ChangeError::Stopping)?;
            changed.map(drop).map_err(|error| explain(&self.raft, followers, self.disk, &error))
        }
        .boxed()
    }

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
