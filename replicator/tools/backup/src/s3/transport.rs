//! Sends single HTTP requests to S3, with an adaptive idle timeout. Uploads get the checksum that Object Lock needs,
//! which `object_store` lacks.

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use http::{HeaderValue, Request, header};
use http_body_util::BodyExt as _;
use md5::{Digest as _, Md5};
use object_store::aws::{AwsAuthorizer, AwsCredentialProvider};
use object_store::client::{HttpError, HttpRequest, HttpResponse, HttpService};
use replicator_environment::Environment;
use replicator_node::config::Proxy;
use replicator_tls::WebTrust;
use replicator_web::client::WebClient;

use super::answers::{self, Operation, transient, without_retry};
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
    region: String,
    /// The keys for signing uploads. `None` in the transport that only fetches these keys.
    credentials: Option<AwsCredentialProvider>,
}

impl Transport {
    pub(super) fn new(trust: WebTrust, region: String) -> Self {
        let client = WebClient::with_trust(Environment::real().network, Proxy::FromEnvironment, trust, |_| true);
        Self { client: Arc::new(client), idle_timeout: Arc::default(), region, credentials: None }
    }

    pub(super) fn signing_with(self, credentials: AwsCredentialProvider) -> Self {
        Self { credentials: Some(credentials), ..self }
    }

    /// Adds the header `Content-MD5` to `request` if it is an upload, with a new signature that covers the header.
    async fn add_checksum(&self, request: &mut HttpRequest, body: &[u8]) -> Result<(), HttpError> {
        let (is_upload, headers) = (Operation::of(request) == Operation::Upload, request.headers_mut());
        // Only `object_store` has the session keys for S3 Express, which has no Object Lock.
        let needs_checksum = is_upload && !headers.contains_key("x-amz-s3session-token");
        let Some(credentials) = self.credentials.as_ref().filter(|_| needs_checksum) else { return Ok(()) };
        headers.insert("content-md5", BASE64_STANDARD.encode(Md5::digest(body)).parse().map_err(without_retry)?);
        if headers.remove(header::AUTHORIZATION).is_some() {
            // The keys may have been rotated since the first signature.
            headers.remove("x-amz-security-token");
            let signs_body = headers.get("x-amz-content-sha256").is_none_or(|hash| hash != "UNSIGNED-PAYLOAD");
            let keys = credentials.get_credential().await.map_err(without_retry)?;
            let authorizer = AwsAuthorizer::new(&keys, "s3", &self.region).with_sign_payload(signs_body);
            authorizer.try_authorize(request, None).map_err(without_retry)?;
        }
        Ok(())
    }
}

impl fmt::Debug for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Transport")
    }
}

#[tonic::async_trait]
impl HttpService for Transport {
    /// Sends `request`, and returns the buffered response, or the S3 error that it contains.
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (operation, (head, body)) = (Operation::of(&request), request.into_parts());
        let body = body.collect().await?.to_bytes();
        let mut request: HttpRequest = Request::from_parts(head, body.clone().into());
        self.add_checksum(&mut request, &body).await?;
        request.headers_mut().insert(header::ACCEPT_ENCODING, HeaderValue::from_static("identity"));
        let (bytes, began) = (body.len() as u64, Instant::now());
        let timeout = Duration::from_secs(self.idle_timeout.seconds_for(bytes));
        let response = self.client.transfer(request.map(|_| body), timeout, OBJECT_BYTES_MAX).await;
        self.idle_timeout.adapt(bytes, began.elapsed().as_secs(), response.is_ok());
        Ok(answers::check(operation, &self.region, response.map_err(transient)?)?.map(Into::into))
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
