//! Errors of the client. They distinguish whether the request may have taken effect.

use std::time::Duration;

use replicator_proto::replicator::v1 as pb;
use replicator_types::{Digest, LogIndex, Sequence};
use tonic::Status;

pub use pb::ErrorReason;

/// The result of a call to a cluster.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Why a call failed.
///
/// [`Error::is_outcome_unknown`] says whether the request may have taken effect, or may yet.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// An address isn't of the form `host:port` or `http://host:port`.
    #[error("the endpoint {endpoint:?} is not an address; write it as host:port")]
    InvalidEndpoint {
        /// The address as it was given.
        endpoint: String,
    },
    /// The certificate can't be used.
    #[error("{message}")]
    InvalidCertificate {
        /// A description of the problem, with the file's path.
        message: String,
    },
    /// No address was given.
    #[error("no endpoint was given; name at least one node as host:port")]
    NoEndpoints,
    /// The configured addresses belong to several independent clusters. Nothing was sent.
    #[error(
        "the addresses lead to {} clusters: {}. Give the addresses of one cluster only; `replicator status` shows which node belongs to which",
        clusters.len(),
        clusters.join("; ")
    )]
    SeveralClusters {
        /// The addresses that lead to each cluster, separated by commas.
        clusters: Vec<String>,
    },
    /// No node could serve the call before the deadline. The request had no effect.
    #[error("{}{}", attempts_made(*waited, *attempts, endpoints), message_of(.cause))]
    Unavailable {
        /// How long the call was retried.
        waited: Duration,
        /// How many attempts were made.
        attempts: u32,
        /// The nodes tried, separated by commas.
        endpoints: String,
        /// The last failure with an [`ErrorReason`] from a node, or else the last failure.
        cause: Box<Status>,
    },
    /// The request was sent, but no response arrived before the deadline: it may have been executed, or may be executed
    /// later. The session resends it with the same sequence number before the next request. [`crate::Session::resolve`]
    /// resends it immediately and returns its outcome.
    #[error("{} may or may not have been executed: no response within {waited:.1?}: {}", request_name(*sequence), message_of(.cause))]
    OutcomeUnknown {
        /// The request's sequence number; 0 for an unnumbered call, which can't be resolved.
        sequence: Sequence,
        /// How long the call was retried.
        waited: Duration,
        /// The last failure with an [`ErrorReason`] from a node, or else the last failure.
        cause: Box<Status>,
    },
    /// The wasm module trapped while executing the request. The cluster stores this outcome, so a retry gets the same
    /// error.
    #[error("the application's module trapped on this request, which left no effect: {}", trap_reason(.message))]
    ModuleTrapped {
        /// The message of the module, or of the WebAssembly runtime.
        message: String,
        /// The log index of the request; 0 for a query.
        log_index: LogIndex,
        /// The digest of all of the replica's outcomes up to this request.
        state_digest: Digest,
    },
    /// The session has expired, was closed, or never existed. The outcomes of unacknowledged requests remain unknown.
    /// Open a new session.
    #[error("the session is gone, expired or closed; open a new one: {message}")]
    SessionExpired {
        /// The node's message.
        message: String,
    },
    /// The request's sequence number is ahead of the next number that the cluster expects. The request had no effect.
    /// The client has resynchronised: the next request gets `last_sequence + 1`.
    #[error("request {sequence} came too early: the session's last executed request is {last_sequence}")]
    SequenceGap {
        /// The sequence number of the rejected request.
        sequence: Sequence,
        /// The sequence number of the session's last executed request.
        last_sequence: Sequence,
    },
    /// The cluster has already discarded the outcome for this sequence number, because another process using the
    /// session has acknowledged it. The client has resynchronised its sequence numbers.
    #[error("request {sequence} came too late: its outcome is no longer kept, and the session is at {last_sequence}")]
    SequenceStale {
        /// The sequence number of the rejected request.
        sequence: Sequence,
        /// The sequence number of the session's last executed request.
        last_sequence: Sequence,
    },
    /// A different request was executed with this sequence number, because the session was resumed from an outdated
    /// saved state. The client has resynchronised: the next request gets `last_sequence + 1`, or `sequence + 1` if
    /// `last_sequence` is unknown.
    #[error("another request was executed as number {sequence} of this session")]
    SequenceReused {
        /// The sequence number of the rejected request.
        sequence: Sequence,
        /// The sequence number of the session's last executed request, if the node reported it.
        last_sequence: Option<Sequence>,
    },
    /// The session stores the maximum number of outcomes; keep fewer requests in flight.
    #[error("the session has reached its limit on stored outcomes; keep fewer requests in flight: {message}")]
    WindowFull {
        /// The node's message.
        message: String,
    },
    /// The cluster has the maximum number of sessions.
    #[error("the cluster has reached its limit on sessions; close some or wait for them to expire: {message}")]
    SessionsFull {
        /// The node's message.
        message: String,
    },
    /// The request is malformed.
    #[error("invalid request: {message}")]
    InvalidRequest {
        /// The node's message.
        message: String,
    },
    /// The request is larger than the cluster's limits allow.
    #[error("the request is too large: {message}")]
    RequestTooLarge {
        /// The node's message.
        message: String,
    },
    /// The session, cursor or log index belongs to an earlier history of the cluster, before a restore or recovery.
    /// Open a new session.
    #[error("the cluster was restored or recovered since, and this belongs to its earlier history: {message}")]
    LineageMismatch {
        /// The node's message.
        message: String,
    },
    /// The events after the cursor are no longer retained. Subscribe without a cursor, and query the current state.
    #[error("events since the last one seen are no longer kept: {message}")]
    CursorExpired {
        /// The node's message.
        message: String,
    },
    /// Another call or pipeline used the session until the deadline. The request was not sent.
    #[error("the session was in use by another request for {waited:.1?}; this one was not sent")]
    SessionBusy {
        /// How long the call waited for the session.
        waited: Duration,
    },
    /// An earlier request of the pipeline was rejected, so this request is never executed. Open a new session, because
    /// the rejection left a gap in the sequence numbers.
    #[error("an earlier request of the pipeline was rejected, so this one was not executed; open a new session")]
    PipelineBroken,
    /// The node's response violates the protocol.
    #[error("the node at the other end does not speak this protocol: {message}")]
    Protocol {
        /// A description of the violation.
        message: String,
    },
    /// Any other gRPC status, unchanged. Whether the request took effect is unknown.
    #[error("{}", message_of(.0))]
    Rpc(#[source] Box<Status>),
}

/// Formats the prefix of an error message that summarises the attempts. Empty for fewer than two attempts.
fn attempts_made(waited: Duration, attempts: u32, endpoints: &str) -> String {
    if attempts < 2 {
        return String::new();
    }
    format!("no node could answer within {waited:.1?} ({attempts} attempts at {endpoints}); the last said: ")
}

fn request_name(sequence: Sequence) -> String {
    if sequence.0 == 0 { "the call".to_owned() } else { format!("request {sequence}") }
}

/// The message of `status`, or the description of its code if it has none.
fn message_of(status: &Status) -> String {
    match status.message() {
        "" => status.code().to_string(),
        message => message.to_owned(),
    }
}

impl Error {
    /// The reason that the node gave, if there is one.
    #[must_use]
    pub fn reason(&self) -> Option<ErrorReason> {
        Some(match self {
            Self::OutcomeUnknown { .. } => ErrorReason::OutcomeUnknown,
            Self::ModuleTrapped { .. } => ErrorReason::ModuleTrapped,
            Self::SessionExpired { .. } => ErrorReason::SessionExpired,
            Self::SequenceGap { .. } => ErrorReason::SequenceGap,
            Self::SequenceStale { .. } => ErrorReason::SequenceStale,
            Self::SequenceReused { .. } => ErrorReason::SequenceReused,
            Self::WindowFull { .. } => ErrorReason::WindowFull,
            Self::SessionsFull { .. } => ErrorReason::SessionsFull,
            Self::InvalidRequest { .. } => ErrorReason::InvalidRequest,
            Self::RequestTooLarge { .. } => ErrorReason::RequestTooLarge,
            Self::LineageMismatch { .. } => ErrorReason::LineageMismatch,
            Self::CursorExpired { .. } => ErrorReason::CursorExpired,
            Self::Unavailable { cause, .. } => return crate::retry::reason_of(cause),
            _ => return None,
        })
    }

    /// Whether the request may have taken effect, or may do so later. After any other error, it had no effect and never
    /// will.
    #[must_use]
    pub fn is_outcome_unknown(&self) -> bool {
        matches!(
            self,
            Self::OutcomeUnknown { .. }
                | Self::SessionExpired { .. }
                | Self::SequenceStale { .. }
                | Self::LineageMismatch { .. }
                | Self::Protocol { .. }
                | Self::Rpc(_)
        )
    }

    /// Whether a limit rejected this attempt, so that another in-flight attempt of the same request may still succeed.
    pub(crate) const fn may_pass(&self) -> bool {
        matches!(self, Self::WindowFull { .. } | Self::RequestTooLarge { .. })
    }

    /// Whether the request was rejected for its sequence number, and the client has since resynchronised the session.
    /// The request can then be submitted again immediately.
    #[must_use]
    pub fn is_resynchronised(&self) -> bool {
        matches!(self, Self::SequenceGap { .. } | Self::SequenceStale { .. } | Self::SequenceReused { .. })
    }
}

/// Strips a redundant prefix such as "the module trapped: " from a node's error message.
fn trap_reason(message: &str) -> &str {
    let prefixes = ["the module trapped, and left no effect: ", "the module trapped: "];
    prefixes.iter().find_map(|prefix| message.strip_prefix(prefix)).unwrap_or(message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trap_is_reported_once() {
        for message in ["the module trapped, and left no effect: oops", "the module trapped: oops", "oops"] {
            let error =
                Error::ModuleTrapped { message: message.to_owned(), log_index: LogIndex(1), state_digest: Digest(0) };
            assert_eq!(
                error.to_string(),
                "the application's module trapped on this request, which left no effect: oops"
            );
        }
    }
}
