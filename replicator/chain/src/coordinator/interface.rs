//! The coordinator's inputs (events) and outputs (effects).

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use replicator_types::{DiskId, Position};
use serde::{Deserialize, Serialize};

use crate::{Configuration, ConfigurationCommand, ConfigurationRecord, Measurements, MemberId, Message};

/// A planned reconfiguration, requested for an operator or for a member that is shutting down.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChangeRequest {
    /// Make this replica the primary.
    Primary(DiskId),
    /// Remove this replica from the chain, and keep it out while its vote in the configuration group is being removed.
    Remove(DiskId),
    /// Remove this member, whose process is shutting down. The replica may rejoin after its restart.
    Leave(MemberId),
}

impl ChangeRequest {
    /// True if the configuration `now` fulfils the request.
    #[must_use]
    pub fn is_done(self, now: &Configuration) -> bool {
        match self {
            Self::Primary(disk) => now.primary().disk == disk,
            Self::Remove(disk) => now.member_id(disk).is_none(),
            Self::Leave(member) => now.member_id(member.disk) != Some(member),
        }
    }
}

/// An input of [`Coordinator::step`](crate::Coordinator::step).
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CoordinatorEvent {
    /// This node has become the leader of the configuration group (true), or no longer is (false).
    Leading(bool),
    /// The configuration group has changed its record. A record older than the last known record is ignored.
    Recorded(ConfigurationRecord),
    /// One heartbeat interval has passed.
    Tick,
    /// A replica has sent `Beat`, `Sealed`, `Equal` or `Purged`. Other messages are ignored.
    Received { from: DiskId, message: Message },
    /// Requests a planned reconfiguration. The leader's coordinator responds with `ChangeDone` or `ChangeRefused`. It
    /// handles one request at a time and ignores the rest, and may drop the pending request, for example on losing
    /// leadership. So the caller must retry until it gets a response, or the configuration fulfils the request.
    ChangeRequested(ChangeRequest),
    /// The configuration group has rejected or lost this command. If the command is still pending, the next tick
    /// proposes it again.
    ProposalRefused(ConfigurationCommand),
    /// The replicas that may be chain members: the configuration group's voters, except witnesses, which store no data.
    Voters(Vec<DiskId>),
    /// The replicas whose state machine can't serve clients, while another replica's can. They are avoided as primary.
    Unable(BTreeSet<DiskId>),
    /// Each replica's current fsync latency, as measured by its own node. Expected about once a second. Replicas with
    /// unknown latency are omitted.
    DiskLatencies(BTreeMap<DiskId, Duration>),
    /// A node, perhaps this one, has reported its measurements.
    Measured {
        /// The reporting node.
        by: DiskId,
        measurements: Measurements,
    },
}

/// An action that the coordinator asks its driver to execute. A lost proposal or message is retried later.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CoordinatorEffect {
    /// Propose a command to the configuration group.
    Propose(ConfigurationCommand),
    /// Send a message to a replica, perhaps to the local replica.
    Send { to: DiskId, message: Message },
    /// The current configuration fulfils the request.
    ChangeDone(ChangeRequest),
    /// The request is rejected, for this human-readable reason.
    ChangeRefused(ChangeRequest, String),
    /// A member has lost entries that it confirmed: its data directory was wiped, or replaced by an old copy. The
    /// replica no longer counts as a member, and its node needs a new [`DiskId`] (safety rules 1 and 2).
    Regressed {
        disk: DiskId,
        /// The last entry in the member's log.
        last: Option<Position>,
        /// The epoch's start: the log end that the member confirmed before the epoch began.
        start: Option<Position>,
    },
}
