//! Authenticates the application's users, and rate-limits anonymous callers.
//!
//! A call authenticates with a bearer token, a login cookie, or else its connection's client certificate. A request's
//! log entry contains only the user's name, so all replicas agree on the user, and the credential isn't replicated.

mod admission;
mod cookie;
mod discovery;
mod fetch;
mod identified;
mod logins;
mod openid;
mod profile;
mod rate;
mod redeem;
mod redirect;
mod renewal;
mod signatures;
mod topics;
mod verified_tokens;

use std::{
    net::IpAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use replicator_environment::{ConnectionOrigin, OperatorSecret};
use replicator_node::{Node, config::AccessConfig};
use replicator_types::{LoginHash, SessionId, User};
use tonic::{Status, codegen::http::HeaderMap};

pub(crate) use self::topics::Guarded;
pub use self::{
    admission::Access, identified::AdmittedCaller, identified::bearer_token, identified::user_of,
    identified::webhook_method, rate::WrongSignatures, topics::Subscriber,
};
pub(crate) use self::{identified::bearer_in, logins::login_secret_in, openid::is_token_for};
pub(crate) use self::{
    logins::PresentedLogin, redirect::FailedLogin, redirect::LoginLink, redirect::ProviderAnswer, redirect::form,
};
use self::{
    openid::Provider,
    rate::{AnonymousLimits, RateLimit},
};
use crate::{
    http::{Application, Sessions},
    site::Site,
};

/// Length of a login secret in bytes.
pub(super) const SECRET_BYTES: usize = 32;

/// Authenticates users and rate-limits anonymous callers. Clones share their state.
#[derive(Clone)]
pub struct Users(Arc<Rules>);

struct Rules {
    providers: Vec<Arc<Provider>>,
    config: AccessConfig,
    has_tls: bool,
    anonymous: AnonymousLimits,
    wrong_signatures: RateLimit<IpAddr>,
    /// The node through which logins are stored in the cluster. None if created by [`Users::new`].
    node: Option<Arc<Node>>,
    /// The sessions in which the module's login method is called.
    sessions: Option<Sessions>,
    application: Application,
}

/// A user identified by a login.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoggedIn {
    pub user: User,
    /// True if an OpenID Connect provider has authenticated the user. Otherwise the login is just a random secret, of
    /// which anybody can get any number.
    pub is_vouched: bool,
    /// The login's hash, if the cluster stores the login and can therefore revoke it.
    pub stored: Option<LoginHash>,
    /// The expiry of a provider's token, in Unix seconds. None for other logins.
    pub expires_s: Option<u64>,
    pub access: Access,
}

impl LoggedIn {
    /// Returns the login of a caller who has shown only a login secret.
    #[must_use]
    pub const fn visitor(user: User) -> Self {
        Self { user, is_vouched: false, stored: None, expires_s: None, access: Access::Full }
    }
}

impl Users {
    /// Creates the authenticator for the clients of `node`.
    pub fn of_node(node: &Arc<Node>) -> Self {
        let config = node.config();
        Self::with_node(&config.access, config.tls.is_some(), Some(node.clone()))
    }

    /// Creates an authenticator without a node, which can't store logins.
    pub fn new(config: &AccessConfig, has_tls: bool) -> Self {
        Self::with_node(config, has_tls, None)
    }

    fn with_node(config: &AccessConfig, has_tls: bool, node: Option<Arc<Node>>) -> Self {
        let providers = config.logins.iter().map(|login| Arc::new(Provider::new(login.clone()))).collect();
        let (sessions, application) = (node.clone().map(Sessions::new), Application::default());
        Self(Arc::new(Rules {
            providers,
            config: config.clone(),
            has_tls,
            anonymous: AnonymousLimits::new(config.public_calls_per_sec),
            wrong_signatures: RateLimit::new(config.public_calls_per_sec),
            node,
            sessions,
            application,
        }))
    }

    /// Returns the application's base URL, as seen by the browser that sent `headers`.
    pub(super) fn site(&self, headers: &HeaderMap) -> Site {
        Site::of(&self.0.config, self.0.has_tls, headers)
    }

    /// Whether anonymous callers may use the application.
    pub fn admits_public(&self) -> bool {
        self.0.config.public
    }

    /// See [`AccessConfig::has_only_private_callers`].
    pub fn has_only_private_callers(&self) -> bool {
        self.0.config.has_only_private_callers()
    }

    /// Returns true if `headers` have the secret of this node's operators. Only a node without TLS has a secret.
    pub fn has_operator_secret(&self, headers: &HeaderMap) -> bool {
        let Some(secret) = &self.0.config.operator_secret else { return false };
        headers.get(OperatorSecret::HEADER).is_some_and(|shown| secret.is_in(shown.as_bytes()))
    }

    /// Returns true if a connection may come from a trusted proxy. An unknown address counts if any proxy is trusted.
    pub(crate) fn is_proxied(&self, origin: &ConnectionOrigin) -> bool {
        let trusted = &self.0.config.trusted_proxies;
        match origin.address {
            Some(address) => trusted.iter().any(|range| range.contains(address.ip().to_canonical())),
            None => !trusted.is_empty(),
        }
    }

    /// Returns the caller's IP address: that of the connection, or the address that a trusted proxy reports. None if
    /// the connection has no address.
    pub fn caller_address(&self, origin: &ConnectionOrigin, headers: &HeaderMap) -> Option<IpAddr> {
        Some(rate::caller_address(origin.address?, headers, &self.0.config.trusted_proxies))
    }

    /// Returns the IPv4 address or IPv6 /64 network that identifies an anonymous caller, looking behind trusted
    /// proxies.
    pub fn network(&self, origin: &ConnectionOrigin, headers: &HeaderMap) -> Option<IpAddr> {
        self.caller_address(origin, headers).map(rate::network_of)
    }

    /// Returns the caller's rate limit for webhooks with wrong or missing signatures. Authenticated callers have it
    /// too.
    pub fn wrong_signatures(&self, origin: Option<&ConnectionOrigin>, headers: &HeaderMap) -> WrongSignatures<'_> {
        let address = origin.and_then(|origin| self.network(origin, headers));
        WrongSignatures { limit: &self.0.wrong_signatures, address }
    }

    /// Charges one call of an anonymous caller in `network` to its open `session`, or else to that network. Returns how
    /// long the call must wait for its turn.
    ///
    /// # Errors
    /// If too many calls of that session or network are waiting.
    pub fn limit(&self, network: IpAddr, session: Option<SessionId>) -> Result<Duration, Status> {
        self.0.anonymous.reserve(network, session, Instant::now()).ok_or_else(|| {
            let who = if session.is_some() { "this session".to_owned() } else { network.to_string() };
            let max = self.0.config.public_calls_per_sec;
            Status::resource_exhausted(format!("{who} makes more than {max} calls a second: wait"))
        })
    }
}
