//! A SpacetimeDB server, and a load of transfers between accounts.
//!
//! The server is a single process, and acknowledges a transfer before it is durable. It runs the module
//! `tests/modules/transfers/spacetimedb`.

use std::{
    fs,
    path::Path,
    process::Command,
    sync::{Arc, atomic::AtomicU64},
};

use anyhow::{Context as _, ensure};
use bytes::{Buf as _, BufMut as _, BytesMut};
use futures::future::LocalBoxFuture;
use replicator_cluster::{free_ports, wait_until};
use replicator_launcher::local_cluster::bundled_module;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

use super::{
    OtherSystem,
    pipeline::{self, Message, PipelinedConnection},
    processes::{Processes, find_program},
};
use crate::bench::load::{Load, LoadMeasurement, Requests};

/// WebSocket opcodes.
const BINARY: u8 = 2;
const PING: u8 = 9;
const PONG: u8 = 10;

/// Tag of SpacetimeDB's `TransactionUpdate` message, the response to a reducer call.
const TRANSACTION_UPDATE: u8 = 1;

pub(super) struct SpacetimeDb {
    server: Processes,
    port: u16,
}

impl SpacetimeDb {
    pub(super) async fn start(dir: &Path) -> anyhow::Result<Self> {
        let module = bundled_module("transfers-spacetimedb")?;
        fs::create_dir_all(dir)?;
        let port = free_ports(1)?[0];
        let address = format!("127.0.0.1:{port}");
        let mut command = Command::new(find_program("spacetimedb-standalone")?);
        command.args(["start", "--listen-addr", &address, "--data-dir"]).arg(dir.join("data"));
        command.arg("--jwt-pub-key-path").arg(dir.join("public.pem"));
        command.arg("--jwt-priv-key-path").arg(dir.join("private.pem"));
        let mut server = Processes::default();
        server.start(&mut command, &dir.join("log"))?;
        wait_until("SpacetimeDB listens", async || Ok(TcpStream::connect(&address).await?)).await?;
        publish(port, &module).await.context("SpacetimeDB refuses the module")?;
        Ok(Self { server, port })
    }
}

/// Creates the database `transfers`, which runs the module.
async fn publish(port: u16, module: &[u8]) -> anyhow::Result<()> {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).await?;
    // With HTTP/1.0, the server closes the connection after the response, so read to EOF.
    let head = format!(
        "PUT /v1/database/transfers HTTP/1.0\r\nHost: 127.0.0.1:{port}\r\nContent-Type: application/wasm\r\n\
         Content-Length: {}\r\n\r\n",
        module.len()
    );
    stream.write_all(&[head.as_bytes(), module].concat()).await?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await?;
    ensure!(answer.split(' ').nth(1) == Some("200"), "{answer}");
    Ok(())
}

/// Opens a WebSocket to the database.
async fn connect(port: u16) -> anyhow::Result<PipelinedConnection> {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).await?;
    stream.set_nodelay(true)?;
    let request = format!(
        "GET /v1/database/transfers/subscribe?compression=None&light=true HTTP/1.1\r\nHost: 127.0.0.1:{port}\r\n\
         Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n\
         Sec-WebSocket-Key: cmVwbGljYXRvciBiZW5jaA==\r\nSec-WebSocket-Protocol: v1.bsatn.spacetimedb\r\n\r\n"
    );
    stream.write_all(request.as_bytes()).await?;
    let mut received = BytesMut::new();
    let end = loop {
        ensure!(stream.read_buf(&mut received).await? > 0, "SpacetimeDB closes a new connection");
        if let Some(end) = received.windows(4).position(|end| end == b"\r\n\r\n") {
            break end;
        }
    };
    let answer = received.split_to(end + 4);
    ensure!(answer.starts_with(b"HTTP/1.1 101 "), "SpacetimeDB: {}", String::from_utf8_lossy(&answer));
    Ok(PipelinedConnection::new(stream, received, decode))
}

/// Encodes a WebSocket frame of a client.
fn frame(kind: u8, payload: &[u8]) -> Vec<u8> {
    let mut frame = vec![0x80 | kind];
    match u8::try_from(payload.len()) {
        Ok(short @ ..126) => frame.put_u8(0x80 | short),
        _ => {
            frame.put_u8(0x80 | 126);
            frame.put_u16(u16::try_from(payload.len()).expect("calls are small"));
        }
    }
    frame.put_u32(0); // A zero masking key leaves the payload unchanged.
    frame.put_slice(payload);
    frame
}

/// Encodes a call of the reducer `transfer`.
fn call(transfer: &[u8]) -> Vec<u8> {
    const REDUCER: &[u8] = b"transfer";
    let mut call = vec![0]; // Message tag: `CallReducer`.
    for part in [REDUCER, transfer] {
        call.put_u32_le(u32::try_from(part.len()).expect("calls are small"));
        call.put_slice(part);
    }
    call.put_u32_le(0); // Request id, unused because responses arrive in order.
    call.put_u8(0); // Flags: request a response.
    frame(BINARY, &call)
}

/// Decodes a WebSocket frame of the server.
fn decode(received: &mut BytesMut) -> Option<Message> {
    let mut head = &received[..];
    let (kind, short) = (head.try_get_u8().ok()? & 0x0f, head.try_get_u8().ok()?);
    let payload_bytes = match short {
        126 => head.try_get_u16().ok()?.into(),
        127 => usize::try_from(head.try_get_u64().ok()?).ok()?,
        short => short.into(),
    };
    if head.len() < payload_bytes {
        return None;
    }
    received.advance(received.len() - head.len());
    let payload = received.split_to(payload_bytes).freeze();
    Some(match (kind, &payload[..]) {
        (PING, _) => Message::Demand(frame(PONG, &payload)),
        // Payload layout: compression (0 = none), message tag, transaction status (0 = committed, 1 = failed).
        (BINARY, [0, TRANSACTION_UPDATE, 0, ..]) => Message::Answer(Ok(payload)),
        (BINARY, [0, TRANSACTION_UPDATE, 1, _, _, _, _, error @ ..]) => {
            Message::Answer(Err(String::from_utf8_lossy(error).chars().take(100).collect()))
        }
        (BINARY, [0, TRANSACTION_UPDATE, ..]) => Message::Answer(Err("the transfer was interrupted".to_owned())),
        _ => Message::Notice,
    })
}

impl OtherSystem for SpacetimeDb {
    fn pids(&self) -> Vec<u32> {
        self.server.pids()
    }

    fn run<'a>(&'a self, load: &'a Load, done: Arc<AtomicU64>) -> LocalBoxFuture<'a, anyhow::Result<LoadMeasurement>> {
        let requests = |client, _| {
            let mut transfers = Requests::new(load.work, "", client as u64);
            move |query| call(&transfers.next(query))
        };
        Box::pin(pipeline::run(load, done, async |_| connect(self.port).await, requests))
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn frames_are_decoded_when_they_are_complete() {
        let answer = [&[0, TRANSACTION_UPDATE, 0][..], &[7; 200]].concat();
        let mut received = BytesMut::from(&[0x82, 126, 0][..]);
        assert_eq!(decode(&mut received), None);
        received.put_u8(203);
        received.put_slice(&answer[..200]);
        assert_eq!(decode(&mut received), None);
        received.put_slice(&answer[200..]);
        assert_eq!(decode(&mut received), Some(Message::Answer(Ok(Bytes::from(answer)))));
        assert_eq!(decode(&mut received), None);
    }

    #[test]
    fn ping_demands_its_payload() {
        let mut received = BytesMut::from(&b"\x89\x02hi"[..]);
        assert_eq!(decode(&mut received), Some(Message::Demand(b"\x8a\x82\0\0\0\0hi".to_vec())));
    }

    #[test]
    fn failed_transfer_is_an_error() {
        let mut received = BytesMut::from(&b"\x82\x09\0\x01\x01\x02\0\0\0no"[..]);
        assert_eq!(decode(&mut received), Some(Message::Answer(Err("no".to_owned()))));
    }
}
