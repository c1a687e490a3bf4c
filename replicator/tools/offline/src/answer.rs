//! Maps a request's result to the response that the client sees.

use replicator_machine::{RequestResult, Trap};

/// Returns the response that the client receives for `result`. A module may trap deliberately to reject a request and
/// roll back its changes. Such a trap carries a normal response.
///
/// # Errors
/// The trap, if it was unintended, such as a panic.
pub fn client_response(result: &RequestResult) -> Result<&[u8], &Trap> {
    match result {
        RequestResult::Reply(reply) => Ok(reply),
        RequestResult::Trap(trap) => trap.answer().map(str::as_bytes).ok_or(trap),
    }
}

/// Returns true if the module rejected the request, either with a deliberate trap or, if there was nothing to roll
/// back, with an `{"error": …}` reply.
pub(crate) fn is_refusal(result: &RequestResult) -> bool {
    match result {
        RequestResult::Reply(reply) => reply.starts_with(b"{\"error\""),
        RequestResult::Trap(trap) => trap.answer().is_some(),
    }
}
