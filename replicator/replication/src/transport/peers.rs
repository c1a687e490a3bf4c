//! Calls to other nodes.

use std::{
    collections::{BTreeSet, HashMap},
    fmt,
    net::SocketAddr,
    ops::Range,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::{Bytes, BytesMut};
use futures::{
    FutureExt, Stream, StreamExt,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use replicator_environment::{CertificateRefused, Network};
use replicator_types::{ClusterId, DiskId, Lineage, LogIndex, ModuleHash, Position, codec::CodecError};
use serde::de::DeserializeOwned;
use tonic::{
    Code, Request, Status, Streaming,
    client::Grpc,
    codegen::http::uri::PathAndQuery,
    transport::{Channel, Endpoint},
};

use super::{
    DigestsAnswer, Envelope, ForwardResult, FoundingNode, Frame, Frames, Hello, HelloAnswer, ImagePart, Join,
    JoinAnswer, LogEntries, ModuleStatus, PEER_MESSAGE_BYTES_MAX, Payload, PeerRequest, PreparationStatus, decode,
    watchdog::AnswerWatchdog,
};

/// The only method of the gRPC service [`SERVICE`](super::SERVICE).
const PATH: &str = "/replicator.peer.PeerService/Ask";

/// How long the next part of an image or a module may take to arrive.
const PART_MAX: Duration = Duration::from_secs(10);

/// How long a peer may take to answer an HTTP/2 ping before its connection is closed.
const PING_MAX: Duration = Duration::from_secs(2);
/// Like [`PING_MAX`], for connections that carry log entries. There a ping waits behind up to 4 MiB in the system's
/// send buffer.
const PATIENT_PING_MAX: Duration = Duration::from_secs(60);

/// Why a call to a peer failed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum TransportError {
    /// The peer can't be reached, or didn't answer in time. It may have carried out the request.
    #[error("{0}")]
    Unreachable(String),
    /// Another disk than the intended one answers at this address.
    #[error("refused: {0}")]
    AnotherDisk(String),
    /// The peer has refused the request, for this reason.
    #[error("refused: {0}")]
    Refused(String),
    /// The peer's answer can't be decoded.
    #[error("malformed answer: {0}")]
    Malformed(String),
}

/// The gRPC status details that distinguish [`TransportError::AnotherDisk`] from other refusals.
const ANOTHER_DISK: &[u8] = b"another disk";

impl TransportError {
    /// Creates the answer to a request that is intended for another disk.
    #[must_use]
    pub fn another_disk(why: String) -> Status {
        Status::with_details(Code::FailedPrecondition, why, Bytes::from_static(ANOTHER_DISK))
    }
}

impl From<Status> for TransportError {
    fn from(status: Status) -> Self {
        match status.code() {
            Code::FailedPrecondition if status.details() == ANOTHER_DISK => {
                Self::AnotherDisk(status.message().to_owned())
            }
            Code::FailedPrecondition | Code::InvalidArgument | Code::PermissionDenied => {
                Self::Refused(status.message().to_owned())
            }
            _ => Self::Unreachable(status.message().to_owned()),
        }
    }
}

impl From<CodecError> for TransportError {
    fn from(error: CodecError) -> Self {
        Self::Malformed(error.to_string())
    }
}

/// Channels to peers, one for each address. Also remembers at which address each disk has answered. Clones share both.
#[derive(Clone)]
pub struct Peers {
    network: Arc<dyn Network>,
    ping_max: Duration,
    /// The channels by address.
    channels: Arc<Mutex<HashMap<String, PeerChannel>>>,
    /// The last address at which each disk has answered.
    addresses: Arc<Mutex<HashMap<DiskId, String>>>,
}

impl Peers {
    #[must_use]
    pub fn new(network: Arc<dyn Network>) -> Self {
        Self { network, ping_max: PING_MAX, channels: Arc::default(), addresses: Arc::default() }
    }

    /// Returns a copy that shares the disks' addresses, but opens its own connections. Needed on another runtime, since
    /// a connection belongs to the runtime that created it.
    #[must_use]
    pub fn with_own_connections(&self) -> Self {
        Self { channels: Arc::default(), ..self.clone() }
    }

    /// Returns a copy with its own connections, which stay open even if large messages delay the answers to pings.
    #[must_use]
    pub fn with_patient_connections(&self) -> Self {
        Self { ping_max: PATIENT_PING_MAX, ..self.with_own_connections() }
    }

    /// Records that the disk has answered at `address`. From now on it is called there, also by the copies that share
    /// the disks' addresses.
    pub fn remember_address(&self, disk: DiskId, address: &str) {
        let before = self.addresses.lock().unwrap_or_else(PoisonError::into_inner).insert(disk, address.to_owned());
        if before.as_ref().is_some_and(|before| before != address) {
            tracing::info!(%disk, address, "a peer has moved");
        }
    }

    /// Returns the last address at which the disk has answered.
    #[must_use]
    pub fn known_address(&self, disk: DiskId) -> Option<String> {
        self.addresses.lock().unwrap_or_else(PoisonError::into_inner).get(&disk).cloned()
    }

    /// Returns the reasons why peers refuse this node's certificate, or this node refuses theirs, according to the last
    /// call to each address. A new certificate is needed then.
    #[must_use]
    pub fn refused_certificates(&self) -> BTreeSet<String> {
        let channels = self.channels.lock().unwrap_or_else(PoisonError::into_inner);
        let refused =
            |channel: &PeerChannel| channel.refused_certificate.lock().unwrap_or_else(PoisonError::into_inner).clone();
        channels.values().filter_map(refused).collect()
    }

    /// Returns a channel to a disk, at the address where it last answered, or else at `address`. Call this for each
    /// request, since the disk may move.
    ///
    /// # Errors
    /// If the address is malformed.
    pub fn member(&self, disk: DiskId, address: &str) -> Result<PeerChannel, TransportError> {
        self.channel(self.known_address(disk).as_deref().unwrap_or(address))
    }

    /// Returns the channel to the peer at `address` (`host:port`). It connects when it is first used.
    ///
    /// # Errors
    /// If the address is malformed.
    pub fn channel(&self, address: &str) -> Result<PeerChannel, TransportError> {
        let mut channels = self.channels.lock().unwrap_or_else(PoisonError::into_inner);
        // A channel resolves the host name when it connects. If another node has answered there, the name may point to
        // another machine by now, so it needs a new channel.
        let resolve_again =
            |channel: &PeerChannel| channel.wrong_node.load(Relaxed) && address.parse::<SocketAddr>().is_err();
        if let Some(channel) = channels.get(address).filter(|channel| !resolve_again(channel)) {
            return Ok(channel.clone());
        }
        // Keepalive detects a peer whose machine or process has stopped without closing its connections.
        let endpoint = Endpoint::from_shared(format!("http://{address}"))
            .map_err(|error| TransportError::Refused(format!("{address}: {error}")))?
            .connect_timeout(Duration::from_secs(1))
            .http2_keep_alive_interval(Duration::from_secs(1))
            .keep_alive_timeout(self.ping_max)
            .keep_alive_while_idle(true)
            .initial_stream_window_size(4 << 20)
            .initial_connection_window_size(16 << 20);
        let grpc = Grpc::new(self.network.channel(endpoint))
            .max_decoding_message_size(PEER_MESSAGE_BYTES_MAX)
            .max_encoding_message_size(PEER_MESSAGE_BYTES_MAX);
        let channel = PeerChannel { grpc, wrong_node: Arc::default(), refused_certificate: Arc::default() };
        channels.insert(address.to_owned(), channel.clone());
        Ok(channel)
    }
}

/// Returns the reason if a call has failed because one side refused the other's certificate.
fn refused_certificate(status: &Status) -> Option<String> {
    if status.code() == Code::Unauthenticated {
        return Some(status.message().to_owned());
    }
    CertificateRefused::cause_of(status).map(ToString::to_string)
}

impl fmt::Debug for Peers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Peers")
    }
}

/// Waits for the result of a call, but no longer than `bound`.
async fn within<T>(bound: Duration, call: impl Future<Output = Result<T, Status>>) -> Result<T, TransportError> {
    match tokio::time::timeout(bound, call).await {
        Ok(answer) => Ok(answer?),
        Err(_) => Err(TransportError::Unreachable(format!("no answer within {} ms", bound.as_millis()))),
    }
}

/// Calls one peer. Each method sends a [`PeerRequest`], and fails if the peer refuses it or doesn't answer within
/// `bound`.
#[derive(Debug, Clone)]
pub struct PeerChannel {
    grpc: Grpc<Channel>,
    /// Whether another node than the intended one may answer on this channel.
    wrong_node: Arc<AtomicBool>,
    /// Why one side refuses the other's certificate, if the last call failed for this reason.
    refused_certificate: Arc<Mutex<Option<String>>>,
}

impl PeerChannel {
    /// Reports that another node than the intended one answers on this channel. The next channel to this address
    /// resolves the host name again.
    pub fn resolve_again(&self) {
        self.wrong_node.store(true, Relaxed);
    }

    /// Sends a request and the messages that follow it, and returns the stream of answers.
    async fn open(&self, question: PeerRequest, more: BoxStream<'static, Frame>) -> Result<Streaming<Bytes>, Status> {
        let opened = self.try_open(question, more).await;
        let refused = opened.as_ref().err().and_then(refused_certificate);
        *self.refused_certificate.lock().unwrap_or_else(PoisonError::into_inner) = refused;
        opened
    }

    async fn try_open(
        &self,
        question: PeerRequest,
        more: BoxStream<'static, Frame>,
    ) -> Result<Streaming<Bytes>, Status> {
        let mut grpc = self.grpc.clone();
        grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
        let frames = stream::iter([Frame::new(question)]).chain(more);
        let path = PathAndQuery::from_static(PATH);
        let answers = grpc.streaming(Request::new(frames), path, Frames).await;
        if answers.as_ref().is_err_and(|status| status.code() == Code::FailedPrecondition) {
            self.resolve_again();
        }
        Ok(answers?.into_inner())
    }

    /// Sends a request that has a single answer, and returns that in encoded form.
    async fn answer(&self, question: PeerRequest, bound: Duration) -> Result<Bytes, TransportError> {
        let answer = async {
            let mut answers = self.open(question, stream::empty().boxed()).await?;
            let answer = answers.message().await?.ok_or_else(|| Status::internal("the peer said nothing"))?;
            answers.trailers().await?;
            Ok(answer)
        };
        within(bound, answer).await
    }

    /// Sends a request that has a single answer.
    async fn ask<A: DeserializeOwned>(&self, question: PeerRequest, bound: Duration) -> Result<A, TransportError> {
        Ok(decode(&self.answer(question, bound).await?)?)
    }

    /// Returns the feature level of the peer's program, which is the first byte of each of its messages. With an
    /// envelope, only the disk that it names answers. A new disk can't check envelopes yet, so it is asked without one.
    pub async fn feature_level(&self, envelope: Option<Envelope>, bound: Duration) -> Result<u8, TransportError> {
        let question = match envelope {
            Some(envelope) => PeerRequest::Modules { envelope, wanted: Vec::new(), all: false },
            None => PeerRequest::Clock,
        };
        let answer = self.answer(question, bound).await?;
        answer.first().copied().ok_or_else(|| TransportError::Malformed("an empty answer".into()))
    }

    /// Introduces this starting node, and asks what the peer remembers of its disk.
    pub async fn hello(&self, hello: &Hello, bound: Duration) -> Result<HelloAnswer, TransportError> {
        self.ask(PeerRequest::Hello(hello.clone()), bound).await
    }

    /// Asks which of these nodes the peer can't reach, and why.
    pub async fn find_unreachable(
        &self,
        nodes: Vec<FoundingNode>,
        bound: Duration,
    ) -> Result<Vec<String>, TransportError> {
        self.ask(PeerRequest::Reach(nodes), bound).await
    }

    /// Asks the peer to accept a disk as a member of its cluster.
    pub async fn join(&self, join: &Join, bound: Duration) -> Result<JoinAnswer, TransportError> {
        self.ask(PeerRequest::Join(join.clone()), bound).await
    }

    /// Opens a replication stream. The answers arrive in the order of `requests`, encoded for [`decode`]. The stream
    /// ends if an answer is overdue for seconds.
    pub async fn append(
        &self,
        envelope: Envelope,
        requests: impl Stream<Item = Frame> + Send + 'static,
        bound: Duration,
    ) -> Result<BoxStream<'static, Result<Bytes, TransportError>>, TransportError> {
        let due = AnswerWatchdog::default();
        let requests = due.count(requests).boxed();
        let answers = within(bound, self.open(PeerRequest::Append(envelope), requests)).await?;
        Ok(due.answers(answers.map(|answer| answer.map_err(Into::into)).boxed()))
    }

    /// Opens a stream of messages that have no answers. The returned future completes when the stream ends, with the
    /// reason.
    pub async fn messages(
        &self,
        envelope: Envelope,
        messages: impl Stream<Item = Frame> + Send + 'static,
        bound: Duration,
    ) -> Result<BoxFuture<'static, TransportError>, TransportError> {
        let mut answers = within(bound, self.open(PeerRequest::Messages(envelope), messages.boxed())).await?;
        let ended = async move {
            match answers.message().await {
                Ok(_) => TransportError::Unreachable("the peer closed the stream".into()),
                Err(status) => status.into(),
            }
        };
        Ok(ended.boxed())
    }

    /// Sends a request that the strategy defines, in its own encoding.
    pub async fn strategy<A: DeserializeOwned>(
        &self,
        envelope: Envelope,
        question: Bytes,
        bound: Duration,
    ) -> Result<A, TransportError> {
        self.ask(PeerRequest::Strategy(envelope, Payload(question)), bound).await
    }

    /// Forwards clients' entries to the primary. After an error, it is unknown whether they were proposed.
    pub async fn propose(
        &self,
        envelope: Envelope,
        entries: Vec<Bytes>,
        bound: Duration,
    ) -> Result<ForwardResult, TransportError> {
        self.ask(PeerRequest::Propose(envelope, entries.into_iter().map(Payload).collect()), bound).await
    }

    /// Asks the primary for the log index that a linearizable read must see. Returns None if the group doesn't confirm
    /// the peer as primary.
    pub async fn read_index(&self, envelope: Envelope, bound: Duration) -> Result<Option<LogIndex>, TransportError> {
        self.ask(PeerRequest::ReadIndex(envelope), bound).await
    }

    /// Delivers ephemeral pushes to the peer's subscribers. Each push has a target and a payload.
    pub async fn deliver_pushes(
        &self,
        envelope: Envelope,
        pushes: Vec<([u8; 16], Bytes)>,
        bound: Duration,
    ) -> Result<(), TransportError> {
        let pushes = pushes.into_iter().map(|(to, payload)| (to, Payload(payload))).collect();
        self.ask(PeerRequest::Deliver(envelope, pushes), bound).await
    }

    /// Fetches an image of at least position `at_least`. If the peer still has the image with the manifest `known`, the
    /// transfer continues at `offset`. With `not_of_primary`, the peer refuses if it is the primary.
    pub async fn fetch_image(
        &self,
        history: (ClusterId, Lineage),
        at_least: Position,
        known: Option<Bytes>,
        offset: u64,
        not_of_primary: bool,
    ) -> Result<ImageStream, TransportError> {
        let known = known.map(Payload);
        let question = PeerRequest::FetchImage { history, at_least, known, offset, not_of_primary };
        Ok(ImageStream(within(PART_MAX, self.open(question, stream::empty().boxed())).await?))
    }

    /// Reads entries from the peer's log called `log`, if that contains the entry at `anchor`.
    pub async fn fetch_log(
        &self,
        history: (ClusterId, Lineage),
        log: &str,
        entries: Range<LogIndex>,
        anchor: Position,
        bound: Duration,
    ) -> Result<LogEntries, TransportError> {
        self.ask(PeerRequest::FetchLog { history, log: log.to_owned(), entries, anchor }, bound).await
    }

    /// Asks for the position of the last entry in the peer's log called `log`.
    pub async fn log_end(
        &self,
        history: (ClusterId, Lineage),
        log: &str,
        bound: Duration,
    ) -> Result<Option<Position>, TransportError> {
        self.ask(PeerRequest::LogEnd { history, log: log.to_owned() }, bound).await
    }

    /// Asks for the digests of the peer's machine at these indexes. The peer also keeps its digests at the indexes
    /// `kept` for later requests.
    pub async fn digests(
        &self,
        history: (ClusterId, Lineage),
        indexes: &[LogIndex],
        kept: &[LogIndex],
        bound: Duration,
    ) -> Result<DigestsAnswer, TransportError> {
        self.ask(PeerRequest::Digests { history, indexes: indexes.to_vec(), kept: kept.to_vec() }, bound).await
    }

    /// Asks for the wall clock of the peer's host, in microseconds since 1970.
    pub async fn clock(&self, bound: Duration) -> Result<i64, TransportError> {
        self.ask(PeerRequest::Clock, bound).await
    }

    /// Asks for the state of the `wanted` modules at the peer, and with `all` also for that of all its other modules.
    /// The peer starts to fetch and check the wanted ones.
    pub async fn modules(
        &self,
        envelope: Envelope,
        wanted: &[ModuleHash],
        all: bool,
        bound: Duration,
    ) -> Result<Vec<ModuleStatus>, TransportError> {
        self.ask(PeerRequest::Modules { envelope, wanted: wanted.to_vec(), all }, bound).await
    }

    /// Asks the primary to make sure that a module is ready on enough replicas. The primary may wait for them as long
    /// as `wait`. Returns None if the peer isn't the primary.
    pub async fn prepare_module(
        &self,
        envelope: Envelope,
        module: ModuleHash,
        wait: Duration,
    ) -> Result<Option<PreparationStatus>, TransportError> {
        self.ask(PeerRequest::PrepareModule { envelope, module, wait }, wait + Duration::from_secs(1)).await
    }

    /// Asks how many bytes of memory the peer has free for a swap of modules.
    pub async fn free_memory(&self, envelope: Envelope, bound: Duration) -> Result<u64, TransportError> {
        self.ask(PeerRequest::FreeMemory(envelope), bound).await
    }

    /// Fetches a module of at most `bytes_max` bytes. The caller must check its hash.
    pub async fn fetch_module(&self, hash: ModuleHash, bytes_max: usize) -> Result<Bytes, TransportError> {
        let mut parts = within(PART_MAX, self.open(PeerRequest::FetchModule(hash), stream::empty().boxed())).await?;
        let mut module = BytesMut::new();
        while let Some(part) = within(PART_MAX, parts.message()).await? {
            let Payload(part) = decode(&part)?;
            if module.len() + part.len() > bytes_max {
                return Err(TransportError::Malformed(format!("the module has more than {bytes_max} bytes")));
            }
            module.extend_from_slice(&part);
        }
        Ok(module.freeze())
    }
}

/// An image that is being received.
#[derive(Debug)]
pub struct ImageStream(Streaming<Bytes>);

impl ImageStream {
    /// Returns the next part, or None at the end.
    ///
    /// # Errors
    /// If the connection breaks, or the next part doesn't arrive within ten seconds.
    pub async fn next(&mut self) -> Result<Option<ImagePart>, TransportError> {
        let part = within(PART_MAX, self.0.message()).await?;
        Ok(part.map(|part| decode(&part)).transpose()?)
    }
}
