//! Implements the gRPC methods `Query` and `QueryStream`. `QueryStream` runs many queries of one client concurrently.

use std::{collections::VecDeque, mem, sync::Arc, time::Instant};

use bytes::Bytes;
use futures::{FutureExt, Stream, StreamExt, stream::FuturesUnordered};
use replicator_environment::{MemoryFull, contain_panics};
use replicator_node::{CallerId, Node, NodeError, QueryAnswer, QueryRequest, ReadConsistency};
use replicator_proto::replicator::v1::{self as pb, query_result};
use replicator_types::{Lineage, LogIndex, Seed, User};
use tonic::{Status, Streaming};

use super::{
    DEADLINE, errors,
    faults::Audience,
    memory::{CallMemory, Outbox},
    session_if_any,
    stream::{IN_FLIGHT_MAX, RESULTS_MAX, backlog_bytes, messages},
};

/// Parses a query, and checks that the query and its session belong to the cluster's current lineage (history id).
fn parse(
    node: &Node,
    user: Option<User>,
    query: pb::QueryRequest,
) -> Result<(QueryRequest, ReadConsistency), pb::Error> {
    let parsed = || -> Result<_, NodeError> {
        let session = session_if_any(&query.session_id)?;
        session.map_or(Ok(()), |session| node.requests.check_session(session))?;
        node.requests.check_lineage(Lineage(query.lineage))?;
        let must_see = match query.consistency() {
            pb::Consistency::Unspecified | pb::Consistency::Linearizable => ReadConsistency::Acknowledged,
            pb::Consistency::Session => ReadConsistency::Index(LogIndex(query.min_log_index)),
            pb::Consistency::Local => ReadConsistency::Anything,
        };
        Ok((QueryRequest { session, user, request: query.request.clone(), is_shared: false }, must_see))
    };
    parsed().map_err(|error| errors::error_with_details(node, error))
}

/// Converts a query's result into the response or error for the client.
pub fn query_response(node: &Node, audience: Audience, answered: QueryAnswer) -> Result<pb::QueryResponse, pb::Error> {
    let (response, index) = answered.map_err(|error| errors::of_query(node, audience, error))?;
    let other = node.environment.faults.as_ref().and_then(|faults| faults.replace_response(&response));
    let response = other.map_or(response, Into::into);
    let lineage = node.requests.lineage().map_or(0, |lineage| lineage.0);
    Ok(pb::QueryResponse { response, log_index: index.0, node_id: node.config().name.to_string(), lineage })
}

/// Handles a unary `Query`: waits until this replica satisfies the requested consistency, then runs the query.
pub async fn query(
    node: &Node,
    user: Option<User>,
    audience: Audience,
    caller: CallerId,
    query: pb::QueryRequest,
    deadline: Instant,
) -> Result<pb::QueryResponse, pb::Error> {
    query_with_seed(node, user, audience, caller, query, None, deadline).await
}

/// Like [`query`], but with `seed` for the query's random numbers. Without a `seed`, the node draws a new seed.
pub async fn query_with_seed(
    node: &Node,
    user: Option<User>,
    audience: Audience,
    caller: CallerId,
    query: pb::QueryRequest,
    seed: Option<Seed>,
    deadline: Instant,
) -> Result<pb::QueryResponse, pb::Error> {
    let (mut read, must_see) = parse(node, user, query)?;
    // The query may stay queued after its call has ended, so account for its payload separately. Copy the payload, so
    // that it doesn't pin a larger message buffer.
    let counted = node.requests.client_memory().count(Bytes::copy_from_slice(&read.request));
    read.request = counted.map_err(|full| errors::error_with_details(node, full.into()))?;
    if must_see == ReadConsistency::Acknowledged && seed.is_none() {
        return query_response(node, audience, node.reads.query_one(caller, read, deadline).await);
    }
    node.requests
        .wait_for_consistency(must_see, deadline)
        .await
        .map_err(|error| errors::error_with_details(node, error))?;
    let mut answers = node.reads.query_with_seed(caller, &[read], seed, deadline).await;
    query_response(node, audience, answers.pop().expect("one read has one answer"))
}

/// Maximum number of queries submitted to the state machine as one group.
const GROUP_MAX: usize = 256;

/// Memory accounted for a queued query, on top of its payload.
const QUERY_BYTES: usize = 1 << 10;

/// A batch of queries, each with its client-assigned number.
type Group = Vec<(u64, QueryRequest)>;

/// Memory budget for the responses of one stream's in-flight queries, which are buffered until their whole group
/// completes. Response sizes are estimated from earlier responses.
const HELD_BYTES_MAX: usize = 64 << 20;
/// Initial estimate of a response's size, chosen so that one full group fits in [`HELD_BYTES_MAX`].
const FIRST_BYTES: usize = HELD_BYTES_MAX / GROUP_MAX;

/// A group that is ready to run, or an error result for each of its queries.
type GroupResult = Result<Group, Vec<pb::QueryResult>>;

/// Waits until this replica satisfies the `must_see` consistency for `queries`. Waiting groups hold no responses, so
/// they don't count against [`HELD_BYTES_MAX`].
async fn wait_for_group(node: Arc<Node>, must_see: ReadConsistency, queries: Group) -> GroupResult {
    match node.requests.wait_for_consistency(must_see, node.requests.deadline(DEADLINE)).await {
        Ok(()) => Ok(queries),
        Err(error) => {
            let failure = |(number, _)| result(number, Err(errors::error_with_details(&node, error.clone())));
            Err(queries.into_iter().map(failure).collect())
        }
    }
}

async fn answer(node: Arc<Node>, audience: Audience, caller: CallerId, queries: Group) -> Vec<pb::QueryResult> {
    let (numbers, reads): (Vec<u64>, Vec<QueryRequest>) = queries.into_iter().unzip();
    let answers = node.reads.query(caller, &reads, Instant::now() + DEADLINE).await;
    assert_eq!(answers.len(), numbers.len(), "each query must get one result, or its stream never ends");
    numbers
        .into_iter()
        .zip(answers)
        .map(|(number, answered)| result(number, query_response(&node, audience, answered)))
        .collect()
}

fn result(number: u64, answered: Result<pb::QueryResponse, pb::Error>) -> pb::QueryResult {
    let result = match answered {
        Ok(response) => query_result::Result::Response(response),
        Err(error) => query_result::Result::Error(error),
    };
    pb::QueryResult { number, result: Some(result) }
}

fn response_bytes(result: &pb::QueryResult) -> usize {
    match &result.result {
        Some(query_result::Result::Response(response)) => response.response.len(),
        _ => 0,
    }
}

/// Accounts a streamed query against the client memory limit, until its payload is dropped.
fn count_query(memory: &CallMemory, mut query: pb::QueryRequest) -> Result<pb::QueryRequest, MemoryFull> {
    let held = memory.hold_more(QUERY_BYTES + query.request.len())?;
    // Copy the payload, because a slice would pin the whole message buffer.
    query.request = held.attach(Bytes::copy_from_slice(&query.request));
    Ok(query)
}

/// Splits a message's queries by consistency, into groups of at most [`GROUP_MAX`]. Each query that needs an unapplied
/// log index gets its own group, so that it doesn't delay the others. Also returns the error results for rejected
/// queries.
fn groups(
    node: &Node,
    user: Option<&User>,
    memory: &CallMemory,
    queries: Vec<pb::NumberedQuery>,
) -> (Vec<(ReadConsistency, Group)>, Vec<pb::QueryResult>) {
    let applied = node.requests.applied_index();
    let (mut acknowledged, mut at_once) = (Vec::new(), Vec::new());
    let (mut groups, mut failed) = (Vec::new(), Vec::new());
    for pb::NumberedQuery { number, query } in queries {
        let query = count_query(memory, query.unwrap_or_default());
        let query = query.map_err(|full| errors::error_with_details(node, full.into()));
        match query.and_then(|query| parse(node, user.cloned(), query)) {
            Ok((read, ReadConsistency::Acknowledged)) => acknowledged.push((number, read)),
            Ok((read, later @ ReadConsistency::Index(index))) if index > applied => {
                groups.push((later, vec![(number, read)]))
            }
            Ok((read, ReadConsistency::Index(_) | ReadConsistency::Anything)) => at_once.push((number, read)),
            Err(error) => failed.push(result(number, Err(error))),
        }
    }
    for (must_see, mut queries) in [(ReadConsistency::Acknowledged, acknowledged), (ReadConsistency::Anything, at_once)]
    {
        while !queries.is_empty() {
            let rest = queries.split_off(queries.len().min(GROUP_MAX));
            groups.push((must_see, mem::replace(&mut queries, rest)));
        }
    }
    (groups, failed)
}

/// Dequeues the next group, sized so that its own and the `running` queries' responses fit in [`HELD_BYTES_MAX`],
/// at an estimated `bytes` each. If no query is running, takes at least one, to guarantee progress.
fn next_group(waiting: &mut VecDeque<(u64, QueryRequest)>, running: usize, bytes: usize) -> Option<Group> {
    let capacity = (HELD_BYTES_MAX / bytes.max(1)).saturating_sub(running).max(usize::from(running == 0));
    let next: Group = waiting.drain(..capacity.min(GROUP_MAX).min(waiting.len())).collect();
    (!next.is_empty()).then_some(next)
}

/// Serves a `QueryStream` in a spawned task, and returns the response stream. Results may be out of order. `count` is
/// called with the number of queries in each message.
pub fn query_all(
    node: Arc<Node>,
    user: Option<User>,
    audience: Audience,
    caller: CallerId,
    memory: CallMemory,
    mut requests: Streaming<pb::QueryStreamRequest>,
    count: impl Fn(usize) + Send + 'static,
) -> impl Stream<Item = Result<pb::QueryStreamResponse, Status>> + Send {
    let (outgoing, answered) = Outbox::new(memory.clone());
    tokio::spawn(contain_panics(async move {
        // A query passes through `catching_up` (awaits its consistency), `waiting` (awaits the response budget) and
        // `in_flight` (runs). `queries` counts all three stages, and `running` the last.
        let (mut catching_up, mut in_flight) = (FuturesUnordered::new(), FuturesUnordered::new());
        let mut waiting: VecDeque<(u64, QueryRequest)> = VecDeque::new();
        let (mut queries, mut running, mut bytes) = (0, 0, FIRST_BYTES);
        let mut open = true;
        while open || queries > 0 {
            while let Some(group) = next_group(&mut waiting, running, bytes) {
                running += group.len();
                in_flight.push(answer(node.clone(), audience, caller, group));
            }
            let (queued, limit) = (waiting.len(), 2 * IN_FLIGHT_MAX);
            assert!(running + queued <= queries, "{running} queries run and {queued} wait, of only {queries}");
            // A message is read only below `IN_FLIGHT_MAX`, and adds at most as many queries again.
            assert!(queries < limit, "a stream has {queries} unfinished queries, and must stay below {limit}");
            if running == 0 {
                assert_eq!(queued, 0, "queries wait for the response budget, but no running query will free it");
            }
            let mut results = Vec::new();
            tokio::select! {
                biased;
                Some(mut batch) = in_flight.next() => {
                    while batch.len() < RESULTS_MAX && let Some(Some(more)) = in_flight.next().now_or_never() {
                        batch.extend(more);
                    }
                    running -= batch.len();
                    // Let the size estimate at most halve per batch, because a short response may occur among long
                    // ones.
                    bytes = batch.iter().map(response_bytes).fold(bytes / 2, usize::max);
                    results = batch;
                }
                Some(reached) = catching_up.next() => {
                    // Merge all groups that are ready, because each group costs one round trip to the state machine.
                    let mut next: Option<GroupResult> = Some(reached);
                    while let Some(reached) = next {
                        match reached {
                            Ok(group) => waiting.extend(group),
                            Err(failed) => results.extend(failed),
                        }
                        next = catching_up.next().now_or_never().flatten();
                    }
                }
                () = outgoing.closed() => return,
                message = requests.message(), if open && queries < IN_FLIGHT_MAX => match message {
                    Ok(Some(message)) if message.queries.len() > IN_FLIGHT_MAX => {
                        let why = format!("{} queries in one message; at most {IN_FLIGHT_MAX}", message.queries.len());
                        let _ = outgoing.send(Err(Status::invalid_argument(why)), 0, 0).await;
                        return;
                    }
                    Ok(Some(message)) => {
                        count(message.queries.len());
                        queries += message.queries.len();
                        let (groups, failed) = groups(&node, user.as_ref(), &memory, message.queries);
                        catching_up.extend(groups.into_iter().map(|(must_see, group)| wait_for_group(node.clone(), must_see, group)));
                        results = failed;
                    }
                    Ok(None) => open = false,
                    Err(status) => {
                        let _ = outgoing.send(Err(status), 0, 0).await;
                        return;
                    }
                },
            }
            let backlog = backlog_bytes(queries);
            queries -= results.len();
            for results in messages(results, response_bytes) {
                let size = results.iter().map(response_bytes).sum();
                if outgoing.send(Ok(pb::QueryStreamResponse { results }), size, backlog).await.is_none() {
                    return; // The client has disconnected.
                }
            }
        }
        assert_eq!(catching_up.len() + in_flight.len(), 0, "a stream ends with groups of unanswered queries");
    }));
    answered
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn query_batches_are_limited_by_response_size() {
        let running = |bytes| {
            let reads = (0..1024).map(|number| {
                (number, QueryRequest { session: None, user: None, request: Bytes::new(), is_shared: false })
            });
            let mut waiting: VecDeque<(u64, QueryRequest)> = reads.collect();
            let mut running = 0;
            while let Some(queries) = next_group(&mut waiting, running, bytes) {
                running += queries.len();
            }
            (running, waiting.len())
        };
        assert_eq!([0, 100, 1 << 20, 1 << 30].map(running), [(1024, 0), (1024, 0), (64, 960), (1, 1023)]);
    }
}
