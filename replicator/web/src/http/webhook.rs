//! Takes webhooks: calls of other services, whose form the application can't choose.

use tonic::codegen::http::{HeaderMap, StatusCode};

use super::{
    answer::HttpError,
    arguments::{pairs, text_of},
};
use crate::interface::Interface;

/// Builds the request for a method from a webhook. The argument `body` gets the whole body. Others get the header of the
/// same name, or the parameter in the URL.
pub(super) fn from_webhook(
    interface: &Interface,
    method: &str,
    query: &str,
    headers: &HeaderMap,
    body: &[u8],
) -> Result<String, HttpError> {
    let is_argument = |name: &str| interface.method(method).is_some_and(|method| method.argument(name).is_some());
    let headers = headers.iter().map(|(name, value)| (name.as_str().replace('-', "_"), Some(text_of(value))));
    let body = ("body".to_owned(), Some(String::from_utf8_lossy(body).into_owned()));
    let given = headers.chain([body]).filter(|(name, _)| is_argument(name));
    let request = interface.request_by_names(method, pairs(query).chain(given));
    request.map_err(|error| HttpError::invalid(StatusCode::BAD_REQUEST, format!("{error:#}")))
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tonic::codegen::http::HeaderValue;

    use super::*;

    #[test]
    fn method_gets_the_body_and_the_headers_that_it_names() {
        let argument = |name: &str, is_required: bool| json!({ "name": name, "schema": { "type": "string" }, "required": is_required });
        let arguments = [argument("body", true), argument("stripe_signature", false), argument("shop", false)];
        let method = json!({ "name": "paid", "kind": "request", "doc": "", "arguments": arguments, "returns": true });
        let described = json!({ "app": "a", "version": "1", "methods": [method], "events": [], "$defs": {} });
        let interface: Interface = serde_json::from_value(described).unwrap();
        let mut headers = HeaderMap::new();
        headers.insert("stripe-signature", HeaderValue::from_static("t=1"));
        headers.insert("authorization", HeaderValue::from_static("secret"));
        let request = from_webhook(&interface, "paid", "shop=7", &headers, b"{\"id\": 1}").unwrap();
        let expected = json!({ "paid": { "body": "{\"id\": 1}", "stripe_signature": "t=1", "shop": "7" } });
        assert_eq!(serde_json::from_str::<serde_json::Value>(&request).unwrap(), expected);
        assert!(from_webhook(&interface, "other", "", &headers, b"").is_err());
    }
}
