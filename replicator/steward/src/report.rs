//! The health reports that stewards exchange about once a second.

use std::{collections::BTreeMap, time::Duration};

use replicator_types::{DiskId, Epoch, LogIndex};
use serde::{Deserialize, Serialize};

/// Minimum duration of an in-flight flush for the disk to count as hung rather than slow.
pub const HANG_MIN: Duration = Duration::from_secs(5);

/// A node's report on its own health and progress. This is a wire format, so new fields need a new type.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    pub condition: Condition,
    /// The current primary, as far as the node knows.
    pub primary: Option<Tenure>,
    /// The current Raft leader, as far as the node knows.
    pub leader: Option<Tenure>,
    /// The last index of the application's log that the node knows to be committed.
    pub committed: LogIndex,
    /// The last committed index that is durable on the node's disk.
    pub stored: LogIndex,
    /// The round-trip time to each member that responds to the node.
    pub round_trips: BTreeMap<DiskId, Duration>,
    /// Why the node isn't caught up, according to its own steward.
    pub lag: Option<Lag>,
    /// True if the node is shutting down.
    pub is_stopping: bool,
}

/// The condition of a node's state machine and disk.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Condition {
    /// The last index that the state machine has applied.
    pub applied: LogIndex,
    /// True unless the state machine is halted, waiting for a module, or quarantined.
    pub is_sound: bool,
    /// Whether the state machine has caught up with a primary once since the node's start.
    pub has_started: bool,
    /// Whether the disk has enough free space for a primary.
    pub has_room: bool,
    /// The current flush latency: `max(recent median, age of the in-flight flush)`. Keeps growing while the disk hangs.
    pub flush: Duration,
    /// The latency of completed flushes: `max(recent median, last flush)`. Excludes the in-flight flush, because a hung
    /// flush would otherwise extend its own timeout.
    pub completed_flush: Duration,
    /// How often the node became the primary in the last hour, across restarts.
    pub recent_elections: u32,
}

impl Condition {
    /// Returns `max(flush, completed_flush)`, for comparing disks. A report may be a second old, so a stall that two
    /// disks share may show as completed in one report and as in flight in the other.
    pub(crate) fn longest_flush(&self) -> Duration {
        self.flush.max(self.completed_flush)
    }
}

/// A primary or Raft leader, with the epoch in which it leads. Ordered by epoch first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Tenure {
    pub epoch: Epoch,
    pub disk: DiskId,
}

/// Why a node isn't caught up.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Lag {
    /// The node's state machine hasn't applied entries that another voter applied seconds ago.
    Machine,
    /// The node's disk is hung or stalled, or lacks entries that were committed seconds ago.
    Log,
    /// The node's disk is full, and the voters with healthy disks form a quorum.
    Room,
}

/// The result of polling a member for its report.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Peer {
    Reported(Report),
    /// The member didn't respond, or hasn't been polled yet.
    Silent,
}

impl Report {
    /// Returns true if the node's state machine is running, trusted, and not lagging.
    pub(crate) fn is_able(&self) -> bool {
        self.condition.is_sound && self.lag != Some(Lag::Machine)
    }

    /// Returns true if the node can serve clients, provided that there is a primary.
    pub(crate) fn serves(&self) -> bool {
        self.is_able() && self.condition.has_started
    }

    /// Returns true if the node is fit to be the primary: it serves clients, is caught up, has free space, and isn't
    /// stopping.
    pub(crate) fn is_fit(&self) -> bool {
        self.serves() && self.lag.is_none() && self.condition.has_room && !self.is_stopping
    }
}
