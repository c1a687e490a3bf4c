//! Live queries of the HTTP API, as server-sent events.

use std::{sync::Arc, time::Instant};

use bytes::Bytes;
use futures::{Stream, StreamExt as _};
use replicator_node::{CallerId, LiveResult, Node, QueryRequest, ResultTag};
use replicator_types::User;
use serde::Deserialize;
use tonic::codegen::http::{HeaderMap, header::ACCEPT};

use super::{
    answer::{HttpError, HttpResponse, without_json_position},
    arguments::text_of,
    events::{HEARTBEAT, Text, answer, cursor_after, data, json_of},
};
use crate::{Audience, DEADLINE, errors, live, query::query_response};

/// A live query in a `/v1/watch` request.
#[derive(Debug, Deserialize)]
pub(super) struct PageQuery {
    /// The query, which the module interprets.
    request: String,
    /// The tag of the result that the client already has, as 32 hexadecimal digits. Empty if it has no result.
    #[serde(default)]
    known: String,
}

/// Returns true if the client requests a live query, by `Accept: text/event-stream`.
pub(crate) fn is_live(headers: &HeaderMap) -> bool {
    headers.get(ACCEPT).is_some_and(|kinds| text_of(kinds).starts_with("text/event-stream"))
}

/// Streams the results of one live query as server-sent events.
pub(super) async fn events(
    node: &Arc<Node>,
    user: Option<User>,
    audience: Audience,
    caller: CallerId,
    request: Bytes,
    headers: &HeaderMap,
) -> Result<HttpResponse, HttpError> {
    let query = (QueryRequest { session: None, user, request, is_shared: false }, None);
    let results = live::results(node, caller, vec![query], Instant::now() + DEADLINE).await;
    let texts = results.map(|results| {
        let node = node.clone();
        let results =
            tokio_stream::StreamExt::timeout_repeating(results, tokio::time::interval(live::HEARTBEAT_INTERVAL));
        results.map(move |result| match result {
            Ok(Ok((_, result))) => Ok(format!(
                "id: {}\n{}\n",
                cursor_after(&node, result.index.0),
                data(&answer_of(&node, audience, &result))
            )),
            Ok(Err(error)) => Err(std::io::Error::other(error.to_string())),
            Err(_) => Ok(HEARTBEAT.to_owned()),
        })
    });
    answer(headers, texts.map_err(|error| errors::error_with_details(node, error).into()))
}

/// Streams the results of `queries` as the `result` messages of `/v1/watch`.
pub(super) async fn results(
    node: &Arc<Node>,
    user: Option<User>,
    audience: Audience,
    caller: CallerId,
    queries: Vec<PageQuery>,
) -> Result<impl Stream<Item = Text> + Send + use<>, HttpError> {
    let wanted = queries.into_iter().map(|query| {
        let known = tag_of(&query.known);
        (QueryRequest { session: None, user: user.clone(), request: query.request.into(), is_shared: false }, known)
    });
    let results = live::results(node, caller, wanted.collect(), Instant::now() + DEADLINE).await;
    let results = results.map_err(|error| HttpError::from(errors::error_with_details(node, error)))?;
    let node = node.clone();
    Ok(results.map(move |result| {
        let (number, result) = result.map_err(|error| std::io::Error::other(error.to_string()))?;
        let (tag, id) = (u128::from_be_bytes(result.tag), cursor_after(&node, result.index.0));
        // Each line of an event's data needs the prefix `data: `.
        let answer = result.text(|| json_of(&answer_of(&node, audience, &result)).replace('\n', "\ndata: "));
        Ok(format!(
            "event: result\ndata: {{\"query\":{number},\"tag\":\"{tag:032x}\",\"id\":\"{id}\",\"answer\":{answer}}}\n\n"
        ))
    }))
}

/// Formats a live query's result like the response body of an ordinary query.
fn answer_of(node: &Node, audience: Audience, LiveResult { reply, index, .. }: &LiveResult) -> String {
    match query_response(node, audience, reply.clone().map(|reply| (reply, *index))) {
        Ok(response) => String::from_utf8_lossy(&without_json_position(response.response)).into_owned(),
        Err(error) => HttpError::from(error).text(),
    }
}

/// Parses a result tag. Returns None if it is invalid, so that the client gets the current result.
fn tag_of(text: &str) -> Option<ResultTag> {
    u128::from_str_radix(text, 16).ok().filter(|_| text.len() == 32).map(u128::to_be_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tags_are_read_as_they_are_written() {
        let tag = 0x0123_4567_89ab_cdef_u128;
        assert_eq!(tag_of(&format!("{tag:032x}")), Some(tag.to_be_bytes()));
        for text in ["", "12", &"x".repeat(32), &"1".repeat(33)] {
            assert_eq!(tag_of(text), None);
        }
    }
}
