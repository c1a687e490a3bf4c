//! Classifies a failed attempt: whether it is retryable, and whether the request may have been executed.

use replicator_proto::replicator::v1 as pb;
use replicator_types::{Digest, LogIndex, Sequence};
use tonic::{Code, Status};

use crate::{
    error::{Error, ErrorReason, Result},
    lane::{CallFailure, StreamEnd},
};

/// A retryable failure.
#[derive(Debug)]
pub(crate) struct Retry {
    /// Whether the request may have been executed.
    pub(crate) unknown: bool,
    /// The primary's address, if the node named it.
    pub(crate) primary: Option<String>,
    /// The failure. A status without an [`ErrorReason`] is treated as a broken connection.
    pub(crate) cause: Box<Status>,
}

/// The typed reason in the details of a status, if there is one.
pub(crate) fn reason_of(status: &Status) -> Option<ErrorReason> {
    pb::Error::of(status).map(|error| error.reason())
}

/// Like [`of_status`], but also classifies the failures of calls on a multiplexed stream.
pub(crate) fn of_call_failure(failure: CallFailure, sequence: u64) -> Result<Retry> {
    let again = |unknown, status| Ok(Retry { unknown, primary: None, cause: Box::new(status) });
    match failure {
        CallFailure::Status(status) => of_status(status, sequence),
        CallFailure::RepeatStatus(status) => Ok(Retry { unknown: true, ..of_status(status, sequence)? }),
        CallFailure::Refused(error) => of_status((*error).into(), sequence),
        CallFailure::Malformed => {
            Err(Error::Protocol { message: "a result is neither a response nor an error".into() })
        }
        CallFailure::Ended { end, sent } => of_ended(end, sent),
        CallFailure::TimedOut { sent } => again(sent, Status::deadline_exceeded("no response in time")),
        CallFailure::KeyInUse => again(false, Status::already_exists("another request has this number on the stream")),
    }
}

/// Classifies the failure of a call whose stream has ended, like [`of_status`]. `sent` is true if the request may have
/// reached the node.
///
/// The status describes the stream rather than the call, so the call is retryable, unless the RPC is unimplemented or
/// access is denied.
fn of_ended(StreamEnd { status, begun }: StreamEnd, sent: bool) -> Result<Retry> {
    let code = status.code();
    match of_status(status.clone(), 0) {
        // If the stream never opened, a reason such as NOT_READY applies to all its requests.
        Ok(retry) => Ok(Retry { unknown: sent && (begun || retry.unknown), ..retry }),
        Err(refused) if matches!(code, Code::Unimplemented | Code::Unauthenticated | Code::PermissionDenied) => {
            Err(refused)
        }
        Err(_) => Ok(Retry { unknown: sent, primary: None, cause: Box::new(status) }),
    }
}

/// Classifies a status without an [`ErrorReason`], which comes from the transport, a proxy, or a bug in the node.
fn of_bare_status(status: Status) -> Result<Retry> {
    let unknown = match status.code() {
        // The transport uses these codes for a broken connection, before or after the node has read the request.
        Code::Unavailable
        | Code::DeadlineExceeded
        | Code::Cancelled
        | Code::Unknown
        | Code::Internal
        | Code::Aborted => !is_connect_error(&status),
        // HTTP/2's ENHANCE_YOUR_CALM, or load shedding by a proxy.
        Code::ResourceExhausted => true,
        _ => return Err(Error::Rpc(Box::new(status))),
    };
    Ok(Retry { unknown, primary: None, cause: Box::new(status) })
}

fn is_connect_error(status: &Status) -> bool {
    let source = std::error::Error::source(status);
    std::iter::successors(source, |error| error.source()).any(|error| error.is::<tonic::ConnectError>())
}

/// Classifies a failure with `status`: `Ok` is retryable, `Err` is final. `sequence` is the request's sequence number,
/// or 0 if it has none.
pub(crate) fn of_status(status: Status, sequence: u64) -> Result<Retry> {
    let Some(error) = pb::Error::of(&status) else { return of_bare_status(status) };
    let (reason, sequence, last_sequence) = (error.reason(), Sequence(sequence), Sequence(error.last_sequence));
    let pb::Error { message, log_index, state_digest, primary_address, .. } = error;
    Err(match reason {
        ErrorReason::OutcomeUnknown
        | ErrorReason::NotReady
        | ErrorReason::NodeHalted
        | ErrorReason::Overloaded
        | ErrorReason::DiskFull => {
            let unknown = reason == ErrorReason::OutcomeUnknown;
            let primary = Some(primary_address).filter(|address| !address.is_empty());
            return Ok(Retry { unknown, primary, cause: Box::new(status) });
        }
        ErrorReason::Unspecified => return of_bare_status(status),
        ErrorReason::ModuleTrapped => {
            Error::ModuleTrapped { message, log_index: LogIndex(log_index), state_digest: Digest(state_digest) }
        }
        ErrorReason::SessionExpired => Error::SessionExpired { message },
        ErrorReason::SequenceGap => Error::SequenceGap { sequence, last_sequence },
        ErrorReason::SequenceStale => Error::SequenceStale { sequence, last_sequence },
        ErrorReason::SequenceReused => {
            Error::SequenceReused { sequence, last_sequence: Some(last_sequence).filter(|last| last.0 > 0) }
        }
        ErrorReason::WindowFull => Error::WindowFull { message },
        ErrorReason::SessionsFull => Error::SessionsFull { message },
        ErrorReason::InvalidRequest => Error::InvalidRequest { message },
        ErrorReason::RequestTooLarge => Error::RequestTooLarge { message },
        ErrorReason::LineageMismatch => Error::LineageMismatch { message },
        ErrorReason::CursorExpired => Error::CursorExpired { message },
        // Only calls of `AdminService` get these errors.
        ErrorReason::ModuleRefused
        | ErrorReason::ModuleNotReady
        | ErrorReason::ModuleNotExpected
        | ErrorReason::ModuleTooLarge
        | ErrorReason::ModuleCorrupt
        | ErrorReason::ModuleNeeded
        | ErrorReason::ModuleUnknown => Error::Rpc(Box::new(status)),
    })
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use tonic_types::{ErrorDetails, StatusExt as _};

    use super::*;

    fn status(code: Code, reason: &str, metadata: &[(&str, &str)]) -> Status {
        let metadata: HashMap<String, String> = metadata.iter().map(|&(k, v)| (k.into(), v.into())).collect();
        Status::with_error_details(code, "why", ErrorDetails::with_error_info(reason, "replicator", metadata))
    }

    #[test]
    fn error_details_become_a_typed_error() {
        let trapped =
            status(Code::Aborted, "MODULE_TRAPPED", &[("log_index", "42"), ("state_digest", "00000000000000ff")]);
        match of_status(trapped, 7) {
            Err(Error::ModuleTrapped { message, log_index, state_digest }) => {
                assert_eq!((message.as_str(), log_index, state_digest), ("why", LogIndex(42), Digest(255)));
            }
            other => panic!("{other:?}"),
        }
        match of_status(status(Code::FailedPrecondition, "SEQUENCE_GAP", &[("last_sequence", "3")]), 7) {
            Err(Error::SequenceGap { sequence, last_sequence }) => {
                assert_eq!((sequence, last_sequence), (Sequence(7), Sequence(3)));
            }
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn unknown_outcomes_are_distinguished_from_refusals() {
        let unknown = |status| match of_status(status, 1) {
            Ok(retry) => retry.unknown,
            Err(error) => panic!("{error}"),
        };
        assert!(unknown(status(Code::Unavailable, "OUTCOME_UNKNOWN", &[])));
        assert!(!unknown(status(Code::Unavailable, "NOT_READY", &[])));
        assert!(!unknown(status(Code::ResourceExhausted, "OVERLOADED", &[])));
        assert!(!unknown(status(Code::ResourceExhausted, "DISK_FULL", &[])));
        assert!(unknown(Status::unavailable("connection reset")));
        assert!(unknown(Status::unknown("h2 protocol error")));
    }

    #[test]
    fn error_in_a_stream_keeps_its_reason() {
        for expected in [ErrorReason::Overloaded, ErrorReason::NotReady, ErrorReason::OutcomeUnknown] {
            let error = pb::Error { reason: expected.into(), code: Code::Unavailable.into(), ..Default::default() };
            match of_call_failure(CallFailure::Status(error.into()), 1) {
                Ok(Retry { cause, .. }) => assert_eq!(reason_of(&cause), Some(expected)),
                Err(error) => panic!("{error}"),
            }
        }
        assert!(matches!(of_status(Status::unavailable("reset"), 1), Ok(retry) if reason_of(&retry.cause).is_none()));
    }

    #[test]
    fn primary_address_becomes_a_hint() {
        let elsewhere = status(Code::Unavailable, "NOT_READY", &[("primary_address", "10.0.0.2:7000")]);
        match of_status(elsewhere, 1) {
            Ok(retry) => assert_eq!(retry.primary.as_deref(), Some("10.0.0.2:7000")),
            Err(error) => panic!("{error}"),
        }
    }

    #[test]
    fn errors_of_another_domain_are_not_parsed() {
        let details = ErrorDetails::with_error_info("SEQUENCE_GAP", "elsewhere.example", HashMap::new());
        let foreign = Status::with_error_details(Code::FailedPrecondition, "why", details);
        assert!(matches!(of_status(foreign, 1), Err(Error::Rpc(_))));
    }
}
