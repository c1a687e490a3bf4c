//! Answers `POST /v1/call/METHOD`. Plain calls come here directly from their connection, without the server's router
//! and layers. Calls with a login or from a web page take the general way, with the same results.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures::FutureExt as _;
use replicator_environment::{ConnectionOrigin, HeldMemory};
use replicator_node::CallerId;
use tonic::{
    Status,
    body::Body,
    codegen::http::{
        HeaderMap, Method, Request,
        header::{AUTHORIZATION, COOKIE, HeaderName, ORIGIN},
        request::Parts,
    },
};

use super::{
    HttpApi, HttpError,
    answer::{Answer, module_answer},
    arguments::{SMALL_BODY_BYTES, arguments_in, decoded, read, text_of},
    compression::{accepts_gzip, compress},
    heartbeats::{HEARTBEATS, INTERVAL, answer_with_heartbeats},
    idempotency_field, is_live, require_interface,
};
use crate::{
    DEADLINE, DEADLINE_MAX,
    memory::{CallMemory, is_grpc},
    origins::Origins,
    users::{AdmittedCaller, Users},
};

const CALL_PATH: &str = "/v1/call/";
const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");

/// The sender of an admitted call.
#[derive(Debug, Clone, Default)]
pub struct HttpCaller {
    pub(super) admitted: AdmittedCaller,
    pub(super) id: CallerId,
}

/// Identifies a caller for its turns at a busy machine: by its user, or else by its address. Anonymous callers can have
/// any number of users, so only their address counts.
pub fn caller_id(
    users: &Users,
    admitted: &AdmittedCaller,
    origin: Option<&ConnectionOrigin>,
    headers: &HeaderMap,
) -> CallerId {
    let connection = origin.map(|origin| origin.number);
    match admitted.user.as_ref().filter(|_| !admitted.is_anonymous) {
        Some(user) => CallerId::new(user.as_str(), connection),
        None => CallerId::new(origin.and_then(|origin| users.network(origin, headers)), connection),
    }
}

/// Whether a request is a small call that needs none of the general layers, for logins, web pages or gRPC-Web.
pub fn is_plain_call<B: http_body::Body>(origins: &Origins, request: &Request<B>) -> bool {
    let (headers, method) = (request.headers(), request.uri().path().strip_prefix(CALL_PATH));
    method.is_some_and(|method| !method.is_empty() && !method.contains('/'))
        && request.method() == Method::POST
        && request.body().size_hint().upper().is_some_and(|bytes| bytes <= SMALL_BODY_BYTES)
        && [AUTHORIZATION, COOKIE, ORIGIN].iter().all(|header| !headers.contains_key(header))
        && !is_grpc(headers)
        && !is_live(headers)
        && origins.check(request.uri(), headers).is_ok()
}

/// Returns how long the node waits for an answer. A client that gets heartbeats waits for as long as a call executes.
pub(super) fn time_max(headers: &HeaderMap) -> Duration {
    if headers.contains_key(HEARTBEATS) { DEADLINE_MAX } else { DEADLINE }
}

impl HttpApi {
    /// Describes the sender of a call that access control has admitted.
    pub fn caller(
        &self,
        admitted: AdmittedCaller,
        origin: Option<&ConnectionOrigin>,
        headers: &HeaderMap,
    ) -> HttpCaller {
        HttpCaller { id: caller_id(&self.users, &admitted, origin, headers), admitted }
    }

    /// Describes the sender of a call that has taken the general way.
    pub(super) fn caller_of(&self, parts: &Parts) -> HttpCaller {
        let admitted = parts.extensions.get::<AdmittedCaller>().cloned().unwrap_or_default();
        self.caller(admitted, parts.extensions.get(), &parts.headers)
    }

    /// Answers a request for which [`is_plain_call`] is true. `caller` is the result of access control.
    pub async fn answer_plain_call(
        self: Arc<Self>,
        caller: Result<HttpCaller, Status>,
        memory: CallMemory,
        request: Request<Body>,
    ) -> Answer {
        let (parts, body) = request.into_parts();
        let takes_gzip = accepts_gzip(&parts.headers);
        let node = (caller.is_ok() && parts.headers.contains_key(HEARTBEATS)).then(|| self.node.clone());
        let answering =
            async move { self.read_and_call(caller, &parts, body, &memory).await.unwrap_or_else(Answer::from) };
        let answer = match node {
            Some(node) => {
                let is_alive = move || node.requests.health().borrow().confirmed;
                answer_with_heartbeats(answering.boxed(), INTERVAL, is_alive).await
            }
            None => answering.await,
        };
        compress(answer, takes_gzip).await
    }

    async fn read_and_call(
        &self,
        caller: Result<HttpCaller, Status>,
        parts: &Parts,
        body: Body,
        memory: &HeldMemory,
    ) -> Result<Answer, HttpError> {
        // Some HTTP/2 clients report a broken connection if a refusal arrives before they have sent the body.
        let body = read(body, DEADLINE_MAX, memory).await?;
        let method = decoded(&parts.uri.path()[CALL_PATH.len()..]);
        self.call_method(caller?, &method, &parts.headers, body, memory).await
    }

    /// Executes a method with the arguments in `body`.
    pub(super) async fn call_method(
        &self,
        caller: HttpCaller,
        method: &str,
        headers: &HeaderMap,
        body: Bytes,
        memory: &HeldMemory,
    ) -> Result<Answer, HttpError> {
        let described = self.application.active_description(&self.node, Instant::now() + time_max(headers)).await?;
        require_interface(&described)?;
        let once = idempotency_field(headers.get(IDEMPOTENCY_KEY).map(text_of))?;
        let arguments = arguments_in(&body, described.has_int128, memory)?;
        drop(body);
        let call = ["{", &once, &json_string(method), ":", &arguments, "}"].concat();
        drop(arguments);
        let executed = self.sessions.execute(caller, call.into(), time_max(headers)).await?;
        Ok(self.with_position(module_answer(executed.response), executed.log_index))
    }
}

fn json_string(text: &str) -> String {
    serde_json::to_string(text).expect("each text has a JSON form")
}
