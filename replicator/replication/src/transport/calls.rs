//! A client method for each [`PeerRequest`].
//!
//! A method's `bound` is its timeout for the peer's processing. The [`channel`](super::channel) adds an allowance for
//! network latency.

use std::{ops::Range, time::Duration};

use bytes::{Bytes, BytesMut};
use futures::{FutureExt, Stream, StreamExt, future::BoxFuture, stream};
use replicator_types::{ClusterId, Lineage, LogIndex, ModuleHash, Position};
use serde::de::DeserializeOwned;
use tonic::Streaming;

use super::{
    BatchOrder, DigestsAnswer, Envelope, ForwardResult, FoundingNode, Frame, Hello, HelloAnswer, ImagePart, Invitation,
    Join, JoinAnswer, Lane, LogEntries, ModuleStatus, Payload, PeerChannel, PeerRequest, PreparationStatus,
    TransportError, channel::Call, decode,
};
use crate::{Member, Placement};

/// Timeout for the next chunk of an image or a module, counted from the last received byte.
const PART_MAX: Duration = Duration::from_secs(10);
/// Added to the timeout of `PrepareModule`, because the primary may start a last round of RPCs to the replicas just
/// before its wait ends.
const LAST_ROUND_MAX: Duration = Duration::from_secs(10);

impl PeerChannel {
    /// Makes a unary RPC on the lane that suits its size, and returns the encoded response.
    async fn answer(&self, question: PeerRequest, bound: Duration) -> Result<Bytes, TransportError> {
        let call = self.call(match question {
            PeerRequest::ProposeInOrder(..) | PeerRequest::Deliver(..) | PeerRequest::FetchLog { .. } => Lane::Bulk,
            _ => Lane::Control,
        });
        call.within(bound, call.answer(question).boxed()).await
    }

    /// Makes a unary RPC, and decodes the response.
    async fn ask<A: DeserializeOwned>(&self, question: PeerRequest, bound: Duration) -> Result<A, TransportError> {
        Ok(decode(&self.answer(question, bound).await?)?)
    }

    /// Returns the peer's feature level, read from the first byte of a response. With an `envelope`, only the named
    /// replica responds, and it reports 0 while it holds an upgrade. Pass `None` for a new node, which can't check
    /// envelopes yet.
    pub async fn feature_level(&self, envelope: Option<Envelope>, bound: Duration) -> Result<u8, TransportError> {
        let question = match envelope {
            Some(envelope) => PeerRequest::Modules { envelope, wanted: Vec::new(), all: false },
            None => PeerRequest::Clock,
        };
        let answer = self.answer(question, bound).await?;
        answer.first().copied().ok_or_else(|| TransportError::Malformed("an empty answer".into()))
    }

    /// Announces this starting node, and returns what the peer remembers about its replica id (safety rule 2).
    pub async fn hello(&self, hello: &Hello, bound: Duration) -> Result<HelloAnswer, TransportError> {
        self.ask(PeerRequest::Hello(hello.clone()), bound).await
    }

    /// Asks the peer which of `nodes` it can't reach, and why.
    pub async fn find_unreachable(
        &self,
        nodes: Vec<FoundingNode>,
        bound: Duration,
    ) -> Result<Vec<String>, TransportError> {
        self.ask(PeerRequest::Reach(nodes), bound).await
    }

    /// Asks the peer to accept a replica as a member of its cluster.
    pub async fn join(&self, join: &Join, bound: Duration) -> Result<JoinAnswer, TransportError> {
        let question = match join.placement {
            Placement::Ordinary => PeerRequest::Join(join.clone()),
            placement => PeerRequest::PlacedJoin(join.clone(), placement),
        };
        self.ask(question, bound).await
    }

    /// Tells the peer to join this node's cluster, and returns the response that the peer has got.
    pub async fn invite(&self, invitation: Invitation, bound: Duration) -> Result<JoinAnswer, TransportError> {
        self.ask(PeerRequest::Invite(invitation), bound).await
    }

    /// Returns the current members of the cluster `history`. `None` if the peer's view may be stale, or is of another
    /// history.
    pub async fn members(
        &self,
        history: (ClusterId, Lineage),
        bound: Duration,
    ) -> Result<Option<Vec<Member>>, TransportError> {
        self.ask(PeerRequest::Members(history), bound).await
    }

    /// Opens a one-way stream of `messages`. The returned future completes with the reason when the stream ends.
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

    /// Makes an RPC that a strategy or the steward defines. `question` is already encoded.
    pub async fn strategy<A: DeserializeOwned>(
        &self,
        envelope: Envelope,
        question: Bytes,
        bound: Duration,
    ) -> Result<A, TransportError> {
        self.ask(PeerRequest::Strategy(envelope, Payload(question)), bound).await
    }

    /// Forwards clients' entries to the primary. After an error, they may or may not have been proposed.
    /// Also returns the last index of the primary's log.
    pub async fn propose_in_order(
        &self,
        envelope: Envelope,
        order: BatchOrder,
        entries: Vec<Bytes>,
        bound: Duration,
    ) -> Result<(ForwardResult, LogIndex), TransportError> {
        self.ask(PeerRequest::ProposeInOrder(envelope, order, entries.into_iter().map(Payload).collect()), bound).await
    }

    /// Asks the primary for the read index of a linearizable read. `None` if the peer can't confirm its leadership.
    pub async fn read_index(&self, envelope: Envelope, bound: Duration) -> Result<Option<LogIndex>, TransportError> {
        self.ask(PeerRequest::ReadIndex(envelope), bound).await
    }

    /// Delivers ephemeral pushes (messages that queries emit) to the peer's subscribers, as `(target, payload)`.
    pub async fn deliver_pushes(
        &self,
        envelope: Envelope,
        pushes: Vec<([u8; 16], Bytes)>,
        bound: Duration,
    ) -> Result<(), TransportError> {
        let pushes = pushes.into_iter().map(|(to, payload)| (to, Payload(payload))).collect();
        self.ask(PeerRequest::Deliver(envelope, pushes), bound).await
    }

    /// Starts to download an image (a snapshot) at or after `at_least`. If the peer still has the image with the
    /// manifest `known`, the download resumes at `offset`. With `not_of_primary`, a primary rejects the request.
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

    /// Makes the peer take an image, unless it has one at or after `at_least`. With `not_of_primary`, a primary rejects
    /// the request.
    pub async fn take_image(
        &self,
        history: (ClusterId, Lineage),
        at_least: Position,
        not_of_primary: bool,
        bound: Duration,
    ) -> Result<(), TransportError> {
        self.ask(PeerRequest::TakeImage { history, at_least, not_of_primary }, bound).await
    }

    /// Reads `entries` from the peer's log named `log`, provided that this log contains the position `anchor`.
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

    /// Returns the position of the last entry in the peer's log named `log`.
    pub async fn log_end(
        &self,
        history: (ClusterId, Lineage),
        log: &str,
        bound: Duration,
    ) -> Result<Option<Position>, TransportError> {
        self.ask(PeerRequest::LogEnd { history, log: log.to_owned() }, bound).await
    }

    /// Returns the peer's state machine digests at `indexes`. The peer also retains its digests at the indexes `kept`
    /// for later requests.
    pub async fn digests(
        &self,
        history: (ClusterId, Lineage),
        indexes: &[LogIndex],
        kept: &[LogIndex],
        bound: Duration,
    ) -> Result<DigestsAnswer, TransportError> {
        self.ask(PeerRequest::Digests { history, indexes: indexes.to_vec(), kept: kept.to_vec() }, bound).await
    }

    /// Returns the peer's wall clock, in microseconds since the Unix epoch.
    pub async fn clock(&self, bound: Duration) -> Result<i64, TransportError> {
        self.ask(PeerRequest::Clock, bound).await
    }

    /// Returns the peer's status of the `wanted` modules and, with `all`, of its other modules. The peer starts to
    /// download and validate the `wanted` modules.
    pub async fn modules(
        &self,
        envelope: Envelope,
        wanted: &[ModuleHash],
        all: bool,
        bound: Duration,
    ) -> Result<Vec<ModuleStatus>, TransportError> {
        self.ask(PeerRequest::Modules { envelope, wanted: wanted.to_vec(), all }, bound).await
    }

    /// Asks the primary to get `module` ready on enough replicas, waiting up to `wait` for them. `None` if the peer
    /// isn't the primary.
    pub async fn prepare_module(
        &self,
        envelope: Envelope,
        module: ModuleHash,
        wait: Duration,
    ) -> Result<Option<PreparationStatus>, TransportError> {
        self.ask(PeerRequest::PrepareModule { envelope, module, wait }, wait + LAST_ROUND_MAX).await
    }

    /// Returns how many bytes of memory the peer has free for a module swap.
    pub async fn free_memory(&self, envelope: Envelope, bound: Duration) -> Result<u64, TransportError> {
        self.ask(PeerRequest::FreeMemory(envelope), bound).await
    }

    /// Downloads a module of at most `bytes_max` bytes. The caller must verify its hash.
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

/// An image download in progress.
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
