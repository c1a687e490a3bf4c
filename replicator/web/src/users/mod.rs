//! Identifies the users of the application, and limits anonymous callers.
//!
//! A call proves its user by a bearer token or by a login cookie, or else by the certificate of its connection. The log
//! entry of a request contains only the user's name, so all replicas agree on the user, and the secret stays on this
//! node.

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
mod signatures;
mod topics;
mod verified_tokens;

use std::{net::IpAddr, sync::Arc, time::Instant};

use replicator_environment::ConnectionOrigin;
use replicator_node::{Node, config::AccessConfig};
use replicator_types::{LoginHash, User};
use tonic::{Status, codegen::http::HeaderMap};

pub(crate) use self::topics::{Guarded, Verdict};
pub(crate) use self::{cookie::is_own_cookie, identified::bearer_in, logins::login_secret_in, openid::is_token_for};
pub use self::{
    identified::AdmittedCaller, identified::bearer_token, identified::user_of, identified::webhook_method,
    rate::WrongSignatures, topics::Subscriber,
};
pub(crate) use self::{
    logins::PresentedLogin, redirect::FailedLogin, redirect::LoginLink, redirect::ProviderAnswer, redirect::form,
};
use self::{openid::Provider, rate::RateLimit};
use crate::{
    http::{Application, Sessions},
    site::Site,
};

/// Length of a login secret in bytes.
pub(super) const SECRET_BYTES: usize = 32;

/// The rules by which this node identifies users and admits anonymous callers.
#[derive(Clone)]
pub struct Users(Arc<Rules>);

struct Rules {
    providers: Vec<Arc<Provider>>,
    config: AccessConfig,
    has_tls: bool,
    anonymous: RateLimit,
    wrong_signatures: RateLimit,
    /// The node whose cluster stores logins. None if no browser can log in.
    node: Option<Arc<Node>>,
    /// The sessions in which `node` reports logins to the module.
    sessions: Option<Sessions>,
    application: Application,
}

/// A user identified by a login.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoggedIn {
    pub user: User,
    /// Whether an OpenID Connect provider has identified the user. Otherwise the login is a secret that this node has
    /// created, and anybody can get any number of these.
    pub is_vouched: bool,
    /// The login, if the cluster stores it and can therefore end it.
    pub stored: Option<LoginHash>,
}

impl Users {
    /// Creates the rules for the clients of a node.
    pub fn of_node(node: &Arc<Node>) -> Self {
        let config = node.config();
        Self::with_node(&config.access, config.tls.is_some(), Some(node.clone()))
    }

    /// Creates rules without a cluster that stores logins.
    pub fn new(config: &AccessConfig, has_tls: bool) -> Self {
        Self::with_node(config, has_tls, None)
    }

    fn with_node(config: &AccessConfig, has_tls: bool, node: Option<Arc<Node>>) -> Self {
        signatures::install();
        let providers = config.logins.iter().map(|login| Arc::new(Provider::new(login.clone()))).collect();
        let [anonymous, wrong_signatures] = [config.public_calls_per_sec; 2].map(RateLimit::new);
        let (sessions, application) = (node.clone().map(Sessions::new), Application::default());
        Self(Arc::new(Rules {
            providers,
            config: config.clone(),
            has_tls,
            anonymous,
            wrong_signatures,
            node,
            sessions,
            application,
        }))
    }

    /// Returns the address at which a browser has opened the application.
    pub(super) fn site(&self, headers: &HeaderMap) -> Site {
        Site::of(&self.0.config, self.0.has_tls, headers)
    }

    /// Whether anonymous callers may use the application.
    pub fn admits_public(&self) -> bool {
        self.0.config.public
    }

    /// Whether the configuration says `public = false`, and doesn't just have that default.
    pub fn forbids_public(&self) -> bool {
        self.0.config.is_public_set && !self.0.config.public
    }

    /// Whether everybody who passes a trusted proxy may use the application, if the node has no TLS.
    pub fn leaves_access_to_proxies(&self) -> bool {
        self.0.config.leaves_access_to_proxies()
    }

    /// Whether a connection may come from a trusted proxy, which passes on the calls of others. Without TLS, all other
    /// callers are operators, so this is also true if the address isn't known.
    pub fn is_proxied(&self, origin: &ConnectionOrigin) -> bool {
        let trusted = &self.0.config.trusted_proxies;
        match origin.address {
            Some(address) => trusted.iter().any(|range| range.contains(address.ip().to_canonical())),
            None => !trusted.is_empty(),
        }
    }

    /// Returns the network of a caller, by which anonymous callers are told apart.
    pub fn network(&self, origin: &ConnectionOrigin, headers: &HeaderMap) -> Option<IpAddr> {
        let from = origin.address?;
        Some(rate::network_of(rate::caller_address(from, headers, &self.0.config.trusted_proxies)))
    }

    /// Returns the limit on a caller's webhooks with wrong or missing signatures. It applies to every kind of caller.
    pub fn wrong_signatures(&self, origin: Option<&ConnectionOrigin>, headers: &HeaderMap) -> WrongSignatures<'_> {
        let address = origin.and_then(|origin| self.network(origin, headers));
        WrongSignatures { limit: &self.0.wrong_signatures, address }
    }

    /// Counts a call of an anonymous caller.
    ///
    /// # Errors
    /// If the caller's address has made too many calls.
    pub fn limit(&self, origin: &ConnectionOrigin, headers: &HeaderMap) -> Result<(), Status> {
        let Some(from) = origin.address else { return Ok(()) };
        let address = rate::caller_address(from, headers, &self.0.config.trusted_proxies);
        if self.0.anonymous.admits(address, Instant::now()) {
            return Ok(());
        }
        let max = self.0.config.public_calls_per_sec;
        Err(Status::resource_exhausted(format!("{address} makes more than {max} calls a second: wait, or log in")))
    }
}
