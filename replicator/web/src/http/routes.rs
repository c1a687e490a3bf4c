//! Passes whole HTTP requests to a module's *routes*.
//!
//! The handler runs in queries on this node, so the HTTP request is never logged. [`Exchange`] has the protocol, and
//! this file performs its steps.

mod hashing;
pub(super) mod response;
mod turns;

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::{Duration, Instant},
};

use bytes::Bytes;
use replicator_calls::current_state;
use replicator_proto::replicator::v1 as pb;
use replicator_types::User;
use statemachine_wire::http::{
    Exchange, Hashed, Headers, Progress, RequestHead, RouteSettings, RunHead, Step, USER_PREFIX, is_reserved,
};
use tonic::{
    Status,
    body::Body,
    codegen::http::{
        HeaderMap, Request, StatusCode, Uri,
        header::{AUTHORIZATION, ORIGIN},
        request::Parts,
    },
};
use url::Url;

use self::turns::Turn;
pub(super) use self::{hashing::Hashers, turns::Turns};
use super::{
    HttpApi, HttpCaller,
    answer::{HttpError, HttpResponse},
    arguments::{decoded, text_of},
    calls::time_max,
    verification::{Received, Verified},
};
use crate::{
    DEADLINE, DEADLINE_MAX,
    access::ToRoute,
    browsers::FromPage,
    errors,
    interface::OUTDATED_ROUTES,
    query,
    users::{AdmittedCaller, bearer_token},
};

/// The pause between attempts to get a handler's response once its write has been executed, as during overload.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// The number of responses to routes' requests, by the status's first digit from 2 to 5.
static RESPONSES: [AtomicU64; 4] = [const { AtomicU64::new(0) }; 4];

/// Returns how many responses to admitted requests for routes this process has sent, for each class of statuses.
pub fn route_responses() -> impl Iterator<Item = (&'static str, u64)> {
    ["2xx", "3xx", "4xx", "5xx"].into_iter().zip(RESPONSES.iter().map(|count| count.load(Ordering::Relaxed)))
}

impl HttpApi {
    /// Marks `request` with [`ToRoute`] if the active module has a route for its path. Access control needs that,
    /// because the files of a page are open to everybody.
    ///
    /// # Errors
    /// If this node can't tell which module is active.
    pub async fn find_route<B>(&self, request: &mut Request<B>) -> Result<(), Status> {
        if is_reserved(request.uri().path()) {
            return Ok(());
        }
        let described = self.application.active_description(&self.node, Instant::now() + DEADLINE).await?;
        let mut all = described.interface.iter().flat_map(|interface| interface.http.iter().chain(&interface.routes));
        if all.any(|routes| routes.contains(request.uri().path())) {
            request.extensions_mut().insert(ToRoute);
        }
        Ok(())
    }

    /// Handles a request that is marked with [`ToRoute`].
    pub(super) async fn answer_routed(&self, parts: &Parts, body: Body) -> HttpResponse {
        let response = match self.redirect_to_https(parts) {
            Some(redirect) => redirect,
            None => self.pass_to_route(parts, body).await.unwrap_or_else(HttpResponse::from),
        };
        RESPONSES[usize::from(response.status().as_u16() / 100).clamp(2, 5) - 2].fetch_add(1, Ordering::Relaxed);
        response
    }

    /// Verifies a request's signature if it needs one, and lets the module's route respond.
    async fn pass_to_route(&self, parts: &Parts, body: Body) -> Result<HttpResponse, HttpError> {
        let deadline = Instant::now() + time_max(&parts.headers);
        let described = self.application.active_description(&self.node, deadline).await?;
        if described.interface.as_ref().is_some_and(|interface| interface.has_outdated_routes()) {
            return Err(Status::unavailable(OUTDATED_ROUTES).into());
        }
        // The module checks its signed paths itself. Rejecting here tells the operator of a missing table.
        let declared = || described.routes()?.signed_path(parts.uri.path());
        let signed_path = self.users.signed_path(parts.uri.path()).or_else(declared);
        let received = match self.verify(signed_path.unwrap_or_default(), signed_path.is_some(), parts, body).await? {
            Verified::Request(received) => received,
            Verified::Challenge(response) => return Ok(response),
        };
        let settings = described.routes().filter(|routes| routes.contains(parts.uri.path()));
        let settings = settings.ok_or_else(|| Status::unavailable("the module has changed: try again"))?;
        let Received { body, headers, caller, .. } = received;
        let run = RunHead {
            request: self.request_head(settings, parts, headers)?,
            address: parts
                .extensions
                .get()
                .and_then(|from| self.users.caller_address(from, &parts.headers))
                .map(|it| it.to_string()),
            seed: base16ct::lower::encode_string(&self.node.environment.random::<32>()),
            bytes_max: current_state(&self.node, Instant::now() + DEADLINE).await?.request_bytes_max,
            ..RunHead::default()
        };
        let mut exchange = Exchange::new(run, body.into(), &self.used_keys)?;

        let user = [USER_PREFIX, caller.user.as_ref().map_or("", User::as_str)].concat();
        let user = User::try_from(user).map_err(|error| Status::invalid_argument(error.to_string()))?;
        let mut caller = self.caller(caller, parts);
        caller.admitted.user = Some(user);
        let response = self.exchange(&mut exchange, &caller, parts).await;
        response.map_err(|error| {
            exchange.explain_failure(error.status.as_u16(), error.message()).map_or(error, HttpError::from)
        })
    }

    fn request_head(
        &self,
        settings: &RouteSettings,
        parts: &Parts,
        mut headers: HeaderMap,
    ) -> Result<RequestHead, HttpError> {
        let url = url_of(&self.trusted_origin(&parts.headers), &parts.uri)?;
        if !settings.contains(url.path()) {
            return Err(HttpError::invalid(StatusCode::NOT_FOUND, "the path's dot segments lead out of the routes"));
        }
        headers.extend(parts.extensions.get().map(|FromPage(origin)| (ORIGIN, origin.clone())));
        // With a certificate's token, the module could act as its owner, who may be an operator.
        if bearer_token(&headers).is_some_and(replicator_tls::has_token_form) {
            headers.remove(AUTHORIZATION);
        }
        Ok(RequestHead {
            verb: parts.method.to_string(),
            origin: url.origin().ascii_serialization(),
            path: url.path().to_owned(),
            query: url.query().unwrap_or_default().to_owned(),
            headers: pairs_of(&headers),
            webhook: None,
        })
    }

    /// Runs the handler until it responds, and provides what it waits for in between.
    async fn exchange(
        &self,
        exchange: &mut Exchange,
        caller: &HttpCaller,
        parts: &Parts,
    ) -> Result<HttpResponse, HttpError> {
        let (time_max, mut seen_index, mut turn) = (time_max(&parts.headers), None, None);
        loop {
            let ran = self.run_handler(exchange, caller, seen_index, time_max).await?;
            seen_index = Some(ran.log_index);
            match exchange.receive(&ran.response)? {
                Step::Respond(head, body) => return Ok(self.with_position(response::of(head, body)?, ran.log_index)),
                Step::Hash(asked) => {
                    turn = None;
                    let slot = self.hashers.reserve(self.hashing_caller(parts))?;
                    let result = slot.hash(&self.node.environment, asked.clone()).await?.map_err(|fault| {
                        self.node.module_log().warn(&format!("a route can't check a password: {fault}"));
                        Status::internal("the password can't be checked: the operator can look up the cause")
                    })?;
                    exchange.add_hash(Hashed { asked, result });
                }
                Step::Execute(request) => {
                    let executed = self.sessions.execute(caller.clone(), request.into(), time_max).await?;
                    seen_index = Some(executed.log_index);
                    exchange.add_reply(&executed.response)?;
                    match exchange.progress() {
                        Progress::Pending if let Some(turn) = &mut turn => Turn::back_off(turn).await,
                        Progress::Pending => turn = Some(self.turns.wait(&executed.response, DEADLINE_MAX).await?),
                        Progress::Refused | Progress::Executed => turn = None,
                    }
                }
            }
        }
    }

    /// Runs the handler once. The first run sees all acknowledged writes. A later run needs no round trip for that, as
    /// it only has to see the log up to `seen_index`.
    async fn run_handler(
        &self,
        exchange: &mut Exchange,
        caller: &HttpCaller,
        seen_index: Option<u64>,
        time_max: Duration,
    ) -> Result<pb::QueryResponse, HttpError> {
        let is_executed = exchange.progress() == Progress::Executed;
        let deadline = Instant::now() + if is_executed { DEADLINE_MAX } else { time_max };
        let now_us = self.node.requests.cluster_time(deadline).await;
        let now_us = now_us.map_err(|error| errors::error_with_details(&self.node, error))?;
        let consistency = if seen_index.is_some() { pb::Consistency::Session } else { pb::Consistency::Linearizable };
        let request = pb::QueryRequest {
            request: Bytes::from(exchange.next_run(now_us)),
            consistency: consistency.into(),
            min_log_index: seen_index.unwrap_or_default(),
            ..pb::QueryRequest::default()
        };
        loop {
            let (user, audience) = (caller.admitted.user.clone(), caller.admitted.audience());
            match query::query(&self.node, user, audience, caller.id, request.clone(), deadline)
                .await
                .map_err(HttpError::from)
            {
                // The client can't retry an executed request, so overload must not cost it its response.
                Err(error) if is_executed && error.is_temporary() && Instant::now() < deadline => {
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                ran => return ran,
            }
        }
    }

    /// Identifies the caller whose share a hash counts against. Anybody can make up `login:` users, so they count as
    /// their address.
    fn hashing_caller(&self, parts: &Parts) -> replicator_node::CallerId {
        let admitted = parts.extensions.get::<AdmittedCaller>().cloned().unwrap_or_default();
        let user = admitted.user.filter(|user| !user.as_str().starts_with("login:"));
        self.caller(AdmittedCaller { user, ..admitted }, parts).id
    }
}

/// Returns a request's URL with its dot segments resolved and its path escaped, as `new URL` would in the module.
fn url_of(origin: &str, uri: &Uri) -> Result<Url, HttpError> {
    let invalid = |why| HttpError::invalid(StatusCode::BAD_REQUEST, why);
    // A proxy's rules for paths may not take these for the separators and dot segments that a URL makes of them.
    let is_escaped_dots = |segment: &str| segment.contains('%') && matches!(&*decoded(segment), "." | "..");
    if uri.path().contains('\\') || uri.path().split('/').any(is_escaped_dots) {
        return Err(invalid("the path has a backslash, or an escaped dot segment"));
    }
    let url = Url::parse(&[origin, uri.path_and_query().map_or("/", |target| target.as_str())].concat());
    url.ok().filter(|_| !origin.ends_with('/')).ok_or_else(|| invalid("the header Host is invalid"))
}

pub(super) fn pairs_of(headers: &HeaderMap) -> Headers {
    headers.iter().map(|(name, value)| (name.to_string(), text_of(value))).collect()
}
