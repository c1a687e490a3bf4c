//! The HTTP API, for browsers and `curl`. docs/reference/http.md lists its endpoints.

mod answer;
mod application;
mod arguments;
mod body;
mod calls;
mod compression;
mod encryption;
mod events;
mod headers;
mod heartbeats;
mod live;
mod login;
mod notice;
mod pages;
mod routes;
mod sessions;
mod topics;
mod verification;
mod watch;
mod webhook;

use std::{sync::Arc, time::Instant};

use futures::FutureExt as _;
use replicator_node::Node;
use replicator_proto::replicator::v1 as pb;
use replicator_types::is_planted;
use serde_json::Value;
use statemachine_wire::http::UsedKeys;
use tonic::{
    body::Body,
    codegen::http::{
        self, Method, Request, StatusCode,
        header::{CONTENT_LENGTH, HeaderName, HeaderValue, RANGE},
        request::Parts,
    },
};

pub use self::{
    answer::HttpError,
    application::Application,
    body::{RequestBody, read_small_body},
    calls::{HttpCaller, caller_id},
    headers::complete_headers,
    heartbeats::HEARTBEATS,
    notice::{explain, is_opened_by_person},
    pages::Pages,
    routes::route_responses,
    sessions::Sessions,
};
use self::{
    answer::{HttpResponse, json_answer, module_answer},
    application::ModuleDescription,
    arguments::{arguments_in, decoded, from_query},
    body::read,
    compression::{MessageCompressor, compress},
    events::{cursor_after, events, reconnect_answer, topics_in},
    heartbeats::{INTERVAL, answer_with_heartbeats},
    routes::{Hashers, Turns},
    watch::{WatchedItems, watch},
};
pub(crate) use self::{
    compression::accepts_gzip, compression::compress_response, live::is_live, notice::ChosenByApplication,
};
use super::{
    CLIENT_MESSAGE_BYTES_MAX, DEADLINE_MAX,
    access::{ApiPath, ToRoute},
    interface::Interface,
    memory::memory_of,
    origins::Origins,
    query,
    users::{AdmittedCaller, Subscriber, Users, user_of},
};

/// The response header with the cursor of the last log entry that the response reflects.
const POSITION: HeaderName = HeaderName::from_static("log-position");

/// Handles the requests of the HTTP API and of the module's web page.
pub struct HttpApi {
    node: Arc<Node>,
    application: Application,
    pages: Pages,
    sessions: Sessions,
    users: Users,
    origins: Origins,
    compressor: Arc<MessageCompressor>,
    hashers: Hashers,
    turns: Turns,
    used_keys: UsedKeys,
}

impl HttpApi {
    /// Handles a request that access control has admitted. The response to a HEAD still needs [`without_body`].
    pub async fn answer(self: &Arc<Self>, mut request: Request<RequestBody>) -> HttpResponse {
        if request.method() == Method::HEAD && request.extensions().get::<ToRoute>().is_none() {
            *request.method_mut() = Method::GET;
            request.headers_mut().remove(RANGE); // RFC 9110 defines ranges only for GET.
        }
        let takes_gzip = accepts_gzip(request.headers());
        let takes_heartbeats = request.headers().contains_key(HEARTBEATS)
            && !is_live(request.headers())
            && ApiPath::of(request.uri().path()).is_some_and(|path| matches!(path.name, "/v1/call" | "/v1/query"));
        // Boxed, because heartbeats move this future into the body of the response.
        let answering = self.clone().route(request).map(|answer| answer.unwrap_or_else(HttpResponse::from)).boxed();
        let answer = if takes_heartbeats {
            let node = self.node.clone();
            let is_alive = move || node.health.get().confirmed;
            answer_with_heartbeats(answering, INTERVAL, is_alive).await
        } else {
            answering.await
        };
        compress(answer, takes_gzip).await
    }

    async fn route(self: Arc<Self>, mut request: Request<RequestBody>) -> Result<HttpResponse, HttpError> {
        read_small_body(&mut request).await?;
        // Waiting here, and not in access control, lets heartbeats flow meanwhile.
        if let Some(caller) = request.extensions().get::<AdmittedCaller>() {
            caller.wait_for_turn().await;
        }
        let (parts, body) = request.into_parts();
        if parts.extensions.get::<ToRoute>().is_some() {
            return Ok(Box::pin(self.answer_routed(&parts, body.into_stream())).await);
        }
        let endpoint = Endpoint::of(&parts.method, parts.uri.path())?;
        match (endpoint, body) {
            (Endpoint::Call(method), RequestBody::Read(body)) if !is_live(&parts.headers) => {
                self.call_method(&method, &parts, body).await
            }
            // Boxed, so that the common path above doesn't reserve memory for the other endpoints' futures.
            (endpoint, body) => Box::pin(self.answer_endpoint(endpoint, &parts, body.into_stream())).await,
        }
    }
}

/// Strips the body from the response to a HEAD request, keeping the headers and length of the GET response. A route
/// may have left the body out itself, so an empty body keeps the route's `Content-Length`, or has none.
pub fn without_body(answer: HttpResponse) -> HttpResponse {
    let (mut parts, body) = answer.into_parts();
    if let Some(bytes) = http_body::Body::size_hint(&body).exact().filter(|bytes| *bytes > 0) {
        parts.headers.insert(CONTENT_LENGTH, bytes.into());
    }
    http::Response::from_parts(parts, Body::empty())
}

/// The endpoint that a request's path selects.
#[derive(Debug, PartialEq, Eq)]
enum Endpoint<'a> {
    Interface,
    Call(String),
    Query(String),
    Webhook(String),
    Events(&'a str),
    Watch,
    Login,
    Logout,
    User,
    /// A file of the module's web page, or a client-side route of that page.
    Page,
}

impl<'a> Endpoint<'a> {
    /// Finds the endpoint, and checks that it supports the HTTP method.
    fn of(method: &Method, path: &'a str) -> Result<Self, HttpError> {
        let found = ApiPath::of(path).map(|found| (found.name, found.rest));
        let (endpoint, allow) = match found {
            Some(("/v1/interface", "")) => (Self::Interface, "GET, HEAD"),
            Some(("/v1/call", method)) if !method.is_empty() => (Self::Call(decoded(method)), "POST"),
            Some(("/v1/query", method)) if !method.is_empty() => (Self::Query(decoded(method)), "GET, HEAD, POST"),
            Some(("/v1/webhook", method)) if decoded(method).starts_with(|first| first != '/') => {
                return Ok(Self::Webhook(decoded(method)));
            }
            Some(("/v1/events", topics)) if !topics.is_empty() => (Self::Events(topics), "GET, HEAD"),
            Some(("/v1/watch", "")) => (Self::Watch, "GET, HEAD, POST"),
            Some(("/v1/login", "")) => (Self::Login, "GET, POST"),
            Some(("/v1/logout", "")) => (Self::Logout, "POST"),
            Some(("/v1/user", "")) => (Self::User, "GET, HEAD"),
            None if path.trim_matches('/').split('/').next() != Some("v1") => (Self::Page, "GET, HEAD"),
            _ => {
                let there = "there are /v1/call/METHOD, /v1/query/METHOD, /v1/events/TOPIC and /v1/interface";
                return Err(HttpError::invalid(StatusCode::NOT_FOUND, there));
            }
        };
        if allow.split(", ").any(|allowed| allowed == method.as_str()) {
            Ok(endpoint)
        } else {
            Err(HttpError::method_not_allowed(allow))
        }
    }
}

impl HttpApi {
    pub fn new(node: Arc<Node>, application: Application, pages: Pages, users: Users, origins: Origins) -> Self {
        let (sessions, compressor, hashers) = (Sessions::new(node.clone()), Arc::default(), Hashers::default());
        let (turns, used_keys) = Default::default();
        Self { sessions, node, application, pages, users, origins, compressor, hashers, turns, used_keys }
    }

    /// Returns the origin for the URL that a route's handler sees, such as `https://shop.example`. No stranger can
    /// choose it, so the handler may put it into a link for somebody else.
    pub fn trusted_origin(&self, headers: &http::HeaderMap) -> String {
        self.origins.trusted_origin(&self.users.site(headers), headers)
    }

    fn subscriber(&self, parts: &Parts, topics: Vec<String>) -> Subscriber {
        let (node, application) = (self.node.clone(), self.application.clone());
        let (user, caller) = (user_of(&parts.extensions), self.caller_of(parts).id);
        Subscriber { node, application, user, caller, topics, memory: memory_of(&parts.extensions) }
    }

    async fn answer_endpoint(
        &self,
        endpoint: Endpoint<'_>,
        parts: &Parts,
        body: Body,
    ) -> Result<HttpResponse, HttpError> {
        let (query, memory) = (parts.uri.query().unwrap_or_default(), memory_of(&parts.extensions));
        let time_max = calls::time_max(&parts.headers);
        match endpoint {
            Endpoint::Events(topics) => {
                return events(self.subscriber(parts, topics_in(topics)), &parts.headers).await;
            }
            Endpoint::Watch => {
                let subscriber = self.subscriber(parts, Vec::new());
                let items = match parts.method {
                    Method::POST => {
                        let body = read(body, CLIENT_MESSAGE_BYTES_MAX as u64, DEADLINE_MAX, &memory).await?;
                        WatchedItems::in_body(&body, &memory)?
                    }
                    _ => WatchedItems::in_url(query),
                };
                let audience = self.caller_of(parts).admitted.audience();
                return watch(subscriber, audience, &self.pages, &self.compressor, items, &parts.headers).await;
            }
            Endpoint::Page => {
                return match self.redirect_to_https(parts) {
                    Some(redirect) => Ok(redirect),
                    None => self.pages.answer(&parts.uri, &parts.headers).await,
                };
            }
            Endpoint::Login if parts.method == Method::GET => return self.redirect_login(parts).await,
            Endpoint::Login => return self.log_in(parts, body).await,
            Endpoint::Logout => return self.log_out(parts).await,
            Endpoint::User => return Ok(login::user_answer(user_of(&parts.extensions).as_ref())),
            Endpoint::Webhook(name) => return self.answer_webhook(&name.replace('-', "_"), parts, body).await,
            Endpoint::Interface | Endpoint::Call(_) | Endpoint::Query(_) => {}
        }
        let described = match self.application.active_description(&self.node, Instant::now() + time_max).await {
            Ok(described) => described,
            Err(status) if is_live(&parts.headers) => return reconnect_answer(&parts.headers, status.into()),
            Err(status) => return Err(status.into()),
        };
        let interface = require_interface(&described)?;
        let has_int128 = described.has_int128;
        match endpoint {
            Endpoint::Call(method) => {
                let body = self.read_for_module(parts, body).await?;
                self.call_method(&method, parts, body).await
            }
            Endpoint::Query(method) => {
                let request = match parts.uri.query().filter(|_| parts.method == Method::GET) {
                    Some(query) => from_query(interface, &method, query)?,
                    None => {
                        format!(
                            "{{{}:{}}}",
                            Value::from(method),
                            arguments_in(&self.read_for_module(parts, body).await?, has_int128, &memory)?
                        )
                    }
                };
                let HttpCaller { admitted, id: caller } = self.caller_of(parts);
                let (audience, user) = (admitted.audience(), admitted.user);
                if is_live(&parts.headers) {
                    return live::events(&self.node, user, audience, caller, request.into(), &parts.headers).await;
                }
                let request = pb::QueryRequest {
                    request: request.into(),
                    consistency: pb::Consistency::Linearizable.into(),
                    ..pb::QueryRequest::default()
                };
                let answered =
                    query::query(&self.node, user, audience, caller, request, Instant::now() + time_max).await?;
                Ok(self.with_position(module_answer(answered.response), answered.log_index))
            }
            _ => Ok(json_answer(StatusCode::OK, described.text.clone())),
        }
    }

    /// Adds the `log-position` header for `index`, the last log entry that the response reflects. A client that
    /// subscribes from this cursor misses no later event.
    fn with_position(&self, mut answer: HttpResponse, index: u64) -> HttpResponse {
        let position = HeaderValue::from_str(&cursor_after(&self.node, index).to_string());
        answer.headers_mut().extend(position.ok().map(|position| (POSITION, position)));
        answer
    }
}

/// Returns the module's description of its methods, or an error if it has none.
fn require_interface(described: &ModuleDescription) -> Result<&Interface, HttpError> {
    let untyped = "this application doesn't say which methods it has; it is reached by gRPC";
    described.interface.as_ref().ok_or_else(|| HttpError::invalid(StatusCode::NOT_IMPLEMENTED, untyped))
}

/// Formats an idempotency key as the JSON member `"$once":KEY,`, by which the module deduplicates retries. Returns an
/// empty string if there is no key.
fn idempotency_field(key: Option<String>) -> Result<String, HttpError> {
    match key {
        Some(key) if key.is_empty() => {
            let why = "the Idempotency-Key is empty: give each call a key of its own, or leave the header out";
            Err(HttpError::invalid(StatusCode::BAD_REQUEST, why))
        }
        Some(_) if is_planted("ignored-key") => Ok(String::new()),
        Some(key) => Ok(format!("\"$once\":{},", Value::from(key))),
        None => Ok(String::new()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn routes_may_have_all_paths_but_those_of_the_endpoints() {
        use statemachine_wire::http::{NODE_ENDPOINTS, is_reserved};
        assert_eq!(crate::access::PATHS.map(|(path, _)| path), NODE_ENDPOINTS.map(|name| format!("/v1/{name}")));
        for path in ["/v1/call/add", "//v1/user/", "/v1/users", "/v1//call/add", "/v1", "/call"] {
            assert_eq!(is_reserved(path), ApiPath::of(path).is_some(), "{path}");
        }
    }

    #[test]
    fn paths_are_decoded_and_routed_to_methods() {
        let of = |method: Method, path| Endpoint::of(&method, path).map_err(|failed| failed.status.as_u16());
        assert_eq!(of(Method::GET, "/v1/query/%67et"), Ok(Endpoint::Query("get".to_owned())));
        assert_eq!(of(Method::POST, "/v1/call/add"), Ok(Endpoint::Call("add".to_owned())));
        assert_eq!(of(Method::GET, "/v1/events/a%2Cb,c"), Ok(Endpoint::Events("a%2Cb,c")));
        for (method, path, status) in [
            (Method::GET, "/v1/x", 404),
            (Method::POST, "/", 405),
            (Method::GET, "/v1/call/add", 405),
            (Method::DELETE, "/v1/query/get", 405),
        ] {
            assert_eq!(of(method, path), Err(status), "{path}");
        }
    }

    #[test]
    fn empty_idempotency_key_is_refused() {
        assert_eq!(idempotency_field(None).unwrap(), "");
        assert_eq!(idempotency_field(Some("a".to_owned())).unwrap(), "\"$once\":\"a\",");
        assert_eq!(idempotency_field(Some(String::new())).unwrap_err().status, StatusCode::BAD_REQUEST);
    }
}
