//! Raw gRPC calls, like those of clients in other languages, and their typed errors.

use std::time::{Duration, Instant};

use bytes::Bytes;
use replicator_client::{
    ErrorReason,
    proto::{
        Error, ExecuteRequest, ExecuteResponse, OpenSessionRequest, QueryRequest, QueryResponse,
        replicator_service_client::ReplicatorServiceClient,
    },
};
use replicator_cluster::PATIENCE;
use tonic::{Code, Request, Response, Status, transport::Channel};
use tonic_types::StatusExt as _;

const RETRY_PAUSE: Duration = Duration::from_millis(20);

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

    /// Opens a session. Retries while the node is unavailable, as in a long election.
    async fn session_retrying(&mut self) -> Result<Bytes, Status>;

    /// Executes a request. Retries while the node is unavailable, as in a long election.
    async fn execute_retrying(&mut self, message: ExecuteRequest) -> Result<Response<ExecuteResponse>, Status>;

    /// Sends a query. Retries while the node is unavailable, as in a long election.
    async fn query_retrying(&mut self, message: QueryRequest) -> Result<Response<QueryResponse>, Status>;
}

impl Requests for ReplicatorServiceClient<Channel> {
    async fn session(&mut self, ttl_ms: u64) -> Result<Bytes, Status> {
        Ok(self.open_session(OpenSessionRequest { ttl_ms }).await?.into_inner().session_id)
    }

    async fn session_retrying(&mut self) -> Result<Bytes, Status> {
        retry_unavailable(async || self.session(0).await).await
    }

    async fn execute_retrying(&mut self, message: ExecuteRequest) -> Result<Response<ExecuteResponse>, Status> {
        retry_unavailable(async || self.execute(message.clone()).await).await
    }

    async fn query_retrying(&mut self, message: QueryRequest) -> Result<Response<QueryResponse>, Status> {
        retry_unavailable(async || self.query(message.clone()).await).await
    }
}

/// Repeats `call` while it fails with `UNAVAILABLE`, for at most [`PATIENCE`].
async fn retry_unavailable<T>(mut call: impl AsyncFnMut() -> Result<T, Status>) -> Result<T, Status> {
    let began = Instant::now();
    loop {
        match call().await {
            Err(status) if status.code() == Code::Unavailable && began.elapsed() < PATIENCE => {}
            answer => return answer,
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}
