//! Code shared by a node's gRPC services and its HTTP API: access levels, streaming of requests, queries and events,
//! memory accounting, deadlines, and error mapping.

pub mod access;
pub mod errors;
pub mod faults;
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

/// Maximum size of a client's message. It must fit a maximum-size request, a batch of smaller requests, or a cluster
/// bootstrap.
pub const CLIENT_MESSAGE_BYTES_MAX: usize = 16 << 20;
/// Default timeout of a call. For writes whose caller can't set a timeout (in streams and logins), the estimated write
/// latency is added.
pub const DEADLINE: Duration = Duration::from_secs(10);
/// Upper bound on a caller-supplied timeout.
pub const DEADLINE_MAX: Duration = Duration::from_secs(60);

/// Waits until the node has caught up, and returns the state on which to base authorization decisions (safety rule 24).
pub async fn current_state(node: &Node, deadline: Instant) -> Result<CurrentState, Status> {
    node.requests.current(deadline).await.map_err(|error| errors::error_with_details(node, error).into())
}

/// Returns a call's deadline: `now + min(0.9 * grpc-timeout, DEADLINE_MAX)`, or [`DEADLINE`] from now if the caller set
/// no timeout.
pub fn deadline<T>(request: &tonic::Request<T>) -> Instant {
    deadline_in(request.metadata().as_ref())
}

/// Like [`deadline`], but takes the call's headers.
pub fn deadline_in(headers: &HeaderMap) -> Instant {
    let asked = grpc_timeout(headers);
    // Expire 10 % early, so that the caller receives this node's error before its own timeout fires.
    let within = asked.map_or(DEADLINE, |asked| asked.saturating_sub(asked / 10).min(DEADLINE_MAX));
    Instant::now() + within
}

/// Returns the `grpc-timeout` header's value, or `None` if it is absent or malformed.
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

/// Parses an optional session id. An empty slice gives `None`.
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
