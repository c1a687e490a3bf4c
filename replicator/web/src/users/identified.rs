//! Finds the login of a call, before access control decides about the call.

use percent_encoding::percent_decode_str;
use replicator_node::config::WebhookConfig;
use replicator_types::User;
use tonic::{
    Status,
    codegen::http::{
        Extensions, HeaderMap, HeaderValue, Method, Request,
        header::{AUTHORIZATION, COOKIE},
    },
};

use super::{PresentedLogin, Users, cookie::Cookie};
use crate::{
    access::{self, AccessLevel, ApiPath, PlainHttp},
    browsers::FromPage,
};

/// The caller of an admitted call. Access control adds this to the extensions of each request that it lets pass.
#[derive(Debug, Clone, Default)]
pub struct AdmittedCaller {
    pub user: Option<User>,
    /// Whether the caller was admitted as one of the public, for whom stricter limits apply. There may be a `user` all
    /// the same, because anybody can get a login secret.
    pub is_anonymous: bool,
    /// Whether the caller may do what is only for operators.
    pub is_operator: bool,
}

/// Returns the user of an admitted call. None if the caller has shown neither a login nor a certificate.
pub fn user_of(extensions: &Extensions) -> Option<User> {
    extensions.get::<AdmittedCaller>()?.user.clone()
}

/// Returns the bearer token of a call. None if the header `Authorization` contains something else: browsers may send the
/// password of a proxy, too (`Basic …`).
pub fn bearer_token(headers: &HeaderMap) -> Option<&str> {
    bearer_in(headers.get(AUTHORIZATION)?)
}

/// [`bearer_token`] for one line of the header.
pub(crate) fn bearer_in(authorization: &HeaderValue) -> Option<&str> {
    let (scheme, token) = authorization.to_str().ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}

/// Returns the method that a request calls as a webhook. None for all other requests.
pub fn webhook_method<B>(request: &Request<B>) -> Option<String> {
    request.extensions().get::<PlainHttp>()?;
    let path = ApiPath::of(request.uri().path()).filter(|path| path.name == "/v1/webhook")?;
    Some(percent_decode_str(path.rest).decode_utf8_lossy().replace('-', "_"))
}

impl Users {
    /// Returns the tables `[[webhook]]` for a method. There may be several, for example while a secret is replaced.
    pub(crate) fn webhooks_of<'a>(&'a self, method: &'a str) -> impl Iterator<Item = &'a WebhookConfig> {
        self.0.config.webhooks.iter().filter(move |webhook| webhook.method == method)
    }

    /// Whether a request is a webhook with a signature that the node checks. Such a request needs no other admission,
    /// because the HTTP API passes it on only if the signature is valid.
    pub fn is_signed_webhook<B>(&self, request: &Request<B>) -> bool {
        let has_header = |webhook: &WebhookConfig| webhook.applies_to(request.headers());
        webhook_method(request).is_some_and(|method| self.webhooks_of(&method).any(has_header))
    }

    /// Finds the login of a call. Ignores logins for methods that are open to everybody, so that a user with an invalid
    /// login can log in again. Certificates, and tokens made from them, are verified by
    /// [`ConnectionOrigin::caller`](replicator_environment::ConnectionOrigin::caller).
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
        if is_by_cookie && may_change && request.extensions().get::<FromPage>().is_none() {
            let why = "a login in a cookie counts only with the header `Origin`, which browsers send: use a token";
            return Err(Status::permission_denied(why));
        }
        // The senders of webhooks have tokens of their own.
        let is_optional = is_by_cookie || webhook_method(request).is_some();
        Ok(Some(PresentedLogin { users: self.clone(), login: login.to_owned(), is_by_cookie, is_optional }))
    }
}
