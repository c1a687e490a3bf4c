//! Reads the body of a request, within limits on its size, on the node's memory and on pauses.

use std::{
    mem,
    time::{Duration, Instant},
};

use bytes::{Bytes, BytesMut};
use http_body::Body as _;
use http_body_util::{BodyExt as _, Full};
use replicator_environment::HeldMemory;
use replicator_proto::replicator::v1::ErrorReason;
use tonic::{
    Code, Status,
    body::Body,
    codegen::http::{Request, StatusCode, request::Parts},
};

use super::{HttpApi, answer::HttpError, calls::time_max};
use crate::{
    DEADLINE_MAX, errors,
    memory::{REQUEST_COPIES, memory_of, overloaded},
};

/// Maximum size of a body that is read before routing.
pub(super) const SMALL_BODY_BYTES: u64 = 64 << 10;

/// The body of a request, which may have been read in advance.
pub enum RequestBody {
    Unread(Body),
    Read(Bytes),
}

impl RequestBody {
    pub(super) fn into_stream(self) -> Body {
        match self {
            Self::Unread(body) => body,
            Self::Read(bytes) => Body::new(Full::new(bytes)),
        }
    }
}

/// Buffers a small body before the request is handled. Some HTTP/2 clients, such as `curl` 7.88, report a broken
/// connection if an error response arrives before they have sent the whole body.
pub async fn read_small_body(request: &mut Request<RequestBody>) -> Result<(), HttpError> {
    let RequestBody::Unread(body) = request.body_mut() else { return Ok(()) };
    if matches!(body.size_hint().upper(), Some(1..=SMALL_BODY_BYTES)) {
        let body = mem::take(body);
        let bytes = read(body, SMALL_BODY_BYTES, DEADLINE_MAX, &memory_of(request.extensions())).await?;
        *request.body_mut() = RequestBody::Read(bytes);
    }
    Ok(())
}

impl HttpApi {
    /// Reads a body that goes to the module, so the cluster's limit `request_bytes` applies to it.
    pub(super) async fn read_for_module(&self, parts: &Parts, body: Body) -> Result<Bytes, HttpError> {
        let (requests, deadline) = (&self.node.requests, Instant::now() + time_max(&parts.headers));
        let failed = |error| errors::error_with_details(&self.node, error);
        let mut state = requests.current(deadline).await.map_err(failed)?;
        // An operator may just have raised the limit at another node.
        if body.size_hint().lower() > state.request_bytes_max {
            state = Box::pin(requests.latest(deadline)).await.map_err(failed)?;
        }
        read(body, state.request_bytes_max, DEADLINE_MAX, &memory_of(&parts.extensions)).await
    }
}

/// Reads a whole body, charging it to `memory`. Fails as soon as its `Content-Length` or its data exceed `bytes_max`, and
/// if no frame arrives for `stall_timeout`. There is no overall timeout, so that slow uploads succeed.
pub(super) async fn read(
    mut body: Body,
    bytes_max: u64,
    stall_timeout: Duration,
    memory: &HeldMemory,
) -> Result<Bytes, HttpError> {
    let announced = body.size_hint().lower();
    if announced > bytes_max {
        return Err(reject_too_large(body, bytes_max));
    }
    // Reserve the announced length up front, so that concurrent uploads don't all run out of memory halfway.
    let announced = announced as usize;
    memory.grow(REQUEST_COPIES * announced).map_err(overloaded)?;
    let mut bytes = BytesMut::with_capacity(announced);
    loop {
        let next = tokio::time::timeout(stall_timeout, body.frame()).await;
        let Some(frame) = next.map_err(|_| Status::deadline_exceeded("the body has not come in time"))? else {
            return Ok(bytes.freeze());
        };
        let frame =
            frame.map_err(|why| HttpError::invalid(StatusCode::BAD_REQUEST, format!("the body: {}", why.message())))?;
        let Ok(data) = frame.into_data() else { continue };
        let len = bytes.len() + data.len();
        if len as u64 > bytes_max {
            return Err(reject_too_large(body, bytes_max));
        }
        memory.grow(REQUEST_COPIES * len.saturating_sub(announced.max(bytes.len()))).map_err(overloaded)?;
        bytes.extend_from_slice(&data);
    }
}

/// Returns the error for a body above `bytes_max`, and discards the rest of `body` in the background. Closing the
/// connection during the upload would reset it, and the client might never read the error (RFC 9112, section 9.6).
fn reject_too_large(mut body: Body, bytes_max: u64) -> HttpError {
    let discard = async move { while let Some(Ok(_)) = body.frame().await {} };
    tokio::spawn(tokio::time::timeout(DEADLINE_MAX, discard));
    let why = format!("the body is larger than the limit of {bytes_max} bytes");
    errors::new(Code::InvalidArgument, ErrorReason::RequestTooLarge, why).into()
}

#[cfg(test)]
mod tests {
    use futures::{StreamExt as _, stream};
    use http_body::Frame;
    use http_body_util::StreamBody;

    use super::*;

    async fn status_of(body: Body, stall_timeout: Duration) -> StatusCode {
        let read = read(body, 10, stall_timeout, &HeldMemory::default()).await;
        read.map_or_else(|error| error.status, |_| StatusCode::OK)
    }

    /// Returns a body without a length that stalls after `frames`.
    fn stalling(frames: Vec<Result<&'static str, Status>>) -> Body {
        let frames = frames.into_iter().map(|frame| frame.map(|text| Frame::data(Bytes::from(text))));
        Body::new(StreamBody::new(stream::iter(frames).chain(stream::pending())))
    }

    #[tokio::test]
    async fn only_a_body_beyond_the_limit_is_too_large() {
        for (body, expected) in [
            (Body::new("x".repeat(10)), StatusCode::OK),
            (Body::new("x".repeat(11)), StatusCode::PAYLOAD_TOO_LARGE),
            (stalling(vec![Ok("123456"), Ok("78901")]), StatusCode::PAYLOAD_TOO_LARGE),
            (stalling(vec![Err(Status::unknown("a bad chunk"))]), StatusCode::BAD_REQUEST),
        ] {
            assert_eq!(status_of(body, DEADLINE_MAX).await, expected);
        }
    }

    #[tokio::test]
    async fn stalled_body_times_out() {
        assert_eq!(status_of(stalling(vec![Ok("123")]), Duration::ZERO).await, StatusCode::GATEWAY_TIMEOUT);
    }
}
