//! The results of applying log entries and of running queries.

mod limits_refusal;

use bytes::Bytes;
use replicator_types::{Digest, FetchId, ModuleHash, Position, Sequence, SessionId, codec::Format};
use serde::{Deserialize, Serialize};

pub use self::limits_refusal::LimitsRefusal;
use crate::{activation::ActivationRefusal, trap::Trap};

/// Everything that applying one log entry produces.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AppliedEntry {
    /// The result for the entry's proposer.
    pub outcome: Outcome,
    /// The module's messages to subscribers, in ordinal order. Empty for a duplicate request, so that no push is
    /// delivered twice.
    pub pushes: Vec<Push>,
    /// The entry's module calls that have logged a line or failed, in order. They are no part of the replicated state.
    pub logs: Vec<CallLog>,
    /// Ids of the fetches (outgoing HTTP requests) that the entry started.
    pub fetches: Vec<FetchId>,
    /// The sessions that the entry has closed or expired.
    pub ended_sessions: Vec<SessionId>,
}

impl AppliedEntry {
    /// Returns the log lines of all module calls, in order.
    #[must_use]
    pub fn lines(&self) -> Vec<String> {
        self.logs.iter().flat_map(|call| &call.lines).cloned().collect()
    }
}

/// What one module call has to report to operators.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CallLog {
    pub lines: Vec<String>,
    /// The trap that has ended the call, unless it is a refusal.
    pub fault: Option<Trap>,
    /// A prefix of the module's description of the timer that the call has run. Empty for other calls.
    pub timer: Vec<u8>,
}

impl CallLog {
    /// Returns the log of a call, or `None` if it has nothing to report. `trap` is why the call was rolled back.
    #[inline]
    pub fn of(lines: Vec<String>, trap: Option<&Trap>) -> Option<Self> {
        let fault = trap.filter(|trap| trap.answer().is_none());
        (!lines.is_empty() || fault.is_some()).then(|| Self { lines, fault: fault.cloned(), timer: Vec::new() })
    }
}

impl From<Outcome> for AppliedEntry {
    fn from(outcome: Outcome) -> Self {
        Self { outcome, pushes: Vec::new(), logs: Vec::new(), fetches: Vec::new(), ended_sessions: Vec::new() }
    }
}

impl From<RequestRefusal> for AppliedEntry {
    fn from(refusal: RequestRefusal) -> Self {
        Outcome::Refused(refusal).into()
    }
}

/// The deterministic result of a log entry. It is equal on every replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// The genesis entry created the initial state.
    Genesis,
    SessionOpened {
        session: SessionId,
        /// Granted time to live, in microseconds of the session clock.
        ttl_us: u64,
        /// Maximum number of unacknowledged outcomes that the session stores.
        window: u32,
    },
    /// Result of `Command::CloseSession`.
    SessionClosed { existed: bool },
    /// Result of `Command::KeepAlive`: the session's time to live was restarted, if the session `existed`.
    Kept { existed: bool },
    /// The session clock advanced.
    Ticked {
        /// Number of sessions that expired at this tick.
        expired: u32,
    },
    /// A request was executed. For a duplicate request, all fields are those of the first execution (safety rule 14).
    Executed {
        result: RequestResult,
        /// Log position of the entry that executed the request.
        position: Position,
        /// The running digest after the entry at `position`.
        digest: Digest,
    },
    /// The entry was rejected, and left the module's state unchanged. The applied index and the running digest still
    /// advance.
    Refused(RequestRefusal),
    /// A recovery or restore started a new lineage (history id), and closed all sessions.
    Recovered {
        /// Number of sessions closed.
        closed: u32,
    },
    /// A module swap succeeded. The new module executes all later entries.
    Activated {
        /// The new module.
        module: ModuleHash,
        /// The previous module. To roll back, activate it again.
        previous: ModuleHash,
        /// Size in bytes of the logical state that the new module took over.
        state_bytes: u64,
    },
    /// A module swap, an erasure or a new configuration was rejected. The active module continues unchanged.
    ActivationRefused(ActivationRefusal),
    /// The cluster switched to another wasm engine. This binary applies no further entries (`Machine::awaits_engine`).
    Upgraded,
    /// A wasm engine upgrade was rejected: the current engine isn't the expected one, or the new fingerprint is
    /// invalid.
    UpgradeRefused {
        /// Fingerprint of the cluster's wasm engine, which stays the same.
        engine: String,
    },
    /// Result of `Command::SetBack`, which rewinds log time.
    SetBack {
        /// Microseconds by which log time was rewound. 0 if the command was a no-op.
        by_us: u64,
    },
    /// The cluster has at least the requested feature level.
    LevelRaised {
        /// The current feature level.
        level: u8,
    },
    /// All requested limit changes took effect.
    LimitsSet,
    /// No limit was changed.
    LimitsRefused(LimitsRefusal),
    /// Result of `Command::LogIn`.
    LoggedIn,
    /// Result of `Command::LogOut`.
    LoggedOut {
        /// Number of logins ended.
        ended: u32,
    },
    /// Result of `Command::AnswerFetch`, which delivers an HTTP response to the module.
    FetchAnswered {
        /// False if the fetch wasn't pending, in which case the response was dropped.
        was_pending: bool,
    },
    /// The remnants of deleted data were erased. A rejected erasure yields [`Outcome::ActivationRefused`].
    Erased,
    /// Result of `Command::MarkFetch`, a compare-and-swap on a fetch's "may have been sent" mark.
    FetchMarked {
        /// True if the fetch is pending and now has the requested mark.
        has_mark: bool,
    },
    /// The sending of fetches was suspended or resumed.
    FetchHoldSet,
    /// The module runs with a new configuration. A rejected configuration yields [`Outcome::ActivationRefused`].
    AppConfigSet,
}

impl Format for Outcome {
    const WHAT: &'static str = "outcome";
}

/// The result of a module call for a request or a query.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RequestResult {
    /// The reply. Empty if the module gave none.
    Reply(Bytes),
    /// The module trapped. Its state is unchanged.
    Trap(Trap),
}

impl RequestResult {
    pub const fn trap(&self) -> Option<&Trap> {
        match self {
            Self::Reply(_) => None,
            Self::Trap(trap) => Some(trap),
        }
    }

    /// Returns the size of the reply or of the trap's message, in bytes.
    pub const fn bytes(&self) -> usize {
        match self {
            Self::Reply(reply) => reply.len(),
            Self::Trap(trap) => trap.message.len(),
        }
    }
}

/// Why the state machine rejected a log entry or a query.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum RequestRefusal {
    /// The sequence number is greater than `last + 1`. The client must send the missing requests first.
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
    /// A request with a different payload was already executed under this sequence number.
    #[error("sequence already used for a different request: the last one executed is {last}")]
    Reused {
        /// The last executed sequence number.
        last: Sequence,
    },
    /// The session's stored outcomes have reached `session_window` or `output_bytes`. The client must raise
    /// `acked_below`.
    #[error("session window full: the last sequence executed is {last}; raise acked_below")]
    WindowFull {
        /// The last executed sequence number.
        last: Sequence,
    },
    /// The session has expired, was closed or never existed, or the request's stored result was erased. The client
    /// can't tell whether an earlier attempt was executed.
    #[error("no such session: it expired, was closed or never existed")]
    SessionExpired,
    /// The maximum number of sessions is open.
    #[error("all {max} sessions are in use; try again later")]
    SessionsFull { max: u32 },
    /// The derived session id collides with an open session. Propose the entry again with another seed.
    #[error("session id taken; propose again with another seed")]
    SessionIdTaken,
    /// A request, a query, a fetch's response or a configuration exceeds the `request_bytes` limit.
    #[error("request of {bytes} bytes; at most {max} are taken")]
    TooLarge { bytes: u64, max: u64 },
    /// The session was opened before the cluster was recovered, so its id belongs to an earlier lineage (safety rule
    /// 3).
    #[error("the session belongs to another history of the cluster; open a new one")]
    LineageMismatch,
    /// The genesis entry hasn't been applied yet.
    #[error("the cluster has not begun: no genesis entry")]
    NoGenesis,
    /// A genesis entry has already been applied.
    #[error("the cluster has begun already: a second genesis entry")]
    SecondGenesis,
    /// Storing the reply would exceed [`Limit::KeptReplyBytes`](crate::limits::Limit::KeptReplyBytes). The module call
    /// was skipped or rolled back, but the request's `acked_below` took effect.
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
    /// The recipient: a session id, the first 16 bytes of the SHA-256 of a topic's name, or an encoded
    /// [`StatePart`](crate::parts::StatePart).
    pub to: [u8; 16],
    pub payload: Bytes,
}

/// The result of a query. It is never logged, and never changes the state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum QueryOutcome {
    /// The query returned a reply, or trapped.
    Answered {
        result: RequestResult,
        /// True if the module declared the result independent of the user.
        is_for_all: bool,
        /// True if the module declared the result independent of the time.
        is_timeless: bool,
        /// Ephemeral pushes. They are delivered to current subscribers and never retained.
        pushes: Vec<Push>,
        /// Log lines of the module.
        logs: Vec<String>,
    },
    /// The module wasn't called, because of [`RequestRefusal::NoGenesis`] or [`RequestRefusal::TooLarge`].
    Refused(RequestRefusal),
}
