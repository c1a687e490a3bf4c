//! The events that a replica takes, the effects that it returns, and how it reads the log.

use bytes::Bytes;
use replicator_types::{DiskId, Epoch, LogIndex, Position};

use crate::{Configuration, LinkStatus, LogEntry, Measurements, MemberId, Message, Promise};

/// Read access to the log, as the effects of all earlier steps have left it. Indexes begin at 0, and epochs never
/// decrease.
pub trait LogView {
    /// The last entry that was purged after an image. None if the log still has its beginning.
    fn purged(&self) -> Option<Position>;

    /// Position of the last entry. None if the log is empty.
    fn last(&self) -> Option<Position>;

    /// The position of the entry with this index, if the log has it. The last purged entry's position is known too.
    fn position(&self, index: LogIndex) -> Option<Position>;

    /// The entries of `from..to` that exist: at least one if there is one, and no more once `bytes_max` of payload are
    /// read. Returns none on failure, and the driver then stops the node.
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

/// An event that a replica takes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReplicaEvent {
    /// One heartbeat interval has passed.
    Tick,
    /// The configuration group's record has changed. A configuration that isn't newer than the known one is ignored.
    Configured {
        /// The current configuration.
        configuration: Configuration,
        /// The fewest replicas with which the chain accepts writes.
        least_chain: u32,
    },
    /// A message has arrived.
    Received {
        /// Disk of the sender.
        from: DiskId,
        message: Message,
    },
    /// There is a new connection to this disk. Messages sent on the old one may be lost.
    Connected(DiskId),
    /// A client proposes entries with these payloads, in this order. The same step returns `Accepted` or `Refused`.
    Proposed(Vec<Bytes>),
    /// A linearizable read needs the log index that it must see. A later step returns `ReadConfirmed` or `ReadRefused`,
    /// unless the node stops.
    ReadRequested {
        /// Number that the answer repeats.
        number: u64,
    },
    /// The log is durable up to this position. Positions rise, except after `TruncateLog`: then the next event has that
    /// effect's position, and says that the truncation is durable.
    LogDurable(Option<Position>),
    /// The promise of `StorePromise` is durable.
    PromiseStored(Promise),
    /// The leader of the configuration group has changed. This is its disk, which gets the replica's beats. None if the
    /// leader isn't known.
    Coordinator(Option<DiskId>),
    /// Answers `GetImage` with the position of an image that is now durable on this disk. None if the peer sent none.
    ImageReceived(Option<Position>),
    /// This node has new measurements.
    Measured(Measurements),
}

/// What a replica asks its driver to do before the next step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReplicaEffect {
    /// Append these entries, which follow the log's end, flush, and report `LogDurable`. Several appends may share a
    /// flush.
    AppendLog(Vec<LogEntry>),
    /// Drop all entries after this position, flush, and report `LogDurable` with this position. No append is in flight.
    TruncateLog(Option<Position>),
    /// Write this promise to `meta`, and report `PromiseStored` when it is durable (safety rules 4 and 6).
    StorePromise(Promise),
    /// Get an image from a peer, and report `ImageReceived`. There is at most one such request at a time.
    GetImage {
        /// Disk of the peer. Its log begins after `at_least`.
        from: DiskId,
        /// The least position of the image.
        at_least: Position,
    },
    /// Load the image of this position, which is on this disk, into the machine, and purge the log up to there. A log
    /// that doesn't hold the position is dropped as a whole. Flush, and report `LogDurable` with the log's end. No
    /// append is in flight.
    EnterImage(Position),
    /// Send a message, which may be lost. The receiver may be this disk, as its node may have the coordinator.
    Send {
        /// Disk of the receiver.
        to: DiskId,
        message: Message,
    },
    /// All entries up to here are committed and durable, and can be applied. The position never decreases.
    Committed(Position),
    /// The proposal was taken, and its last entry has this position. Whether it stays in the log follows from
    /// `Committed`, and from the start of the configuration that `Entered` or `Left` names.
    Accepted(Position),
    /// The proposal was refused, and has no effect.
    Refused(ProposalRefusal),
    /// A machine that has applied the log up to `index` may answer the read (safety rule 11).
    ReadConfirmed {
        /// Number of the read.
        number: u64,
        /// The log index that the read must see: the commit index when the read's barrier began.
        index: LogIndex,
    },
    /// The read gets no index: this replica isn't an active primary, nothing is committed yet, or too many reads wait.
    ReadRefused {
        /// Number of the read.
        number: u64,
    },
    /// The new configuration names this incarnation of the disk. Entries that the replica accepted in an earlier epoch,
    /// beyond the configuration's start, won't be committed.
    Entered(Configuration),
    /// The new configuration leaves out this incarnation of the disk. Entries that the replica accepted in an
    /// earlier epoch, beyond the configuration's start, won't be committed.
    Left(Configuration),
    /// The disk has lost entries that it had confirmed, or is an old copy. Stop the node with this message. The replica
    /// does nothing more.
    Damaged(String),
}

/// Why a proposal was refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProposalRefusal {
    /// This replica isn't an active primary.
    NotPrimary,
    /// The chain has too few members to take writes, or the least number isn't known yet.
    ChainTooShort,
    /// Too many entries are uncommitted. Proposals are taken again when half of them are committed.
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
    /// The disk's last durable promise to end an epoch.
    pub promise: Promise,
    /// The last entry in the log.
    pub last: Option<Position>,
    /// The log is durable up to this entry.
    pub durable: Option<Position>,
    /// The replica knows the log to be committed up to this entry.
    pub commit: Option<Position>,
    /// How many entries the primary has sent to the backups and not yet written to its own log.
    pub held: usize,
    /// The link to the successor.
    pub link: Option<LinkStatus>,
    /// The disk from which the replica fetches entries, and the last position that this disk is known to have.
    pub fetching: Option<(DiskId, Option<Position>)>,
}
