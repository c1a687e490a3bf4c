//! The text format of a module's fetch requests and their results: `name: value` lines, an empty line, and the body.
//! Specified in docs/reference/guest-abi.md.

use std::{str, time::Duration};

use bytes::Bytes;
use hyper::{
    Method, Response,
    header::{CONNECTION, CONTENT_LENGTH, EXPECT, HOST, HeaderName, TE, TRAILER, TRANSFER_ENCODING, UPGRADE},
};

/// Default timeout of a fetch. A `:timeout-ms` line overrides it.
const TIMEOUT: Duration = Duration::from_mins(10);
/// Connection-level headers, which a module may not set.
const OWN_HEADERS: [HeaderName; 8] =
    [CONNECTION, CONTENT_LENGTH, EXPECT, HOST, TE, TRAILER, TRANSFER_ENCODING, UPGRADE];

/// A fetch as the module wrote it, with placeholders instead of secrets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct FetchRequest {
    pub(super) method: Method,
    pub(super) url: String,
    pub(super) headers: Vec<(HeaderName, String)>,
    pub(super) body: Bytes,
    /// Total time for all attempts and the backoff between them. Time queued for a slot doesn't count.
    pub(super) timeout: Duration,
    /// True if placeholders in the body are replaced too. Opt-in, because users who can write into such a body could
    /// extract the secrets.
    pub(super) has_secrets_in_body: bool,
    /// True if the request must not be retried once it may have reached the server.
    pub(super) is_at_most_once: bool,
}

impl FetchRequest {
    /// Parses a request. The error is the reason why the request is invalid.
    pub(super) fn parse(request: &Bytes) -> Result<Self, String> {
        let end = request.windows(2).position(|bytes| bytes == b"\n\n").ok_or("the request has no empty line")?;
        let head = str::from_utf8(&request[..end]).map_err(|_| "the request's head isn't UTF-8")?;
        let mut parsed = Self {
            method: Method::GET,
            url: String::new(),
            headers: Vec::new(),
            body: request.slice(end + 2..),
            timeout: TIMEOUT,
            has_secrets_in_body: false,
            is_at_most_once: false,
        };
        for line in head.split('\n') {
            // Pseudo-headers such as `:url` start with a colon, so skip the first character.
            let colon = line.char_indices().skip(1).find(|(_, c)| *c == ':').map(|(at, _)| at);
            let (name, value) = colon.map(|at| (&line[..at], line[at + 1..].trim())).ok_or("a line has no colon")?;
            let wrong = || format!("{name}: {value:?} isn't valid");
            match name {
                ":method" => parsed.method = value.parse().map_err(|_| wrong())?,
                // Trim only ASCII whitespace: in the URL Standard, Unicode spaces are part of the URL.
                ":url" => line[name.len() + 1..].trim_ascii().clone_into(&mut parsed.url),
                ":error" => return Err(value.to_owned()),
                ":withdraw" => return Err("no request, but the withdrawal of others".to_owned()),
                ":timeout-ms" => parsed.timeout = Duration::from_millis(value.parse().map_err(|_| wrong())?),
                ":secrets" if value == "body" => parsed.has_secrets_in_body = true,
                ":attempts" if value == "at-most-once" => parsed.is_at_most_once = true,
                _ => {
                    let header: HeaderName = name.parse().map_err(|_| format!("{name:?} is no name of a header"))?;
                    if OWN_HEADERS.contains(&header) {
                        return Err(format!("the node itself sets the header {header}"));
                    }
                    parsed.headers.retain(|(earlier, _)| *earlier != header);
                    parsed.headers.push((header, value.to_owned()));
                }
            }
        }
        Ok(parsed)
    }
}

/// Returns the [ids](replicator_machine::PendingFetch::timer_id) of the fetches that `request` withdraws, as in
/// `:withdraw: 7 12`. `None` for an ordinary request.
pub(super) fn withdrawn_ids(request: &[u8]) -> Option<impl Iterator<Item = u64>> {
    let ids = str::from_utf8(request.strip_prefix(b":withdraw:")?).ok()?;
    Some(ids.lines().next()?.split_whitespace().filter_map(|id| id.parse().ok()))
}

/// Encodes a server's response as the fetch's result. `has_earlier_copy` is true if an earlier attempt may have arrived.
pub(super) fn encode_response(response: &Response<Bytes>, has_earlier_copy: bool) -> Bytes {
    let mut answer = format!(":status: {}\n", response.status().as_u16()).into_bytes();
    if has_earlier_copy && response.status().is_client_error() {
        answer.extend_from_slice(b":arrived: before\n");
    }
    for (name, value) in response.headers() {
        let value = String::from_utf8_lossy(value.as_bytes());
        answer.extend_from_slice(format!("{name}: {value}\n").as_bytes());
    }
    answer.push(b'\n');
    answer.extend_from_slice(response.body());
    answer.into()
}

/// Encodes the result of a fetch that got no response.
pub(super) fn encode_error(why: &str, may_have_arrived: bool) -> Bytes {
    let fate = if may_have_arrived { "may have arrived" } else { "wasn't delivered\n:arrived: no" };
    format!(":error: {}; the request {fate}\n\n", why.replace(char::is_control, " ")).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &'static str) -> Result<FetchRequest, String> {
        FetchRequest::parse(&Bytes::from_static(text.as_bytes()))
    }

    #[test]
    fn request_has_a_method_headers_and_any_body() {
        let request = parse(
            ":method: POST\n:url: https://sms.example/send\n:timeout-ms: 5000\n:secrets: body\nX-To: c\nx-to: a: b\n\nhi\n\n:x: y",
        )
        .unwrap();
        let expected = FetchRequest {
            method: Method::POST,
            url: "https://sms.example/send".to_owned(),
            headers: vec![(HeaderName::from_static("x-to"), "a: b".to_owned())],
            body: Bytes::from_static(b"hi\n\n:x: y"),
            timeout: Duration::from_secs(5),
            has_secrets_in_body: true,
            is_at_most_once: false,
        };
        assert_eq!(request, expected);
        let plain = parse(":url: https://a.example\n\n").unwrap();
        assert_eq!((plain.method, plain.timeout, plain.has_secrets_in_body), (Method::GET, TIMEOUT, false));
    }

    #[test]
    fn invalid_requests_are_refused_with_the_reason() {
        for (text, why) in [
            (":url: https://a.example\n", "no empty line"),
            (":url: x\nnonsense\n\n", "no colon"),
            (":method: P T\n\n", ":method: \"P T\""),
            (":timeout-ms: soon\n\n", ":timeout-ms"),
            (":error: write a literal\n\n", "write a literal"),
            (":secrets: all\n\n", "\":secrets\" is no name"),
            ("Host: evil.example\n\n", "sets the header host"),
        ] {
            let error = parse(text).unwrap_err();
            assert!(error.contains(why), "{text:?}: {error}");
        }
    }

    #[test]
    fn answer_is_written_in_the_same_format() {
        let response = Response::builder().status(201).header("x-id", "7").body(Bytes::from_static(b"{}")).unwrap();
        assert_eq!(encode_response(&response, true), ":status: 201\nx-id: 7\n\n{}");
        let rejection = Response::builder().status(401).body(Bytes::new()).unwrap();
        assert_eq!(encode_response(&rejection, true), ":status: 401\n:arrived: before\n\n");
        assert_eq!(encode_error("no\n:status: 200", true), ":error: no :status: 200; the request may have arrived\n\n");
        assert_eq!(encode_error("no", false), ":error: no; the request wasn't delivered\n:arrived: no\n\n");
    }
}
