//! Replication strategies: how log entries are committed on several machines.
//!
//! A strategy takes encoded entries, puts them in order, and makes them durable according to its rules. It passes the
//! committed entries in order to an [`ApplySink`], each exactly once during the life of a process. It never interprets
//! them.

mod applying;
pub mod chain;
pub mod majority;
pub mod steward;
pub mod transport;

use std::{collections::BTreeSet, fmt, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{FutureExt, future::BoxFuture, stream::BoxStream};
pub use replicator_chain::SLOW_LATENCY;
use replicator_chain::{LinkStatus, MemberId, Promise};
pub use replicator_steward::{Member, Placement};
use replicator_storage::{LogRecord, StorageError};
use replicator_types::{DiskId, Epoch, LogIndex, Position, codec::CodecError};
use tokio::{sync::watch, task::JoinError};

use crate::{
    majority::Majority,
    transport::{Arrivals, Frame, TransportError},
};

/// A committed entry. The payload is None for the strategy's own entries (a membership change or a blank), which the
/// machine ignores.
pub type CommittedEntry = (Position, Option<Bytes>);

/// A committed log entry that this program can't decode.
#[derive(Debug, thiserror::Error)]
#[error("log entry {position} can't be read: {source}")]
pub struct UnreadableEntry {
    pub position: Position,
    pub source: CodecError,
}

/// Receives committed entries.
pub trait ApplySink: Send + Sync + 'static {
    /// Takes the next entries in order. The future completes when they are applied. It never completes if the machine
    /// has halted, but replication continues (safety rule 18).
    fn apply(&self, batch: Vec<CommittedEntry>) -> BoxFuture<'static, ()>;

    /// Runs the task that calls [`apply`](Self::apply). The machine's own thread is the best place, since no other
    /// thread then wakes up for each batch.
    fn spawn_feeder(&self, applying: BoxFuture<'static, ()>) {
        tokio::spawn(applying);
    }
}

/// An image in this node's folder: a machine's whole state at one log position.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Image {
    /// The last log entry that the image includes.
    pub position: Position,
    /// The group's members at this position, in the strategy's own encoding. Empty in chain mode.
    pub group: Vec<u8>,
}

/// The images of this node. An image is durable before it is reported (safety rule 22).
pub trait Images: Send + Sync + 'static {
    /// Returns the newest image that the machine has taken or loaded. At a start, the machine continues from it.
    fn newest(&self) -> Option<Image>;

    /// Fetches an image of at least position `at_least` from a peer and stores it, or continues an interrupted
    /// transfer. Doesn't change the log. `members` are the nodes to ask, as reported by the primary, because a new disk
    /// doesn't know them yet.
    fn get(self: Arc<Self>, at_least: Position, members: Vec<Member>)
    -> BoxFuture<'static, Result<Image, ImagesError>>;

    /// Loads the image at position `at` into the machine, replacing its state. Completes when the machine continues
    /// from there.
    fn enter(self: Arc<Self>, at: Position) -> BoxFuture<'static, Result<(), ImagesError>>;
}

/// Why [`Images`] can't fetch an image, or load it into the machine.
#[derive(Debug, thiserror::Error)]
pub enum ImagesError {
    /// An image can't be read from this node's disk, or written to it.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// A peer doesn't send its image.
    #[error(transparent)]
    Peer(#[from] TransportError),
    /// The task that was doing the work has ended, because the node is stopping or because of a bug.
    #[error(transparent)]
    Task(#[from] JoinError),
    /// No image is suitable, for this reason.
    #[error("{0}")]
    Unsuitable(String),
}

/// Stores a disk's votes and promises, durably before they are answered (safety rule 4). After an error the process
/// must end. The futures that store something don't block the thread while the disk is busy.
pub trait PromiseStore: Send + Sync + 'static {
    /// Returns the last stored vote in a Raft group, in the strategy's own encoding.
    fn vote(&self) -> Option<Vec<u8>>;

    /// Stores a vote with a single flush of the disk. `ceiling` is a vote in a later term. If the last vote is lost by
    /// damage, the disk continues with the ceiling instead, so that it never votes twice in a term.
    fn save_vote(&self, vote: Vec<u8>, ceiling: Vec<u8>) -> BoxFuture<'static, Result<(), StorageError>>;

    /// Returns the disk's last stored promise to end an epoch of the chain.
    fn promise(&self) -> Promise;

    fn save_promise(&self, promise: Promise) -> BoxFuture<'static, Result<(), StorageError>>;
}

/// A replica's role in its group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplicaRole {
    /// Still catching up, without a vote.
    Learner,
    /// Receives entries from the primary, as a voter or as a replica that never votes.
    Follower,
    /// Has started an election to become the primary.
    Candidate,
    /// Puts the entries in order.
    Primary,
    /// Votes on the chain's configuration, and has no application log.
    Witness,
}

/// The parts of a group's state that rarely change, as seen by one replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupView {
    pub role: ReplicaRole,
    pub epoch: Epoch,
    /// The primary's disk, if known.
    pub primary: Option<DiskId>,
    /// All members: voters first, then sorted by name.
    pub members: Arc<[Member]>,
}

impl GroupView {
    #[must_use]
    pub fn primary(&self) -> Option<&Member> {
        self.members.iter().find(|member| Some(member.disk) == self.primary)
    }

    /// Publishes this view. Watchers are only notified if it has changed.
    fn publish(self, watched: &watch::Sender<Self>) {
        watched.send_if_modified(|old| {
            let changed = *old != self;
            *old = self;
            changed
        });
    }
}

/// The state of a group's log, as seen by one replica.
#[derive(Debug, Clone, Default)]
pub struct ReplicationProgress {
    /// The last index known to be committed.
    pub committed: Option<LogIndex>,
    /// Up to where this replica's own entries are the committed ones. A deposed primary learns `committed` while it
    /// still has other entries at these indexes.
    pub committed_here: Option<LogIndex>,
    /// On the primary, how long a quorum has owed an answer.
    pub quorum_silent_for: Option<Duration>,
    /// On the primary, the last index known to be durable on each member.
    pub matched: Vec<(DiskId, LogIndex)>,
}

/// The state of the chain, as seen by one replica.
#[derive(Debug, Clone, Default)]
pub struct ChainView {
    pub epoch: Epoch,
    /// The members, from primary to tail.
    pub members: Vec<MemberId>,
    /// The last epoch in which this disk has promised to acknowledge nothing more.
    pub sealed: Epoch,
    /// The last index known to be committed.
    pub committed: Option<LogIndex>,
    /// The state of the link to the successor.
    pub link: Option<LinkStatus>,
    /// The length of the ticks in which `link` measures time.
    pub tick: Duration,
    /// The change of the chain that this node's coordinator is making, or the reason why the chain can't be changed.
    /// Empty if there is neither.
    pub detail: String,
    /// What makes a working chain slow, such as a far member that every write waits for. Only the coordinator knows it.
    pub advice: Vec<String>,
    /// Disk of the node that coordinates changes of the chain.
    pub coordinator: Option<DiskId>,
    /// Why the chain takes no writes now, as far as this node knows. None if it takes them.
    pub write_refusal: Option<String>,
}

/// Why a message from a peer wasn't processed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum PeerMessageError {
    /// The message can't be decoded.
    #[error("malformed: {0}")]
    Malformed(String),
    /// The group has stopped.
    #[error("stopped: {0}")]
    Stopped(String),
}

impl From<CodecError> for PeerMessageError {
    fn from(error: CodecError) -> Self {
        Self::Malformed(error.to_string())
    }
}

/// Why a group didn't change its primary or its members as requested.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// Only the primary can make the change, and this replica isn't it.
    #[error("this node isn't the primary")]
    NotPrimary,
    /// Another change has come first. This one may be asked for again.
    #[error("another change of the members is in progress")]
    Interrupted,
    /// The chain didn't make the change in time. It may still make it.
    #[error("it did not happen in time, and may still happen; `replicator status` shows what the chain waits for")]
    TimedOut,
    /// This replica is stopping. The group may still make the change.
    #[error("this node is stopping; ask another one, or start it again")]
    Stopping,
    /// The group refuses the change, for this reason.
    #[error("{0}")]
    Refused(String),
}

/// A replica's membership in a group.
pub trait Strategy: Send + Sync + 'static {
    /// Returns the Raft group that decides on members: this group itself, or the chain's configuration group.
    fn group(&self) -> &Majority;

    /// Watches the members and their roles.
    fn view(&self) -> watch::Receiver<GroupView>;

    /// Returns the state of the log.
    fn progress(&self) -> ReplicationProgress;

    /// Completes with the reason when the group can't continue, for example after a failed fsync. The process must then
    /// end.
    fn stopped(&self) -> BoxFuture<'static, String>;

    /// Proposes entries in order. The first future completes when the group has accepted them, and returns a second one
    /// for their outcome.
    fn propose(&self, entries: Vec<Bytes>) -> BoxFuture<'_, BoxFuture<'static, ProposalOutcome>>;

    /// Returns the log index that a linearizable read must see, confirmed by the group after this call. None if this
    /// replica isn't the primary.
    fn read_index(&self) -> BoxFuture<'_, Option<LogIndex>>;

    /// Like [`Self::read_index`], for a read at another node, which must also learn soon that the index is committed.
    fn read_index_for_peer(&self) -> BoxFuture<'_, Option<LogIndex>> {
        self.read_index()
    }

    /// Announces the next commit to the other replicas immediately, because a client of another node is waiting.
    fn announce_commits_soon(&self) {}

    /// Transfers the primary role to another voter, as the [`steward`] has decided. By majority, this replica must be the
    /// primary. Returns when the voter was asked to take over, and in a chain when it has.
    fn transfer(&self, to: DiskId) -> BoxFuture<'_, Result<(), ChangeError>>;

    /// Takes this replica out of the chain before its process ends, so that writes don't wait for it. Does nothing in
    /// majority mode.
    fn leave_chain(&self) -> BoxFuture<'_, Result<(), ChangeError>> {
        std::future::ready(Ok(())).boxed()
    }

    /// Takes a replica out of the chain, and keeps it out while it loses its vote. Does nothing in majority mode. A
    /// coordinator of release 0.6 takes the vote away too.
    fn remove_from_chain(&self, _disk: DiskId) -> BoxFuture<'_, Result<(), ChangeError>> {
        std::future::ready(Ok(())).boxed()
    }

    /// Handles the strategy's messages from a peer's disk until the stream ends. In majority mode there are no such
    /// messages, and they are refused. `arrivals` records when the bytes of the stream arrive.
    fn on_messages(
        &self,
        from: DiskId,
        arrivals: Arrivals,
        messages: BoxStream<'static, Bytes>,
    ) -> BoxFuture<'static, Result<(), PeerMessageError>>;

    /// Returns the group's members at the applied position `at`, for an image of it ([`Image::group`]).
    fn group_state_at(&self, at: Position) -> Vec<u8>;

    /// Tells the group that this node has a new image, so that the log may be purged up to the index `purge`.
    fn imaged(&self, purge: LogIndex) -> BoxFuture<'_, ()>;

    /// Decodes a committed record of the log into what the machine gets.
    fn decode_committed(&self, record: LogRecord) -> Result<CommittedEntry, UnreadableEntry>;

    /// Sets the disks whose machines can't answer clients. They shouldn't become the primary if another member can
    /// answer.
    fn set_unfit_primaries(&self, disks: BTreeSet<DiskId>);

    /// Answers a request from a peer's strategy or steward ([`PeerChannel::strategy`](transport::PeerChannel::strategy)).
    fn on_question(&self, question: Bytes) -> BoxFuture<'_, Result<Frame, PeerMessageError>> {
        self.group().on_question(question)
    }

    /// Returns the state of the chain, in chain mode.
    fn chain(&self) -> Option<ChainView> {
        None
    }
}

/// The outcome of proposed entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProposalOutcome {
    /// All entries were applied on this replica.
    Applied,
    /// No entry was accepted, and this proposal won't commit any.
    Refused,
    /// No entry was accepted, because the primary's disk is full.
    NoRoom,
    /// Some entries may be lost, or may still be committed by another primary.
    Unknown,
}

/// Returns the outcome of a proposal that was never passed to the group.
fn refused(why: impl fmt::Display) -> BoxFuture<'static, ProposalOutcome> {
    tracing::debug!(%why, "refused a proposal");
    std::future::ready(ProposalOutcome::Refused).boxed()
}
