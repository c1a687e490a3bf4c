//! Builds the responses of the HTTP API, and maps errors to HTTP statuses.

use bytes::Bytes;
use http_body_util::Full;
use replicator_proto::replicator::v1::{self as pb, ErrorReason as Reason};
use serde_json::{Value, json};
use statemachine_wire::http::{Rejection, status_of_invalid};
use tonic::{
    Code, Status,
    body::Body,
    codegen::http::{
        self, StatusCode,
        header::{
            ALLOW, CACHE_CONTROL, CONTENT_TYPE, HeaderValue, RETRY_AFTER, WWW_AUTHENTICATE, X_CONTENT_TYPE_OPTIONS,
        },
    },
};

pub(super) type HttpResponse = http::Response<Body>;

/// Prefix of the module's response to an invalid request.
const INVALID: &[u8] = br#"{"invalid""#;

/// An error of the HTTP API: the status, and the JSON object that explains it.
#[derive(Debug)]
pub struct HttpError {
    pub(super) status: StatusCode,
    why: Value,
    /// The HTTP methods that the path supports, for status 405.
    allow: Option<&'static str>,
    /// The value for `Retry-After`, in seconds. 0 omits the header.
    retry_after_s: u64,
}

impl HttpError {
    /// Creates an error whose JSON object is `{"invalid": why}`.
    pub(crate) fn invalid(status: StatusCode, why: impl Into<String>) -> Self {
        Self { status, why: json!({ "invalid": why.into() }), allow: None, retry_after_s: 0 }
    }

    pub(super) fn method_not_allowed(allow: &'static str) -> Self {
        let why = format!("this path takes only {allow}");
        Self { allow: Some(allow), ..Self::invalid(StatusCode::METHOD_NOT_ALLOWED, why) }
    }

    /// Returns a JSON object that describes the failure.
    pub(super) fn text(&self) -> String {
        self.why.to_string()
    }

    /// Returns the sentence that describes the failure.
    pub(super) fn message(&self) -> &str {
        self.why["invalid"].as_str().or(self.why["failed"]["message"].as_str()).unwrap_or_default()
    }

    /// Whether the same request may succeed later, or at another node.
    pub(super) fn is_temporary(&self) -> bool {
        matches!(self.status.as_u16(), 429 | 502 | 503 | 504)
    }
}

impl From<Status> for HttpError {
    fn from(status: Status) -> Self {
        // Keep the structured reason, which tells a client whether its call may have had an effect.
        if let Some(error) = pb::Error::of(&status).filter(|_| status.code() == Code::Unavailable) {
            return error.into();
        }
        let why = match status.code() {
            Code::Unauthenticated if status.message().ends_with("certificate was shown") => {
                format!("{}; a bearer token will do, too", status.message())
            }
            _ => status.message().to_owned(),
        };
        Self {
            status: status_of(status.code()),
            why: json!({ "failed": { "message": why } }),
            allow: None,
            retry_after_s: 0,
        }
    }
}

impl From<Rejection> for HttpError {
    fn from(Rejection { status, why }: Rejection) -> Self {
        match StatusCode::from_u16(status) {
            Ok(status) if status.is_client_error() => Self::invalid(status, why),
            Ok(StatusCode::SERVICE_UNAVAILABLE) => Status::unavailable(why).into(),
            _ => Status::internal(why).into(),
        }
    }
}

impl From<pb::Error> for HttpError {
    fn from(error: pb::Error) -> Self {
        let status = match error.reason() {
            Reason::RequestTooLarge => StatusCode::PAYLOAD_TOO_LARGE,
            _ => status_of(Code::from(error.code)),
        };
        let why = json!({ "failed": { "message": error.message, "reason": error.reason().name() } });
        Self { status, why, allow: None, retry_after_s: error.retry_after_ms.div_ceil(1_000) }
    }
}

impl From<HttpError> for HttpResponse {
    fn from(HttpError { status, why, allow, retry_after_s }: HttpError) -> Self {
        let mut answer = json_answer(status, why.to_string());
        let headers = answer.headers_mut();
        headers.extend(allow.map(|allow| (ALLOW, HeaderValue::from_static(allow))));
        if retry_after_s > 0 {
            headers.insert(RETRY_AFTER, retry_after_s.into());
        }
        if status == StatusCode::UNAUTHORIZED {
            headers.insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        answer
    }
}

/// The HTTP status for a gRPC code.
fn status_of(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        Code::InvalidArgument | Code::OutOfRange => StatusCode::BAD_REQUEST,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::FailedPrecondition | Code::AlreadyExists => StatusCode::CONFLICT,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

/// Builds a JSON response that must not be cached, because the next request may have another result.
pub(super) fn json_answer(status: StatusCode, body: impl Into<Bytes>) -> HttpResponse {
    let mut answer = http::Response::new(Body::new(Full::new(body.into())));
    *answer.status_mut() = status;
    let headers = answer.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    answer
}

/// Wraps the module's JSON result in a response with status 200, or 409 for an application error, or the
/// [status](status_of_invalid) of an invalid request.
pub(super) fn module_answer(answer: Bytes) -> HttpResponse {
    if answer.starts_with(br#"{"error":"#) {
        json_answer(StatusCode::CONFLICT, answer)
    } else if answer.starts_with(INVALID) {
        let status = StatusCode::from_u16(status_of_invalid(&answer)).expect("the status has three digits");
        json_answer(status, without_json_position(answer))
    } else {
        json_answer(StatusCode::OK, answer)
    }
}

/// Strips the trailing `at line L column C` from the module's "invalid" error. The position refers to the JSON that
/// this node built from the arguments, which the caller never saw.
pub(super) fn without_json_position(answer: Bytes) -> Bytes {
    if !answer.starts_with(INVALID) {
        return answer;
    }
    let parsed: Option<Value> = serde_json::from_slice(&answer).ok();
    let complaint = parsed.as_ref().and_then(|parsed| parsed["invalid"].as_str());
    let is_place = |place: &str| place.split(" column ").all(|number| number.parse::<u32>().is_ok());
    match complaint.and_then(|text| text.rsplit_once(" at line ")) {
        Some((complaint, place)) if is_place(place) => json!({ "invalid": complaint }).to_string().into(),
        _ => answer,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_omits_positions_in_generated_json() {
        for (told, expected) in [
            (r#"{"invalid":"missing field `name` at line 1 column 12"}"#, r#"{"invalid":"missing field `name`"}"#),
            (r#"{"invalid":"no seat at line 7, row 2"}"#, r#"{"invalid":"no seat at line 7, row 2"}"#),
        ] {
            assert_eq!(without_json_position(Bytes::from_static(told.as_bytes())), expected);
        }
    }

    #[test]
    fn error_statuses_have_the_required_headers() {
        let answer = HttpResponse::from(HttpError::method_not_allowed("POST"));
        assert_eq!((answer.status().as_u16(), &answer.headers()[ALLOW]), (405, &HeaderValue::from_static("POST")));
        let answer = HttpResponse::from(HttpError::from(Status::unauthenticated("no certificate was shown")));
        assert_eq!(answer.headers()[WWW_AUTHENTICATE], "Bearer");
        let busy = pb::Error { code: Code::ResourceExhausted.into(), retry_after_ms: 1_250, ..pb::Error::default() };
        let answer = HttpResponse::from(HttpError::from(busy));
        assert_eq!((answer.status().as_u16(), &answer.headers()[RETRY_AFTER]), (429, &HeaderValue::from(2)));
        let too_large = pb::Error { reason: Reason::RequestTooLarge.into(), ..pb::Error::default() };
        assert_eq!(HttpError::from(too_large).status, StatusCode::PAYLOAD_TOO_LARGE);
    }
}
