//! What the gRPC services and the HTTP API of a node have in common: who may call what, streams of requests, queries and
//! events, the memory that they may take, deadlines, and errors.

pub mod access;
pub mod errors;
pub mod live;
pub mod memory;
pub mod query;
pub mod refusals;
pub mod stream;
pub mod subscribe;

use std::time::{Duration, Instant};

use replicator_node::{CurrentState, Node, NodeError};
use replicator_types::SessionId;
use tonic::{Status, codegen::http::HeaderMap};

/// The largest message from a client: a request of the maximum size, a batch of smaller ones, or the founding of a
/// cluster.
pub const CLIENT_MESSAGE_BYTES_MAX: usize = 16 << 20;
/// The time limit of a call whose caller doesn't set one. Where a caller can't set one for a write, in streams and
/// logins, the measured time of a write is added.
pub const DEADLINE: Duration = Duration::from_secs(10);
/// The longest time limit that a caller can set.
pub const DEADLINE_MAX: Duration = Duration::from_secs(60);

/// Returns the state for a decision about a caller, once the node has caught up.
pub async fn current_state(node: &Node, deadline: Instant) -> Result<CurrentState, Status> {
    node.requests.current(deadline).await.map_err(|error| errors::error_with_details(node, error).into())
}

/// Returns the deadline of a call: the caller's `grpc-timeout` from now, but at most [`DEADLINE_MAX`], or [`DEADLINE`]
/// if the caller sets none.
pub fn deadline<T>(request: &tonic::Request<T>) -> Instant {
    deadline_in(request.metadata().as_ref())
}

/// [`deadline`] of a call with these headers.
pub fn deadline_in(headers: &HeaderMap) -> Instant {
    let asked = grpc_timeout(headers);
    // The call ends slightly before the caller's own timeout, so that the caller receives this node's error instead.
    let within = asked.map_or(DEADLINE, |asked| asked.saturating_sub(asked / 10).min(DEADLINE_MAX));
    Instant::now() + within
}

/// Returns the timeout that the caller has set.
pub fn grpc_timeout(headers: &HeaderMap) -> Option<Duration> {
    headers.get("grpc-timeout").and_then(|value| parse_timeout(value.to_str().ok()?))
}

/// Parses `grpc-timeout`: up to 8 digits and a unit.
fn parse_timeout(text: &str) -> Option<Duration> {
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let n: u64 = digits.parse().ok().filter(|_| digits.len() <= 8)?;
    match unit {
        "H" => Some(Duration::from_secs(n * 3_600)),
        "M" => Some(Duration::from_secs(n * 60)),
        "S" => Some(Duration::from_secs(n)),
        "m" => Some(Duration::from_millis(n)),
        "u" => Some(Duration::from_micros(n)),
        "n" => Some(Duration::from_nanos(n)),
        _ => None,
    }
}

pub fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

pub fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

/// Parses a session id, which has 16 bytes.
pub fn session(bytes: &[u8]) -> Result<SessionId, NodeError> {
    let malformed = |_| NodeError::Malformed(format!("session_id has {} bytes; a session id has 16", bytes.len()));
    bytes.try_into().map_err(malformed)
}

/// Parses an optional session id. Empty means None.
pub fn session_if_any(bytes: &[u8]) -> Result<Option<SessionId>, NodeError> {
    if bytes.is_empty() { Ok(None) } else { session(bytes).map(Some) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grpc_timeouts_are_parsed() {
        assert_eq!(parse_timeout("250m"), Some(Duration::from_millis(250)));
        assert_eq!(parse_timeout("10S"), Some(Duration::from_secs(10)));
        assert_eq!(parse_timeout("5"), None);
        assert_eq!(parse_timeout("9999999999999999H"), None);
        assert_eq!(parse_timeout(""), None);
        assert_eq!(parse_timeout("1é"), None);
    }
}
