//! Connects to S3-compatible storage. `object_store` speaks the protocol, through the HTTP client that nodes use too.

mod settings;

use std::{fmt, sync::Arc, time::Duration};

use bytes::Bytes;
use http::{HeaderValue, Method, Request, Response, header::ACCEPT_ENCODING};
use http_body_util::BodyExt as _;
use object_store::{
    ClientOptions, RetryConfig,
    aws::AmazonS3,
    client::{HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService},
};
use replicator_environment::Environment;
use replicator_node::config::Proxy;
use replicator_web::client::WebClient;

use crate::{Access, BackupError, error::describe, store::OBJECT_BYTES_MAX};

/// How long a request may take, besides the time for its bytes.
const REQUEST_MAX: Duration = Duration::from_secs(30);
/// An upload that is slower counts as hung.
const BYTES_PER_SECOND_MIN: u64 = 16 << 10;
/// How long the download of an object may take. Its size is unknown here, and several downloads share the link.
const DOWNLOAD_MAX: Duration = Duration::from_mins(10);
const RETRIES: usize = 5;

pub(crate) fn connect(bucket: &str, access: &Access) -> Result<AmazonS3, BackupError> {
    let client = WebClient::new(Environment::real().network, Proxy::FromEnvironment, |_| true);
    let variables =
        std::env::vars_os().filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
    let builder = settings::read(access, &variables.collect()).map_err(BackupError::Usage)?;
    let builder = builder.with_bucket_name(bucket).with_allow_http(true).with_http_connector(Http(Arc::new(client)));
    let built = builder.with_retry(RetryConfig { max_retries: RETRIES, ..RetryConfig::default() }).build();
    built.map_err(|error| BackupError::Usage(format!("the settings for S3 are wrong: {}", describe(&error))))
}

/// An answer which says that the credentials, the region or the bucket are wrong.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Refusal(String);

impl Refusal {
    fn of(response: &Response<Bytes>) -> Option<Self> {
        let status = Some(response.status()).filter(|status| matches!(status.as_u16(), 301 | 400 | 401 | 403 | 404))?;
        let body = String::from_utf8_lossy(response.body());
        let field = |tag: &str| body.split_once(tag).and_then(|(_, rest)| rest.split('<').next()).unwrap_or_default();
        let (code, message) = (field("<Code>"), field("<Message>"));
        let region = response.headers().get("x-amz-bucket-region").and_then(|region| region.to_str().ok());
        let advice = region.map(|region| format!(" AWS_REGION must be {region}")).unwrap_or_default();
        (status != 404 || code == "NoSuchBucket").then(|| Self(format!("{status}, {code}: {message}{advice}")))
    }
}

#[derive(Clone)]
struct Http(Arc<WebClient>);

impl fmt::Debug for Http {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("WebClient")
    }
}

impl HttpConnector for Http {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[tonic::async_trait]
impl HttpService for Http {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (mut head, body) = request.into_parts();
        let body = body.collect().await?.to_bytes();
        head.headers.insert(ACCEPT_ENCODING, HeaderValue::from_static("identity"));
        let is_download = head.method == Method::GET && head.uri.query().is_none();
        let upload = Duration::from_secs(body.len() as u64 / BYTES_PER_SECOND_MIN);
        let time_max = if is_download { DOWNLOAD_MAX } else { REQUEST_MAX + upload };
        let response = self.0.send(Request::from_parts(head, body), time_max, OBJECT_BYTES_MAX).await;
        // All our requests can be repeated. `object_store` does so after the kind `Request`, and not after `Unknown`.
        let response = response.map_err(|error| HttpError::new(HttpErrorKind::Request, error))?;
        match Refusal::of(&response) {
            Some(refusal) => Err(HttpError::new(HttpErrorKind::Unknown, refusal)),
            None => Ok(response.map(Into::into)),
        }
    }
}
