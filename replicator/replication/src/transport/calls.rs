//! A method for each [`PeerRequest`].
//!
//! A method's `bound` is how long the peer may work on the request. The [`channel`](super::channel) adds the time for
//! the way there and back.

use std::{ops::Range, time::Duration};

use bytes::{Bytes, BytesMut};
use futures::{FutureExt, Stream, StreamExt, future::BoxFuture, stream};
use replicator_types::{ClusterId, Lineage, LogIndex, ModuleHash, Position};
use serde::de::DeserializeOwned;
use tonic::Streaming;

use super::{
    BatchOrder, DigestsAnswer, Envelope, ForwardResult, FoundingNode, Frame, Hello, HelloAnswer, ImagePart, Join,
    JoinAnswer, Lane, LogEntries, ModuleStatus, Payload, PeerChannel, PeerRequest, PreparationStatus, TransportError,
    channel::Call, decode,
};
use crate::{Member, Placement};

/// How long a peer may take to read the next part of an image or a module. Counts from the last byte that arrived.
const PART_MAX: Duration = Duration::from_secs(10);
/// How long a primary may work on its last round of questions about a module, whose calls end by themselves.
const LAST_ROUND_MAX: Duration = Duration::from_secs(10);

impl PeerChannel {
    /// Sends a request that has a single answer, and returns that in encoded form.
    async fn answer(&self, question: PeerRequest, bound: Duration) -> Result<Bytes, TransportError> {
        let call = self.call(match question {
            PeerRequest::Propose(..)
            | PeerRequest::ProposeInOrder(..)
            | PeerRequest::Deliver(..)
            | PeerRequest::FetchLog { .. } => Lane::Bulk,
            _ => Lane::Control,
        });
        call.within(bound, call.answer(question).boxed()).await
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
        let question = match join.placement {
            Placement::Ordinary => PeerRequest::Join(join.clone()),
            placement => PeerRequest::PlacedJoin(join.clone(), placement),
        };
        self.ask(question, bound).await
    }

    /// Asks for the present members of the cluster with this `history`. None if the peer is out of touch with a primary.
    pub async fn members(
        &self,
        history: (ClusterId, Lineage),
        bound: Duration,
    ) -> Result<Option<Vec<Member>>, TransportError> {
        self.ask(PeerRequest::Members(history), bound).await
    }

    /// Asks the primary to transfer its role to this node. The inner error is the primary's reason for a refusal.
    pub async fn claim_primary(
        &self,
        envelope: Envelope,
        flush_latency: Duration,
        bound: Duration,
    ) -> Result<Result<(), String>, TransportError> {
        self.ask(PeerRequest::ClaimPrimary { envelope, flush_latency }, bound).await
    }

    /// Opens a stream of messages that have no answers. The returned future completes when the stream ends, with the
    /// reason.
    pub async fn messages(
        &self,
        envelope: Envelope,
        lane: Lane,
        messages: impl Stream<Item = Frame> + Send + 'static,
        bound: Duration,
    ) -> Result<BoxFuture<'static, TransportError>, TransportError> {
        let call = self.call(lane);
        let mut answers = call.within(bound, call.open(PeerRequest::Messages(envelope), messages.boxed())).await?;
        let ended = async move {
            tokio::select! {
                answer = answers.message() => match answer {
                    Ok(_) => TransportError::Unreachable("the peer closed the stream".into()),
                    Err(status) => status.into(),
                },
                error = call.wait_for_outage() => error,
                error = call.watch_replaced_connection(), if lane == Lane::Control => error,
                error = call.watch_quiet_connection(), if lane == Lane::Bulk => error,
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

    /// Like [`Self::propose`], for calls that overlap. Also returns the last index of the primary's log.
    pub async fn propose_in_order(
        &self,
        envelope: Envelope,
        order: BatchOrder,
        entries: Vec<Bytes>,
        bound: Duration,
    ) -> Result<(ForwardResult, LogIndex), TransportError> {
        self.ask(PeerRequest::ProposeInOrder(envelope, order, entries.into_iter().map(Payload).collect()), bound).await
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
        let call = self.call(Lane::Bulk);
        let parts = call.within(PART_MAX, call.open(question, stream::empty().boxed())).await?;
        Ok(ImageStream { call, parts })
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
        self.ask(PeerRequest::PrepareModule { envelope, module, wait }, wait + LAST_ROUND_MAX).await
    }

    /// Asks how many bytes of memory the peer has free for a swap of modules.
    pub async fn free_memory(&self, envelope: Envelope, bound: Duration) -> Result<u64, TransportError> {
        self.ask(PeerRequest::FreeMemory(envelope), bound).await
    }

    /// Fetches a module of at most `bytes_max` bytes. The caller must check its hash.
    pub async fn fetch_module(&self, hash: ModuleHash, bytes_max: usize) -> Result<Bytes, TransportError> {
        let call = self.call(Lane::Bulk);
        let mut parts =
            call.within(PART_MAX, call.open(PeerRequest::FetchModule(hash), stream::empty().boxed())).await?;
        let mut module = BytesMut::new();
        while let Some(part) = call.within(PART_MAX, parts.message()).await? {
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
pub struct ImageStream {
    call: Call,
    parts: Streaming<Bytes>,
}

impl ImageStream {
    /// Returns the next part, or None at the end.
    ///
    /// # Errors
    /// If the connection breaks, or no byte arrives for ten seconds.
    pub async fn next(&mut self) -> Result<Option<ImagePart>, TransportError> {
        let part = self.call.within(PART_MAX, self.parts.message()).await?;
        Ok(part.map(|part| decode(&part)).transpose()?)
    }
}
