//! HTTP client for servers outside the cluster, such as identity providers and payment services.
//!
//! Wraps hyper-util's pooled HTTP/1.1 client. Errors never contain a URL or a header, which may hold secrets.

mod connector;
mod progress;

use std::{error::Error, io::Read as _, iter, net::IpAddr, sync::Arc, time::Duration};

use bytes::Bytes;
use flate2::read::MultiGzDecoder;
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use hyper::{
    Method, Request, Response,
    header::{ACCEPT_ENCODING, CONTENT_ENCODING, CONTENT_LENGTH, HeaderValue, RANGE, USER_AGENT},
};
use hyper_util::{
    client::legacy::{Client, connect::capture_connection},
    rt::{TokioExecutor, TokioTimer},
};
use replicator_environment::{ConnectError, Network};
use replicator_node::config::Proxy;
use replicator_tls::WebTrust;
use url::Url;

use self::{
    connector::Connector,
    progress::{Progress, RequestBody},
};

/// Idle timeout of pooled connections. Apache and Node.js close idle connections after five seconds, and a request that
/// races with the close is lost.
const IDLE_MAX: Duration = Duration::from_secs(4);

/// The reason why an outgoing HTTP request got no usable response.
#[derive(Debug, thiserror::Error)]
#[error("{why}")]
pub struct WebError {
    pub(crate) why: String,
    /// True if a retry would fail too.
    pub(crate) is_final: bool,
    /// False if no byte of the request has left this node.
    pub(crate) may_have_arrived: bool,
}

impl WebError {
    /// Creates the error for a request that can never be sent.
    pub(crate) fn invalid(why: impl Into<String>) -> Self {
        Self { why: why.into(), is_final: true, may_have_arrived: false }
    }

    /// Formats `error` with its chain of sources, which hyper omits from its messages.
    fn caused_by(error: &(dyn Error + 'static), may_have_arrived: bool) -> Self {
        let causes: Vec<_> =
            iter::successors(Some(error), |error| (*error).source()).map(ToString::to_string).collect();
        let is_final = matches!(error.downcast_ref(), Some(ConnectError::ForbiddenAddress { .. }));
        Self { why: causes.join(": "), is_final, may_have_arrived }
    }

    fn too_large(bytes_max: usize) -> Self {
        Self { why: format!("the answer has more than {bytes_max} bytes"), is_final: true, may_have_arrived: true }
    }
}

/// An HTTP client with a connection pool. Addresses are checked only when connecting, so callers with different address
/// rules need separate clients.
pub struct WebClient(Client<Connector, RequestBody>);

impl WebClient {
    /// Creates a client that connects only to addresses for which `may_connect` is true.
    pub fn new(
        network: Arc<dyn Network>,
        proxy: Proxy,
        may_connect: impl Fn(IpAddr) -> bool + Send + Sync + 'static,
    ) -> Self {
        Self::with_trust(network, proxy, WebTrust::default(), may_connect)
    }

    /// Like [`Self::new`], but accepts the certificates that `trust` accepts.
    pub fn with_trust(
        network: Arc<dyn Network>,
        proxy: Proxy,
        trust: WebTrust,
        may_connect: impl Fn(IpAddr) -> bool + Send + Sync + 'static,
    ) -> Self {
        let mut builder = Client::builder(TokioExecutor::new());
        builder.pool_timer(TokioTimer::new()).pool_idle_timeout(IDLE_MAX);
        Self(builder.build(Connector { network, proxy, trust, may_connect: Arc::new(may_connect) }))
    }

    /// Sends `request` and returns the response, whatever its status. Doesn't follow redirects. Requests and
    /// decompresses gzip, unless `request` has an `Accept-Encoding` or `Range` header.
    ///
    /// # Errors
    /// If no complete response arrives within `time_max`, or its body exceeds `body_bytes_max`.
    pub async fn send(
        &self,
        request: Request<Bytes>,
        time_max: Duration,
        body_bytes_max: usize,
    ) -> Result<Response<Bytes>, WebError> {
        self.send_within(request, time_max, Progress::ignored(), body_bytes_max).await
    }

    /// Like [`Self::send`], but with no overall timeout, as long as the upload or download makes progress.
    ///
    /// # Errors
    /// If nothing is sent or received for `stall_timeout`, or the response body exceeds `body_bytes_max`.
    pub async fn transfer(
        &self,
        request: Request<Bytes>,
        stall_timeout: Duration,
        body_bytes_max: usize,
    ) -> Result<Response<Bytes>, WebError> {
        self.send_within(request, stall_timeout, Progress::watched(), body_bytes_max).await
    }

    async fn send_within(
        &self,
        mut request: Request<Bytes>,
        time_max: Duration,
        progress: Progress,
        body_bytes_max: usize,
    ) -> Result<Response<Bytes>, WebError> {
        let needs_length = matches!(*request.method(), Method::POST | Method::PUT | Method::PATCH);
        if needs_length && request.body().is_empty() {
            request.headers_mut().insert(CONTENT_LENGTH, HeaderValue::from_static("0"));
        }
        let headers = request.headers_mut();
        // Some web application firewalls reject requests without `User-Agent`.
        headers.entry(USER_AGENT).or_insert(HeaderValue::from_static("replicator"));
        // A range of a compressed body can't be decompressed.
        let asks_for_gzip = !headers.contains_key(ACCEPT_ENCODING) && !headers.contains_key(RANGE);
        if asks_for_gzip {
            headers.insert(ACCEPT_ENCODING, HeaderValue::from_static("gzip"));
        }
        let connection = capture_connection(&mut request);
        let Some(response) = progress.timeout(time_max, self.exchange(request, &progress, body_bytes_max)).await else {
            let may_have_arrived = connection.connection_metadata().is_some();
            let missing = if may_have_arrived { "answer" } else { "connection" };
            return Err(WebError { why: format!("there was no {missing} in time"), is_final: false, may_have_arrived });
        };
        if asks_for_gzip { decompress(response?, body_bytes_max) } else { response }
    }

    async fn exchange(
        &self,
        request: Request<Bytes>,
        progress: &Progress,
        body_bytes_max: usize,
    ) -> Result<Response<Bytes>, WebError> {
        let response = self.0.request(request.map(|rest| RequestBody { rest, progress: progress.clone() })).await;
        let failed = |error: hyper_util::client::legacy::Error| {
            WebError::caused_by(error.source().unwrap_or(&error), !error.is_connect())
        };
        let (head, body) = response.map_err(failed)?.into_parts();
        progress.report();
        let body = body.map_frame(|frame| {
            progress.report();
            frame
        });
        match Limited::new(body, body_bytes_max).collect().await {
            Ok(body) => Ok(Response::from_parts(head, body.to_bytes())),
            Err(error) if error.is::<LengthLimitError>() => Err(WebError::too_large(body_bytes_max)),
            Err(error) => Err(WebError::caused_by(&*error, true)),
        }
    }
}

/// Decompresses a gzip-encoded response to at most `bytes_max` bytes. Returns other responses unchanged.
fn decompress(response: Response<Bytes>, bytes_max: usize) -> Result<Response<Bytes>, WebError> {
    let encoding = response.headers().get(CONTENT_ENCODING).map(|value| value.as_bytes().to_ascii_lowercase());
    if response.body().is_empty() || !matches!(encoding.as_deref(), Some(b"gzip" | b"x-gzip")) {
        return Ok(response);
    }
    let ((mut head, compressed), mut body) = (response.into_parts(), Vec::new());
    let mut decoder = MultiGzDecoder::new(&compressed[..]).take((bytes_max as u64).saturating_add(1));
    if decoder.read_to_end(&mut body).map_err(|error| WebError::caused_by(&error, true))? > bytes_max {
        return Err(WebError::too_large(bytes_max));
    }
    head.headers.remove(CONTENT_ENCODING);
    head.headers.insert(CONTENT_LENGTH, body.len().into());
    Ok(Response::from_parts(head, body.into()))
}

/// Parses an HTTP(S) URL, which may be relative to `base`. Percent-encodes invalid characters, and drops the user,
/// password and fragment.
pub(crate) fn parse_url(text: &str, base: Option<&Url>) -> Result<Url, WebError> {
    let not_web = || WebError::invalid("a URL begins with http:// or https://, and names a host");
    let mut url = Url::options().base_url(base).parse(text).map_err(|error| match error {
        url::ParseError::RelativeUrlWithoutBase => not_web(),
        error => WebError::invalid(format!("the URL isn't valid: {error}")),
    })?;
    url.set_fragment(None);
    let has_host = url.set_username("").and(url.set_password(None)).is_ok();
    if has_host && matches!(url.scheme(), "http" | "https") { Ok(url) } else { Err(not_web()) }
}

#[cfg(test)]
#[path = "client_tests.rs"]
pub(crate) mod tests;
