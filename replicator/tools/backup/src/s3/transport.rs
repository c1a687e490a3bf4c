//! Sends single HTTP requests to S3, with an adaptive idle timeout.

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use http::{HeaderValue, Request, Response, header::ACCEPT_ENCODING};
use http_body_util::BodyExt as _;
use object_store::client::{HttpError, HttpRequest, HttpResponse, HttpService};
use replicator_environment::Environment;
use replicator_node::config::Proxy;
use replicator_tls::WebTrust;
use replicator_web::client::WebClient;

use super::answers::{self, Operation, transient};
use crate::store::OBJECT_BYTES_MAX;

/// Default idle timeout: how long a request may go without sending or receiving data.
const IDLE_TIMEOUT_S: u64 = 20;
/// The speed of the slowest link over which uploads must succeed.
const BYTES_PER_SECOND_MIN: u64 = 16 << 10;
/// Minimum size of an upload whose duration is a meaningful measure of the link's bandwidth.
const LARGE_UPLOAD_BYTES: u64 = 1 << 20;

#[derive(Clone)]
pub(super) struct Transport {
    client: Arc<WebClient>,
    idle_timeout: Arc<IdleTimeout>,
    /// The region for which requests are signed.
    pub(super) region: String,
}

impl Transport {
    pub(super) fn new(trust: WebTrust, region: String) -> Self {
        let client = WebClient::with_trust(Environment::real().network, Proxy::FromEnvironment, trust, |_| true);
        Self { client: Arc::new(client), idle_timeout: Arc::default(), region }
    }

    /// Sends `request`, and returns the buffered response, or the S3 error that it contains.
    async fn send(&self, request: HttpRequest) -> Result<Response<Bytes>, HttpError> {
        let operation = Operation::of(&request);
        let (mut head, body) = request.into_parts();
        let body = body.collect().await?.to_bytes();
        head.headers.insert(ACCEPT_ENCODING, HeaderValue::from_static("identity"));
        let (bytes, began) = (body.len() as u64, Instant::now());
        let timeout = Duration::from_secs(self.idle_timeout.seconds_for(bytes));
        let response = self.client.transfer(Request::from_parts(head, body), timeout, OBJECT_BYTES_MAX).await;
        self.idle_timeout.adapt(bytes, began.elapsed().as_secs(), response.is_ok());
        answers::check(operation, &self.region, response.map_err(transient)?)
    }
}

impl fmt::Debug for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Transport")
    }
}

#[tonic::async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        Ok(self.send(request).await?.map(Into::into))
    }
}

/// The adaptive idle timeout of S3 requests.
///
/// A proxy may buffer a whole upload, and forward it over a slow link. The connection then looks idle, and with a fixed
/// timeout the upload would never succeed. So each expiry doubles the timeout, up to
/// `IDLE_TIMEOUT_S + body_bytes / BYTES_PER_SECOND_MIN`.
#[derive(Default)]
struct IdleTimeout {
    /// The timeout for large uploads, if it is above [`IDLE_TIMEOUT_S`].
    raised_s: AtomicU64,
}

impl IdleTimeout {
    fn seconds_for(&self, body_bytes: u64) -> u64 {
        self.raised_s.load(Relaxed).clamp(IDLE_TIMEOUT_S, IDLE_TIMEOUT_S + body_bytes / BYTES_PER_SECOND_MIN)
    }

    fn adapt(&self, body_bytes: u64, elapsed_s: u64, is_answered: bool) {
        let limit_s = self.seconds_for(body_bytes);
        if is_answered && body_bytes >= LARGE_UPLOAD_BYTES {
            self.raised_s.fetch_min(2 * elapsed_s, Relaxed);
        } else if !is_answered && body_bytes >= BYTES_PER_SECOND_MIN && elapsed_s >= limit_s {
            self.raised_s.fetch_max(2 * limit_s, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_large_uploads_get_more_time_after_a_timeout() {
        let (limit, large) = (IdleTimeout::default(), 4 << 20);
        for seconds in [20, 40, 80, 160, 276, 276] {
            assert_eq!((limit.seconds_for(large), limit.seconds_for(200)), (seconds, 20));
            limit.adapt(large, seconds, false);
            limit.adapt(200, 0, true);
        }
        limit.adapt(large, 1, true);
        assert_eq!(limit.seconds_for(large), 20);
    }
}
