//! What a node measures about its links and its disk. Time limits follow these values; safety never depends on them.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use replicator_types::DiskId;
use serde::{Deserialize, Serialize};

/// One node's measurements. Each node sends them to all others, as any of them may become the coordinator.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Measurements {
    /// The round trips to the nodes that answer.
    pub round_trips: BTreeMap<DiskId, Duration>,
    /// How long the last completed flushes took. A flush that hangs doesn't count, or it would extend its own limit.
    pub flush: Duration,
    /// The disks from which bytes of entries are arriving. On a thin link, nothing else shows progress for seconds.
    pub receiving_from: BTreeSet<DiskId>,
}

impl Measurements {
    /// The longest interval between two reports of a node.
    pub const PERIOD_TICKS: u64 = 20;

    /// Returns the round trip to `disk`, or zero if it doesn't answer.
    #[must_use]
    pub fn round_trip(&self, disk: DiskId) -> Duration {
        self.round_trips.get(&disk).copied().unwrap_or_default()
    }
}
