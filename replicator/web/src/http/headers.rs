//! Adds the headers that HTTP requires of all responses, whichever part of the node has built them.

use tonic::codegen::http::{
    HeaderMap, HeaderName, HeaderValue, StatusCode,
    header::{RETRY_AFTER, VARY},
};

use super::{ChosenByApplication, answer::HttpResponse};

/// Adds `Vary: origin`, and gives the node's own 429 a `Retry-After` if it has none.
pub fn complete_headers(mut response: HttpResponse) -> HttpResponse {
    let (status, is_chosen) = (response.status(), response.extensions().get::<ChosenByApplication>().is_some());
    let headers = response.headers_mut();
    // Only a request with an `Origin` gets CORS headers. So a cache must not answer it with the response to a request
    // without one, such as that of an `<img>`. A 304 without `Vary` gets none, because that would replace the stored
    // response's whole list (RFC 9111, section 3.2).
    let keeps_stored_list = status == StatusCode::NOT_MODIFIED && !headers.contains_key(VARY);
    if !keeps_stored_list && !lists(headers, &VARY, "origin") {
        headers.append(VARY, HeaderValue::from_static("origin"));
    }
    if status == StatusCode::TOO_MANY_REQUESTS && !is_chosen {
        headers.entry(RETRY_AFTER).or_insert(HeaderValue::from_static("1"));
    }
    response
}

/// Returns true if the comma-separated values of the header `name` include `item`, in any letter case.
pub(super) fn lists(headers: &HeaderMap, name: &HeaderName, item: &str) -> bool {
    let mut items = headers.get_all(name).iter().flat_map(|line| line.as_bytes().split(|byte| *byte == b','));
    items.any(|listed| listed.trim_ascii().eq_ignore_ascii_case(item.as_bytes()))
}

#[cfg(test)]
mod tests {
    use tonic::{body::Body, codegen::http::Response};

    use super::*;

    /// Returns the values of the header `name` in a completed response that had the value `before`.
    fn completed(status: u16, name: HeaderName, before: Option<&str>) -> Vec<HeaderValue> {
        let response = before.iter().fold(Response::builder(), |response, value| response.header(&name, *value));
        let response = complete_headers(response.status(status).body(Body::empty()).unwrap());
        response.headers().get_all(name).iter().cloned().collect()
    }

    #[test]
    fn response_varies_by_origin_and_keeps_its_own_list() {
        assert_eq!(completed(200, VARY, None), ["origin"]);
        assert_eq!(completed(200, VARY, Some("cookie")), ["cookie", "origin"]);
        assert_eq!(completed(200, VARY, Some("cookie, Origin")), ["cookie, Origin"]);
        assert_eq!(completed(304, VARY, Some("cookie")), ["cookie", "origin"]);
        assert!(completed(304, VARY, None).is_empty());
    }

    #[test]
    fn too_many_requests_says_when_to_retry() {
        assert_eq!(completed(429, RETRY_AFTER, None), ["1"]);
        assert_eq!(completed(429, RETRY_AFTER, Some("7")), ["7"]);
        assert!(completed(200, RETRY_AFTER, None).is_empty());
    }
}
