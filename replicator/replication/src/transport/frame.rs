//! The wire format between nodes: one byte with the sender's protocol version, then the value in the project's binary
//! [`codec`].
//!
//! Values are encoded directly into the connection's buffer, and decoded byte strings are slices of the received
//! message. So a client's data is copied only once between two nodes.

use std::fmt;

use bytes::{Buf as _, BufMut as _, Bytes};
use replicator_types::codec::{self, CodecError};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tonic::{
    Status,
    codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder},
};

/// The first byte of each message between nodes: the highest feature level that the sender supports.
///
/// Released messages, and the types in them, never change. A new message is a new last variant of an enum. It raises
/// this version, and is sent only to nodes that have reported at least that version. The exception is a request
/// whose sender can go on after an older node has rejected it.
pub const PROTOCOL_VERSION: u8 = replicator_types::FEATURE_LEVEL;

/// An outgoing message, encoded lazily when the connection is ready for it.
pub struct Frame(Box<dyn FnOnce(&mut EncodeBuf<'_>) + Send + Sync>);

impl Frame {
    #[must_use]
    pub fn new(value: impl Serialize + Send + Sync + 'static) -> Self {
        Self::with_version(PROTOCOL_VERSION, value)
    }

    /// Creates a message whose body is written by `encode`. For hot paths on which serde is too slow.
    pub fn encoded_by(encode: impl FnOnce(&mut EncodeBuf<'_>) + Send + Sync + 'static) -> Self {
        Self(Box::new(move |buffer| {
            buffer.put_u8(PROTOCOL_VERSION);
            encode(buffer);
        }))
    }

    /// Creates a message with `version` as its first byte. A member that holds an upgrade reports version 0 in this
    /// way, which keeps the cluster's feature level from rising.
    #[must_use]
    pub fn with_version(version: u8, value: impl Serialize + Send + Sync + 'static) -> Self {
        Self(Box::new(move |buffer| {
            buffer.put_u8(version);
            codec::encode_body(&value, &mut buffer.writer());
        }))
    }
}

/// Decodes a received message. Ignores the version byte, because released messages never change ([`PROTOCOL_VERSION`]).
///
/// # Errors
/// If the message is malformed, or of a kind that this program doesn't know.
pub fn decode<T: DeserializeOwned>(message: &Bytes) -> Result<T, CodecError> {
    let what = "message of a peer";
    let (_, body) = message.split_first().ok_or(CodecError::Empty { what })?;
    codec::in_parts(message, || codec::decode_body(what, body))
}

/// A byte string in a message. When decoded, it is a zero-copy slice of the received message.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Payload(#[serde(with = "codec::part")] pub Bytes);

impl fmt::Debug for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

impl fmt::Display for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// The gRPC codec for [`Frame`]. The receiver gets the encoded bytes, which [`decode`] turns into a value.
#[derive(Debug, Clone, Copy)]
pub struct Frames;

impl Codec for Frames {
    type Encode = Frame;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for Frames {
    type Item = Frame;
    type Error = Status;

    fn encode(&mut self, Frame(write): Frame, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        write(buffer);
        Ok(())
    }
}

impl Decoder for Frames {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum Sample {
        Released(u64, Vec<Payload>),
    }

    fn message(version: u8, value: &impl Serialize) -> Bytes {
        let mut message = vec![version];
        codec::encode_body(value, &mut message);
        message.into()
    }

    #[test]
    fn payloads_are_decoded_without_copying() {
        let sample = Sample::Released(7, ["", "one", "and another"].map(|text| Payload(text.into())).into());
        let message = message(PROTOCOL_VERSION, &sample);
        let decoded: Sample = decode(&message).unwrap();
        assert_eq!(decoded, sample);
        let Sample::Released(_, payloads) = &decoded;
        let within = message.as_ptr_range();
        assert!(payloads[1..].iter().all(|payload| within.contains(&payload.0.as_ptr())), "a payload was copied");
    }

    #[test]
    fn known_messages_of_a_later_version_are_read_and_new_ones_refused() {
        #[derive(Serialize)]
        enum Later {
            Released(u64, Vec<Payload>),
            New(u64),
        }
        let later = PROTOCOL_VERSION + 1;
        let released = decode::<Sample>(&message(later, &Later::Released(7, Vec::new())));
        assert_eq!(released.unwrap(), Sample::Released(7, Vec::new()));
        assert!(matches!(decode::<Sample>(&message(later, &Later::New(7))), Err(CodecError::Damaged { .. })));
        assert!(matches!(decode::<Sample>(&Bytes::new()), Err(CodecError::Empty { .. })));
    }
}
