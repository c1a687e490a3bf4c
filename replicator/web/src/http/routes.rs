//! Passes whole HTTP requests to a module's *routes*.
//!
//! [`Exchange`] encodes the request, and keeps a route's passwords and tokens from the module.

mod hashing;
mod response;

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Instant,
};

use bytes::Bytes;
use replicator_proto::replicator::v1 as pb;
use replicator_routes::{
    digest,
    exchange::{Exchange, Step, is_query},
    wire::{Headers, RequestHead, RouteSettings, USER_PREFIX},
};
use replicator_types::User;
use tonic::{
    Status,
    body::Body,
    codegen::http::{HeaderMap, Request, StatusCode, Uri, header::ORIGIN, request::Parts},
};
use url::Url;

pub(super) use self::hashing::Hashers;
use super::{
    HttpApi, HttpCaller,
    answer::{HttpError, HttpResponse, module_answer},
    arguments::{decoded, text_of},
    calls::time_max,
    require_interface,
    verification::{Received, Verified},
};
use crate::{
    DEADLINE,
    access::ToRoute,
    browsers::FromPage,
    credentials::{Credentials, WebhookSender},
    query,
    users::AdmittedCaller,
};

const CREDENTIAL_FOUND: &str = "it has a credential of the node outside of its `tokens`, so the handler gets asterisks";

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
        if replicator_routes::wire::is_reserved(request.uri().path()) {
            return Ok(());
        }
        let described = self.application.active_description(&self.node, Instant::now() + DEADLINE).await?;
        if described.routes().is_some_and(|routes| routes.contains(request.uri().path())) {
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
        require_interface(&described)?;
        // The module checks its signed paths itself. Rejecting here keeps the request out of the log, and tells the
        // operator of a missing table.
        let declared = || described.routes()?.signed_path(parts.uri.path());
        let signed_path = self.users.signed_path(parts.uri.path()).or_else(declared);
        let received = match self.verify(signed_path.unwrap_or_default(), signed_path.is_some(), parts, body).await? {
            Verified::Request(received) => received,
            Verified::Challenge(response) => return Ok(response),
        };
        let settings = described.routes().filter(|routes| routes.contains(parts.uri.path()));
        let settings = settings.ok_or_else(|| Status::unavailable("the module has changed: try again"))?;
        self.call_route(settings, parts, received).await
    }

    async fn call_route(
        &self,
        settings: &RouteSettings,
        parts: &Parts,
        Received { body, mut headers, caller, signing_secret }: Received,
    ) -> Result<HttpResponse, HttpError> {
        headers.extend(parts.extensions.get().map(|FromPage(origin)| (ORIGIN, origin.clone())));
        let url = url_of(&self.users.site(&parts.headers).origin, &parts.uri)?;
        if !settings.contains(url.path()) {
            return Err(HttpError::invalid(StatusCode::NOT_FOUND, "the path's dot segments lead out of the routes"));
        }
        let head = RequestHead {
            verb: parts.method.to_string(),
            origin: url.origin().ascii_serialization(),
            path: url.path().to_owned(),
            query: url.query().unwrap_or_default().to_owned(),
            headers: pairs_of(&headers),
            ..RequestHead::default()
        };
        let mut seed = [0; 32];
        self.node.environment.entropy.fill(&mut seed);
        let body = if is_query(&head.verb) { &[] } else { &body[..] };
        let has_provider = caller.user.as_ref().is_some_and(|user| user.as_str().starts_with("openid:"));
        let mut exchange = Exchange::of_route(settings, (digest, seed), head, body, has_provider)?;

        // The node's own credentials may still be anywhere in the request. Asterisks keep the encoding valid.
        let sender = WebhookSender { user: caller.user.as_ref(), signing_secret: signing_secret.as_deref() };
        let credentials = Credentials::in_webhook(&parts.headers, &sender, &self.node.config().access.logins, &[]);
        let encode = |exchange: &Exchange<'_>| {
            let request = exchange.request();
            credentials.overwrite(&request).inspect(|_| self.warn_of_route(CREDENTIAL_FOUND)).unwrap_or(request)
        };
        exchange.warnings.drain(..).for_each(|warning| self.warn_of_route(&warning));

        let user = [USER_PREFIX, caller.user.as_ref().map_or("", User::as_str)].concat();
        let user = User::try_from(user).map_err(|error| Status::invalid_argument(error.to_string()))?;
        let mut caller = self.caller(caller, parts);
        caller.admitted.user = Some(user);
        self.exchange(exchange, encode, caller, parts).await
    }

    /// Calls the module until it responds, and hashes the passwords that it needs in between.
    pub(super) async fn exchange(
        &self,
        mut exchange: Exchange<'_>,
        encode: impl Fn(&Exchange<'_>) -> Vec<u8>,
        caller: HttpCaller,
        parts: &Parts,
    ) -> Result<HttpResponse, HttpError> {
        // Reserve the capacity for hashing first, so that a flood of logins is rejected before it reaches the log.
        let slot = exchange.has_passwords().then(|| self.hashers.reserve(self.hashing_caller(parts))).transpose()?;
        loop {
            let (response, log_index) =
                self.call(exchange.is_query(), encode(&exchange).into(), &caller, parts).await?;
            match exchange.receive(&response)? {
                Step::Hash { need, password } => {
                    let slot = slot.as_ref().expect("the request has a password");
                    let hash = slot.hash(&self.node.environment, password.to_owned(), need.hash.clone()).await?;
                    exchange.add_hash(need, hash);
                }
                Step::Forward => return Ok(self.with_position(module_answer(response), log_index)),
                Step::Respond(head, body) => {
                    exchange.warnings.iter().for_each(|warning| self.warn_of_route(warning));
                    // A module without the export `rsm_lines` reports the lines of a rolled-back call in its response.
                    if !head.logs.is_empty() {
                        self.warn_of_route(&format!("undone with status {}: {}", head.status, head.logs.trim_end()));
                    }
                    return Ok(self.with_position(response::of(head, body)?, log_index));
                }
            }
        }
    }

    /// Calls the module once. Returns its response, and the index of the last log entry that the response reflects.
    async fn call(
        &self,
        is_query: bool,
        request: Bytes,
        caller: &HttpCaller,
        parts: &Parts,
    ) -> Result<(Bytes, u64), HttpError> {
        let time_max = time_max(&parts.headers);
        if !is_query {
            let executed = self.sessions.execute(caller.clone(), request, time_max).await?;
            return Ok((executed.response, executed.log_index));
        }
        let request =
            pb::QueryRequest { request, consistency: pb::Consistency::Linearizable.into(), ..Default::default() };
        let (user, audience) = (caller.admitted.user.clone(), caller.admitted.audience());
        let answered = query::query(&self.node, user, audience, caller.id, request, Instant::now() + time_max).await?;
        Ok((answered.response, answered.log_index))
    }

    /// Warns the module's author of a problem with a route's request.
    fn warn_of_route(&self, problem: &str) {
        let warning = format!("a route's request: {problem}");
        tracing::warn!("{warning}");
        self.node.module_log().warn(&warning);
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
