//! A chat on NATS JetStream: one stream with three replicas, and a subject for each recipient.
//!
//! A listener who marks has a durable consumer, whose acknowledgements are confirmed and cover all earlier messages.
//! Other listeners subscribe to what the stream republishes after storing it, which costs less. Users connect to all
//! nodes in turn, because each consumer has its own leader.

use std::{mem, path::Path, time::Duration};

use anyhow::{Result, anyhow, bail, ensure};
use bytes::BytesMut;
use replicator_cluster::wait_until;
use serde_json::json;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::{Instant, timeout},
};

use super::system::{Recipient, System, User, receive_until};
use crate::bench::against::nats::{
    protocol::{self, Frame, Published},
    servers::{Durability, Servers},
};

const STREAM: &str = "chat";
/// Timeout for each attempt to create a consumer.
const CREATION_TIMEOUT: Duration = Duration::from_secs(5);
/// How long NATS waits for an acknowledgement before it delivers a message again. Longer than any round.
const ACK_WAIT: Duration = Duration::from_secs(600);
/// Buffer capacity reserved for each socket read.
const READ_BYTES: usize = 4 << 10;

pub(super) struct Nats(Servers);

impl Nats {
    pub(super) async fn start(dir: &Path) -> Result<Self> {
        let republish = json!({ "src": "stored.>", "dest": "live.>" });
        let stream = json!({ "name": STREAM, "subjects": ["stored.>"], "republish": republish });
        let (servers, _) = Servers::start(dir, Durability::SyncAlways, stream).await?;
        Ok(Self(servers))
    }
}

impl System for Nats {
    type User = NatsUser;

    fn pids(&self) -> Vec<u32> {
        self.0.pids()
    }

    async fn connect(&self, number: usize) -> Result<NatsUser> {
        let (name, port) = (Recipient::User(number), self.0.ports[number % self.0.ports.len()]);
        let stream = protocol::connect(port, &format!("reply.{name}.*")).await?;
        Ok(NatsUser { stream, received: BytesMut::new(), name, requests: 0, texts: Vec::new(), acks: <_>::default() })
    }
}

pub(super) struct NatsUser {
    stream: TcpStream,
    received: BytesMut,
    name: Recipient,
    /// The number of requests so far. Each has its own reply subject, so that a late reply is recognised.
    requests: u64,
    /// Messages that have arrived, and that `receive` hasn't returned yet.
    texts: Vec<String>,
    acks: AckSubjects,
}

/// Subjects that acknowledge a message and all earlier ones.
#[derive(Default)]
struct AckSubjects {
    /// For the last message that has arrived.
    arrived: String,
    /// For the last message that `receive` has returned.
    returned: String,
}

impl NatsUser {
    /// Publishes `payload`, and waits for JetStream's reply. Fails if the reply is an error.
    async fn request(&mut self, subject: &str, payload: &str) -> Result<()> {
        self.requests += 1;
        let inbox = format!("reply.{}.{}", self.name, self.requests);
        self.stream.write_all(&protocol::publish(subject, &inbox, payload.as_bytes())).await?;
        loop {
            if let Some(reply) = self.read().await?.into_iter().find(|reply| reply.subject == inbox) {
                return reply.into_response().map(drop).map_err(|error| anyhow!(error));
            }
        }
    }

    /// Reads once from the socket. Adds chat messages to `texts`, and returns the replies to requests.
    async fn read(&mut self) -> Result<Vec<Published>> {
        self.received.reserve(READ_BYTES);
        ensure!(self.stream.read_buf(&mut self.received).await? > 0, "NATS has closed the connection");
        let mut replies = Vec::new();
        while let Some(frame) = protocol::decode(&mut self.received) {
            match frame {
                Frame::Published(reply) if reply.subject.starts_with("reply.") => replies.push(reply),
                Frame::Published(Published { reply_to, payload, .. }) => {
                    self.texts.push(String::from_utf8(payload.into())?);
                    self.acks.arrived = reply_to;
                }
                // This doesn't wait, so that `read` is cancel-safe. The socket's buffer holds at most one request.
                Frame::Ping => ensure!(self.stream.try_write(protocol::PONG)? == protocol::PONG.len()),
                Frame::Error(error) => bail!(error),
                Frame::Other => {}
            }
        }
        Ok(replies)
    }

    /// Creates the user's consumer, unless an earlier round has. It pushes the messages to `recipient` to `subject`.
    async fn create_consumer(&mut self, recipient: Recipient, subject: &str) -> Result<()> {
        let config = json!({
            "durable_name": self.name.to_string(),
            "filter_subject": format!("stored.{recipient}"),
            "deliver_subject": subject,
            "deliver_policy": "new",
            "ack_policy": "all",
            "ack_wait": ACK_WAIT.as_nanos(),
            "max_ack_pending": -1,
        });
        let create = format!("$JS.API.CONSUMER.DURABLE.CREATE.{STREAM}.{}", self.name);
        let settings = json!({ "stream_name": STREAM, "config": config }).to_string();
        wait_until("NATS has a consumer", async || timeout(CREATION_TIMEOUT, self.request(&create, &settings)).await?)
            .await
    }
}

impl User for NatsUser {
    async fn send(&mut self, to: Recipient, text: String) -> Result<()> {
        self.request(&format!("stored.{to}"), &text).await
    }

    async fn listen(&mut self, recipient: Recipient, will_mark: bool) -> Result<()> {
        let subject = if will_mark { format!("pushed.{}", self.name) } else { format!("live.{recipient}") };
        self.stream.write_all(format!("SUB {subject} 2\r\n").as_bytes()).await?;
        if will_mark {
            self.create_consumer(recipient, &subject).await?;
        }
        Ok(())
    }

    async fn receive(&mut self, until: Option<Instant>) -> Result<Vec<String>> {
        let texts = async {
            while self.texts.is_empty() {
                self.read().await?;
            }
            self.acks.returned = mem::take(&mut self.acks.arrived);
            Ok(mem::take(&mut self.texts))
        };
        receive_until(until, texts).await
    }

    async fn mark(&mut self) -> Result<()> {
        let subject = mem::take(&mut self.acks.returned);
        self.request(&subject, "+ACK").await
    }
}
