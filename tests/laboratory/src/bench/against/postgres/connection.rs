//! A small client for version 3 of PostgreSQL's protocol.
//!
//! Executing a prepared statement takes one write and one round trip, as with `pgbench -M prepared`. Unlike `pgbench`,
//! this client uses the same load generator, accounts, warm-up and histogram as the other systems.

use anyhow::{bail, ensure};
use bytes::{Buf as _, BufMut as _, BytesMut};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

/// Type bytes of frontend (client) messages.
const PASSWORD: u8 = b'p';
const QUERY: u8 = b'Q';
const BIND: u8 = b'B';
const EXECUTE: u8 = b'E';
const SYNC: u8 = b'S';

/// Type bytes of backend (server) messages.
const DATA_ROW: u8 = b'D';
const ERROR: u8 = b'E';
const READY: u8 = b'Z';

/// Buffer capacity reserved for each socket read: enough for a page of rows.
const READ_BYTES: usize = 4 << 10;

pub(crate) struct Connection {
    stream: TcpStream,
    outgoing: Vec<u8>,
    received: BytesMut,
}

impl Connection {
    /// Connects to a local server as user `postgres`, with cleartext password authentication.
    pub(super) async fn open(port: u16, password: &str) -> anyhow::Result<Self> {
        let stream = TcpStream::connect(("127.0.0.1", port)).await?;
        stream.set_nodelay(true)?;
        let mut connection = Self { stream, outgoing: Vec::new(), received: BytesMut::new() };
        // The startup message has no type byte, and begins with the protocol version, 3.0.
        connection.put_body(b"\0\x03\0\0user\0postgres\0\0");
        connection.put_message(PASSWORD, format!("{password}\0").as_bytes());
        connection.exchange().await?;
        Ok(connection)
    }

    /// Runs statements that return at most one column. Returns the value in the last row as text.
    pub(crate) async fn query(&mut self, sql: &str) -> anyhow::Result<Option<BytesMut>> {
        self.put_message(QUERY, format!("{sql}\0").as_bytes());
        self.exchange().await
    }

    /// Like [`Self::query`], for a prepared statement whose parameters have the type `int`.
    pub(super) async fn call(&mut self, statement: &str, arguments: &[usize]) -> anyhow::Result<Option<BytesMut>> {
        let mut bind = Vec::with_capacity(64);
        bind.put_u8(0); // The unnamed portal.
        bind.put_slice(statement.as_bytes());
        bind.put_u8(0);
        bind.put_slice(&[0, 1, 0, 1]); // All arguments are binary.
        bind.put_u16(arguments.len().try_into()?);
        for &argument in arguments {
            bind.put_u32(4);
            bind.put_i32(argument.try_into()?);
        }
        bind.put_u16(0); // Results are text.
        self.put_message(BIND, &bind);
        self.put_message(EXECUTE, &[0; 5]); // The unnamed portal, with no row limit.
        self.put_message(SYNC, &[]);
        self.exchange().await
    }

    fn put_message(&mut self, kind: u8, body: &[u8]) {
        self.outgoing.put_u8(kind);
        self.put_body(body);
    }

    fn put_body(&mut self, body: &[u8]) {
        self.outgoing.put_u32(u32::try_from(4 + body.len()).expect("messages are small"));
        self.outgoing.put_slice(body);
    }

    /// Sends the queued messages, and reads until `ReadyForQuery`, which the server sends only after the commit.
    async fn exchange(&mut self) -> anyhow::Result<Option<BytesMut>> {
        self.stream.write_all(&self.outgoing).await?;
        self.outgoing.clear();
        let mut result = QueryResult::default();
        while !result.decode(&mut self.received)? {
            self.received.reserve(READ_BYTES);
            if self.stream.read_buf(&mut self.received).await? == 0 {
                bail!(result.error.unwrap_or_else(|| "the server has closed the connection".to_owned()));
            }
        }
        match result.error {
            Some(error) => bail!(error),
            None => Ok(result.value),
        }
    }
}

/// The last row's value and any error that the server has sent for the current statement.
#[derive(Default)]
struct QueryResult {
    value: Option<BytesMut>,
    error: Option<String>,
}

impl QueryResult {
    /// Consumes the complete messages in `received`. Returns true at `ReadyForQuery`, which ends the response.
    fn decode(&mut self, received: &mut BytesMut) -> anyhow::Result<bool> {
        while let Some(mut head) = received.get(..5) {
            let (kind, length) = (head.get_u8(), head.get_u32() as usize);
            ensure!(length >= 4, "a message of the server has the length {length}");
            if received.len() <= length {
                break;
            }
            let mut body = received.split_to(1 + length).split_off(5);
            match kind {
                // Skip the column count (2 bytes) and the first column's length (4 bytes).
                DATA_ROW => self.value = Some(body.split_off(body.len().min(6))),
                ERROR => {
                    let text = body[..].split(|byte| *byte == 0).find_map(|field| field.strip_prefix(b"M"));
                    self.error = Some(String::from_utf8_lossy(text.unwrap_or(&body)).into_owned());
                }
                READY => return Ok(true),
                _ => {}
            }
        }
        Ok(false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answer_ends_with_its_last_byte_and_keeps_an_error_after_the_row() {
        let bytes = b"D\0\0\0\x0c\0\x01\0\0\0\x0242E\0\0\0\x10SERROR\0Mno\0\0Z\0\0\0\x05I";
        let (mut result, mut received) = (QueryResult::default(), BytesMut::new());
        for (index, byte) in bytes.iter().enumerate() {
            received.put_u8(*byte);
            assert_eq!(result.decode(&mut received).unwrap(), index + 1 == bytes.len());
        }
        assert_eq!((result.value, result.error), (Some("42".into()), Some("no".into())));
    }
}
