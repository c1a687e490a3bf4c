//! Implements the gRPC method `Watch`, which streams a query's result again whenever it changes (a *live query*).

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures::{FutureExt as _, Stream, StreamExt as _, stream};
use replicator_node::{CallerId, LiveQuery, LiveResult, Node, NodeError, QueryRequest, ResultTag};
use replicator_proto::replicator::v1::{self as pb, watch_response};
use replicator_types::User;
use tonic::Status;

use super::{errors, faults::Audience, query::query_response, session_if_any, subscribe::cut_off};

/// Maximum number of queries in one stream.
pub const QUERIES_MAX: usize = 1_000;
/// Interval of heartbeats on an idle stream. A client that receives nothing for longer fails over to another node.
/// The Rust client pings a connection that has been silent for 3 s, so this is a little shorter.
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(2_750);

/// A query, and the tag of the result that the client already has.
pub(super) type TaggedQuery = (QueryRequest, Option<ResultTag>);

fn tag_in(bytes: &[u8]) -> Result<Option<ResultTag>, NodeError> {
    let malformed = |_| NodeError::Malformed(format!("known_tag has {} bytes; a tag has 16", bytes.len()));
    if bytes.is_empty() { Ok(None) } else { bytes.try_into().map(Some).map_err(malformed) }
}

/// Registers live queries, and streams their results, each with its query's index in `queries`. Yields an error when
/// this node can no longer serve them.
pub async fn results(
    node: &Arc<Node>,
    caller: CallerId,
    queries: Vec<TaggedQuery>,
    deadline: Instant,
) -> Result<impl Stream<Item = Result<(usize, LiveResult), NodeError>> + Send + use<>, NodeError> {
    if queries.len() > QUERIES_MAX {
        let why = format!("{} queries; at most {QUERIES_MAX} are watched over one stream", queries.len());
        return Err(NodeError::Malformed(why));
    }
    let live = node.reads.watch(caller, queries, deadline).await?;
    let results = live.into_iter().enumerate().map(|(number, query)| {
        stream::unfold(query, move |mut query: LiveQuery| async move {
            let ended = || NodeError::NotReady("this node no longer evaluates the query; go on at another node".into());
            let result = query.next().await.map(|result| (number, result)).ok_or_else(ended);
            Some((result, query))
        })
        .boxed()
    });
    let node = node.clone();
    let lost = async move {
        cut_off(&node).await;
        Err(NodeError::NotReady(
            "this node has lost its primary, and its results may be old; go on at another node".into(),
        ))
    };
    Ok(stream::select(stream::select_all(results), lost.into_stream()))
}

/// Handles a `Watch` call. While no result changes, sends an empty message every [`HEARTBEAT_INTERVAL`].
pub async fn watch(
    node: Arc<Node>,
    user: Option<User>,
    audience: Audience,
    caller: CallerId,
    request: pb::WatchRequest,
    deadline: Instant,
) -> Result<impl Stream<Item = Result<pb::WatchResponse, Status>> + Send, NodeError> {
    if request.queries.is_empty() {
        return Err(NodeError::Malformed("no query: nothing could ever come".into()));
    }
    let mut numbers = Vec::with_capacity(request.queries.len());
    let mut queries = Vec::with_capacity(request.queries.len());
    for query in request.queries {
        let session = session_if_any(&query.session_id)?;
        session.map_or(Ok(()), |session| node.requests.check_session(session))?;
        let known = tag_in(&query.known_tag)?;
        queries.push((QueryRequest { session, user: user.clone(), request: query.request, is_shared: false }, known));
        numbers.push(query.number);
    }
    let results = results(&node, caller, queries, deadline).await?;
    let heartbeats = tokio::time::interval_at(tokio::time::Instant::now() + HEARTBEAT_INTERVAL, HEARTBEAT_INTERVAL);
    let results = tokio_stream::StreamExt::timeout_repeating(results, heartbeats);
    Ok(results.map(move |result| match result {
        Ok(Ok((query_index, result))) => Ok(response(&node, audience, numbers[query_index], result)),
        Ok(Err(error)) => Err(errors::error_with_details(&node, error).into()),
        Err(_) => Ok(pb::WatchResponse::default()),
    }))
}

fn response(
    node: &Node,
    audience: Audience,
    number: u64,
    LiveResult { reply, index, tag, .. }: LiveResult,
) -> pb::WatchResponse {
    let result = match query_response(node, audience, reply.map(|reply| (reply, index))) {
        Ok(response) => watch_response::Result::Response(response),
        Err(error) => watch_response::Result::Error(error),
    };
    pb::WatchResponse { number, result: Some(result), tag: Bytes::copy_from_slice(&tag) }
}
