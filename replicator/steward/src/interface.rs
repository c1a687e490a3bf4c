//! The steward's input events and output effects.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use replicator_types::{DiskId, LogIndex};
use serde::{Deserialize, Serialize};

use crate::{Join, Lag, Member, Peer, Report};

/// An input to [`Steward::step`](crate::Steward::step).
#[derive(Debug, Clone)]
pub enum Event {
    /// This node's current view. Sent several times a second, and before every other event.
    Observed(Situation),
    /// The result of polling a member for its report.
    Reported(DiskId, Peer),
    /// A request for a change, with its request number. The steward emits exactly one [`Effect::Answer`] with that
    /// number.
    Asked(u64, Change),
    /// The result of the operation that an [`Effect`] started. Unlike a request, an operation that ends with
    /// [`ChangeResult::Waiting`] may have taken effect.
    Ended(ChangeResult),
}

/// A node's view of itself and of its Raft group.
#[derive(Debug, Clone, Default)]
pub struct Situation {
    /// Monotonic time since the steward started.
    pub now: Duration,
    /// This node's report. The steward fills in [`Report::lag`] and [`Report::is_stopping`].
    pub report: Report,
    /// The latest membership, even if uncommitted. In a joint configuration, only the old voters are marked as voters.
    pub members: Arc<[Member]>,
    /// The chain's replicas, from primary to tail. `None` in majority mode.
    pub chain: Option<Vec<DiskId>>,
    /// `None` unless this node is the Raft leader.
    pub leadership: Option<Leadership>,
}

/// State that only the Raft leader has.
#[derive(Debug, Clone, Default)]
pub struct Leadership {
    /// The last index of the Raft log.
    pub last: LogIndex,
    /// Each member's match index: the last index of the Raft log that it is known to have persisted.
    pub stored: BTreeMap<DiskId, LogIndex>,
    /// The followers that currently acknowledge heartbeats.
    pub in_contact: BTreeSet<DiskId>,
    /// The followers that acknowledged a heartbeat in the last few seconds, or haven't had time to yet.
    pub may_be_alive: BTreeSet<DiskId>,
    pub membership: MembershipState,
}

/// The progress of the latest membership change.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum MembershipState {
    #[default]
    Committed,
    /// Another leader may still undo the change.
    Uncommitted,
    /// A joint configuration is committed. Holds the new voters, whose final configuration is still to be appended.
    Joint(BTreeSet<DiskId>),
}

/// A planned change of the cluster. Sent between nodes, so new variants must be added last.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// Hand off leadership and leave the chain, because this process is shutting down. Never sent.
    Stop,
    /// Remove this member permanently.
    Remove(DiskId),
    /// Make this [non-voting replica](crate::Placement::NeverVotes) a voter.
    Promote(DiskId),
    /// Make this voter the primary.
    Transfer(DiskId),
    /// Advance this replica's join by one step. The replica repeats the request until its membership is as requested.
    /// The response comes immediately, or once the step's membership change has ended.
    Join(Join),
}

/// The result of a [`Change`]. Sent between nodes, so new variants must be added last.
///
/// Invariant: a request that gets `Waiting`, `Refused` or `Elsewhere` has changed nothing. Whoever knows of an earlier
/// step or attempt keeps this true with [`Self::after_start`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChangeResult {
    Done,
    /// Not begun, for a reason that is probably transient. The caller may retry.
    Waiting(String),
    /// Rejected, for this reason.
    Refused(String),
    /// The change may have been made, in whole or in part, or may still complete. A retry is unlikely to help.
    Unknown(String),
    /// A redirect to the member whose steward decides the change.
    Elsewhere(DiskId),
    /// Like `Unknown`, but a retry will probably complete the change. Never sent, because release 0.8 can't decode it.
    Unfinished(String),
}

impl ChangeResult {
    /// Returns the result to report if an earlier step or attempt of the same change may have taken effect.
    #[must_use]
    pub fn after_start(self) -> Self {
        match self {
            Self::Waiting(why) => Self::Unfinished(why),
            Self::Elsewhere(_) => Self::Unfinished("the leader has changed".into()),
            Self::Refused(why) => Self::Unknown(why),
            Self::Done | Self::Unknown(_) | Self::Unfinished(_) => self,
        }
    }
}

/// A command from the steward to its driver. The variants from `ChangeMembers` to `RemoveFromChain` each start an
/// operation, whose result the driver reports with [`Event::Ended`]. Only one operation runs at a time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// Commit a membership change, unless the membership has changed since the last [`Event::Observed`].
    ChangeMembers(MemberChange),
    /// Make this voter the primary. In majority mode, the operation ends once the voter was told to start an election.
    Transfer(DiskId),
    /// In chain mode, transfer the Raft group's leadership to this voter. Ends once the voter was told to start an
    /// election.
    Resign(DiskId),
    /// Remove this node from the chain until it restarts.
    LeaveChain,
    /// Remove this replica from the chain, ahead of its removal from the voters.
    RemoveFromChain(DiskId),
    /// Append a no-op entry to the Raft log, to test which members persist it.
    AppendCanary,
    /// Respond to the [`Event::Asked`] with this request number.
    Answer(u64, ChangeResult),
    /// Log and record an automatic change, which no operator requested.
    Record {
        /// The node or the setting that has caused the change.
        cause: String,
        /// A description that begins with a verb, such as "give n3 a vote".
        what: String,
    },
    /// Tell elections or the chain's coordinator which replicas can't serve clients. Empty if no other replica can
    /// either.
    Unfit(BTreeSet<DiskId>),
}

/// An atomic membership change.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MemberChange {
    /// A member to add or update.
    pub set: Option<Member>,
    /// All voters after the change. Former voters leave the cluster.
    pub voters: BTreeSet<DiskId>,
    /// Non-voting members to remove.
    pub removed: BTreeSet<DiskId>,
}

/// A steward's assessment of its own node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Standing {
    /// Why the node isn't caught up, and so fails its readiness check.
    pub lag: Option<Lag>,
    /// Why the node won't become the primary although it is preferred.
    pub passed_over: Option<String>,
}
