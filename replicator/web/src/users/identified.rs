//! Extracts a call's login from its headers, for access control.

use std::time::Duration;

use percent_encoding::percent_decode_str;
use replicator_node::config::WebhookConfig;
use replicator_types::User;
use statemachine_wire::http::longest_prefix;
use tonic::{
    Status,
    codegen::http::{
        Extensions, HeaderMap, HeaderValue, Method, Request,
        header::{AUTHORIZATION, COOKIE},
    },
};
use url::Url;

use super::{PresentedLogin, Users, cookie::Cookie};
use crate::{
    Audience,
    access::{self, AccessLevel, ApiPath, PlainHttp, ToRoute},
    browsers::FromPage,
};

/// Request extension that describes the caller. Access control adds it to every request that it admits.
#[derive(Debug, Clone, Default)]
pub struct AdmittedCaller {
    pub user: Option<User>,
    /// True if the caller was admitted as a member of the public, with stricter limits. `user` may still be set,
    /// because anybody can get a login secret.
    pub is_anonymous: bool,
    /// True if the caller may use operator-only methods.
    pub is_operator: bool,
    /// How long the call must wait, so that an anonymous caller stays within its rate limit.
    pub delay: Duration,
}

impl AdmittedCaller {
    /// Waits for [`Self::delay`]. Each admitted call must do so once, before it is handled.
    pub fn wait_for_turn(&self) -> impl Future<Output = ()> + use<> {
        // Boxed, so that calls without a delay don't reserve memory for the timer.
        let timer = (!self.delay.is_zero()).then(|| Box::pin(tokio::time::sleep(self.delay)));
        async {
            if let Some(timer) = timer {
                timer.await;
            }
        }
    }

    #[must_use]
    pub const fn audience(&self) -> Audience {
        if self.is_operator { Audience::Operator } else { Audience::Others }
    }
}

/// Returns the user of an admitted call, or None if the caller presented neither a login nor a certificate.
pub fn user_of(extensions: &Extensions) -> Option<User> {
    extensions.get::<AdmittedCaller>()?.user.clone()
}

/// Returns a call's bearer token. Ignores other `Authorization` schemes, such as the `Basic` password that a browser
/// sends for a proxy.
pub fn bearer_token(headers: &HeaderMap) -> Option<&str> {
    bearer_in(headers.get(AUTHORIZATION)?)
}

/// Like [`bearer_token`], for a single `Authorization` value.
pub(crate) fn bearer_in(authorization: &HeaderValue) -> Option<&str> {
    statemachine_wire::http::bearer_token(authorization.to_str().ok()?)
}

/// Returns `METHOD` for a request to `/v1/webhook/METHOD`, and None for all other requests.
pub fn webhook_method<B>(request: &Request<B>) -> Option<String> {
    request.extensions().get::<PlainHttp>()?;
    let path = ApiPath::of(request.uri().path()).filter(|path| path.name == "/v1/webhook")?;
    Some(percent_decode_str(path.rest).decode_utf8_lossy().replace('-', "_"))
}

/// Resolves the dot segments of a path, as is done before a route gets it.
fn resolved(path: &str) -> String {
    Url::parse(&["http://localhost", path].concat()).map_or_else(|_| path.to_owned(), |url| url.path().to_owned())
}

impl Users {
    /// Returns the `[[webhook]]` tables for a method or a path. There may be several, as during a secret rotation.
    pub(crate) fn webhooks_of<'a>(&'a self, method: &'a str) -> impl Iterator<Item = &'a WebhookConfig> {
        self.0.config.webhooks.iter().filter(move |webhook| webhook.method == method)
    }

    /// Returns the [longest](longest_prefix) `path` of a `[[webhook]]` table that a route's `path` equals or is below.
    pub(crate) fn signed_path(&self, path: &str) -> Option<&str> {
        let tables = self.0.config.webhooks.iter().map(|webhook| webhook.method.as_str());
        longest_prefix(tables.filter(|signed| signed.starts_with('/')), &resolved(path))
    }

    /// Returns true for a webhook with a configured signature or challenge header. Access control may admit it without
    /// a login, because the HTTP API calls the method only after verifying the signature.
    pub fn is_signed_webhook<B>(&self, request: &Request<B>) -> bool {
        let has_header = |webhook: &WebhookConfig| webhook.applies_to(request.headers());
        let path = request.extensions().get::<ToRoute>().and_then(|_| self.signed_path(request.uri().path()));
        let method = webhook_method(request).filter(|method| !method.starts_with('/'));
        path.or(method.as_deref()).is_some_and(|name| self.webhooks_of(name).any(has_header))
    }

    /// Extracts a call's bearer token or login cookie, without verifying it. Returns None for methods that are open to
    /// everybody, so that a user with an invalid login can log in again. Certificates and tokens derived from them are
    /// verified by [`ConnectionOrigin::caller`](replicator_environment::ConnectionOrigin::caller).
    pub fn login_of<B>(&self, request: &Request<B>) -> Result<Option<PresentedLogin>, Status> {
        let headers = request.headers();
        let shows_nothing = !headers.contains_key(AUTHORIZATION) && !headers.contains_key(COOKIE);
        if shows_nothing || matches!(access::method_access(request), (_, Some(AccessLevel::Everybody))) {
            return Ok(None);
        }
        let bearer = bearer_token(headers);
        let cookie = || Cookie::Login.find(headers, &self.site(headers));
        let Some(login) = bearer.or_else(cookie) else { return Ok(None) };
        let is_by_cookie = bearer.is_none();
        let may_change = !matches!(*request.method(), Method::GET | Method::HEAD);
        // CSRF protection: a cookie authorizes a state-changing request only from an allowed origin.
        if is_by_cookie && may_change && request.extensions().get::<FromPage>().is_none() {
            let why = "a login in a cookie counts only with the header `Origin`, which browsers send: use a token";
            return Err(Status::permission_denied(why));
        }
        // The caller of a webhook or a route may use a bearer token of its own, which is no login here.
        let takes_any_token = webhook_method(request).is_some() || request.extensions().get::<ToRoute>().is_some();
        Ok(Some(PresentedLogin { users: self.clone(), login: login.to_owned(), is_by_cookie, takes_any_token }))
    }
}
