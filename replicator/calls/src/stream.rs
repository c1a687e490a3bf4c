//! Implements the gRPC method `ExecuteStream`, which pipelines many requests of one client, and returns the results as
//! they complete.

use std::{collections::VecDeque, sync::Arc, time::Instant};

use bytes::Bytes;
use futures::Stream;
use replicator_environment::{COUNTED_BYTES_MIN, contain_panics};
use replicator_node::{CallerId, Node, PipelineResult, Request as ExecuteRequest};
use replicator_proto::replicator::v1::{self as pb, execute_result};
use replicator_types::{Sequence, User};
use tonic::{Status, Streaming};

use super::{
    DEADLINE, errors,
    faults::Audience,
    memory::{CallMemory, Outbox},
    session,
};

/// HTTP/2 flow control window of a stream: the bytes that a client may send before the node reads them.
pub const STREAM_WINDOW_BYTES: u32 = 4 << 20;
/// In-flight limit of one stream. At this many unfinished requests or queries, the node stops reading further ones.
pub(super) const IN_FLIGHT_MAX: usize = 4_096;
/// Maximum number of results per response message.
pub(super) const RESULTS_MAX: usize = 256;
/// Maximum reply bytes per response message, unless a single reply is larger. An oversized message would end the stream
/// for all sessions that share it.
const RESULT_BYTES_MAX: usize = 1 << 20;

/// Identifies a request on a stream by its session id and sequence number, as the client sent them.
type Tag = (Bytes, u64);

/// Parses and validates an `Execute` request.
pub fn parse(
    node: &Node,
    user: Option<User>,
    caller: CallerId,
    request: pb::ExecuteRequest,
) -> Result<ExecuteRequest, pb::Error> {
    let session = session(&request.session_id).map_err(|error| errors::error_with_details(node, error))?;
    if request.sequence == 0 {
        return Err(errors::invalid_argument("sequence is 0; a session's requests are numbered from 1"));
    }
    let (sequence, acked_below) = (Sequence(request.sequence), Sequence(request.acked_below));
    Ok(ExecuteRequest { session, user, caller, sequence, acked_below, request: request.request })
}

fn result((session_id, sequence): Tag, outcome: Result<pb::ExecuteResponse, pb::Error>) -> pb::ExecuteResult {
    let result = match outcome {
        Ok(response) => execute_result::Result::Response(response),
        Err(error) => execute_result::Result::Error(error),
    };
    pb::ExecuteResult { session_id, sequence, result: Some(result) }
}

fn response_bytes(result: &pb::ExecuteResult) -> usize {
    match &result.result {
        Some(execute_result::Result::Response(response)) => response.response.len(),
        _ => 0,
    }
}

/// Returns the worst-case memory behind a stalled stream with `in_flight` requests: a flow control window of unread
/// requests, plus the replies that are too short to be accounted individually.
pub(super) const fn backlog_bytes(in_flight: usize) -> usize {
    STREAM_WINDOW_BYTES as usize + in_flight * COUNTED_BYTES_MIN
}

/// Splits `results` into messages within `RESULTS_MAX` and `RESULT_BYTES_MAX`. `bytes` returns a result's size.
pub fn messages<T>(results: Vec<T>, bytes: impl Fn(&T) -> usize) -> impl Iterator<Item = Vec<T>> {
    let mut results = results.into_iter().peekable();
    std::iter::from_fn(move || {
        let first = results.next()?;
        let mut size = bytes(&first);
        let mut message = Vec::with_capacity(RESULTS_MAX.min(1 + results.len()));
        message.push(first);
        while message.len() < RESULTS_MAX
            && let Some(next) = results.next_if(|next| size + bytes(next) <= RESULT_BYTES_MAX)
        {
            size += bytes(&next);
            message.push(next);
        }
        Some(message)
    })
}

/// Serves an `ExecuteStream` in a spawned task, and returns the response stream. `count` is called with the number of
/// requests in each message.
pub fn execute_all(
    node: Arc<Node>,
    user: Option<User>,
    audience: Audience,
    caller: CallerId,
    memory: CallMemory,
    mut requests: Streaming<pb::ExecuteStreamRequest>,
    count: impl Fn(usize) + Send + 'static,
) -> impl Stream<Item = Result<pb::ExecuteStreamResponse, Status>> + Send {
    let (outgoing, answered) = Outbox::new(memory);
    tokio::spawn(contain_panics(async move {
        let mut pipeline = node.requests.pipeline::<Tag>();
        let mut queue: VecDeque<pb::ExecuteRequest> = VecDeque::new();
        let (mut open, mut deadline) = (true, Instant::now());
        while open || !queue.is_empty() || !pipeline.is_empty() {
            let in_flight = pipeline.len();
            assert!(in_flight <= IN_FLIGHT_MAX, "a stream has {in_flight} requests in flight, of {IN_FLIGHT_MAX}");
            let free_slots = IN_FLIGHT_MAX - in_flight;
            let mut results = Vec::new();
            tokio::select! {
                biased;
                finished = pipeline.next_results(), if !pipeline.is_empty() => {
                    results.extend(finished.into_iter().map(|(tag, executed)| result(tag, errors::response(&node, audience, executed))));
                }
                // The client has disconnected. Requests that were proposed may still be executed.
                () = outgoing.closed() => return,
                () = std::future::ready(()), if free_slots > 0 && !queue.is_empty() => {
                    let mut good = Vec::with_capacity(queue.len().min(free_slots));
                    for request in queue.drain(..queue.len().min(free_slots)) {
                        let tag = (request.session_id.clone(), request.sequence);
                        match parse(&node, user.clone(), caller, request) {
                            Ok(request) => good.push((tag, request)),
                            Err(error) => results.push(result(tag, Err(error))),
                        }
                    }
                    deadline = deadline.max(node.requests.deadline(DEADLINE));
                    let failed: Vec<PipelineResult<Tag>> = pipeline.begin(good, deadline).await;
                    results.extend(failed.into_iter().map(|(tag, error)| result(tag, errors::response(&node, audience, error))));
                }
                message = requests.message(), if open && queue.is_empty() => match message {
                    Ok(Some(message)) => {
                        count(message.requests.len());
                        queue.extend(message.requests);
                    }
                    Ok(None) => open = false,
                    Err(status) => {
                        let _ = outgoing.send(Err(status), 0, 0).await;
                        return;
                    }
                },
            }
            for results in messages(results, response_bytes) {
                let (bytes, backlog) = (results.iter().map(response_bytes).sum(), backlog_bytes(pipeline.len()));
                if outgoing.send(Ok(pb::ExecuteStreamResponse { results }), bytes, backlog).await.is_none() {
                    return;
                }
            }
        }
    }));
    answered
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_limited_by_results_and_bytes() {
        let sizes = |results: Vec<usize>| messages(results, |bytes| *bytes).map(|m| m.len()).collect::<Vec<_>>();
        assert_eq!(sizes(vec![1; 600]), [256, 256, 88]);
        assert_eq!(sizes(vec![400 << 10; 5]), [2, 2, 1]);
        assert_eq!(sizes(vec![8 << 20, 1, 8 << 20]), [1, 1, 1]);
        assert_eq!(sizes(vec![]), [0; 0]);
    }
}
