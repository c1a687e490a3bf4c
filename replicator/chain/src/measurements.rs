//! A node's network and disk latencies. They only adjust timeouts; safety never depends on them.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use replicator_types::DiskId;
use serde::{Deserialize, Serialize};

/// One node's latency measurements. Each node sends them to all peers, as any peer may become the coordinator.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Measurements {
    /// Round-trip time to each peer that responds to this node's probes.
    pub round_trips: BTreeMap<DiskId, Duration>,
    /// Latency of recently completed fsyncs. A hung fsync doesn't count, or it would extend its own timeout.
    pub flush: Duration,
    /// The peers from which bytes of entries are arriving. On a low-bandwidth link, this may be the only sign of
    /// progress for seconds.
    pub receiving_from: BTreeSet<DiskId>,
}

impl Measurements {
    /// Maximum interval between two reports of a node's measurements.
    pub const PERIOD_TICKS: u64 = 20;

    /// Returns the round-trip time to `disk`, or zero if that peer doesn't respond.
    #[must_use]
    pub fn round_trip(&self, disk: DiskId) -> Duration {
        self.round_trips.get(&disk).copied().unwrap_or_default()
    }
}
