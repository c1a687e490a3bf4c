//! The events that a steward takes, and the effects that it returns.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use replicator_types::{DiskId, LogIndex};
use serde::{Deserialize, Serialize};

use crate::{Join, Lag, Member, Peer, Report};

/// An event that a steward takes.
#[derive(Debug, Clone)]
pub enum Event {
    /// What this node sees now. This comes several times a second, and before each other event.
    Observed(Situation),
    /// A member was asked for its report, with this result.
    Reported(DiskId, Peer),
    /// Somebody wants a change. The steward returns exactly one [`Effect::Answer`] with this number.
    Asked(u64, Change),
    /// The driver has finished the change that an [`Effect`] has started, with this result.
    Ended(Answer),
}

/// What a node sees of itself and of its group.
#[derive(Debug, Clone, Default)]
pub struct Situation {
    /// The time since the steward's start.
    pub now: Duration,
    /// This node's report. The steward fills in [`Report::lag`] and [`Report::is_stopping`].
    pub report: Report,
    /// The members, committed or not. During a joint configuration, the voters are the old ones.
    pub members: Arc<[Member]>,
    /// The disks of the chain, from primary to tail. None by majority.
    pub chain: Option<Vec<DiskId>>,
    /// None unless this node is the leader of the Raft group.
    pub leadership: Option<Leadership>,
}

/// What only the leader of the Raft group knows.
#[derive(Debug, Clone, Default)]
pub struct Leadership {
    /// The last index of the group's log.
    pub last: LogIndex,
    /// For each member, the last index of the group's log that is known to be durable on its disk.
    pub stored: BTreeMap<DiskId, LogIndex>,
    /// The followers that answer heartbeats.
    pub in_contact: BTreeSet<DiskId>,
    /// The followers that have answered a heartbeat in the last seconds, or haven't had the time to.
    pub may_be_alive: BTreeSet<DiskId>,
    pub membership: MembershipState,
}

/// How far the last change of the members has come.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum MembershipState {
    #[default]
    Committed,
    /// Another leader may still undo the change.
    Uncommitted,
    /// A joint configuration is committed, and these voters are to follow it.
    Joint(BTreeSet<DiskId>),
}

/// A planned change. Nodes pass it to each other, so new variants come last.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// Add this node as a learner. It then asks for its vote itself.
    Add(Member),
    /// Remove this member for good.
    Remove(DiskId),
    /// Give a vote to this replica, which never gets one by itself.
    Promote(DiskId),
    /// Make this voter the primary.
    Transfer(DiskId),
    /// Take the next step of this disk's way into the cluster. The disk repeats that until it is the member that it wants
    /// to be. The answer comes at once, or when the disk has become a learner.
    Join(Join),
    /// Make this preferred node of release 0.6 the primary, unless its flushes, which take this long, are too slow.
    Claim(DiskId, Duration),
    /// Give up this node's duties, because its process is about to end.
    Stop,
}

/// The result of a change. Nodes pass it to each other, so new variants come last.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    Done,
    /// The change isn't made yet, for a reason that is likely to end. The caller may ask again.
    Waiting(String),
    /// The change isn't made, for this reason.
    Refused(String),
    /// The change has begun, and may still be completed.
    Unknown(String),
    /// The steward of this member decides about the change.
    Elsewhere(DiskId),
}

/// What a steward asks its driver to do. The first five effects start a change, and the driver answers each by
/// [`Event::Ended`]. No other change starts before that.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// Commit a change of the members, unless they differ from those of the last [`Event::Observed`].
    ChangeMembers(MemberChange),
    /// Give the primary role to this voter. By majority, that ends when the voter was asked to take over.
    Transfer(DiskId),
    /// In a chain, let this voter lead the Raft group. That ends when the voter was asked to take over.
    Resign(DiskId),
    /// Take this node out of the chain until its next start.
    LeaveChain,
    /// Take this replica out of the chain, before it loses its vote.
    RemoveFromChain(DiskId),
    /// Ask this primary of release 0.6 for its role.
    Claim(DiskId),
    /// Append a blank entry to the log of the Raft group.
    Probe,
    /// Answer the [`Event::Asked`] with this number.
    Answer(u64, Answer),
    /// Log and record a change that no operator has asked for.
    Record {
        /// The node or the setting that has caused the change.
        cause: String,
        /// The change, beginning with a verb.
        what: String,
    },
    /// Tell elections or the chain's coordinator that these replicas can't answer clients, while another one can.
    Unfit(BTreeSet<DiskId>),
}

/// A change of the members, which takes effect as a whole.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MemberChange {
    /// A member that is new, or has new details.
    pub set: Option<Member>,
    /// All voters after the change. Former voters leave the cluster.
    pub voters: BTreeSet<DiskId>,
    /// Members without a vote that leave the cluster.
    pub removed: BTreeSet<DiskId>,
}

/// What a steward has found about its own node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Standing {
    /// Why the node doesn't keep up, and so isn't ready.
    pub lag: Option<Lag>,
    /// Why the node isn't going to be the primary, although it is preferred.
    pub passed_over: Option<String>,
}
