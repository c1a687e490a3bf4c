//! Redirects browsers from HTTP to HTTPS.

use std::net::SocketAddr;

use replicator_environment::ConnectionOrigin;
use tonic::{
    body::Body,
    codegen::http::{
        HeaderMap, Response, StatusCode, Uri,
        header::{HOST, LOCATION},
        request::Parts,
    },
};

use super::{HttpApi, HttpResponse, notice::is_opened_by_person};

/// Headers that mark a request as proxied. Such requests aren't redirected, because the browser's connection to the
/// proxy may already be encrypted.
const PROXY_HEADERS: [&str; 3] = ["forwarded", "via", "x-forwarded-for"];

impl HttpApi {
    /// Returns a redirect to HTTPS if a browser opens the page over an unencrypted connection, and this node has a
    /// certificate.
    pub(super) fn redirect_to_https(&self, parts: &Parts) -> Option<HttpResponse> {
        let origin = parts.extensions.get::<ConnectionOrigin>()?;
        if self.node.config().tls.is_none() || origin.is_encrypted() || self.users.is_proxied(origin) {
            return None;
        }
        let url = encrypted_url(origin.address?, &parts.uri, &parts.headers)?;
        let answer = Response::builder().status(StatusCode::TEMPORARY_REDIRECT).header(LOCATION, url.as_bytes());
        answer.body(Body::empty()).ok()
    }
}

/// Returns the `https://` URL for a request from the peer `from`. Returns None if the request may be proxied (as any
/// from loopback may), or isn't a browser navigation.
fn encrypted_url(from: SocketAddr, uri: &Uri, headers: &HeaderMap) -> Option<String> {
    let is_proxied =
        from.ip().to_canonical().is_loopback() || PROXY_HEADERS.iter().any(|name| headers.contains_key(*name));
    let host = headers.get(HOST)?.to_str().ok()?;
    let path = uri.path_and_query().map_or("/", |path| path.as_str());
    (is_opened_by_person(headers) && !is_proxied).then(|| format!("https://{host}{path}"))
}

#[cfg(test)]
mod tests {
    use tonic::codegen::http::HeaderValue;

    use super::*;

    #[test]
    fn only_pages_without_a_proxy_are_redirected() {
        let url = |from: &str, accept: &'static str, other: &'static str| {
            let headers = [("host", "10.0.0.1:7101"), ("accept", accept), (other, "192.0.2.1")];
            let headers = headers.map(|(name, value)| (name.parse().unwrap(), HeaderValue::from_static(value)));
            encrypted_url(from.parse().unwrap(), &Uri::from_static("/c/7?a=b"), &HeaderMap::from_iter(headers))
        };
        let redirected = url("10.0.0.9:5", "text/html,*/*", "x-other");
        assert_eq!(redirected.as_deref(), Some("https://10.0.0.1:7101/c/7?a=b"));
        assert_eq!(url("127.0.0.1:5", "text/html,*/*", "x-other"), None);
        assert_eq!(url("10.0.0.9:5", "text/html,*/*", "x-forwarded-for"), None);
        assert_eq!(url("10.0.0.9:5", "*/*", "x-other"), None, "a script loads a file");
    }
}
