//! Pipelined connections that many clients share, for protocols that respond in request order.

use std::sync::{Arc, atomic::AtomicU64};

use bytes::{Bytes, BytesMut};
use replicator_bench::load::{self, DEADLINE, LoadClient, LoadMeasurement};
use replicator_client::Consistency;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{
        TcpStream,
        tcp::{OwnedReadHalf, OwnedWriteHalf},
    },
    sync::{mpsc, oneshot},
};

use crate::bench::work::Load;

/// Maximum number of requests per socket write.
const BATCH_MAX: usize = 1_024;

/// Consumes the next message from the receive buffer. Returns `None` if the message is incomplete.
pub(super) type Decode = fn(&mut BytesMut) -> Option<Message>;

/// A message from the server.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Message {
    /// The response to the oldest in-flight request.
    Answer(Result<Bytes, String>),
    /// A message, such as a ping, to which the client must reply with these bytes.
    Demand(Vec<u8>),
    /// A message that the client can ignore.
    Notice,
}

type ResponseSender = oneshot::Sender<Result<Bytes, String>>;

/// Bytes to send, and the channel for the response if one is expected.
type Outgoing = (Vec<u8>, Option<ResponseSender>);

/// A connection on which each clone can have a request in flight. It is closed when all clones are dropped.
#[derive(Clone)]
pub(super) struct PipelinedConnection {
    outgoing: mpsc::UnboundedSender<Outgoing>,
}

impl PipelinedConnection {
    /// Wraps `stream` after its handshake.
    pub(super) fn new(stream: TcpStream, decode: Decode) -> Self {
        let (outgoing, queue) = mpsc::unbounded_channel();
        let (in_flight, waiting) = mpsc::unbounded_channel();
        let (reader, writer) = stream.into_split();
        tokio::spawn(write_requests(writer, queue, in_flight));
        tokio::spawn(read_responses(reader, decode, waiting, outgoing.downgrade()));
        Self { outgoing }
    }

    /// Sends a request, and waits for its response for at most `DEADLINE`.
    pub(super) async fn ask(&self, request: Vec<u8>) -> Result<Bytes, String> {
        let (answer, answered) = oneshot::channel();
        // If the connection has closed, this drops `answer`, which fails the wait below.
        let _ = self.outgoing.send((request, Some(answer)));
        match tokio::time::timeout(DEADLINE, answered).await {
            Ok(Ok(answer)) => answer,
            Ok(Err(_)) => Err("the server has closed the connection".to_owned()),
            Err(_) => Err(format!("no answer within {} s", DEADLINE.as_secs())),
        }
    }
}

async fn write_requests(
    mut writer: OwnedWriteHalf,
    mut queue: mpsc::UnboundedReceiver<Outgoing>,
    in_flight: mpsc::UnboundedSender<ResponseSender>,
) {
    let (mut batch, mut bytes) = (Vec::new(), Vec::new());
    while queue.recv_many(&mut batch, BATCH_MAX).await > 0 {
        bytes.clear();
        for (request, answer) in batch.drain(..) {
            bytes.extend_from_slice(&request);
            if answer.is_some_and(|answer| in_flight.send(answer).is_err()) {
                return;
            }
        }
        if writer.write_all(&bytes).await.is_err() {
            return;
        }
    }
}

async fn read_responses(
    mut reader: OwnedReadHalf,
    decode: Decode,
    mut waiting: mpsc::UnboundedReceiver<ResponseSender>,
    outgoing: mpsc::WeakUnboundedSender<Outgoing>,
) {
    let mut received = BytesMut::new();
    loop {
        while let Some(message) = decode(&mut received) {
            match message {
                Message::Answer(answer) => {
                    let Some(asker) = waiting.recv().await else { return };
                    let _ = asker.send(answer); // Fails if the deadline of the request has passed.
                }
                Message::Demand(bytes) => {
                    let Some(outgoing) = outgoing.upgrade() else { return };
                    let _ = outgoing.send((bytes, None));
                }
                Message::Notice => {}
            }
        }
        if !reader.read_buf(&mut received).await.is_ok_and(|read| read > 0) {
            return;
        }
    }
}

/// Runs a load whose clients share pipelined connections. `connect(connection_index)` opens a connection.
/// `requests(client_index, connection_index)` returns that client's request generator, whose argument is true for a
/// query.
pub(super) async fn run<R: FnMut(bool) -> Vec<u8> + Send + 'static>(
    load: &Load,
    done: Arc<AtomicU64>,
    connect: impl AsyncFn(usize) -> anyhow::Result<PipelinedConnection>,
    requests: impl Fn(usize, usize) -> R,
) -> anyhow::Result<LoadMeasurement> {
    let mut connections = Vec::new();
    for number in 0..load.connections() {
        connections.push(connect(number).await?);
    }
    let clients = (0..load.clients).map(|client| {
        let connection = client % connections.len();
        PipelinedClient { connection: connections[connection].clone(), next_request: requests(client, connection) }
    });
    let (measured, _) = load::run_clients(load, clients.collect(), done).await?;
    Ok(measured)
}

struct PipelinedClient<R> {
    connection: PipelinedConnection,
    next_request: R,
}

impl<R: FnMut(bool) -> Vec<u8> + Send + 'static> LoadClient for PipelinedClient<R> {
    async fn ask(&mut self, query: Option<Consistency>) -> Result<(), String> {
        let request = (self.next_request)(query.is_some());
        self.connection.ask(request).await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Buf as _;
    use futures::future::join;
    use tokio::net::TcpListener;

    use super::*;

    /// Messages of one byte: a lower-case letter is an answer, `!` demands `?`, and all others are notices.
    fn decode(received: &mut BytesMut) -> Option<Message> {
        let byte = received.has_remaining().then(|| received.get_u8())?;
        Some(match byte {
            b'a'..=b'z' => Message::Answer(Ok(Bytes::copy_from_slice(&[byte]))),
            b'!' => Message::Demand(b"?".to_vec()),
            _ => Message::Notice,
        })
    }

    #[tokio::test]
    async fn answers_reach_their_requests_in_order() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (stream, accepted) = join(TcpStream::connect(listener.local_addr().unwrap()), listener.accept()).await;
        let mut server = accepted.unwrap().0;
        let connection = PipelinedConnection::new(stream.unwrap(), decode);
        let serve = async {
            let mut request = [0; 2];
            server.read_exact(&mut request).await.unwrap();
            server.write_all(b"!-xy").await.unwrap();
            assert_eq!((&request, server.read_u8().await.unwrap()), (b"12", b'?'));
            drop(server);
        };
        let asks = join(connection.ask(b"1".to_vec()), connection.ask(b"2".to_vec()));
        let ((first, second), ()) = join(asks, serve).await;
        assert_eq!((first.unwrap(), second.unwrap()), ("x".into(), "y".into()));
        assert_eq!(connection.ask(b"3".to_vec()).await.unwrap_err(), "the server has closed the connection");
    }
}
