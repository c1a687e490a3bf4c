//! A single attempt of a fetch: checks the destination, sends the request, and follows redirects.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use hyper::{
    Method, Request, Response,
    header::{AUTHORIZATION, COOKIE, HeaderValue, LOCATION},
};
use replicator_environment::{Network, catch_panic};
use replicator_node::config::FetchHost;
use tokio::time::Instant;
use url::Url;

use super::{filling::FilledSecrets, message::FetchRequest};
use crate::{
    client::{WebClient, WebError, parse_url},
    credentials::Credentials,
};

/// Maximum number of redirects per attempt.
const REDIRECTS_MAX: usize = 5;

/// The configured `[[fetch_host]]` entries. Each has its own client, so that a request never reuses a connection that
/// only another entry allows.
pub(super) struct Hosts(pub(super) Vec<(Arc<FetchHost>, WebClient)>);

impl Hosts {
    pub(super) fn new(hosts: Vec<FetchHost>, network: &Arc<dyn Network>) -> Self {
        let with_client = |host: FetchHost| {
            let (proxy, host) = (host.proxy.clone(), Arc::new(host));
            (host.clone(), WebClient::new(network.clone(), proxy, move |address| host.may_connect(address)))
        };
        Self(hosts.into_iter().map(with_client).collect())
    }

    /// Returns the index of the first `[[fetch_host]]` entry that matches `url`.
    pub(super) fn find(&self, url: &Url) -> Result<usize, WebError> {
        let (name, port) = host_of(url);
        let index = self.0.iter().position(|(host, _)| host.host.includes(name, port));
        index.ok_or_else(|| WebError::invalid(format!("the configuration has no [[fetch_host]] for {name}:{port}")))
    }

    /// Checks, without sending `request`, that its host is configured and its secrets are readable.
    pub(super) async fn check(&self, request: &FetchRequest) -> Result<(), WebError> {
        self.fill_in(self.find(&request.server()?)?, request, String::new()).await.map(drop)
    }

    /// Builds the HTTP request with the idempotency `key` and the secrets of entry `index`. Reads the secrets on a
    /// blocking thread.
    async fn fill_in(&self, index: usize, request: &FetchRequest, key: String) -> Result<Request<Bytes>, WebError> {
        let (own, host) = (request.clone(), self.0[index].0.clone());
        let filled = tokio::task::spawn_blocking(move || catch_panic(|| own.fill_in(&host, &key))).await;
        // Panics are caught above, so the task fails only if the node's shutdown cancels it.
        let filled = filled.map_err(|error| WebError { is_final: false, ..WebError::invalid(error.to_string()) })?;
        filled.map_err(|panicked| WebError::invalid(panicked.to_string()))?
    }

    /// Sends `request` once, and returns the response, whatever its status. Follows redirects of GET and HEAD, unless
    /// the request is at-most-once.
    pub(super) async fn attempt(
        &self,
        request: &FetchRequest,
        key: String,
        time_max: Duration,
        body_bytes_max: usize,
    ) -> Result<Response<Bytes>, WebError> {
        let (began, mut index) = (Instant::now(), self.find(&request.server()?)?);
        // A server may have acted on a request that it redirects, whatever the redirect's target responds.
        let follows_redirects = matches!(request.method, Method::GET | Method::HEAD) && !request.is_at_most_once;
        let mut request = self.fill_in(index, request, key).await?;
        let arrived = |error| WebError { may_have_arrived: true, ..error };
        for redirects in 0..=REDIRECTS_MAX {
            let sending =
                self.0[index].1.send(request.clone(), time_max.saturating_sub(began.elapsed()), body_bytes_max);
            let response = sending.await.map_err(|error| if redirects > 0 { arrived(error) } else { error })?;
            let is_redirect = follows_redirects && matches!(response.status().as_u16(), 301 | 302 | 303 | 307 | 308);
            let Some(location) = response.headers().get(LOCATION).filter(|_| is_redirect) else {
                return Ok(match request.extensions().get::<FilledSecrets>() {
                    Some(FilledSecrets(secrets)) => overwrite_secrets(response, secrets, request.uri().host()),
                    None => response,
                });
            };
            let url = redirect(&mut request, &String::from_utf8_lossy(location.as_bytes()));
            index = url.and_then(|url| self.find(&url)).map_err(arrived)?;
        }
        Err(arrived(WebError::invalid(format!("there were more than {REDIRECTS_MAX} redirects"))))
    }
}

/// Redacts the request's `secrets` wherever the server has echoed them, because the response enters the replicated log.
fn overwrite_secrets(mut response: Response<Bytes>, secrets: &[String], host: Option<&str>) -> Response<Bytes> {
    let (credentials, mut is_changed) = (Credentials::in_answer(secrets), false);
    let mut overwrite = |bytes: &[u8]| credentials.overwrite(bytes).inspect(|_| is_changed = true);
    for value in response.headers_mut().values_mut() {
        if let Some(bytes) = overwrite(value.as_bytes()) {
            *value = HeaderValue::from_bytes(&bytes).expect("a header may have asterisks");
        }
    }
    let response = response.map(|body| overwrite(&body).map_or(body, Bytes::from));
    if is_changed {
        tracing::warn!(
            host,
            "a server has repeated a secret in its answer, so the module gets asterisks; an account's id or name belongs \
             into the application's configuration"
        );
    }
    response
}

/// Returns the host and port of `url`, without IPv6 brackets or a trailing dot, for matching against the configuration.
pub(super) fn host_of(url: &Url) -> (&str, u16) {
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    (host.strip_suffix('.').unwrap_or(host), url.port_or_known_default().unwrap_or_default())
}

/// Points `request` at `location`, and returns the new URL. A cross-origin redirect drops the body, cookies,
/// `Authorization` and headers with secrets. It fails if `location` contains a secret, unless it only upgrades to
/// HTTPS.
fn redirect(request: &mut Request<Bytes>, location: &str) -> Result<Url, WebError> {
    let before = parse_url(&request.uri().to_string(), None)?;
    let url = parse_url(location, Some(&before))?;
    *request.uri_mut() = url.as_str().parse().map_err(|_| WebError::invalid("a redirect has an invalid URL"))?;
    if url.origin() != before.origin() {
        let only_adds_tls = url.scheme() == "https" && url.host() == before.host() && url.port() == before.port();
        // Many servers copy the path and the parameters into their redirects.
        let secrets = request.extensions().get::<FilledSecrets>();
        if !only_adds_tls && secrets.is_some_and(|secrets| secrets.appear_in(location)) {
            return Err(WebError::invalid("a redirect would take a secret to another server, or to plain HTTP"));
        }
        let headers = request.headers().iter();
        let public = headers.filter(|(name, value)| *name != AUTHORIZATION && *name != COOKIE && !value.is_sensitive());
        *request.headers_mut() = public.map(|(name, value)| (name.clone(), value.clone())).collect();
        request.body_mut().clear();
    }
    Ok(url)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redirect_that_repeats_a_secret_stays_at_its_origin() {
        for (location, is_followed) in [
            ("/z?k=a%2Bb", true),
            ("//b.example/z", true),
            ("//b.example/a+b", false),
            ("http://a.example/?k=a%2bb", false),
            ("//b.example/?from=%3Fk%3Da%252Bb", false),
        ] {
            let request = Request::get("https://a.example/?k=a%2Bb").extension(FilledSecrets(vec!["a+b".to_owned()]));
            assert_eq!(redirect(&mut request.body(Bytes::new()).unwrap(), location).is_ok(), is_followed, "{location}");
        }
    }

    #[test]
    fn redirect_to_https_of_the_same_server_may_repeat_a_secret() {
        for (server, is_followed) in [("a.example", true), ("a.example:8443", false), ("b.example", false)] {
            let request = Request::get("http://a.example/key").extension(FilledSecrets(vec!["key".to_owned()]));
            let followed = redirect(&mut request.body(Bytes::new()).unwrap(), &format!("https://{server}/key"));
            assert_eq!(followed.is_ok(), is_followed, "{server}");
        }
    }

    #[test]
    fn only_the_same_origin_keeps_credentials() {
        for (location, headers) in
            [("z", 3), ("https://A.example:443/z", 3), ("//b.example/z", 1), ("http://a.example:443/z", 1)]
        {
            let request = Request::get("https://a.example/x").header(AUTHORIZATION, "a").header(COOKIE, "c");
            let mut request = request.header("accept", "b").body(Bytes::new()).unwrap();
            redirect(&mut request, location).unwrap();
            assert_eq!((request.uri().path(), request.headers().len()), ("/z", headers), "{location}");
            assert!(redirect(&mut request, "file:///z").is_err());
        }
    }
}
