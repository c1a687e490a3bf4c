//! Converts between HTTP and the JSON of methods that are marked as webhooks (docs/reference/guest-abi.md).

use bytes::Bytes;
use serde::Deserialize;
use serde_json::json;
use tonic::{
    Status,
    codegen::http::{
        HeaderMap, HeaderName, HeaderValue, Method, StatusCode,
        header::{CONTENT_SECURITY_POLICY, CONTENT_TYPE},
    },
};

use super::signature::from_hex;
use crate::http::{
    answer::{HttpError, HttpResponse, json_answer, module_answer},
    arguments::text_of,
    notice::ChosenByApplication,
};

/// Connection-level headers, which a method's response may not set.
const CONNECTION_HEADERS: [&str; 7] =
    ["connection", "content-length", "keep-alive", "te", "trailer", "transfer-encoding", "upgrade"];
/// Maximum number of headers in a method's response.
const HEADERS_MAX: usize = 100;

/// The result of a webhook's method.
#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Outcome {
    Ok(Response),
    Error(Response),
}

#[derive(Deserialize)]
struct Response {
    status: u16,
    #[serde(default)]
    headers: Vec<(String, String)>,
    #[serde(default)]
    body: String,
    /// Replaces `body` if the bytes aren't UTF-8.
    body_hex: Option<String>,
}

/// Builds the JSON request that passes a raw HTTP request to `method`.
pub(super) fn request(method: &str, verb: &Method, query: &str, headers: &HeaderMap, body: &[u8]) -> String {
    let headers: Vec<_> = headers.iter().map(|(name, value)| (name.as_str(), text_of(value))).collect();
    let mut webhook = json!({ "verb": verb.as_str(), "query": query, "headers": headers });
    match str::from_utf8(body) {
        Ok(text) => webhook["body"] = text.into(),
        Err(_) => {
            let digits = body.iter().flat_map(|byte| [byte >> 4, byte & 15]);
            webhook["body_hex"] =
                digits.filter_map(|digit| char::from_digit(digit.into(), 16)).collect::<String>().into();
        }
    }
    json!({ method: { "webhook": webhook } }).to_string()
}

/// Converts a webhook method's JSON result to an HTTP response.
pub(super) fn answer(answer: Bytes) -> Result<HttpResponse, HttpError> {
    let Ok(Outcome::Ok(response) | Outcome::Error(response)) = serde_json::from_slice(&answer) else {
        return Ok(module_answer(answer));
    };
    let invalid = |what: &str| Status::internal(format!("the method's answer has an invalid {what}"));
    let status = StatusCode::from_u16(response.status).ok().filter(|status| (200..600).contains(&status.as_u16()));
    let body = match response.body_hex {
        Some(digits) => from_hex(&digits).ok_or_else(|| invalid("body"))?,
        None => response.body.into_bytes(),
    };
    if response.headers.len() > HEADERS_MAX {
        return Err(invalid("number of headers").into());
    }
    let mut chosen = HeaderMap::new();
    for (name, value) in &response.headers {
        let header = name.parse::<HeaderName>().ok().zip(HeaderValue::from_bytes(value.as_bytes()).ok());
        let header = header.filter(|(name, _)| !CONNECTION_HEADERS.contains(&name.as_str()));
        let (name, value) = header.ok_or_else(|| invalid(&format!("header {name:?}")))?;
        chosen.append(name, value);
    }
    let mut answer = json_answer(status.ok_or_else(|| invalid("status"))?, body);
    let headers = answer.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    // A method may echo its caller's input. The sandbox keeps that from running as a script in the application's
    // origin.
    headers.insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static("sandbox"));
    headers.extend(chosen);
    answer.extensions_mut().insert(ChosenByApplication);
    Ok(answer)
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt as _;
    use serde_json::Value;

    use super::*;

    #[test]
    fn request_has_every_header_and_the_exact_bytes() {
        let mut headers = HeaderMap::new();
        headers.append("x-tag", HeaderValue::from_static("a"));
        headers.append("x-tag", HeaderValue::from_static("b"));
        let sent =
            |body| serde_json::from_str::<Value>(&request("paid", &Method::PUT, "a.b=%20", &headers, body)).unwrap();
        let expected = json!({ "verb": "PUT", "query": "a.b=%20", "headers": [["x-tag", "a"], ["x-tag", "b"]], "body": "\u{feff}ü\r\n" });
        assert_eq!(sent("\u{feff}ü\r\n".as_bytes()), json!({ "paid": { "webhook": expected } }));
        assert_eq!(sent(b"\x00\xfc")["paid"]["webhook"]["body_hex"], "00fc");
    }

    #[tokio::test]
    async fn method_chooses_status_headers_and_body() {
        let response = json!({ "status": 418, "headers": [["Content-Type", "image/gif"]], "body_hex": "47ff" });
        let answer = answer(json!({ "error": response }).to_string().into()).unwrap();
        let answer = crate::http::notice::explain(answer).await; // As for a browser.
        let types: Vec<_> = answer.headers().get_all(CONTENT_TYPE).iter().cloned().collect();
        assert_eq!((answer.status().as_u16(), types), (418, vec![HeaderValue::from_static("image/gif")]));
        assert_eq!(answer.into_body().collect().await.unwrap().to_bytes(), b"G\xff"[..]);
    }

    #[test]
    fn answer_that_would_break_the_connection_is_an_error() {
        for response in [
            json!({ "status": 101 }),
            json!({ "status": 200, "headers": [["Content-Length", "7"]] }),
            json!({ "status": 200, "headers": [["x-echo", "a\r\nset-cookie: b"]] }),
        ] {
            let refused = answer(json!({ "ok": response }).to_string().into()).unwrap_err();
            assert_eq!(refused.status, StatusCode::INTERNAL_SERVER_ERROR, "{response}");
        }
    }
}
