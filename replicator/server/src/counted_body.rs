//! Charges a response's data frames to the client memory budget until they are written to the connection.

use std::{
    mem,
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use replicator_environment::MemoryFull;
use tonic::{
    Status,
    codegen::http::{HeaderMap, Response, header::CONTENT_TYPE},
};

use crate::{
    frequent_calls::ResponseBody,
    memory::{BodyMemory, CallMemory, interrupted, is_grpc},
};

/// Overhead of one frame in the connection's send queue.
const PART_BYTES: usize = 256;
/// A fast-path response up to this size is covered by the call's base charge.
const SHORT_ANSWER_BYTES: usize = 1 << 10;

/// A response body whose frames are charged to the client memory budget. It ends with an error if a frame doesn't fit.
pub(crate) struct CountedBody {
    body: ResponseBody,
    memory: CallMemory,
    /// False if the frames aren't charged: there is no budget, the response is short, or its memory is shared.
    counts_parts: bool,
    /// Memory that the body holds besides its frames. If `counts_parts`, it is charged with the first frame, and then
    /// zero.
    extra_bytes: usize,
    /// Whether the body ends with a gRPC status in trailers.
    has_trailers: bool,
    /// The size of the largest frame so far, if tonic encodes the body. tonic keeps a buffer of that size until the
    /// call ends.
    buffer_bytes: Option<usize>,
}

impl CountedBody {
    pub(crate) fn wrap(response: Response<ResponseBody>, memory: CallMemory) -> Response<Self> {
        let declared = response.extensions().get::<BodyMemory>().copied();
        let counts_parts = memory.is_counted()
            && match response.body() {
                ResponseBody::Message { message, .. } => message.as_ref().map_or(0, Bytes::len) > SHORT_ANSWER_BYTES,
                ResponseBody::General(_) => !matches!(declared, Some(BodyMemory::Shared)),
            };
        let extra_bytes = if let Some(BodyMemory::Extra(bytes)) = declared { bytes } else { 0 };
        let has_trailers = response.headers().get(CONTENT_TYPE).is_some_and(|kind| kind == "application/grpc");
        let is_encoded = matches!(response.body(), ResponseBody::General(_)) && is_grpc(response.headers());
        let buffer_bytes = is_encoded.then_some(0);
        response.map(|body| Self { body, memory, counts_parts, extra_bytes, has_trailers, buffer_bytes })
    }

    fn count(&mut self, part: Bytes) -> Result<Bytes, MemoryFull> {
        self.memory.grow(mem::take(&mut self.extra_bytes))?;
        if let Some(buffer_bytes) = &mut self.buffer_bytes {
            self.memory.grow(part.len().saturating_sub(*buffer_bytes))?;
            *buffer_bytes = part.len().max(*buffer_bytes);
        }
        Ok(self.memory.hold_more(PART_BYTES + part.len())?.attach(part))
    }

    /// Discards the rest of the response. Returns trailers with an error status for gRPC, and otherwise a body error.
    fn interrupt(&mut self, full: MemoryFull) -> Result<Frame<Bytes>, Status> {
        self.body = ResponseBody::default();
        if !self.has_trailers {
            return Err(interrupted(full));
        }
        let mut trailers = HeaderMap::new();
        interrupted(full).add_header(&mut trailers)?;
        Ok(Frame::trailers(trailers))
    }
}

impl Body for CountedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        Poll::Ready(match ready!(Pin::new(&mut self.body).poll_frame(cx)) {
            Some(Ok(frame)) if self.counts_parts => Some(match frame.into_data() {
                Ok(part) => self.count(part).map(Frame::data).or_else(|full| self.interrupt(full)),
                Err(trailers) => Ok(trailers),
            }),
            other => other,
        })
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
