//! Builds the HTTP response that a route or a webhook has chosen.

use statemachine_wire::http::{CONNECTION_HEADERS, ResponseHead};
use tonic::{
    Status,
    codegen::http::{
        HeaderMap, HeaderName, HeaderValue, StatusCode,
        header::{CONTENT_LENGTH, CONTENT_SECURITY_POLICY, CONTENT_TYPE},
    },
};

use crate::http::{
    answer::{HttpError, HttpResponse, json_answer},
    notice::ChosenByApplication,
};

/// Builds the response, with safe defaults for the headers that `head` lacks. Only the response to a HEAD may have a
/// `content-length` in `head`, and its `body` must then be empty.
///
/// # Errors
/// If the status or a header would break the connection, or a cookie is one of the node's.
pub(in crate::http) fn of(head: ResponseHead, body: Vec<u8>) -> Result<HttpResponse, HttpError> {
    let invalid = |what: &str| Status::internal(format!("the method's answer has an invalid {what}"));
    head.check().map_err(Status::internal)?;
    let status = StatusCode::from_u16(head.status).map_err(|_| invalid("status"))?;
    let is_empty = body.is_empty();
    let mut chosen = HeaderMap::new();
    for (name, text) in &head.headers {
        let header = name.parse::<HeaderName>().ok().zip(HeaderValue::from_bytes(text.as_bytes()).ok());
        let header = header.filter(|(name, _)| match name == CONTENT_LENGTH {
            true => is_empty && !chosen.contains_key(name) && !text.starts_with('+') && text.parse::<u64>().is_ok(),
            false => !CONNECTION_HEADERS.contains(&name.as_str()),
        });
        let (name, value) = header.ok_or_else(|| invalid(&format!("header {name:?}")))?;
        chosen.append(name, value);
    }
    let mut response = json_answer(status, body);
    let headers = response.headers_mut();
    match is_empty {
        true => headers.remove(CONTENT_TYPE),
        false => headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8")),
    };
    // The body may be a user's upload. The sandbox keeps it from running as a script in the application's origin.
    headers.insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static("sandbox"));
    // A cache replaces its stored headers by those of a 304 (RFC 9111, section 3.2). A default would thus override
    // the header that the application has chosen for the stored response.
    if status == StatusCode::NOT_MODIFIED {
        headers.clear();
    }
    headers.extend(chosen);
    if status == StatusCode::NO_CONTENT {
        headers.remove(CONTENT_LENGTH); // RFC 9110, section 8.6.
    }
    response.extensions_mut().insert(ChosenByApplication);
    Ok(response)
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt as _;

    use super::*;

    fn head(status: u16, headers: &[(&str, &str)]) -> ResponseHead {
        let headers = headers.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        ResponseHead { status, headers, ..ResponseHead::default() }
    }

    #[tokio::test]
    async fn module_chooses_status_headers_and_body() {
        let headers = [("Content-Type", "image/gif"), ("set-cookie", "next=/blog/replicator-logging?page=2")];
        let response = of(head(418, &headers), b"G\xff".to_vec()).unwrap();
        let response = crate::http::notice::explain(response).await; // As for a browser.
        let types: Vec<_> = response.headers().get_all(CONTENT_TYPE).iter().cloned().collect();
        assert_eq!((response.status().as_u16(), types), (418, vec![HeaderValue::from_static("image/gif")]));
        assert_eq!(response.headers()[CONTENT_SECURITY_POLICY], "sandbox");
        assert_eq!(response.into_body().collect().await.unwrap().to_bytes(), b"G\xff"[..]);
    }

    #[test]
    fn response_that_would_break_the_connection_or_log_in_is_an_error() {
        for head in [
            head(101, &[]),
            head(200, &[("Content-Length", "+7")]),
            head(200, &[("content-length", "7"), ("content-length", "8")]),
            head(200, &[("transfer-encoding", "chunked")]),
            head(200, &[("x-echo", "a\r\nset-cookie: b")]),
            head(200, &[("Set-Cookie", "__Host-replicator-login=a; Path=/")]),
            head(200, &[("set-cookie", " =Replicator-Login=a")]),
        ] {
            let rejected = of(head.clone(), Vec::new()).unwrap_err();
            assert_eq!(rejected.status, StatusCode::INTERNAL_SERVER_ERROR, "{head:?}");
        }
    }

    #[test]
    fn not_modified_has_only_the_headers_of_the_module() {
        let response = of(head(304, &[("etag", "\"1\"")]), Vec::new()).unwrap();
        assert_eq!(Vec::from_iter(response.headers().keys()), ["etag"]);
    }

    #[test]
    fn only_a_response_without_its_body_may_state_a_length() {
        let head = |status| head(status, &[("Content-Length", "7")]);
        let response = crate::http::without_body(of(head(200), Vec::new()).unwrap());
        assert_eq!(response.headers()[CONTENT_LENGTH], "7");
        assert!(!of(head(204), Vec::new()).unwrap().headers().contains_key(CONTENT_LENGTH));
        assert!(of(head(200), b"abc".to_vec()).is_err());
    }
}
