//! Errors returned to clients and peers.

use std::time::Duration;

use replicator_environment::MemoryFull;
use replicator_machine::{CursorExpired, RequestRefusal, Trap};
use replicator_storage::StorageError;
use replicator_types::Lineage;

use crate::module_log::FaultId;

/// Bounds of the retry delay in [`NodeError::Busy`].
const RETRY_AFTER_MIN: Duration = Duration::from_millis(250);
const RETRY_AFTER_MAX: Duration = Duration::from_secs(10);

/// Why a client's call failed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum NodeError {
    /// The request can't be parsed.
    #[error("{0}")]
    Malformed(String),
    /// The node can't serve the call now. Nothing was executed, so the client may retry here or on another node.
    #[error("{0}")]
    NotReady(String),
    /// The request may have been executed, or may be executed later.
    #[error(
        "no outcome in time: it may or may not have been executed; repeat it only with the same sequence number or idempotency key"
    )]
    OutcomeUnknown,
    /// The state machine has stopped applying entries, for this reason.
    #[error("this node has halted: {0}")]
    Halted(String),
    /// This replica's state has diverged from the other replicas, so it serves no clients.
    #[error("this node is not to be believed: {0}")]
    Quarantined(String),
    /// The node has reached its limit of pending requests, subscriptions or client memory.
    #[error(
        "this node has reached its limit on connections, requests or subscriptions, or on their memory; try again later, or another node"
    )]
    Overloaded,
    /// The state machine's backlog is too long to execute the request in time. Nothing was executed.
    #[error(
        "the application is overloaded: requests arrive faster than it executes them. This one had no effect; try again in {} ms",
        retry_after.as_millis()
    )]
    Busy {
        /// Suggested delay before a retry.
        retry_after: Duration,
    },
    /// The primary's disk is full, so it accepts no new entries.
    #[error(
        "the disk of {node}, the primary, is full: nothing was done. Free some space there, or add some; writes then go on by themselves, and \
         reads go on meanwhile"
    )]
    DiskFull {
        /// The primary's name.
        node: String,
    },
    /// The request was committed, but the state machine rejected it.
    #[error(transparent)]
    Refused(#[from] RequestRefusal),
    /// The module trapped while executing a query. The trap's text may quote any data of the application, so the
    /// error's message omits it.
    #[error("the module trapped: {}, fault {id}", trap.kind)]
    QueryTrapped { trap: Trap, id: FaultId },
    /// The pushed events after the subscriber's cursor are no longer retained.
    #[error(transparent)]
    CursorExpired(#[from] CursorExpired),
    /// The cursor, index or session belongs to another lineage: the cluster was recovered or restored since.
    #[error(
        "it belongs to another history (lineage {given}) than this cluster's, {ours}: an operator has recovered the cluster since, or restored it from a \
         snapshot; begin anew"
    )]
    LineageMismatch {
        /// The lineage in the request.
        given: Lineage,
        /// The cluster's current lineage.
        ours: Lineage,
    },
}

impl NodeError {
    /// Returns [`Self::Busy`] for a state machine whose backlog takes about `time`.
    pub(crate) fn busy(time: Duration) -> Self {
        Self::Busy { retry_after: time.clamp(RETRY_AFTER_MIN, RETRY_AFTER_MAX) }
    }
}

impl From<MemoryFull> for NodeError {
    fn from(MemoryFull: MemoryFull) -> Self {
        Self::Overloaded
    }
}

/// Why a message from a peer was rejected.
#[derive(Debug, thiserror::Error)]
pub enum EnvelopeError {
    /// The message is addressed to another disk id than this node's. Its sender may still be a valid member.
    #[error("{0}")]
    AnotherDisk(String),
    /// The message belongs to another cluster or lineage, its sender is a stale incarnation or not a member, or its
    /// content is invalid.
    #[error("{0}")]
    Refused(String),
    /// This node isn't a running member yet.
    #[error("{0}")]
    NotReady(String),
    /// This node can't read or write its data directory.
    #[error(transparent)]
    Storage(#[from] StorageError),
}
