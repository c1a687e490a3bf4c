//! Three nodes of NATS JetStream, and a load of messages to a stream with three replicas.
//!
//! JetStream acknowledges a message once a quorum has it in memory, and syncs its files only every minute or two.

use std::{
    fs,
    path::Path,
    process::Command,
    sync::{Arc, atomic::AtomicU64},
    time::Duration,
};

use anyhow::{Context as _, anyhow};
use bytes::{Buf as _, BytesMut};
use futures::future::LocalBoxFuture;
use replicator_bench::{
    load::{LoadMeasurement, Workload as _},
    random::SeededRandom,
};
use replicator_cluster::{free_ports, wait_until};
use serde_json::{Value, json};
use tokio::{io::AsyncWriteExt as _, net::TcpStream, time::timeout};

use super::{
    OtherSystem,
    pipeline::{self, Message, PipelinedConnection},
    processes::{Processes, find_program},
};
use crate::bench::work::Load;

/// The name of the stream, and of its only subject.
const STREAM: &str = "bench";
/// Timeout for each attempt to create the stream. A cluster without a leader doesn't respond.
const CREATION_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) struct Nats {
    nodes: Processes,
    /// Client port of the stream's leader.
    leader: u16,
}

impl Nats {
    pub(super) async fn start(dir: &Path) -> anyhow::Result<Self> {
        fs::create_dir_all(dir)?;
        let ports = free_ports(6)?;
        let (clients, peers) = ports.split_at(3);
        let routes = peers.iter().map(|port| format!("nats://127.0.0.1:{port}")).collect::<Vec<_>>();
        let mut nodes = Processes::default();
        for node in 0..3 {
            let file = dir.join(format!("n{node}.conf"));
            // NATS accepts JSON as its configuration format.
            let config = json!({
                "server_name": format!("n{node}"),
                "listen": format!("127.0.0.1:{}", clients[node]),
                "jetstream": { "store_dir": dir.join(format!("n{node}")) },
                "cluster": { "name": "bench", "listen": format!("127.0.0.1:{}", peers[node]), "routes": routes },
            });
            fs::write(&file, config.to_string())?;
            let mut command = Command::new(find_program("nats-server")?);
            nodes.start(command.arg("--config").arg(&file), &dir.join(format!("n{node}.log")))?;
        }
        let leader = wait_until("NATS has a stream", async || create_stream(clients[0]).await).await?;
        let node: usize = leader.strip_prefix('n').and_then(|node| node.parse().ok()).context("an unknown leader")?;
        Ok(Self { nodes, leader: clients[node] })
    }
}

/// Creates the stream, unless it exists. Returns the name of the stream's leader.
async fn create_stream(port: u16) -> anyhow::Result<String> {
    let settings = json!({ "name": STREAM, "subjects": [STREAM], "storage": "file", "num_replicas": 3 });
    let request = publish(&format!("$JS.API.STREAM.CREATE.{STREAM}"), "created", settings.to_string().as_bytes());
    let answer = timeout(CREATION_TIMEOUT, connect(port, "created").await?.ask(request)).await?;
    let answer: Value = serde_json::from_slice(&answer.map_err(|error| anyhow!(error))?)?;
    Ok(answer["cluster"]["leader"].as_str().context("the stream has no leader yet")?.to_owned())
}

/// Connects to a node. The connection receives the messages to the subject `inbox`.
async fn connect(port: u16, inbox: &str) -> anyhow::Result<PipelinedConnection> {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).await?;
    stream.set_nodelay(true)?;
    let hello = format!("CONNECT {{\"verbose\":false,\"pedantic\":false}}\r\nSUB {inbox} 1\r\n");
    stream.write_all(hello.as_bytes()).await?;
    Ok(PipelinedConnection::new(stream, decode))
}

/// Encodes a NATS `PUB` to `subject`, with `inbox` as the reply subject.
fn publish(subject: &str, inbox: &str, payload: &[u8]) -> Vec<u8> {
    let mut message = format!("PUB {subject} {inbox} {}\r\n", payload.len()).into_bytes();
    message.extend_from_slice(payload);
    message.extend_from_slice(b"\r\n");
    message
}

/// Decodes one NATS protocol line, and the payload if it is a `MSG`. Every payload is a JetStream response in JSON.
/// Returns `None` if the message is incomplete.
fn decode(received: &mut BytesMut) -> Option<Message> {
    let line_bytes = received.windows(2).position(|end| end == b"\r\n")?;
    let line = String::from_utf8_lossy(&received[..line_bytes]);
    let mut words = line.split(' ');
    match words.next() {
        Some("MSG") => {
            let payload_bytes: usize = words.next_back().and_then(|bytes| bytes.parse().ok()).unwrap_or_default();
            if received.len() < line_bytes + payload_bytes + 4 {
                return None;
            }
            received.advance(line_bytes + 2);
            let payload = received.split_to(payload_bytes).freeze();
            received.advance(2);
            let is_error = payload.windows(8).take(100).any(|part| part == b"\"error\":");
            let answer = if is_error { Err(String::from_utf8_lossy(&payload).into_owned()) } else { Ok(payload) };
            Some(Message::Answer(answer))
        }
        kind => {
            let message = match kind {
                Some("PING") => Message::Demand(b"PONG\r\n".to_vec()),
                Some("-ERR") => Message::Answer(Err(line.into_owned())),
                _ => Message::Notice,
            };
            received.advance(line_bytes + 2);
            Some(message)
        }
    }
}

impl OtherSystem for Nats {
    fn pids(&self) -> Vec<u32> {
        self.nodes.pids()
    }

    fn run<'a>(&'a self, load: &'a Load, done: Arc<AtomicU64>) -> LocalBoxFuture<'a, anyhow::Result<LoadMeasurement>> {
        let inbox = |connection: usize| format!("answers.{connection}");
        let payload = load.work.request(&mut SeededRandom::new(0, 0), false);
        let requests = move |_, connection| {
            let message = publish(STREAM, &inbox(connection), &payload);
            move |_| message.clone()
        };
        Box::pin(pipeline::run(load, done, async move |number| connect(self.leader, &inbox(number)).await, requests))
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn messages_are_decoded_when_they_are_complete() {
        let mut received = BytesMut::from("INFO {}\r\nPING\r\nMSG answers.0 1 9\r\n{\"seq\":1");
        assert_eq!(decode(&mut received), Some(Message::Notice));
        assert_eq!(decode(&mut received), Some(Message::Demand(b"PONG\r\n".to_vec())));
        assert_eq!(decode(&mut received), None);
        received.extend_from_slice(b"}\r\n-ERR 'Slow'\r\n");
        assert_eq!(decode(&mut received), Some(Message::Answer(Ok(Bytes::from("{\"seq\":1}")))));
        assert_eq!(decode(&mut received), Some(Message::Answer(Err("-ERR 'Slow'".to_owned()))));
        assert_eq!(decode(&mut received), None);
    }

    #[test]
    fn refused_message_is_an_error() {
        let refusal = r#"{"type":"io.nats.jetstream.api.v1.pub_ack_response","error":{"code":503}}"#;
        let mut received = BytesMut::from(format!("MSG answers.0 1 {}\r\n{refusal}\r\n", refusal.len()).as_str());
        assert_eq!(decode(&mut received), Some(Message::Answer(Err(refusal.to_owned()))));
    }
}
