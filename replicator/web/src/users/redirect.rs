//! Browser login through an OpenID Connect provider: the authorization code flow with PKCE (OpenID Connect Core 1.0,
//! section 3.1; RFC 7636).
//!
//! Nodes keep no state during the flow, so the browser may return to any node. A cookie holds the pending login's
//! secret, from which `state`, `nonce` and the PKCE verifier are derived by hashing.

use std::{sync::Arc, time::Duration};

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use percent_encoding::{AsciiSet, CONTROLS, NON_ALPHANUMERIC, utf8_percent_encode};
use replicator_types::User;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use tonic::{
    Code, Status,
    codegen::http::{HeaderMap, HeaderValue},
};

use super::{
    SECRET_BYTES, Users,
    cookie::Cookie,
    openid::Provider,
    profile::{Claims, Profile, extra_scopes, is_google},
};
use crate::site::Site;

/// Lifetime of the cookie of a pending login.
const PENDING_MAX: Duration = Duration::from_secs(900);
/// Maximum total size of a browser's pending-login cookies. Beyond it the oldest are deleted, because many proxies
/// reject requests with more than 8 KiB of headers.
const PENDING_BYTES_MAX: usize = 3_000;
/// Maximum length of the path to open after a login. A longer path is replaced by `/`.
const PATH_BYTES_MAX: usize = 1_000;
/// The `prompt` with which a provider shows no page, and returns an error if it would have to.
pub(super) const SILENT_PROMPT: &str = "none";

/// The characters that are encoded in forms and queries.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// The characters that a URL can't contain.
const INVALID: &AsciiSet = &CONTROLS.add(b' ');

/// A login in progress at a provider, stored in a cookie as base64url JSON.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct PendingLogin {
    secret: String,
    pub issuer: String,
    /// The path to open after the login.
    then: String,
    /// True if the login has [`SILENT_PROMPT`].
    #[serde(default)]
    is_silent: bool,
}

/// The parameters of a request that starts a login.
pub(crate) struct LoginLink<'a> {
    /// The issuer of the provider. None means the first provider.
    pub issuer: Option<&'a str>,
    /// The path to open after the login.
    pub then: &'a str,
    /// The `prompt` parameter, such as `select_account`, which controls what the provider asks a user who still has a
    /// session there (OpenID Connect Core 1.0, section 3.1.2.1).
    pub(crate) prompt: Option<&'a str>,
}

/// A redirect during a login.
pub(crate) struct Redirect {
    /// The URL to open next.
    pub to: String,
    pub(crate) cookies: Vec<HeaderValue>,
}

/// The authorization response: the query parameters with which a provider redirects the browser back.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ProviderAnswer<'a> {
    pub code: Option<&'a str>,
    pub state: Option<&'a str>,
    pub(crate) iss: Option<&'a str>,
    pub error: Option<&'a str>,
    pub(crate) error_description: Option<&'a str>,
}

/// A browser that has returned from its provider as `user`, and isn't logged in yet.
pub(super) struct Authenticated<'a> {
    pub(super) user: User,
    claims: Claims,
    provider: &'a Provider,
    pending: PendingLogin,
    /// Leads to the path to open after the login, and deletes the cookies that only the flow needs.
    pub(super) redirect: Redirect,
}

/// A login with a provider that has failed.
#[derive(Debug)]
pub(crate) struct FailedLogin {
    pub reason: Status,
    /// The pending login, if this browser's cookies contain a match.
    pub pending: Option<PendingLogin>,
}

impl FailedLogin {
    /// Logs the `reason` why the login `pending` has failed, unless the user has declined at the provider.
    fn reported(reason: Status, pending: PendingLogin, answer: ProviderAnswer<'_>) -> Self {
        if answer.error != Some("access_denied") {
            tracing::info!(reason = reason.message(), "a login with an OpenID Connect provider has failed");
        }
        Self { reason, pending: Some(pending) }
    }

    /// Returns true if the provider authenticated the user, but the configuration or the module denied access.
    pub(crate) fn is_refusal(&self) -> bool {
        self.pending.is_some() && self.reason.code() == Code::PermissionDenied
    }

    /// Returns true if the person hasn't asked for this login, and needn't be told that it has failed.
    pub(crate) fn is_silent(&self) -> bool {
        self.pending.as_ref().is_some_and(|login| login.is_silent) && !self.is_refusal()
    }

    /// Returns the path to open after the login, or `/` if there is no pending login.
    pub(crate) fn then(&self) -> &str {
        self.pending.as_ref().map_or("/", |login| &login.then)
    }
}

impl PendingLogin {
    fn of(cookie: &str) -> Option<Self> {
        serde_json::from_slice(&BASE64_URL_SAFE_NO_PAD.decode(cookie).ok()?).ok()
    }

    /// Derives a value for `purpose` from the login's secret. Nobody can compute this value without the secret.
    fn proof(&self, purpose: &str) -> String {
        BASE64_URL_SAFE_NO_PAD.encode(Sha256::digest(format!("{purpose}:{}", self.secret)))
    }

    /// Returns the PKCE challenge, `SHA-256(verifier)`. The verifier later proves that the code is redeemed by the
    /// login that requested it.
    fn challenge(&self) -> String {
        BASE64_URL_SAFE_NO_PAD.encode(Sha256::digest(self.proof("verifier")))
    }
}

/// Encodes a value for the query of a URL, or for a form.
pub(crate) fn encoded(text: &str) -> String {
    utf8_percent_encode(text, RESERVED).to_string()
}

/// Encodes pairs as the query of a URL, or as the body of a form.
pub(crate) fn form(pairs: &[(&str, &str)]) -> String {
    pairs.iter().map(|(name, value)| format!("{name}={}", encoded(value))).collect::<Vec<_>>().join("&")
}

/// Validates the post-login destination `then` against open redirects, and returns it as a path. Also accepts an
/// absolute URL of this site, such as `location.href`.
fn path_after_login(then: &str, site: &Site) -> Result<String, Status> {
    // Browsers strip tabs and newlines from URLs, so an unencoded `/\t/evil.example` would lead to another site.
    let then = utf8_percent_encode(then, INVALID).to_string();
    let path = then.strip_prefix(&site.origin).unwrap_or(&then);
    if !path.starts_with('/') || path.starts_with("//") || path.contains('\\') {
        return Err(Status::invalid_argument("`then` must be a path of this site, such as /lots"));
    }
    Ok(if path.len() > PATH_BYTES_MAX { "/".to_owned() } else { path.to_owned() })
}

fn redirect_uri(site: &Site) -> String {
    format!("{}{}/v1/login", site.origin, site.path)
}

impl Users {
    /// Starts a login: returns the redirect to the provider's authorization endpoint, with the pending-login cookie.
    pub(crate) async fn begin_login(
        &self,
        link: LoginLink<'_>,
        headers: &HeaderMap,
        site: &Site,
        random: [u8; SECRET_BYTES],
    ) -> Result<Redirect, Status> {
        let is_meant = |provider: &&Arc<Provider>| link.issuer.is_none_or(|issuer| provider.issuer() == issuer);
        let provider = self.0.providers.iter().find(is_meant);
        let provider = provider.ok_or_else(|| Status::not_found("no such provider stands below [[login]]"))?;
        let then = path_after_login(link.then, site)?;
        let discovery = provider.discovery().await.map_err(Status::unavailable)?;
        let endpoint = discovery.authorization_endpoint().map_err(Status::failed_precondition)?;
        let secret = BASE64_URL_SAFE_NO_PAD.encode(random);
        let is_silent = link.prompt == Some(SILENT_PROMPT);
        let login = PendingLogin { secret, issuer: provider.issuer().to_owned(), then, is_silent };
        let (redirect_uri, state, nonce, challenge) =
            (redirect_uri(site), login.proof("state"), login.proof("nonce"), login.challenge());
        let scope = [vec!["openid"], extra_scopes(&provider.config)].concat().join(" ");
        let mut fields = vec![
            ("response_type", "code"),
            ("scope", &*scope),
            ("client_id", provider.client_id()),
            ("redirect_uri", &*redirect_uri),
            ("state", &*state),
            ("nonce", &*nonce),
        ];
        if discovery.permits_pkce() {
            fields.extend([("code_challenge", &*challenge), ("code_challenge_method", "S256")]);
        }
        // After a logout, the previous user still has a session at the provider, so force a prompt. Google doesn't
        // support `login`, and few others support `select_account`.
        let other_person = if is_google(&provider.config) { "select_account" } else { "login" };
        let prompt = link.prompt.or(Cookie::LoggedOut.find(headers, site).map(|_| other_person));
        fields.extend(prompt.map(|prompt| ("prompt", prompt)));
        let separator = if endpoint.contains('?') { '&' } else { '?' };
        let to = format!("{endpoint}{separator}{}", form(&fields));
        Ok(Redirect { to, cookies: Self::remember(&login, headers, site) })
    }

    /// Returns the `Set-Cookie` values that store `login` beside other tabs' pending logins, and delete the oldest
    /// beyond `PENDING_BYTES_MAX`.
    fn remember(login: &PendingLogin, headers: &HeaderMap, site: &Site) -> Vec<HeaderValue> {
        let value = BASE64_URL_SAFE_NO_PAD.encode(serde_json::to_vec(login).unwrap_or_default());
        let suffix = format!("-{}", &login.proof("state")[..8]);
        let mut cookies: Vec<HeaderValue> =
            Cookie::PendingLogin.set(&suffix, &value, PENDING_MAX, site).into_iter().collect();
        let mut bytes = value.len();
        for older in Cookie::PendingLogin.find_all(headers, site).iter().rev() {
            bytes += older.name.len() + older.value.len();
            if bytes > PENDING_BYTES_MAX {
                cookies.extend(Cookie::PendingLogin.delete(older.name, site));
            }
        }
        cookies
    }

    /// Completes the login of a browser that returns from the provider.
    pub(crate) async fn end_login(
        &self,
        answer: ProviderAnswer<'_>,
        headers: &HeaderMap,
        site: &Site,
        random: [u8; SECRET_BYTES],
    ) -> Result<Redirect, FailedLogin> {
        let Authenticated { user, claims, provider, pending, redirect } =
            self.authenticate(answer, headers, site).await?;
        let renewal = Vec::from_iter(self.renewal_cookie(provider, site));
        let started = match Profile::of_admitted(&claims, &provider.config) {
            Ok(profile) => self.start_login(user, &profile, provider, site, random).await,
            Err(why) => Err(Status::permission_denied(why)),
        };
        match started {
            Ok(cookies) => Ok(Redirect { cookies: [cookies, renewal, redirect.cookies].concat(), ..redirect }),
            Err(reason) => Err(FailedLogin::reported(reason, pending, answer)),
        }
    }

    /// Finds the pending login that `answer` belongs to, and learns from the provider who the user is.
    pub(super) async fn authenticate(
        &self,
        answer: ProviderAnswer<'_>,
        headers: &HeaderMap,
        site: &Site,
    ) -> Result<Authenticated<'_>, FailedLogin> {
        let begun = Cookie::PendingLogin.find_all(headers, site).into_iter().find_map(|cookie| {
            let login = PendingLogin::of(cookie.value)?;
            (Some(&*login.proof("state")) == answer.state).then_some((cookie.name, login))
        });
        let Some((cookie, pending)) = begun else {
            let reason = Status::permission_denied("this browser hasn't begun this login, or too long ago");
            return Err(FailedLogin { reason, pending: None });
        };
        let (user, claims, provider) = match self.redeem(&pending, answer, site).await {
            Ok(redeemed) => redeemed,
            Err(reason) => return Err(FailedLogin::reported(reason, pending, answer)),
        };
        let mut cookies = Cookie::PendingLogin.delete(cookie, site);
        let logged_out = Cookie::LoggedOut.find_all(headers, site);
        cookies.extend(logged_out.iter().flat_map(|cookie| Cookie::LoggedOut.delete(cookie.name, site)));
        let redirect = Redirect { to: site.path_of(&pending.then), cookies };
        Ok(Authenticated { user, claims, provider, pending, redirect })
    }

    /// Redeems the authorization code, and verifies the ID token.
    async fn redeem(
        &self,
        login: &PendingLogin,
        answer: ProviderAnswer<'_>,
        site: &Site,
    ) -> Result<(User, Claims, &Provider), Status> {
        let issuer = &login.issuer;
        let Some(code) = answer.code else {
            let why = answer.error_description.or(answer.error).unwrap_or("it gives no reason");
            return Err(Status::unauthenticated(format!("{issuer} hasn't logged you in: {why}")));
        };
        let provider = self.0.providers.iter().find(|provider| provider.issuer() == issuer);
        let provider = provider.ok_or_else(|| Status::not_found("this node doesn't know the provider"))?;
        if !provider.discovery().await.map_err(Status::unavailable)?.is_sender(answer.iss) {
            return Err(Status::unauthenticated(format!("the answer doesn't come from {issuer}")));
        }
        let tokens = provider.redeem(code, &redirect_uri(site), &login.proof("verifier")).await;
        let tokens = tokens.map_err(Status::unauthenticated)?;
        let (user, mut claims) = provider.verify_for(&tokens.id, Some(&login.proof("nonce"))).await?;
        provider.add_userinfo(&mut claims, &tokens).await.map_err(Status::unavailable)?;
        Ok((user, claims, provider.as_ref()))
    }
}
