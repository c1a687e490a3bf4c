//! Heartbeats for slow HTTP calls. They let a client tell a slow node from a dead node, so that it doesn't retry a call
//! that is still executing.

use std::time::Duration;

use bytes::Bytes;
use futures::{
    StreamExt as _,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use tonic::{
    Status,
    body::Body,
    codegen::http::{StatusCode, header::HeaderName},
};

use super::{
    POSITION,
    answer::{HttpResponse, json_answer},
    arguments::text_of,
};
use crate::browsers::forbid_buffering;

/// The request header of clients that understand heartbeats.
pub const HEARTBEATS: HeaderName = HeaderName::from_static("heartbeats");
/// Delay before the first heartbeat, and between heartbeats.
pub(super) const INTERVAL: Duration = Duration::from_secs(1);

/// Awaits `answering`. If that takes longer than `interval`, starts a 200 response early and sends one space per
/// interval, which is valid JSON whitespace. The final JSON object then carries `status` and `position` as members,
/// because the headers are already sent.
///
/// Sends no heartbeats while `is_alive` returns false, so that the client can time out and try another node.
pub(super) async fn answer_with_heartbeats(
    mut answering: BoxFuture<'static, HttpResponse>,
    interval: Duration,
    is_alive: impl Fn() -> bool + Send + Sync + 'static,
) -> HttpResponse {
    if let Some(answer) = answer_or_heartbeat(&mut answering, interval, &is_alive).await {
        return answer;
    }
    let rest = stream::unfold((Some(answering), is_alive), move |(answering, is_alive)| async move {
        let mut answering = answering?;
        Some(match answer_or_heartbeat(&mut answering, interval, &is_alive).await {
            Some(answer) => (text_with_status(answer).await, (None, is_alive)),
            None => (Ok(heartbeat()), (Some(answering), is_alive)),
        })
    });
    let parts: BoxStream<'static, Result<Bytes, Status>> = stream::iter([Ok(heartbeat())]).chain(rest).boxed();
    let mut answer = json_answer(StatusCode::OK, Bytes::new());
    forbid_buffering(answer.headers_mut());
    answer.map(|_| Body::new(StreamBody::new(parts.map(|part| part.map(Frame::data)))))
}

const fn heartbeat() -> Bytes {
    Bytes::from_static(b" ")
}

/// Returns the response, or None if a heartbeat is due first.
async fn answer_or_heartbeat(
    answering: &mut BoxFuture<'static, HttpResponse>,
    interval: Duration,
    is_alive: &(impl Fn() -> bool + Sync),
) -> Option<HttpResponse> {
    loop {
        match tokio::time::timeout(interval, &mut *answering).await {
            Ok(answer) => return Some(answer),
            Err(_) if is_alive() => return None,
            Err(_) => {}
        }
    }
}

/// Returns a response's JSON body, with its status and log position added as members.
async fn text_with_status(answer: HttpResponse) -> Result<Bytes, Status> {
    let (parts, body) = answer.into_parts();
    let body = body.collect().await?.to_bytes();
    // A module with an interface responds with a JSON object. Pass anything else through unchanged.
    let Some(members) = body.strip_prefix(b"{").filter(|members| members.starts_with(b"\"")) else { return Ok(body) };
    let position = parts.headers.get(POSITION).map(text_of);
    let position = position.map(|position| format!("\"position\":\"{position}\",")).unwrap_or_default();
    let start = format!("{{\"status\":{},{position}", parts.status.as_u16());
    Ok([start.as_bytes(), members].concat().into())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures::FutureExt as _;
    use tokio::sync::Notify;
    use tonic::codegen::http::HeaderValue;

    use super::*;

    /// Responds to a call that takes longer than the interval. Returns the response without its body, and its text.
    async fn respond_late(answer: HttpResponse, is_alive: bool) -> (HttpResponse, String) {
        let late = Arc::new(Notify::new());
        let interval_passed = late.clone();
        let answering = async move {
            late.notified().await;
            answer
        };
        let is_alive = move || {
            interval_passed.notify_one();
            is_alive
        };
        let (parts, body) = answer_with_heartbeats(answering.boxed(), Duration::ZERO, is_alive).await.into_parts();
        let text = body.collect().await.expect("it is complete").to_bytes();
        (HttpResponse::from_parts(parts, Body::empty()), String::from_utf8(text.to_vec()).expect("it is JSON"))
    }

    fn refusal() -> HttpResponse {
        let mut refusal = json_answer(StatusCode::CONFLICT, "{\"error\":7}");
        refusal.headers_mut().insert(POSITION, HeaderValue::from_static("1/2/3"));
        refusal
    }

    #[tokio::test]
    async fn slow_answer_begins_with_spaces_and_contains_its_status() {
        let (begun, text) = respond_late(refusal(), true).await;
        assert_eq!(begun.status(), StatusCode::OK);
        assert!(begun.headers()["x-accel-buffering"] == "no" && text.starts_with(' '), "{begun:?} {text}");
        assert_eq!(text.trim_start(), "{\"status\":409,\"position\":\"1/2/3\",\"error\":7}");
        let (_, text) = respond_late(json_answer(StatusCode::OK, "{\"ok\":null}"), true).await;
        assert_eq!(text.trim_start(), "{\"status\":200,\"ok\":null}");
    }

    #[tokio::test]
    async fn isolated_node_sends_no_heartbeats() {
        let (begun, text) = respond_late(refusal(), false).await;
        assert_eq!((begun.status(), &*text), (StatusCode::CONFLICT, "{\"error\":7}"));
    }
}
