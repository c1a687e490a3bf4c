//! Server-sent events (SSE): `/v1/events/TOPICS`, for `EventSource` and `curl`, and helpers for the other SSE
//! endpoints.

mod parts;

use std::{borrow::Cow, io, time::Instant};

use bytes::Bytes;
use futures::{Stream, StreamExt, stream};
use http_body::Frame;
use http_body_util::{Full, StreamBody};
use replicator_node::Node;
use replicator_proto::replicator::v1::{self as pb, subscribe_response::Item};
use serde::de::IgnoredAny;
use serde_json::Value;
use tonic::{
    Status,
    body::Body,
    codegen::http::{
        self, HeaderMap, StatusCode,
        header::{ACCEPT, CONTENT_TYPE, HeaderValue},
    },
};

pub(super) use self::parts::{Form, texts_of};
use super::{
    answer::{HttpError, HttpResponse},
    arguments::{decoded, text_of},
};
use crate::{
    DEADLINE, errors,
    subscribe::{self, Delivery},
    users::Subscriber,
};

/// Makes an `EventSource` reconnect after a second.
const RETRY: &str = "retry: 1000\n\n";
pub(super) const HEARTBEAT: &str = ":\n\n";

/// A chunk of an SSE stream, or the error that ends the stream and makes the client reconnect.
pub(super) type Text = io::Result<String>;

/// A message of a subscription.
pub(super) type Message = Result<Delivery, Status>;

/// Streams the events of the subscriber's topics, after the cursor in `Last-Event-ID`, or else only new events.
pub(super) async fn events(subscriber: Subscriber, headers: &HeaderMap) -> Result<HttpResponse, HttpError> {
    let subscribed = subscribe_events(subscriber, last_seen(headers, None)).await;
    answer(headers, subscribed.map(|messages| messages.flat_map(|message| texts_of(message, Form::Event, |_| true))))
}

/// Splits a path segment such as `seats,prices` into topics. A comma within a topic is written `%2C`.
pub(super) fn topics_in(path: &str) -> Vec<String> {
    path.split(',').filter(|part| !part.is_empty()).map(decoded).collect()
}

/// Returns the cursor to resume from: `Last-Event-ID`, which a reconnecting browser sends, or else `after`.
pub(super) fn last_seen(headers: &HeaderMap, after: Option<String>) -> Option<String> {
    headers.get("last-event-id").map(text_of).or(after).filter(|last| !last.is_empty())
}

/// Subscribes to all of the subscriber's topics after the cursor `last`. Fails if any topic is denied.
pub(super) async fn subscribe_events(
    subscriber: Subscriber,
    last: Option<String>,
) -> Result<impl Stream<Item = Message> + Send + use<>, HttpError> {
    let permission = subscriber.check().await?;
    let (node, topics) = (subscriber.node.clone(), subscriber.topics.clone());
    let after = last.map(|last| {
        let foreign = format!("the Last-Event-ID {last:?} doesn't come from this cluster");
        last.parse().map_err(|_| HttpError::invalid(StatusCode::BAD_REQUEST, foreign))
    });
    let request = pb::SubscribeRequest { session_id: Bytes::new(), topics, after: after.transpose()? };
    let events =
        subscribe::subscribe(node.clone(), subscriber.memory.clone(), request, Instant::now() + DEADLINE).await;
    let events = events.map_err(|error| errors::error_with_details(&node, error))?;
    Ok(permission.until_revoked(events))
}

/// True if the client accepts server-sent events but no JSON, like a browser's `EventSource`.
pub(super) fn is_event_source(headers: &HeaderMap) -> bool {
    let kinds = headers.get(ACCEPT).map(text_of).unwrap_or_default();
    kinds.contains("text/event-stream") && !kinds.contains("application/json")
}

/// Builds an SSE response from `texts`.
///
/// A browser's `EventSource` never reconnects after a status other than 200, so it gets a temporary error as a stream
/// that ends immediately. Clients that also accept JSON get the error status.
pub(super) fn answer<T: Into<Bytes>>(
    headers: &HeaderMap,
    texts: Result<impl Stream<Item = io::Result<T>> + Send + 'static, HttpError>,
) -> Result<HttpResponse, HttpError> {
    let is_event_source = is_event_source(headers);
    let body = match texts {
        Ok(texts) => {
            let retry = is_event_source.then(|| Ok(Bytes::from(RETRY)));
            let parts = stream::iter(retry).chain(texts.map(|text| text.map(Into::into)));
            Body::new(StreamBody::new(parts::join_ready(parts).map(|part| part.map(Frame::data))))
        }
        Err(failed) if is_event_source && failed.is_temporary() => Body::new(Full::from(RETRY)),
        Err(failed) => return Err(failed),
    };
    let mut answer = http::Response::new(body);
    answer.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/event-stream"));
    Ok(answer)
}

/// Returns `failed`, unless it is temporary and the client is an `EventSource`, which gets an empty stream so that it
/// reconnects.
pub(super) fn reconnect_answer(headers: &HeaderMap, failed: HttpError) -> Result<HttpResponse, HttpError> {
    answer(headers, Err::<stream::Empty<Text>, _>(failed))
}

/// Returns the cursor after all events of the log entry `index`.
pub(super) fn cursor_after(node: &Node, index: u64) -> pb::Cursor {
    let lineage = node.requests.lineage().unwrap_or_default().0;
    pb::Cursor { lineage, log_index: index, ordinal: u32::MAX }
}

pub(super) fn id(at: Option<pb::Cursor>) -> String {
    at.map(|at| format!("id: {at}\n")).unwrap_or_default()
}

pub(super) fn data(text: &str) -> String {
    text.lines().map(|line| format!("data: {line}\n")).collect()
}

/// Formats an event for an `EventSource`. Progress is sent as an id without data: the browser reports no event, but
/// asks for events after this id when it reconnects.
pub(super) fn event_text(response: pb::SubscribeResponse) -> String {
    match response.item {
        Some(Item::Push(push)) => format!("{}{}\n", id(push.cursor), data(&String::from_utf8_lossy(&push.payload))),
        Some(Item::Ephemeral(push)) => format!("{}\n", data(&String::from_utf8_lossy(&push.payload))),
        Some(Item::Progress(at)) => format!("{}\n", id(Some(at))),
        None => "\n".to_owned(),
    }
}

/// Returns the text unchanged if it is valid JSON, and otherwise as a JSON string.
pub(super) fn json_of(text: &str) -> Cow<'_, str> {
    match serde_json::from_str::<IgnoredAny>(text) {
        Ok(_) => text.into(),
        Err(_) => Value::from(text).to_string().into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pushed(payload: &'static str) -> pb::SubscribeResponse {
        let at = pb::Cursor { lineage: 7, log_index: 12, ordinal: 3 };
        let push = pb::Push { cursor: Some(at), topic: "a\"b".to_owned(), payload: payload.into() };
        pb::SubscribeResponse { item: Some(Item::Push(push)) }
    }

    #[test]
    fn path_may_name_several_topics() {
        assert_eq!(topics_in("seats"), ["seats"]);
        assert_eq!(topics_in("a%2Cb"), ["a,b"]);
        assert_eq!(topics_in("seats,a%20b"), ["seats", "a b"]);
    }

    #[test]
    fn event_ids_let_a_browser_resume() {
        assert_eq!(event_text(pushed("{\n1}")), "id: 7/12/3\ndata: {\ndata: 1}\n\n");
        let at = pb::Cursor { lineage: 7, log_index: 12, ordinal: 3 };
        assert_eq!(event_text(pb::SubscribeResponse { item: Some(Item::Progress(at)) }), "id: 7/12/3\n\n");
    }

    #[test]
    fn only_an_event_source_gets_a_stream_from_a_node_that_cannot_serve() {
        let refused = |accept| {
            let headers = HeaderMap::from_iter([(ACCEPT, HeaderValue::from_static(accept))]);
            reconnect_answer(&headers, Status::unavailable("no primary").into()).map_err(|failed| failed.status)
        };
        assert_eq!(refused("text/event-stream").unwrap().status(), StatusCode::OK);
        assert_eq!(refused("text/event-stream, application/json").unwrap_err(), StatusCode::SERVICE_UNAVAILABLE);
    }
}
