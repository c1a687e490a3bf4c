//! Creates, verifies and revokes browser logins.
//!
//! The login cookie holds one of:
//!
//! - a *stored login*, for a user that an OpenID Connect provider has authenticated: a secret whose hash the cluster
//!   stores with the user and the expiry. It is revocable, and its size is independent of the provider's token.
//! - a *login secret*: a random value whose hash is a visitor's name. The cluster doesn't store it.
//! - a provider's ID token. No node sets such a cookie, but one that a browser has counts until the token expires.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use futures::{StreamExt as _, stream};
use http_body_util::{BodyStream, StreamBody};
use jsonwebtoken::get_current_timestamp;
use replicator_machine::LogOut;
use replicator_node::{Node, NodeError};
use replicator_types::{LoginHash, User};
use sha2::{Digest as _, Sha256};
use tonic::{
    Code, Status,
    body::Body,
    codegen::http::{HeaderMap, HeaderValue},
};

use super::{
    Access, LoggedIn, SECRET_BYTES, Users,
    cookie::Cookie,
    openid::{self, Provider},
    profile::Profile,
};
use crate::{DEADLINE, errors, site::Site};

/// Prefix of the cookie value of a stored login.
const STORED: &str = "stored:";
/// Part of the secret of a stored login that may only read. The stored hash covers it, so the browser can't remove it.
const READ_ONLY: &str = ".read";
/// How often an idle stream checks whether the user's login has ended.
const LOGIN_CHECK_INTERVAL: Duration = Duration::from_secs(3);
/// Cookie lifetime for a login that the cluster doesn't store. Browsers allow at most 400 days.
const UNSTORED_AGE: Duration = Duration::from_secs(400 * 24 * 3_600);

/// The login that a call presents. It isn't verified yet.
pub struct PresentedLogin {
    pub(super) users: Users,
    pub(super) login: String,
    pub(super) is_by_cookie: bool,
    /// True for a route or a webhook, whose caller may send a bearer token that isn't meant for the node.
    pub(super) takes_any_token: bool,
}

impl PresentedLogin {
    /// Verifies the login and returns its user. Returns None if a stored login has ended, or the login has no known
    /// format.
    ///
    /// # Errors
    /// If a provider's token is invalid, the module refuses its user, or the login can't be checked now. An invalid
    /// token in a cookie yields None instead, so that the browser keeps anonymous access. So does a token at a route or
    /// a webhook that doesn't claim to be a provider's token for this application.
    pub async fn verify(self) -> Result<Option<LoggedIn>, Status> {
        let Self { users, login, is_by_cookie, takes_any_token } = self;
        if is_by_cookie {
            return match users.verify_cookie(&login).await {
                Err(refused) if matches!(refused.code(), Code::Unauthenticated | Code::PermissionDenied) => Ok(None),
                verified => verified,
            };
        }
        match users.verify(&login).await {
            Err(_) if takes_any_token && !openid::is_token_for(&users.0.config.logins, &login) => Ok(None),
            verified => verified,
        }
    }
}

impl Users {
    /// Returns the provider that `token` names as its issuer, or None if `token` isn't a JWT with an issuer.
    ///
    /// # Errors
    /// If the provider isn't configured, or as [`Self::provider_named`].
    async fn provider_of(&self, token: &str) -> Result<Option<&Arc<Provider>>, Status> {
        let Some(issuer) = openid::issuer_of(token) else { return Ok(None) };
        self.provider_named(&issuer).await?.map(Some).ok_or_else(|| {
            Status::unauthenticated(format!(
                "the token is of {issuer:?}, which isn't among the providers below [[login]] in this node's configuration"
            ))
        })
    }

    /// Returns the configured provider whose tokens have the `iss` claim `issuer`.
    ///
    /// # Errors
    /// `UNAVAILABLE` if no provider matches, but `issuer` may be a tenant of a provider that can't be reached.
    async fn provider_named(&self, issuer: &str) -> Result<Option<&Arc<Provider>>, Status> {
        let mut unmatched = Ok(None);
        for provider in &self.0.providers {
            match provider.issuer_of_users(issuer).await {
                Ok(Some(_)) => return Ok(Some(provider)),
                Ok(None) => {}
                Err(unavailable) => unmatched = Err(unavailable),
            }
        }
        unmatched
    }

    /// Verifies a provider's token or a login secret.
    pub(super) async fn verify(&self, login: &str) -> Result<Option<LoggedIn>, Status> {
        let Some(provider) = self.provider_of(login).await? else {
            return Ok(secret_user(login).map(LoggedIn::visitor));
        };
        let token = provider.verify(login).await?;
        let (user, expires_s, access) = (token.user.clone(), Some(token.expires_s), self.admit_token(&token).await?);
        Ok(Some(LoggedIn { user, is_vouched: true, stored: None, expires_s, access }))
    }

    async fn verify_cookie(&self, login: &str) -> Result<Option<LoggedIn>, Status> {
        let Some(secret) = login.strip_prefix(STORED) else { return self.verify(login).await };
        let Some(node) = &self.0.node else { return Ok(None) };
        let login = hash(secret);
        let user = node.requests.user_of_login(&login, Instant::now() + DEADLINE).await;
        match user.map_err(|error| status(node, error))? {
            Some(user) if self.still_admits(&user, secret).await? => {
                let access = if secret.contains(READ_ONLY) { Access::ReadOnly } else { Access::Full };
                Ok(Some(LoggedIn { user, is_vouched: true, stored: Some(login), expires_s: None, access }))
            }
            _ => Ok(None),
        }
    }

    /// Returns true if a stored login is still acceptable: the provider of `user` is still configured, and either
    /// admits everybody or has the same admission rules as when `secret` was issued.
    async fn still_admits(&self, user: &User, secret: &str) -> Result<bool, Status> {
        let name = user.as_str().strip_prefix("openid:").and_then(|name| name.split_once('#'));
        let Some((issuer, _)) = name else { return Ok(false) };
        Ok(self.provider_named(issuer).await?.is_some_and(|provider| secret.ends_with(&provider.rules_suffix)))
    }

    /// Wraps a response `stream` so that it ends when `login` ends or can't be checked. The browser then reconnects
    /// anonymously.
    ///
    /// The login is checked before every frame, because a node that catches up may apply a logout and later changes in
    /// one batch.
    pub fn end_with_login(&self, login: LoginHash, stream: Body) -> Body {
        let Some(node) = self.0.node.clone() else { return stream };
        let parts = stream::unfold((node, BodyStream::new(stream)), move |(node, mut parts)| async move {
            loop {
                let part = tokio::time::timeout(LOGIN_CHECK_INTERVAL, parts.next()).await;
                node.requests.user_of_login(&login, Instant::now() + DEADLINE).await.ok().flatten()?;
                if let Ok(part) = part {
                    return Some((part?, (node, parts)));
                }
            }
        });
        Body::new(StreamBody::new(parts.fuse()))
    }

    /// Wraps a response `stream` so that it ends when a token that expires at `expires_s` is no longer accepted.
    pub fn end_with_token(expires_s: u64, stream: Body) -> Body {
        let left_s = expires_s.saturating_add(openid::LEEWAY_S + 1).saturating_sub(get_current_timestamp());
        let expiry = tokio::time::sleep(Duration::from_secs(left_s));
        Body::new(StreamBody::new(BodyStream::new(stream).take_until(expiry)))
    }

    /// Returns whether a browser is logged in.
    pub(crate) async fn is_logged_in(&self, headers: &HeaderMap, site: &Site) -> bool {
        match Cookie::Login.find(headers, site) {
            Some(login) => self.verify_cookie(login).await.is_ok_and(|login| login.is_some()),
            None => false,
        }
    }

    /// Logs a browser in with `token` (an ID token or a login secret), or else with a new login secret made from
    /// `random`. Returns the user and the cookies to set.
    pub(crate) async fn log_in(
        &self,
        token: Option<&str>,
        site: &Site,
        random: [u8; SECRET_BYTES],
    ) -> Result<(User, Vec<HeaderValue>), Status> {
        if let Some(token) = token
            && let Some(provider) = self.provider_of(token).await?
        {
            let (user, claims) = provider.verify_for(token, None).await?;
            let profile = Profile::of_token(&claims, &provider.config).map_err(Status::permission_denied)?;
            let cookies = self.start_login(user.clone(), &profile, provider, site, random).await?;
            return Ok((user, cookies));
        }
        let secret = token.map_or_else(|| BASE64_URL_SAFE_NO_PAD.encode(random), str::to_owned);
        let user = secret_user(&secret).ok_or_else(|| Status::unauthenticated("this is no token of OpenID Connect"))?;
        Ok((user, cookies(&secret, UNSTORED_AGE, site)))
    }

    /// Starts the login of a `user` that `provider` has authenticated. Returns the cookies to set.
    ///
    /// # Errors
    /// `PERMISSION_DENIED` if the module doesn't admit a user with this `profile`.
    pub(super) async fn start_login(
        &self,
        user: User,
        profile: &Profile,
        provider: &Provider,
        site: &Site,
        random: [u8; SECRET_BYTES],
    ) -> Result<Vec<HeaderValue>, Status> {
        let limit = if self.admit(&user, profile).await? == Access::ReadOnly { READ_ONLY } else { "" };
        let node = self.0.node.as_ref().ok_or_else(|| Status::unimplemented("this server can't store logins"))?;
        let secret = BASE64_URL_SAFE_NO_PAD.encode(random) + limit + &provider.rules_suffix;
        let lasts = provider.login_duration();
        let stored = node.requests.log_in(hash(&secret), user, lasts, node.requests.deadline(DEADLINE)).await;
        stored.map_err(|error| status(node, error))?;
        Ok(cookies(&format!("{STORED}{secret}"), lasts, site))
    }

    /// Revokes a browser's stored logins. Returns the `Set-Cookie` values that log the browser out.
    ///
    /// # Errors
    /// If the cluster can't commit the logout. The browser must then keep its cookies, so that it can retry.
    pub(crate) async fn log_out(&self, headers: &HeaderMap, site: &Site) -> Result<Vec<HeaderValue>, Status> {
        let sent = Cookie::Login.find_all(headers, site);
        for secret in sent.iter().filter_map(|cookie| cookie.value.strip_prefix(STORED)) {
            if let Some(node) = &self.0.node {
                let ended = node.requests.log_out(LogOut::Login(hash(secret)), node.requests.deadline(DEADLINE)).await;
                ended.map_err(|error| status(node, error))?;
            }
        }
        let mut deleted: Vec<HeaderValue> =
            sent.iter().flat_map(|cookie| Cookie::Login.delete(cookie.name, site)).collect();
        deleted.extend(Cookie::LoginChange.delete(Cookie::LoginChange.name(), site));
        let renewals = Cookie::Renewal.find_all(headers, site);
        deleted.extend(renewals.iter().flat_map(|cookie| Cookie::Renewal.delete(cookie.name, site)));
        deleted.extend(self.ask_next_person(site));
        Ok(deleted)
    }

    /// Returns the cookie that makes the next login prompt for an account, even if the previous user still has a
    /// session at the provider. None if no provider is configured.
    pub(crate) fn ask_next_person(&self, site: &Site) -> Option<HeaderValue> {
        Cookie::LoggedOut.set("", "1", UNSTORED_AGE, site).filter(|_| !self.0.providers.is_empty())
    }
}

fn hash(secret: &str) -> LoginHash {
    LoginHash(Sha256::digest(secret).into())
}

fn status(node: &Node, error: NodeError) -> Status {
    errors::error_with_details(node, error).into()
}

/// Returns the `Set-Cookie` values that store `login` in the browser.
fn cookies(login: &str, age: Duration, site: &Site) -> Vec<HeaderValue> {
    let change = base16ct::lower::encode_string(&Sha256::digest(login)[..4]);
    let cookies = [Cookie::Login.set("", login, age, site), Cookie::LoginChange.set("", &change, age, site)];
    cookies.into_iter().flatten().collect()
}

/// Returns the user that a login secret identifies, or None unless `secret` is `SECRET_BYTES` bytes in base64url.
fn secret_user(secret: &str) -> Option<User> {
    let bytes = BASE64_URL_SAFE_NO_PAD.decode(secret).ok()?;
    (bytes.len() == SECRET_BYTES).then(|| User::of_login(&Sha256::digest(secret).into()))
}

/// Returns the random part of a login secret or a stored login, or None if `login` has neither format.
pub(crate) fn login_secret_in(login: &str) -> Option<&str> {
    let secret = match login.strip_prefix(STORED) {
        Some(stored) => stored.get(..base64::encoded_len(SECRET_BYTES, false)?)?,
        None => login,
    };
    secret_user(secret).map(|_| secret)
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn stream_ends_when_its_token_expires() {
        let endless = stream::pending::<Result<http_body::Frame<bytes::Bytes>, Status>>();
        let began = tokio::time::Instant::now();
        let mut body = Users::end_with_token(get_current_timestamp() + 3_600, Body::new(StreamBody::new(endless)));
        assert!(body.frame().await.is_none());
        assert!((3_600..3_700).contains(&began.elapsed().as_secs()), "{:?}", began.elapsed());
    }
}
