//! What a client gets for a request.

use replicator_machine::{RequestResult, Trap};

/// Returns the response that the client gets for a result, or the trap. A module can trap on purpose, to undo all
/// changes of a request that it refuses. Then the response is the module's answer.
///
/// # Errors
/// If the module has trapped because of a fault.
pub fn client_response(result: &RequestResult) -> Result<&[u8], &Trap> {
    match result {
        RequestResult::Reply(reply) => Ok(reply),
        RequestResult::Trap(trap) => trap.answer().map(str::as_bytes).ok_or(trap),
    }
}

/// Whether the module has refused a request. A service needs no trap for that if the request has changed nothing.
pub(crate) fn is_refusal(result: &RequestResult) -> bool {
    match result {
        RequestResult::Reply(reply) => reply.starts_with(b"{\"error\""),
        RequestResult::Trap(trap) => trap.answer().is_some(),
    }
}
