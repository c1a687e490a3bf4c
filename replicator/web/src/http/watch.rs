//! `/v1/watch`, for the generated TypeScript client: multiplexes a page's topics and live queries on one stream of
//! server-sent events.
//!
//! The field `event` names the kind of each message: `topic` (an event), `result` (of a live query), `refused` (a topic
//! or query that the stream doesn't deliver), or `cluster` (the active module, the nodes and the caller).

use std::{collections::HashMap, sync::Arc, time::Instant};

use bytes::Bytes;
use futures::{Stream, StreamExt as _, TryStreamExt as _, stream};
use replicator_environment::HeldMemory;
use replicator_node::{CurrentState, Node};
use replicator_proto::replicator::v1::{self as pb, subscribe_response::Item};
use replicator_types::User;
use serde::Deserialize;
use serde_json::{Value, json};
use statemachine_wire::surrogates::replace_halves;
use tonic::{
    Status,
    codegen::http::{
        HeaderMap, StatusCode,
        header::{CONTENT_ENCODING, HeaderValue},
    },
};

use super::{
    answer::{HttpError, HttpResponse},
    arguments::{hold_parsed, pairs},
    compression::{GZIP_HEADER, MessageCompressor, accepts_gzip},
    events::{
        Form, Message, Text, answer, data, event_text, id, is_event_source, json_of, last_seen, reconnect_answer,
        subscribe_events, texts_of,
    },
    live::{self, PageQuery},
    pages::Pages,
    topics::follow,
};
use crate::{
    Audience, DEADLINE,
    live::QUERIES_MAX,
    memory::{CallMemory, WATCHED_ITEM_BYTES, overloaded},
    users::Subscriber,
};

/// The topics and queries that a page watches, from the URL or the body of its request.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct WatchedItems {
    topics: Vec<String>,
    /// The cursor from which all topics resume, for clients that send no `positions`. None means only new events.
    after: Option<String>,
    /// The cursor from which each topic resumes. An empty or missing cursor means only new events. Clients that send
    /// this field understand `refused` messages. For other clients, a denied topic ends the whole stream.
    positions: Option<HashMap<String, String>>,
    queries: Vec<PageQuery>,
}

impl WatchedItems {
    pub(super) fn in_url(query: &str) -> Self {
        let mut items = Self::default();
        for (name, value) in pairs(query) {
            match (&*name, value) {
                ("topic", Some(topic)) => items.topics.push(topic),
                ("after", value) => items.after = value,
                _ => {} // Parameters of newer clients are ignored.
            }
        }
        items
    }

    pub(super) fn in_body(body: &[u8], memory: &HeldMemory) -> Result<Self, HttpError> {
        let _parsed = hold_parsed(body, memory)?;
        let wanted = |error| format!("the body must be what the generated client sends: {error}");
        serde_json::from_slice(&replace_halves(body))
            .map_err(|error| HttpError::invalid(StatusCode::BAD_REQUEST, wanted(error)))
    }
}

/// Streams everything that a page watches: events, results of queries, and changes of the cluster.
pub(super) async fn watch(
    mut subscriber: Subscriber,
    audience: Audience,
    pages: &Pages,
    compressor: &Arc<MessageCompressor>,
    items: WatchedItems,
    headers: &HeaderMap,
) -> Result<HttpResponse, HttpError> {
    let WatchedItems { topics, after, positions, mut queries } = items;
    let (memory, count) = (subscriber.memory.clone(), topics.len() + queries.len());
    if let Err(full) = memory.grow(WATCHED_ITEM_BYTES * count) {
        return reconnect_answer(headers, overloaded(full).into());
    }
    subscriber.topics = topics;
    let may_compress = positions.is_some();
    let messages = async {
        let (node, user, caller) = (subscriber.node.clone(), subscriber.user.clone(), subscriber.caller);
        let events = match positions {
            None => {
                add_empty_topic(&mut subscriber.topics);
                let events = subscribe_events(subscriber, last_seen(headers, after)).await?;
                with_end(events).flat_map(|message| texts_of(message, Form::Watched, |_| true)).boxed()
            }
            Some(positions) => {
                let excess = queries.split_off(queries.len().min(QUERIES_MAX));
                let numbers = QUERIES_MAX..QUERIES_MAX + excess.len();
                let refused = numbers.map(|number| refusal_text("query", number.into(), &over_limit(QUERIES_MAX)));
                follow(subscriber, &positions, refused.collect()).await?.boxed()
            }
        };
        let results = live::results(&node, user.clone(), audience, caller, queries).await?;
        Ok(add_cluster_changes(node, pages.clone(), user, stream::select(events, results)))
    };
    let messages = messages.await;
    if !may_compress {
        return answer(headers, messages);
    }
    compressed_answer(headers, messages, compressor.clone(), memory)
}

/// Like [`answer`], but compresses the stream if the client accepts gzip. An `EventSource` gets a plain stream, because
/// [`answer`] sends it an uncompressed `retry:` field first.
fn compressed_answer(
    headers: &HeaderMap,
    messages: Result<impl Stream<Item = Text> + Send + 'static, HttpError>,
    compressor: Arc<MessageCompressor>,
    memory: CallMemory,
) -> Result<HttpResponse, HttpError> {
    if !accepts_gzip(headers) || is_event_source(headers) {
        return answer(headers, messages);
    }
    let parts = messages.map(|messages| {
        let parts = messages.and_then(move |message| {
            let (compressor, memory) = (compressor.clone(), memory.clone());
            async move { compressor.compress(message, &memory).await }
        });
        stream::iter([Ok(Bytes::from_static(&GZIP_HEADER))]).chain(parts)
    });
    let mut answer = answer(headers, parts)?;
    answer.headers_mut().insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    Ok(answer)
}

/// Adds the empty topic if `topics` is empty, because a subscription needs a topic. No module publishes to it, but the
/// client still gets `cluster` messages.
pub(super) fn add_empty_topic(topics: &mut Vec<String>) {
    topics.extend(topics.is_empty().then(String::new));
}

/// Appends an error to a subscription, so that its end terminates the whole multiplexed stream and the client
/// reconnects.
pub(super) fn with_end(events: impl Stream<Item = Message>) -> impl Stream<Item = Message> {
    events.chain(stream::iter([Err(Status::unavailable("the subscription has ended"))]))
}

/// Inserts a `cluster` message before the first message, and before the next message after each module activation.
fn add_cluster_changes(
    node: Arc<Node>,
    pages: Pages,
    user: Option<User>,
    messages: impl Stream<Item = Text> + Send + 'static,
) -> impl Stream<Item = Text> + Send {
    stream::unfold((Box::pin(messages), None), move |(mut messages, last_module)| {
        let (node, pages, user) = (node.clone(), pages.clone(), user.clone());
        async move {
            let text = messages.next().await?;
            // Wait for the node to catch up only at first. Later messages include heartbeats, which must not be
            // delayed.
            let state = match last_module {
                None => node.requests.current(Instant::now() + DEADLINE).await.ok(),
                Some(_) => node.requests.try_current(),
            };
            let Some(state) = state.filter(|state| Some(state.module) != last_module) else {
                return Some((text, (messages, last_module)));
            };
            let news = cluster_text(&pages, &state, user.as_ref()).await;
            Some((text.map(|text| news + &text), (messages, Some(state.module))))
        }
    })
}

/// Formats a `cluster` message: the active module's hash, its page's id, the URLs of all nodes, and the caller.
async fn cluster_text(pages: &Pages, state: &CurrentState, user: Option<&User>) -> String {
    let page = pages.active_module_page(state).await.map(|page| page.id.clone());
    let user = user.map(User::as_str);
    let told = json!({ "module": state.module.to_string(), "page": page, "nodes": pages.nodes(), "user": user });
    format!("event: cluster\n{}\n", data(&told.to_string()))
}

/// Formats an event as a `topic` message, or progress as a bare id.
pub(super) fn watched_text(response: pb::SubscribeResponse) -> String {
    let event = |topic: &str, payload: &[u8]| {
        let payload = String::from_utf8_lossy(payload);
        let event = format!("{{\"topic\":{},\"event\":{}}}", Value::from(topic), json_of(&payload));
        format!("event: topic\n{}\n", data(&event))
    };
    match response.item {
        Some(Item::Push(push)) => id(push.cursor) + &event(&push.topic, &push.payload),
        Some(Item::Ephemeral(push)) => event(&push.topic, &push.payload),
        _ => event_text(response),
    }
}

/// Formats a `refused` message with the status and body of `error`. `item` is `topic` or `query`, and `which` is the
/// topic's name or the query's index.
pub(super) fn refusal_text(item: &str, which: Value, error: &HttpError) -> String {
    let status = error.status.as_u16();
    let told = format!("{{\"{item}\":{which},\"status\":{status},\"answer\":{}}}", error.text());
    format!("event: refused\n{}\n", data(&told))
}

/// Returns the error for a topic or query beyond the per-stream limit `max`.
pub(super) fn over_limit(max: usize) -> HttpError {
    HttpError::invalid(StatusCode::BAD_REQUEST, format!("one stream has at most {max} of these"))
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt;
    use tonic::codegen::http::header::{ACCEPT, ACCEPT_ENCODING};

    use super::*;

    #[tokio::test]
    async fn stream_is_declared_as_gzip_only_if_it_begins_as_gzip() {
        for (accept, expected) in [("*/*", true), ("text/event-stream", false)] {
            let headers = HeaderMap::from_iter([
                (ACCEPT, HeaderValue::from_static(accept)),
                (ACCEPT_ENCODING, HeaderValue::from_static("gzip")),
            ]);
            let messages = Ok(stream::empty::<Text>());
            let response = compressed_answer(&headers, messages, Arc::default(), CallMemory::default()).unwrap();
            let is_declared = response.headers().contains_key(CONTENT_ENCODING);
            let body = BodyExt::collect(response.into_body()).await.unwrap().to_bytes();
            assert_eq!((is_declared, body.starts_with(&GZIP_HEADER)), (expected, expected), "{accept}");
        }
    }

    #[test]
    fn watched_events_include_their_topic() {
        let of = |payload: &'static str| {
            let at = pb::Cursor { lineage: 7, log_index: 12, ordinal: 3 };
            let push = pb::Push { cursor: Some(at), topic: "a\"b".to_owned(), payload: payload.into() };
            watched_text(pb::SubscribeResponse { item: Some(Item::Push(push)) })
        };
        assert_eq!(of("{\"A\":1}"), "id: 7/12/3\nevent: topic\ndata: {\"topic\":\"a\\\"b\",\"event\":{\"A\":1}}\n\n");
        assert!(of("no json").ends_with(",\"event\":\"no json\"}\n\n"));
    }

    #[test]
    fn refusal_names_the_topic_and_the_reason() {
        let denied = HttpError::from(Status::permission_denied("no"));
        assert_eq!(
            refusal_text("topic", "a".into(), &denied),
            "event: refused\ndata: {\"topic\":\"a\",\"status\":403,\"answer\":{\"failed\":{\"message\":\"no\"}}}\n\n"
        );
    }
}
