//! Maps internal errors to client errors: gRPC code, reason, message and details.

use bytes::Bytes;
use replicator_machine::{RequestRefusal, RequestResult};
use replicator_node::{ActivateError, ExecutedRequest, FaultId, Node, NodeError, RemoveModuleError, StoreModuleError};
use replicator_proto::replicator::v1::{self as pb, ErrorReason as Reason};
use replicator_storage::StorageError;
use tonic::Code;

use super::{
    faults::{self, Audience, Call},
    millis, refusals,
};

/// Creates an error without details. Unary calls return it as a [`tonic::Status`], and streams as a per-request result.
pub fn new(code: Code, reason: Reason, message: String) -> pb::Error {
    pb::Error { code: code.into(), reason: reason.into(), message, ..pb::Error::default() }
}

pub fn invalid_argument(message: impl Into<String>) -> pb::Error {
    new(Code::InvalidArgument, Reason::InvalidRequest, message.into())
}

/// Converts `error` for clients, without details such as the primary's address, and counts it in [`refusals`].
pub fn error_without_details(error: &NodeError) -> pb::Error {
    let (code, reason) = code_and_reason(error);
    refusals::count(error, reason);
    let retry_after_ms = if let NodeError::Busy { retry_after } = error { millis(*retry_after) } else { 0 };
    pb::Error { retry_after_ms, ..new(code, reason, message(error)) }
}

/// Like [`error_without_details`], but adds the session's last sequence number to a sequence or window error, the
/// primary's address to an `Unavailable` error, and a swap in progress to the errors that it can cause.
pub fn error_with_details(node: &Node, error: NodeError) -> pb::Error {
    let mut converted = error_without_details(&error);
    if let NodeError::Refused(
        RequestRefusal::Gap { last }
        | RequestRefusal::Stale { last }
        | RequestRefusal::Reused { last }
        | RequestRefusal::WindowFull { last },
    ) = error
    {
        converted.last_sequence = last.0;
    }
    if matches!(error, NodeError::NotReady(_) | NodeError::OutcomeUnknown | NodeError::Busy { .. })
        && let Some(swap) = node.requests.swap()
    {
        converted.message += &format!(". This node {swap}");
    }
    if converted.code == i32::from(Code::Unavailable) {
        converted.primary_address = node.redirect_target().map(|(_, address)| address).unwrap_or_default();
    }
    converted
}

/// Converts a failure to store a module into a client error.
pub fn of_store(error: &StoreModuleError) -> pb::Error {
    let (code, reason) = match error {
        StoreModuleError::Refused(_) => (Code::InvalidArgument, Reason::ModuleRefused),
        StoreModuleError::TooLarge => (Code::InvalidArgument, Reason::ModuleTooLarge),
        StoreModuleError::Corrupt { .. } => (Code::DataLoss, Reason::ModuleCorrupt),
        StoreModuleError::Storage(StorageError::Full { .. }) => (Code::ResourceExhausted, Reason::DiskFull),
        StoreModuleError::Storage(_) | StoreModuleError::Unchecked(_) => (Code::Internal, Reason::NotReady),
    };
    new(code, reason, error.to_string())
}

/// Converts a failure to activate a module into a client error.
pub fn of_activation(node: &Node, error: ActivateError) -> pb::Error {
    let words = error.to_string();
    let (code, reason, log_index) = match error {
        ActivateError::Node(NodeError::OutcomeUnknown) => {
            let swap = node.requests.swap().map(|swap| format!(". This node {swap}")).unwrap_or_default();
            let message = format!(
                "no outcome in time: the module may have been activated, or may be yet; ask again with the same two hashes, and the answer says so{swap}"
            );
            return pb::Error { message, ..error_with_details(node, NodeError::OutcomeUnknown) };
        }
        ActivateError::Node(error) => return error_with_details(node, error),
        ActivateError::NotReady(_) => (Code::FailedPrecondition, Reason::ModuleNotReady, 0),
        ActivateError::Unknown(_) => (Code::NotFound, Reason::ModuleUnknown, 0),
        ActivateError::NoPrevious(_) => (Code::FailedPrecondition, Reason::ModuleUnknown, 0),
        ActivateError::NotExpected { since, .. } => (Code::Aborted, Reason::ModuleNotExpected, since.0),
        ActivateError::Refused { index, .. } => (Code::FailedPrecondition, Reason::ModuleRefused, index.0),
    };
    pb::Error { log_index, ..new(code, reason, words) }
}

/// Converts a failure to remove a module into a client error.
pub fn of_removal(node: &Node, error: RemoveModuleError) -> pb::Error {
    let words = error.to_string();
    match error {
        RemoveModuleError::Node(error) => error_with_details(node, error),
        RemoveModuleError::Needed(..) => new(Code::FailedPrecondition, Reason::ModuleNeeded, words),
        RemoveModuleError::Storage(_) | RemoveModuleError::Entry(_) => new(Code::Internal, Reason::NotReady, words),
    }
}

fn code_and_reason(error: &NodeError) -> (Code, Reason) {
    match error {
        NodeError::Malformed(_) => (Code::InvalidArgument, Reason::InvalidRequest),
        NodeError::NotReady(_) => (Code::Unavailable, Reason::NotReady),
        NodeError::OutcomeUnknown => (Code::Unavailable, Reason::OutcomeUnknown),
        NodeError::Halted(_) | NodeError::Quarantined(_) => (Code::Unavailable, Reason::NodeHalted),
        NodeError::Overloaded | NodeError::Busy { .. } => (Code::ResourceExhausted, Reason::Overloaded),
        NodeError::DiskFull { .. } => (Code::ResourceExhausted, Reason::DiskFull),
        NodeError::QueryTrapped { .. } => (Code::Aborted, Reason::ModuleTrapped),
        NodeError::CursorExpired(_) => (Code::OutOfRange, Reason::CursorExpired),
        NodeError::LineageMismatch { .. } => (Code::FailedPrecondition, Reason::LineageMismatch),
        NodeError::Refused(refusal) => match refusal {
            RequestRefusal::Gap { .. } => (Code::FailedPrecondition, Reason::SequenceGap),
            RequestRefusal::Stale { .. } => (Code::OutOfRange, Reason::SequenceStale),
            RequestRefusal::Reused { .. } => (Code::InvalidArgument, Reason::SequenceReused),
            RequestRefusal::WindowFull { .. } | RequestRefusal::RepliesFull { .. } => {
                (Code::ResourceExhausted, Reason::WindowFull)
            }
            RequestRefusal::SessionExpired => (Code::NotFound, Reason::SessionExpired),
            RequestRefusal::SessionsFull { .. } => (Code::ResourceExhausted, Reason::SessionsFull),
            RequestRefusal::TooLarge { .. } => (Code::InvalidArgument, Reason::RequestTooLarge),
            RequestRefusal::LineageMismatch => (Code::FailedPrecondition, Reason::LineageMismatch),
            RequestRefusal::SessionIdTaken | RequestRefusal::NoGenesis | RequestRefusal::SecondGenesis => {
                (Code::Unavailable, Reason::NotReady)
            }
        },
    }
}

/// Returns the error text for clients. It omits advice on raising limits, which only operators can do
/// (`docs/operations/trouble.md`).
fn message(error: &NodeError) -> String {
    match error {
        NodeError::QueryTrapped { trap, id } => faults::message(Audience::Others, Call::Query, trap, *id),
        NodeError::Refused(RequestRefusal::RepliesFull { .. }) => {
            "too many answers wait for other clients, so the request had no effect; try again later".to_owned()
        }
        error => error.to_string(),
    }
}

/// Converts a query's error for `audience`.
pub fn of_query(node: &Node, audience: Audience, error: NodeError) -> pb::Error {
    let NodeError::QueryTrapped { trap, id } = &error else { return error_with_details(node, error) };
    pb::Error { message: faults::message(audience, Call::Query, trap, *id), ..error_without_details(&error) }
}

/// Converts a request's outcome for the client. A trap becomes an error, unless it is a refusal (a deliberate trap that
/// rejects the request). A refusal's payload is returned as a normal response.
pub fn response(
    node: &Node,
    audience: Audience,
    executed: Result<ExecutedRequest, NodeError>,
) -> Result<pb::ExecuteResponse, pb::Error> {
    let executed = executed.map_err(|error| error_with_details(node, error))?;
    let (log_index, state_digest) = (executed.position.index.0, executed.digest.0);
    let response = match executed.result {
        RequestResult::Reply(response) => response,
        RequestResult::Trap(trap) => match trap.answer() {
            Some(answer) => Bytes::copy_from_slice(answer.as_bytes()),
            // A retry gets the same error, because the session stores the trap as the request's outcome.
            None => {
                refusals::count_trap(trap.kind);
                let message = faults::message(audience, Call::Request, &trap, FaultId::of_entry(executed.position));
                let error = new(Code::Aborted, Reason::ModuleTrapped, message);
                return Err(pb::Error { log_index, state_digest, ..error });
            }
        },
    };
    let (epoch, node_id) = (executed.position.epoch.0, node.config().name.to_string());
    let mut answer = pb::ExecuteResponse { response, log_index, epoch, node_id, state_digest };
    // Fault injection for tests: imitate a replica that returns a wrong response.
    if let Some(other) = node.environment.faults.as_ref().and_then(|faults| faults.replace_response(&answer.response)) {
        (answer.response, answer.state_digest) = (other.into(), !state_digest);
    }
    Ok(answer)
}

#[cfg(test)]
mod tests {
    use replicator_machine::{Trap, TrapKind};

    use super::*;

    #[test]
    fn busy_machine_says_when_to_come_back() {
        let error = error_without_details(&NodeError::Busy { retry_after: std::time::Duration::from_millis(750) });
        let status = tonic::Status::from(error.clone());
        assert_eq!((error.reason(), error.retry_after_ms), (Reason::Overloaded, 750));
        assert_eq!(status.metadata().get("grpc-retry-pushback-ms").expect("a trailer"), "750");
        assert_eq!(pb::Error::of(&status), Some(error));
    }

    #[test]
    fn customers_read_no_advice_for_operators() {
        let trap = |kind| Trap { kind, message: "the limit memory_pages allows 8 pages".to_owned() };
        let id = FaultId::of_query(None, b"");
        let messages = [
            faults::message(Audience::Others, Call::Request, &trap(TrapKind::OutOfFuel), id),
            faults::message(Audience::Others, Call::Request, &trap(TrapKind::OutOfMemory), id),
            message(&NodeError::QueryTrapped { trap: trap(TrapKind::OutOfFuel), id }),
            message(&NodeError::QueryTrapped { trap: trap(TrapKind::OutOfMemory), id }),
            message(&NodeError::Refused(RequestRefusal::RepliesFull { max: 1 })),
        ];
        for message in messages {
            assert!(message.contains("had no effect") && !message.contains("limit"), "{message}");
        }
    }
}
