//! Classifies S3 error responses as transient or permanent.

use std::{error::Error, io};

use bytes::Bytes;
use http::{Method, Response};
use object_store::client::{HttpError, HttpErrorKind, HttpRequest};
use serde::Deserialize;

use super::{Archived, Refusal};

/// S3 error codes that are retryable regardless of the HTTP status.
const TRANSIENT_CODES: &[&str] = &[
    // The request was delayed or corrupted in transit.
    "BadDigest",
    "IncompleteBody",
    "RequestTimeout",
    "XAmzContentSHA256Mismatch",
    // The server is busy, or has a fault.
    "ConditionalRequestConflict",
    "IDPCommunicationError",
    "InternalError",
    "KMS.ThrottlingException",
    "OperationAborted",
    "RequestLimitExceeded",
    "ServiceUnavailable",
    "SlowDown",
    "TemporaryRedirect",
    "Throttling",
    "ThrottlingException",
];

/// A substitute for a successful batch delete response, because `object_store` can't parse a response without entries.
const ALL_DELETED: &str = "<DeleteResult><Deleted><Key>all</Key></Deleted></DeleteResult>";

/// The kinds of requests that need special treatment.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Operation {
    Upload,
    List,
    BatchDelete,
    Other,
}

impl Operation {
    pub(super) fn of(request: &HttpRequest) -> Self {
        let has = |wanted| request.uri().query().unwrap_or_default().split('&').any(|parameter| parameter == wanted);
        match *request.method() {
            Method::PUT => Self::Upload,
            Method::GET if has("list-type=2") => Self::List,
            Method::POST if has("delete") => Self::BatchDelete,
            _ => Self::Other,
        }
    }
}

/// An XML `Error` element, or a parent of such elements, as in batch delete and STS responses.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct ErrorElement {
    code: String,
    message: String,
    key: String,
    #[serde(rename = "Error")]
    nested: Vec<Self>,
}

impl ErrorElement {
    fn parse_all(body: &[u8]) -> Result<Vec<Self>, quick_xml::DeError> {
        let root: Self = quick_xml::de::from_reader(body)?;
        Ok(if root.code.is_empty() { root.nested } else { vec![root] })
    }

    fn is_transient(&self) -> bool {
        TRANSIENT_CODES.contains(&self.code.as_str())
    }
}

/// Wraps an error so that `object_store` retries the request. All our requests are idempotent.
pub(super) fn transient(error: impl Error + Send + Sync + 'static) -> HttpError {
    HttpError::new(HttpErrorKind::Request, error)
}

/// Wraps an error that `object_store` returns to its caller at once.
pub(super) fn without_retry(error: impl Error + Send + Sync + 'static) -> HttpError {
    HttpError::new(HttpErrorKind::Unknown, error)
}

fn to_error(text: String, is_transient: bool) -> HttpError {
    if is_transient { transient(io::Error::other(text)) } else { without_retry(Refusal(text)) }
}

/// Returns the error that `response` reports. A missing object and a failed precondition are left to `object_store`.
pub(super) fn check(
    operation: Operation,
    own_region: &str,
    response: Response<Bytes>,
) -> Result<Response<Bytes>, HttpError> {
    let status = response.status();
    if status.is_success() {
        return if operation == Operation::BatchDelete { check_deleted(response) } else { Ok(response) };
    }
    let error = ErrorElement::parse_all(response.body()).unwrap_or_default().pop().unwrap_or_default();
    let text = match error.code.as_str() {
        "" => status.to_string(),
        code => format!("{status}, {code}: {}", error.message),
    };
    let region = response.headers().get("x-amz-bucket-region").and_then(|region| region.to_str().ok());
    let advice = match (status.as_u16(), error.code.as_str(), region) {
        (_, "InvalidObjectState", _) => return Err(without_retry(Archived)),
        (_, "NoSuchBucket", _) => String::new(),
        (304 | 412, ..) => return Ok(response),
        (404, ..) if operation == Operation::Other => return Ok(response),
        // If the URL contains the bucket twice, the server interprets the second as an object name.
        (404, ..) if operation == Operation::List => {
            " (the endpoint, such as AWS_ENDPOINT_URL, must name only the S3 server, without the bucket)".to_owned()
        }
        (301 | 400, _, Some(region)) if region != own_region => format!(" AWS_REGION must be {region}"),
        _ => String::new(),
    };
    // 501 Not Implemented is the only permanent 5xx status.
    let is_transient = error.is_transient() || matches!(status.as_u16(), 408 | 429 | 499 | 500 | 502..);
    Err(to_error(text + &advice, is_transient))
}

/// Fails if a batch delete didn't delete every object. The response has status 200 even then.
fn check_deleted(response: Response<Bytes>) -> Result<Response<Bytes>, HttpError> {
    let errors = ErrorElement::parse_all(response.body()).map_err(transient)?;
    match errors.iter().filter(|error| error.code != "NoSuchKey").min_by_key(|error| error.is_transient()) {
        Some(error) => {
            Err(to_error(format!("{}: {} ({})", error.code, error.message, error.key), error.is_transient()))
        }
        None if String::from_utf8_lossy(response.body()).contains("<DeleteResult") => {
            Ok(response.map(|_| ALL_DELETED.into()))
        }
        None => Ok(response),
    }
}
