//! The messages between replicas and coordinators. A message may be lost: a sender that waits for an answer repeats the
//! message at a later tick.

use bytes::Bytes;
use replicator_types::{DiskId, Epoch, LogIndex, Position, codec};
use serde::{Deserialize, Serialize};

use crate::{Configuration, MemberId, Promise};

#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LogEntry {
    /// The epoch in which a primary appended the entry, and the entry's index.
    pub position: Position,
    /// The content, which the protocol never reads.
    #[serde(with = "codec::part")]
    pub payload: Bytes,
}

/// The state of a replica's link to its successor, for the coordinator and for `status`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LinkStatus {
    /// Disk of the successor.
    pub to: DiskId,
    /// The last index sent to the successor.
    pub sent: LogIndex,
    /// The last index that the successor has received.
    pub received: LogIndex,
    /// The last index that the successor and all replicas behind it hold durably.
    pub durable: LogIndex,
    /// How many ticks have passed since the successor's last answer.
    pub silent_ticks: u32,
}

/// A message from one disk to another. Each carries the sender's epoch. docs/internals/chain.md says what a receiver in another
/// epoch does with it.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Message {
    /// From a predecessor to its successor: entries, the commit index and the newest read barrier. Without entries it
    /// is a heartbeat, or announces a commit or a barrier.
    Append {
        /// The sender's epoch.
        epoch: Epoch,
        /// Position of the entry before the first one of `entries`. None at the beginning of the log, and in an
        /// announcement that may overtake entries.
        previous: Option<Position>,
        /// Entries with contiguous indexes. May be empty.
        entries: Vec<LogEntry>,
        /// The last committed position. None if nothing is committed.
        commit: Option<Position>,
        /// Number of the newest barrier in this epoch. Linearizable reads wait until a barrier has passed all members.
        barrier: u64,
    },
    /// From a successor to its predecessor. Within an epoch no field but `gap` ever decreases.
    Acknowledged {
        /// The sender's epoch.
        epoch: Epoch,
        /// The last entry in the sender's log.
        received: Option<Position>,
        /// The sender and all replicas behind it hold the log durably up to here.
        durable: Option<Position>,
        /// Number of the last read barrier that the sender and all replicas behind it have passed.
        barrier: u64,
        /// Whether the sender misses entries before the last `Append`. The predecessor then sends again from after
        /// `received`.
        gap: bool,
    },
    /// From a coordinator to a member or learner: promise to acknowledge nothing more in this epoch.
    Seal {
        /// The configuration that the attempt is to replace.
        configuration: Configuration,
        /// Number of the attempt to change the chain, which the configuration group has granted to the coordinator.
        attempt: u64,
    },
    /// Answers `Seal`. Both the promise and the log are durable by then.
    Sealed {
        /// The sender's durable promise, for the attempt of the `Seal`.
        promise: Promise,
        /// The sender.
        member: MemberId,
        /// The last entry in the sender's log.
        last: Option<Position>,
    },
    /// From a coordinator to a replica that has answered `Seal`: make your log end at `target`.
    Equalise {
        /// The epoch to end and the number of the attempt to change the chain, as the receiver has promised them.
        promise: Promise,
        /// The position at which every log must end.
        target: Option<Position>,
        /// Disk of a replica that has all entries up to `target`.
        source: DiskId,
    },
    /// Answers `Equalise`: the sender's log ends at its `target`, durably.
    Equal {
        /// The epoch to end and the number of the attempt to change the chain.
        promise: Promise,
        /// The sender.
        member: MemberId,
        /// The last entry in the sender's log, which is the `target` of `Equalise`.
        last: Option<Position>,
    },
    /// Asks for the entries after `last`.
    Fetch {
        /// The sender's epoch.
        epoch: Epoch,
        /// Number of the attempt to change the chain for which the sender fetches: the receiver then sends all its
        /// entries. None if the sender only wants committed ones.
        attempt: Option<u64>,
        /// The last position that the sender believes to be in both logs. None for the beginning of the log.
        last: Option<Position>,
        /// Number of this request, which the answer repeats.
        number: u64,
    },
    /// Answers `Fetch` with the entries after `previous`. If the receiver's log differs there, it gets no entries and
    /// an earlier `previous`, from which it asks again.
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
    /// Answers `Fetch` if the wanted entries are purged: the sender's log begins after `through`. A learner that gets
    /// this in an attempt passes it on to the coordinator.
    Purged {
        /// The sender's epoch.
        epoch: Epoch,
        /// Number of the `Fetch` that this message answers. For the coordinator, the number of the attempt.
        number: u64,
        /// The last entry that the source has purged.
        through: Position,
    },
    /// From a replica to the coordinator, at each tick: it is alive, and this is its state.
    Beat {
        /// The sender.
        member: MemberId,
        /// The newest epoch that the sender knows.
        epoch: Epoch,
        /// The sender's promise.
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

    /// Whether the message must arrive in order with entries: it has some, or says which ones were sent before it. A
    /// large entry delays such messages by seconds on a slow link; all others may overtake it.
    #[must_use]
    pub const fn is_ordered_with_entries(&self) -> bool {
        match self {
            Self::Append { previous, entries, .. } => previous.is_some() || !entries.is_empty(),
            Self::Fetched { .. } => true,
            _ => false,
        }
    }
}
