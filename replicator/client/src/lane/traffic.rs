//! The two kinds of streams, for writes and for queries, and how their results are matched to calls.

use std::{future::Future, time::Duration};

use futures::StreamExt as _;
use replicator_proto::replicator::v1::{self as pb, execute_result, query_result};
use tonic::{Response, Status, Streaming};

use super::{CallFailure, Lane, OptionalLane, ledger::Key, stream::Outgoing};
use crate::{channel::CallChannel, client::service, link::Link};

/// A kind of RPC that can be multiplexed on a stream: writes or queries.
pub(crate) trait Traffic: Sized + Send + Sync + 'static {
    type Request: Clone + Send + Sync + 'static;
    type Response: Send + 'static;
    /// A message from the node, with results of several requests.
    type Reply: Send + 'static;

    /// Returns the connection's permanent stream for this kind of RPC, opening it on first use.
    fn lane(link: &Link) -> &Lane<Self>;

    /// Returns the connection's on-demand stream for this kind of RPC, which is used only for concurrent calls.
    fn optional_lane(link: &Link) -> &OptionalLane<Self>;

    /// Returns the key that matches a result to `request`. `number` is the call's number on the stream.
    fn key(request: &Self::Request, number: u64) -> Key;

    /// The size of the request's payload.
    fn bytes(request: &Self::Request) -> usize;

    fn open(
        channel: CallChannel,
        outgoing: Outgoing<Self>,
    ) -> impl Future<Output = Result<Response<Streaming<Self::Reply>>, Status>> + Send;

    /// The results in a message. `first` is the key of the stream's first request: results without a session id belong
    /// to its session.
    fn results(
        reply: Self::Reply,
        first: Option<Key>,
    ) -> impl Iterator<Item = (Key, Result<Self::Response, CallFailure>)>;

    /// Sends the request as a unary call.
    fn call_unary(
        channel: CallChannel,
        request: Self::Request,
    ) -> impl Future<Output = Result<Response<Self::Response>, Status>> + Send + 'static;
}

pub(crate) enum Executions {}

impl Traffic for Executions {
    type Request = pb::ExecuteRequest;
    type Response = pb::ExecuteResponse;
    type Reply = pb::ExecuteStreamResponse;

    fn lane(link: &Link) -> &Lane<Self> {
        link.executions.get_or_init(|| Lane::open(link.channel(), Duration::MAX))
    }

    fn optional_lane(link: &Link) -> &OptionalLane<Self> {
        &link.optional_executions
    }

    fn key(request: &Self::Request, _: u64) -> Key {
        (request.session_id[..].try_into().expect("a session's id has 16 bytes"), request.sequence)
    }

    fn bytes(request: &Self::Request) -> usize {
        request.request.len()
    }

    async fn open(channel: CallChannel, outgoing: Outgoing<Self>) -> Result<Response<Streaming<Self::Reply>>, Status> {
        let messages = outgoing.map(|requests| pb::ExecuteStreamRequest {
            requests: requests.into_iter().map(|(_, request)| request).collect(),
        });
        service(channel).execute_stream(messages).await
    }

    fn results(
        reply: Self::Reply,
        first: Option<Key>,
    ) -> impl Iterator<Item = (Key, Result<Self::Response, CallFailure>)> {
        reply.results.into_iter().filter_map(move |pb::ExecuteResult { session_id, sequence, result }| {
            // A malformed id matches no call.
            let session = if session_id.is_empty() { first?.0 } else { session_id[..].try_into().ok()? };
            let result = match result {
                Some(execute_result::Result::Response(response)) => Ok(response),
                Some(execute_result::Result::Error(error)) => Err(CallFailure::Refused(Box::new(error))),
                None => Err(CallFailure::Malformed),
            };
            Some(((session, sequence), result))
        })
    }

    async fn call_unary(channel: CallChannel, request: Self::Request) -> Result<Response<Self::Response>, Status> {
        service(channel).execute(request).await
    }
}

pub(crate) enum Queries {}

impl Traffic for Queries {
    type Request = pb::QueryRequest;
    type Response = pb::QueryResponse;
    type Reply = pb::QueryStreamResponse;

    fn lane(link: &Link) -> &Lane<Self> {
        link.queries.get_or_init(|| Lane::open(link.channel(), Duration::MAX))
    }

    fn optional_lane(link: &Link) -> &OptionalLane<Self> {
        &link.optional_queries
    }

    fn key(_: &Self::Request, number: u64) -> Key {
        ([0; 16], number)
    }

    fn bytes(request: &Self::Request) -> usize {
        request.request.len()
    }

    async fn open(channel: CallChannel, outgoing: Outgoing<Self>) -> Result<Response<Streaming<Self::Reply>>, Status> {
        let numbered = |(number, query)| pb::NumberedQuery { number, query: Some(query) };
        let messages = outgoing
            .map(move |queries| pb::QueryStreamRequest { queries: queries.into_iter().map(numbered).collect() });
        service(channel).query_stream(messages).await
    }

    fn results(reply: Self::Reply, _: Option<Key>) -> impl Iterator<Item = (Key, Result<Self::Response, CallFailure>)> {
        reply.results.into_iter().map(|pb::QueryResult { number, result }| {
            let result = match result {
                Some(query_result::Result::Response(response)) => Ok(response),
                Some(query_result::Result::Error(error)) => Err(CallFailure::Refused(Box::new(error))),
                None => Err(CallFailure::Malformed),
            };
            (([0; 16], number), result)
        })
    }

    async fn call_unary(channel: CallChannel, request: Self::Request) -> Result<Response<Self::Response>, Status> {
        service(channel).query(request).await
    }
}
