//! The replica's inputs (events), its outputs (effects), and its read access to the log.

use bytes::Bytes;
use replicator_types::{DiskId, Epoch, LogIndex, Position};

use crate::{Configuration, LinkStatus, LogEntry, Measurements, MemberId, Message, Promise};

/// Read access to the log, which must reflect all effects of earlier steps. Indexes start at 0, and epochs never
/// decrease along the log.
pub trait LogView {
    /// The last entry that was purged because an image (snapshot) covers it. `None` if nothing was purged.
    fn purged(&self) -> Option<Position>;

    /// Position of the last entry. Equals `purged` if the log is empty.
    fn last(&self) -> Option<Position>;

    /// Position of the entry at `index`, if that entry is in the log or is the last purged entry.
    fn position(&self, index: LogIndex) -> Option<Position>;

    /// Reads the existing entries in `from..to`, up to `bytes_max` payload bytes, but always includes the first entry.
    /// On an I/O error, returns no entries, and the driver must stop the node.
    fn read(&self, from: LogIndex, to: LogIndex, bytes_max: usize) -> Vec<LogEntry>;
}

/// When the primary writes an entry to its own log. In both cases the entry is committed when every member holds it
/// durably.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum PersistOrder {
    /// The primary writes an entry to its own log after all backups hold it durably.
    #[default]
    BackupsFirst,
    /// The primary writes an entry to its own log while it sends it to the backups.
    Parallel,
}

/// An input of [`Replica::step`](crate::Replica::step).
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReplicaEvent {
    /// One heartbeat interval has passed.
    Tick,
    /// The configuration group's record has changed. A configuration that isn't newer than the known one is ignored.
    Configured {
        /// The current configuration.
        configuration: Configuration,
        /// Minimum chain length for accepting writes.
        least_chain: u32,
    },
    /// A message has arrived.
    Received { from: DiskId, message: Message },
    /// A new connection to this peer is established. Messages sent on the old connection may have been lost.
    Connected(DiskId),
    /// A client proposes entries with these payloads, in this order. The same step returns `Accepted` or `Refused`.
    Proposed(Vec<Bytes>),
    /// Requests the read index for a linearizable read. This or a later step returns `ReadConfirmed` or `ReadRefused`,
    /// unless the node stops.
    ReadRequested {
        /// Request number, echoed in the resulting effect.
        number: u64,
    },
    /// The log is durable up to this position. Positions increase, except after `TruncateLog`: the next `LogDurable`
    /// then has the truncation's position, and confirms the truncation.
    LogDurable(Option<Position>),
    /// The promise of `StorePromise` is durable.
    PromiseStored(Promise),
    /// The configuration group has a new leader, to which the replica sends its heartbeats. `None` if the leader is
    /// unknown.
    Coordinator(Option<DiskId>),
    /// Completes `GetImage` with the position of the image (snapshot), which is now durable locally. `None` if the
    /// transfer failed.
    ImageReceived(Option<Position>),
    /// This node has new measurements.
    Measured(Measurements),
}

/// An action that the replica's driver must issue before the next step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReplicaEffect {
    /// Append these entries to the log, fsync, and report `LogDurable`. Several appends may share an fsync.
    AppendLog(Vec<LogEntry>),
    /// Remove all entries after this position, fsync, and report `LogDurable` with this position. No append is in
    /// flight.
    TruncateLog(Option<Position>),
    /// Persist this promise in the node's `meta` file, then report `PromiseStored` (safety rules 4 and 6).
    StorePromise(Promise),
    /// Download an image (snapshot) from a peer, and report `ImageReceived`.
    GetImage {
        /// The peer, which has purged its log through `at_least`.
        from: DiskId,
        /// The image must cover the log at least up to here.
        at_least: Position,
    },
    /// Load the downloaded image (snapshot) at this position into the state machine, and purge the log up to there, or
    /// entirely if the log doesn't contain the position. Then fsync, and report `LogDurable` with the log's end. No
    /// append is in flight.
    EnterImage(Position),
    /// Send a message, without a delivery guarantee. The receiver may be this node, if it runs the coordinator.
    Send { to: DiskId, message: Message },
    /// All entries up to here are committed and durable, and can be applied. The position never decreases.
    Committed(Position),
    /// The proposal was accepted, and its last entry has this position. It isn't committed yet: its fate follows from
    /// `Committed`, or from the `start` of the configuration in the next `Entered` or `Left`.
    Accepted(Position),
    /// The proposal was rejected, and has no effect.
    Refused(ProposalRefusal),
    /// The read may be served by a state machine that has applied the log up to `index` (safety rule 11).
    ReadConfirmed {
        /// The number from `ReadRequested`.
        number: u64,
        /// The read index: the commit index when the read's barrier started.
        index: LogIndex,
    },
    /// The read is rejected: this replica isn't, or no longer is, an active primary, nothing is committed yet, or too
    /// many reads are unconfirmed.
    ReadRefused {
        /// The number from `ReadRequested`.
        number: u64,
    },
    /// A new configuration includes this incarnation of the replica. Entries of earlier epochs beyond the
    /// configuration's `start` will never be committed.
    Entered(Configuration),
    /// A new configuration excludes this incarnation of the replica. Entries of earlier epochs beyond the
    /// configuration's `start` will never be committed.
    Left(Configuration),
    /// The replica has lost entries that it confirmed, or runs on an old copy of its data directory. Stop the node with
    /// this message. The replica ignores all further events.
    Damaged(String),
}

/// Why a proposal was rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProposalRefusal {
    /// This replica isn't an active primary.
    NotPrimary,
    /// The chain is shorter than the minimum length for writes, or that minimum isn't known yet.
    ChainTooShort,
    /// Too many entries or bytes are uncommitted. Proposals are accepted again once both are below half of their
    /// limits.
    Full,
    /// The proposal has no entries.
    Empty,
}

/// A replica's part in the chain.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChainRole {
    /// The replica knows of no chain.
    Idle,
    /// The first member of the chain, perhaps the only one.
    Primary,
    /// A member between two others.
    Middle,
    /// The last of two or more members.
    Tail,
    /// The replica has promised to acknowledge nothing more in this epoch, and waits for the next one.
    Sealed,
    /// The replica isn't a member of the chain, at least since its last restart. It fetches committed entries.
    Learner,
}

/// A replica's state, as `status` shows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicaStatus {
    /// The replica's part in the chain.
    pub role: ChainRole,
    /// The newest epoch that the replica knows. 0 if it knows none.
    pub epoch: Epoch,
    /// The chain of this epoch, from primary to tail.
    pub chain: Vec<MemberId>,
    /// The replica's highest durable promise.
    pub promise: Promise,
    /// The last entry in the log.
    pub last: Option<Position>,
    /// The log is durable up to this entry.
    pub durable: Option<Position>,
    /// The replica knows the log to be committed up to this entry.
    pub commit: Option<Position>,
    /// How many entries the primary has accepted but not yet appended to its own log. See
    /// [`PersistOrder::BackupsFirst`].
    pub held: usize,
    /// The link to the successor.
    pub link: Option<LinkStatus>,
    /// While a `Fetch` is in flight: its source, and the last position that a source is known to have.
    pub fetching: Option<(DiskId, Option<Position>)>,
}
