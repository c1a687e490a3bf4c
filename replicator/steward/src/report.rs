//! What each node tells the others about itself. Reports are the steward's only source about a peer's health.

use std::{collections::BTreeMap, time::Duration};

use replicator_types::{DiskId, Epoch, LogIndex};
use serde::{Deserialize, Serialize};

/// From this age of a flush on, a disk is called hung instead of slow.
pub const HANG_MIN: Duration = Duration::from_secs(5);

/// A node's account of itself. Nodes exchange it in this encoding, so a later release needs a new type for new fields.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    pub condition: Condition,
    /// The primary that the node knows.
    pub primary: Option<Tenure>,
    /// The leader of the Raft group that the node knows.
    pub leader: Option<Tenure>,
    /// The last index of the application's log that the node knows to be committed.
    pub committed: LogIndex,
    /// The last committed index that is durable on the node's disk.
    pub stored: LogIndex,
    /// The round trips to the members that answer the node.
    pub round_trips: BTreeMap<DiskId, Duration>,
    /// Why the node doesn't keep up, as its own steward has found.
    pub lag: Option<Lag>,
    /// Whether the node's process is about to end.
    pub is_stopping: bool,
}

/// The condition of a node's state machine and disk.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Condition {
    /// The last index that the state machine has applied.
    pub applied: LogIndex,
    /// Whether the state machine runs, has its module, and its state is trusted.
    pub is_sound: bool,
    /// Whether the state machine has caught up with a primary once since the node's start.
    pub has_started: bool,
    /// Whether the disk has enough free space for a primary.
    pub has_room: bool,
    /// How long a flush takes at the moment. It grows while the disk hangs.
    pub flush: Duration,
    /// How long the last flushes took. A flush that hangs doesn't count, or it would extend its own time limit.
    pub completed_flush: Duration,
    /// How often the node has become the primary within the last hour, also before its restarts.
    pub recent_elections: u32,
}

impl Condition {
    /// Returns the longer of the flush in flight and the last completed one. A report may be a second old, so a stall
    /// that two disks share may be over for one of them and still last for the other.
    pub(crate) fn longest_flush(&self) -> Duration {
        self.flush.max(self.completed_flush)
    }
}

/// The holder of a role, and the epoch in which it holds it. A later tenure is greater.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Tenure {
    pub epoch: Epoch,
    pub disk: DiskId,
}

/// Why a node doesn't keep up with the others.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Lag {
    /// The node's state machine lacks entries that another voter has applied seconds ago.
    Machine,
    /// The node's disk hangs, or lacks entries that were committed seconds ago.
    Log,
    /// The node's disk is full, and the cluster can do without it.
    Room,
}

/// The result of asking a member for its report.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Peer {
    Reported(Report),
    /// The member runs release 0.6 or an earlier one, which has no steward and sends no report.
    Old,
    /// The member doesn't answer, or isn't running yet.
    Silent,
}

impl Report {
    /// Whether the node's state machine works, and is about as far as the others.
    pub(crate) fn is_able(&self) -> bool {
        self.condition.is_sound && self.lag != Some(Lag::Machine)
    }

    /// Whether the node can answer clients, provided that there is a primary.
    pub(crate) fn serves(&self) -> bool {
        self.is_able() && self.condition.has_started
    }

    /// Whether nothing speaks against the node as the primary.
    pub(crate) fn is_fit(&self) -> bool {
        self.serves() && self.lag.is_none() && self.condition.has_room && !self.is_stopping
    }
}
