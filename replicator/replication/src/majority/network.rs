//! Implements openraft's network traits on top of the peer [`transport`].

use std::{
    iter,
    sync::{Arc, OnceLock},
    time::Duration,
};

use bytes::Bytes;
use futures::{Stream, StreamExt, stream};
use openraft::{
    OptionalSend, RaftNetworkFactory,
    alias::{SnapshotOf, VoteOf, WatchReceiverOf},
    async_runtime::watch::WatchReceiver as _,
    base::{BoxFuture, BoxStream as RaftStream},
    errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable},
    metrics::RaftServerMetrics,
    network::{Backoff, NetBackoff, NetSnapshot, NetStreamAppend, NetTransferLeader, NetVote, RPCOption},
    raft::{
        AppendResult, SnapshotResponse, StreamAppendResult, TransferLeaderRequest, TransferLeaderResponse, VoteRequest,
        VoteResponse,
    },
};
use replicator_types::{DiskId, codec, is_planted};
use serde::de::DeserializeOwned;

use super::{
    confirming::Confirmations,
    elections::{Elections, VOTE_MAX},
    encoding,
    heartbeats::{Followers, HeartbeatSender},
    notices::{self, Append, ForwardedRequests},
    probing::VoterLogs,
    timing::Limits,
    types::{Address, RaftRequest, TypeConfig, position},
};
use crate::transport::{self, Envelope, Lane, PeerChannel, Peers, TransportError};

/// Constant backoff between attempts to replicate to a failing peer. openraft's default grows to a second, which also
/// delays a peer that has recovered. If the quorum needs that peer, commits would stall for that long.
pub(super) const RETRY: Duration = Duration::from_millis(50);

/// Timeout of one `Install` RPC, during which the peer downloads an image (a snapshot). openraft then retries, and the
/// peer resumes its download.
const INSTALL_MAX: Duration = Duration::from_secs(60);

type Rpc<T> = Result<T, RPCError<TypeConfig>>;

/// openraft's network factory, and the state that all of its [`Link`]s share.
#[derive(Clone)]
pub(super) struct Links {
    pub(super) peers: Peers,
    /// The header of outgoing messages. Each [`Link`] fills in the receiver.
    pub(super) envelope: Envelope,
    pub(super) forwarded: ForwardedRequests,
    pub(super) confirmations: Confirmations,
    pub(super) elections: Elections,
    pub(super) followers: Followers,
    pub(super) limits: Limits,
    pub(super) voter_logs: VoterLogs,
    /// openraft's metrics, for the committed and the effective membership. Set once Raft has started.
    pub(super) metrics: Arc<OnceLock<WatchReceiverOf<TypeConfig, RaftServerMetrics<TypeConfig>>>>,
}

impl RaftNetworkFactory<TypeConfig> for Links {
    type Network = Link;

    async fn new_client(&mut self, target: DiskId, address: &Address) -> Link {
        let links = Self { envelope: Envelope { to: target, ..self.envelope }, ..self.clone() };
        Link { to: Destination { address: address.clone(), links }, heartbeats: None }
    }

    async fn new_heartbeat_client(&mut self, target: DiskId, address: &Address) -> Link {
        let link = self.new_client(target, address).await;
        Link { heartbeats: Some(HeartbeatSender::start(&link.to)), ..link }
    }
}

/// The RPC client of one openraft task for one peer.
pub(super) struct Link {
    to: Destination,
    /// `Some` if openraft uses this link for heartbeats.
    heartbeats: Option<HeartbeatSender>,
}

/// The peer to which a [`Link`] sends.
#[derive(Clone)]
pub(super) struct Destination {
    /// The peer's addresses in the membership when the link was created.
    pub(super) address: Address,
    pub(super) links: Links,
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

/// Decodes a follower's response on the replication stream.
fn appended(answer: Result<Bytes, TransportError>) -> Rpc<AppendResult<TypeConfig>> {
    let answer = answer.and_then(|answer| Ok(transport::decode::<StreamAppendResult<TypeConfig>>(&answer)?));
    Ok(answer.map_err(|error| network(&error))?.map_err(Into::into))
}

impl Destination {
    pub(super) const fn disk(&self) -> DiskId {
        self.links.envelope.to
    }

    pub(super) fn channel(&self) -> Result<PeerChannel, TransportError> {
        self.links.peers.member(self.links.envelope.to, &self.address.peer)
    }

    /// Fails if the peer is a learner whose addition is uncommitted, which the next leader may undo. A new replica's
    /// log thus stays empty until its addition commits. So if a replica that has heard from a leader isn't a member, it
    /// was removed or replaced.
    fn check_added(&self) -> Result<(), TransportError> {
        let is_added = self.links.metrics.get().is_some_and(|metrics| {
            let now = metrics.borrow_watched();
            now.committed_membership_config.membership().get_node(&self.disk()).is_some()
                || now.membership_config.membership().voter_ids().any(|voter| voter == self.disk())
        });
        if is_added { Ok(()) } else { Err(TransportError::Unreachable("its addition isn't committed yet".into())) }
    }

    async fn ask<A: DeserializeOwned>(&self, question: RaftRequest, bound: Duration) -> Result<A, TransportError> {
        let channel = self.channel()?;
        channel.strategy(self.links.envelope, codec::encode(&question).into(), bound).await
    }
}

impl NetStreamAppend<TypeConfig> for Link {
    /// Takes the first request from `input` before connecting, because openraft applies its backoff inside `input`.
    /// Failing earlier would cause retries in a tight loop.
    fn stream_append<'s, S>(
        &'s mut self,
        mut input: S,
        _option: RPCOption,
    ) -> BoxFuture<'s, Rpc<RaftStream<'s, Rpc<AppendResult<TypeConfig>>>>>
    where
        S: Stream<Item = Append> + OptionalSend + Unpin + 'static,
    {
        Box::pin(async move {
            let Some(first) = input.next().await else { return Ok(Box::pin(stream::empty()) as RaftStream<'s, _>) };
            self.to.check_added().map_err(|error| unreachable(&error))?;
            let Links { envelope, forwarded, confirmations, voter_logs, .. } = &self.to.links;
            if let Some(heartbeats) = &mut self.heartbeats {
                let answer = heartbeats.send(&self.to, first).map_err(|error| network(&error))?;
                return Ok(Box::pin(stream::iter([Ok(answer.map_err(Into::into))])) as RaftStream<'s, _>);
            }
            if let Some(answer) = voter_logs.predict(envelope.to, &first) {
                return Ok(Box::pin(stream::iter([Ok(answer.map_err(Into::into))])) as RaftStream<'s, _>);
            }
            let (mut sent, mut answered) = confirmations.in_order(envelope.to, first.vote.leader_id.term);
            let requests = notices::merge_notices(stream::iter([first]).chain(input), forwarded);
            let requests = requests.inspect(move |_| sent()).map(encoding::frame);
            let channel = self.to.channel().map_err(|error| unreachable(&error))?;
            let answers = channel.append(*envelope, Lane::Bulk, requests).await;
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
    /// Ignores openraft's timeout in `option`, which doesn't allow for the time that the peer needs to persist its
    /// vote.
    async fn vote(&mut self, request: VoteRequest<TypeConfig>, option: RPCOption) -> Rpc<VoteResponse<TypeConfig>> {
        let (Links { elections, voter_logs, .. }, vote) = (&self.to.links, request.vote);
        let _awaited = elections.await_vote(&request, self.to.disk());
        let bound = if is_planted("impatient-candidate") { option.hard_ttl() } else { elections.vote_max() };
        let answer = self.to.ask(RaftRequest::Vote((&request).into()), bound).await;
        elections.record_answer(&self.to.address.node, &request, &answer);
        let answer = answer.map_err(|error| network(&error))?;
        if let Some(last) = answer.last_log_id.filter(|_| answer.vote_granted && answer.vote == vote) {
            voter_logs.record_vote(self.to.disk(), vote.leader_id.term, last);
        }
        Ok(answer)
    }

    /// Uses the timeout of [`vote`](Self::vote), because the peer can't respond while it persists an earlier vote.
    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Rpc<VoteResponse<TypeConfig>> {
        let elections = &self.to.links.elections;
        elections.begin_pre_vote(&self.to.address.node);
        let answer = self.to.ask(RaftRequest::PreVote((&request).into()), elections.vote_max()).await;
        elections.record_answer(&self.to.address.node, &request, &answer);
        let mut answer = answer.map_err(|error| network(&error))?;
        answer.vote_granted &= elections.count_pre_vote(&request.vote, self.to.disk());
        Ok(answer)
    }
}

impl NetSnapshot<TypeConfig> for Link {
    type SnapshotData = ();

    /// Tells the peer to download an image, instead of sending snapshot data. A retry resumes the download.
    async fn full_snapshot(
        &mut self,
        vote: VoteOf<TypeConfig>,
        snapshot: SnapshotOf<TypeConfig, ()>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        self.to.check_added().map_err(|error| StreamingError::Unreachable(Unreachable::new(&error)))?;
        self.to.links.voter_logs.forget(self.to.disk());
        let at = snapshot.meta.last_log_id.as_ref().map(position).unwrap_or_default();
        let membership = snapshot.meta.last_membership.membership().clone();
        tokio::select! {
            answer = self.to.ask(RaftRequest::Install(vote, at, membership), INSTALL_MAX) => {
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
        _option: RPCOption,
    ) -> Rpc<TransferLeaderResponse<TypeConfig>> {
        let sent: Result<(), _> = self.to.ask(RaftRequest::Transfer(request), VOTE_MAX).await;
        sent.map(Ok).map_err(|error| network(&error))
    }
}
