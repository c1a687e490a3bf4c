//! Raw gRPC calls, like those of clients in other languages, and their typed errors.

use std::time::Duration;

use bytes::Bytes;
use replicator_client::{
    CallChannel, ErrorReason,
    proto::{Error, ExecuteRequest, OpenSessionRequest, replicator_service_client::ReplicatorServiceClient},
};
use tonic::{Request, Status};
use tonic_types::StatusExt as _;

/// A gRPC client of one node, which repeats no call.
pub type RawNode = ReplicatorServiceClient<CallChannel>;

/// A request with a deadline, sent as `grpc-timeout`.
pub fn within<T>(limit: Duration, message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(limit);
    request
}

/// A request with a sequence number, which acknowledges no answers.
pub fn request(session: &Bytes, sequence: u64, request: impl Into<Bytes>) -> ExecuteRequest {
    ExecuteRequest { session_id: session.clone(), sequence, acked_below: 0, request: request.into() }
}

/// Why a call failed, from the status's `google.rpc.ErrorInfo`. None if it has none of our domain.
pub fn reason(status: &Status) -> Option<ErrorReason> {
    Error::of(status).map(|error| error.reason())
}

/// A value in the metadata of the `google.rpc.ErrorInfo`.
pub fn metadata(status: &Status, key: &str) -> Option<String> {
    status.get_details_error_info()?.metadata.get(key).cloned()
}

/// The session's last executed sequence number, from a refusal.
pub fn last_sequence(status: &Status) -> Option<u64> {
    metadata(status, "last_sequence")?.parse().ok()
}

/// Helpers for raw gRPC clients.
#[allow(async_fn_in_trait, reason = "for tests, which need no bounds on the futures")]
pub trait Requests {
    /// Opens a session with this time to live. 0 means the default.
    async fn session(&mut self, ttl_ms: u64) -> Result<Bytes, Status>;
}

impl Requests for ReplicatorServiceClient<CallChannel> {
    async fn session(&mut self, ttl_ms: u64) -> Result<Bytes, Status> {
        Ok(self.open_session(OpenSessionRequest { ttl_ms }).await?.into_inner().session_id)
    }
}
