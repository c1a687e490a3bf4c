//! The messages between nodes.

use std::{ops::Range, time::Duration};

use bytes::Bytes;
pub use replicator_steward::Join;
use replicator_storage::{ImagePiece, LogRecord};
use replicator_types::{ClusterId, Digest, DiskId, Incarnation, Lineage, LogIndex, ModuleHash, Position, codec};
use serde::{Deserialize, Serialize};

use super::Payload;
use crate::Placement;

/// A request from one node to another. New variants come last (see [`PROTOCOL_VERSION`](super::PROTOCOL_VERSION)).
///
/// Requests with an [`Envelope`] are only accepted if that matches the receiver. The others come from nodes that don't
/// know the receiver's disk, or belong to no cluster yet.
#[derive(Debug, Serialize, Deserialize)]
pub enum PeerRequest {
    /// Introduces a starting node, and asks what the receiver remembers of it. Sent to every member until it has
    /// answered, and then occasionally. Answered by [`HelloAnswer`], after the sender's incarnation was stored durably.
    Hello(Hello),
    /// Asks to add this disk to the cluster. Repeated until it votes. Answered by [`JoinAnswer`].
    Join(Join),
    /// Opens the stream of log entries and heartbeats from the primary to a follower. The strategy defines the messages
    /// that follow. Each is answered in order, after its entries are durable.
    Append(Envelope),
    /// Opens the stream of chain messages from one disk to another. They have no answers. The end of the stream means
    /// that the connection is lost.
    Messages(Envelope),
    /// A request that the strategy defines, about an election or an image. The strategy defines the answer too.
    Strategy(Envelope, Payload),
    /// Forwards clients' entries from a follower to the primary. Answered by [`ForwardResult`]. The follower learns the
    /// outcome by applying the entries. If it is uncertain whether they were proposed, the call fails.
    Propose(Envelope, Vec<Payload>),
    /// Asks for the log index that a linearizable read must see. Answered by an index that the group confirmed after
    /// the request arrived, or by None if the receiver isn't the primary.
    ReadIndex(Envelope),
    /// Delivers ephemeral pushes, the messages that queries send to subscribers, each with its target. Losing them is
    /// harmless. Answered by `()`.
    Deliver(Envelope, Vec<([u8; 16], Payload)>),
    /// Requests an image. Answered by a stream of [`ImagePart`]s.
    FetchImage {
        /// The sender's history. Only nodes of the same history get images.
        history: (ClusterId, Lineage),
        /// The last entry that the image must include.
        at_least: Position,
        /// The encoded manifest of an image that the sender has partly received.
        known: Option<Payload>,
        /// How many bytes of the image's file the sender has.
        offset: u64,
        /// Whether the receiver should refuse if it is the primary, which has enough to do. The sender repeats its
        /// request without this if no other node provides an image.
        not_of_primary: bool,
    },
    /// Requests a module. Answered by a stream of [`Payload`]s.
    FetchModule(ModuleHash),
    /// Asks which of these modules the receiver has. The receiver starts to fetch the missing ones, and keeps them for
    /// a while. Answered by a list of [`ModuleStatus`].
    Modules {
        envelope: Envelope,
        /// The modules that the receiver should have.
        wanted: Vec<ModuleHash>,
        /// Whether the answer should include all other modules too.
        all: bool,
    },
    /// Asks the primary to make sure that a module is ready on enough replicas. Sent by the replica that an operator
    /// has called. Answered by [`PreparationStatus`], or by None if the receiver isn't the primary.
    PrepareModule {
        envelope: Envelope,
        module: ModuleHash,
        /// How long the primary may wait until enough replicas are ready.
        wait: Duration,
    },
    /// Requests entries that the sender's log has lost. Answered by [`LogEntries`].
    FetchLog {
        history: (ClusterId, Lineage),
        /// The name of the log.
        log: String,
        /// The missing entries. Empty if only the position before them is needed.
        entries: Range<LogIndex>,
        /// An entry that the sender has. A receiver that has it too also has the same entries before it.
        anchor: Position,
    },
    /// Asks for the machine's digests at these indexes. Sent to each replica up to twice a second, and to locate a
    /// difference or confirm an image. Answered by [`DigestsAnswer`].
    Digests {
        history: (ClusterId, Lineage),
        indexes: Vec<LogIndex>,
        /// Indexes for which the sender may ask again much later, so the receiver should keep their digests.
        kept: Vec<LogIndex>,
    },
    /// Asks for the wall clock of the receiver's host. Sent to each voter once a second. Answered by an `i64` with the
    /// microseconds since 1970.
    Clock,
    /// Asks which of these nodes the receiver can't reach. Sent to each future member before a cluster is founded.
    /// Answered by a list of problems, as text.
    Reach(Vec<FoundingNode>),
    /// Asks for the position of the last entry in the receiver's log. Sent by a node whose disk can't read the end of
    /// its own log. Answered by a [`Position`], or none if the log is empty.
    LogEnd {
        /// The cluster and lineage to which the log belongs.
        history: (ClusterId, Lineage),
        /// The name of the log.
        log: String,
    },
    /// Asks how much memory the receiver has free for a swap of modules. Sent to each replica before an activation is
    /// proposed, from feature level 5 on. Answered by a `u64` with the bytes.
    FreeMemory(Envelope),
    /// Replaces [`Self::Propose`] from feature level 6 on, and may overlap earlier calls. Answered by a
    /// [`ForwardResult`], and the last index of the primary's log after the proposal.
    ProposeInOrder(Envelope, BatchOrder, Vec<Payload>),
    /// A [`Self::Join`] with another placement than the ordinary one, from [`Placement::LEVEL`] on.
    PlacedJoin(Join, Placement),
    /// Asks the primary to transfer its role to the sender, a preferred node. Only sent if one of the two runs release
    /// 0.6. Answered by `Ok(())` when the transfer has begun, or by the reason for a refusal, as text.
    ClaimPrimary {
        envelope: Envelope,
        /// How long the sender's disk takes to make a write durable.
        flush_latency: Duration,
    },
    /// Asks for the present members. Sent by a starting node that misses the voters it remembers. Answered by a list of
    /// [`Member`](crate::Member)s, or by None if the receiver is out of touch. Releases up to 0.6 refuse it.
    Members((ClusterId, Lineage)),
}

/// The place of a forwarded batch among those of its sender's incarnation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct BatchOrder {
    /// Rises by one with each batch, from 1.
    pub number: u64,
    /// Whether the previous batch may be unanswered. The primary then waits for that one, and refuses both or takes
    /// that one first.
    pub follows: bool,
}

/// A future member of a cluster that is being founded.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct FoundingNode {
    pub node: String,
    pub disk: DiskId,
}

/// Identifies the sender and receiver of a message, and their common history.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Envelope {
    pub cluster: ClusterId,
    /// The lineage of the cluster's history.
    pub lineage: Lineage,
    pub from: DiskId,
    pub incarnation: Incarnation,
    pub to: DiskId,
}

impl Envelope {
    /// Returns the cluster and its lineage.
    #[must_use]
    pub const fn history(&self) -> (ClusterId, Lineage) {
        (self.cluster, self.lineage)
    }
}

/// What a starting node reports about itself.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Hello {
    /// The sender's cluster and lineage. None if it belongs to none yet.
    pub cluster: Option<(ClusterId, Lineage)>,
    pub node: String,
    pub disk: DiskId,
    /// How many times a node has started on this disk. Raised and fsynced before this message is sent.
    pub incarnation: Incarnation,
    /// A random number, drawn at each start of the node. It distinguishes a repeated message from one of another copy
    /// of the disk.
    pub start: u64,
    pub last_log_index: LogIndex,
    /// The last index up to which the sender's log is durable and committed. The log can never get shorter than this.
    pub floor: LogIndex,
    /// The address for peers in the sender's configuration. Empty if other nodes can't use it, such as 0.0.0.0.
    pub peer_address: String,
}

/// What a peer remembers of the disk that sent a [`Hello`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct HelloAnswer {
    /// The peer's cluster and lineage. None if it belongs to none yet.
    pub cluster: Option<(ClusterId, Lineage)>,
    pub node: String,
    pub disk: DiskId,
    /// The highest incarnation of the asking disk that the peer has seen before this start.
    pub known_incarnation: Incarnation,
    /// The highest log index that the peer knows to have been durable on the asking disk.
    pub known_durable: LogIndex,
    /// The peer's own last log index.
    pub last_log_index: LogIndex,
    /// Whether the node's name now belongs to another disk. The asking disk must then join as a new one.
    pub replaced: bool,
    /// Whether the peer's disk is too full for it to become the primary.
    pub disk_full: bool,
}

/// The progress of a join.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct JoinAnswer {
    /// The peer's cluster and lineage. None if it belongs to none yet.
    pub cluster: Option<(ClusterId, Lineage)>,
    /// The primary's address, if the peer isn't the primary itself.
    pub primary_peer_address: Option<String>,
    /// Whether the disk was accepted as a member.
    pub accepted: bool,
    /// Why the disk was refused, or which step of the join is in progress.
    pub detail: String,
}

impl JoinAnswer {
    /// The `detail` of a member that doesn't decide about joins.
    pub const NOT_PRIMARY: &str = "not the primary";
}

/// The primary's answer to forwarded entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ForwardResult {
    /// The primary has proposed all entries.
    Taken,
    /// The receiver isn't the primary or has refused the previous batch, and has proposed none of the entries.
    NotPrimary,
    /// The primary's disk is full, and it has proposed none of the entries.
    NoRoom,
}

/// A part of an image transfer.
#[derive(Debug, Serialize, Deserialize)]
pub enum ImagePart {
    /// The image's encoded manifest, which comes first. If the receiver knows another one, the image's file starts over
    /// at offset 0.
    Manifest(#[serde(with = "codec::part")] Bytes),
    /// Bytes of the image's file.
    Piece(#[serde(with = "PieceFields")] ImagePiece),
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "ImagePiece")]
struct PieceFields {
    offset: u64,
    #[serde(with = "codec::part")]
    bytes: Bytes,
    checksum: u64,
}

/// The answer to a request for lost log entries.
#[derive(Debug, Serialize, Deserialize)]
pub enum LogEntries {
    /// The peer has the entries.
    Holds {
        /// The position of the entry before `records`, which may be purged. None if it isn't known.
        before: Option<Position>,
        /// At least one record, and as many as fit into one message.
        records: Vec<LogRecord>,
    },
    /// The peer doesn't have the entries, for this reason.
    Lacks(String),
}

/// A machine's digests at one log index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DigestAt {
    pub index: LogIndex,
    /// The machine's running digest after the entry at `index`.
    pub digest: Digest,
    /// The hash of the machine's state, if the entry at `index` is a checkpoint.
    pub state: Option<Digest>,
}

/// The digests of a peer's machine.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct DigestsAnswer {
    pub disk: DiskId,
    /// The digests at those requested indexes that the peer still remembers.
    pub digests: Vec<DigestAt>,
    pub applied: LogIndex,
    /// Whether the peer's state is known to be wrong, so that its digests don't count.
    pub quarantined: bool,
    /// Whether the peer's state differs from another replica's, and it is unknown who is right.
    pub disputed: bool,
}

/// Whether a replica can run a module.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ModuleReadiness {
    /// The replica doesn't have the module. The text has a reason, if there is a special one.
    Missing(String),
    /// The module is stored, and is being checked and compiled.
    Checking,
    /// The module is stored, checked and compiled.
    Ready { description: String },
    /// The module is stored, but this replica's program can't run it, for this reason.
    Refused(String),
}

/// The state of a module at a replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ModuleStatus {
    pub hash: ModuleHash,
    /// The module's size, or 0 if it isn't stored.
    pub bytes: u64,
    pub readiness: ModuleReadiness,
}

/// The state of a module at one replica, as seen by another.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeModuleStatus {
    pub node: String,
    /// The module's state. None if the replica doesn't answer.
    pub held: Option<ModuleStatus>,
    /// Whether an activation has to wait for this replica.
    pub required: bool,
}

/// The primary's answer about a module that should be activated (docs/operations/upgrading.md).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PreparationStatus {
    /// Whether the module is stored and ready on enough replicas: on every member of the chain, or on a majority of the
    /// voters.
    pub ready: bool,
    /// The state of the module at each replica.
    pub nodes: Vec<NodeModuleStatus>,
}
