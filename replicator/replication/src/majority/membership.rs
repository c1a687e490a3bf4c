//! Reports the Raft group's state to the [steward](crate::steward), and commits the membership changes that the steward
//! plans.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures::{FutureExt as _, future::BoxFuture};
use openraft::{
    ChangeMembers, Precondition, ServerState,
    async_runtime::watch::WatchReceiver as _,
    errors::{ChangeMembershipError, ClientWriteError, RaftError},
};
use replicator_steward::{Leadership, MemberChange, MembershipState, Tenure};
use replicator_types::{DiskId, Epoch, LogIndex, Position};

use super::{
    Majority,
    types::{LogId, TypeConfig, members},
};
use crate::{ChangeError, Member};

/// How long a replica must have acknowledged no heartbeat before a new replica may replace it. The replica must also be
/// out of contact, which takes longer on high-latency links.
const SILENCE: Duration = Duration::from_secs(3);

/// A point-in-time view of the Raft group, for the steward.
pub(crate) struct GroupState {
    pub(crate) leader: Option<Tenure>,
    pub(crate) members: Arc<[Member]>,
    pub(crate) version: MembersVersion,
    /// The followers' progress. `None` unless this replica is the leader.
    pub(crate) leadership: Option<Leadership>,
}

/// The log id of the membership entry in a [`GroupState`]. Makes a membership change a compare-and-set.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct MembersVersion(Option<LogId>);

impl Majority {
    /// Returns the group's state. Reads only metrics, so it works even while openraft waits for a hung disk.
    pub(crate) fn state(&self) -> GroupState {
        let (metrics, followers) = (self.raft.metrics().borrow_watched().clone(), &self.links.followers);
        let (stored, vote) = (&metrics.membership_config, metrics.vote.leader_id);
        let (members, voters) = (members(stored.membership()), stored.membership().get_joint_config());
        let disks = || members.iter().map(|member| member.disk);
        let matched = metrics.replication.iter().flatten();
        let leadership = (metrics.state == ServerState::Leader).then(|| Leadership {
            last: LogIndex(metrics.last_log_index.unwrap_or_default()),
            stored: matched.filter_map(|(disk, id)| Some((*disk, LogIndex(id.as_ref()?.index)))).collect(),
            in_contact: disks().filter(|disk| followers.is_in_contact(*disk)).collect(),
            may_be_alive: disks().filter(|disk| followers.may_be_alive(*disk, SILENCE)).collect(),
            membership: match &voters[..] {
                _ if metrics.committed_membership_config != *stored => MembershipState::Uncommitted,
                [_, .., next] => MembershipState::Joint(next.clone()),
                _ => MembershipState::Committed,
            },
        });
        // Until a new leader's vote is durable here, `metrics.vote` is the previous vote, with the wrong term.
        let leader = metrics.current_leader.filter(|leader| *leader == vote.voted_for);
        let leader = leader.map(|disk| Tenure { epoch: Epoch(vote.term), disk });
        GroupState { leader, members: members.into(), version: MembersVersion(*stored.log_id()), leadership }
    }

    /// Returns true if a committed membership after the log position `after` has only one replica. Only for a group
    /// without images, which keeps all its memberships.
    pub(crate) fn had_one_replica(&self, after: Option<Position>) -> bool {
        self.memberships.had_one_replica(after)
    }

    /// Completes when [`Self::state`] may have changed, which happens with every log entry.
    pub(crate) fn state_changed(&self) -> impl Future<Output = ()> + use<> {
        let mut metrics = self.raft.metrics();
        metrics.borrow_and_update();
        async move {
            if metrics.changed().await.is_err() {
                std::future::pending().await // The group has stopped.
            }
        }
    }

    /// Appends a no-op entry if this replica is the leader. Completes when the entry is committed or lost.
    pub(crate) async fn append_blank(&self) {
        let _ = self.raft.write_blank().await; // The steward sees from the log whether the entry is there.
    }

    /// Commits `change`, unless the membership has changed since `version`. Not cancel-safe: dropping the future can
    /// leave the group in joint consensus.
    pub(crate) async fn change_members(
        &self,
        change: MemberChange,
        version: MembersVersion,
    ) -> Result<(), ChangeError> {
        let MemberChange { set, voters, removed } = change;
        let now = self.state();
        if let (Some(member), Some(leader)) = (&set, now.leader)
            && now.members.iter().all(|known| known.disk != member.disk)
        {
            self.links.voter_logs.record_newcomer(member.disk, leader.epoch.0);
        }
        let change = ChangeMembers::Batch(vec![
            ChangeMembers::SetNodes(set.iter().map(|member| (member.disk, member.into())).collect()),
            ChangeMembers::ReplaceAllVoters(voters),
            ChangeMembers::RemoveNodes(removed),
        ]);
        let unchanged = Precondition::LastMembershipLogId { last_membership_log_id: version.0 };
        self.raft.change_membership_if(change, false, [unchanged]).await.map(drop).map_err(explain)
    }

    /// Waits until the effective membership is committed, so that no later leader can undo it, and returns the members'
    /// replica ids.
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

/// Converts openraft's error for a membership change into an error for operators.
fn explain(error: RaftError<TypeConfig, ClientWriteError<TypeConfig>>) -> ChangeError {
    use ChangeMembershipError::{InProgress, UncommittedLeaderLog};
    let RaftError::APIError(error) = error else { return ChangeError::Stopping };
    match error {
        ClientWriteError::ForwardToLeader(_) | ClientWriteError::LogEntryDiscarded(_) => ChangeError::NotPrimary,
        ClientWriteError::PreconditionFailed(_)
        | ClientWriteError::ChangeMembershipError(InProgress(_) | UncommittedLeaderLog(_)) => ChangeError::Interrupted,
        ClientWriteError::ChangeMembershipError(error) => {
            tracing::error!(?error, "the group can't make this change of its members");
            ChangeError::Refused("the group can't make this change; the log of its leader says more".into())
        }
    }
}
