//! Chooses the proxy through which this node reaches a web server.

use std::{env, net::IpAddr};

use http::Uri;
use serde::Deserialize;

use crate::config::IpRange;

/// The proxy setting for outgoing HTTP requests.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub enum Proxy {
    /// Uses `HTTPS_PROXY` for TLS servers, except for loopback hosts and those in `NO_PROXY`.
    #[default]
    FromEnvironment,
    None,
    /// Uses the proxy at this URL, which may include a user and password.
    At(Uri),
}

impl Proxy {
    /// Returns the URL of the proxy for a server, or None for a direct connection.
    ///
    /// # Errors
    /// If `HTTPS_PROXY` isn't the URL of a proxy.
    pub fn choose(&self, host: &str, has_tls: bool) -> Result<Option<Uri>, String> {
        let variable = |name: &str| env::var(name.to_lowercase()).or_else(|_| env::var(name)).unwrap_or_default();
        match self {
            Self::At(url) => Ok(Some(url.clone())),
            Self::FromEnvironment if has_tls && !is_exempt(host, &variable("NO_PROXY")) => {
                let proxy = Self::try_from(variable("HTTPS_PROXY")).map_err(|why| format!("HTTPS_PROXY: {why}"))?;
                proxy.choose(host, has_tls)
            }
            Self::FromEnvironment | Self::None => Ok(None),
        }
    }
}

impl TryFrom<String> for Proxy {
    /// The error doesn't quote the URL, which may contain a password.
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let url = match text.trim() {
            "" => return Ok(Self::None),
            url if url.contains("://") => url.parse::<Uri>(),
            server => format!("http://{server}").parse(),
        };
        let url = url.ok().filter(|url| matches!(url.scheme_str(), Some("http" | "https")));
        url.map(Self::At).ok_or("this is no URL of a proxy; write http://HOST:PORT or http://USER:PASSWORD@HOST:PORT")
    }
}

/// Returns true if `host` is a loopback host or matches `no_proxy`: a list of domains, addresses and ranges, or `*`.
fn is_exempt(host: &str, no_proxy: &str) -> bool {
    let address = host.parse::<IpAddr>().ok();
    let dotted = format!(".{}", host.trim_end_matches('.'));
    no_proxy.split([',', ' ']).chain(["localhost", "127.0.0.0/8", "::1"]).any(|entry| match (entry, address) {
        ("*", _) => true,
        (_, Some(address)) => entry.parse::<IpRange>().is_ok_and(|range| range.contains(address)),
        (_, None) => dotted.ends_with(&format!(".{}", entry.trim_matches(['*', '.']).to_lowercase())),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_proxy_lists_domains_and_ranges() {
        let list = "Corp.example, .internal,10.0.0.0/8,";
        for host in ["corp.example", "mail.corp.example.", "a.internal", "10.1.2.3", "localhost", "127.0.0.2", "::1"] {
            assert!(is_exempt(host, list), "{host}");
        }
        for host in ["mycorp.example", "example", "11.1.2.3"] {
            assert!(!is_exempt(host, list) && is_exempt(host, "*"), "{host}");
        }
    }

    #[test]
    fn proxy_is_a_url_or_a_host() {
        let parse = |text: &str| Proxy::try_from(text.to_owned());
        assert_eq!(parse("proxy.example:3128"), Ok(Proxy::At(Uri::from_static("http://proxy.example:3128"))));
        assert_eq!(parse(""), Ok(Proxy::None));
        assert!(parse("socks5://proxy.example").is_err() && parse("http://").is_err());
    }
}
