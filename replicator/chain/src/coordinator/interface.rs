//! The events that a coordinator takes, and the effects that it returns.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use replicator_types::{DiskId, Position};
use serde::{Deserialize, Serialize};

use crate::{Configuration, ConfigurationCommand, ConfigurationRecord, Measurements, MemberId, Message};

/// A requested change of the chain: by an operator, or by a member that is about to stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChangeRequest {
    /// Make this member the primary.
    Primary(DiskId),
    /// Remove this disk from the chain. It can't join again while it is a voter of the configuration group.
    Remove(DiskId),
    /// Remove this member, whose process is about to end. The disk may join again after its restart.
    Leave(MemberId),
}

impl ChangeRequest {
    /// Whether the configuration `now` fulfils the request.
    #[must_use]
    pub fn is_done(self, now: &Configuration) -> bool {
        match self {
            Self::Primary(disk) => now.primary().disk == disk,
            Self::Remove(disk) => now.member_id(disk).is_none(),
            Self::Leave(member) => now.member_id(member.disk) != Some(member),
        }
    }
}

/// An event that a coordinator takes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CoordinatorEvent {
    /// This node has become the leader of the configuration group (true), or no longer is (false).
    Leading(bool),
    /// The configuration group's record has changed. A record that is older than the last one is ignored.
    Recorded(ConfigurationRecord),
    /// One heartbeat interval has passed.
    Tick,
    /// A replica has sent `Beat`, `Sealed` or `Equal`. Other messages are ignored.
    Received {
        /// Disk of the sender.
        from: DiskId,
        message: Message,
    },
    /// An operator or a stopping member asks for a change. The leader's coordinator answers once, by `ChangeDone` or
    /// `ChangeRefused`. It ignores the request while it works on this or another one, and forgets it when it stops
    /// leading. So the caller repeats the request until it is answered, or the record fulfils it.
    ChangeRequested(ChangeRequest),
    /// The configuration group hasn't accepted this command, or has lost it. It is proposed again at the next tick if
    /// it is still wanted.
    ProposalRefused(ConfigurationCommand),
    /// The disks that may be in the chain: all voters of the configuration group that aren't witnesses.
    Voters(Vec<DiskId>),
    /// Disks whose state machines can't answer clients, while another disk's can. They become primary only if no other
    /// member can.
    Unable(BTreeSet<DiskId>),
    /// How long each disk takes at the moment to make a write durable, as its own node measures it. To be repeated
    /// about once a second. Disks whose latency isn't known are missing.
    DiskLatencies(BTreeMap<DiskId, Duration>),
    /// A node, perhaps this one, has reported its measurements.
    Measured {
        /// Disk of the node.
        by: DiskId,
        measurements: Measurements,
    },
}

/// What a coordinator asks its driver to do. An effect that gets lost is repeated later.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CoordinatorEffect {
    /// Propose a command to the configuration group.
    Propose(ConfigurationCommand),
    /// Send a message to a replica, perhaps the one on this node.
    Send {
        /// Disk of the replica.
        to: DiskId,
        message: Message,
    },
    /// The current configuration fulfils the request.
    ChangeDone(ChangeRequest),
    /// The request can't be fulfilled, for this reason.
    ChangeRefused(ChangeRequest, String),
    /// A member's log ends at an impossible position: its folder was wiped, or replaced by an old copy. The disk no
    /// longer counts as a member, and its node needs a new disk id (safety rules 1 and 2).
    Regressed {
        disk: DiskId,
        /// The last entry in the member's log.
        last: Option<Position>,
        /// The last entry that the member had confirmed when the epoch began.
        start: Option<Position>,
    },
}
