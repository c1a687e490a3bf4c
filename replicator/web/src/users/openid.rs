//! Verifies the ID tokens of OpenID Connect providers.
//!
//! A provider publishes its signing keys as a JSON Web Key Set, and rotates them. So the keys are refetched when a
//! token names an unknown key.

use std::{
    path::Path,
    sync::{Arc, Mutex, PoisonError, atomic::AtomicBool},
    time::{Duration, Instant},
};

use jsonwebtoken::{
    DecodingKey, Validation,
    dangerous::insecure_decode_claims,
    decode, decode_header,
    errors::ErrorKind,
    get_current_timestamp,
    jwk::{Jwk, JwkSet, PublicKeyUse},
};
use replicator_environment::contain_panics;
use replicator_node::config::LoginConfig;
use replicator_types::User;
use serde::Deserialize;

use super::{
    admission::VerifiedToken,
    discovery::Discovery,
    fetch,
    profile::{Claims, Profile, rules_suffix},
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
    let claims = insecure_decode_claims::<Claims>(token).ok().filter(can_log_in);
    let Some(named) = claims.and_then(|mut claims| claims.remove("aud")) else { return false };
    let audiences = named.as_array().map_or(std::slice::from_ref(&named), Vec::as_slice);
    let issuers = providers.iter().filter(|provider| host(&provider.issuer) == host(&issuer));
    issuers.flat_map(|provider| &provider.audience).any(|own| audiences.iter().any(|audience| audience == own))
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
    pub(super) async fn issuer_of_users(&self, iss: &str) -> Option<String> {
        // Google leaves out the scheme in some tokens.
        if iss == self.issuer() || self.issuer().strip_prefix("https://") == Some(iss) {
            return Some(self.issuer().to_owned());
        }
        // A multi-tenant provider puts the user's tenant into `iss`.
        let host = |url: &str| url.split('/').nth(2).map(str::to_owned);
        let may_be_tenant = host(iss).is_some() && host(iss) == host(self.issuer());
        let is_tenant =
            may_be_tenant && Box::pin(self.discovery()).await.is_ok_and(|discovery| discovery.has_issuer(iss));
        is_tenant.then(|| iss.to_owned())
    }

    /// Verifies a bearer token, with caching. The error explains why the token is invalid or the configuration doesn't
    /// admit its user.
    pub(super) async fn verify(self: &Arc<Self>, token: &str) -> Result<Arc<VerifiedToken>, String> {
        let known = self.known();
        if let Some(verified) = known.verified.find_at(token, get_current_timestamp()) {
            self.renew_old_keys(&known);
            return Ok(verified);
        }
        // Boxed, so that cache hits don't reserve memory for this future.
        let (user, claims) = Box::pin(self.verify_for(token, None)).await?;
        let expires_s = claims.get("exp").and_then(|claim| claim.as_f64()).unwrap_or_default() as u64;
        let verified = Arc::new(VerifiedToken::new(user, Profile::of_token(&claims, &self.config)?, expires_s));
        known.verified.insert(token, verified.clone(), get_current_timestamp()..expires_s);
        Ok(verified)
    }

    /// Verifies a token, bypassing the cache, and returns its user and claims. If `nonce` is given, the token's `nonce`
    /// claim must match.
    pub(super) async fn verify_for(
        self: &Arc<Self>,
        token: &str,
        nonce: Option<&str>,
    ) -> Result<(User, Claims), String> {
        let issuer = self.issuer();
        let header = decode_header(token).map_err(|_| format!("the token of {issuer} can't be read"))?;
        let iss = issuer_of(token).unwrap_or_default();
        let users =
            self.issuer_of_users(&iss).await.ok_or_else(|| format!("the token is of {iss:?}, not of {issuer}"))?;
        let key = self.key(header.kid.as_deref()).await?;
        let mut rules = Validation::new(header.alg);
        (rules.validate_nbf, rules.leeway) = (true, LEEWAY_S);
        rules.set_required_spec_claims(&REQUIRED_CLAIMS);
        rules.set_issuer(&[iss]);
        rules.set_audience(&self.config.audience);
        let why = |error: jsonwebtoken::errors::Error| match error.into_kind() {
            ErrorKind::ExpiredSignature => format!("the token of {issuer} has expired: log in again"),
            ErrorKind::ImmatureSignature => format!("the token of {issuer} isn't valid yet: is a clock wrong?"),
            ErrorKind::InvalidAudience => {
                format!("the token of {issuer} is for another application: its `aud` isn't {:?}", self.config.audience)
            }
            ErrorKind::InvalidSignature => format!("the token isn't signed by {issuer}"),
            ErrorKind::MissingRequiredClaim(claim) => format!("the token of {issuer} has no `{claim}`"),
            ErrorKind::UnsupportedAlgorithm | ErrorKind::InvalidAlgorithm => {
                format!("the token of {issuer} is signed by {:?}, which isn't accepted with this key", header.alg)
            }
            other => format!("the token of {issuer} isn't valid: {other:?}"),
        };
        let claims = decode::<Claims>(token, &key, &rules).map_err(why)?.claims;
        if !can_log_in(&claims) {
            return Err(format!("the token of {issuer} reports a logout"));
        }
        let text = |name: &str| claims.get(name).and_then(|claim| claim.as_str());
        if nonce.is_some_and(|nonce| text("nonce") != Some(nonce)) {
            return Err(format!("the token of {issuer} is for another login"));
        }
        let subject = text("sub").ok_or_else(|| format!("the token of {issuer} has no `sub`"))?;
        let user = User::of_openid(&users, subject).map_err(|error| error.to_string())?;
        Ok((user, claims))
    }

    /// Returns the signing key `id`. If the key is unknown, refetches the provider's keys first.
    async fn key(self: &Arc<Self>, id: Option<&str>) -> Result<DecodingKey, String> {
        let known = self.known();
        if let Some(key) = find(&known.set, id) {
            self.renew_old_keys(&known);
            return key;
        }
        self.read_keys().await;
        let known = self.known();
        find(&known.set, id).unwrap_or_else(|| {
            let issuer = self.issuer();
            Err(match known.failure {
                Some(failure) => format!("the keys of {issuer} can't be read now: {failure}"),
                None => {
                    format!("the token is signed with the key {:?}, which {issuer} doesn't publish", id.unwrap_or(""))
                }
            })
        })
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
