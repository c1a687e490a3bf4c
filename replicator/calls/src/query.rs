//! Implements the gRPC methods `Query` and `QueryStream`. The latter answers many reads of one client concurrently.

use std::{collections::VecDeque, mem, sync::Arc, time::Instant};

use bytes::Bytes;
use futures::{FutureExt, Stream, StreamExt, stream::FuturesUnordered};
use replicator_environment::{MemoryFull, contain_panics};
use replicator_node::{CallerId, Node, NodeError, QueryAnswer, QueryRequest, ReadConsistency};
use replicator_proto::replicator::v1::{self as pb, query_result};
use replicator_types::{Lineage, LogIndex, User};
use tonic::{Status, Streaming};

use super::{
    DEADLINE, errors,
    memory::{CallMemory, Outbox},
    session_if_any,
    stream::{IN_FLIGHT_MAX, RESULTS_MAX, backlog_bytes, messages},
};

/// Parses a query, and checks that it and its session belong to the cluster's present history.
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
        Ok((QueryRequest { session, user, request: query.request.clone() }, must_see))
    };
    parsed().map_err(|error| errors::error_with_details(node, error))
}

/// Converts the answer to a query for the client.
pub fn query_response(node: &Node, answered: QueryAnswer) -> Result<pb::QueryResponse, pb::Error> {
    let (response, index) = answered.map_err(|error| errors::error_with_details(node, error))?;
    let other = node.environment.faults.as_ref().and_then(|faults| faults.replace_response(&response));
    let response = other.map_or(response, Into::into);
    let lineage = node.requests.lineage().map_or(0, |lineage| lineage.0);
    Ok(pb::QueryResponse { response, log_index: index.0, node_id: node.config().name.to_string(), lineage })
}

pub async fn query(
    node: &Node,
    user: Option<User>,
    caller: CallerId,
    query: pb::QueryRequest,
    deadline: Instant,
) -> Result<pb::QueryResponse, pb::Error> {
    let (mut read, must_see) = parse(node, user, query)?;
    // The query may wait for the machine after its call has ended. The copy doesn't keep a larger message in memory.
    let counted = node.requests.client_memory().count(Bytes::copy_from_slice(&read.request));
    read.request = counted.map_err(|full| errors::error_with_details(node, full.into()))?;
    if must_see == ReadConsistency::Acknowledged {
        return query_response(node, node.reads.query_one(caller, read, deadline).await);
    }
    node.requests
        .wait_for_consistency(must_see, deadline)
        .await
        .map_err(|error| errors::error_with_details(node, error))?;
    let mut answers = node.reads.query(caller, &[read], deadline).await;
    query_response(node, answers.pop().expect("one read has one answer"))
}

/// The most queries in one group. The state machine answers the queries of a group together.
const GROUP_MAX: usize = 256;

/// What a waiting query needs besides its request.
const QUERY_BYTES: usize = 1 << 10;

/// A group of queries, each with the number that the client gave it.
type Group = Vec<(u64, QueryRequest)>;

/// Limits the memory for the answers of one stream, because each answer waits until its whole group is answered. The
/// sizes are estimated from earlier answers.
const HELD_BYTES_MAX: usize = 64 << 20;
/// The assumed size of an answer until a stream has its first one. It is small enough for a full group of queries.
const FIRST_BYTES: usize = HELD_BYTES_MAX / GROUP_MAX;

/// A group of queries that this replica can answer now, or an error for each of them.
type GroupResult = Result<Group, Vec<pb::QueryResult>>;

/// Waits until this replica's state is recent enough for a group of queries. This takes no memory for answers, so any
/// number of groups may wait.
async fn wait_for_group(node: Arc<Node>, must_see: ReadConsistency, queries: Group) -> GroupResult {
    match node.requests.wait_for_consistency(must_see, node.requests.deadline(DEADLINE)).await {
        Ok(()) => Ok(queries),
        Err(error) => {
            let failure = |(number, _)| result(number, Err(errors::error_with_details(&node, error.clone())));
            Err(queries.into_iter().map(failure).collect())
        }
    }
}

async fn answer(node: Arc<Node>, caller: CallerId, queries: Group) -> Vec<pb::QueryResult> {
    let (numbers, reads): (Vec<u64>, Vec<QueryRequest>) = queries.into_iter().unzip();
    let answers = node.reads.query(caller, &reads, Instant::now() + DEADLINE).await;
    numbers.into_iter().zip(answers).map(|(number, answered)| result(number, query_response(&node, answered))).collect()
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

/// Counts the memory of a query in a stream, until it is answered.
fn count_query(memory: &CallMemory, mut query: pb::QueryRequest) -> Result<pb::QueryRequest, MemoryFull> {
    let held = memory.hold_more(QUERY_BYTES + query.request.len())?;
    // The request may be a small part of a large message, which it would keep in memory.
    query.request = held.attach(Bytes::copy_from_slice(&query.request));
    Ok(query)
}

/// Sorts a message's queries into groups of at most [`GROUP_MAX`]. Queries for an index that this replica hasn't
/// applied yet get their own group, so that they don't delay others. Returns the groups, and errors for invalid
/// queries.
fn groups(
    node: &Node,
    user: Option<&User>,
    memory: &CallMemory,
    queries: Vec<pb::NumberedQuery>,
) -> (Vec<(ReadConsistency, Group)>, Vec<pb::QueryResult>) {
    let applied = node.requests.applied_index().get();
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

/// Takes the next queries to answer, while `asked` others are in progress and an answer has about `bytes` bytes. Takes
/// at least one if no other is in progress.
fn next_group(waiting: &mut VecDeque<(u64, QueryRequest)>, asked: usize, bytes: usize) -> Option<Group> {
    let room = (HELD_BYTES_MAX / bytes.max(1)).saturating_sub(asked).max(usize::from(asked == 0));
    let next: Group = waiting.drain(..room.min(GROUP_MAX).min(waiting.len())).collect();
    (!next.is_empty()).then_some(next)
}

/// Answers the queries of a stream.
pub fn query_all(
    node: Arc<Node>,
    user: Option<User>,
    caller: CallerId,
    memory: CallMemory,
    mut requests: Streaming<pb::QueryStreamRequest>,
    count: impl Fn(usize) + Send + 'static,
) -> impl Stream<Item = Result<pb::QueryStreamResponse, Status>> + Send {
    let (outgoing, answered) = Outbox::new(memory.clone());
    tokio::spawn(contain_panics(async move {
        let (mut reaching, mut under_way) = (FuturesUnordered::new(), FuturesUnordered::new());
        let mut waiting: VecDeque<(u64, QueryRequest)> = VecDeque::new();
        let (mut queries, mut asked, mut bytes) = (0, 0, FIRST_BYTES);
        let mut open = true;
        while open || queries > 0 {
            while let Some(group) = next_group(&mut waiting, asked, bytes) {
                asked += group.len();
                under_way.push(answer(node.clone(), caller, group));
            }
            let mut results = Vec::new();
            tokio::select! {
                biased;
                Some(mut batch) = under_way.next() => {
                    while batch.len() < RESULTS_MAX && let Some(Some(more)) = under_way.next().now_or_never() {
                        batch.extend(more);
                    }
                    asked -= batch.len();
                    // The estimated size of an answer falls slowly, because one short answer may come among long ones.
                    bytes = batch.iter().map(response_bytes).fold(bytes / 2, usize::max);
                    results = batch;
                }
                Some(reached) = reaching.next() => {
                    // Merges all groups of queries that can be answered now, because the state machine is asked once
                    // for each group.
                    let mut next: Option<GroupResult> = Some(reached);
                    while let Some(reached) = next {
                        match reached {
                            Ok(group) => waiting.extend(group),
                            Err(failed) => results.extend(failed),
                        }
                        next = reaching.next().now_or_never().flatten();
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
                        reaching.extend(groups.into_iter().map(|(must_see, group)| wait_for_group(node.clone(), must_see, group)));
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
    }));
    answered
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn query_batches_are_limited_by_response_size() {
        let asked = |bytes| {
            let reads =
                (0..1024).map(|number| (number, QueryRequest { session: None, user: None, request: Bytes::new() }));
            let mut waiting: VecDeque<(u64, QueryRequest)> = reads.collect();
            let mut asked = 0;
            while let Some(queries) = next_group(&mut waiting, asked, bytes) {
                asked += queries.len();
            }
            (asked, waiting.len())
        };
        assert_eq!([0, 100, 1 << 20, 1 << 30].map(asked), [(1024, 0), (1024, 0), (64, 960), (1, 1023)]);
    }
}
