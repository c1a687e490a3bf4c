//! Log replication: the [`Strategy`] trait and its two implementations, [`majority`] (Raft) and [`chain`].
//!
//! A strategy orders opaque entries and commits them by making them durable on enough replicas. It delivers the
//! committed entries to an [`ApplySink`] in log order, each once per process, unless an [`Image`] (a snapshot) replaces
//! them.
//!
//! The *primary* is Raft's leader or the head of the chain, and an *epoch* is a Raft term or a chain configuration's
//! number. A replica is identified by a [`DiskId`], the random id of its data directory.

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
    transport::{Arrivals, Envelope, Frame, TransportError},
};

/// A committed entry. The payload is `None` for Raft's membership and no-op entries, which the state machine ignores.
pub type CommittedEntry = (Position, Option<Bytes>);

/// A committed log entry that this program can't decode.
#[derive(Debug, thiserror::Error)]
#[error("log entry {position} can't be read: {source}")]
pub struct UnreadableEntry {
    pub position: Position,
    pub source: CodecError,
}

/// The state machine, as the consumer of committed entries.
pub trait ApplySink: Send + Sync + 'static {
    /// Applies the next `batch` of entries. The future completes once they are applied. If the state machine has
    /// halted, the future never completes, but replication continues (safety rule 18).
    fn apply(&self, batch: Vec<CommittedEntry>) -> BoxFuture<'static, ()>;

    /// Spawns `applying`, the task that calls [`apply`](Self::apply). Override this to run the task on the state
    /// machine's thread, which saves a cross-thread wakeup per batch.
    fn spawn_feeder(&self, applying: BoxFuture<'static, ()>) {
        tokio::spawn(applying);
    }

    /// Tells all clients that wait for an entry that its outcome is unknown. Called before entries are committed that
    /// must not be acknowledged, because too few disks have them.
    fn abandon_waiters(&self) {}
}

/// Metadata of an image: a snapshot of the whole state machine, stored in this node's data directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Image {
    /// The last log entry that the image includes.
    pub position: Position,
    /// The Raft membership at `position`, encoded by [`Strategy::group_state_at`]. Empty in chain mode.
    pub group: Vec<u8>,
}

/// This node's store of state machine snapshots. It reports an image only once the image is durable (safety rule 22).
pub trait Images: Send + Sync + 'static {
    /// Returns the newest image that the state machine has taken or loaded. At startup, it resumes from this image.
    fn newest(&self) -> Option<Image>;

    /// Downloads and stores a peer's image at or after `at_least`, resuming an interrupted transfer. Leaves the log
    /// unchanged. `members` is the primary's list of peers to ask, which a new replica doesn't know yet.
    fn get(self: Arc<Self>, at_least: Position, members: Vec<Member>)
    -> BoxFuture<'static, Result<Image, ImagesError>>;

    /// Replaces the state machine's state with the stored image at position `at`. Completes once the image is loaded.
    fn enter(self: Arc<Self>, at: Position) -> BoxFuture<'static, Result<(), ImagesError>>;
}

/// Why [`Images`] failed to download or load an image.
#[derive(Debug, thiserror::Error)]
pub enum ImagesError {
    /// Reading or writing the image on the local disk failed.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// Downloading the image from a peer failed.
    #[error(transparent)]
    Peer(#[from] TransportError),
    /// The background task was cancelled by shutdown, or panicked.
    #[error(transparent)]
    Task(#[from] JoinError),
    /// No usable image is available, for the given reason.
    #[error("{0}")]
    Unsuitable(String),
}

/// Durable storage for a replica's Raft vote and chain promise, which must be persisted before the replica responds
/// (safety rule 4). Saving doesn't block the calling thread. After an error, the process must exit.
pub trait PromiseStore: Send + Sync + 'static {
    /// Returns the last persisted Raft vote, as encoded by the strategy.
    fn vote(&self) -> Option<Vec<u8>>;

    /// Persists `vote`, with a single fsync unless `ceiling` has changed. `ceiling` is a fallback vote in a later term:
    /// if `vote` is lost to corruption, the replica restarts from `ceiling`, so it never votes twice in a term.
    fn save_vote(&self, vote: Vec<u8>, ceiling: Vec<u8>) -> BoxFuture<'static, Result<(), StorageError>>;

    /// Returns the last persisted chain promise: the epoch in which this replica acknowledges nothing more.
    fn promise(&self) -> Promise;

    fn save_promise(&self, promise: Promise) -> BoxFuture<'static, Result<(), StorageError>>;
}

/// A replica's role in its group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplicaRole {
    /// Still catching up. Doesn't vote.
    Learner,
    /// Replicates the primary's log, as a voter or as a permanent non-voter.
    Follower,
    /// In Raft, is running an election. In a chain, is a sealed member that awaits the next configuration.
    Candidate,
    /// Orders the entries: Raft's leader, or the head of the chain.
    Primary,
    /// Votes on the chain's configuration, and has no application log.
    Witness,
}

/// One replica's view of its group's leadership and membership, which rarely change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupView {
    pub role: ReplicaRole,
    pub epoch: Epoch,
    /// The primary's replica id, if known.
    pub primary: Option<DiskId>,
    /// All members: voters first, then sorted by name.
    pub members: Arc<[Member]>,
}

impl GroupView {
    #[must_use]
    pub fn primary(&self) -> Option<&Member> {
        self.members.iter().find(|member| Some(member.disk) == self.primary)
    }

    /// Stores this view in `watched`, and wakes the receivers only if the view has changed.
    fn publish(self, watched: &watch::Sender<Self>) {
        watched.send_if_modified(|old| {
            let changed = *old != self;
            *old = self;
            changed
        });
    }
}

/// One replica's view of how far the log is replicated and committed.
#[derive(Debug, Clone, Default)]
pub struct ReplicationProgress {
    /// The highest index known to be committed in the group.
    pub committed: Option<LogIndex>,
    /// The index up to which the local log holds committed entries. May trail `committed`: a deposed primary can learn
    /// the commit index while its log still has conflicting entries.
    pub committed_here: Option<LogIndex>,
    /// On a Raft leader, how long a quorum's heartbeat response has been outstanding. In a chain, the time since the
    /// successor's last response.
    pub quorum_silent_for: Option<Duration>,
    /// The highest index known to be durable on each replica. Known to a Raft leader for all members, and to a chain
    /// member for the members after it.
    pub matched: Vec<(DiskId, LogIndex)>,
}

/// The state of the chain, as seen by one replica.
#[derive(Debug, Clone, Default)]
pub struct ChainView {
    pub epoch: Epoch,
    /// The members, from primary to tail.
    pub members: Vec<MemberId>,
    /// The operator's minimum chain length for accepting writes. 0 before the chain is founded.
    pub least_length: u32,
    /// The last epoch that this replica has sealed, by promising to acknowledge nothing more in it.
    pub sealed: Epoch,
    /// The last index known to be committed.
    pub committed: Option<LogIndex>,
    /// The state of the link to the successor.
    pub link: Option<LinkStatus>,
    /// The duration of a heartbeat tick, the unit of time in `link`.
    pub tick: Duration,
    /// For operators: the reconfiguration that this node is coordinating, or why the chain can't be reconfigured.
    /// Otherwise empty.
    pub detail: String,
    /// For operators: what slows down a working chain, such as a distant member. Empty except on the coordinator.
    pub advice: Vec<String>,
    /// The leader of the configuration group, which coordinates reconfigurations of the chain.
    pub coordinator: Option<DiskId>,
    /// Why the chain currently rejects writes, as far as this node knows. `None` if it accepts writes.
    pub write_refusal: Option<String>,
}

/// Why a message from a peer wasn't processed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum PeerMessageError {
    /// The message can't be decoded.
    #[error("malformed: {0}")]
    Malformed(String),
    /// The group has stopped, or has stopped working on the request. The request may have taken effect.
    #[error("stopped: {0}")]
    Stopped(String),
}

impl From<CodecError> for PeerMessageError {
    fn from(error: CodecError) -> Self {
        Self::Malformed(error.to_string())
    }
}

/// Why a leadership transfer or a membership change failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// Only the primary can make the change, and this replica isn't it. If it was deposed during a membership change,
    /// the change may still take effect.
    #[error("this node isn't the primary")]
    NotPrimary,
    /// A concurrent membership change came first, possibly after this change's joint configuration was committed. The
    /// caller may retry.
    #[error("another change of the members is in progress")]
    Interrupted,
    /// The chain wasn't reconfigured before the timeout. The change may still take effect.
    #[error("it did not happen in time, and may still happen; `replicator status` shows what the chain waits for")]
    TimedOut,
    /// This replica is shutting down. The change may still take effect.
    #[error("this node is stopping; ask another one, or start it again")]
    Stopping,
    /// The group rejected the change, for the given reason.
    #[error("{0}")]
    Refused(String),
}

/// A node's handle to its replication protocol: [`Majority`] or [`Chain`](chain::Chain).
pub trait Strategy: Send + Sync + 'static {
    /// Returns the Raft group that decides membership: this group itself, or the chain's configuration group.
    fn group(&self) -> &Majority;

    /// Subscribes to this replica's role, the primary and the membership.
    fn view(&self) -> watch::Receiver<GroupView>;

    /// Returns how far the log is replicated and committed.
    fn progress(&self) -> ReplicationProgress;

    /// Completes with the reason when replication fails fatally, for example on an fsync error. The process must then
    /// exit.
    fn stopped(&self) -> BoxFuture<'static, String>;

    /// Proposes `entries`, in order. The outer future completes once they are queued or rejected, so that the caller
    /// can pipeline proposals. The inner future yields the outcome.
    fn propose(&self, entries: Vec<Bytes>) -> BoxFuture<'_, BoxFuture<'static, ProposalOutcome>>;

    /// Returns the index that must be applied before serving a linearizable read. The group confirms this replica's
    /// leadership after the call begins (safety rule 11). `None` if the leadership isn't confirmed.
    fn read_index(&self) -> BoxFuture<'_, Option<LogIndex>>;

    /// Like [`Self::read_index`], for a read served by another replica, which must also learn promptly that the index
    /// is committed.
    fn read_index_for_peer(&self) -> BoxFuture<'_, Option<LogIndex>> {
        self.read_index()
    }

    /// Sends followers the next commit index without the usual batching delay, because a follower's client is waiting.
    /// Does nothing in chain mode.
    fn announce_commits_soon(&self) {}

    /// Transfers leadership to the voter `to`, as decided by the [`steward`]. In majority mode, this replica must be
    /// the primary, and the future completes once `to` has been asked to take over. In chain mode, it completes once
    /// `to` is the primary.
    fn transfer(&self, to: DiskId) -> BoxFuture<'_, Result<(), ChangeError>>;

    /// Removes this replica from the chain before shutdown, so that writes don't stall until its failure is detected.
    /// Does nothing in majority mode.
    fn leave_chain(&self) -> BoxFuture<'_, Result<(), ChangeError>> {
        std::future::ready(Ok(())).boxed()
    }

    /// Removes a replica from the chain, and keeps it from rejoining until it is no longer a voter of the configuration
    /// group. Does nothing in majority mode.
    fn remove_from_chain(&self, _disk: DiskId) -> BoxFuture<'_, Result<(), ChangeError>> {
        std::future::ready(Ok(())).boxed()
    }

    /// Changes the minimum chain length for accepting writes. Needs a quorum of the configuration group, but no working
    /// chain. Fails in majority mode.
    fn set_least_length(&self, _length: u32) -> BoxFuture<'_, Result<(), ChangeError>> {
        std::future::ready(Err(ChangeError::Refused("only a chain has a least length".into()))).boxed()
    }

    /// Handles a stream of chain messages with the header `envelope`, until the stream ends. `arrivals` tracks when the
    /// stream last received bytes. Fails in majority mode.
    fn on_messages(
        &self,
        envelope: Envelope,
        arrivals: Arrivals,
        messages: BoxStream<'static, Bytes>,
    ) -> BoxFuture<'static, Result<(), PeerMessageError>>;

    /// Encodes the membership as of the applied position `at`, for [`Image::group`].
    fn group_state_at(&self, at: Position) -> Vec<u8>;

    /// Reports that this node has a new durable image, so the log may be purged up to and including `purge`.
    fn imaged(&self, purge: LogIndex) -> BoxFuture<'_, ()>;

    /// Decodes a committed log record into an entry for the state machine.
    fn decode_committed(&self, record: LogRecord) -> Result<CommittedEntry, UnreadableEntry>;

    /// Sets the replicas whose state machine can't serve clients. Other replicas are preferred as primary.
    fn set_unfit_primaries(&self, disks: BTreeSet<DiskId>);

    /// Handles an RPC that a peer's strategy or steward sent with
    /// [`PeerChannel::strategy`](transport::PeerChannel::strategy).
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
    /// No entry was appended, so this proposal will never commit.
    Refused,
    /// No entry was appended, because the primary's disk is full.
    DiskFull,
    /// Each entry may be lost, or may still be committed, possibly by a later primary.
    Unknown,
}

/// Logs `why` a proposal was rejected before it reached the protocol, and returns [`ProposalOutcome::Refused`].
fn refused(why: impl fmt::Display) -> BoxFuture<'static, ProposalOutcome> {
    tracing::debug!(%why, "refused a proposal");
    std::future::ready(ProposalOutcome::Refused).boxed()
}
