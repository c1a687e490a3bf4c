//! The parts of the NATS client protocol that the benchmarks use.

use bytes::{Buf as _, Bytes, BytesMut};
use tokio::{io::AsyncWriteExt as _, net::TcpStream};

use crate::bench::against::pipeline::{Message, PipelinedConnection};

/// The client's response to [`Frame::Ping`].
pub(crate) const PONG: &[u8] = b"PONG\r\n";

/// A protocol message from the server.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Frame {
    Published(Published),
    Ping,
    /// An `-ERR` line.
    Error(String),
    Other,
}

/// A `MSG`: a message to a subject that the client has subscribed to.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Published {
    pub(crate) subject: String,
    /// The subject for a reply. Empty if there is none.
    pub(crate) reply_to: String,
    pub(crate) payload: Bytes,
}

impl Published {
    /// Returns the payload of a JetStream response, as an error if its JSON has the field `error`.
    pub(crate) fn into_response(self) -> Result<Bytes, String> {
        let is_error = self.payload.windows(8).take(100).any(|part| part == b"\"error\":");
        if is_error { Err(String::from_utf8_lossy(&self.payload).into_owned()) } else { Ok(self.payload) }
    }
}

/// Connects to a node, and subscribes to the subject `inbox` with the subscription id 1.
pub(crate) async fn connect(port: u16, inbox: &str) -> anyhow::Result<TcpStream> {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).await?;
    stream.set_nodelay(true)?;
    let hello = format!("CONNECT {{\"verbose\":false,\"pedantic\":false}}\r\nSUB {inbox} 1\r\n");
    stream.write_all(hello.as_bytes()).await?;
    Ok(stream)
}

/// Like [`connect`], for a connection on which every message to `inbox` is the JetStream response to the oldest request.
pub(super) async fn connect_pipelined(port: u16, inbox: &str) -> anyhow::Result<PipelinedConnection> {
    Ok(PipelinedConnection::new(connect(port, inbox).await?, decode_response))
}

/// Encodes a `PUB` to `subject`, with `inbox` as the reply subject.
pub(crate) fn publish(subject: &str, inbox: &str, payload: &[u8]) -> Vec<u8> {
    let mut message = format!("PUB {subject} {inbox} {}\r\n", payload.len()).into_bytes();
    message.extend_from_slice(payload);
    message.extend_from_slice(b"\r\n");
    message
}

/// Consumes one protocol line, and the payload if it is a `MSG`. Returns `None` if the frame is incomplete.
pub(crate) fn decode(received: &mut BytesMut) -> Option<Frame> {
    let line_bytes = received.windows(2).position(|end| end == b"\r\n")?;
    let line = String::from_utf8_lossy(&received[..line_bytes]);
    let mut words = line.split_ascii_whitespace();
    let frame = match words.next() {
        // MSG <subject> <subscription id> [reply subject] <payload bytes>
        Some("MSG") => {
            let payload_bytes: usize = words.next_back().and_then(|bytes| bytes.parse().ok()).unwrap_or_default();
            if received.len() < line_bytes + payload_bytes + 4 {
                return None;
            }
            let [subject, reply_to] = [words.next(), words.nth(1)].map(|word| word.unwrap_or_default().to_owned());
            received.advance(line_bytes + 2);
            let payload = received.split_to(payload_bytes).freeze();
            received.advance(2);
            return Some(Frame::Published(Published { subject, reply_to, payload }));
        }
        Some("PING") => Frame::Ping,
        Some("-ERR") => Frame::Error(line.into_owned()),
        _ => Frame::Other,
    };
    received.advance(line_bytes + 2);
    Some(frame)
}

fn decode_response(received: &mut BytesMut) -> Option<Message> {
    Some(match decode(received)? {
        Frame::Published(response) => Message::Answer(response.into_response()),
        Frame::Ping => Message::Demand(PONG.to_vec()),
        Frame::Error(error) => Message::Answer(Err(error)),
        Frame::Other => Message::Notice,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_decoded_when_they_are_complete() {
        let mut received = BytesMut::from("INFO {}\r\nPING\r\nMSG answers.0 1 9\r\n{\"seq\":1");
        assert_eq!(decode_response(&mut received), Some(Message::Notice));
        assert_eq!(decode_response(&mut received), Some(Message::Demand(b"PONG\r\n".to_vec())));
        assert_eq!(decode_response(&mut received), None);
        received.extend_from_slice(b"}\r\n-ERR 'Slow'\r\n");
        assert_eq!(decode_response(&mut received), Some(Message::Answer(Ok(Bytes::from("{\"seq\":1}")))));
        assert_eq!(decode_response(&mut received), Some(Message::Answer(Err("-ERR 'Slow'".to_owned()))));
        assert_eq!(decode_response(&mut received), None);
    }

    #[test]
    fn refused_message_is_an_error() {
        let refusal = r#"{"type":"io.nats.jetstream.api.v1.pub_ack_response","error":{"code":503}}"#;
        let mut received = BytesMut::from(format!("MSG answers.0 1 {}\r\n{refusal}\r\n", refusal.len()).as_str());
        assert_eq!(decode_response(&mut received), Some(Message::Answer(Err(refusal.to_owned()))));
    }

    #[test]
    fn delivery_has_the_subject_that_acknowledges_it() {
        let Some(Frame::Published(message)) = decode(&mut "MSG stored.group 2 $JS.ACK.7 2\r\nhi\r\n".into()) else {
            panic!("no message")
        };
        assert_eq!((&*message.subject, &*message.reply_to), ("stored.group", "$JS.ACK.7"));
    }
}
