//! Raw calls at one node that survive elections. A node refuses calls after two seconds without a primary, which can
//! happen at any time on a busy machine. The simulation checks that a healthy cluster refuses nothing
//! (`whole/timing.rs`).

use std::time::{Duration, Instant};

use bytes::Bytes;
use replicator_client::{
    ErrorReason,
    proto::{self as pb, replicator_service_client::ReplicatorServiceClient},
};
use tonic::{Response, Status, Streaming, transport::Channel};

use crate::{Cluster, Requests, reason};

/// How long a call is repeated. This is a node's default deadline, so a call that the node loses isn't repeated.
pub const REPEAT_MAX: Duration = Duration::from_secs(10);
/// The pause before a call is repeated.
pub const BACKOFF: Duration = Duration::from_millis(20);

/// A gRPC client that repeats calls like [`repeat`]. Unlike the Rust client, it never moves to another node.
#[derive(Debug, Clone)]
pub struct PatientNode {
    pub raw: ReplicatorServiceClient<Channel>,
}

macro_rules! repeated {
    ($method:ident, $request:ty, $response:ty) => {
        pub async fn $method(&mut self, message: $request) -> Result<Response<$response>, Status> {
            repeat(self.raw.clone(), message, |mut raw, message| async move { raw.$method(message).await }).await
        }
    };
}

impl PatientNode {
    pub async fn connect(cluster: &Cluster, index: usize) -> anyhow::Result<Self> {
        Ok(Self { raw: cluster.node(index).await? })
    }

    repeated!(open_session, pb::OpenSessionRequest, pb::OpenSessionResponse);
    repeated!(keep_alive, pb::KeepAliveRequest, pb::KeepAliveResponse);
    repeated!(close_session, pb::CloseSessionRequest, pb::CloseSessionResponse);
    repeated!(execute, pb::ExecuteRequest, pb::ExecuteResponse);
    repeated!(query, pb::QueryRequest, pb::QueryResponse);
    repeated!(subscribe, pb::SubscribeRequest, Streaming<pb::SubscribeResponse>);
    repeated!(watch, pb::WatchRequest, Streaming<pb::WatchResponse>);
}

impl Requests for PatientNode {
    async fn session(&mut self, ttl_ms: u64) -> Result<Bytes, Status> {
        Ok(self.open_session(pb::OpenSessionRequest { ttl_ms }).await?.into_inner().session_id)
    }
}

/// Whether a change of the primary can cause this error.
pub fn is_transient(reason: ErrorReason) -> bool {
    matches!(reason, ErrorReason::NotReady | ErrorReason::OutcomeUnknown)
}

/// Repeats a gRPC call while its error is transient.
pub async fn repeat<C: Clone, M: Clone, T, F: Future<Output = Result<T, Status>>>(
    client: C,
    message: M,
    call: impl Fn(C, M) -> F,
) -> Result<T, Status> {
    let began = Instant::now();
    loop {
        match call(client.clone(), message.clone()).await {
            Err(status) if reason(&status).is_some_and(is_transient) && began.elapsed() < REPEAT_MAX => {}
            result => return result,
        }
        tokio::time::sleep(BACKOFF).await;
    }
}

/// Repeats an HTTP request while `is_not_ready` holds for its answer.
pub async fn repeat_http<T>(
    mut call: impl AsyncFnMut() -> anyhow::Result<T>,
    is_not_ready: impl Fn(&T) -> bool,
) -> anyhow::Result<T> {
    let began = Instant::now();
    loop {
        let answer = call().await?;
        if !is_not_ready(&answer) || began.elapsed() >= REPEAT_MAX {
            return Ok(answer);
        }
        tokio::time::sleep(BACKOFF).await;
    }
}
