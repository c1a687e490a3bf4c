//! The requests and responses of the RPCs between nodes.

use std::{fmt, ops::Range, time::Duration};

use bytes::Bytes;
pub use replicator_steward::Join;
use replicator_storage::{ImagePiece, LogRecord};
use replicator_types::{ClusterId, Digest, DiskId, Incarnation, Lineage, LogIndex, ModuleHash, Position, codec};
use serde::{Deserialize, Serialize};

use super::Payload;
use crate::{Member, Placement};

/// The first message of an RPC between nodes. New variants go last ([`PROTOCOL_VERSION`](super::PROTOCOL_VERSION)).
///
/// A request with an [`Envelope`] is accepted only if the envelope matches the receiver. The other requests work even
/// if the sender doesn't know the receiver's replica id, or has no cluster yet.
#[derive(Debug, Serialize, Deserialize)]
pub enum PeerRequest {
    /// Announces a starting node, and asks what the receiver remembers about it (safety rule 2). Sent to each member
    /// and caller until it responds, and then periodically. Response: [`HelloAnswer`], once a member's new incarnation
    /// is persisted.
    Hello(Hello),
    /// Asks to add a replica to the cluster. Repeated until the replica is a voter. Response: [`JoinAnswer`].
    Join(Join),
    /// Opens a stream of Raft AppendEntries requests from the leader. Each gets a response, in order, once its entries
    /// are durable.
    Append(Envelope),
    /// Opens a one-way stream of chain protocol messages. The end of the stream signals a lost connection.
    Messages(Envelope),
    /// An opaque RPC of a strategy or the steward, such as a vote request. They also define the response.
    Strategy(Envelope, Payload),
    /// A [`Self::ProposeInOrder`] without an order. Response: [`ForwardResult`]. Only release 0.8 sends it, until it has
    /// applied feature level 6.
    Propose(Envelope, Vec<Payload>),
    /// Requests the read index for a linearizable read. Response: an index confirmed after the request arrived, or
    /// `None` if the receiver can't confirm its leadership.
    ReadIndex(Envelope),
    /// Delivers ephemeral pushes (messages from queries to subscribers) as `(target, payload)`. Delivery is
    /// best-effort. Response: `()`.
    Deliver(Envelope, Vec<([u8; 16], Payload)>),
    /// Requests an image (a snapshot). Response: a stream of [`ImagePart`]s.
    FetchImage {
        /// The sender's cluster and lineage, which must match the receiver's.
        history: (ClusterId, Lineage),
        /// The last entry that the image must include.
        at_least: Position,
        /// The encoded manifest of a partly downloaded image, to resume that download.
        known: Option<Payload>,
        /// How many bytes of the image's file the sender has.
        offset: u64,
        /// Tells a primary to reject the request, to spare it the load. The sender retries without this flag if no
        /// other node provides an image.
        not_of_primary: bool,
    },
    /// Requests a module. Response: its bytes, as a stream of [`Payload`]s.
    FetchModule(ModuleHash),
    /// Requests the receiver's status of modules. The receiver starts to download the missing `wanted` modules, and
    /// retains them for a while. Response: a list of [`ModuleStatus`].
    Modules {
        envelope: Envelope,
        /// The modules that the receiver should have.
        wanted: Vec<ModuleHash>,
        /// Whether the response also lists the receiver's other modules.
        all: bool,
    },
    /// Asks the primary to get a module ready on enough replicas. Sent by the replica that handles the operator's call.
    /// Response: [`PreparationStatus`], or `None` if the receiver isn't the primary.
    PrepareModule {
        envelope: Envelope,
        module: ModuleHash,
        /// How long the primary may wait until enough replicas are ready.
        wait: Duration,
    },
    /// Requests entries to repair the sender's corrupt log. Response: [`LogEntries`].
    FetchLog {
        history: (ClusterId, Lineage),
        /// The name of the log.
        log: String,
        /// The missing entries. Empty if only the position before them is needed.
        entries: Range<LogIndex>,
        /// An entry in the sender's log. If the receiver has it too, both logs are identical up to it.
        anchor: Position,
    },
    /// Requests the state machine's digests at `indexes`. Sent to each replica up to twice a second, and to locate a
    /// divergence or verify an image. Response: [`DigestsAnswer`].
    Digests {
        history: (ClusterId, Lineage),
        indexes: Vec<LogIndex>,
        /// Indexes whose digests the receiver should retain, because the sender may request them much later.
        kept: Vec<LogIndex>,
    },
    /// Requests the receiver's wall clock. Sent to each voter once a second, and also used as a ping. Response: an
    /// `i64` of microseconds since the Unix epoch.
    Clock,
    /// Asks which of these nodes the receiver can't reach. Sent to each future member before a cluster is bootstrapped.
    /// Response: a list of problems, as text.
    Reach(Vec<FoundingNode>),
    /// Requests the position of the receiver's last log entry. Sent by a node whose own log has an unreadable tail.
    /// Response: a [`Position`], or `None` if the log is empty.
    LogEnd {
        /// The cluster and lineage to which the log belongs.
        history: (ClusterId, Lineage),
        /// The name of the log.
        log: String,
    },
    /// Asks how much memory the receiver has free for a module swap. Sent to each replica before an activation is
    /// proposed. Response: a `u64` of bytes.
    FreeMemory(Envelope),
    /// Forwards clients' entries from a follower to the primary. Response: a [`ForwardResult`], and the primary's last
    /// log index after the proposal. The follower learns the outcome by applying the entries. The RPC fails if it is
    /// unknown whether they were proposed.
    ProposeInOrder(Envelope, BatchOrder, Vec<Payload>),
    /// A [`Self::Join`] with a non-default [`Placement`].
    PlacedJoin(Join, Placement),
    /// Never sent. It holds a number that is no longer in use, because variants are numbered by position.
    Reserved,
    /// Requests the current members. Sent by a starting node that can't reach the voters it remembers. Response: a list
    /// of [`Member`]s, or `None` if the receiver's view may be stale.
    Members((ClusterId, Lineage)),
    /// Tells a node to join the sender's cluster. Sent by the member that handles `member add`. Response: the
    /// [`JoinAnswer`] that the node has got for its own [`Self::Join`].
    Invite(Invitation),
    /// Asks the receiver to take an image, unless it has one that includes `at_least`. Sent by a node that has no
    /// intact image, after no peer has served its [`Self::FetchImage`], whose fields these are. Response: `()`, once
    /// the image is durable. Release 0.8 rejects it as malformed.
    TakeImage { history: (ClusterId, Lineage), at_least: Position, not_of_primary: bool },
}

/// An operator's request that a node join a cluster.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Invitation {
    /// The cluster to join, and its lineage.
    pub history: (ClusterId, Lineage),
    /// The invited node, with the addresses at which it was reached.
    pub member: Member,
    /// The sender's peer address, to which the node sends its join request. `None` if the sender is no member.
    pub sponsor: Option<String>,
}

/// Orders the batches that one follower process forwards to the primary.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct BatchOrder {
    /// The batch's sequence number, starting at 1.
    pub number: u64,
    /// True if the previous batch may still be in flight. The primary then handles that batch first, and rejects this
    /// batch if it rejected that one.
    pub follows: bool,
}

/// A future member of a cluster that is being bootstrapped.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct FoundingNode {
    pub node: String,
    pub disk: DiskId,
}

/// The header of a peer RPC: identifies the cluster, its lineage, the sender and the intended receiver.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Envelope {
    pub cluster: ClusterId,
    /// The id of the cluster's history, which changes with a recovery or a restore (safety rule 3).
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
    /// The sender's cluster and lineage. `None` if it has no cluster yet.
    pub cluster: Option<(ClusterId, Lineage)>,
    pub node: String,
    pub disk: DiskId,
    /// How many times a node has started on this data directory. Incremented and fsynced before this message is sent.
    /// 0 in a *probe*, of which the receiver stores nothing.
    pub incarnation: Incarnation,
    /// A random number drawn at each start. Distinguishes a retransmission from a `Hello` of a copy of the data
    /// directory.
    pub start: u64,
    pub last_log_index: LogIndex,
    /// The index through which the sender's log is durable and committed. The log must never get shorter than this.
    pub floor: LogIndex,
    /// The sender's configured peer address. Empty if other nodes can't use it, such as 0.0.0.0.
    pub peer_address: String,
}

/// The response to a [`Hello`]: what the peer remembers about the sender's data directory.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct HelloAnswer {
    /// The peer's cluster and lineage. `None` if it has no cluster yet.
    pub cluster: Option<(ClusterId, Lineage)>,
    pub node: String,
    pub disk: DiskId,
    /// The sender's highest incarnation that the peer had seen before the sender's current start.
    pub known_incarnation: Incarnation,
    /// The highest log index that the peer knows to have been durable and committed on the sender.
    pub known_durable: LogIndex,
    /// The peer's own last log index.
    pub last_log_index: LogIndex,
    /// True if the sender's node name now belongs to another replica id. The sender must then rejoin as a new replica.
    pub replaced: bool,
    /// Whether the peer's disk is too full for it to become the primary.
    pub disk_full: bool,
}

/// The response to a [`Join`], which reports its progress.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct JoinAnswer {
    /// The peer's cluster and lineage. `None` if it has no cluster yet.
    pub cluster: Option<(ClusterId, Lineage)>,
    /// The primary's address, if the peer isn't the primary itself.
    pub primary_peer_address: Option<String>,
    /// True if the replica was accepted as a member.
    pub accepted: bool,
    /// Why the replica was rejected, or which step of the join is in progress.
    pub detail: String,
}

impl JoinAnswer {
    /// The `detail` from a node that can't decide on the join, because it isn't the leader.
    pub const NOT_PRIMARY: &str = "not the primary";
    /// The prefix of the `detail` of a rejection whose cause is probably transient.
    pub const TRANSIENT: &str = "try again, as ";
    /// The prefix of the `detail` of a join that has begun, and may still complete.
    pub const UNCERTAIN: &str = "the outcome is unknown: ";

    /// Returns a negative response that names no cluster.
    pub fn failed(detail: impl fmt::Display) -> Self {
        Self { detail: detail.to_string(), ..Self::default() }
    }

    /// Returns true if a cluster has accepted or rejected the join, and hasn't just redirected it.
    #[must_use]
    pub fn is_decided(&self) -> bool {
        self.cluster.is_some() && self.detail != Self::NOT_PRIMARY
    }
}

/// The primary's response to forwarded entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ForwardResult {
    /// All entries were proposed. They may not be committed yet.
    Taken,
    /// No entry was proposed: the receiver isn't accepting proposals as primary, or the batch is stale or follows a
    /// rejected batch.
    NotPrimary,
    /// No entry was proposed, because the primary's disk is full.
    DiskFull,
}

/// One message of an image download.
#[derive(Debug, Serialize, Deserialize)]
pub enum ImagePart {
    /// The image's encoded manifest, sent first. If it differs from the request's `known` manifest, the download
    /// restarts at offset 0.
    Manifest(#[serde(with = "codec::part")] Bytes),
    /// A chunk of the image's file.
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

/// The response to [`PeerRequest::FetchLog`].
#[derive(Debug, Serialize, Deserialize)]
pub enum LogEntries {
    /// The peer has the entries.
    Holds {
        /// The position of the entry before `records`, even if that entry is purged. `None` if unknown.
        before: Option<Position>,
        /// A prefix of the requested entries that fits into one message. Empty only if the requested range is.
        records: Vec<LogRecord>,
    },
    /// The peer doesn't have the entries, for this reason.
    Lacks(String),
}

/// A state machine's digests at one log index, which replicas compare to detect divergence (safety rule 20).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DigestAt {
    pub index: LogIndex,
    /// The running hash of all results up to and including the entry at `index`.
    pub digest: Digest,
    /// The hash of the whole state. `Some` only if `index` is a checkpoint.
    pub state: Option<Digest>,
}

/// The response to [`PeerRequest::Digests`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct DigestsAnswer {
    pub disk: DiskId,
    /// The digests at the requested indexes, omitting any that the peer no longer has.
    pub digests: Vec<DigestAt>,
    pub applied: LogIndex,
    /// True if the peer's state is known to have diverged, so that its digests don't count.
    pub quarantined: bool,
    /// True if the peer's state differs from another replica's, and it is unknown which is correct.
    pub disputed: bool,
}

/// Whether a replica can run a module.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ModuleReadiness {
    /// The replica doesn't have the module. The text gives a reason, or is empty.
    Missing(String),
    /// The module is stored, and is being validated and compiled.
    Checking,
    /// The module is stored, validated and compiled.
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
    /// The module's status. `None` if the replica didn't respond.
    pub held: Option<ModuleStatus>,
    /// True if this replica counts in deciding whether the module is ready for activation.
    pub required: bool,
}

/// The response to [`PeerRequest::PrepareModule`]: whether a module may be activated (safety rule 21).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PreparationStatus {
    /// Whether the module is stored and ready on enough replicas: on every member of the chain, or on a majority of the
    /// voters.
    pub ready: bool,
    /// The state of the module at each replica.
    pub nodes: Vec<NodeModuleStatus>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_keep_their_numbers() {
        let number = |request: PeerRequest| {
            let mut encoded = Vec::new();
            codec::encode_body(&request, &mut encoded);
            encoded[0]
        };
        assert_eq!([number(PeerRequest::Clock), number(PeerRequest::Members(Default::default()))], [14, 21]);
    }
}
