//! Accounts the memory for a gRPC request's messages before they are decoded.

use std::{
    mem,
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::{Bytes, BytesMut};
use http_body::{Body, Frame};
use prost::encoding::{DecodeContext, decode_key, skip_field};
use tonic::{Status, codegen::StdError};

use super::{CallMemory, PREFIX_BYTES, REQUEST_COPIES, interrupted, overloaded};
use crate::CLIENT_MESSAGE_BYTES_MAX;

/// Memory accounted per top-level protobuf field. A repeated field's element can take two bytes on the wire, but far
/// more once decoded.
const FIELD_BYTES: usize = 256;
/// Shorter messages aren't scanned, and are accounted as one field.
const SCANNED_BYTES_MIN: usize = 1 << 10;

/// Wraps a gRPC request body, and yields one whole message per frame, after reserving client memory for it.
pub struct WholeMessages<B> {
    body: Pin<Box<B>>,
    memory: CallMemory,
    /// True for a client-streaming method. Only its largest message is accounted, because the decoder reuses its
    /// buffer.
    is_stream: bool,
    /// Bytes reserved for the current message, or for the largest message of a stream.
    counted: usize,
    /// The received part of an incomplete message.
    partial: BytesMut,
    /// The unprocessed rest of the last frame from `body`.
    received: Bytes,
    has_ended: bool,
}

impl<B> WholeMessages<B> {
    pub fn new(body: B, memory: CallMemory, is_stream: bool) -> Self {
        let (partial, received) = (BytesMut::new(), Bytes::new());
        Self { body: Box::pin(body), memory, is_stream, counted: 0, partial, received, has_ended: false }
    }

    /// Returns the next message with its prefix, if all of it has arrived.
    fn next_message(&mut self) -> Result<Option<Bytes>, Status> {
        let message = match length_of(&self.received) {
            Some(length) if self.partial.is_empty() && length <= self.received.len() => self.received.split_to(length),
            _ => {
                self.fill_up_to(PREFIX_BYTES);
                let Some(length) = length_of(&self.partial) else { return Ok(None) };
                if length > PREFIX_BYTES + CLIENT_MESSAGE_BYTES_MAX {
                    let why = format!("the message is longer than {CLIENT_MESSAGE_BYTES_MAX} bytes");
                    return Err(Status::out_of_range(why));
                }
                self.count(REQUEST_COPIES * length)?;
                self.partial.reserve(length - self.partial.len());
                self.fill_up_to(length);
                if self.partial.len() < length {
                    return Ok(None);
                }
                mem::take(&mut self.partial).freeze()
            }
        };
        assert_eq!(length_of(&message), Some(message.len()), "a frame must be exactly one message");
        let fields = if message.len() < SCANNED_BYTES_MIN { 1 } else { count_fields(&message[PREFIX_BYTES..]) };
        self.count(REQUEST_COPIES * message.len() + FIELD_BYTES * fields)?;
        if !self.is_stream {
            self.counted = 0;
        }
        Ok(Some(message))
    }

    fn fill_up_to(&mut self, length: usize) {
        let missing = length.saturating_sub(self.partial.len()).min(self.received.len());
        self.partial.extend_from_slice(&self.received.split_to(missing));
    }

    /// Grows the reservation for the current message to at least `bytes`.
    fn count(&mut self, bytes: usize) -> Result<(), Status> {
        // A stream's earlier requests may have been executed, so its error must not imply "no effect".
        let refusal = if self.is_stream { interrupted } else { overloaded };
        self.memory.grow(bytes.saturating_sub(self.counted)).map_err(refusal)?;
        self.counted = self.counted.max(bytes);
        Ok(())
    }
}

/// Returns the length of the message at the start of `bytes`, with its prefix. None if the prefix is incomplete.
fn length_of(bytes: &[u8]) -> Option<usize> {
    let [_compressed, length @ ..] = *bytes.first_chunk::<PREFIX_BYTES>()?;
    Some(PREFIX_BYTES + u32::from_be_bytes(length) as usize)
}

/// Counts a protobuf message's top-level fields, up to the first malformed one. That suffices, because no request type
/// has a nested repeated field.
fn count_fields(mut message: &[u8]) -> usize {
    let mut skip = || {
        let (tag, kind) = decode_key(&mut message).ok()?;
        skip_field(kind, tag, &mut message, DecodeContext::default()).ok()
    };
    std::iter::from_fn(&mut skip).count()
}

impl<B: Body<Data = Bytes, Error: Into<StdError>>> Body for WholeMessages<B> {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        while !self.has_ended {
            if let Some(message) = self.next_message()? {
                return Poll::Ready(Some(Ok(Frame::data(message))));
            }
            assert_eq!(self.received.len(), 0, "the next frame would overwrite unprocessed bytes");
            match ready!(self.body.as_mut().poll_frame(cx)) {
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(data) => self.received = data,
                    Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
                },
                Some(Err(error)) => return Poll::Ready(Some(Err(Status::from_error(error.into())))),
                None => self.has_ended = true,
            }
        }
        // Pass on a truncated last message, so that the decoder reports the error.
        let rest = mem::take(&mut self.partial).freeze();
        Poll::Ready((!rest.is_empty()).then(|| Ok(Frame::data(rest))))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures::{FutureExt as _, TryStreamExt as _, stream};
    use http_body_util::{BodyExt as _, StreamBody};
    use replicator_environment::ClientMemory;
    use tonic::Code;

    use super::*;

    fn message(content: &[u8]) -> Vec<u8> {
        [&[0][..], &u32::try_from(content.len()).unwrap().to_be_bytes(), content].concat()
    }

    /// Sends `sent` in pieces to a node with 1 MiB for clients, and returns the frames for the decoder.
    fn receive(sent: &[u8], piece: usize, is_stream: bool) -> Result<Vec<Bytes>, Code> {
        let memory = Arc::new(ClientMemory::new(1 << 20).add_connection().hold(0).unwrap());
        let frames = sent.chunks(piece).map(|piece| Ok::<_, Status>(Frame::data(Bytes::copy_from_slice(piece))));
        let messages = WholeMessages::new(StreamBody::new(stream::iter(frames)), memory, is_stream);
        messages.into_data_stream().try_collect().now_or_never().unwrap().map_err(|refused: Status| refused.code())
    }

    #[test]
    fn messages_are_whole_however_they_arrive() {
        let expected = [message(b"one"), message(b""), message(&[8; 2_000]), b"\0\0\0\0\x09short".to_vec()];
        let sent = expected.concat();
        for piece in [1, 2, 5, 8, 9, 1_000, sent.len()] {
            assert_eq!(receive(&sent, piece, false).unwrap(), expected, "in pieces of {piece}");
        }
    }

    #[test]
    fn message_counts_with_its_decoded_size() {
        let long = message(&[0; 100_000]);
        assert!(receive(&long.repeat(10), 16_384, true).is_ok(), "a stream holds one message at a time");
        assert_eq!(receive(&long.repeat(10), 16_384, false), Err(Code::ResourceExhausted));
        let list = message(&b"\x0a\0".repeat(5_000));
        assert_eq!(receive(&list, 16_384, false), Err(Code::ResourceExhausted));
        assert_eq!(receive(&list, 16_384, true), Err(Code::Unavailable));
        assert_eq!(receive(b"\0\xff\xff\xff\xff", 5, false), Err(Code::OutOfRange));
    }
}
