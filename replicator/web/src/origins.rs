//! Decides which web pages may call a node, based on the `Origin` and `Host` headers.
//!
//! Without TLS, `Host` must be a name that no attacker can own. In a DNS rebinding attack, the attacker's domain
//! briefly resolves to this node. The browser then treats the node as the attacking page's own origin, and only `Host`
//! reveals the attack.

use std::{net::IpAddr, sync::Arc};

use replicator_node::config::NodeConfig;
use tonic::codegen::http::{
    HeaderMap,
    header::{HOST, ORIGIN},
    uri::Authority,
};

use crate::site::{Site, is_loopback};

/// Suffixes of host names that nobody can register in the public DNS: reserved ones, and those that Kubernetes (`.svc`,
/// `.cluster.local`), routers and companies use inside their networks. Names without a dot can't be registered either.
const PRIVATE_SUFFIXES: [&str; 10] =
    [".localhost", ".local", ".internal", ".svc", ".home.arpa", ".test", ".lan", ".home", ".corp", ".localdomain"];

/// The `allowed_origins` entry that allows pages from `localhost` and loopback addresses, on any port.
const THIS_MACHINE: &str = "localhost";
/// The `allowed_origins` entry that allows any origin.
const EVERYBODY: &str = "*";

/// A function that returns the client addresses of the cluster's nodes.
pub type Members = Arc<dyn Fn() -> Vec<String> + Send + Sync>;

/// How far an allowed page is trusted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PermittedPage {
    /// A page of this application: served by the cluster, or listed in the configuration. Its requests carry the user's
    /// login cookie.
    Own,
    /// A page that only the `*` entry of `allowed_origins` allows. Its cookies are ignored, even if the user is logged
    /// in.
    Foreign,
}

/// A node's policy for the `Origin` and `Host` headers.
#[derive(Clone)]
pub struct Origins {
    /// The entries of `allowed_origins` and the origin of `public_url`, normalized as browsers send them.
    allowed: Arc<[String]>,
    /// The host names of this node, according to its configuration.
    names: Arc<[String]>,
    /// True if this node uses TLS. Its certificate then authenticates its name, which defeats DNS rebinding.
    has_tls: bool,
    /// This node's `client_address`.
    address: Arc<str>,
    /// True if no setting, such as `public`, shows that strangers reach this node.
    has_only_private_callers: bool,
    members: Members,
}

/// Why the origin check rejected a request.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Refusal {
    /// The `Host` header isn't a known name of this node.
    UnknownHost(String),
    /// The page's origin isn't allowed.
    ForeignPage(String),
}

impl Origins {
    /// Builds the policy from `config`. Logs a warning for each invalid entry of `allowed_origins`.
    pub fn new(config: &NodeConfig, members: Members) -> Self {
        let mut allowed = Vec::new();
        for entry in &config.allowed_origins {
            match normalize_origin(entry) {
                Some(origin) => allowed.push(origin),
                None => tracing::warn!(
                    entry,
                    "allowed_origins has an entry that is no origin, so it allows no page: write SCHEME://HOST or SCHEME://HOST:PORT, as in https://shop.example"
                ),
            }
        }
        // The configuration was validated, so the URL has an origin.
        allowed.extend(config.access.public_url.iter().filter_map(|url| normalize_origin(url.origin())));
        let addresses = [Some(&config.client_address), config.client_listen_address.as_ref()];
        let own = addresses.into_iter().flatten().filter_map(|address| host_of(address.as_str()));
        let names = own.chain(allowed.iter().filter_map(|origin| host_of(origin.split_once("://")?.1))).collect();
        Self {
            allowed: allowed.into(),
            names,
            has_tls: config.tls.is_some(),
            address: config.client_address.as_str().into(),
            has_only_private_callers: config.access.has_only_private_callers(),
            members,
        }
    }

    /// Classifies the page that sent a request. Returns None if the request has no `Origin`.
    ///
    /// # Errors
    /// If the page isn't permitted, or `Host` isn't known to be a name of this node.
    pub(crate) fn check(&self, headers: &HeaderMap) -> Result<Option<PermittedPage>, Refusal> {
        let host = host_in(headers);
        // Browsers send `Sec-Fetch-Site` only over HTTPS or to loopback addresses, and scripts can't set it. So a
        // request with this header isn't DNS rebinding: it comes from a loopback URL, through a proxy with a
        // certificate for this name, or from a non-browser client.
        let site = headers.get("sec-fetch-site");
        if !self.has_tls && site.is_none() && !self.knows(host) {
            return Err(Refusal::UnknownHost(host.to_owned()));
        }
        let Some(origin) = headers.get(ORIGIN) else { return Ok(None) };
        let Ok(origin) = origin.to_str() else { return Err(Refusal::ForeignPage(format!("{origin:?}"))) };
        // A proxy may rewrite `Host`, so also accept the browser's statement that the request is same-origin.
        let is_own = site.is_some_and(|site| site == "same-origin");
        if is_own || self.allowed.iter().any(|allowed| is_allowed(allowed, origin)) || self.is_own(origin, host) {
            return Ok(Some(PermittedPage::Own));
        }
        match self.allowed.iter().any(|allowed| allowed == EVERYBODY) {
            true => Ok(Some(PermittedPage::Foreign)),
            false => Err(Refusal::ForeignPage(origin.to_owned())),
        }
    }

    /// Returns an origin of the application that no stranger can choose: that of `site` if the configuration names it,
    /// and otherwise this node's own.
    ///
    /// Anybody can write `Host` and `X-Forwarded-Host`, and many proxies pass them on unchecked. So even a trusted
    /// proxy can only select among the configured origins. A node that no strangers reach also accepts any `Host`.
    pub(crate) fn trusted_origin(&self, site: &Site, headers: &HeaderMap) -> String {
        let is_configured = |origin: &String| {
            // A node on loopback is also reached as `localhost`, or through a proxy on the same computer.
            let is_local = origin.split_once("://").is_some_and(|(_, host)| is_loopback(host));
            self.allowed.contains(origin)
                || self.is_own(origin, &self.address)
                || is_local && is_loopback(&self.address)
        };
        let scheme = if site.has_tls() { "https" } else { "http" };
        let by_host = || {
            let origin = normalize_origin(&format!("{scheme}://{}", host_in(headers)));
            origin.filter(|origin| self.has_only_private_callers || is_configured(origin))
        };
        let claimed = normalize_origin(&site.origin).filter(is_configured).or_else(by_host);
        claimed.unwrap_or_else(|| self.origin_at(&self.address))
    }

    /// Returns true if `origin` is this node, as addressed by `host`, or another node of the cluster.
    fn is_own(&self, origin: &str, host: &str) -> bool {
        let is_at = |address: &str| normalize_origin(&self.origin_at(address)).is_some_and(|own| own == origin);
        is_at(host) || (self.members)().iter().any(|address| is_at(address))
    }

    /// Returns the origin of the node at `address`, which isn't normalized.
    fn origin_at(&self, address: &str) -> String {
        format!("{}://{address}", if self.has_tls { "https" } else { "http" })
    }

    /// Returns true if `host` is safe from DNS rebinding: an IP address, a private or configured name, or a member's
    /// name. With `*` in `allowed_origins`, any name passes. So does an empty `host`, which browsers never send.
    fn knows(&self, host: &str) -> bool {
        let Some(name) = host_of(host) else { return host.is_empty() };
        let is_address = name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
        let is_private = !name.contains('.') || PRIVATE_SUFFIXES.iter().any(|suffix| name.ends_with(suffix));
        is_address
            || is_private
            || self.names.contains(&name)
            || (self.members)().iter().any(|address| host_of(address).as_ref() == Some(&name))
            || self.allowed.iter().any(|allowed| allowed == EVERYBODY)
    }
}

fn host_in(headers: &HeaderMap) -> &str {
    headers.get(HOST).and_then(|host| host.to_str().ok()).unwrap_or_default()
}

/// Returns true if the `allowed_origins` entry `allowed` matches `origin`. The caller handles `*`.
fn is_allowed(allowed: &str, origin: &str) -> bool {
    let is_local = || {
        let host = origin.split_once("://").and_then(|(_, address)| host_of(address)).unwrap_or_default();
        host == THIS_MACHINE
            || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
    };
    allowed == origin || allowed == THIS_MACHINE && is_local()
}

/// Returns the host of `HOST:PORT`, in lower case and without a trailing dot.
fn host_of(address: &str) -> Option<String> {
    let address: Authority = address.parse().ok()?;
    Some(address.host().trim_end_matches('.').to_ascii_lowercase())
}

/// Normalizes an origin as browsers do: lower case, and without the scheme's default port. Returns `*` and `localhost`
/// unchanged, and None for other text that isn't an origin.
fn normalize_origin(text: &str) -> Option<String> {
    if text == EVERYBODY || text == THIS_MACHINE {
        return Some(text.to_owned());
    }
    let (scheme, rest) = text.split_once("://")?;
    let scheme = scheme.to_ascii_lowercase();
    let address: Authority = rest.strip_suffix('/').unwrap_or(rest).parse().ok()?;
    let host = address.host().to_ascii_lowercase();
    if host.is_empty() || host.contains('*') || address.as_str().contains('@') {
        return None;
    }
    let port = address.port_u16().filter(|port| !matches!((&*scheme, port), ("http", 80) | ("https", 443)));
    Some(port.map_or_else(|| format!("{scheme}://{host}"), |port| format!("{scheme}://{host}:{port}")))
}

#[cfg(test)]
mod tests {
    use replicator_node::config::AccessConfig;

    use super::*;

    impl Origins {
        /// Allows these origins, at a node without TLS whose name is `node.example`.
        pub(crate) fn of(allowed: &[&str]) -> Self {
            Self {
                allowed: allowed.iter().map(|&origin| origin.to_owned()).collect(),
                names: ["node.example".to_owned()].into(),
                has_tls: false,
                address: "node.example:7101".into(),
                has_only_private_callers: false,
                members: Arc::new(|| vec!["10.0.0.2:7101".to_owned(), "other.example:7101".to_owned()]),
            }
        }
    }

    fn check(origins: &Origins, headers: &[(&'static str, &str)]) -> Result<Option<PermittedPage>, Refusal> {
        let headers = headers.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect();
        origins.check(&headers)
    }

    #[test]
    fn origins_are_normalized_like_in_browsers() {
        for (written, expected) in [
            ("https://shop.example", Some("https://shop.example")),
            ("https://Shop.Example/", Some("https://shop.example")),
            ("https://shop.example:443", Some("https://shop.example")),
            ("http://shop.example:443", Some("http://shop.example:443")),
            ("http://[::1]:8080", Some("http://[::1]:8080")),
            ("*", Some("*")),
            ("shop.example", None),
            ("https://shop.example/cart", None),
            ("https://*.shop.example", None),
            ("https://", None),
        ] {
            assert_eq!(normalize_origin(written).as_deref(), expected, "{written}");
        }
    }

    #[test]
    fn host_header_with_a_public_domain_name_is_refused() {
        let origins = Origins::of(&[]);
        for host in [
            "127.0.0.1:7101",
            "[::1]:7101",
            "localhost",
            "n1",
            "node.example:7101",
            "NODE.example.",
            "other.example",
            "a.internal",
            "replicator.shop.svc:7101",
            "n1.replicator.shop.svc.cluster.local",
        ] {
            assert_eq!(check(&origins, &[("host", host)]), Ok(None), "{host}");
        }
        let elsewhere = "elsewhere.example:7101";
        assert_eq!(check(&origins, &[("host", elsewhere), ("sec-fetch-site", "none")]), Ok(None));
        assert_eq!(check(&origins, &[("host", elsewhere)]), Err(Refusal::UnknownHost(elsewhere.to_owned())));
        let with_tls = Origins { has_tls: true, ..origins };
        assert_eq!(check(&with_tls, &[("host", elsewhere)]), Ok(None));
    }

    #[test]
    fn pages_of_the_cluster_and_allowed_origins_may_call() {
        let origins = Origins::of(&["https://shop.example"]);
        let from = |origin: &str| check(&origins, &[("host", "127.0.0.1:7101"), ("origin", origin)]).is_ok();
        assert!(from("https://shop.example") && from("http://127.0.0.1:7101") && from("http://10.0.0.2:7101"));
        let local = Origins::of(&["localhost"]);
        for (origin, expected) in
            [("http://localhost:5173", true), ("http://[::1]:80", true), ("http://localhost.example", false)]
        {
            assert_eq!(check(&local, &[("host", "n1"), ("origin", origin)]).is_ok(), expected, "{origin}");
        }
        assert!(!from("http://127.0.0.1:7102") && !from("https://127.0.0.1:7101") && !from("null"));
        let behind_proxy =
            [("host", "127.0.0.1:7101"), ("origin", "https://a.example"), ("sec-fetch-site", "same-origin")];
        assert_eq!(check(&origins, &behind_proxy), Ok(Some(PermittedPage::Own)));
        let all = Origins::of(&["*"]);
        let from = |origin| check(&all, &[("host", "n1:80"), ("origin", origin)]).unwrap();
        assert_eq!(from("https://a.example"), Some(PermittedPage::Foreign), "it can't use logins");
        assert_eq!(from("http://n1"), Some(PermittedPage::Own));
    }

    fn trusted(origins: &Origins, access: &AccessConfig, headers: &[(&'static str, &str)]) -> String {
        let headers = headers.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect();
        origins.trusted_origin(&Site::of(access, false, &headers), &headers)
    }

    #[test]
    fn stranger_selects_only_among_the_configured_origins() {
        const OWN: &str = "http://node.example:7101";
        let (origins, access) = (Origins::of(&["https://shop.example", "*", "localhost"]), AccessConfig::default());
        let https = ("x-forwarded-proto", "https");
        for (headers, expected) in [
            (&[("host", "Shop.example:443"), https][..], "https://shop.example"),
            (&[("host", "nodes"), ("x-forwarded-host", "shop.example"), https], "https://shop.example"),
            (&[("host", "shop.example"), ("x-forwarded-host", "evil.example"), https], "https://shop.example"),
            (&[("host", "other.example:7101")], "http://other.example:7101"),
            (&[("host", "evil.example"), ("sec-fetch-site", "none")], OWN),
            (&[("host", "198.51.100.7")], OWN),
            (&[("host", "localhost")], OWN),
            (&[("host", "shop.example"), ("x-forwarded-proto", "http")], OWN),
            (&[("forwarded", "host=evil.example")], OWN),
            (&[], OWN),
        ] {
            assert_eq!(trusted(&origins, &access, headers), expected, "{headers:?}");
        }
        let published = AccessConfig { public_url: "https://shop.example/eu".to_owned().try_into().ok(), ..access };
        assert_eq!(trusted(&origins, &published, &[("host", "other.example:7101")]), "https://shop.example");
    }

    #[test]
    fn private_and_local_nodes_need_no_configured_origin() {
        let access = AccessConfig::default();
        let private = Origins { has_only_private_callers: true, ..Origins::of(&[]) };
        let headers = [("host", "wiki.example"), ("x-forwarded-host", "evil.example"), ("x-forwarded-proto", "https")];
        assert_eq!(trusted(&private, &access, &headers), "https://wiki.example");
        let local = Origins { address: "127.0.0.1:7101".into(), ..Origins::of(&[]) };
        assert_eq!(trusted(&local, &access, &[("host", "localhost:5173")]), "http://localhost:5173");
        assert_eq!(trusted(&local, &access, &headers), "http://127.0.0.1:7101");
    }
}
