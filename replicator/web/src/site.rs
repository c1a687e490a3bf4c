//! Determines the application's external URL, as browsers see it. Behind a proxy it differs from the node's address.

use std::net::IpAddr;

use replicator_node::config::{AccessConfig, is_plain_path};
use tonic::codegen::http::{
    HeaderMap,
    header::{FORWARDED, HOST},
    uri::Authority,
};

/// The application's base URL, as a browser sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Site {
    /// The scheme, the host and the port: `https://shop.example`.
    pub(crate) origin: String,
    /// The path prefix, without a trailing slash: `/chat`. Empty if the application is at the root.
    pub(crate) path: String,
    /// True if the configuration guarantees that browsers use TLS. If false, request headers may still indicate TLS.
    pub(crate) always_has_tls: bool,
}

impl Site {
    /// Determines a request's base URL: the configured `public_url`, or else from the request's headers.
    ///
    /// The headers are accepted from any sender, because a cross-site page can't make a browser forge them. So the
    /// result may affect only that sender, as in its cookies and its login. Anything else needs
    /// [`Origins::trusted_origin`](crate::origins::Origins::trusted_origin).
    pub(crate) fn of(config: &AccessConfig, has_tls: bool, headers: &HeaderMap) -> Self {
        if let Some(url) = &config.public_url {
            let (origin, path) = (url.origin().to_owned(), url.path().to_owned());
            return Self { origin, path, always_has_tls: has_tls || url.is_https() };
        }
        let forwarded = |name, field| first_value(headers, name).or_else(|| forwarded_field(headers, field));
        let host = forwarded("x-forwarded-host", "host").filter(|host| host.parse::<Authority>().is_ok());
        let host = host.or_else(|| first_value(headers, HOST.as_str())).unwrap_or_default();
        let scheme = forwarded("x-forwarded-proto", "proto").filter(|scheme| matches!(*scheme, "http" | "https"));
        // Browsers send `Sec-Fetch-Site` only over TLS or to loopback addresses.
        let is_encrypted = || has_tls || headers.contains_key("sec-fetch-site") && !is_loopback(host);
        let scheme = scheme.unwrap_or_else(|| if is_encrypted() { "https" } else { "http" });
        let path = first_value(headers, "x-forwarded-prefix").map(|path| path.trim_end_matches('/'));
        Self {
            origin: format!("{scheme}://{host}"),
            path: path.filter(|path| is_plain_path(path)).unwrap_or_default().to_owned(),
            always_has_tls: has_tls,
        }
    }

    pub(crate) fn has_tls(&self) -> bool {
        self.origin.starts_with("https://")
    }

    /// Prepends the site's path prefix to `path`, unless `path` already starts with the prefix.
    pub(crate) fn path_of(&self, path: &str) -> String {
        let is_complete =
            path.strip_prefix(&self.path).is_some_and(|rest| rest.is_empty() || rest.starts_with(['/', '?']));
        format!("{}{path}", if is_complete { "" } else { self.path.as_str() })
    }
}

/// Returns true if `host`, which may have a port, names the computer that resolves it.
pub(crate) fn is_loopback(host: &str) -> bool {
    let host = host.parse::<Authority>().map(|host| host.host().to_ascii_lowercase()).unwrap_or_default();
    let address = host.trim_matches(['[', ']']).parse::<IpAddr>();
    host == "localhost" || host.ends_with(".localhost") || address.is_ok_and(|address| address.is_loopback())
}

/// Returns the first of a header's comma-separated values, since each later proxy may append its own.
fn first_value<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()?.split(',').next().map(str::trim).filter(|value| !value.is_empty())
}

/// Returns a field that the first proxy has written into the header `Forwarded` (RFC 7239).
fn forwarded_field<'a>(headers: &'a HeaderMap, field: &str) -> Option<&'a str> {
    let mut pairs = first_value(headers, FORWARDED.as_str())?.split(';').filter_map(|pair| pair.trim().split_once('='));
    pairs.find(|(name, _)| name.eq_ignore_ascii_case(field)).map(|(_, value)| value.trim_matches('"'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_comes_from_the_host_and_from_proxies() {
        for (headers, expected) in [
            (&[("host", "n1:7101")][..], "http://n1:7101/lots"),
            (&[("host", "n1:7101"), ("sec-fetch-site", "none")], "https://n1:7101/lots"),
            (&[("host", "127.0.0.1:7101"), ("sec-fetch-site", "none")], "http://127.0.0.1:7101/lots"),
            (
                &[
                    ("host", "10.0.0.1:7101"),
                    ("x-forwarded-proto", "https, http"),
                    ("x-forwarded-host", "shop.example"),
                    ("x-forwarded-prefix", "/chat/"),
                ],
                "https://shop.example/chat/lots",
            ),
            (&[("forwarded", "for=1.2.3.4;Proto=https;host=\"a.example:8443\"")], "https://a.example:8443/lots"),
            (&[("host", "a"), ("x-forwarded-prefix", "//evil.example")], "http://a/lots"),
        ] {
            let headers = headers.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect();
            let site = Site::of(&AccessConfig::default(), false, &headers);
            assert_eq!(format!("{}{}", site.origin, site.path_of("/lots")), expected);
        }
    }

    #[test]
    fn path_of_the_site_is_added_only_once() {
        let site = Site { origin: "https://a.example".to_owned(), path: "/chat".to_owned(), always_has_tls: true };
        for (path, expected) in
            [("/", "/chat/"), ("/chat", "/chat"), ("/chat/lots?a=/", "/chat/lots?a=/"), ("/chats", "/chat/chats")]
        {
            assert_eq!(site.path_of(path), expected);
        }
    }
}
