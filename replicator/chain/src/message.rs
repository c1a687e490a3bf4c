//! The messages between replicas and coordinators. Any message may be lost: a sender that awaits a response retries at
//! a later tick.

use bytes::Bytes;
use replicator_types::{DiskId, Epoch, LogIndex, Position, codec};
use serde::{Deserialize, Serialize};

use crate::{Configuration, MemberId, Promise};

#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LogEntry {
    /// The epoch in which a primary appended the entry, and the entry's index.
    pub position: Position,
    /// Opaque to the protocol.
    #[serde(with = "codec::part")]
    pub payload: Bytes,
}

/// A replica's replication progress to its successor, for the coordinator and for `status`. An index of 0 can also mean
/// that there is no such entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LinkStatus {
    /// The successor.
    pub to: DiskId,
    /// The last index sent to the successor.
    pub sent: LogIndex,
    /// The last index that the successor has received.
    pub received: LogIndex,
    /// The last index that is durable on the successor and on all replicas downstream.
    pub durable: LogIndex,
    /// Ticks since the successor's last acknowledgement.
    pub silent_ticks: u32,
}

/// A message of the chain protocol. Each carries an epoch; docs/internals/chain.md, "Messages between replicas", says
/// how a receiver in another epoch handles it.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Message {
    /// From a predecessor to its successor: replicates entries, the commit index and the newest read barrier. Without
    /// entries, it is a heartbeat, or announces a new commit index or barrier.
    Append {
        /// The sender's epoch.
        epoch: Epoch,
        /// Position of the entry that precedes `entries`. `None` at the beginning of the log, and in an empty `Append`
        /// that may overtake entries in flight.
        previous: Option<Position>,
        /// Entries with contiguous indexes. May be empty.
        entries: Vec<LogEntry>,
        /// The last committed position. None if nothing is committed.
        commit: Option<Position>,
        /// Sequence number of the newest read barrier in this epoch. A linearizable read waits until all members have
        /// acknowledged its barrier.
        barrier: u64,
    },
    /// From a successor to its predecessor: reports replication progress. Within an epoch, `received`, `durable` and
    /// `barrier` never decrease.
    Acknowledged {
        /// The sender's epoch.
        epoch: Epoch,
        /// The last entry in the sender's log.
        received: Option<Position>,
        /// The last entry that is durable on the sender and on all replicas downstream.
        durable: Option<Position>,
        /// The newest read barrier that has reached the sender and all replicas downstream.
        barrier: u64,
        /// True if the sender may have missed entries. It asks the predecessor to retransmit everything after
        /// `received`.
        gap: bool,
    },
    /// From a coordinator to a member or learner: requests a durable promise to acknowledge nothing more in this epoch.
    /// The response is `Sealed`.
    Seal {
        /// The configuration that the attempt is to replace.
        configuration: Configuration,
        /// Number of the reconfiguration attempt that the configuration group has granted to the coordinator.
        attempt: u64,
    },
    /// Response to `Seal`, sent once the promise and the sender's whole log are durable.
    Sealed {
        /// The sender's durable promise, for the attempt of the `Seal`.
        promise: Promise,
        /// The sender.
        member: MemberId,
        /// The last entry in the sender's log.
        last: Option<Position>,
    },
    /// From a coordinator to a replica that has sent `Sealed`: truncate the log, or fetch entries, so that it ends at
    /// `target`. The response is `Equal`.
    Equalise {
        /// The epoch and reconfiguration attempt. Must equal the receiver's promise.
        promise: Promise,
        /// The position at which every log must end.
        target: Option<Position>,
        /// A replica that has all entries up to `target`.
        source: DiskId,
    },
    /// Response to `Equalise`, sent once the sender's log durably ends at the `target`.
    Equal {
        /// The epoch and reconfiguration attempt of the `Equalise`.
        promise: Promise,
        /// The sender.
        member: MemberId,
        /// The last entry in the sender's log, which is the `target` of `Equalise`.
        last: Option<Position>,
    },
    /// From a learner, or a replica that got `Equalise`: requests the entries after `last`. The response is `Fetched`
    /// or `Purged`.
    Fetch {
        /// The sender's epoch.
        epoch: Epoch,
        /// The reconfiguration attempt for which the sender fetches; the response then includes uncommitted entries.
        /// `None` requests only committed entries.
        attempt: Option<u64>,
        /// The last position that the sender believes to be in both logs. None for the beginning of the log.
        last: Option<Position>,
        /// Request number, echoed in the response.
        number: u64,
    },
    /// Response to `Fetch`. If the sender's log doesn't contain the requested `last`, the response has no entries and
    /// an earlier `previous`, from which the requester continues to search for a common position.
    Fetched {
        /// The sender's epoch.
        epoch: Epoch,
        /// Number of the `Fetch` that this message answers.
        number: u64,
        /// A position in the sender's log. None for its beginning.
        previous: Option<Position>,
        /// The entries after `previous`, as many as fit into a message.
        entries: Vec<LogEntry>,
        /// The last position that the sender knows to be committed.
        commit: Option<Position>,
    },
    /// Response to `Fetch` if the requested entries have been purged. A replica that gets this while fetching for a
    /// reconfiguration attempt forwards it to the coordinator.
    Purged {
        /// The sender's epoch.
        epoch: Epoch,
        /// Number of the `Fetch` that this message answers. For the coordinator, the number of the attempt.
        number: u64,
        /// The last entry that the source has purged.
        through: Position,
    },
    /// Heartbeat from a replica to the coordinator, sent at each tick. Also sent to a peer in a newer epoch, which
    /// responds with `Configured`.
    Beat {
        /// The sender.
        member: MemberId,
        /// The newest epoch that the sender knows.
        epoch: Epoch,
        /// The sender's highest durable promise.
        promise: Promise,
        /// The last entry in the sender's log.
        last: Option<Position>,
        /// The last position that the sender knows to be committed.
        commit: Option<Position>,
        /// The link to the sender's successor, if it has one.
        link: Option<LinkStatus>,
    },
    /// From any node to any other: the configuration group has committed this configuration.
    Configured {
        /// The newest configuration that the sender knows.
        configuration: Configuration,
    },
}

impl Message {
    #[must_use]
    pub const fn has_entries(&self) -> bool {
        matches!(self, Self::Append { entries, .. } | Self::Fetched { entries, .. } if !entries.is_empty())
    }

    /// True if the message must be delivered in order with entries, because it carries entries or refers to those sent
    /// before it. On a slow link, a large entry delays such messages by seconds; other messages may overtake it.
    #[must_use]
    pub const fn is_ordered_with_entries(&self) -> bool {
        match self {
            Self::Append { previous, entries, .. } => previous.is_some() || !entries.is_empty(),
            Self::Fetched { .. } => true,
            _ => false,
        }
    }
}
