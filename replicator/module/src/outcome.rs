//! The results of applying entries: outcomes, pushes, traps and refusals.

mod limits_refusal;

use bytes::Bytes;
use replicator_types::{Digest, FetchId, ModuleHash, Position, Sequence, SessionId, codec::Format};
use serde::{Deserialize, Serialize};

pub use self::limits_refusal::LimitsRefusal;
use crate::{activation::ActivationRefusal, trap::Trap};

/// The result of applying an entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AppliedEntry {
    /// The outcome, for the client that proposed the entry.
    pub outcome: Outcome,
    /// The module's pushes for this entry, in the order of their ordinals. Empty for a repeated request, so that each
    /// push happens once.
    pub pushes: Vec<Push>,
    /// Log lines of the module, for the node's own log. They are neither replicated nor retained.
    pub logs: Vec<String>,
    /// The fetches that the entry began.
    pub fetches: Vec<FetchId>,
}

impl From<Outcome> for AppliedEntry {
    fn from(outcome: Outcome) -> Self {
        Self { outcome, pushes: Vec::new(), logs: Vec::new(), fetches: Vec::new() }
    }
}

impl From<RequestRefusal> for AppliedEntry {
    fn from(refusal: RequestRefusal) -> Self {
        Outcome::Refused(refusal).into()
    }
}

/// The outcome of an entry, which is equal on every replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// The genesis entry has created the machine's state.
    Genesis,
    /// A session was opened.
    SessionOpened {
        session: SessionId,
        /// Granted time to live, in microseconds of the session clock.
        ttl_us: u64,
        /// Maximum number of outcomes that the session stores.
        window: u32,
    },
    /// A session was closed, if it existed.
    SessionClosed {
        /// Whether the session existed.
        existed: bool,
    },
    /// The life of a session was extended, if it exists.
    Kept {
        /// Whether the session exists.
        existed: bool,
    },
    /// The session clock advanced.
    Ticked {
        /// How many sessions expired.
        expired: u32,
    },
    /// A request was executed. If it is a repeated request, all fields are those of the first execution (safety rule
    /// 14).
    Executed {
        /// The module's answer.
        result: RequestResult,
        /// Log position of the entry that executed the request.
        position: Position,
        /// The running digest after the entry at `position`.
        digest: Digest,
    },
    /// The entry had no effect except on log time, the applied index and the running digest.
    Refused(RequestRefusal),
    /// The cluster was recovered: its history has a new id, and all sessions were closed.
    Recovered {
        /// How many sessions were closed.
        closed: u32,
    },
    /// Another module is active from here on.
    Activated {
        /// The new module.
        module: ModuleHash,
        /// The previous module. To roll back, activate it again.
        previous: ModuleHash,
        /// Size of the logical state in bytes.
        state_bytes: u64,
    },
    /// The active module continues unchanged.
    ActivationRefused(ActivationRefusal),
    /// Another wasm engine is in force from here on. This program applies no further entries
    /// (`Machine::awaits_engine`).
    Upgraded,
    /// The upgrade of the wasm engine had no effect: another engine than expected is in force, or the new one is
    /// invalid.
    UpgradeRefused {
        /// Fingerprint of the cluster's wasm engine, which stays the same.
        engine: String,
    },
    /// Log time was set back.
    SetBack {
        /// By how many microseconds log time was set back. 0 if it didn't change.
        by_us: u64,
    },
    /// The cluster has at least the requested feature level.
    LevelRaised {
        /// The current feature level.
        level: u8,
    },
    /// The limits have changed.
    LimitsSet,
    /// No limit was changed.
    LimitsRefused(LimitsRefusal),
    /// A user has logged in.
    LoggedIn,
    /// Logins were ended.
    LoggedOut {
        /// How many logins were ended.
        ended: u32,
    },
    /// A fetch was answered.
    FetchAnswered {
        /// Whether the fetch was still pending. Otherwise, the answer had no effect.
        was_pending: bool,
    },
    /// The traces of deleted data are gone. A refused erasure has the outcome [`Outcome::ActivationRefused`].
    Erased,
    /// The mark of a fetch was to be changed.
    FetchMarked {
        /// Whether the fetch is pending, and has the new mark.
        has_mark: bool,
    },
    /// Fetches were held or released.
    FetchHoldSet,
}

impl Format for Outcome {
    const WHAT: &'static str = "outcome";
}

/// The module's answer to a request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RequestResult {
    /// The reply. Empty if the module gave none.
    Reply(Bytes),
    /// The module trapped. Its state is unchanged.
    Trap(Trap),
}

impl RequestResult {
    /// Returns the size of the reply or of the trap's message, in bytes.
    pub const fn bytes(&self) -> usize {
        match self {
            Self::Reply(reply) => reply.len(),
            Self::Trap(trap) => trap.message.len(),
        }
    }
}

/// Why an entry had no effect.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum RequestRefusal {
    /// The sequence number is too high. Send the missing requests first.
    #[error("sequence out of order: the last one executed is {last}; send the next one first")]
    Gap {
        /// The last executed sequence number. 0 if there is none.
        last: Sequence,
    },
    /// The outcome of this sequence number was dropped, because the client had acknowledged it.
    #[error("sequence below acked_below: its outcome is no longer kept; the last one executed is {last}")]
    Stale {
        /// The last executed sequence number.
        last: Sequence,
    },
    /// Another request was executed with this sequence number.
    #[error("sequence already used for a different request: the last one executed is {last}")]
    Reused {
        /// The last executed sequence number.
        last: Sequence,
    },
    /// The outcomes that the session stores have reached a limit. Acknowledge some by a higher `acked_below`.
    #[error("session window full: the last sequence executed is {last}; raise acked_below")]
    WindowFull {
        /// The last executed sequence number.
        last: Sequence,
    },
    /// The session has expired, was closed or never existed. Whether earlier requests were executed is unknown.
    #[error("no such session: it expired, was closed or never existed")]
    SessionExpired,
    /// The maximum number of sessions is open.
    #[error("all {max} sessions are in use; try again later")]
    SessionsFull {
        /// Maximum number of open sessions.
        max: u32,
    },
    /// A session with the new id exists already. Propose the entry again with another seed.
    #[error("session id taken; propose again with another seed")]
    SessionIdTaken,
    /// The request is longer than the limit allows.
    #[error("request of {bytes} bytes; at most {max} are taken")]
    TooLarge {
        /// Size of the request.
        bytes: u64,
        /// Maximum size of a request.
        max: u64,
    },
    /// The session was opened before the cluster was recovered, so its id belongs to an earlier lineage (safety rule
    /// 3).
    #[error("the session belongs to another history of the cluster; open a new one")]
    LineageMismatch,
    /// There is no genesis entry yet.
    #[error("the cluster has not begun: no genesis entry")]
    NoGenesis,
    /// There is already a genesis entry.
    #[error("the cluster has begun already: a second genesis entry")]
    SecondGenesis,
    /// The reply would exceed the limit on the replies that are stored for all sessions together. The request had no
    /// effect.
    #[error(
        "the request was taken back: its reply doesn't fit the {max} bytes that kept_reply_bytes allows for the unacknowledged replies of all sessions; \
         try again later, or raise the limit with `replicator limits --kept-reply-bytes`"
    )]
    RepliesFull {
        /// Maximum size of the stored replies of all sessions together.
        max: u64,
    },
}

/// A message from the module to subscribed clients.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Push {
    /// The recipient: a session's id, or the first 16 bytes of the hash of a topic's name.
    pub to: [u8; 16],
    pub payload: Bytes,
}

/// The result of a query. It is never logged, and never changes the state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum QueryOutcome {
    /// The module answered, or trapped.
    Answered {
        /// The module's answer.
        result: RequestResult,
        /// Whether the module has marked the answer as equal for all users.
        is_for_all: bool,
        /// Whether the module has marked the answer as equal at all times.
        is_timeless: bool,
        /// Ephemeral pushes. They are delivered to current subscribers and never retained.
        pushes: Vec<Push>,
        /// Log lines of the module.
        logs: Vec<String>,
    },
    /// The module wasn't called, because of [`RequestRefusal::NoGenesis`] or [`RequestRefusal::TooLarge`].
    Refused(RequestRefusal),
}
