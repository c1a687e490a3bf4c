//! Verifies the ID tokens of OpenID Connect providers.
//!
//! A provider publishes its signing keys as a JSON Web Key Set, and rotates them. So the keys are refetched when a
//! token names an unknown key.

use std::{
    fmt::Display,
    path::Path,
    sync::{Arc, Mutex, PoisonError, atomic::AtomicBool},
    time::{Duration, Instant},
};

use jsonwebtoken::{
    DecodingKey,
    dangerous::insecure_decode_claims,
    get_current_timestamp,
    jwk::{Jwk, JwkSet, PublicKeyUse},
};
use replicator_environment::contain_panics;
use replicator_node::config::LoginConfig;
use replicator_types::User;
use serde::Deserialize;
use serde_json::Value;
use tonic::Status;

use super::{
    admission::VerifiedToken,
    discovery::Discovery,
    fetch,
    profile::{Claims, Profile, rules_suffix},
    signatures::SignedToken,
    verified_tokens::VerifiedTokens,
};

/// Age at which the keys are refetched, so that revoked keys stop being accepted.
const KEYS_AGE_MAX: Duration = Duration::from_secs(600);
/// Minimum interval between fetches of the keys, however many tokens name an unknown key. Also the retry interval for a
/// discovery document that has never been fetched successfully.
pub(super) const READ_AGAIN: Duration = Duration::from_secs(5);
/// How long a token is still accepted after its expiry, because clocks differ.
pub(super) const LEEWAY_S: u64 = 60;
const REQUIRED_CLAIMS: [&str; 4] = ["exp", "iss", "aud", "sub"];
/// The `events` member that distinguishes a back-channel logout token from an ID token.
const LOGOUT_EVENT: &str = "http://schemas.openid.net/event/backchannel-logout";

/// A provider's discovery document, or why it can't be read.
type DiscoveryResult = Result<Arc<Discovery>, String>;

/// An OpenID Connect provider whose users may use the application.
pub(crate) struct Provider {
    pub(super) config: LoginConfig,
    /// The [`rules_suffix`] of `config`.
    pub(super) rules_suffix: String,
    keys: Mutex<Keys>,
    /// Serializes fetches of the keys.
    reading: tokio::sync::Mutex<()>,
    /// The cached discovery document or error, and the time of the last attempt to fetch it.
    pub(super) discovered: Mutex<Option<(DiscoveryResult, Instant)>>,
    /// True if the token endpoint last accepted the client secret as a form field (`client_secret_post`).
    pub(super) prefers_secret_in_form: AtomicBool,
}

/// The cached signing keys of a provider.
#[derive(Clone, Default)]
struct Keys {
    set: Arc<Vec<Jwk>>,
    /// The tokens verified with `set`. Reset whenever `set` is replaced, so that tokens of a revoked key become
    /// invalid.
    verified: Arc<VerifiedTokens<Arc<VerifiedToken>>>,
    read: Option<Instant>,
    tried: Option<Instant>,
    /// Why the last attempt to read the keys has failed.
    failure: Option<String>,
}

/// The claim that names the issuer, and thereby the provider that has to verify the token.
#[derive(Deserialize)]
struct IssuerClaim {
    iss: String,
}

/// Returns a token's `iss` claim, without verifying the token. None if it isn't a JWT with an issuer.
pub(super) fn issuer_of(token: &str) -> Option<String> {
    insecure_decode_claims::<IssuerClaim>(token).ok().map(|issued| issued.iss)
}

/// Returns true if `claims` include all required claims, and don't belong to a back-channel logout token.
fn can_log_in(claims: &Claims) -> bool {
    let logout = claims.get("events").and_then(|events| events.get(LOGOUT_EVENT));
    logout.is_none() && REQUIRED_CLAIMS.iter().all(|name| claims.contains_key(*name))
}

/// Returns true if `token` claims to be an ID token from one of `providers` for this application. Doesn't verify it.
/// Compares only the issuers' hosts, because the path may name a tenant.
pub(crate) fn is_token_for(providers: &[LoginConfig], token: &str) -> bool {
    fn host(url: &str) -> &str {
        url.split('/').nth(2).unwrap_or(url)
    }
    let Some(issuer) = issuer_of(token) else { return false };
    let Some(claims) = insecure_decode_claims::<Claims>(token).ok().filter(can_log_in) else { return false };
    providers.iter().any(|provider| host(&provider.issuer) == host(&issuer) && is_for_audience(&claims, provider))
}

/// Returns true if the claim `aud`, which is a name or a list of names, has one of the names in `config.audience`.
fn is_for_audience(claims: &Claims, config: &LoginConfig) -> bool {
    let Some(named) = claims.get("aud") else { return false };
    let audiences = named.as_array().map_or(std::slice::from_ref(named), Vec::as_slice);
    config.audience.iter().any(|own| audiences.iter().any(|audience| audience == own))
}

/// Why the claims of a token with a valid signature log nobody in. Each message follows "the token of ISSUER".
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum ClaimError {
    #[error("has no `{0}`")]
    Missing(&'static str),
    #[error("has expired: log in again")]
    Expired,
    #[error("isn't valid yet: is a clock wrong?")]
    Early,
    #[error("is for another application: its `aud` isn't {0:?}")]
    OtherAudience(Vec<String>),
    #[error("reports a logout")]
    Logout,
}

/// Checks the registered claims of a token (RFC 7519, section 4.1), apart from `iss`. Returns the claim `sub`.
fn check_claims<'a>(claims: &'a Claims, config: &LoginConfig, now_s: u64) -> Result<&'a str, ClaimError> {
    let subject = claims.get("sub").and_then(Value::as_str).ok_or(ClaimError::Missing("sub"))?;
    let expires_s = claims.get("exp").and_then(Value::as_f64).ok_or(ClaimError::Missing("exp"))?;
    let is_early = |begins: &Value| begins.as_f64().is_none_or(|begins_s| begins_s > (now_s + LEEWAY_S) as f64);
    if expires_s < now_s.saturating_sub(LEEWAY_S) as f64 {
        Err(ClaimError::Expired)
    } else if claims.get("nbf").is_some_and(is_early) {
        Err(ClaimError::Early)
    } else if !is_for_audience(claims, config) {
        Err(ClaimError::OtherAudience(config.audience.clone()))
    } else if !can_log_in(claims) {
        Err(ClaimError::Logout)
    } else {
        Ok(subject)
    }
}

impl Provider {
    pub(super) fn new(config: LoginConfig) -> Self {
        Self {
            rules_suffix: rules_suffix(&config),
            config,
            keys: Mutex::default(),
            reading: tokio::sync::Mutex::default(),
            discovered: Mutex::default(),
            prefers_secret_in_form: AtomicBool::new(false),
        }
    }

    pub(super) fn issuer(&self) -> &str {
        &self.config.issuer
    }

    /// The client id of this application at the provider.
    pub(super) fn client_id(&self) -> &str {
        self.config.audience.first().map_or("", String::as_str)
    }

    /// The file with this application's client secret.
    pub(super) fn secret_file(&self) -> Option<&Path> {
        self.config.secret_file.as_deref()
    }

    /// How long a browser stays logged in.
    pub(super) fn login_duration(&self) -> Duration {
        self.config.lasts
    }

    /// Returns the issuer as it appears in user names, for tokens with this `iss` claim. Returns None if this provider
    /// doesn't issue such tokens.
    ///
    /// # Errors
    /// `UNAVAILABLE` if only the discovery document could tell, and it can't be read.
    pub(super) async fn issuer_of_users(&self, iss: &str) -> Result<Option<String>, Status> {
        // Google leaves out the scheme in some tokens.
        if iss == self.issuer() || self.issuer().strip_prefix("https://") == Some(iss) {
            return Ok(Some(self.issuer().to_owned()));
        }
        // A multi-tenant provider puts the user's tenant into `iss`.
        let host = |url: &str| url.split('/').nth(2).map(str::to_owned);
        if host(iss).is_none() || host(iss) != host(self.issuer()) {
            return Ok(None);
        }
        match Box::pin(self.discovery()).await {
            Ok(discovery) => Ok(discovery.has_issuer(iss).then(|| iss.to_owned())),
            // A provider whose keys are configured needn't publish a discovery document.
            Err(_) if self.config.keys.is_some() => Ok(None),
            Err(failure) => Err(self.unavailable(&failure)),
        }
    }

    /// Returns the error for a token that may be valid, but can't be verified.
    fn unavailable(&self, failure: &str) -> Status {
        Status::unavailable(format!("the keys of {} can't be read now: {failure}", self.issuer()))
    }

    /// Verifies a bearer token, with caching.
    ///
    /// # Errors
    /// As [`Self::verify_for`]. `UNAUTHENTICATED` also if the configuration doesn't admit the token's user.
    pub(super) async fn verify(self: &Arc<Self>, token: &str) -> Result<Arc<VerifiedToken>, Status> {
        let known = self.known();
        if let Some(verified) = known.verified.find_at(token, get_current_timestamp()) {
            self.renew_old_keys(&known);
            return Ok(verified);
        }
        // Boxed, so that cache hits don't reserve memory for this future.
        let (user, claims) = Box::pin(self.verify_for(token, None)).await?;
        let expires_s = claims.get("exp").and_then(|claim| claim.as_f64()).unwrap_or_default() as u64;
        let profile = Profile::of_token(&claims, &self.config).map_err(Status::unauthenticated)?;
        let verified = Arc::new(VerifiedToken::new(user, profile, expires_s));
        known.verified.insert(token, verified.clone(), get_current_timestamp()..expires_s);
        Ok(verified)
    }

    /// Verifies a token, bypassing the cache, and returns its user and claims. If `nonce` is given, the token's `nonce`
    /// claim must match.
    ///
    /// # Errors
    /// `UNAUTHENTICATED` if the token is invalid, and `UNAVAILABLE` if the provider's keys can't be read.
    pub(super) async fn verify_for(
        self: &Arc<Self>,
        token: &str,
        nonce: Option<&str>,
    ) -> Result<(User, Claims), Status> {
        let issuer = self.issuer();
        let invalid = |why: &dyn Display| Status::unauthenticated(format!("the token of {issuer} {why}"));
        let signed = SignedToken::parse(token).map_err(|error| invalid(&error))?;
        let iss = issuer_of(token).unwrap_or_default();
        let users = self.issuer_of_users(&iss).await?;
        let users =
            users.ok_or_else(|| Status::unauthenticated(format!("the token is of {iss:?}, not of {issuer}")))?;
        let claims = signed.verify(&self.key(signed.key_id()).await?).map_err(|error| invalid(&error))?;
        let subject = check_claims(&claims, &self.config, get_current_timestamp()).map_err(|error| invalid(&error))?;
        if nonce.is_some_and(|nonce| claims.get("nonce").and_then(Value::as_str) != Some(nonce)) {
            return Err(invalid(&"is for another login"));
        }
        let user = User::of_openid(&users, subject).map_err(|error| Status::unauthenticated(error.to_string()))?;
        Ok((user, claims))
    }

    /// Returns the signing key `id`. If the key is unknown, refetches the provider's keys first.
    async fn key(self: &Arc<Self>, id: Option<&str>) -> Result<DecodingKey, Status> {
        let known = self.known();
        if let Some(key) = find(&known.set, id) {
            self.renew_old_keys(&known);
            return key.map_err(Status::unauthenticated);
        }
        self.read_keys().await;
        let known = self.known();
        match (find(&known.set, id), known.failure) {
            (Some(key), _) => key.map_err(Status::unauthenticated),
            (None, Some(failure)) => Err(self.unavailable(&failure)),
            (None, None) => {
                let (id, issuer) = (id.unwrap_or_default(), self.issuer());
                Err(Status::unauthenticated(format!(
                    "the token is signed with the key {id:?}, which {issuer} doesn't publish"
                )))
            }
        }
    }

    /// Refetches the keys in the background if they are older than `KEYS_AGE_MAX`.
    fn renew_old_keys(self: &Arc<Self>, known: &Keys) {
        if known.read.is_none_or(|read| read.elapsed() > KEYS_AGE_MAX) && is_due(known) {
            let provider = self.clone();
            tokio::spawn(contain_panics(async move { provider.read_keys().await }));
        }
    }

    fn known(&self) -> Keys {
        self.keys.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Reads the provider's keys, unless that was tried less than [`READ_AGAIN`] ago.
    async fn read_keys(&self) {
        let _reading = self.reading.lock().await;
        if !is_due(&self.known()) {
            return;
        }
        let read = self.read_key_set().await;
        let mut keys = self.keys.lock().unwrap_or_else(PoisonError::into_inner);
        keys.tried = Some(Instant::now());
        match read {
            Ok(set) => {
                (keys.set, keys.read, keys.failure) = (Arc::new(set.keys), keys.tried, None);
                keys.verified = Arc::default();
            }
            Err(error) => {
                tracing::warn!(issuer = self.issuer(), error, "the keys of an OpenID Connect provider can't be read");
                keys.failure = Some(error);
            }
        }
    }

    async fn read_key_set(&self) -> Result<JwkSet, String> {
        let source = match &self.config.keys {
            Some(source) => source.clone(),
            None => self.discovery().await?.jwks_uri.clone(),
        };
        let keys = fetch::read(&source).await?;
        serde_json::from_slice(&keys).map_err(|error| format!("{source} holds no JSON Web Key Set: {error}"))
    }
}

fn is_due(keys: &Keys) -> bool {
    keys.tried.is_none_or(|tried| tried.elapsed() >= READ_AGAIN)
}

/// Finds the signing key `id`. Without an `id`, succeeds only if there is exactly one signing key.
fn find(keys: &[Jwk], id: Option<&str>) -> Option<Result<DecodingKey, String>> {
    let mut signing = keys.iter().filter(|key| {
        let is_for_signatures = !matches!(key.common.public_key_use, Some(PublicKeyUse::Encryption));
        is_for_signatures && (id.is_none() || key.common.key_id.as_deref() == id)
    });
    let (key, other) = (signing.next()?, signing.next());
    if id.is_none() && other.is_some() {
        return Some(Err("the token doesn't say which of the provider's keys it is signed with".to_owned()));
    }
    Some(DecodingKey::from_jwk(key).map_err(|error| format!("the provider's key can't be used: {error}")))
}

#[cfg(test)]
#[path = "openid_tests.rs"]
mod tests;
