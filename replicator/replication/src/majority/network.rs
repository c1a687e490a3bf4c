//! Sends openraft's requests to the peers.

use std::{
    iter,
    sync::{Mutex, PoisonError},
    task::{Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use futures::{
    Stream, StreamExt,
    stream::{self, BoxStream},
};
use openraft::{
    OptionalSend, RaftNetworkFactory,
    alias::{SnapshotOf, VoteOf},
    base::{BoxFuture, BoxStream as RaftStream},
    errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable},
    network::{Backoff, NetBackoff, NetSnapshot, NetStreamAppend, NetTransferLeader, NetVote, RPCOption},
    raft::{
        SnapshotResponse, StreamAppendResult, TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
    },
};
use replicator_types::{DiskId, codec};
use serde::de::DeserializeOwned;
use tokio::{sync::mpsc, time::Instant};
use tokio_stream::wrappers::ReceiverStream;

use super::{
    confirming::Confirmations,
    elections::{Elections, VOTE_MAX},
    encoding,
    notices::{self, Append, ForwardedRequests},
    timing::answer_max,
    types::{Address, RaftRequest, TypeConfig, position},
};
use crate::transport::{self, Envelope, Frame, PeerChannel, Peers, TransportError};

/// The time-out for opening a replication stream, including the connection to a distant peer.
const OPEN_MAX: Duration = Duration::from_secs(1);

/// The delay between attempts to replicate to a failing peer. openraft's own delay grows to a second, and also applies
/// when the peer answers again. If another peer has failed by then, nothing would be committed for that long.
const RETRY: Duration = Duration::from_millis(50);

/// How long one call waits for a peer that is fetching an image. After that, openraft repeats the call, and the peer
/// continues its transfer.
const INSTALL_MAX: Duration = Duration::from_secs(60);

/// A peer counts as reachable again after answering for this long, so that an unstable one is logged only once.
const STEADY: Duration = Duration::from_secs(5);

type Rpc<T> = Result<T, RPCError<TypeConfig>>;

/// Creates links to peers.
#[derive(Clone)]
pub(super) struct Links {
    pub(super) peers: Peers,
    /// Names this replica as the sender. Each link fills in the receiver.
    pub(super) envelope: Envelope,
    pub(super) forwarded: ForwardedRequests,
    pub(super) confirmations: Confirmations,
    pub(super) elections: Elections,
}

impl RaftNetworkFactory<TypeConfig> for Links {
    type Network = Link;

    async fn new_client(&mut self, target: DiskId, address: &Address) -> Link {
        Link {
            address: address.clone(),
            links: Self { envelope: Envelope { to: target, ..self.envelope }, ..self.clone() },
            heartbeats: false,
            exchange: None,
            silent: None,
        }
    }

    async fn new_heartbeat_client(&mut self, target: DiskId, address: &Address) -> Link {
        Link { heartbeats: true, ..self.new_client(target, address).await }
    }
}

/// Sends the calls of one openraft task to one peer.
pub(super) struct Link {
    /// The peer's addresses in the membership when this link was created.
    address: Address,
    links: Links,
    /// Whether the link carries heartbeats, which are sent one at a time on a stream that stays open.
    heartbeats: bool,
    /// The stream for heartbeats, if it is open.
    exchange: Option<RequestStream>,
    /// When the peer last failed to answer, if it was logged as silent.
    silent: Option<Instant>,
}

/// An open stream on which each request waits for its answer. Used for heartbeats.
struct RequestStream {
    requests: mpsc::Sender<Frame>,
    /// Never contended: the mutex is only there because openraft requires a network to be `Sync`.
    answers: Mutex<BoxStream<'static, Result<Bytes, TransportError>>>,
}

fn unreachable(error: &TransportError) -> RPCError<TypeConfig> {
    RPCError::Unreachable(Unreachable::new(error))
}

fn network(error: &TransportError) -> RPCError<TypeConfig> {
    match error {
        TransportError::Unreachable(_) => unreachable(error),
        _ => RPCError::Network(NetworkError::new(error)),
    }
}

/// Decodes the answer to a request on the replication stream.
fn appended(answer: Result<Bytes, TransportError>) -> Rpc<StreamAppendResult<TypeConfig>> {
    answer.and_then(|answer| Ok(transport::decode(&answer)?)).map_err(|error| network(&error))
}

/// Ends the requests of a replication stream after one that has no entries, although committed ones follow.
///
/// After an error, openraft may resume an earlier order to replicate, whose entries were purged meanwhile. It then sends
/// empty requests for ever, and the follower gets nothing more. It looks for a newer order only when a stream ends.
fn until_stuck(mut requests: impl Stream<Item = Append> + Unpin) -> impl Stream<Item = Append> + Unpin {
    let mut is_stuck = false;
    stream::poll_fn(move |context| {
        if is_stuck {
            return Poll::Ready(None);
        }
        let request = ready!(requests.poll_next_unpin(context));
        is_stuck =
            request.as_ref().is_some_and(|sent| sent.entries.is_empty() && sent.leader_commit > sent.prev_log_id);
        Poll::Ready(request)
    })
}

impl Link {
    fn channel(&self) -> Result<PeerChannel, TransportError> {
        self.links.peers.member(self.links.envelope.to, &self.address.peer)
    }

    async fn ask<A: DeserializeOwned>(&self, question: RaftRequest, bound: Duration) -> Result<A, TransportError> {
        let channel = self.channel()?;
        channel.strategy(self.links.envelope, codec::encode(&question).into(), bound).await
    }

    /// Sends a request on the stream for heartbeats, and returns the answer. Opens the stream first if necessary. Any
    /// failure closes it.
    async fn exchange(&mut self, request: Frame) -> Result<Bytes, TransportError> {
        let closed = || TransportError::Unreachable("the peer closed the stream".into());
        let mut exchange = match self.exchange.take() {
            Some(exchange) => {
                exchange.requests.send(request).await.map_err(|_| closed())?;
                exchange
            }
            None => {
                let channel = self.channel()?;
                let (requests, outgoing) = mpsc::channel(1);
                // Send the request before the stream is open: with a distant peer, there is only time for one round
                // trip.
                requests.send(request).await.map_err(|_| closed())?;
                let answers = channel.append(self.links.envelope, ReceiverStream::new(outgoing), OPEN_MAX).await?;
                RequestStream { requests, answers: Mutex::new(answers) }
            }
        };
        let answers = exchange.answers.get_mut().unwrap_or_else(PoisonError::into_inner);
        let answer = answers.next().await.ok_or_else(closed)??;
        self.exchange = Some(exchange);
        Ok(answer)
    }

    /// Sends a heartbeat and returns its answer. openraft gives up waiting after `bound`.
    async fn beat(&mut self, request: Append, bound: Duration) -> Rpc<StreamAppendResult<TypeConfig>> {
        let bound = answer_max(bound);
        let (term, reads) = (request.vote.leader_id.term, self.links.confirmations.reads());
        let answer = tokio::time::timeout(bound, self.exchange(encoding::frame(request))).await;
        let late = || {
            TransportError::Unreachable(format!(
                "no answer within {} ms; if the way to it takes that long, raise `heartbeat_ms` below `[timing]`",
                bound.as_millis()
            ))
        };
        let answer = answer.unwrap_or_else(|_| Err(late()));
        match &answer {
            Ok(_) if self.silent.is_some_and(|last| last.elapsed() > STEADY) => {
                tracing::info!(node = self.address.node, "answers again");
                self.silent = None;
            }
            Ok(_) => {}
            Err(error) => {
                if self.silent.replace(Instant::now()).is_none() {
                    tracing::warn!(node = self.address.node, %error, "doesn't answer");
                }
            }
        }
        let answer = appended(answer)?;
        match answer {
            Ok(_) => self.links.confirmations.answered(self.links.envelope.to, term, reads),
            Err(_) => self.exchange = None, // The receiver ends a stream after its first error.
        }
        Ok(answer)
    }
}

impl NetStreamAppend<TypeConfig> for Link {
    /// Takes the first request before connecting. openraft delays requests to a failing peer; if the connection failed
    /// without taking one, it would be retried in a tight loop.
    fn stream_append<'s, S>(
        &'s mut self,
        mut input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Rpc<RaftStream<'s, Rpc<StreamAppendResult<TypeConfig>>>>>
    where
        S: Stream<Item = Append> + OptionalSend + Unpin + 'static,
    {
        Box::pin(async move {
            let Some(first) = input.next().await else { return Ok(Box::pin(stream::empty()) as RaftStream<'s, _>) };
            if self.heartbeats {
                let answer = self.beat(first, option.hard_ttl()).await?; // openraft sends one heartbeat at a time.
                return Ok(Box::pin(stream::iter([Ok(answer)])) as RaftStream<'s, _>);
            }
            let Links { envelope, forwarded, confirmations, .. } = &self.links;
            let (mut sent, mut answered) = confirmations.in_order(envelope.to, first.vote.leader_id.term);
            let requests = notices::merge_notices(until_stuck(stream::iter([first]).chain(input)), forwarded);
            let requests = requests.inspect(move |_| sent()).map(encoding::frame);
            let channel = self.channel().map_err(|error| unreachable(&error))?;
            let answers = channel.append(*envelope, requests, OPEN_MAX).await;
            let answers = answers.map_err(|error| network(&error))?.map(appended);
            Ok(Box::pin(answers.inspect(move |answer| {
                if let Ok(Ok(_)) = answer {
                    answered();
                }
            })) as RaftStream<'s, _>)
        })
    }
}

impl NetBackoff<TypeConfig> for Link {
    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(iter::repeat(RETRY)))
    }
}

impl NetVote<TypeConfig> for Link {
    /// Waits as long as the peer's disk needs for its vote. `option` has openraft's time limit, which ignores disks.
    async fn vote(&mut self, request: VoteRequest<TypeConfig>, _option: RPCOption) -> Rpc<VoteResponse<TypeConfig>> {
        let _awaited = self.links.elections.await_vote(&request, self.links.envelope.to);
        self.ask(RaftRequest::Vote(request), VOTE_MAX).await.map_err(|error| network(&error))
    }

    async fn pre_vote(&mut self, request: VoteRequest<TypeConfig>, option: RPCOption) -> Rpc<VoteResponse<TypeConfig>> {
        let vote = request.vote;
        let answer = self.ask(RaftRequest::PreVote(request), option.hard_ttl()).await;
        let answer = answer.map_err(|error| network(&error))?;
        self.links.elections.record_pre_vote_answer(&vote, self.links.envelope.to);
        Ok(answer)
    }
}

impl NetSnapshot<TypeConfig> for Link {
    type SnapshotData = ();

    /// Tells the peer to fetch an image. If the call is repeated, the peer continues its transfer.
    async fn full_snapshot(
        &mut self,
        vote: VoteOf<TypeConfig>,
        snapshot: SnapshotOf<TypeConfig, ()>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let at = snapshot.meta.last_log_id.as_ref().map(position).unwrap_or_default();
        let membership = snapshot.meta.last_membership.membership().clone();
        tokio::select! {
            answer = self.ask(RaftRequest::Install(vote, at, membership), INSTALL_MAX) => {
                answer.map_err(|error| StreamingError::Unreachable(Unreachable::new(&error)))
            }
            closed = cancel => Err(closed.into()),
        }
    }
}

impl NetTransferLeader<TypeConfig> for Link {
    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Rpc<TransferLeaderResponse<TypeConfig>> {
        let sent: Result<(), _> = self.ask(RaftRequest::Transfer(request), option.hard_ttl()).await;
        sent.map(Ok).map_err(|error| network(&error))
    }
}
